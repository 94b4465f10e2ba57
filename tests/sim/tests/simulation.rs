//! Simulates a member on a disk that drops, tears and reorders unsynced writes, or is slow, full or failing, and checks
//! it against a naive model. Each seed is one exactly reproducible run.
//!
//! By default this runs as many seeds as fit into a short time. `RINGD_SIM_SEEDS` selects a number of seeds or a range
//! `from..to`, and `RINGD_SIM_SEED` selects one.

use ringd::flow::WaitReason;
use ringd_sim::driver::{self, DefaultSeeds, SimulationSuite};
use ringd_sim::overload::{self, OverloadBug};
use ringd_sim::{InjectedBug, SimulationFailure, SimulationRunStats, run, run_swarm, run_with_deltas};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

const SUITE: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_SIM",
    test: "--test simulation small_files",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(20),
        seeds_min: 20,
        seeds_max: 1000,
        // These seeds exhaust the quota, which few do.
        first: &[36, 63, 71],
    },
};
const SWARM: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_SIM",
    test: "--test simulation in_any_configuration",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(20),
        seeds_min: 24,
        seeds_max: 200,
        // Regressions: watches evicted the pages that they were waiting for, by read-ahead and from each other.
        // The last two exhaust the quota, which few seeds do.
        first: &[27, 1_049_932_425, 1_049_932_865, 1_049_932_869, 25, 31],
    },
};
const DELTAS: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_SIM",
    test: "--test simulation lost_with_delta_entries",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(6),
        seeds_min: 8,
        seeds_max: 200,
        first: &[],
    },
};
const OVERLOAD: SimulationSuite = SimulationSuite {
    env_prefix: "RINGD_SIM",
    test: "--test simulation under_overload",
    default_seeds: DefaultSeeds {
        time: Duration::from_secs(5),
        seeds_min: 12,
        seeds_max: 100,
        first: &[],
    },
};
/// Every injected bug must be detected within this many seeds.
const CANARY_SEEDS: u64 = 60;

fn run_caught(seed: u64, canary: InjectedBug) -> Result<SimulationRunStats, SimulationFailure> {
    driver::run_caught(seed, |seed| run(seed, canary))
}

#[test]
fn nothing_acknowledged_is_lost_with_small_files() {
    SUITE.run(|seed| run(seed, InjectedBug::None)).summarize(&[
        ("startups", |report| report.starts),
        ("interrupted startups", |report| report.interrupted_starts),
        ("power cuts", |report| report.power_cuts),
        ("lifetimes ended by disk errors", |report| report.disk_errors),
        ("requests refused", |report| report.refused),
        ("NOSPACE alarms", |report| report.alarms),
        ("leases renewed", |report| report.renewed),
        ("leases renewed without the log core", |report| report.renewed_locally),
        ("leases expired", |report| report.expired),
        ("ranges evaluated after apply", |report| report.late_ranges),
        ("watch messages", |report| report.messages),
        ("watches compacted", |report| report.compacted_watches),
        ("progress requests answered", |report| report.progresses),
        ("requests acknowledged", |report| report.acknowledged),
        ("checkpoints", |report| report.checkpoints),
    ]);
}

#[test]
fn nothing_acknowledged_is_lost_in_any_configuration() {
    SWARM.run(|seed| run_swarm(seed, InjectedBug::None)).summarize(&[
        ("startups", |report| report.starts),
        ("requests acknowledged", |report| report.acknowledged),
        ("NOSPACE alarms", |report| report.alarms),
        ("iterations at the limit of uncheckpointed changes", |report| {
            report.saturated_turns
        }),
        ("disks that stayed full", |report| report.full_disks),
        ("recoveries from a full disk", |report| report.full_disk_recoveries),
        ("watch messages", |report| report.messages),
    ]);
}

#[test]
fn nothing_acknowledged_is_lost_with_delta_entries() {
    DELTAS.run(|seed| run_with_deltas(seed, InjectedBug::None)).summarize(&[
        ("startups", |report| report.starts),
        ("requests acknowledged", |report| report.acknowledged),
        ("delta entries", |report| report.delta_entries),
        ("guarded puts while the flag is off", |report| report.unused_deltas),
    ]);
}

#[test]
fn delta_against_another_base_is_detected() {
    let run = |seed| run_with_deltas(seed, InjectedBug::OtherDeltaBase);
    driver::assert_detected("OtherDeltaBase", 1..1 + CANARY_SEEDS, &["differs from that of"], run);
}

/// The disk is smaller than the page file's reserve, so a deletion cannot make writes resume.
#[test]
fn disk_smaller_than_the_reserve_is_no_liveness_failure() {
    if let Err(failure) = run_swarm(730_341, InjectedBug::None) {
        panic!("{}", failure.reason);
    }
}

/// All but the last seed found a checkpoint from which the next startup recovered a different state: a removed
/// tombstone that was never stored, deletions lost with an aborted checkpoint, a page near the end of a short file that
/// was never moved down, and a final checkpoint skipped because of a space shortage that had long passed. The last seed
/// found a startup that trusted WAL bytes which were still readable although an interrupted startup had failed to sync
/// them.
#[test]
fn regression_seeds_pass() {
    for seed in [112, 322, 568, 584, 968, 1033, 1116, 1259, 1315, 1562] {
        if let Err(failure) = run_caught(seed, InjectedBug::None) {
            panic!("seed {seed} failed: {}", failure.reason);
        }
    }
}

#[test]
fn seed_is_deterministic() {
    for seed in [3, 17, 2026] {
        let first = run_caught(seed, InjectedBug::None).expect("the seed succeeds");
        assert_eq!(
            run_caught(seed, InjectedBug::None).expect("the seed succeeds"),
            first,
            "seed {seed}"
        );
    }
}

/// The guards of epoch-based memory reclamation are process-wide: while a concurrent simulation holds one, replaced
/// index nodes and the pages of old read snapshots are not freed. That once made seed 1580 intermittently fail to get
/// below its quota.
#[test]
fn seed_is_deterministic_under_concurrent_epoch_guards() {
    const SEEDS: [u64; 2] = [17, 1580];
    let done = AtomicBool::new(false);
    let concurrent = thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                let guard = crossbeam_epoch::pin();
                thread::sleep(Duration::from_millis(3));
                drop(guard);
                thread::sleep(Duration::from_millis(3));
            }
        });
        let concurrent = SEEDS.map(|seed| run_caught(seed, InjectedBug::None));
        done.store(true, Ordering::Relaxed);
        concurrent
    });
    for (seed, concurrent) in SEEDS.into_iter().zip(concurrent) {
        let alone = run_caught(seed, InjectedBug::None).expect("the seed succeeds");
        assert_eq!(concurrent.expect("the seed succeeds"), alone, "seed {seed}");
    }
}

/// Runs seeds until the injected bug causes a failure whose reason contains `expected`.
fn assert_detected_as(canary: InjectedBug, expected: &str) {
    let seeds = 1..CANARY_SEEDS + 1;
    driver::assert_detected(&format!("{canary:?}"), seeds, &[expected], |seed| run(seed, canary));
}

/// Runs seeds until the injected bug causes any failure.
fn assert_detected(canary: InjectedBug) {
    assert_detected_as(canary, "");
}

#[test]
fn lying_syncs_are_detected() {
    assert_detected(InjectedBug::SyncsLie);
}

#[test]
fn response_before_persistence_is_detected() {
    assert_detected(InjectedBug::AnswerBeforePersist);
}

#[test]
fn meta_page_before_its_data_is_detected() {
    assert_detected(InjectedBug::MetaBeforeData);
}

#[test]
fn dropped_event_is_detected() {
    assert_detected_as(InjectedBug::DroppedEvent, "watch client");
}

#[test]
fn repeated_event_is_detected() {
    assert_detected_as(InjectedBug::RepeatedEvent, "watch client");
}

#[test]
fn progress_ahead_of_events_is_detected() {
    assert_detected_as(InjectedBug::EarlyProgress, "watch client");
}

#[test]
fn a_missing_eager_progress_notification_is_detected() {
    assert_detected_as(InjectedBug::LostProgressHint, "still waits for revision");
}

#[test]
fn an_unwanted_progress_notification_is_detected() {
    assert_detected_as(InjectedBug::UnwantedProgress, "unwanted progress notification");
}

#[test]
fn early_lease_expiry_is_detected() {
    assert_detected_as(InjectedBug::EarlyExpiry, " early");
}

#[test]
fn missing_lease_expiry_is_detected() {
    assert_detected_as(InjectedBug::LateExpiry, "outlived its TTL");
}

#[test]
fn write_above_the_quota_is_detected() {
    assert_detected_as(InjectedBug::QuotaIgnored, "the quota was exhausted");
}

#[test]
fn response_without_a_compaction_hold_is_detected() {
    assert_detected_as(InjectedBug::DroppedHold, "a slow read");
}

#[test]
fn unregistered_read_is_detected() {
    assert_detected_as(InjectedBug::UnregisteredRead, "a slow read");
}

#[test]
fn dropped_record_is_detected() {
    assert_detected(InjectedBug::DroppedRecord);
}

#[test]
fn stale_read_is_detected() {
    assert_detected(InjectedBug::StaleRead);
}

#[test]
fn a_checkpoint_that_hangs_fails_the_liveness_check() {
    let run = |seed| run_swarm(seed, InjectedBug::CheckpointHangs);
    driver::assert_detected("CheckpointHangs", 1..CANARY_SEEDS, &["liveness: "], run);
}

#[test]
fn an_ignored_budget_fails_the_memory_check() {
    let run = |seed| run_swarm(seed, InjectedBug::BudgetIgnored);
    driver::assert_detected("BudgetIgnored", 1..CANARY_SEEDS, &["memory: "], run);
}

#[test]
fn flows_get_their_shares_under_overload() {
    OVERLOAD.run(|seed| overload::run(seed, OverloadBug::None)).summarize(&[
        ("writes applied", |report| report.applied),
        ("connections paused", |report| report.pauses),
        ("waits for the WAL", |report| report.waits[WaitReason::Wal as usize]),
        ("waits for watches", |report| report.waits[WaitReason::Watches as usize]),
    ]);
}

#[test]
fn each_overload_checker_detects_its_bug() {
    for (bug, expected) in [
        (OverloadBug::FlowPerConnection, "fairness: weights"),
        (OverloadBug::OneFlow, "fairness: the light flow"),
        (OverloadBug::NeverResumed, "liveness: "),
        (OverloadBug::PauseIgnored, "memory: "),
    ] {
        driver::assert_detected(&format!("{bug:?}"), 1..CANARY_SEEDS, &[expected], |seed| {
            overload::run(seed, bug)
        });
    }
}
