//! The proposals that their clients have withdrawn since the last tick.
//!
//! Finding a proposal takes a scan of every queue, and a closed connection withdraws thousands at once. So they are
//! collected here, and one scan per tick handles them all. Until then, a proposal is looked up before raft gets it.

use crate::mailbox::replies::Waiter;
use ringd_flow::limits::PROPOSALS_PENDING_MAX;
use rustc_hash::FxHashSet;

/// The waiters of withdrawn proposals. Some may have their reply already.
#[derive(Default)]
pub(crate) struct Withdrawals(FxHashSet<Waiter>);

impl Withdrawals {
    pub(super) fn insert(&mut self, waiter: Waiter) {
        self.0.insert(waiter);
    }

    pub(crate) fn contains(&self, waiter: Option<Waiter>) -> bool {
        !self.is_empty() && waiter.is_some_and(|waiter| self.0.contains(&waiter))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the scan must not wait for the next tick.
    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= PROPOSALS_PENDING_MAX
    }
}
