//! Simulates a member on a disk that drops, tears and reorders unsynced writes, or is slow, full or failing, and checks
//! it against a naive model. Each seed is one exactly reproducible run.
//!
//! `RINGD_SIM_SEEDS` selects a number of seeds or a range `from..to`, and `RINGD_SIM_SEED` selects one.

use ringd_flow::WaitReason;
use ringd_sim::cluster::Feature::*;
use ringd_sim::cluster::{InjectedBug, Step, run, run_script};
use ringd_sim::counters;
use ringd_sim::driver::SimulationSuite;
use ringd_sim::overload::{self, OverloadBug};

const SUITE: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_SIM",
    target: "-p ringd-sim --test simulation",
    script_seeds: 2,
};

#[test]
fn nothing_acknowledged_is_lost_with_small_files() {
    (SUITE.run(12, |seed| run(seed, &[(Standalone, 100)])))
        .covers(counters! {
            starts interrupted_starts power_cuts disk_errors renewed renewed_locally expired late_ranges
            watch_messages compacted_watches progresses acknowledged checkpoints
        })
        .covers_in_long_runs(counters! { refused alarms_raised });
}

#[test]
fn nothing_acknowledged_is_lost_in_any_configuration() {
    (SUITE.run(7, |seed| run(seed, &[(Standalone, 100), (Swarm, 100)])))
        .covers(counters! { starts acknowledged watch_messages saturated_iterations })
        .covers_in_long_runs(counters! { alarms_raised full_disks full_disk_recoveries });
}

#[test]
fn nothing_acknowledged_is_lost_with_delta_entries() {
    let run = |seed| {
        let swarm = if seed % 4 == 3 { 100 } else { 0 };
        run(
            seed,
            &[(Standalone, 100), (Deltas, 100), (DeltaFlags, 100), (Swarm, swarm)],
        )
    };
    // In this seed, two checkpoints follow each other without a publication.
    run(31).expect("no replaced view counts as a slow reader");
    (SUITE.run(4, run)).covers(counters! { starts acknowledged delta_entries unused_deltas });
}

#[test]
fn refusals_have_a_cause_near_the_quota() {
    let percentages = [(Standalone, 100), (SmallQuota, 100), (NoReaders, 50)];
    (SUITE.run(8, |seed| run(seed, &percentages)))
        .covers(counters! { acknowledged refused alarms_raised })
        .covers_in_long_runs(counters! { alarms_disarmed });
}

#[test]
fn flows_get_their_shares_under_overload() {
    SUITE.run(4, |seed| overload::run(seed, OverloadBug::None)).covers(&[
        ("writes applied", |report| report.applied),
        ("connections paused", |report| report.pauses),
        ("waits for the WAL", |report| report.waits[WaitReason::Wal as usize]),
        ("waits for watches", |report| report.waits[WaitReason::Watches as usize]),
    ]);
}

/// The guards of epoch-based memory reclamation are process-wide: while a concurrent simulation holds one, replaced
/// index nodes and the pages of old views are not freed, which would keep a member above its quota.
#[test]
fn seed_is_deterministic_under_concurrent_epoch_guards() {
    use std::{thread, time::Duration};
    let steps = [
        Step::Load(1),
        Step::Until(|stats| stats.alarms_raised > 0),
        Step::Crash(1),
        Step::Start(1),
    ];
    let both = |seed| {
        let scripted = run_script(seed, InjectedBug::None, &[Standalone, SmallQuota], &steps)?;
        Ok((scripted, run(seed, &[(Standalone, 100)])?))
    };
    SUITE.assert_passes(|seed| {
        let concurrent = thread::scope(|scope| {
            let simulation = scope.spawn(|| both(seed));
            while !simulation.is_finished() {
                let guard = crossbeam_epoch::pin();
                thread::sleep(Duration::from_millis(3));
                drop(guard);
                thread::sleep(Duration::from_millis(3));
            }
            simulation.join().expect("the simulation does not panic")
        })?;
        both(seed).map(|alone| assert_eq!(concurrent, alone))
    });
}
