//! Simulates clusters with faulty disks, clocks and networks, and checks them against a naive model and for
//! linearizability. Each seed is one exactly reproducible run.
//!
//! `RINGD_CLUSTER_SEEDS` selects a number of seeds or a range `from..to`, `RINGD_CLUSTER_SEED` selects one, and
//! `RINGD_CLUSTER_ALL` continues after a failure.

use ringd_sim::cluster::Feature::{self, *};
use ringd_sim::cluster::{FAULTS, InjectedBug, RunStats, Step, run, run_script, site};
use ringd_sim::counters;
use ringd_sim::driver::{PassedSeedReports, SimulationSuite};

const SUITE: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_CLUSTER",
    target: "-p ringd-sim --test cluster_simulation",
    script_seeds: 1,
};

/// Runs seeds with random faults, of which the given percentage has each feature.
fn simulate(seeds: u64, percentages: &[(Feature, u64)]) -> PassedSeedReports<RunStats> {
    SUITE.run(seeds, |seed| run(seed, percentages))
}

#[test]
fn cluster_invariants_hold() {
    simulate(8, &[])
        .covers(counters! {
            entries acknowledged survived leaders_gone unknown reads local_reads crashes starts pauses partitions
            leaders renewed expired watch_messages messages lost checkpoints interrupted_starts snapshots installed
            read_back
        })
        .covers_in_long_runs(counters! {
            promoted broken_snapshots repeated_snapshots known_snapshots native_snapshots disk_errors refused
            renewed_locally jumps transfers joined removed installed_in_process full_disks dropped
        });
}

/// Where features meet: each seed decides on each of them independently, and takes backups and exports. Two
/// combinations are restricted. While the membership can change, only one member is corrupt at a time, and only among
/// at least three voters, or four with the autopilot. A member diverges under load, but after the other faults.
#[test]
fn cluster_invariants_hold_with_everything() {
    let percentages = [
        (Deltas, 60),
        (DeltaFlags, 20),
        (Quotas, 30),
        (Fences, 25),
        (NativeSnapshots, 75),
        (ShortLogs, 30),
        (Corruption, 60),
        (Rewrites, 20),
        (Autopilot, 20),
        (SlowDisks, 60),
        (CancelledCalls, 60),
        (Divergence, 50),
        (Copies, 100),
    ];
    simulate(10, &percentages)
        .covers(counters! {
            acknowledged cancelled exports backups refused_backups refused_exports exports_in_installs delta_entries
            quota_refusals native_snapshots corruptions
        })
        .covers_in_long_runs(counters! {
            fence_refusals automatic_promotions slow_leaders repairs_from_peers joined slow_elections divergences
        });
}

#[test]
fn cluster_invariants_hold_in_any_configuration() {
    simulate(2, &[(Swarm, 100)])
        .covers(counters! { acknowledged crashes checkpoints })
        .covers_in_long_runs(counters! { read_back });
}

#[test]
fn cluster_invariants_hold_with_a_full_index() {
    simulate(3, &[(SmallIndex, 100)]).covers(counters! { acknowledged refused alarms_raised alarms_disarmed });
}

#[test]
fn cluster_invariants_hold_with_the_autopilot() {
    simulate(4, &[(Autopilot, 100)])
        .covers(counters! {
            acknowledged crashes partitions automatic_removals standby_promotions automatic_transfers
            automatic_promotions
        })
        .covers_in_long_runs(counters! { pauses inherited_replacements replica_promotions_refused replica_reads });
}

/// Volumes are lost, and the list changes between one and five members. No second cluster may be bootstrapped, and all
/// listed members must vote in the end, unless a quorum's volumes are lost.
#[test]
fn cluster_invariants_hold_with_assembly() {
    simulate(6, &[(Assembly, 100), (OlderInitialMember, 0), (OlderFourth, 0)])
        .covers(counters! {
            acknowledged crashes partitions lost_volumes resizes joined automatic_removals automatic_promotions
            interrupted_steps removed
        })
        .covers_in_long_runs(counters! {
            returns interrupted_bootstraps abandoned_bootstraps lost_majorities
        });
}

/// Lists differ, volumes are misplaced, proxies and unknown peers interfere, and the operator follows the members'
/// advice.
#[test]
fn cluster_invariants_hold_with_an_operator() {
    SUITE
        .run(10, |seed| {
            site::run(seed, InjectedBug::None, &site::draw_incidents(seed))
        })
        .covers(counters! { acknowledged bootstraps replaced_volumes followed_advice })
        .covers_in_long_runs(counters! { set_aside visits recoveries rivalries restores proxy_responses });
}

#[test]
fn cluster_invariants_hold_with_lineages() {
    SUITE
        .run(40, |seed| site::run(seed, InjectedBug::None, &site::draw_acts(seed)))
        .covers(counters! { acknowledged bootstraps replaced_volumes restores recoveries moves refused_starts });
}

/// A member misses a restore that changes the cluster ID, and is then recovered at the URL where the others await it.
#[test]
fn cluster_invariants_hold_with_lineages_if_an_awaited_member_is_recovered() {
    let seed = 1067;
    site::run(seed, InjectedBug::None, &site::draw_acts(seed)).expect("one cluster serves");
}

#[test]
fn cluster_invariants_hold_with_quotas() {
    simulate(3, &[(Quotas, 100), (OlderFourth, 50), (Membership, 75)])
        .covers(counters! { acknowledged quota_refusals crashes })
        .covers_in_long_runs(counters! { joined installed checks_after_quotas });
}

#[test]
fn cluster_invariants_hold_with_fences() {
    simulate(2, &[(Fences, 100), (OlderInitialMember, 0), (OlderFourth, 0)])
        .covers(counters! { acknowledged fence_refusals crashes expired })
        .covers_in_long_runs(counters! { installed });
}

#[test]
fn cluster_invariants_hold_with_native_snapshots() {
    simulate(4, &[(NativeSnapshots, 100), (ShortLogs, 100)])
        .covers(counters! { snapshots native_snapshots installed })
        .covers_in_long_runs(counters! { resumed_snapshots partial_snapshots_found });
}

#[test]
fn cluster_invariants_hold_with_delta_entries() {
    simulate(
        3,
        &[
            (Deltas, 100),
            (DeltaFlags, 33),
            (OlderInitialMember, 0),
            (OlderFourth, 33),
        ],
    )
    .covers(counters! { acknowledged delta_entries failed_deltas crashes })
    .covers_in_long_runs(counters! { expanded_deltas dropped_deltas joined installed });
}

/// Any file of a minority is corrupted, except for the last batch of a segment. The membership is fixed.
#[test]
fn cluster_invariants_hold_with_corruption() {
    simulate(4, &[(Corruption, 100), (NativeSnapshots, 75), (Membership, 0)])
        .covers(counters! { acknowledged crashes partitions corruptions replaced_wals })
        .covers_in_long_runs(
            counters! { repairs_from_peers starts_without_state repairs_by_restart scrubber_findings },
        );
}

#[test]
fn cluster_invariants_hold_with_rewrites() {
    simulate(2, &[(Rewrites, 100), (Membership, 0)])
        .covers(counters! { acknowledged concurrent_scrubs crashes_in_rewrites })
        .covers_in_long_runs(counters! { retired_segments recycled_segments });
}

#[test]
fn clients_hardly_notice_a_single_fault() {
    let run = |seed: u64| {
        let mut steps = FAULTS.map(Step::Failover);
        steps.rotate_left(seed as usize % FAULTS.len());
        let features = Vec::from_iter(seed.is_multiple_of(3).then_some(FiveMembers));
        run_script(seed, InjectedBug::None, &features, &steps)
    };
    // In this seed, the leader's disk stalls between two segments.
    run(160).expect("the leader keeps serving");
    SUITE.run(1, run).covers(counters! { acknowledged survived reads });
}

#[test]
fn cluster_invariants_hold_with_narrow_links() {
    simulate(2, &[(NarrowLinks, 100)]).covers(counters! { acknowledged queued_messages });
}

/// The seed selects a lasting fault of the leader or of a follower, and whether member 3 needs a snapshot meanwhile.
#[test]
fn healthy_quorum_makes_progress() {
    use Step::*;
    let run = |seed: u64| {
        let sick = 1 + seed % 2;
        let healthy = 3 - sick;
        let mut steps = Vec::new();
        if seed / 2 % 2 == 1 {
            steps.extend([Crash(3), Write(1, 100), StopLoad, Run(100), Start(3)]);
            steps.push(Until(|stats| stats.snapshots > 0));
        }
        steps.extend(match seed / 4 % 5 {
            0 => vec![Freeze(sick)],
            1 => vec![Cut(sick, healthy), Cut(sick, 3)],
            2 => vec![Cut(healthy, sick), Cut(3, sick)],
            3 => vec![Narrow(sick, healthy, 256), Narrow(sick, 3, 256)],
            _ => vec![Narrow(healthy, sick, 256), Narrow(3, sick, 256)],
        });
        steps.extend([Run(5_000), ExpectPuts(healthy, 8_000, 500)]);
        run_script(seed, InjectedBug::None, &[ShortLogs, NativeSnapshots], &steps)
    };
    SUITE
        .run(20, run)
        .covers(counters! { acknowledged installed queued_messages });
}

#[test]
fn seed_is_deterministic() {
    SUITE.run(1, |seed| {
        run(seed, &[]).inspect(|first| assert_eq!(run(seed, &[]).ok(), Some(*first)))
    });
}
