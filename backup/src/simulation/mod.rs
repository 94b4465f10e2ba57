//! A seeded simulation of `backup run` and of restores. [`standby`] has that of replicators and switchovers.
//!
//! The real tasks run on tokio's paused clock, against a model of a cluster and a target in memory. A seed chooses the
//! faults: kills, partitions, restored and emptied clusters, failing snapshots, a failing target and clock steps. The
//! checks compare what can be restored, and the age metric, with the model's record of every state.

mod checks;
mod driver;
mod member;
mod standby;
mod storage;
mod world;

use crate::safeguard::{DISABLED, Safeguard};
use checks::Check;
use driver::Step::{self, *};
use std::ops::Range;
use world::Operation;

const SEEDS: u64 = 40;
/// A canary's script must work with each of this many seeds.
const CANARY_SEEDS: u64 = 5;
/// This many writes and deletions include claims, segments, heads, two full backups, and the removal of old heads.
const KILLED_CHANGES: usize = 60;

fn on_paused_clock<T>(run: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, run)
}

fn without<T>(safeguard: Safeguard, run: impl Future<Output = T>) -> T {
    DISABLED.set(Some(safeguard));
    let result = on_paused_clock(run);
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
    run_seeds(false);
}

#[test]
fn backup_of_ringd_never_misleads_under_faults() {
    run_seeds(true);
}

fn run_seeds(is_ringd: bool) {
    for seed in seeds() {
        if let Err(violation) = on_paused_clock(driver::run(seed, is_ringd)) {
            panic!("RINGD_BACKUP_SEEDS={seed}..{}: {violation:?}", seed + 1);
        }
    }
}

#[test]
fn changes_of_users_and_failovers_cost_no_full_backup_and_no_reading_of_keys() {
    for seed in 0..CANARY_SEEDS {
        assert_eq!(on_paused_clock(driver::run_with_changing_users(seed)).unwrap(), (1, 0));
    }
}

#[test]
fn kill_at_any_write_or_deletion_loses_no_revision() {
    for change in 0..KILLED_CHANGES {
        for takes_effect in [false, true] {
            let result = on_paused_clock(driver::run_with_kill_at(change, takes_effect));
            assert!(result.is_ok(), "change {change}, {takes_effect}: {result:?}");
        }
    }
}

#[test]
fn proof_finds_corruption_and_passes_again_after_a_new_full_backup() {
    for seed in 0..CANARY_SEEDS {
        assert_eq!(on_paused_clock(driver::run_with_corruption(seed)), [true, false]);
    }
}

#[test]
fn compactions_during_a_check_neither_block_the_start_nor_end_the_timeline() {
    for seed in 0..10 {
        on_paused_clock(driver::run_with_compactions_during_checks(seed)).unwrap();
    }
}

#[test]
fn proof_finds_a_lease_with_another_ttl() {
    assert_eq!(on_paused_clock(driver::run_with_unseen_lease()), [true, false]);
}

#[test]
fn restart_lists_no_more_names_on_a_longer_history() {
    // Both histories end at the same place in a block of names.
    let [[short, ..], [long, objects, heads]] =
        [3000, 15_000].map(|seconds| on_paused_clock(driver::run_restart_after(seconds)));
    assert!(
        objects > 7000 && long < objects / 2 && long < 3 * short,
        "{short} and {long} of {objects}"
    );
    assert!(heads < 400, "{heads}");
}

#[test]
fn archived_claims_and_timelines_stop_neither_the_backup_nor_a_restore() {
    on_paused_clock(driver::run_with_archived_objects()).unwrap();
}

const fn put(first: u8, value: u8) -> Operation {
    Operation::Put { first, count: 1, value }
}

const fn password(password: u8) -> Operation {
    let password = Some(password);
    Operation::User { user: 0, password }
}

/// A change of users that no full backup gets, and a later write.
const STALE_USERS: &[Step] = &[
    FailSnapshots,
    Apply(password(2)),
    Wait { seconds: 10 },
    Apply(put(1, 1)),
    Wait { seconds: 10 },
];

/// The script must pass, and must fail `check` without the safeguard. It begins with a backup of one key and one user.
#[track_caller]
fn assert_detected(disabled: Safeguard, check: Check, steps: &[Step]) {
    assert_detected_on(false, disabled, check, steps);
}

#[track_caller]
fn assert_detected_on(is_ringd: bool, disabled: Safeguard, check: Check, steps: &[Step]) {
    let steps = [
        &[Apply(put(0, 1)), Apply(password(1)), Wait { seconds: 5 }, Sample],
        steps,
    ]
    .concat();
    for seed in 0..CANARY_SEEDS {
        let found = on_paused_clock(driver::run_script(seed, is_ringd, &steps));
        assert!(found.is_empty(), "seed {seed}: {found:?}");
        let run = || without(disabled, driver::run_script(seed, is_ringd, &steps));
        let found = run();
        assert!(
            found.iter().any(|violation| violation.check == check),
            "seed {seed}: {found:?}"
        );
        assert_eq!(
            format!("{found:?}"),
            format!("{:?}", run()),
            "a seed must repeat its run"
        );
    }
}

#[test]
fn canary_without_the_check_of_keys_splices_histories() {
    let steps = [
        Apply(put(1, 1)),
        Sample,
        ReplaceLast(put(1, 2)),
        Apply(put(2, 1)),
        Wait { seconds: 10 },
    ];
    assert_detected(Safeguard::SameKeys, Check::Revision, &steps);
}

#[test]
fn canary_without_the_check_of_users_claims_a_whole_backup() {
    let steps = [FailSnapshots, ReplaceLast(password(2)), Wait { seconds: 10 }];
    assert_detected(Safeguard::SameUsers, Check::Age, &steps);
}

#[test]
fn canary_without_the_backlog_never_starts_under_compactions() {
    let result = without(Safeguard::Backlog, driver::run_with_compactions_during_checks(0));
    assert_eq!(result.unwrap_err().check, Check::Liveness);
}

#[test]
fn canary_without_clock_periods_restores_the_wrong_time() {
    let steps = [
        MoveClock { seconds: -3600 },
        Apply(put(1, 1)),
        Sample,
        Apply(put(1, 2)),
        Wait { seconds: 10 },
    ];
    assert_detected(Safeguard::ClockPeriods, Check::Time, &steps);
}

#[test]
fn canary_with_retention_by_the_wall_clock_loses_recent_moments() {
    // The first full backup is needed only for the sample, once a second one exists.
    let steps = [
        Apply(put(1, 1)),
        Wait { seconds: 35 },
        MoveClock { seconds: 86_400 },
        // A process applies retention when it starts.
        Kill,
        Kill,
        Wait { seconds: 45 },
    ];
    assert_detected(Safeguard::RuntimeRetention, Check::Time, &steps);
}

#[test]
fn canary_without_timeline_retention_loses_an_ended_timeline() {
    let steps = [Empty, Apply(put(1, 1)), Wait { seconds: 200 }];
    assert_detected(Safeguard::TimelineRetention, Check::EndedTimeline, &steps);
}

#[test]
fn canary_with_an_age_that_ignores_users_claims_a_whole_backup() {
    assert_detected(Safeguard::WholeAge, Check::Age, STALE_USERS);
}

#[test]
fn canary_with_restores_that_ignore_users_brings_users_back() {
    assert_detected(Safeguard::WholeRestore, Check::Revision, STALE_USERS);
}

#[test]
fn canary_that_trusts_a_witness_for_later_revisions_splices_histories() {
    let steps = [
        ApplyAfterPoll(const { &[put(1, 1)] }),
        ReplaceLast(put(1, 2)),
        Apply(put(2, 1)),
        Wait { seconds: 10 },
    ];
    assert_detected_on(true, Safeguard::SameTail, Check::Revision, &steps);
}

#[test]
fn canary_that_places_changes_where_they_were_polled_restores_other_users() {
    let result = without(Safeguard::ChangeRevisions, driver::run_with_changing_users(0));
    assert!(matches!(result.unwrap_err().check, Check::Exact | Check::Revision));
}

#[test]
fn canary_that_trusts_unpolled_revisions_brings_a_deleted_user_back() {
    const OPERATIONS: &[Operation] = &[
        Operation::User {
            user: 0,
            password: None,
        },
        put(1, 1),
    ];
    let steps = [ApplyAfterPoll(OPERATIONS), Partition, Wait { seconds: 10 }];
    for is_ringd in [false, true] {
        assert_detected_on(is_ringd, Safeguard::PolledRevisions, Check::Revision, &steps);
    }
}

#[test]
fn canary_that_ignores_gaps_restores_an_earlier_time() {
    for change in [put(1, 1), Operation::Quota(Some(1))] {
        let pause = Wait { seconds: 1 };
        let steps = [
            Kill,
            Apply(change),
            pause,
            NoteInstant,
            pause,
            Apply(Operation::Quota(None)),
            ForgetChanges,
            Kill,
            Wait { seconds: 10 },
        ];
        assert_detected_on(true, Safeguard::TimeGaps, Check::Time, &steps);
    }
}

#[test]
fn canary_that_ignores_missed_changes_restores_a_quota_or_lease_that_was_gone() {
    let lease = |ttl| Operation::Lease { id: 7, ttl };
    for (change, undo) in [
        (Operation::Quota(Some(1)), Operation::Quota(None)),
        (lease(900), lease(60)),
    ] {
        let steps = [
            Partition,
            Apply(change),
            Apply(put(1, 1)),
            Apply(put(1, 2)),
            Apply(undo),
            Apply(put(1, 3)),
            ForgetChanges,
            Wait { seconds: 10 },
        ];
        assert_detected_on(true, Safeguard::MissedChanges, Check::Revision, &steps);
    }
}

#[test]
fn canary_that_ignores_missed_changes_restores_users_that_were_gone() {
    let steps = [
        FailSnapshots,
        Partition,
        Apply(password(2)),
        Wait { seconds: 5 },
        Apply(put(1, 1)),
        Apply(put(1, 2)),
        Wait { seconds: 5 },
        Apply(put(1, 3)),
        ForgetChanges,
        Wait { seconds: 10 },
    ];
    assert_detected_on(true, Safeguard::MissedChanges, Check::Revision, &steps);
}
