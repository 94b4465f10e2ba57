//! The end of a member that was removed from its cluster.

use crate::consensus::node::quorum;
use crate::limits::{REMOVED_MEMBER_STAYS, REMOVED_MEMBER_STAYS_MAX};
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
    told_by: BTreeSet<u64>,
}

impl Removal {
    /// The entry that removes this member was applied.
    pub fn applied(&mut self, now: Duration) {
        tracing::warn!("this member was removed from the cluster; it stops as soon as the others know");
        self.at = Some(now);
    }

    /// Another member says that this one is no member any more.
    pub fn told(&mut self, by: u64, now: Duration) {
        self.at.get_or_insert(now);
        self.told_by.insert(by);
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
        let (knowing, others): (Vec<_>, Vec<_>) = voters.partition(|member| self.told_by.contains(&member.id));
        let is_known = others.len() < quorum(knowing.len() + others.len());
        let is_late = !self.told_by.is_empty() && now >= at + REMOVED_MEMBER_STAYS_MAX;
        match is_late || is_known && now >= at + REMOVED_MEMBER_STAYS {
            true => Err(Fatal::Removed),
            false => Ok(()),
        }
    }
}
