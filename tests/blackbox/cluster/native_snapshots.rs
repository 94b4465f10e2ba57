//! Native snapshots between ringd members: their size, their source, interruptions, and the fallback to bbolt.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::time::Duration;

use ringd_proto::etcdserverpb as pb;

use crate::autopilot::{add_member, arguments};
use crate::cluster_features::await_failover;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::corruption::flip_bit_at;
use support::etcd::{COMPACT, DELETE_RANGE, PUT, RANGE, delete, get, put};
use support::exited::ProcessOutput;
use support::http::peer_request;
use support::mount::MountedFileSystem;
use support::pass_through::PassThroughFuseMount;
use support::proxy::PeerTrafficProxies;
use support::server::{Program, Server};
use support::{block_on, cli::ringctl_path, cluster::Cluster, incompressible, wait};

/// Keeps the log short, so that a lagging member needs a snapshot, and the leader in office on a busy machine.
const FLAGS: [&str; 5] = [
    "--election-timeout=5000",
    "--snapshot-count=50",
    "--snapshot-catchup-entries=10",
    "--max-wals=1",
    "--unsafe-no-fsync",
];
const VALUE_BYTES: usize = 200_000;
/// The numbers of values in a store.
const SMALL: usize = 100;
const LARGE: usize = 360;
/// Slows a transfer to a few MiB a second.
const LATENCY: Duration = Duration::from_millis(20);
const RECEIVED: &str = "etcd_network_peer_received_bytes_total{";
const FETCHED: &str = "fetched a native snapshot";

/// Starts a cluster whose first member leads.
fn start(programs: &[Program]) -> (Cluster, PeerTrafficProxies) {
    let mut cluster = Cluster::unstarted(programs, &[]);
    for (member, program) in cluster.members.iter_mut().zip(programs) {
        member.set_arguments(&arguments(*program, &FLAGS));
    }
    let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
    block_on(cluster.transfer_leadership(0));
    await_failover(&cluster, &[0], !programs.contains(&Program::Reference));
    (cluster, proxies)
}

/// Writes values that compress to half their size, and checkpoints them. Returns the size in use.
fn fill(cluster: &Cluster, keys: usize) -> u64 {
    block_on(async {
        let channel = cluster.members[0].channel().await;
        for key in 0..keys {
            let halves = incompressible(key, VALUE_BYTES / 2);
            let value: Vec<u8> = halves.chunks(1000).flat_map(|chunk| chunk.repeat(2)).collect();
            channel.put(key.to_string(), value).await;
        }
        channel.defragment().await;
        cluster.status(0).await.expect("a status").db_size_in_use as u64
    })
}

/// A cluster of three whose last member is down and needs a snapshot of the returned size.
fn lagging(programs: [Program; 3], keys: usize) -> (Cluster, PeerTrafficProxies, u64) {
    let (mut cluster, proxies) = start(&programs);
    cluster.members[2].kill();
    let size = fill(&cluster, keys);
    (cluster, proxies, size)
}

fn respawn(cluster: &mut Cluster, proxies: &PeerTrafficProxies) {
    cluster.members[2].spawn().expect("the member starts");
    proxies.register_processes(cluster);
}

/// Waits until the leader reports that its receiver has a part of the snapshot.
fn await_bytes(cluster: &Cluster, bytes: u64) {
    wait::until("the transfer has advanced", || {
        cluster.sum_series(0, r#"ringd_snapshot_transferred_bytes{direction="send""#) >= bytes
    });
}

fn await_catch_up(cluster: &mut Cluster, proxies: &PeerTrafficProxies) {
    proxies.delay(Duration::ZERO);
    cluster.wait();
    block_on(cluster.settle());
}

/// The bytes that `member` has received from `source`.
pub fn received_from(cluster: &Cluster, member: usize, source: usize) -> u64 {
    let id = block_on(cluster.id(source));
    cluster.sum_series(member, &format!("{RECEIVED}From=\"{id:x}\""))
}

/// The positions at which a member's transfers have started, in bytes.
fn resumed_at(member: &Server) -> Vec<u64> {
    let log = member.log();
    let lines = log.lines().filter(|line| line.contains("fetching a native snapshot"));
    let fields = lines.map(|line| serde_json::from_str::<serde_json::Value>(line).expect("a JSON line"));
    fields
        .map(|fields| fields["resumed-at-bytes"].as_u64().expect("a position"))
        .collect()
}

/// The disk space of the files next to a member's page file, whose own first checkpoint allocates a reserve.
fn snap_bytes(member: &Server) -> u64 {
    let files = fs::read_dir(member.data_directory().join("member/snap")).expect("a directory");
    (files.flatten().filter(|file| file.file_name() != "db"))
        .filter_map(|file| file.metadata().ok())
        .map(|file| file.blocks() * 512)
        .sum()
}

#[test]
fn new_member_receives_only_the_live_pages_of_a_fragmented_store() {
    let mut cluster = crate::autopilot::start(&[Program::Ringd], |_| FLAGS.to_vec());
    fill(&cluster, 2 * SMALL);
    let before = block_on(async {
        let channel = cluster.members[0].channel().await;
        for key in (0..2 * SMALL).step_by(2) {
            let deleted = channel.call(DELETE_RANGE, &delete(key.to_string())).await;
            let _: pb::DeleteRangeResponse = deleted.expect("a delete");
        }
        let status = cluster.status(0).await.expect("a status");
        channel.compact(status.header.expect("a header").revision, true).await;
        status.db_size_in_use
    });
    add_member(&mut cluster, "new", &FLAGS, true);
    wait::until("the new member has the store", || {
        cluster.members[1].log().contains("applied snapshot")
    });
    let [source, copy] = [0, 1].map(|member| {
        let mut status = None;
        wait::until("it serves", || {
            status = block_on(cluster.status(member));
            status.is_some()
        });
        status.expect("a status")
    });
    let (size, received) = (source.db_size_in_use as u64, cluster.sum_series(1, RECEIVED));
    assert!(source.db_size_in_use < before * 2 / 3, "{source:?}");
    assert!(
        received > size * 9 / 10 && received <= size * 12 / 10,
        "{received} for {size}"
    );
    assert!(copy.db_size as u64 <= size * 12 / 10, "{copy:?} for {size}");
    // Startup refuses a page file that names another member as its owner.
    cluster.members[1].kill_and_restart();
}

#[test]
fn leader_is_the_source_and_a_dropped_connection_resumes_within_the_bounds() {
    let (mut cluster, proxies, size) = lagging([Program::Ringd; 3], LARGE);
    let disk_before = snap_bytes(&cluster.members[2]);
    proxies.delay(LATENCY);
    respawn(&mut cluster, &proxies);
    await_bytes(&cluster, size / 4);
    let disk = snap_bytes(&cluster.members[2]).saturating_sub(disk_before);
    assert!(disk >= size / 4 && disk <= size * 12 / 10, "{disk} for {size}");
    assert_eq!(cluster.sum_series(0, "ringd_snapshot_pinned_checkpoints"), 1);
    assert!(cluster.sum_series(2, r#"ringd_snapshot_size_bytes{direction="receive""#) > size * 9 / 10);
    assert!(cluster.sum_series(2, "ringd_snapshot_remaining_seconds{") > 0);
    proxies.sever();
    await_catch_up(&mut cluster, &proxies);

    let resumed = resumed_at(&cluster.members[2]);
    assert!(resumed.len() == 2 && resumed[1] >= size / 5, "{resumed:?} of {size}");
    let [leader, follower] = [0, 1].map(|source| received_from(&cluster, 2, source));
    assert!(
        follower < size / 10 && leader + follower <= size * 12 / 10,
        "{leader} + {follower} for {size}"
    );
    assert_eq!(cluster.sum_series(0, "etcd_network_snapshot_send_failures{"), 0);
    wait::until("the pin ends", || {
        cluster.sum_series(0, "ringd_snapshot_pinned_checkpoints") == 0
    });
}

/// The leader must keep the log for the first snapshot, or the member would need a second.
#[test]
fn killed_receiver_resumes_although_the_source_has_moved_on() {
    let (mut cluster, proxies, size) = lagging([Program::Ringd; 3], SMALL);
    proxies.delay(3 * LATENCY);
    respawn(&mut cluster, &proxies);
    await_bytes(&cluster, size / 3);
    cluster.members[2].kill();
    proxies.delay(Duration::ZERO);
    cluster.members[0].with_channel(async |channel| {
        for round in 0..3 {
            let mut revision = 0;
            for key in 0..30 {
                let request = put(key.to_string(), incompressible((key, round), VALUE_BYTES));
                let written = channel.put_with(&request).await;
                revision = written.header.expect("a header").revision;
            }
            let physical = true;
            let compacted = channel
                .call(COMPACT, &pb::CompactionRequest { revision, physical })
                .await;
            let _: pb::CompactionResponse = compacted.expect("a compaction");
        }
    });
    respawn(&mut cluster, &proxies);
    await_catch_up(&mut cluster, &proxies);
    let resumed = resumed_at(&cluster.members[2]);
    assert!(resumed.len() == 2 && resumed[1] >= size / 8, "{resumed:?} of {size}");
    assert_eq!(cluster.members[2].log().matches("applied snapshot").count(), 1);
    assert!(
        !cluster.members[2]
            .data_directory()
            .join("member/snap/db.ringd.partial")
            .exists()
    );
}

/// Freezes a member during the transfer. The receiver, which the quorum then needs, must not wait for its timeouts.
fn writes_resume_after_a_freeze(frozen: usize, keys: usize) {
    let (mut cluster, proxies, size) = lagging([Program::Ringd; 3], keys);
    // Whichever member leads must have released the entries.
    cluster.members[1].with_channel(async |channel| channel.defragment().await);
    proxies.delay(LATENCY);
    respawn(&mut cluster, &proxies);
    await_bytes(&cluster, size / 8);
    cluster.members[frozen].signal("STOP");
    proxies.delay(Duration::ZERO);
    wait::until("a write succeeds", || {
        cluster.members[1 - frozen].try_call::<()>(PUT, &put("after", ""))
    });
    let log = cluster.members[2].log();
    let mut failures = log
        .lines()
        .filter(|line| line.contains("failed to fetch a native snapshot"));
    assert_eq!(failures.find(|line| !line.contains("turning to another")), None);
    assert!(log.contains(FETCHED));
    // The cluster features come with the snapshot: with a member down, no leader could turn them on.
    await_failover(&cluster, &[2], true);
}

#[test]
fn frozen_follower_does_not_delay_a_snapshot() {
    writes_resume_after_a_freeze(1, LARGE);
}

#[test]
fn frozen_leader_does_not_delay_the_snapshot_of_its_successor() {
    writes_resume_after_a_freeze(0, 5 * SMALL / 2);
}

#[test]
fn leader_keeps_its_quorum_while_the_receiver_installs() {
    let Some(mount) = PassThroughFuseMount::mount() else {
        return;
    };
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 3], &arguments(Program::Ringd, &FLAGS));
    let data = format!("--data-dir={}", mount.path().join("data").display());
    // Without syncs, nothing would slow the receiver's restart.
    cluster.members[2].set_overrides(&[data, "--unsafe-no-fsync=false".to_string()]);
    let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
    block_on(cluster.transfer_leadership(0));
    cluster.members[2].kill();
    fill(&cluster, SMALL);
    proxies.cut(0, 2);
    respawn(&mut cluster, &proxies);
    wait::until("the receiver has started", || block_on(cluster.status(2)).is_some());
    let term = |cluster: &Cluster| block_on(cluster.status(0)).expect("a status").raft_term;
    let before = term(&cluster);
    cluster.members[1].kill();
    // The log core's restart syncs a directory several times before the snapshot counts as applied.
    mount.delay_directory_syncs(Duration::from_secs(5));
    proxies.heal();
    let is_logged = |message| cluster.members[2].log().contains(message);
    let threads = format!("/proc/{}/task", cluster.members[2].process_id());
    let read = || cluster.members[0].call::<()>(RANGE, &get("absent"));
    wait::until("a thread stands in for the restarting log core", || {
        read();
        let mut threads = fs::read_dir(&threads).expect("a process").flatten();
        threads.any(|thread| fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"streams\n"))
    });
    std::thread::sleep(Duration::from_secs(1));
    read();
    assert!(is_logged("applying snapshot") && !is_logged("applied snapshot"));
    mount.delay_directory_syncs(Duration::ZERO);
    cluster.members[0].put("after", "");
    assert_eq!(term(&cluster), before);
}

#[test]
fn snapshot_is_native_beside_an_etcd_follower() {
    let (mut cluster, proxies, size) = lagging([Program::Ringd, Program::Reference, Program::Ringd], LARGE);
    respawn(&mut cluster, &proxies);
    await_catch_up(&mut cluster, &proxies);
    let received = received_from(&cluster, 2, 0);
    assert!(
        received > size * 9 / 10 && received <= size * 12 / 10,
        "{received} for {size}"
    );
}

#[test]
fn member_without_compression_gets_bbolt_from_a_source_with_it() {
    let (mut cluster, proxies, _) = lagging([Program::Ringd; 3], SMALL);
    let flags = [&FLAGS[..], &["--value-compression=false"]].concat();
    cluster.members[2].set_arguments(&arguments(Program::Ringd, &flags));
    respawn(&mut cluster, &proxies);
    await_catch_up(&mut cluster, &proxies);
    let (leader, receiver) = (cluster.members[0].log(), cluster.members[2].log());
    assert!(leader.contains("--value-compression is off"), "{leader}");
    assert!(
        receiver.contains("applied snapshot") && !receiver.contains(FETCHED),
        "{receiver}"
    );
}

#[test]
fn member_replace_and_the_logs_show_the_progress() {
    let (mut cluster, proxies, size) = lagging([Program::Ringd; 3], SMALL);
    let members = cluster.etcdctl(&[0], &["member", "list"]).out;
    let old = members
        .lines()
        .find(|line| line.contains(", three, "))
        .expect("the third member");
    let mut replace = Command::new(ringctl_path());
    replace.env_clear().args(["--command-timeout=60s", "member", "replace"]);
    replace.args([old.split(',').next().expect("an ID"), "new"]);
    replace.arg(format!("--peer-urls={}", cluster.members[2].peer_url()));
    replace.arg(format!("--endpoints={}", cluster.members[1].address()));
    let running = std::thread::spawn(|| ProcessOutput::of(replace));
    wait::until("both members know the new one", || {
        [0, 1].iter().all(|member| {
            cluster
                .etcdctl(&[*member], &["member", "list"])
                .out
                .contains("unstarted")
        })
    });
    fs::remove_dir_all(cluster.members[2].data_directory()).expect("the old directory is removed");
    cluster.join(2, "new", &[0, 1]);
    proxies.delay(3 * LATENCY);
    respawn(&mut cluster, &proxies);
    await_bytes(&cluster, size / 3);
    wait::until("both sides log the progress", || {
        [0, 2]
            .iter()
            .all(|member| cluster.members[*member].log().contains("snapshot transfer in progress"))
    });
    proxies.delay(Duration::ZERO);
    let output = running.join().expect("ringctl runs");
    output.expect(0, &["Receiving a snapshot: ", " s left", "has replaced"]);
}

#[test]
fn pages_are_served_only_to_members_of_the_cluster() {
    let cluster = Cluster::start(&[Program::Ringd; 2]);
    let header = block_on(cluster.status(0)).expect("a status").header.expect("a header");
    let [id, own, peer] = [header.cluster_id, header.member_id, block_on(cluster.id(1))].map(|id| format!("{id:x}"));
    let valid = r#"{"index_min":0,"from":{"pages":0,"digest":0}}"#;
    for (from, cluster_id, to, fetch, status) in [
        (&*peer, &*id, &*own, valid, 200),
        ("77", &id, &own, valid, 404),
        (&peer, "1", &own, valid, 412),
        (&peer, &id, "77", valid, 412),
        (&peer, &id, &own, "{}", 400),
    ] {
        let rest = format!("X-Raft-To: {to}\r\nX-Ringd-Snapshot: {fetch}\r\nConnection: close\r\n\r\n");
        let request = peer_request("GET /raft/native/pages", from, cluster_id, "3.7.5", &rest);
        let mut stream = TcpStream::connect(cluster.members[0].peer_address()).expect("a connection");
        let mut line = [0; 12];
        stream.write_all(&request).expect("the request is sent");
        stream.read_exact(&mut line).expect("a response");
        let line = String::from_utf8_lossy(&line);
        assert_eq!(line, format!("HTTP/1.1 {status}"), "{from} {cluster_id} {to} {fetch}");
    }
}

/// Members use the peer URLs of the membership, whatever `--initial-advertise-peer-urls` says after a restart.
#[test]
fn snapshot_is_fetched_over_mtls_from_a_leader_that_advertises_an_outdated_url() {
    let authority = CertificateAuthority::new("peers");
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    let flags = files.for_peers();
    let mut cluster = Cluster::start_with(
        &[Program::Ringd; 3],
        &[&as_args(&flags)[..], &FLAGS, &["--log-level=info"]].concat(),
    );
    cluster.members[0].stop();
    let outdated = format!("--initial-advertise-peer-urls={}", cluster.members[1].peer_url());
    cluster.members[0].set_overrides(&[outdated]);
    cluster.members[0].restart();
    block_on(cluster.transfer_leadership(0));
    cluster.members[2].kill();
    fill(&cluster, SMALL);
    cluster.members[2].restart();
    block_on(cluster.settle());
    assert!(
        cluster.members[2].log().contains(FETCHED),
        "{}",
        cluster.members[2].log()
    );
}

#[test]
fn scrubber_continues_on_the_page_file_of_a_snapshot() {
    let (mut cluster, proxies) = start(&[Program::Ringd; 3]);
    cluster.members[2].kill();
    cluster.members[2].set_overrides(&["--scrub-interval=10ms".to_string()]);
    respawn(&mut cluster, &proxies);
    cluster.wait();
    // Once the member has acknowledged an entry, the leader sends it the next ones without waiting.
    cluster.members[2].put("acknowledged", "");
    cluster.members[2].signal("STOP");
    fill(&cluster, SMALL);
    // Those must be lost, or the member needs no snapshot.
    proxies.sever();
    cluster.members[2].signal("CONT");
    await_catch_up(&mut cluster, &proxies);
    assert!(cluster.members[2].log().contains(FETCHED));
    let read = || cluster.sum_series(2, "ringd_scrub_read_bytes_total");
    let until = read() + (2 * SMALL * VALUE_BYTES) as u64;
    wait::until("the new file is scrubbed", || read() > until);
    assert_eq!(cluster.sum_series(2, "ringd_scrub_findings_total"), 0);
    let page_file = cluster.members[2].page_file();
    // A checkpoint may overwrite the page before the scrubber gets to it.
    let mut offsets = (0..8192).cycle();
    wait::until("a corrupt meta page is found", || {
        flip_bit_at(&page_file, offsets.next().expect("it never ends"));
        cluster.sum_series(2, "ringd_scrub_findings_total") > 0
    });
}

#[test]
fn rule_8_stalled_receiver_raises_no_alarm_and_catches_up_afterwards() {
    let flags = [&FLAGS[..], &["--quota-backend-bytes=67108864"]].concat();
    rewrite_beside_stalled_receiver(Cluster::unstarted(&[Program::Ringd; 3], &flags));
}

#[test]
fn rule_8_stalled_receiver_fills_no_volume_and_catches_up_afterwards() {
    let mounts = [(); 3].map(|()| MountedFileSystem::tmpfs(150 << 20));
    let Some(mounts) = mounts.into_iter().collect::<Option<Vec<_>>>() else {
        return;
    };
    let flags = [&FLAGS[..], &["--memory-budget=128MiB"]].concat();
    let prepare = |mount: &MountedFileSystem| Server::prepare_in(&mount.path(), Program::Ringd, &flags);
    let members = mounts.iter().map(prepare).collect();
    rewrite_beside_stalled_receiver(Cluster { members });
}

/// Replaces 38 MB twice while the last member is stopped in the middle of its snapshot.
fn rewrite_beside_stalled_receiver(mut cluster: Cluster) {
    const KEYS: usize = 190;
    let proxies = PeerTrafficProxies::start_cluster(&mut cluster);
    block_on(cluster.transfer_leadership(0));
    cluster.members[2].kill();
    let values = incompressible(0, KEYS * VALUE_BYTES);
    let rewrite = |leader: &Server| {
        leader.with_channel(async |channel| {
            for (key, value) in values.chunks(VALUE_BYTES).enumerate() {
                let revision = channel.put(key.to_string(), value).await;
                if key % 10 == 9 {
                    channel.compact(revision, true).await;
                }
            }
        });
    };
    rewrite(&cluster.members[0]);
    proxies.delay(LATENCY);
    respawn(&mut cluster, &proxies);
    await_bytes(&cluster, 1 << 20);
    cluster.members[2].signal("STOP");
    proxies.delay(Duration::ZERO);
    assert_eq!(cluster.sum_series(0, "ringd_snapshot_pinned_checkpoints"), 1);
    rewrite(&cluster.members[0]);
    rewrite(&cluster.members[0]);
    let log = cluster.members[0].log();
    assert!(!log.contains("NOSPACE") && !log.contains("is full"));
    cluster.members[2].signal("CONT");
    await_catch_up(&mut cluster, &proxies);
}
