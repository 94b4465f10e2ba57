//! The steps of a batch of committed entries that change the state.

use super::Storage;
use super::admission::facts;
use crate::apply::deltas::NextEntry;
use crate::apply::entry::{DecodedEntry, log_standby_change, may_take_long, prefetch_committed_keys};
use crate::apply::pause::ApplyPause;
use crate::apply::stall::ApplyStallDetector;
use crate::context::LogContext;
use crate::fatal::FatalError;
use crate::health::Health;
use crate::mailbox::messages::RequestDropReason;
use crate::mailbox::replies::Waiter;
use crate::membership::conf_change::AppliedConfChange;
use crate::requests::conditions::{is_refusal, is_space_refusal};
use raft::eraftpb::Entry;
use ringd_disk::disk::Disk;
use ringd_memory::pool::Class;
use ringd_proto::delta::is_delta_entry;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::state::apply::ApplyLimits;
use ringd_state_machine::state::entry::decode_entry;
use ringd_state_machine::state::outcome::Outcome;
use ringd_state_machine::state::quota;
use std::time::Duration;

/// The next entry to apply.
pub(crate) struct CommittedEntry {
    pub entry: Entry,
    /// For a delta entry that is decoded already: its request, and its expanded length.
    pub expanded: Option<(Box<InternalRaftRequest>, usize)>,
}

impl Storage {
    /// Whether no entry is partly applied.
    pub(crate) fn is_apply_idle(&self) -> bool {
        self.applier.is_idle()
    }

    /// Whether every committed entry is applied.
    pub(crate) fn is_up_to_date(&self, cx: &LogContext) -> bool {
        !cx.replica.node_ref().has_committed() && self.applier.is_idle()
    }

    pub(crate) fn stall(&self) -> &ApplyStallDetector {
        &self.stall
    }

    pub(crate) fn sample_stall(&mut self, cx: &LogContext, health: &Health, now: Duration) {
        let is_applying = !self.is_up_to_date(cx) && health.expects_apply(cx);
        let pause = self.gate.pause();
        self.stall
            .sample(is_applying, pause, &cx.state, &cx.replica, &self.checkpoints, now);
    }

    /// The reason for which the next entry waits, if it waits for memory.
    pub(crate) fn pause(&self) -> Option<ApplyPause> {
        self.gate.pause()
    }

    /// The bytes of stored values that apply has read since startup.
    pub(crate) fn fetched_bytes(&self) -> u64 {
        self.loader.fetched_bytes()
    }

    pub(crate) fn begin_batch(&mut self, cx: &mut LogContext, now: Duration) {
        if !self.is_up_to_date(cx) {
            let reads = self.space.memory.pool.of(Class::Reads);
            cx.state.set_limits(ApplyLimits::within(reads.ceiling));
            self.outcomes.begin(now);
        }
        self.checkpoints.update_overrun(cx.replica.node_ref(), cx.is_replaying);
    }

    pub(crate) fn prefetch(&mut self, cx: &mut LogContext, uses_deltas: bool) {
        prefetch_committed_keys(&cx.replica, &mut cx.state);
        if uses_deltas {
            self.deltas_and_sources(cx).1.prefetch_bases();
        }
    }

    /// Takes the next committed entry, expanded. `None` if there is none, or if the entry must wait, as for the
    /// base of a delta.
    pub(crate) fn take_committed<D: Disk>(
        &mut self,
        cx: &mut LogContext,
        health: &mut Health,
        disk: &mut D,
        now: Duration,
    ) -> Result<Option<CommittedEntry>, FatalError> {
        assert!(self.applier.is_idle(), "the previous entry is partly applied");
        let pause = self.gate.check(cx.replica.node_ref(), &cx.state, &self.checkpoints);
        if pause == Some(ApplyPause::Checkpoint) {
            self.checkpoints.mark_apply_blocked(now);
        }
        // A compaction may be using the only reader of stored records, which the next entry may need.
        let waits = pause.is_some() || self.loader.is_reading();
        if waits || !self.applier.may_begin_next(&mut cx.replica) {
            return Ok(None);
        }
        if let Some(decoded) = self.take_in_window(cx) {
            return Ok(Some(decoded));
        }
        let (deltas, sources) = self.deltas_and_sources(cx);
        let entry = match deltas.expand_next(sources, disk)? {
            NextEntry::Plain => cx.replica.node().next_committed(),
            NextEntry::Expanded(data) => cx.replica.node().next_committed().map(|entry| {
                cx.counters.count_delta(entry.data.len(), data.len());
                Entry { data, ..entry }
            }),
            NextEntry::Waiting => None,
            NextEntry::Disputed { index, query } => {
                health.repair_mut().dispute_entry(cx, index, query);
                None
            }
        };
        Ok(entry.map(|entry| CommittedEntry { entry, expanded: None }))
    }

    /// Takes the next committed entry if its value can be expanded straight into the event window.
    fn take_in_window(&mut self, cx: &mut LogContext) -> Option<CommittedEntry> {
        let node = cx.replica.node_ref();
        node.committed().next().filter(|next| is_delta_entry(next))?;
        let mut request = self.applier.empty_request();
        let pages = (self.checkpoints.store(), &mut self.loader);
        let Some(length) = (self.deltas).expand_next_in_window((node, &mut cx.state), pages, &mut request) else {
            self.applier.reuse(request);
            return None;
        };
        let entry = cx.replica.node().next_committed()?;
        cx.counters.count_delta(entry.data.len(), length);
        let expanded = Some((request, length));
        Some(CommittedEntry { entry, expanded })
    }

    pub(crate) fn decode(&mut self, entry: &Entry) -> Result<Box<InternalRaftRequest>, FatalError> {
        let mut request = self.applier.empty_request();
        decode_entry(&entry.data, &mut request).map_err(|error| FatalError::Entry {
            index: entry.index,
            reason: error.to_string(),
        })?;
        self.applier.warn_of_v2_write(entry.index, &entry.data);
        Ok(request)
    }

    /// Publishes the entries before `request` if that may take long, because no view can be published meanwhile.
    pub(crate) fn publish_before(&mut self, cx: &mut LogContext, request: &InternalRaftRequest, now: Duration) {
        if cx.views.index() < cx.state.applied_index() && may_take_long(request, &cx.state) {
            self.publish_and_reply(cx, now);
            self.outcomes.begin(now);
        }
    }

    /// Starts applying a request. `is_own_alarm` is whether it is an alarm that this member proposed by itself.
    pub(crate) fn begin_request(&mut self, cx: &LogContext, entry: DecodedEntry, is_own_alarm: bool, now: Duration) {
        debug_assert!(
            entry.position.index > cx.state.applied_index(),
            "an entry is applied again"
        );
        let quota_bytes = quota::entry_bytes(&entry.request);
        if quota_bytes > 0 && !cx.replica.node_ref().is_sole_voter() {
            let facts = facts(cx, &self.checkpoints);
            self.space.begin_write(&entry.request, quota_bytes, facts, now);
        }
        if let Some(alarm) = &entry.request.alarm {
            self.space.alarm_applied(alarm, is_own_alarm, cx.member_id(), &cx.state);
        }
        self.applier
            .begin(entry, &cx.state, &self.checkpoints, &mut self.loader);
    }

    /// Applies a slice of the request, and returns it once it is done.
    pub(crate) fn step_request<D: Disk>(
        &mut self,
        cx: &mut LogContext,
        disk: &mut D,
        now: Duration,
    ) -> Result<Option<(DecodedEntry, Outcome)>, FatalError> {
        self.applier
            .step(disk, &mut cx.state, &mut self.checkpoints, &mut self.loader, now)
    }

    /// Handles the outcome of an entry. The reply to a physical compaction waits until the records are removed.
    pub(crate) fn finish_request(&mut self, cx: &mut LogContext, entry: DecodedEntry, outcome: Outcome) {
        let request = &entry.request;
        debug_assert_eq!(entry.position.index, cx.state.applied_index());
        self.deltas.on_applied(entry.position.index, request, &cx.state);
        if entry.position.index == self.deltas.last_from_peer {
            // Otherwise the next startup would need the peer's value again.
            self.checkpoints.request_checkpoint(&cx.state);
        }
        let standby = request.standby.as_ref().filter(|standby| standby.append.is_none());
        if (request.prefix_quota.is_some() || standby.is_some()) && outcome.result.is_ok() {
            if let Some(change) = standby.and_then(|standby| standby.change.as_ref()) {
                log_standby_change(change, &cx.state);
            }
            // Quotas and fences must keep older releases out (safety rule 36). A checkpoint raises the page file's
            // format, and the transport refuses the streams of such peers.
            self.checkpoints.request_checkpoint(&cx.state);
            cx.update_peers();
        }
        match (entry.waiter, request.compaction) {
            (None, _) => {}
            (Some(waiter), Some(compaction)) if compaction.physical && outcome.result.is_ok() => {
                self.compaction.reply_when_done(compaction.revision, waiter, outcome);
            }
            (Some(waiter), _) if is_refusal(request) => cx.replies.fail(waiter, RequestDropReason::Unconfirmed),
            (Some(waiter), _) if is_space_refusal(request) => cx.replies.fail(waiter, RequestDropReason::NoSpace),
            (Some(waiter), _) => self.outcomes.push(waiter, outcome),
        }
        self.applier.reuse(entry.request);
    }

    pub(crate) fn finish_conf_change(&mut self, waiter: Option<Waiter>, change: AppliedConfChange) {
        self.applier.reset_commit_ticket();
        self.outcomes.push_members(waiter, change.result);
    }

    /// Publishes a view, and then replies. Returns true if more can be applied without waiting.
    pub(crate) fn finish_batch(&mut self, cx: &mut LogContext, changed: bool, now: Duration) -> bool {
        // If the batch ends within an entry, publishing and replies wait until that entry is done.
        if self.applier.is_idle() {
            if changed || self.outcomes.has_outcomes() {
                self.publish_and_reply(cx, now);
            }
            if (self.gate.check(cx.replica.node_ref(), &cx.state, &self.checkpoints)).is_some() {
                return false;
            }
        }
        self.applier.has_more(&mut cx.replica, &self.loader)
    }

    fn publish_and_reply(&mut self, cx: &mut LogContext, now: Duration) {
        cx.replica.node().applied(cx.state.applied_index());
        self.checkpoints.trim_window(&mut cx.state);
        self.publish(cx);
        self.outcomes.send_all(&cx.state, &mut cx.replies, now);
    }
}
