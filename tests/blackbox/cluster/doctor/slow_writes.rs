//! Each cause of slow writes is injected at the leader and at a follower, and the tools name it and no other.
//!
//! The members really wait for a CPU beside other tests, so these run alone (`.config/nextest.toml`).

use super::harness::{DOCTOR, PATIENT, RINGD, Ringctl};
use futures::future::join_all;
use ringd_proto::etcdserverpb as pb;
use serde_json::Value;
use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;
use support::cgroup::CpuCgroup;
use support::cluster::Cluster;
use support::exited::KillOnDrop;
use support::mount::MountedFileSystem;
use support::pass_through::PassThroughFuseMount;
use support::proxy::PeerTrafficProxies;
use support::server::Server;
use support::{block_on, etcd, wait};

const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const SLOW_SYNC: Duration = Duration::from_millis(60);

/// Three members whose disks, links and CPU time can be restricted. Their files are in memory.
struct Rig {
    cluster: Cluster,
    proxies: Option<PeerTrafficProxies>,
    disks: Vec<PassThroughFuseMount>,
    cgroups: Vec<CpuCgroup>,
    _volume: MountedFileSystem,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Cause {
    Admission,
    OwnDisk,
    Network,
    QuorumDisks,
    Cpu,
    Apply,
}

impl Rig {
    /// Only the means for this cause are set up, since they are slow themselves.
    fn start(cause: Option<Cause>) -> Option<Rig> {
        let volume = MountedFileSystem::tmpfs(2 << 30)?;
        let mut cluster = Cluster::unstarted(&[RINGD; 3], &[]);
        let mut disks = Vec::new();
        let mut cgroups = Vec::new();
        let proxies = (cause == Some(Cause::Network)).then(|| PeerTrafficProxies::between(&mut cluster));
        cluster.configure_initial_cluster();
        for (index, member) in cluster.members.iter_mut().enumerate() {
            let mut flags = vec![format!("--data-dir={}/{index}", volume.path().display())];
            if matches!(cause, Some(Cause::OwnDisk | Cause::QuorumDisks)) {
                disks.push(PassThroughFuseMount::mount()?);
                flags.push(format!("--wal-dir={}/wal", disks[index].path().display()));
            }
            if cause == Some(Cause::Admission) {
                // With a small budget, the flood would wait in its socket instead.
                flags.push("--memory-budget=2GiB".to_string());
            }
            member.set_overrides(&flags);
            let mut command = member.command(RINGD);
            if matches!(cause, Some(Cause::Cpu | Cause::Apply)) {
                cgroups.push(CpuCgroup::create(200)?);
                cgroups[index].confine(&mut command);
            }
            if cause == Some(Cause::Apply) {
                // Beside a busy process, the members would wait longer for a CPU than their apply takes.
                cgroups[index].favor();
            }
            member.spawn_command(command).expect("it starts");
        }
        proxies.iter().for_each(|proxies| proxies.register_processes(&cluster));
        cluster.wait();
        block_on(cluster.transfer_leadership(LEADER));
        Some(Rig {
            cluster,
            proxies,
            disks,
            cgroups,
            _volume: volume,
        })
    }

    /// Runs `check` while `clients` clients of `member` repeat a transaction.
    fn under_load(&self, member: usize, clients: usize, txn: &pb::TxnRequest, check: impl FnOnce(&Ringctl) + Send) {
        let ringctl = Ringctl::at(&self.cluster.members[LEADER]).with(PATIENT);
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            let checking = scope.spawn(|| check(&ringctl));
            self.cluster.members[member].with_channel(async |channel| {
                let client = async || {
                    while !is_done.load(Ordering::Relaxed) {
                        // An overloaded member refuses some.
                        let _ = channel.call::<pb::TxnResponse>(etcd::TXN, txn).await;
                        is_done.store(checking.is_finished(), Ordering::Relaxed);
                    }
                };
                join_all((0..clients).map(|_| client())).await;
            });
        });
    }
}

fn put(value_bytes: usize) -> pb::TxnRequest {
    let put = etcd::put("key", vec![7; value_bytes]);
    etcd::txn([pb::request_op::Request::RequestPut(put)])
}

/// A transaction that compares 20 000 keys.
fn costly_put(member: &Server) -> pb::TxnRequest {
    member.with_channel(async |channel| {
        for batch in 0..160 {
            let puts = (0..125).map(|key| etcd::put(format!("many/{batch}/{key}"), ""));
            channel
                .txn(&etcd::txn(puts.map(pb::request_op::Request::RequestPut)))
                .await;
        }
    });
    let compare = pb::Compare {
        range_end: etcd::prefix_end(b"many/").into(),
        result: pb::compare::CompareResult::Greater as i32,
        ..etcd::mod_revision_is("many/", 0)
    };
    pb::TxnRequest {
        compare: vec![compare],
        ..put(1)
    }
}

/// The evidence of the doctor's findings, each as `CHECK MEMBER`.
fn findings(ringctl: &Ringctl) -> BTreeSet<String> {
    let report = ringctl.json(&format!("{DOCTOR} --skip=hashes,compaction,etcd-quota"));
    let list = |value: &Value| value.as_array().expect("a list").clone();
    let mut found = BTreeSet::new();
    for finding in list(&report["findings"]) {
        for evidence in list(&finding["evidence"]) {
            let member = evidence.as_str().and_then(|text| Some(text.split_once(':')?.0));
            found.insert(format!(
                "{} {}",
                finding["check"].as_str().unwrap(),
                member.unwrap_or("")
            ));
        }
    }
    found
}

fn assert_named(cause: Cause, at: usize) {
    let Some(rig) = Rig::start(Some(cause)) else { return };
    let name = |member: usize| rig.cluster.members[member].name().to_string();
    let others = Vec::from_iter((0..3).filter(|member| *member != at));
    let mut hog = None;
    let (mut clients, mut txn, mut blamed) = (2, put(1), vec![at]);
    let (part, text, check, found) = match cause {
        Cause::Admission => {
            (clients, txn) = (600, put(50_000));
            ("admission", "admission at", "", Vec::new())
        }
        Cause::OwnDisk => {
            rig.disks[at].delay_syncs(SLOW_SYNC);
            ("own-disk", "the disk of", "disk-latency", vec![at])
        }
        Cause::QuorumDisks => {
            others.iter().for_each(|other| rig.disks[*other].delay_syncs(SLOW_SYNC));
            blamed.clone_from(&others);
            ("quorum-disks", "the quorum's disks", "disk-latency", others)
        }
        Cause::Network => {
            rig.proxies.as_ref().unwrap().delay(Duration::from_millis(20));
            ("network", "the network between", "peer-latency", vec![0, 1, 2])
        }
        Cause::Cpu => {
            // Another process of its container uses up the quota.
            let mut command = Command::new("sh");
            command.args(["-c", "while :; do :; done"]);
            rig.cgroups[at].confine(&mut command);
            rig.cgroups[at].resize(15);
            hog = Some(KillOnDrop(command.spawn().unwrap()));
            ("cpu", "a CPU at", "cpu-latency", vec![at])
        }
        Cause::Apply => {
            (clients, txn, blamed) = (1, costly_put(&rig.cluster.members[LEADER]), vec![at, LEADER]);
            ("apply", "apply at", "", Vec::new())
        }
    };
    let expected = BTreeSet::from_iter(found.into_iter().map(|member| format!("{check} {}", name(member))));
    let blamed = Vec::from_iter(blamed.into_iter().map(name));
    // A follower's client also waits for a starved leader.
    let writer = if cause == Cause::Cpu { FOLLOWER } else { at };
    rig.under_load(writer, clients, &txn, |ringctl| {
        wait::until(&format!("{cause:?} at {at} is named"), || {
            let writes = ringctl.json("status")["writes"].clone();
            let mut found = findings(ringctl);
            // These report the same cause once it is grave enough.
            found.retain(|line| !line.starts_with("write-latency") && !line.starts_with("flows"));
            let is_named = writes["largest_part"] == part && blamed.iter().any(|name| writes["member"] == **name);
            (is_named && found == expected).then_some(()).ok_or((writes, found))
        });
        ringctl.prints("status", 0, &["Writes In the last minute a write took", text]);
    });
    drop(hog);
}

#[test]
fn each_cause_is_named_at_the_leader_and_at_a_follower() {
    use Cause::{Admission, Apply, Cpu, Network, OwnDisk, QuorumDisks};
    for cause in [OwnDisk, QuorumDisks, Network, Cpu, Apply, Admission] {
        assert_named(cause, LEADER);
        assert_named(cause, FOLLOWER);
    }
}

#[test]
fn slow_log_and_doctor_name_the_cause_of_a_very_slow_write() {
    let Some(rig) = Rig::start(Some(Cause::OwnDisk)) else {
        return;
    };
    rig.disks.iter().for_each(|disk| disk.delay_syncs(2 * SLOW_SYNC));
    rig.under_load(LEADER, 8, &put(1), |ringctl| {
        ringctl.finds(&["Writes are slow [write-latency]", "for the disk of one."]);
    });
    let log = rig.cluster.members[LEADER].log();
    assert!(log.contains(r#""cause":"own-disk""#), "{log}");
}

#[test]
fn paused_leader_is_no_slow_network() {
    let Some(rig) = Rig::start(None) else { return };
    let leader = &rig.cluster.members[LEADER];
    rig.under_load(FOLLOWER, 2, &put(1), |ringctl| {
        wait::until("the leader is named", || {
            leader.signal("STOP");
            thread::sleep(Duration::from_millis(700));
            leader.signal("CONT");
            let writes = ringctl.json("status")["writes"].clone();
            (writes["largest_part"] == "cpu"
                && writes["member"] == "one"
                && findings(ringctl).contains("cpu-latency one"))
            .then_some(())
            .ok_or(writes)
        });
    });
}

#[test]
fn healthy_cluster_at_full_load_has_no_finding() {
    let Some(rig) = Rig::start(None) else { return };
    rig.under_load(FOLLOWER, 100, &put(512), |ringctl| {
        for _ in 0..5 {
            assert_eq!(findings(ringctl), BTreeSet::new());
        }
    });
}
