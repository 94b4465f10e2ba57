//! Guarded puts of large values, which become delta entries: with those on, off, and switched while the test runs.

use std::net::TcpListener;

use prost::Message;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use ringd_proto::etcdserverpb as pb;

use super::{expect_same, pair::ComparedServers, runs};
use support::updates::{delta_entries, guarded_put, object};
use support::{block_on, etcd, grpc::Channel, incompressible, server::Program};

const PHASES: usize = 4;
const STEPS_PER_PHASE: usize = 120;
const LEASE: i64 = 7;
/// The sizes of the objects: around the least that is compressed, one block, and several.
const LENGTHS: [usize; 5] = [1012, 3000, 10_000, 32_757, 150_000];

/// Makes a random write to one of the objects, or compacts. `history` has the revisions so far, and their objects.
async fn step(pair: &mut ComparedServers, random: &mut ChaCha8Rng, history: &mut Vec<(usize, i64)>) {
    let number = random.random_range(0..LENGTHS.len());
    let key = format!("/pods/{number}");
    let value = match random.random_range(0..10) {
        0 => incompressible(history.len(), LENGTHS[number]),
        1 => vec![b'v'; LENGTHS[number]],
        _ => object(number, history.len(), LENGTHS[number] + random.random_range(0..3)),
    };
    let mut own = history.iter().rev().filter(|(of, _)| *of == number);
    let (last, newest) = (
        own.next().map_or(0, |write| write.1),
        history.last().map_or(1, |write| write.1),
    );
    let guard = match random.random_range(0..12) {
        0 => own.next().map_or(0, |write| write.1),
        1 => newest + random.random_range(0..2),
        2 => 0,
        _ => last,
    };
    let put = pb::PutRequest {
        lease: [0, 0, 0, 0, LEASE, LEASE + 1][random.random_range(0..6)],
        prev_kv: random.random_bool(0.3),
        ..etcd::put(&key, value)
    };
    let result = match random.random_range(0..25) {
        0 => {
            pair.expect_same(etcd::DELETE_RANGE, &etcd::delete(&key)).await;
            return history.push((number, 0));
        }
        1 => {
            expect_same(pair.run_random(0, 0).await);
            let (revision, physical) = (newest.max(1), true);
            return pair
                .expect_same(etcd::COMPACT, &pb::CompactionRequest { revision, physical })
                .await;
        }
        _ => pair.check(etcd::TXN, &guarded_put(put, guard)).await,
    };
    let reply = result.unwrap_or_else(|difference| panic!("{difference}"));
    if let Some(Ok(response)) = reply.messages.first().cloned().map(pb::TxnResponse::decode)
        && response.succeeded
    {
        history.push((number, response.header.expect("a header").revision));
    }
}

/// Adds a learner that never starts, which turns delta entries off, or removes it again.
async fn switch(channel: &Channel, silent: &TcpListener, learner: &mut Option<u64>) {
    if let Some(id) = learner.take() {
        let removed = channel
            .call::<()>(etcd::MEMBER_REMOVE, &pb::MemberRemoveRequest { id })
            .await;
        return removed.expect("a removal");
    }
    let add = etcd::add_member(format!("http://{}", silent.local_addr().expect("an address")), true);
    let added: pb::MemberAddResponse = channel.call(etcd::MEMBER_ADD, &add).await.expect("a learner");
    *learner = added.member.map(|member| member.id);
}

/// Returns, for each phase, whether most of its writes were delta entries.
async fn compare(seed: u64, flag: &str, switches: bool) -> Vec<bool> {
    println!("RINGD_DIFFERENTIAL={seed}:1");
    let mut pair = ComparedServers::start_with(Program::Ringd, &[flag], 1).await;
    let channel = Channel::connect(&pair.servers()[0].address())
        .await
        .expect("a connection");
    let grant = etcd::grant_lease(LEASE, 100_000);
    pair.expect_same(etcd::LEASE_GRANT, &grant).await;
    let watch = etcd::create_watch(pb::WatchCreateRequest {
        prev_kv: true,
        ..etcd::watch_prefix("/pods/")
    });
    for stream in pair.streams() {
        stream.create(&watch).await.expect("a watch");
    }
    let (mut random, mut history) = (ChaCha8Rng::seed_from_u64(seed), Vec::new());
    // A member's ID is a hash of its URL and the current second, and a removed ID is refused.
    let silent = [(); PHASES].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let (mut learner, mut phases) = (None, Vec::new());
    for silent in &silent {
        let before = delta_entries(pair.servers()[0]);
        for _ in 0..STEPS_PER_PHASE {
            step(&mut pair, &mut random, &mut history).await;
        }
        phases.push(delta_entries(pair.servers()[0]) - before > STEPS_PER_PHASE as u64 / 5);
        // With no requests of its own, this compares the watches' events.
        expect_same(pair.run_random(0, 0).await);
        pair.expect_same(etcd::HASH_KV, &pb::HashKvRequest { revision: 0 })
            .await;
        if switches {
            switch(&channel, silent, &mut learner).await;
        }
    }
    phases
}

#[test]
fn guarded_puts_match_etcd_with_delta_entries_on_off_and_switching() {
    for (seed, _) in runs() {
        let phases = |flag, switches| block_on(compare(seed, flag, switches));
        assert_eq!(phases("--value-deltas=always", false), [true; PHASES]);
        assert_eq!(phases("--value-deltas=never", false), [false; PHASES]);
        assert_eq!(phases("--value-deltas=always", true), [true, false, true, false]);
    }
}
