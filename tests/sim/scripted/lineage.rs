//! Scripts for restores, recoveries, emptied volumes and moves of members without `auto` (safety rules 72 to 76).

use ringd_injected_bugs::ServerBug::{self, *};
use ringd_sim::cluster::InjectedBug;
use ringd_sim::cluster::site::Act::*;
use ringd_sim::cluster::site::Incident::{self, *};
use ringd_sim::cluster::site::run;
use ringd_sim::driver::SimulationSuite;

const SUITE: SimulationSuite =
    SimulationSuite { env_prefix: "RINGD_CLUSTER", target: "-p ringd-sim-scripted", script_seeds: 1 };

/// kubeadm's cluster, whose first member lists only itself.
const GROWN: [Incident; 7] = [Do(Install(1)), Settle, Do(Add(2)), Settle, Do(Add(3)), Settle, ExpectReady];
const TWO_BACKUPS: [Incident; 5] = [Do(Install(3)), Settle, Save, Run(5_000), Save];
const STOP_ALL: [Incident; 3] = [Stop(1), Stop(2), Stop(3)];

fn assert_detected(bug: ServerBug, expected: &str, phases: &[&[Incident]]) {
    let incidents = phases.concat();
    SUITE.assert_detects(InjectedBug::Server(bug), expected, |seed, bug| run(seed, bug, &incidents));
}

fn restore(host: usize, size: usize, backup: usize) -> Incident {
    Do(Restore { host, size, backup, raises: false })
}

#[test]
fn rule_72_member_of_an_earlier_restore_in_a_later_one_is_detected() {
    assert_detected(MixesLineages, "different data", &[
        &TWO_BACKUPS,
        &STOP_ALL, &[restore(1, 3, 0), restore(2, 3, 0), restore(3, 3, 0), Settle, Run(8_000)],
        &STOP_ALL, &[restore(1, 3, 0), restore(2, 3, 0), Run(6_000), Start(3), Run(8_000)],
    ]);
}

#[test]
fn rule_73_founding_on_different_backups_is_detected() {
    assert_detected(FoundsOnOtherData, "different data", &[
        &TWO_BACKUPS,
        &STOP_ALL, &[restore(1, 3, 0), restore(2, 3, 0), restore(3, 3, 1), Run(8_000)],
    ]);
}

#[test]
fn rule_73_founder_that_joins_the_restore_before_its_own_is_detected() {
    assert_detected(ReadmitsFounder, "undoes a restore", &[
        &TWO_BACKUPS,
        &STOP_ALL, &[restore(1, 3, 0), restore(2, 3, 0), restore(3, 3, 0), Settle, Run(5_000)],
        &STOP_ALL, &[Start(3), restore(1, 3, 0), Run(6_000), restore(2, 3, 0), Run(6_000)],
    ]);
}

#[test]
fn rule_73_upgraded_cluster_that_stays_without_a_lineage_is_detected() {
    assert_detected(StaysWithoutLineage, "is not outdated", &[
        &[Do(Downgrade)], &TWO_BACKUPS,
        &[Do(Upgrade(1)), Settle, Do(Upgrade(2)), Settle, Do(Upgrade(3)), Settle, ExpectReady, Run(5_000)],
        &STOP_ALL, &[restore(1, 3, 0), restore(2, 3, 0), Run(6_000), Start(3), Run(1_000), Do(ExpectOutdated(3))],
    ]);
}

#[test]
fn rule_74_old_quorum_that_serves_beside_a_restored_member_is_detected() {
    assert_detected(ServesWhenOutdated, "two clusters are ready", &[
        &GROWN, &[Save],
        &STOP_ALL, &[restore(1, 1, 0), Run(3_000), Start(2), Start(3), Run(10_000)],
    ]);
}

#[test]
fn rule_74_bootstrap_that_serves_on_after_a_partition_is_detected() {
    assert_detected(ServesWhenOutdated, "two clusters are ready", &[
        &GROWN,
        &[Split(1), Lose(1), Run(6_000), Heal, Run(6_000)],
    ]);
}

#[test]
fn rule_75_bootstrap_on_the_empty_volume_of_the_first_member_is_detected() {
    assert_detected(IgnoresCallers, "bootstraps a second cluster", &[&GROWN, &[Lose(1), Run(5_000)]]);
}

#[test]
fn rule_64_flag_that_acts_again_after_a_restore_is_detected() {
    assert_detected(RecoversFromRestore, "undoes a restore", &[
        &TWO_BACKUPS,
        &STOP_ALL, &[Do(Force(1)), Start(1), Run(3_000), Stop(1)],
        &[restore(2, 3, 0), restore(3, 3, 0), Run(6_000), restore(1, 3, 0), Settle, ExpectReady],
    ]);
}

#[test]
fn rule_76_old_machines_that_serve_after_a_move_are_detected() {
    assert_detected(ForgetsFormerUrls, "two clusters are ready", &[
        &[Do(Install(2)), Settle, Save],
        &[Do(Move(1, 4)), Run(5_000), Do(Move(2, 5)), Run(5_000), Revert(1), Revert(2), Run(10_000)],
    ]);
}
