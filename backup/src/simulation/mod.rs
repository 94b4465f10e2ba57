//! A seeded simulation of `backup run` and of restores.
//!
//! The real tasks run on tokio's paused clock, against a model of a cluster and a target in memory. A seed chooses the
//! faults: kills, partitions, restored and emptied clusters, failing snapshots, a failing target and clock steps. The
//! checks compare what can be restored, and the age metric, with the model's record of every state.

mod checks;
mod driver;
mod member;
mod storage;
mod world;

use crate::safeguard::{DISABLED, Safeguard};
use checks::{Check, Violation};
use std::ops::Range;

const SEEDS: u64 = 40;
/// A canary fails if none of this many seeds detects it.
const CANARY_SEEDS: u64 = 200;

fn on_paused_clock<T>(run: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, run)
}

fn simulate(seed: u64, disabled: Option<Safeguard>) -> Result<(), Violation> {
    DISABLED.set(disabled);
    let result = on_paused_clock(driver::run(seed));
    DISABLED.set(None);
    result
}

/// `RINGD_BACKUP_SEEDS` is a count, or `from..to`.
fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("RINGD_BACKUP_SEEDS") else {
        return 0..SEEDS;
    };
    let (from, to) = text.split_once("..").unwrap_or(("0", &text));
    from.parse().unwrap()..to.parse().unwrap()
}

#[test]
fn backup_never_misleads_under_faults() {
    for seed in seeds() {
        if let Err(violation) = simulate(seed, None) {
            panic!("RINGD_BACKUP_SEEDS={seed}..{}: {violation:?}", seed + 1);
        }
    }
}

#[test]
fn compactions_during_a_proof_neither_block_the_start_nor_end_the_timeline() {
    for seed in 0..10 {
        on_paused_clock(driver::run_with_compactions_during_proofs(seed)).unwrap();
    }
}

#[test]
fn same_seed_gives_the_same_run() {
    let run = |seed| format!("{:?}", simulate(seed, Some(Safeguard::WholeAge)));
    let seed = (0..CANARY_SEEDS).find(|seed| run(*seed).starts_with("Err")).unwrap();
    assert_eq!(run(seed), run(seed));
}

#[track_caller]
fn assert_detected(disabled: Safeguard, check: Check) {
    let is_detected = |seed| simulate(seed, Some(disabled)).is_err_and(|violation| violation.check == check);
    assert!((0..CANARY_SEEDS).any(is_detected), "no seed fails {check:?}");
}

#[test]
fn canary_without_the_proof_of_keys_splices_histories() {
    assert_detected(Safeguard::KeysProof, Check::Revision);
}

#[test]
fn canary_without_the_proof_of_users_claims_a_whole_backup() {
    assert_detected(Safeguard::UsersProof, Check::Age);
}

#[test]
fn canary_without_the_backlog_never_starts_under_compactions() {
    DISABLED.set(Some(Safeguard::Backlog));
    let result = on_paused_clock(driver::run_with_compactions_during_proofs(0));
    DISABLED.set(None);
    assert_eq!(result.unwrap_err().check, Check::Liveness);
}

#[test]
fn canary_without_clock_periods_restores_the_wrong_time() {
    assert_detected(Safeguard::ClockPeriods, Check::Time);
}

#[test]
fn canary_with_retention_by_the_wall_clock_loses_recent_moments() {
    assert_detected(Safeguard::RuntimeRetention, Check::Time);
}

#[test]
fn canary_without_timeline_retention_loses_an_ended_timeline() {
    assert_detected(Safeguard::TimelineRetention, Check::EndedTimeline);
}

#[test]
fn canary_with_an_age_that_ignores_users_claims_a_whole_backup() {
    assert_detected(Safeguard::WholeAge, Check::Age);
}

#[test]
fn canary_with_restores_that_ignore_users_brings_users_back() {
    assert_detected(Safeguard::WholeRestore, Check::Revision);
}
