//! Makes a restored or recovered cluster continue above every revision that its clients can have seen.
//!
//! Such a cluster begins with the *recovery fence*, a fence of all keys. A restore stores it in the first state, and
//! the survivor of a lost quorum proposes it. No member serves until a promotion has replaced the fence, which raises
//! the revision and compacts the history. Every member may propose that promotion, and the epoch lets only the first
//! take effect. So members agree on the revision whenever each was restored, and whatever their clocks say.
//!
//! Nothing in a backup tells how far its cluster, or an earlier restore of it, has got since. So the new revision is
//! the time since 2026 in steps of 10 µs, which no cluster overtakes with less than 100 000 revisions a second. That
//! stays below 10^14 until 2057.

use crate::options::Options;
use crate::requests::proposals::Proposals;
use ringd_config::assembly::RestoredRevision;
use ringd_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use ringd_proto::ringdpb::StandbyChangeRequest;
use ringd_proto::ringdpb::standby_change_request::Action;
use ringd_state_machine::auth::ROOT;
use ringd_state_machine::state::State;
use ringd_state_machine::state::standby::{StandbyTracker, change_entry};
use std::time::Duration;

/// LuaJIT and its cjson print 14 digits of a number, so their clients are exact only below this revision.
const SHORT_REVISION_END: i64 = 100_000_000_000_000;
/// Clients that hold a revision in a double, as JavaScript and jq do, are exact only below this one.
const EXACT_REVISION_END: i64 = 1 << 53;
/// The Unix time of revision 0: the beginning of 2026.
const EPOCH: Duration = Duration::from_secs(1_767_225_600);
const MICROSECONDS_PER_REVISION: u128 = 10;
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

/// The revision that stands for this Unix time; `None` if a clock that has been set cannot show it.
fn revision_at(unix_time: Duration) -> Option<i64> {
    let steps = unix_time.checked_sub(EPOCH)?.as_micros() / MICROSECONDS_PER_REVISION;
    // The last hundredth is left to the cluster's writes.
    i64::try_from(steps)
        .ok()
        .filter(|steps| *steps < SHORT_REVISION_END / 100 * 99)
}

/// How much to add to `revision` at this Unix time.
pub fn bump(revision: i64, unix_time: Duration) -> i64 {
    let is_short = revision < SHORT_REVISION_END;
    let target = revision_at(unix_time).map(|steps| {
        // The clients of a store with long revisions may have seen the Unix time in microseconds, to which ringd 0.6.0
        // raised them.
        if is_short { steps } else { unix_time.as_micros() as i64 }
    });
    if let Some(target) = target.filter(|target| *target > revision) {
        return target - revision;
    }
    tracing::warn!(
        revision,
        ?unix_time,
        "the clock is wrong, or behind the revision; raising the revision by a step instead of to the time"
    );
    // The milliseconds still put a later restore of the same backup above an earlier one.
    let elapsed = unix_time.checked_sub(EPOCH).unwrap_or(unix_time);
    let bump = BLIND_BUMP + elapsed.as_millis().min(SHORT_REVISION_END as u128 / 100) as i64;
    match if is_short {
        SHORT_REVISION_END
    } else {
        EXACT_REVISION_END
    } - revision
    {
        room @ 2.. => bump.min(room / 2),
        _ => bump,
    }
}

/// The revision for an operator who has asked for a bump of `amount`. A fixed amount is meant to exceed what clients
/// have seen, but cannot once a restore or a recovery has raised the revision to the time. So it counts only if it is
/// larger than that.
pub fn revision_for_bump(amount: i64, unix_time: Duration) -> RestoredRevision {
    if amount > revision_at(unix_time).unwrap_or(BLIND_BUMP) {
        RestoredRevision::BumpedBy(amount)
    } else {
        RestoredRevision::AboveSeen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const YEAR: Duration = Duration::from_hours(365 * 24);
    /// A revision to which ringd 0.6.0 has raised a store.
    const LONG: i64 = NOW.as_micros() as i64 - 1;

    #[test]
    fn later_restore_exceeds_an_earlier_one_and_its_writes_whatever_the_clock() {
        let minute = Duration::from_secs(60);
        let recent = revision_at(NOW).unwrap() - 1;
        let cases = [
            (7, NOW),
            (recent, NOW),
            (2 * recent, NOW),
            (LONG, NOW),
            (1 << 52, NOW),
            (7, minute),
        ];
        for (revision, time) in cases {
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

    #[test]
    fn short_revision_keeps_its_14_digits_whatever_the_clock() {
        for time in [
            Duration::ZERO,
            EPOCH - YEAR,
            NOW,
            EPOCH + 31 * YEAR,
            EPOCH + 32 * YEAR,
            Duration::MAX,
        ] {
            for revision in [1, 5_000_000_000_000, SHORT_REVISION_END - 4 * BLIND_BUMP] {
                let bump = bump(revision, time);
                assert!(bump >= BLIND_BUMP && revision + bump < SHORT_REVISION_END, "{time:?}");
            }
        }
        assert_eq!(7 + bump(7, NOW), 3_277_440_000_000);
    }

    #[test]
    fn long_revision_rises_above_every_earlier_raise() {
        assert_eq!(LONG + bump(LONG, NOW + YEAR), (NOW + YEAR).as_micros() as i64);
    }

    #[test]
    fn fixed_bump_counts_only_beyond_the_time() {
        assert_eq!(revision_for_bump(1_000_000_000, NOW), RestoredRevision::AboveSeen);
        assert_eq!(
            revision_for_bump(1_000_000_000, Duration::ZERO),
            RestoredRevision::AboveSeen
        );
        assert_eq!(revision_for_bump(LONG, NOW), RestoredRevision::BumpedBy(LONG));
    }
}
