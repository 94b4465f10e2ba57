//! One member has another value for a key, with valid checksums. All warn, no other gets that value, and the odd
//! member goes out of service once a quorum has contradicted it.

use bytes::Bytes;
use prost::Message;
use ringd_proto::etcdserverpb as pb;
use ringd_state_machine::state::delta::{DeltaEncoder, GuardedPut};

use crate::corruption::{append, diverge_at, diverge_with};
use crate::repair::{corrupt_value, expect_repaired, metric};
use support::cli::ringctl_path;
use support::cluster::Cluster;
use support::corruption::{SMALL_BUDGET, fill};
use support::exited::ProcessOutput;
use support::server::Program;
use support::updates::{OBJECT_BYTES, guarded_put, object};
use support::{block_on, etcd, wait};

const ODD: usize = 2;
const KEY: &str = "other";
/// The mod revision of the value that differs.
const BASE: i64 = 3;
const SHORT_LOG: [&str; 2] = ["--snapshot-count=20", "--snapshot-catchup-entries=5"];

/// The odd member's value, and the others'.
fn values() -> (Vec<u8>, Vec<u8>) {
    let right = object(1, 1, OBJECT_BYTES);
    let mut wrong = right.clone();
    wrong[100..108].copy_from_slice(b"diverged");
    (wrong, right)
}

/// A cluster in which member 0 leads, and the odd member has not been started on its other value yet.
fn diverged(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start_with(&[Program::Ringd; 3], flags);
    let (wrong, right) = values();
    diverge_with(&mut cluster, 0, &right, &wrong);
    cluster
}

fn diverged_and_running(flags: &[&str]) -> Cluster {
    let mut cluster = diverged(flags);
    start_odd_member(&mut cluster);
    cluster
}

fn start_odd_member(cluster: &mut Cluster) {
    cluster.members[ODD].restart();
    let feature = r#"ringd_cluster_feature_enabled{name="deltas"}"#;
    wait::until("deltas are on", || {
        (0..3).all(|member| cluster.sum_series(member, feature) == 1)
    });
}

/// Reads a key at a member, and updates it there. Returns the new value and its revision.
fn update_through(cluster: &Cluster, member: usize, key: &str) -> (Vec<u8>, i64) {
    let read: pb::RangeResponse = cluster.members[member].call(etcd::RANGE, &etcd::get(key));
    let updated = [&read.kvs[0].value[..], b"updated"].concat();
    let txn = guarded_put(etcd::put(key, &updated), read.kvs[0].mod_revision);
    let response: pb::TxnResponse = cluster.members[member].call(etcd::TXN, &txn);
    assert!(response.succeeded);
    (updated, response.header.expect("a header").revision)
}

#[track_caller]
fn expect_value(cluster: &Cluster, members: &[usize], revision: i64, value: &[u8]) {
    for member in members {
        let request = pb::RangeRequest {
            serializable: revision > 0,
            ..etcd::get_at(KEY, revision)
        };
        let read: pb::RangeResponse = wait::until("a read succeeds", || {
            cluster.members[*member].try_call(etcd::RANGE, &request).ok()
        });
        assert!(
            read.kvs[0].value == value,
            "member {member} has another value at revision {revision}"
        );
    }
}

#[track_caller]
fn await_warning(cluster: &Cluster, members: &[usize], value: u64) {
    wait::until(&format!("ringd_data_differs is {value}"), || {
        (members.iter()).all(|member| metric(&cluster.members[*member], "ringd_data_differs") == Some(value))
    });
}

/// Expects that the odd member turns unready, serves no value, and has not replaced its data.
#[track_caller]
fn expect_out_of_service(cluster: &Cluster) {
    let odd = &cluster.members[ODD];
    wait::until("the odd member is unready", || {
        let readiness = odd.http_body("/readyz").unwrap_or_default();
        readiness.contains("differs from that of a quorum") || readiness.contains("no leader")
    });
    wait::until("the odd member is out of service", || {
        odd.metrics().contains(r#"ringd_member_state{state="V"} 1"#)
    });
    let read = odd.try_call::<pb::RangeResponse>(etcd::RANGE, &etcd::get_serializable(KEY));
    assert!(read.is_err(), "the odd member serves");
    assert_eq!(metric(odd, "ringd_repairs_total"), Some(0));
}

/// Expects that clients and `ringctl status` learn why the odd member is out of service.
fn expect_cause_is_named(cluster: &Cluster) {
    const CAUSE: &str = "differs from that of a quorum";
    let expect = |member: usize, line: &str, texts: &[&str]| {
        wait::until(line, || {
            let mut command = std::process::Command::new(ringctl_path());
            command.args([
                "--command-timeout=2s",
                "--endpoints",
                &cluster.members[member].address(),
            ]);
            command.args(line.split(' '));
            let output = ProcessOutput::of(command).output;
            let words = Vec::from_iter(output.split_whitespace()).join(" ");
            texts
                .iter()
                .all(|text| words.contains(text))
                .then_some(())
                .ok_or(output)
        });
    };
    expect(ODD, "put refused value", &[CAUSE]);
    expect(0, "status", &["follower diverged", CAUSE]);
}

/// Expects that all members have `updated`, and that each has kept its own history. If the update has revealed the
/// difference, the odd member serves only after a compaction has removed that.
#[track_caller]
fn expect_contained(cluster: &Cluster, updated: &[u8], is_revealed: bool) {
    expect_value(cluster, &[0, 1], 0, updated);
    expect_value(cluster, &[0, 1], BASE, &values().1);
    if is_revealed {
        expect_out_of_service(cluster);
        compact(cluster, cluster.members[0].put("later", ""));
    } else {
        expect_value(cluster, &[ODD], BASE, &values().0);
    }
    expect_value(cluster, &[ODD], 0, updated);
}

fn compact(cluster: &Cluster, revision: i64) {
    let member = cluster.members.iter().find(|member| member.is_started());
    (member.expect("a running member")).call::<()>(etcd::COMPACT, &etcd::compaction(revision, true));
}

/// Makes the leader release the entries so far.
fn outrun_the_log(cluster: &Cluster) {
    for number in 0..200 {
        cluster.members[ODD].put("filler", number.to_string());
    }
    // Only a checkpoint releases them, and this waits for one.
    cluster.members[ODD].call::<()>(etcd::DEFRAGMENT, &pb::DefragmentRequest {});
}

#[test]
fn rule_53_update_through_any_member_stops_nobody() {
    for (leader, through) in [(0, ODD), (ODD, ODD), (0, 1), (ODD, 1)] {
        let cluster = diverged_and_running(&[]);
        block_on(cluster.transfer_leadership(leader));
        expect_contained(&cluster, &update_through(&cluster, through, KEY).0, through != ODD);
    }
}

#[test]
fn rule_53_warning_survives_restarts_until_all_members_agree() {
    let mut cluster = diverged_and_running(&[]);
    let (_, revision) = update_through(&cluster, 0, KEY);
    await_warning(&cluster, &[0, 1, ODD], 1);
    let marker = cluster.members[1].data_directory().join("member/snap/data-differs");
    wait::until("the warning is stored", || marker.exists());
    cluster.members[ODD].kill();
    cluster.members[1].kill_and_restart();
    await_warning(&cluster, &[0, 1], 1);
    let mut doctor = std::process::Command::new(ringctl_path());
    doctor.args(["doctor", "--endpoints", &cluster.members[0].address()]);
    let report = ProcessOutput::of(doctor).output;
    assert!(report.contains("two: ringd_data_differs is 1"), "{report}");
    cluster.members[ODD].spawn().expect("it starts");
    expect_out_of_service(&cluster);
    expect_cause_is_named(&cluster);
    compact(&cluster, revision);
    await_warning(&cluster, &[0, 1, ODD], 0);
    wait::until("the warning is removed", || !marker.exists());
}

#[test]
fn rule_53_member_that_misses_an_update_and_a_compaction_keeps_the_right_data() {
    let mut cluster = diverged_and_running(&[]);
    let (wrong, right) = values();
    // The updates overwrite two differences. Without a third, the hashes would agree and end the warning.
    for key in ["second", "third"] {
        diverge_at(&mut cluster, 0, key, &right, &wrong);
        start_odd_member(&mut cluster);
    }
    cluster.members[1].kill();
    update_through(&cluster, ODD, "second");
    let (_, revision) = update_through(&cluster, ODD, "second");
    expect_value(&cluster, &[0], 0, &right);
    compact(&cluster, revision);
    cluster.members[ODD].restart_cleanly();
    cluster.members[1].restart();
    expect_value(&cluster, &[0, 1], 0, &right);
    let (updated, _) = update_through(&cluster, 0, KEY);
    await_warning(&cluster, &[0, 1, ODD], 1);
    expect_value(&cluster, &[0, 1], 0, &updated);
    expect_value(&cluster, &[0, 1], revision, &right);
    expect_out_of_service(&cluster);
}

#[test]
fn rule_53_member_that_its_leader_finds_outvoted_serves_nothing_also_after_a_restart() {
    let mut cluster = diverged_and_running(&SHORT_LOG);
    block_on(cluster.transfer_leadership(0));
    cluster.members[1].stop();
    outrun_the_log(&cluster);
    cluster.members[0].call::<()>(etcd::DEFRAGMENT, &pb::DefragmentRequest {});
    // The leader compares the hashes before it sends a snapshot.
    cluster.members[1].restart();
    await_warning(&cluster, &[0], 1);
    expect_out_of_service(&cluster);
    let marker = cluster.members[ODD].data_directory().join("member/snap/data-differs");
    wait::until("the verdict is stored", || {
        marker.metadata().is_ok_and(|file| file.len() > 0)
    });
    // Two members that differ are a tie, which does not end the verdict. The odd member's vote keeps the quorum.
    cluster.members[1].kill();
    cluster.members[ODD].kill();
    cluster.members[ODD].spawn().expect("it starts");
    expect_value(&cluster, &[0], 0, &values().1);
    expect_out_of_service(&cluster);
}

/// A member that needs no peer's value cannot miss it when the proposer is lost, however soon that happens.
#[test]
fn rule_53_update_through_the_odd_member_needs_nothing_from_it() {
    for is_copied in [false, true] {
        let mut cluster = diverged_and_running(&[]);
        if is_copied {
            let copy = pb::PutRequest {
                ignore_value: true,
                ..etcd::put(KEY, "")
            };
            cluster.members[ODD].call::<()>(etcd::PUT, &copy);
        }
        let (updated, _) = update_through(&cluster, ODD, KEY);
        cluster.members[ODD].kill();
        expect_value(&cluster, &[0, 1], 0, &updated);
        assert!(!cluster.members[0].log().contains("asking the peers"));
    }
}

#[test]
fn rule_53_odd_member_that_can_get_no_value_is_repaired_from_those_that_agree() {
    let mut cluster = diverged_and_running(&[]);
    cluster.members[ODD].stop();
    update_through(&cluster, 0, KEY);
    let (updated, revision) = update_through(&cluster, 0, KEY);
    cluster.members[1].call::<()>(etcd::COMPACT, &etcd::compaction(revision, true));
    cluster.members[ODD].spawn().expect("it starts");
    block_on(expect_repaired(&mut cluster, ODD, 1));
    expect_value(&cluster, &[ODD], 0, &updated);
}

#[test]
fn rule_53_odd_leader_hands_over_instead_of_sending_its_snapshot_to_a_learner() {
    let mut cluster = diverged_and_running(&[SHORT_LOG[0], SHORT_LOG[1], "--strict-reconfig-check=false"]);
    block_on(cluster.transfer_leadership(ODD));
    outrun_the_log(&cluster);
    let new = cluster.prepare(Program::Ringd, "four");
    block_on(cluster.add_member(ODD, new, true));
    block_on(cluster.spawn_added(new));
    wait::until("the learner listens", || {
        metric(&cluster.members[new], "ringd_repairs_total")
    });
    expect_value(&cluster, &[new], BASE, &values().1);
    await_warning(&cluster, &[ODD], 1);
}

#[test]
fn rule_53_lagging_member_breaks_the_tie_between_an_odd_leader_and_a_follower() {
    let mut cluster = diverged_and_running(&SHORT_LOG);
    block_on(cluster.transfer_leadership(ODD));
    cluster.members[1].stop();
    outrun_the_log(&cluster);
    cluster.members[1].restart();
    expect_value(&cluster, &[0, 1], 0, &values().1);
    await_warning(&cluster, &[ODD], 1);
}

/// Restarts member 1, which needs a snapshot, while member 0 is down. Waits until a write succeeds.
fn restore_the_quorum_with_a_snapshot(cluster: &mut Cluster) {
    outrun_the_log(cluster);
    cluster.members[0].kill();
    cluster.members[1].spawn().expect("it starts");
    wait::until("a write succeeds", || {
        cluster.members[ODD].try_call::<()>(etcd::PUT, &etcd::put("after", ""))
    });
    cluster.await_count(&[1], "etcd_network_snapshot_receive_success{", 1);
}

#[test]
fn rule_53_tie_withholds_no_snapshot_that_the_quorum_needs() {
    let mut cluster = diverged_and_running(&SHORT_LOG);
    block_on(cluster.transfer_leadership(ODD));
    cluster.members[1].stop();
    restore_the_quorum_with_a_snapshot(&mut cluster);
    cluster.members[0].restart();
    await_warning(&cluster, &[ODD], 1);
    expect_value(&cluster, &[0], 0, &values().1);
}

#[test]
fn rule_53_member_that_stopped_on_an_empty_store_before_its_compaction_does_not_differ() {
    let mut cluster = Cluster::start_with(&[Program::Ringd; 3], &[SHORT_LOG[0], SHORT_LOG[1]]);
    block_on(cluster.transfer_leadership(ODD));
    let revision = cluster.members[ODD].put(KEY, "value");
    compact(&cluster, revision);
    cluster.members[1].call::<()>(etcd::DELETE_RANGE, &etcd::delete(KEY));
    cluster.members[1].stop();
    compact(&cluster, revision + 1);
    restore_the_quorum_with_a_snapshot(&mut cluster);
    assert!(!cluster.members[ODD].log().contains("data differs"));
}

#[test]
fn rule_53_corrupt_member_waits_while_its_peers_disagree() {
    let mut cluster = diverged_and_running(&[SMALL_BUDGET, SHORT_LOG[0]]);
    block_on(fill(&cluster.members[0]));
    block_on(corrupt_value(&cluster.members[1]));
    let repairs = || metric(&cluster.members[1], "ringd_repairs_total");
    wait::until("the member has decided", || {
        repairs() == Some(1) || cluster.members[1].log().contains("no quorum confirms")
    });
    assert_eq!(repairs(), Some(0));
    await_warning(&cluster, &[1], 1);
    compact(&cluster, update_through(&cluster, 0, KEY).1);
    block_on(expect_repaired(&mut cluster, 1, 1));
}

/// An older release has proposed the entry.
#[test]
fn rule_53_members_restart_on_an_entry_that_only_a_stopped_peer_can_expand() {
    let mut cluster = diverged_and_running(&[]);
    let last = wait::until("all members have the same log", || {
        let statuses = [0, 1, 2].map(|member| block_on(cluster.status(member)).expect("a status"));
        let positions = statuses.map(|status| (status.raft_applied_index, status.raft_term));
        (positions == [positions[0]; 3]).then_some(positions[0])
    });
    cluster.members.iter().for_each(|member| member.signal("STOP"));
    cluster.members.iter_mut().for_each(|member| member.kill());
    let updated = [&values().0[..], b"updated"].concat();
    let txn = guarded_put(etcd::put(KEY, &updated), BASE);
    let request = pb::InternalRaftRequest {
        txn: Some(txn),
        ..Default::default()
    };
    let entry = Bytes::from(request.encode_to_vec());
    let txn = pb::InternalRaftRequest::decode(entry.clone()).expect("a request").txn;
    let put = GuardedPut::find_compressible(&txn.expect("a txn"), &entry).expect("a guarded put");
    let delta = (DeltaEncoder::default().encode(&entry, &put, Some(&values().0))).expect("a delta");
    for member in &cluster.members {
        append(
            &member.data_directory().join("member/wal"),
            last.0 + 1,
            last.1,
            delta.clone(),
        );
    }
    (0..ODD).for_each(|member| cluster.members[member].spawn().expect("it starts"));
    await_warning(&cluster, &[0, 1], 1);
    cluster.members[ODD].spawn().expect("it starts");
    expect_contained(&cluster, &updated, true);
}

#[test]
fn initial_check_repairs_a_member_that_a_quorum_disagrees_with() {
    let mut cluster = diverged(&["--feature-gates=InitialCorruptCheck=true"]);
    cluster.members[0].put("it also", "lags");
    cluster.members[ODD].restart();
    let request = etcd::get_serializable(KEY);
    let first_read: pb::RangeResponse = cluster.members[ODD].call(etcd::RANGE, &request);
    assert!(first_read.kvs[0].value == values().1);
    block_on(expect_repaired(&mut cluster, ODD, 1));
    expect_value(&cluster, &[0, 1, ODD], BASE, &values().1);
}

#[test]
fn rule_53_compaction_reveals_the_odd_member_with_or_without_an_alarm() {
    for raises_alarm in [false, true] {
        let gate = format!("--feature-gates=CompactHashCheck={raises_alarm}");
        let cluster = diverged_and_running(&["--compact-hash-check-time=1s", &gate]);
        compact(&cluster, cluster.members[0].put("later", ""));
        expect_out_of_service(&cluster);
        expect_value(&cluster, &[0, 1], 0, &values().1);
        wait::until("only the feature gate stops writes", || {
            let write = cluster.members[0].try_call::<()>(etcd::PUT, &etcd::put("after", ""));
            write.is_err() == raises_alarm
        });
    }
}
