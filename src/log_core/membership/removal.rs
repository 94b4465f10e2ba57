//! The end of a member that was removed from its cluster.

use crate::consensus::node::quorum;
use crate::limits::{REMOVED_MEMBER_LINGER, REMOVED_MEMBER_LINGER_MAX};
use crate::log_core::fatal::Fatal;
use crate::state::members::Members;
use std::collections::BTreeSet;
use std::time::Duration;

/// What is known of the removal of this member.
#[derive(Default)]
pub struct Removal {
    /// When it was seen.
    at: Option<Duration>,
    /// Who has said so.
    reporters: BTreeSet<u64>,
}

impl Removal {
    /// The entry that removes this member was applied.
    pub fn applied(&mut self, now: Duration) {
        tracing::warn!("this member was removed from the cluster; it stops as soon as the others know");
        self.at = Some(now);
    }

    /// Another member says that this one is no member any more.
    pub fn reported_by(&mut self, by: u64, now: Duration) {
        self.at.get_or_insert(now);
        self.reporters.insert(by);
    }

    /// Ends a member that was removed, once its clients can have heard of it and the others can do without its vote:
    /// each majority of them has a member that has said that it knows of the removal. Who was away for long may wait
    /// for some that are gone themselves: it ends after a while if any has said so.
    pub fn check(&self, members: &Members, member_id: u64, now: Duration) -> Result<(), Fatal> {
        let Some(at) = self.at else {
            return Ok(());
        };
        let voters = members
            .iter()
            .filter(|member| !member.is_learner && member.id != member_id);
        let (confirmed, others): (Vec<_>, Vec<_>) = voters.partition(|member| self.reporters.contains(&member.id));
        let is_known = others.len() < quorum(confirmed.len() + others.len());
        let is_overdue = !self.reporters.is_empty() && now >= at + REMOVED_MEMBER_LINGER_MAX;
        match is_overdue || is_known && now >= at + REMOVED_MEMBER_LINGER {
            true => Err(Fatal::Removed),
            false => Ok(()),
        }
    }
}
