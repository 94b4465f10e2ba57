//! Thousands of lives of a member on a disk that drops, tears and reorders what was not synced, that is slow, full or
//! failing, judged by a naive model. Each seed is one run and repeats to the byte.
//!
//! Without more it runs as many seeds as fit into a short time. `RINGD_SIM_SEEDS` gives a number of seeds, or a range
//! `from..to`; `RINGD_SIM_SEED` repeats one.

use ringd_sim::driver::{self, Program, Quick};
use ringd_sim::{Canary, Failure, Report, run, run_swarm};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

const PROGRAM: Program = Program {
    name: "RINGD_SIM",
    test: "--test simulation small_files",
    quick: Quick {
        time: Duration::from_secs(20),
        seeds_min: 20,
        seeds_max: 1000,
        // The quota gets full in them, which it does in few.
        first: &[36, 63, 71],
    },
};
const SWARM: Program = Program {
    name: "RINGD_SIM",
    test: "--test simulation in_any_configuration",
    quick: Quick {
        time: Duration::from_secs(20),
        seeds_min: 24,
        seeds_max: 200,
        // In it the read-ahead of watches once evicted the pages that they were waiting for.
        first: &[27],
    },
};
/// Seeds within which every canary has to be noticed.
const CANARY_SEEDS: u64 = 60;

fn run_caught(seed: u64, canary: Canary) -> Result<Report, Failure> {
    driver::run_caught(seed, |seed| run(seed, canary))
}

#[test]
fn nothing_acknowledged_is_lost_with_small_files() {
    PROGRAM.run(|seed| run(seed, Canary::None)).summarize(&[
        ("starts", |report| report.starts),
        ("interrupted starts", |report| report.interrupted_starts),
        ("power cuts", |report| report.power_cuts),
        ("lives ended by disk errors", |report| report.disk_errors),
        ("requests refused", |report| report.refused),
        ("alarms of a full quota", |report| report.alarms),
        ("leases renewed", |report| report.renewed),
        ("leases renewed without the log core", |report| report.renewed_here),
        ("leases ended", |report| report.expired),
        ("ranges run after their answer", |report| report.late_ranges),
        ("messages of watches", |report| report.messages),
        ("watches compacted", |report| report.compacted_watches),
        ("progress requests answered", |report| report.progresses),
        ("requests acknowledged", |report| report.acknowledged),
        ("checkpoints", |report| report.checkpoints),
    ]);
}

#[test]
fn nothing_acknowledged_is_lost_in_any_configuration() {
    SWARM.run(|seed| run_swarm(seed, Canary::None)).summarize(&[
        ("starts", |report| report.starts),
        ("requests acknowledged", |report| report.acknowledged),
        ("NOSPACE alarms", |report| report.alarms),
        ("turns with too much unstored", |report| report.saturated_turns),
        ("disks that stayed full", |report| report.full_disks),
        ("recoveries from a full disk", |report| report.full_disk_recoveries),
        ("watch messages", |report| report.messages),
    ]);
}

/// All but the last found a checkpoint that left a state from which the next start read something else: a removed
/// tombstone that was never stored, deletions forgotten with a checkpoint that was given up, one page high up in a
/// short file that was never moved down, a last checkpoint that was skipped for a shortage long over. The last found a
/// start that believed what the failed sync of an interrupted start had dropped from the log, since reads showed it.
#[test]
fn seeds_that_failed_once() {
    for seed in [112, 322, 568, 584, 968, 1033, 1116, 1259, 1315, 1562] {
        if let Err(failure) = run_caught(seed, Canary::None) {
            panic!("seed {seed} failed: {}", failure.reason);
        }
    }
}

#[test]
fn a_seed_repeats_to_the_byte() {
    for seed in [3, 17, 2026] {
        let first = run_caught(seed, Canary::None).expect("it succeeds");
        assert_eq!(
            run_caught(seed, Canary::None).expect("it succeeds"),
            first,
            "seed {seed}"
        );
    }
}

/// Guards of the index count for the whole process: while another thread has one, as a run beside this one does,
/// nothing that was replaced goes, nor the pages that old views hold. (So seed 1580 did not come below its quota, now
/// and then.)
#[test]
fn a_seed_repeats_beside_others() {
    const SEEDS: [u64; 2] = [17, 1580];
    let ended = AtomicBool::new(false);
    let beside = thread::scope(|scope| {
        scope.spawn(|| {
            while !ended.load(Ordering::Relaxed) {
                let guard = crossbeam_epoch::pin();
                thread::sleep(Duration::from_millis(3));
                drop(guard);
                thread::sleep(Duration::from_millis(3));
            }
        });
        let beside = SEEDS.map(|seed| run_caught(seed, Canary::None));
        ended.store(true, Ordering::Relaxed);
        beside
    });
    for (seed, beside) in SEEDS.into_iter().zip(beside) {
        let alone = run_caught(seed, Canary::None).expect("it succeeds");
        assert_eq!(beside.expect("it succeeds"), alone, "seed {seed}");
    }
}

/// Runs seeds until a canary is noticed by the check that it is for: `said` is part of what that says.
fn notice_as(canary: Canary, said: &str) {
    let seeds = 1..CANARY_SEEDS + 1;
    driver::notice(&format!("{canary:?}"), seeds, &[said], |seed| run(seed, canary));
}

/// Runs seeds until a canary is noticed, by whatever check.
fn notice(canary: Canary) {
    notice_as(canary, "");
}

#[test]
fn a_disk_that_lies_about_syncs_is_noticed() {
    notice(Canary::SyncsLie);
}

#[test]
fn an_answer_before_persistence_is_noticed() {
    notice(Canary::AnswerBeforePersist);
}

#[test]
fn a_meta_page_before_its_data_is_noticed() {
    notice(Canary::MetaBeforeData);
}

#[test]
fn a_dropped_event_is_noticed() {
    notice_as(Canary::DroppedEvent, "watch client");
}

#[test]
fn a_repeated_event_is_noticed() {
    notice_as(Canary::RepeatedEvent, "watch client");
}

#[test]
fn progress_ahead_of_events_is_noticed() {
    notice_as(Canary::EarlyProgress, "watch client");
}

#[test]
fn a_lease_that_ends_early_is_noticed() {
    notice_as(Canary::EarlyExpiry, " early");
}

#[test]
fn a_lease_that_never_ends_is_noticed() {
    notice_as(Canary::LateExpiry, "outlives its time");
}

#[test]
fn a_write_above_the_quota_is_noticed() {
    notice_as(Canary::QuotaIgnored, "the quota was used up");
}

#[test]
fn an_answer_that_holds_nothing_is_noticed() {
    notice_as(Canary::DroppedHold, "a slow read");
}

#[test]
fn a_read_that_is_not_registered_is_noticed() {
    notice_as(Canary::UnregisteredRead, "a slow read");
}

#[test]
fn a_dropped_record_is_noticed() {
    notice(Canary::DroppedRecord);
}

#[test]
fn a_stale_read_is_noticed() {
    notice(Canary::StaleRead);
}

#[test]
fn a_checkpoint_that_hangs_fails_the_liveness_check() {
    let run = |seed| run_swarm(seed, Canary::CheckpointHangs);
    driver::notice("CheckpointHangs", 1..CANARY_SEEDS, &["liveness: "], run);
}

#[test]
fn an_ignored_budget_fails_the_memory_check() {
    let run = |seed| run_swarm(seed, Canary::BudgetIgnored);
    driver::notice("BudgetIgnored", 1..CANARY_SEEDS, &["memory: "], run);
}
