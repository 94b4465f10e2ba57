//! The leader's ID and this member's learner flag, which every call checks. The log core writes them, and the serve
//! cores read them without a mailbox round trip.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The raft status as of the log core's last loop iteration.
#[derive(Debug, Default)]
pub struct SharedRaftStatus {
    leader: AtomicU64,
    is_learner: AtomicBool,
}

impl SharedRaftStatus {
    /// The leader's ID; 0 if unknown.
    pub fn leader(&self) -> u64 {
        self.leader.load(Ordering::Relaxed)
    }

    /// Whether this member is a learner.
    pub fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Relaxed)
    }

    /// Updates the leader's ID and the learner flag.
    pub fn set(&self, leader: u64, is_learner: bool) {
        self.leader.store(leader, Ordering::Relaxed);
        self.is_learner.store(is_learner, Ordering::Relaxed);
    }
}
