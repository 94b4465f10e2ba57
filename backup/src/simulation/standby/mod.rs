//! The simulation of `replicate` and `switchover`.
//!
//! Their real code runs against three of the server's state machines. A seed chooses the commands, which overlap and
//! may be mistaken, and the faults: kills, partitions, and role changes that arrive late. Meanwhile clients write to
//! every cluster, and hold a lock, a watch and tokens.

mod clients;
mod driver;
mod link;
mod site;

use super::checks::{Check, Violation};
use super::{CANARY_SEEDS, on_paused_clock, seeds, without};
use crate::safeguard::Safeguard;
use driver::Setup;
use driver::Step::{self, *};
use link::RoleChange;
use ringd_client::proto::admin::standby_change_request::Action;
use ringd_client::proto::alarm_request::AlarmAction;

const SETUPS: [Setup; 3] = [Setup::Ringd, Setup::Etcd, Setup::Prefix { last: 2 }];
/// Long enough for one command, and shorter than the timeout of a held request.
const SETTLE: Step = Wait(4000);
const SWITCH: Step = Switch((0, 1));
const UNDO: Step = Undo((0, 1));
const HOLD_OPEN: Step = Hold(RoleChange::Standby(Action::Open));

#[test]
fn rule_51_at_most_one_cluster_accepts_the_writes_of_a_key_under_faults() {
    let mut moves = 0;
    for seed in seeds() {
        let (violations, moved) = on_paused_clock(driver::run(seed));
        assert!(
            violations.is_empty(),
            "RINGD_BACKUP_SEEDS={seed}..{}: {violations:?}",
            seed + 1
        );
        moves += moved;
    }
    assert!(moves >= seeds().count() / 4, "only {moves} switchovers succeeded");
}

fn has_failed(violations: &[Violation], check: Check) -> bool {
    violations.iter().any(|violation| violation.check == check)
}

/// The script must pass, and must fail `check` without the safeguard.
#[track_caller]
fn assert_detected(disabled: Safeguard, check: Check, setups: &[Setup], steps: &[Step]) {
    for setup in setups {
        for seed in 0..CANARY_SEEDS {
            let found = on_paused_clock(driver::run_script(seed, *setup, steps));
            assert!(found.is_empty(), "{setup:?}, seed {seed}: {found:?}");
            let run = || without(disabled, driver::run_script(seed, *setup, steps));
            let found = run();
            assert!(has_failed(&found, check), "{setup:?}, seed {seed}: {found:?}");
            assert_eq!(
                format!("{found:?}"),
                format!("{:?}", run()),
                "a seed must repeat its run"
            );
        }
    }
}

#[test]
fn canary_with_fences_by_cluster_id_opens_two_clusters() {
    for second in [Switch((0, 2)), Undo((0, 2))] {
        let steps = [SWITCH, SETTLE, second, SETTLE, ExpectOpen(1)];
        assert_detected(Safeguard::UniqueFences, Check::OneWriter, &SETUPS, &steps);
    }
}

#[test]
fn canary_with_an_undo_that_keeps_the_epoch_lets_the_destination_open() {
    let steps = [
        HOLD_OPEN,
        SWITCH,
        SETTLE,
        KillCommands,
        UNDO,
        SETTLE,
        Release,
        SETTLE,
        ExpectOpen(0),
    ];
    assert_detected(Safeguard::UndoEpoch, Check::OneWriter, &SETUPS, &steps);
}

#[test]
fn canary_with_one_alarm_for_all_attempts_lets_a_late_undo_open_the_source() {
    let interrupted = [HOLD_OPEN, SWITCH, SETTLE, KillCommands];
    let undone = [
        Hold(RoleChange::Alarm(AlarmAction::Deactivate)),
        UNDO,
        SETTLE,
        KillCommands,
    ];
    let repeated = [SWITCH, SETTLE, Release, Release, SETTLE, ExpectOpen(1)];
    let steps = [&interrupted[..], &undone, &repeated].concat();
    assert_detected(Safeguard::AlarmPerAttempt, Check::OneWriter, &[Setup::Etcd], &steps);
}

#[test]
fn canary_that_leaves_etcd_running_gives_a_lock_to_two_clients() {
    let early = [UseLock, SETTLE, SWITCH];
    let late = [
        Hold(RoleChange::Alarm(AlarmAction::Activate)),
        SWITCH,
        SETTLE,
        UseLock,
        Wait(250),
        Release,
    ];
    for first in [&early[..], &late] {
        let steps = [
            first,
            &[Wait(20_000), SwitchAndStop((0, 1)), Wait(25_000), ExpectOpen(1)],
        ]
        .concat();
        assert_detected(Safeguard::SourceStop, Check::Lock, &[Setup::Etcd], &steps);
    }
}

#[test]
fn canary_without_a_poll_after_the_fence_keeps_a_revoked_token() {
    let steps = [
        Hold(RoleChange::Standby(Action::Fence)),
        SWITCH,
        SETTLE,
        ChangePassword,
        Release,
        SETTLE,
    ];
    assert_detected(Safeguard::FinalPoll, Check::Token, &[Setup::Ringd], &steps);
}

#[test]
fn canary_with_a_lag_that_ignores_fences_claims_a_current_standby() {
    assert_detected(Safeguard::FencedLag, Check::Age, &SETUPS, &[SWITCH, SETTLE, SETTLE]);
}

#[test]
fn canary_without_a_vacant_epoch_stops_replicating_after_an_undo() {
    let steps = [
        HOLD_OPEN,
        SWITCH,
        SETTLE,
        KillCommands,
        UNDO,
        Wait(3000),
        ExpectOpen(0),
        ExpectCaughtUp(1),
    ];
    assert_detected(Safeguard::Vacancy, Check::Liveness, &SETUPS, &steps);
}

#[test]
fn canary_that_promotes_a_lagging_standby_loses_writes_and_ends_the_watch() {
    let steps = [Partition(Some(0)), SETTLE, Promote((0, 1)), SETTLE, SETTLE];
    let found = on_paused_clock(driver::run_script(0, Setup::Ringd, &steps));
    assert!(
        has_failed(&found, Check::Writes) && has_failed(&found, Check::Watch),
        "{found:?}"
    );
}
