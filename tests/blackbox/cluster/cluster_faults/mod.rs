//! Three-member clusters under load, whose leader is repeatedly killed, paused or partitioned, or whose members are
//! replaced or migrated one by one. The guarantees checked: no acknowledged write is lost, no linearizable read is
//! stale, no client sees a revision decrease, watches see every event exactly once, and leases live as long as they are
//! renewed and no longer.
//!
//! By default each fault is injected once. `RINGD_FAULTS=50` injects each fifty times, best in a release build with
//! `--nocapture`, which shows how long writes were unavailable. `RINGD_TEST_SUBJECT` runs the same against etcd.

mod bad_peers;
mod clients;
mod faults;
mod migration;
mod replacement;
mod standby;
mod workload;

use self::faults::LeaderFault;
use support::{number_from_environment, server::Program};

/// The variable that sets how often each fault is injected.
const TIMES: &str = "RINGD_FAULTS";

#[test]
fn leader_kill_or_pause_keeps_guarantees() {
    faults::run(
        &[LeaderFault::Killed, LeaderFault::Paused],
        number_from_environment(TIMES, 1),
    );
}

#[test]
fn leader_partition_keeps_guarantees() {
    let cuts = [
        LeaderFault::Partitioned,
        LeaderFault::OutgoingDropped,
        LeaderFault::IncomingDropped,
    ];
    faults::run(&cuts, number_from_environment(TIMES, 1));
}

#[test]
fn replacing_every_member_keeps_guarantees() {
    replacement::run();
}

#[test]
fn losing_two_of_three_voters_with_a_standby_keeps_guarantees() {
    standby::run();
}

#[test]
fn misbehaving_or_silent_peers_keep_guarantees() {
    bad_peers::run();
}

#[test]
fn migration_from_etcd_3_7_and_back_keeps_guarantees() {
    migration::run(Program::Reference, "3.7.0");
}

#[test]
#[ignore = "soak"]
fn migration_from_etcd_3_6_and_back_keeps_guarantees() {
    migration::run(Program::Etcd36, "3.6.0");
}

#[test]
fn migration_from_etcd_3_5_and_back_keeps_guarantees() {
    migration::run(Program::Etcd351, "3.5.0");
}
