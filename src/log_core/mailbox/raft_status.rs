//! The leader's ID and this member's states and learner flag, which every call checks. The log core writes them,
//! and the serve cores read them without sending it a request.

use crate::assembly::presence::MemberReport;
use crate::write_time::WritePart;
use ringd_state_machine::state_table::{MemberState, MemberStates};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, OnceLock};

/// The raft status as of the log core's last loop iteration.
#[derive(Debug, Default)]
pub struct SharedRaftStatus {
    leader: AtomicU64,
    is_learner: AtomicBool,
    states: AtomicU32,
    /// Whether this member runs with `--learner-role=read-only`.
    has_read_only_role: bool,
    /// Whether the peers' profiles should be polled once more.
    wants_profiles: AtomicBool,
    has_hint_subscribers: AtomicBool,
    uses_deltas: AtomicBool,
    largest_write_part: AtomicU8,
    /// The calls in progress, or completed, that remove this member.
    departures: AtomicU32,
    is_contested: AtomicBool,
    /// The states that the watchdog imposes. They are apart from `states`, which a stuck log core does not update.
    stuck: AtomicU32,
    has_late_core: AtomicBool,
    wants_report: AtomicBool,
    reports: OnceLock<SyncSender<MemberReport>>,
}

impl SharedRaftStatus {
    /// The raft status before a leader is known.
    pub(crate) fn new(has_read_only_role: bool) -> SharedRaftStatus {
        SharedRaftStatus {
            is_learner: AtomicBool::new(has_read_only_role),
            states: AtomicU32::new(MemberStates::from(MemberState::Joining).to_bits()),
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

    /// Adds the states that other threads decide.
    pub(crate) fn with_imposed(&self, states: MemberStates) -> MemberStates {
        let states = MemberStates::from_bits(states.to_bits() | self.stuck.load(Ordering::Relaxed));
        (states.with_if(MemberState::Departing, self.departures.load(Ordering::Relaxed) > 0))
            .with_if(MemberState::Contested, self.is_contested.load(Ordering::Relaxed))
    }

    /// Sets whether this member yields to another cluster. That takes effect with the log core's next loop iteration.
    pub fn set_contested(&self, is_contested: bool) {
        self.is_contested.store(is_contested, Ordering::Relaxed);
    }

    /// Whether the member yields because of its lineage, and not because of [`Self::set_contested`].
    pub fn yields_to_lineage(&self) -> bool {
        self.states().contains(MemberState::Contested) && !self.is_contested.load(Ordering::Relaxed)
    }

    /// Publishes the watchdog's verdict. A stuck core is also late.
    pub fn set_progress(&self, stuck: MemberStates, has_late_core: bool) {
        self.stuck.store(stuck.to_bits(), Ordering::Relaxed);
        self.has_late_core.store(has_late_core, Ordering::Relaxed);
    }

    pub(crate) fn has_late_core(&self) -> bool {
        self.has_late_core.load(Ordering::Relaxed)
    }

    pub(crate) fn has_stuck_core(&self) -> bool {
        self.stuck.load(Ordering::Relaxed) != 0
    }

    /// Records that a call has begun to remove this member from its cluster.
    pub fn begin_departure(&self) {
        self.departures.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that such a call has failed to remove this member.
    pub fn cancel_departure(&self) {
        self.departures.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns a function that waits for the member's report from the next raft tick. Only the function from the first
    /// call gets reports; a later one returns `None`.
    pub fn reports(self: &Arc<Self>) -> impl Fn() -> Option<MemberReport> + use<> {
        let (sender, reports) = mpsc::sync_channel(1);
        let _ = self.reports.set(sender);
        let status = self.clone();
        move || {
            status.wants_report.store(true, Ordering::Relaxed);
            reports.recv().ok()
        }
    }

    pub(crate) fn take_report_request(&self) -> Option<&SyncSender<MemberReport>> {
        self.reports
            .get()
            .filter(|_| self.wants_report.swap(false, Ordering::Relaxed))
    }

    /// Whether this member is a read-only replica.
    pub fn is_read_only(&self) -> bool {
        self.has_read_only_role && self.is_learner()
    }

    /// Updates the leader's ID and the learner flag. `is_learner` is `None` until this member has applied the entry
    /// that adds it; a read-only replica refuses writes during that time too.
    pub(crate) fn set(&self, leader: u64, is_learner: Option<bool>) {
        self.leader.store(leader, Ordering::Relaxed);
        let is_learner = is_learner.unwrap_or(self.has_read_only_role);
        self.is_learner.store(is_learner, Ordering::Relaxed);
    }

    /// The member's states, which decide what it serves.
    #[inline]
    pub fn states(&self) -> MemberStates {
        MemberStates::from_bits(self.states.load(Ordering::Acquire) | self.stuck.load(Ordering::Relaxed))
    }

    /// Records the states that hold for the published view.
    pub fn set_states(&self, states: MemberStates) {
        self.states.store(states.to_bits(), Ordering::Release);
    }

    /// Whether any serve core or peer wants progress hints.
    pub fn has_hint_subscribers(&self) -> bool {
        self.has_hint_subscribers.load(Ordering::Relaxed)
    }

    /// Records whether any serve core or peer wants progress hints.
    pub(crate) fn set_hint_subscribers(&self, has_any: bool) {
        self.has_hint_subscribers.store(has_any, Ordering::Relaxed);
    }

    /// Whether the log core proposes delta entries, so that they are worth making.
    pub fn uses_deltas(&self) -> bool {
        self.uses_deltas.load(Ordering::Relaxed)
    }

    /// Records whether the log core proposes delta entries.
    pub(crate) fn set_uses_deltas(&self, uses_deltas: bool) {
        self.uses_deltas.store(uses_deltas, Ordering::Relaxed);
    }

    /// What the latest writes have waited for most.
    pub fn largest_write_part(&self) -> WritePart {
        WritePart::ALL[usize::from(self.largest_write_part.load(Ordering::Relaxed))]
    }

    pub(crate) fn set_largest_write_part(&self, part: WritePart) {
        self.largest_write_part.store(part as u8, Ordering::Relaxed);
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
