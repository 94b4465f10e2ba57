//! Makes a restored or recovered cluster continue above every revision that its clients can have seen.
//!
//! Such a cluster begins with the *recovery fence*, a fence of all keys. A restore stores it in the first state, and
//! the survivor of a lost quorum proposes it. No member serves until a promotion has replaced the fence, which raises
//! the revision and compacts the history. Every member may propose that promotion, and the epoch lets only the first
//! take effect. So members agree on the revision whenever each was restored, and whatever their clocks say.
//!
//! Nothing in a backup tells how far its cluster, or an earlier restore of it, has got since. So the new revision is
//! the Unix time in microseconds, which no cluster overtakes with less than a million revisions a second.

use crate::options::Options;
use crate::requests::proposals::Proposals;
use ringd_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use ringd_proto::ringdpb::StandbyChangeRequest;
use ringd_proto::ringdpb::standby_change_request::Action;
use ringd_state_machine::auth::ROOT;
use ringd_state_machine::state::State;
use ringd_state_machine::state::standby::{StandbyTracker, change_entry};
use std::ops::Range;
use std::time::Duration;

/// Clients that hold a revision in a double, as JavaScript and jq do, are exact only below this one.
const EXACT_REVISION_END: i64 = 1 << 53;
/// The times, in microseconds, that a clock which has been set can show: from 2026 until about 2246.
const PLAUSIBLE_TIME: Range<i64> = 1_767_225_600_000_000..EXACT_REVISION_END - (1 << 48);
/// The least bump if the clock is of no use: two days of 5 000 writes a second.
const BLIND_BUMP: i64 = 1_000_000_000;

/// Proposes the promotion until the recovery fence is gone.
pub(crate) struct RecoveryPromoter {
    started_at: Duration,
    timeout: Duration,
    retry_at: Duration,
}

impl RecoveryPromoter {
    pub(crate) fn new(options: &Options) -> RecoveryPromoter {
        RecoveryPromoter {
            started_at: options.started_at,
            timeout: options.proposal_timeout(),
            retry_at: Duration::ZERO,
        }
    }

    /// Call it while the state has the recovery fence, and there is a leader.
    pub(crate) fn poll(&mut self, state: &State, proposals: &mut Proposals, now: Duration) {
        if now < self.retry_at {
            return;
        }
        self.retry_at = now + self.timeout;
        let revision = state.readable().revision;
        let bump = bump(revision, self.started_at + now);
        tracing::info!(revision, bump, "proposing to raise and compact the revision");
        proposals.add_internal(entry(Action::Promote, bump, state), now);
    }
}

/// The entry that sets the recovery fence.
pub(crate) fn fence(state: &State) -> InternalRaftRequest {
    entry(Action::Fence, 0, state)
}

fn entry(action: Action, bump: i64, state: &State) -> InternalRaftRequest {
    let change = StandbyChangeRequest {
        action: action.into(),
        epoch: state.standby().state().epoch,
        cluster_id: StandbyTracker::RECOVERY_DESTINATION,
        bump,
        ..Default::default()
    };
    let mut entry = change_entry(Some(change), state.members().iter().map(|member| member.id).collect());
    entry.header = Some(RequestHeader {
        username: ROOT.to_string(),
        auth_revision: state.accounts().revision(),
        ..Default::default()
    });
    entry
}

/// How much to add to `revision` at this Unix time.
pub fn bump(revision: i64, unix_time: Duration) -> i64 {
    let time = i64::try_from(unix_time.as_micros()).unwrap_or(i64::MAX);
    if PLAUSIBLE_TIME.contains(&time) && time > revision {
        return time - revision;
    }
    tracing::warn!(
        revision,
        ?unix_time,
        "the clock is wrong, or behind the revision; raising the revision by a step instead of to the time"
    );
    // The milliseconds still put a later restore of the same backup above an earlier one.
    let bump = BLIND_BUMP + time.min(PLAUSIBLE_TIME.end) / 1000;
    match EXACT_REVISION_END - revision {
        room @ 2.. => bump.min(room / 2),
        _ => bump,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1_800_000_000);

    #[test]
    fn later_restore_exceeds_an_earlier_one_and_its_writes_whatever_the_clock() {
        let minute = Duration::from_secs(60);
        for (revision, time) in [(7, NOW), (NOW.as_micros() as i64 - 1, NOW), (1 << 52, NOW), (7, minute)] {
            assert!(bump(revision, time + minute) > bump(revision, time) + 50_000);
        }
    }

    #[test]
    fn revision_rises_and_stays_exact_with_a_wrong_clock() {
        for time in [Duration::ZERO, NOW, NOW * 100, Duration::MAX] {
            for revision in [1, 1 << 52, EXACT_REVISION_END - 4 * BLIND_BUMP] {
                let bump = bump(revision, time);
                assert!(bump >= BLIND_BUMP && revision + bump < EXACT_REVISION_END, "{time:?}");
            }
        }
    }
}
