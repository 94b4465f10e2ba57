//! Random corruptions of one member at a time, under updates of 10 KB. `RINGD_CORRUPTIONS` sets their number, and
//! `RINGD_SEED` repeats a run.

use super::{RINGD, is_ready, overwrite, wal_files};
use ringd_disk::medium::SeededRng;
use ringd_proto::etcdserverpb as pb;
use std::cell::Cell;
use std::fs;
use std::time::{Duration, Instant, UNIX_EPOCH};
use support::cluster::Cluster;
use support::corruption::alarmed;
use support::grpc::Channel;
use support::server::Server;
use support::{block_on, etcd, incompressible, number_from_environment, wait};

const KEYS: u64 = 300;

/// A value that differs from its siblings in a few hundred bytes, like a pod.
fn value(key: &str, version: i64) -> Vec<u8> {
    let mut value = incompressible("pod", 10_000);
    value[..300].copy_from_slice(&incompressible((key, version), 300));
    value
}

/// The member that is being corrupted, and the member that each writer is connected to.
struct Targets {
    /// `None` ends the test.
    victim: Cell<Option<usize>>,
    of_writers: [Cell<usize>; 4],
}

/// Reads and updates its own keys through a member that is not the victim. No call may fail, or return a wrong value.
async fn write(addresses: Vec<String>, writer: usize, targets: &Targets, slowest: &Cell<Duration>) -> u64 {
    let mut versions = vec![0; KEYS as usize];
    let (mut connection, mut count) = (None::<(usize, Channel)>, 0);
    while let Some(spared) = targets.victim.get() {
        if connection.as_ref().is_none_or(|(avoided, _)| *avoided != spared) {
            let member = (spared + 1 + writer % 2) % 3;
            targets.of_writers[writer].set(member);
            let channel = Channel::connect(&addresses[member]).await;
            connection = Some((spared, channel.expect("a connection")));
        }
        let (_, channel) = connection.as_ref().expect("a connection");
        let (number, began) = ((count % KEYS) as usize, Instant::now());
        let key = format!("/registry/pods/{writer}/{number}");
        let found = channel.range(&etcd::get(&key)).await;
        let stored = found.kvs.first();
        assert_eq!(stored.map_or(0, |stored| stored.version), versions[number]);
        assert!(stored.is_none_or(|stored| stored.value == value(&key, stored.version)));
        versions[number] += 1;
        let put = pb::request_op::Request::RequestPut(etcd::put(&key, value(&key, versions[number])));
        let update = pb::TxnRequest {
            compare: vec![etcd::mod_revision_is(
                &key,
                stored.map_or(0, |stored| stored.mod_revision),
            )],
            success: vec![etcd::operation(put)],
            failure: Vec::new(),
        };
        let updated = channel.txn(&update).await;
        assert!(updated.succeeded);
        slowest.set(slowest.get().max(began.elapsed()));
        count += 1;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    count
}

/// Flips a bit, zeroes a sector or copies a block, at a place of the page file or the WAL that is not empty.
pub fn corrupt(server: &Server, random: &mut SeededRng) -> Option<String> {
    let segments = wal_files(server, ".wal");
    let path = match random.below(4) {
        0 | 1 => server.page_file(),
        2 => segments.last()?.clone(),
        _ => segments[random.below(segments.len() as u64) as usize].clone(),
    };
    let bytes = fs::read(&path).ok()?;
    let blocks: Vec<usize> = (0..bytes.len() / 4096)
        .filter(|block| bytes[block * 4096..][..64] != [0; 64])
        .collect();
    // Meta pages and segment headers are too rare to be hit by chance.
    let mut block = |among: usize| 4096 * blocks[random.below(among.min(blocks.len()) as u64) as usize];
    let (first, other, any) = (block(2), block(usize::MAX), block(usize::MAX));
    let at = if random.below(8) == 0 { first } else { any };
    let (kind, offset, new) = match (random.below(3), at + random.below(4096) as usize) {
        (0, offset) => ("a flipped bit", offset, vec![bytes[offset] ^ 1 << random.below(8)]),
        (1, offset) => ("a zeroed sector", offset / 512 * 512, vec![0; 512]),
        _ => ("a misdirected write", at, bytes[other..other + 4096].to_vec()),
    };
    path.exists().then(|| overwrite(&path, offset as u64, &new))?;
    Some(format!("{kind} at {offset} of {}", path.file_name()?.display()))
}

/// Waits for a whole pass of the scrubber that finds nothing.
pub async fn await_clean_pass(server: &Server) {
    let mut unchanged: Option<(String, f64)> = None;
    let is_clean = async || {
        let metrics = server.http_body("/metrics").ok().filter(|_| is_ready(server));
        let lines = |prefix| {
            metrics
                .iter()
                .flat_map(|text| text.lines())
                .filter(move |line| line.starts_with(prefix))
        };
        let seconds = |name| {
            lines(name)
                .find_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
                .unwrap_or(0.0)
        };
        let findings: String = lines("ringd_scrub_findings_total")
            .chain(lines("ringd_repairs_total"))
            .collect();
        let began =
            seconds("ringd_scrub_last_pass_timestamp_seconds") - seconds("ringd_scrub_last_pass_duration_seconds");
        unchanged.take_if(|(before, _)| *before != findings);
        let now = UNIX_EPOCH.elapsed().expect("a time").as_secs_f64();
        began > unchanged.get_or_insert((findings, now)).1
    };
    wait::until_async("the scrubber finds nothing", is_clean).await;
}

async fn corrupt_in_turn(cluster: &mut Cluster, targets: &Targets) {
    let seed = support::seed(1);
    let (mut random, mut done) = (SeededRng::new(seed), 0);
    while done < number_from_environment("RINGD_CORRUPTIONS", 4) {
        let (member, restarts) = (random.below(3) as usize, random.coin());
        targets.victim.set(Some(member));
        let put = etcd::put("round", done.to_string());
        let channel = cluster.members[(member + 1) % 3].channel().await;
        let written = channel.put_with(&put).await;
        channel.compact(written.header.expect("a header").revision, true).await;
        // Let the writers add records after the compaction.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let is_unused = async || targets.of_writers.iter().all(|used| used.get() != member);
        wait::until_async("the writers have left the victim", is_unused).await;
        let server = &mut cluster.members[member];
        if restarts {
            server.kill();
        }
        let corrupted = corrupt(server, &mut random);
        done += u64::from(corrupted.is_some());
        if restarts {
            server.spawn().expect("it starts");
        }
        println!("seed {seed}, corruption {done}: member {member}, killed {restarts}: {corrupted:?}");
        await_clean_pass(server).await;
    }
    targets.victim.set(None);
}

#[test]
fn random_corruptions_of_one_member_fail_no_write_at_the_others() {
    let flags = [
        "--scrub-interval=200ms",
        "--self-repair-limit=1000",
        "--log-level=info",
        "--max-wals=2",
    ];
    let mut cluster = Cluster::start_with(&[RINGD; 3], &flags);
    let addresses = cluster.addresses();
    let slowest = Cell::default();
    let targets = Targets {
        victim: Cell::new(Some(0)),
        of_writers: Default::default(),
    };
    block_on(async {
        let writer = |number| write(addresses.clone(), number, &targets, &slowest);
        let counts = tokio::join!(
            writer(0),
            writer(1),
            writer(2),
            writer(3),
            corrupt_in_turn(&mut cluster, &targets)
        );
        cluster.settle().await;
        assert_eq!(alarmed(&cluster.members[0]).await, Some(vec![]));
        let sum = |name| {
            (0..3)
                .map(|member| cluster.members[member].log().matches(name).count())
                .sum::<usize>()
        };
        println!(
            "{} updates, the slowest with its get in {:?}; {} page files and {} WALs replaced, {} segments retired",
            counts.0 + counts.1 + counts.2 + counts.3,
            slowest.get(),
            sum("repaired the page file"),
            sum("setting the WAL"),
            sum("retired the corrupt WAL segment"),
        );
    });
}
