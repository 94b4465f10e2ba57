//! Scripts for the operator of a site.

use ringd_injected_bugs::ServerBug::{self, *};
use ringd_sim::cluster::InjectedBug;
use ringd_sim::cluster::site::Incident::{self, *};
use ringd_sim::cluster::site::{Act, UnknownPeer, run};
use ringd_sim::driver::SimulationSuite;

const SUITE: SimulationSuite =
    SimulationSuite { env_prefix: "RINGD_CLUSTER", target: "-p ringd-sim-scripted", script_seeds: 1 };

fn assert_passes(incidents: &[Incident]) {
    SUITE.assert_passes(|seed| run(seed, InjectedBug::None, incidents));
}

fn assert_detected(bug: ServerBug, expected: &str, incidents: &[Incident]) {
    SUITE.assert_detects(InjectedBug::Server(bug), expected, |seed, bug| run(seed, bug, incidents));
}

/// The lineages prevent the same fault, so the bug shows only among members of a release that has none.
fn assert_detected_without_lineages(bug: ServerBug, expected: &str, incidents: &[Incident]) {
    assert_passes(incidents);
    assert_detected(bug, expected, &[&[Do(Act::Downgrade)], incidents].concat());
}

#[test]
fn removal_by_the_status_of_a_proxy_is_detected() {
    for status in [403, 410] {
        assert_detected(TrustsStatus, "without having been removed", &[
            Scale(3), Settle, Proxy(None, status), Run(3_000), Heal, Settle, ExpectReady,
        ]);
    }
}

#[test]
fn bootstrap_despite_the_calls_of_a_cluster_is_detected() {
    assert_detected(IgnoresCallers, "bootstraps a second cluster", &[
        Scale(1), Settle, Scale(3), Settle, Lose(1), Settle, ExpectReady,
    ]);
}

#[test]
fn serving_beside_a_cluster_that_returns_is_detected() {
    assert_detected_without_lineages(IgnoresRivals, "two clusters are ready", &[
        Scale(3), Settle, Scale(1), Roll, Lose(1), Settle, ExpectReady,
        Scale(3), Run(20_000), Roll, Obey, ExpectReady,
    ]);
}

#[test]
fn recovery_beside_a_restored_cluster_is_detected() {
    assert_detected_without_lineages(RecoversBesideCluster, "recovers beside the ready cluster", &[
        Scale(3), Settle, Save, RestoreExcept(3), Run(5_000), Start(3), Obey, ExpectReady,
    ]);
}

#[test]
fn leading_alone_on_a_volume_from_before_the_growth_is_detected() {
    assert_detected_without_lineages(IgnoresRivals, "two clusters are ready", &[
        Scale(1), Settle, Save, Scale(3), Settle,
        Split(1), Revert(1), Run(20_000), Heal, Run(15_000), Roll, Obey, ExpectReady,
    ]);
}

#[test]
fn yielding_to_an_unknown_peer_is_detected() {
    assert_detected(TrustsUnknownPeers, "an unknown peer takes", &[Scale(1), Settle, Visit(UnknownPeer::Cluster)]);
}

#[test]
fn advice_that_destroys_the_last_copy_is_detected() {
    let incidents = [Scale(2), Settle, Run(5_000), Duplicate(1, 2), Lose(1), Obey];
    SUITE.assert_detects(InjectedBug::DeletesForeignData, "the last copy", |seed, bug| run(seed, bug, &incidents));
}

#[test]
fn member_names_the_voters_that_a_shrink_has_not_pruned() {
    assert_passes(&[Scale(3), Settle, Scale(1), Roll, Obey, ExpectReady]);
}

#[test]
fn copy_of_a_joining_volume_draws_another_id() {
    assert_passes(&[
        Scale(3), Settle, Split(3), Scale(5), Run(2_000), Duplicate(4, 5), Heal, Settle, ExpectReady,
    ]);
}

#[test]
fn learner_that_remembers_a_former_leader_does_not_block_the_recovery() {
    assert_passes(&[
        Scale(1), Settle, Scale(2), Settle, Run(5_000), Scale(3), AwaitLearner(3), Lose(2), Obey, ExpectReady,
    ]);
}

#[test]
fn voter_that_a_fork_has_left_behind_names_the_copies() {
    assert_passes(&[
        Scale(1), Settle, Save, Scale(3), Settle,
        Stop(3), Lose(2), Revert(1), Settle, Start(3), Obey, ExpectReady,
    ]);
}
