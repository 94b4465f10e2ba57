//! Decides whether a moment is whole: whether the backup has exactly the state that the cluster had then.
//!
//! Every reader gets its moment from a [`super::plan::RestorePlan`], which asks [`Coverage::gap_at`].

use super::goal::{Goal, RestorePoint};
use crate::catalog::{BackupChain, Gap};
use crate::format::name::Lack;
use crate::limits::POLL_SPACING_MAX;
use crate::safeguard::Safeguard;
use crate::{Moment, Timestamp};

/// A restore's policy if the backup has the keys of a moment, but not its leases, users, roles or quotas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StaleUsers {
    Refuse,
    Warn,
}

/// The parts of a moment that a reader needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Keys,
    All(StaleUsers),
}

/// Why a moment is not whole.
pub(super) enum Shortfall {
    /// It is a time at which the cluster can have had any of the gap's revisions.
    Revision(Gap),
    /// Its keys are known, and its metadata is not.
    Metadata(Gap),
}

pub(super) struct Coverage<'a> {
    pub chain: &'a BackupChain,
    pub gaps: Vec<Gap>,
}

/// The sequence number of the first segment with a poll after the goal's time, or `u64::MAX` if only the head has one.
pub(super) fn first_poll_after(chain: &BackupChain, goal: &Goal) -> Option<u64> {
    // A new clock period begins with the time of the last poll, which must not count as a later one.
    let is_after = |sequence: u64, synced: Timestamp, period_start: Timestamp| {
        goal.compare(sequence, synced).is_ge() && (sequence < goal.sequences.end || synced > period_start)
    };
    let mut period_start = Timestamp(0);
    for name in chain.segments.iter().map(|segment| &segment.name) {
        if name.period_start().is_some() {
            period_start = name.sealed;
        } else if is_after(name.sequence, name.synced, period_start) {
            return Some(name.sequence);
        }
    }
    is_after(chain.last_sequence, chain.last.time, period_start).then_some(u64::MAX)
}

impl Coverage<'_> {
    /// The gap that contains the moment of `goal`, which has `revision`; `None` if that moment is whole.
    pub(super) fn gap_at(&self, goal: &Goal, revision: i64) -> Option<Shortfall> {
        let around = self.gaps_around(goal);
        let has_revisions = |gap: &&Gap| gap.lacks_time_of(gap.after.revision + 1);
        if let Some(gap) = around.iter().rfind(has_revisions) {
            return Some(Shortfall::Revision(*gap));
        }
        let of_revision = self.gaps.iter().find(|gap| gap.lacks_metadata_of(revision));
        let gap = around
            .first()
            .or(of_revision)
            .filter(|_| Safeguard::WholeRestore.is_enabled());
        gap.copied().map(Shortfall::Metadata)
    }

    /// The gaps that the goal's time lies in.
    fn gaps_around(&self, goal: &Goal) -> Vec<Gap> {
        let ends_later = |gap: &Gap| {
            gap.until
                .is_none_or(|until| goal.compare(gap.sequence, until.time).is_gt())
        };
        let next_poll = match goal.point {
            RestorePoint::Revision(_) => return Vec::new(),
            RestorePoint::Time(_) if !Safeguard::TimeGaps.is_enabled() => return Vec::new(),
            RestorePoint::Time(_) => match first_poll_after(self.chain, goal) {
                Some(sequence) => sequence,
                None => return self.gaps.iter().copied().filter(ends_later).collect(),
            },
            RestorePoint::Latest => u64::MAX,
        };
        self.gaps
            .iter()
            .copied()
            .filter(|gap| gap.sequence < next_poll && ends_later(gap))
            .collect()
    }

    /// The last whole moment before a gap.
    pub(super) fn last_whole_before(&self, gap: &Gap) -> Moment {
        let mut moment = gap.after;
        let is_earlier = |other: &&Gap| other.lack == Lack::Users && other.sequence < gap.sequence;
        moment = self
            .gaps
            .iter()
            .find(is_earlier)
            .map_or(moment, |earlier| earlier.after);
        while let Some(earlier) = self.gaps.iter().find(|gap| gap.lacks_metadata_of(moment.revision)) {
            moment = earlier.after;
        }
        moment.max(self.chain.full.name.moment())
    }

    /// Whether the backup ends about at `moment`, so that a restore of its latest moment may stop there.
    pub(super) fn ends_near(&self, moment: Moment) -> bool {
        let Some(change) = self.gaps.iter().find(|gap| gap.lack == Lack::Users) else {
            return true;
        };
        let mut later = self
            .chain
            .segments
            .iter()
            .filter(|segment| segment.name.sequence > change.sequence);
        let is_same_period = later.all(|segment| segment.name.period_start().is_none());
        is_same_period && self.chain.last.time.since(moment.time) <= POLL_SPACING_MAX
    }
}
