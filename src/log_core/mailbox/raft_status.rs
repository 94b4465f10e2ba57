//! The leader's ID and this member's learner and readiness flags, which every call checks. The log core writes them,
//! and the serve cores read them without sending it a request.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The raft status as of the log core's last loop iteration.
#[derive(Debug, Default)]
pub struct SharedRaftStatus {
    leader: AtomicU64,
    is_learner: AtomicBool,
    has_joined: AtomicBool,
    is_ready: AtomicBool,
    /// Whether this member runs with `--learner-role=read-only`.
    has_read_only_role: bool,
    /// Whether the peers' profiles should be polled once more.
    wants_profiles: AtomicBool,
    has_hint_subscribers: AtomicBool,
    uses_deltas: AtomicBool,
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

    /// Whether this member has published its client URLs, in this run or an earlier one. Its state then includes the
    /// history from before it joined.
    pub fn has_joined(&self) -> bool {
        self.has_joined.load(Ordering::Acquire)
    }

    /// Records that the published view has this member's client URLs.
    pub fn set_joined(&self) {
        self.has_joined.store(true, Ordering::Release);
    }

    /// Whether this member has caught up since startup, and serves clients (safety rule 30). Only a repair ends that.
    pub fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Acquire)
    }

    /// Records whether the published view has caught up.
    pub fn set_ready(&self, is_ready: bool) {
        self.is_ready.store(is_ready, Ordering::Release);
    }

    /// Whether any serve core or peer wants progress hints.
    pub fn has_hint_subscribers(&self) -> bool {
        self.has_hint_subscribers.load(Ordering::Relaxed)
    }

    /// Records whether any serve core or peer wants progress hints.
    pub fn set_hint_subscribers(&self, has_any: bool) {
        self.has_hint_subscribers.store(has_any, Ordering::Relaxed);
    }

    /// Whether the log core proposes delta entries, so that they are worth making.
    pub fn uses_deltas(&self) -> bool {
        self.uses_deltas.load(Ordering::Relaxed)
    }

    /// Records whether the log core proposes delta entries.
    pub fn set_uses_deltas(&self, uses_deltas: bool) {
        self.uses_deltas.store(uses_deltas, Ordering::Relaxed);
    }

    /// Requests one poll of the peers' profiles.
    pub fn request_profiles(&self) {
        self.wants_profiles.store(true, Ordering::Relaxed);
    }

    /// Whether a poll of the peers' profiles was requested since the last call.
    pub fn take_profile_request(&self) -> bool {
        self.wants_profiles.swap(false, Ordering::Relaxed)
    }
}
