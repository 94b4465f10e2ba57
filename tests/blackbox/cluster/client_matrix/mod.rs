//! Clients by states: whatever happens to one of three members, no client suffers a harm that it is spared on etcd.
//!
//! Which member gets a call or a stream is a matter of chance, so two single runs cannot be compared. Instead,
//! `client_matrix/etcd.txt` records the harms on etcd. The tests in `on_ringd` must stay within that record, and those
//! in `on_etcd` check that it does not exaggerate.

mod clients;
mod control;
mod grey;
mod run;
mod scenarios;

use ringd_state_machine::state_table::MemberState::{self, *};

use control::{Control, Harms};
use run::Run;
use support::server::Program;

/// The most runs in which etcd must have shown its usual harms.
const CONTROL_RUNS: usize = 6;

/// Each row names a scenario, the states that it takes the member through, and its control.
macro_rules! on_ringd {
    ($($(#[$long:meta])? $name:ident [$($state:ident)*] $control:ident;)*) => {
        const COVERED: &[MemberState] = &[$($($state,)*)*];
        const CONTROLS_IN_USE: &[&str] = &[$(stringify!($control)),*];

        mod on_ringd {
            use super::*;
            $(#[test] $(#[$long])? fn $name() {
                play(Program::Ringd, stringify!($name), scenarios::$name, stringify!($control));
            })*
        }
    };
}

macro_rules! on_etcd {
    ($($name:ident)*) => {
        const CONTROLS: &[&str] = &[$(stringify!($name)),*];

        mod on_etcd {
            use super::*;
            $(#[test] #[ignore = "soak"] fn $name() {
                check_control(stringify!($name), scenarios::$name);
            })*
        }
    };
}

on_ringd! {
    restarted_alone [CatchingUp] restarted_alone;
    restarted_leader [Stopping Finishing] restarted_leader;
    replacing_itself [Joining Newcomer] joining;
    #[ignore = "soak"] long_repair [Corrupt Halted Draining Repairing] down;
    #[ignore = "soak"] serving [Serving] serving;
    #[ignore = "soak"] down [] down;
    #[ignore = "soak"] restarted [Stopping Finishing] restarted;
    #[ignore = "soak"] restarted_after_a_restore [] restarted;
    #[ignore = "soak"] cut_off [] cut_off;
    #[ignore = "soak"] cut_off_leader [] cut_off_leader;
    #[ignore = "soak"] frozen [] frozen;
    #[ignore = "soak"] stuck_serve_core [ServeCoreStuck] frozen;
    #[ignore = "soak"] stuck_log_core [LogCoreStuck] cut_off;
    #[ignore = "soak"] impaired [Impaired] down;
    #[ignore = "soak"] sent_a_snapshot [Installing] sent_a_snapshot;
    #[ignore = "soak"] joining [Joining] joining;
    #[ignore = "soak"] unconfirmed_users [UnconfirmedUsers] restarted_alone;
    #[ignore = "soak"] importing [] restarted;
    #[ignore = "soak"] without_page_file [WithoutPageFile] down;
    #[ignore = "soak"] without_log [WithoutLog] down;
    #[ignore = "soak"] repaired_leader [Corrupt Draining Repairing Installing] down;
    #[ignore = "soak"] repaired_beside_etcd [Silent] down;
    #[ignore = "soak"] diverged [Diverged] down;
    #[ignore = "soak"] removed [Departing Removed] joining;
    #[ignore = "soak"] contested [Contested] restarted_alone;
}

on_etcd!(serving down restarted restarted_leader restarted_alone cut_off cut_off_leader frozen sent_a_snapshot joining);

fn play(program: Program, name: &str, scenario: fn(&mut Run), control: &str) -> Harms {
    let mut run = Run::prepare(program, Control::named(&[control, name]));
    scenario(&mut run);
    run.finish(name)
}

fn check_control(name: &str, scenario: fn(&mut Run)) {
    let mut unseen = Control::named(&[name]).usual;
    for _ in 0..CONTROL_RUNS {
        unseen = &unseen - &play(Program::Reference, name, scenario, name);
        if unseen.is_empty() {
            return;
        }
    }
    panic!("etcd.txt excuses harms that etcd has not shown: {unseen:?}");
}

#[test]
fn every_state_has_a_scenario_and_every_scenario_a_control() {
    for state in MemberState::ALL {
        assert!(COVERED.contains(state), "no scenario reaches {state:?}");
    }
    for control in CONTROLS_IN_USE {
        assert!(CONTROLS.contains(control), "{control} does not run on etcd");
    }
}
