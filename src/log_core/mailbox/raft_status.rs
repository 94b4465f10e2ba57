//! The leader's ID and this member's learner flag, which every call checks. The raft thread writes them, and the
//! request-serving threads read them without sending it a request.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The raft status as of the raft thread's last loop iteration.
#[derive(Debug, Default)]
pub struct SharedRaftStatus {
    leader: AtomicU64,
    is_learner: AtomicBool,
    /// Whether this member runs with `--learner-role=read-only`.
    has_read_only_role: bool,
    /// Whether the peers' automatic-membership flags should be polled once more.
    wants_profiles: AtomicBool,
}

impl SharedRaftStatus {
    /// The raft status before a leader is known.
    pub fn new(has_read_only_role: bool) -> SharedRaftStatus {
        SharedRaftStatus {
            is_learner: AtomicBool::new(has_read_only_role),
            has_read_only_role,
            ..SharedRaftStatus::default()
        }
    }

    /// The leader's ID; 0 if unknown.
    pub fn leader(&self) -> u64 {
        self.leader.load(Ordering::Relaxed)
    }

    /// Whether this member is a learner.
    pub fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Relaxed)
    }

    /// Whether this member is a read-only replica.
    pub fn is_read_only(&self) -> bool {
        self.has_read_only_role && self.is_learner()
    }

    /// Updates the leader's ID and the learner flag. `is_learner` is `None` until this member has applied the entry
    /// that adds it; a read-only replica refuses writes during that time too.
    pub fn set(&self, leader: u64, is_learner: Option<bool>) {
        self.leader.store(leader, Ordering::Relaxed);
        let is_learner = is_learner.unwrap_or(self.has_read_only_role);
        self.is_learner.store(is_learner, Ordering::Relaxed);
    }

    /// Requests one poll of the peers' automatic-membership flags.
    pub fn request_profiles(&self) {
        self.wants_profiles.store(true, Ordering::Relaxed);
    }

    /// Whether a poll of the peers' automatic-membership flags was requested since the last call.
    pub fn take_profile_request(&self) -> bool {
        self.wants_profiles.swap(false, Ordering::Relaxed)
    }
}
