//! Decides when a member that was removed from its cluster exits.

use crate::consensus::node::quorum;
use crate::fatal::FatalError;
use crate::limits::REMOVED_MEMBER_LINGER_MAX;
use ringd_state_machine::state::members::Members;
use std::collections::BTreeSet;
use std::time::Duration;

/// A removed member keeps running for this long, so that the others learn of the removal.
const REMOVED_MEMBER_LINGER: Duration = Duration::from_secs(1);

/// The state of this member's own removal.
#[derive(Default)]
pub(crate) struct SelfRemovalTracker {
    /// When this member learned of its removal.
    at: Option<Duration>,
    /// The peers that have reported the removal.
    reporters: BTreeSet<u64>,
}

impl SelfRemovalTracker {
    pub(crate) fn is_known(&self) -> bool {
        self.at.is_some()
    }

    /// Records that the entry removing this member was applied.
    pub(crate) fn applied(&mut self, now: Duration) {
        tracing::warn!("this member was removed from the cluster; exiting once the other members confirm it");
        self.at = Some(now);
    }

    /// Records that peer `by` reports this member as removed.
    pub(crate) fn reported_by(&mut self, by: u64, now: Duration) {
        self.at.get_or_insert(now);
        self.reporters.insert(by);
    }

    /// Fails with `FatalError::Removed` once clients have had time to get their responses and the cluster no longer
    /// needs this member's vote: every quorum of the others includes a peer that has reported the removal. A member
    /// that was down for long may be waiting for peers that were removed too, so it exits after a longer delay if any
    /// peer has reported.
    pub(crate) fn check(&self, members: &Members, member_id: u64, now: Duration) -> Result<(), FatalError> {
        let Some(at) = self.at else {
            return Ok(());
        };
        let voters = members
            .iter()
            .filter(|member| !member.is_learner && member.id != member_id);
        let (confirmed, others): (Vec<_>, Vec<_>) = voters.partition(|member| self.reporters.contains(&member.id));
        let is_known = others.len() < quorum(confirmed.len() + others.len());
        let is_overdue = !self.reporters.is_empty() && now >= at + REMOVED_MEMBER_LINGER_MAX;
        if is_overdue || is_known && now >= at + REMOVED_MEMBER_LINGER {
            return Err(FatalError::Removed);
        }
        Ok(())
    }
}
