//! Relations between the table's cells that the safety rules depend on.

use super::*;

fn every_set() -> impl Iterator<Item = MemberStates> {
    (0..1 << MemberState::ALL.len()).map(MemberStates::from_bits)
}

#[test]
fn strictest_state_decides_and_is_named() {
    for &operation in Operation::ALL {
        // The strictest cell of each set, by its bits. Each state doubles the sets.
        let mut expected = vec![Permit::Allowed];
        for cell in ROWS[operation as usize].states {
            expected.extend(Vec::from_iter(expected.iter().map(|without| cell.max(*without))));
        }
        for states in every_set() {
            let strictest = expected[states.to_bits() as usize];
            assert_eq!(states.permit(operation), strictest, "{states:?} {operation:?}");
            assert_eq!(states.check(operation).is_err(), strictest == Permit::Refused);
        }
    }
}

#[test]
fn columns_are_in_the_order_of_their_enums() {
    let letters: String = MemberState::ALL.iter().map(|state| state.letter()).collect();
    assert_eq!(letters, "SJCUKVDRQPLHITFNGXOWZE");
    assert_eq!(ClusterRole::ALL.map(|role| role as usize), [0, 1, 2, 3]);
}

#[test]
fn rule_52_member_without_its_log_neither_votes_nor_passes_its_data_on_as_complete() {
    use Operation::*;
    let states = MemberStates::from(MemberState::WithoutLog);
    let offline = [Export, Restore, Salvage, ReadData, Verify, ForceNewCluster];
    for operation in [Vote, Lead, Status, Read, Backup, StaleBackup].iter().chain(&offline) {
        assert!(!states.allows(*operation), "{operation:?}");
    }
}

#[test]
fn member_that_needs_a_repair_can_receive_it() {
    use MemberState::*;
    for state in [
        Corrupt,
        Diverged,
        Draining,
        Repairing,
        WithoutPageFile,
        WithoutLog,
        Halted,
    ] {
        let states = MemberStates::from(state);
        assert!(
            states.allows(Operation::Raft) && states.allows(Operation::Probe),
            "{state:?}"
        );
    }
}

#[test]
fn balancers_connect_exactly_while_reads_are_served_by_a_member_that_stays() {
    use MemberState::*;
    for states in every_set() {
        let is_passing = [Newcomer, Departing, Removed]
            .iter()
            .any(|state| states.contains(*state));
        assert_eq!(
            states.allows(Operation::Connect),
            states.allows(Operation::Read) && !is_passing,
            "{states:?}"
        );
    }
}
