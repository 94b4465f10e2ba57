//! Makes the lessor follow the leadership: only the lessor of an established leader, the *primary*, keeps expiries.

use crate::consensus::node::Node;
use crate::replication::leadership::Leadership;
use ringd_state_machine::state::State;
use std::time::Duration;

/// Promotes or demotes the lessor if this member's status as the established leader `has_changed`, and decides whether
/// serve cores may renew leases. Call it at the start of every loop iteration.
pub(crate) fn follow_leadership(
    state: &mut State,
    leadership: &Leadership,
    has_changed: bool,
    node: &Node,
    now: Duration,
) {
    let is_established = leadership.is_established_leader();
    let is_sole_voter = node.is_sole_voter();
    let may_freeze_leases = state.standby().is_active();
    let lessor = state.lessor_mut();
    if has_changed && is_established {
        assert!(node.is_leader(), "only a leader may expire leases");
        lessor.promote(now, leadership.time_without_leader(is_sole_voter));
    } else if has_changed {
        lessor.demote();
    }
    assert!(
        is_established || !lessor.is_primary(),
        "only an established leader keeps expiries (safety rule 20)"
    );
    // With several voters, each lease renewal needs a ReadIndex quorum (safety rule 20), so only a sole voter lets
    // serve cores renew directly. A new voter can't become leader before this member has voted for it or heard from
    // it, and every loop iteration starts here.
    lessor.set_delegating(is_established && is_sole_voter && !may_freeze_leases);
}
