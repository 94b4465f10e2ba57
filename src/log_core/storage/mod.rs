//! The group of the log core that turns committed entries into stored state, and publishes that state.
//!
//! [`Storage`] owns everything that changes the state machine or the page file: the parts of `log_core::apply`, the
//! scheduler of `log_core::checkpoint`, the tracker of `log_core::space`, and the rewrites of `log_core::repair`. Those
//! modules make the decisions. This one gives them their facts, and carries out their results. It guarantees:
//!
//! * A view holds only whole entries, and is never older than the previous view.
//! * The reply to a write is sent only after a view that contains the write is published.
//! * A compaction removes nothing that a reader or an unsent reply may still need (safety rules 10 and 13).
//!
//! This file runs the steps of checkpoints and compactions, and `apply` those of a batch of entries. `deltas`, `memory`
//! and `admission` connect the expansion of delta entries, the memory budget and the checks for space. The group's own
//! parts are `views` and `subscriptions`, which publish views and wake the serve cores, and `caches`, which sizes the
//! event window and the resident set. The tests are in `log_core::core::tests`.

mod admission;
mod apply;
pub(crate) mod caches;
mod deltas;
mod memory;
mod subscriptions;
pub(crate) mod views;

use crate::apply::compaction::{Compaction, CompactionStep};
use crate::apply::deltas::DeltaExpansion;
use crate::apply::entry::EntryApplier;
use crate::apply::loader::ApplyPageLoader;
use crate::apply::outcomes::ApplyBatchOutcomes;
use crate::apply::pause::ApplyGate;
use crate::apply::stall::ApplyStallDetector;
use crate::checkpoint::{CheckpointEvent, CheckpointFacts, CheckpointScheduler, Erasure, conf_state};
use crate::context::LogContext;
use crate::fatal::FatalError;
use crate::health::Health;
use crate::limits::STALLED_WAL_ENTRIES_MAX;
use crate::mailbox::messages::{Reply, RequestDropReason};
use crate::mailbox::replies::{Replies, Waiter};
use crate::mailbox::scrub::RewritableCorruption;
use crate::options::Options;
use crate::peer_protocol::messages::{CheckpointReport, StoredCheckpoint};
use crate::repair::rewrite::{Rewrites, appends_before_checkpoint};
use crate::requests::proposals::Proposals;
use crate::space::{self, StorageSpaceTracker};
use caches::CachePlanner;
use ringd_disk::damage::Damage;
use ringd_disk::disk::{Disk, DiskCompletion};
use ringd_flow::BackgroundBudget;
use ringd_memory::pool::Pool;
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::state::State;
use ringd_state_machine::state_table::Operation;
use ringd_storage::pages::PageStore;
use std::time::Duration;

pub(crate) use apply::CommittedEntry;

/// The parts that change the state or the page file.
pub(crate) struct Storage {
    loader: ApplyPageLoader,
    applier: EntryApplier,
    gate: ApplyGate,
    deltas: DeltaExpansion,
    checkpoints: CheckpointScheduler,
    caches: CachePlanner,
    compaction: Compaction,
    space: StorageSpaceTracker,
    rewrites: Rewrites,
    stall: ApplyStallDetector,
    outcomes: ApplyBatchOutcomes,
}

/// The parts of [`Storage`] that outlive its page file.
pub(crate) struct StorageHandoff(Compaction, StorageSpaceTracker, Erasure);

impl Storage {
    pub(super) fn new(
        options: &Options,
        state: &State,
        last_index: u64,
        store: PageStore,
        loader: ApplyPageLoader,
    ) -> Storage {
        let notes = conf_state::notes(&store.root().fields().membership);
        let mut space = StorageSpaceTracker::new(options, notes.short_compactions);
        space.on_startup(&store);
        Storage {
            loader,
            applier: EntryApplier::default(),
            gate: ApplyGate::default(),
            deltas: DeltaExpansion::new(options.value_deltas, state, last_index),
            checkpoints: CheckpointScheduler::new(store, state.removed_records(), options),
            caches: CachePlanner::new(&Pool::new(options.memory.pool), options.memory.window),
            compaction: Compaction::new(options),
            space,
            rewrites: Rewrites::default(),
            stall: ApplyStallDetector::new(options.proposal_timeout()),
            outcomes: ApplyBatchOutcomes::default(),
        }
    }

    /// Fails the requests that wait for apply, a compaction or a checkpoint. The replies of a batch wait for its last
    /// entry, so the batch of a partly applied entry fails as a whole.
    pub(super) fn fail_waiters(&mut self, replies: &mut Replies) {
        replies.fail_all(self.applier.take_waiter(), RequestDropReason::TimedOut);
        self.outcomes.abort(replies);
        replies.fail_all(self.compaction.take_waiters(), RequestDropReason::TimedOut);
        replies.fail_all(self.checkpoints.take_waiters(), RequestDropReason::TimedOut);
    }

    /// Fails the requests that wait for the state which a snapshot replaces.
    pub(super) fn into_handoff(mut self, replies: &mut Replies) -> StorageHandoff {
        self.fail_waiters(replies);
        StorageHandoff(self.compaction, self.space, self.checkpoints.erasure())
    }

    pub(super) fn inherit(&mut self, StorageHandoff(compaction, space, erasure): StorageHandoff) {
        self.compaction.inherit(compaction);
        self.space.inherit(space);
        self.checkpoints.inherit(&erasure);
    }

    pub(super) fn checkpoints(&self) -> &CheckpointScheduler {
        &self.checkpoints
    }

    pub(super) fn checkpoints_mut(&mut self) -> &mut CheckpointScheduler {
        &mut self.checkpoints
    }

    /// Handles a disk completion that is not the WAL's.
    pub(super) fn completed(&mut self, completion: DiskCompletion) -> Result<(), FatalError> {
        let token = completion.token;
        if self.checkpoints.owns(token) {
            self.checkpoints.completed(completion)?;
        } else if self.loader.owns(token) {
            self.loader.completed(completion);
        } else {
            unreachable!("completion for unknown I/O request {token}");
        }
        Ok(())
    }

    pub(super) fn compaction(&self) -> &Compaction {
        &self.compaction
    }

    pub(super) fn checkpoint_for(&mut self, waiter: Waiter) {
        self.checkpoints.request(waiter);
    }

    pub(super) fn defragment_for(&mut self, waiter: Waiter) {
        self.checkpoints.request_defragmentation(waiter);
    }

    pub(super) fn rewrite(&mut self, cx: &mut LogContext, corruption: RewritableCorruption) {
        self.rewrites
            .begin(corruption, cx.replica.wal(), self.checkpoints.store());
    }

    pub(super) fn track_snapshots(&mut self, cx: &LogContext, now: Duration) {
        self.checkpoints.track_snapshots(cx.replica.node_ref(), now);
    }

    /// Proposes an auto compaction, an early compaction and the end of a NOSPACE alarm, if they are due.
    pub(super) fn propose_due(
        &mut self,
        cx: &LogContext,
        health: &Health,
        proposals: &mut Proposals,
        is_established: bool,
        now: Duration,
    ) {
        let is_open = cx.state.standby().role().allows(Operation::Write);
        if let Some(compaction) = self.compaction.begin_if_due(&cx.state, is_established && is_open, now) {
            proposals.add_leader_only(compaction, now);
        }
        let is_following = !cx.is_replaying && cx.leader() != 0 && health.may(cx, Operation::Read);
        let has_alarm = cx.state.alarms().is_raised(AlarmType::Nospace);
        let revision = cx.state.readable().revision;
        self.space.history.observe(revision, is_following, has_alarm, now);
        let facts = admission::facts(cx, &self.checkpoints);
        if is_open
            && is_following
            && let Some(compaction) = self.space.compact_early(facts, is_established, now)
        {
            proposals.add_internal(compaction, now);
        }
        if let Some(disarmed) = self.space.disarm(cx.member_id(), &cx.state, &self.checkpoints, now) {
            proposals.add_internal(disarmed, now);
        }
    }

    /// Advances the rewrites, starts a checkpoint if one is due, and advances the running one by a step.
    pub(super) fn checkpoint<D: Disk>(
        &mut self,
        cx: &mut LogContext,
        health: &mut Health,
        disk: &mut D,
        background: &BackgroundBudget,
        now: Duration,
    ) -> Result<bool, FatalError> {
        assert!(!health.is_installing(), "the page file is being replaced");
        let applied_index = cx.state.applied_index();
        let replica = &mut cx.replica;
        let checkpoints = &mut self.checkpoints;
        let is_commit_needed = self
            .rewrites
            .advance(disk, replica, checkpoints, applied_index, &mut cx.counters, now);
        self.resize_caches(cx, now);
        self.space.update(cx.replica.wal(), &self.checkpoints, now);
        // A full disk may show first in the WAL or in the page file, and checkpoints free space in both.
        let is_disk_full = self.space.are_pages_full() || cx.replica.wal().no_space();
        let (is_near_quota, growth_max) = self.space.quota_pressure(&cx.state, &self.checkpoints);
        let facts = CheckpointFacts {
            is_disk_full,
            is_space_short: is_disk_full || is_near_quota || cx.state.alarms().is_raised(AlarmType::Nospace),
            growth_max,
            short_compactions: self.space.history.short_compactions(),
            is_apply_idle: self.applier.is_idle(),
            is_replaying: cx.is_replaying,
            is_commit_needed,
            is_wal_waiting: cx.replica.wal().no_space(),
        };
        if self.checkpoints.is_defragmenting() {
            // Old views hold the pages that the defragmentation's next step waits for.
            cx.state.collect();
        }
        let checkpoints = &mut self.checkpoints;
        if let Some(reason) = checkpoints.cut_if_due(&mut cx.replica, &mut cx.state, facts, background, now) {
            cx.counters.checkpoints[reason as usize] += 1;
            cx.replica.pump(disk, now);
        }
        let durable = appends_before_checkpoint(&cx.replica, applied_index);
        let replica = &mut cx.replica;
        let state = &mut cx.state;
        let event = self.checkpoints.step(disk, durable, now, background)?;
        if self.checkpoints.store().is_committing() {
            // The commit would take a replaced view that nobody holds any more for a slow reader.
            state.collect();
        }
        match event {
            CheckpointEvent::None => return Ok(false),
            CheckpointEvent::Busy => {}
            CheckpointEvent::Committed(committed) => {
                cx.counters.commits.observe_time(committed.took);
                let views = facts.is_apply_idle.then_some(&mut cx.views);
                self.checkpoints.conclude(&committed, views, replica, state, now)?;
                for Waiter { core, token } in committed.waiters {
                    cx.replies.send(core, Reply::Checkpointed { token });
                }
            }
            CheckpointEvent::Defragmented(waiters, result) => {
                for Waiter { core, token } in waiters {
                    let result = result.clone();
                    cx.replies.send(core, Reply::Defragmented { token, result });
                }
            }
            CheckpointEvent::NoSpace(reason) => {
                self.space.on_checkpoint_no_space(reason);
                self.checkpoints.release_spare_wal(replica);
            }
            CheckpointEvent::Unreadable(error) => {
                tracing::warn!(%error, "failed to read a page for a database checkpoint; retrying");
                health.repair_mut().on_read_failed(cx, &error, now);
            }
            CheckpointEvent::Corrupt(description) => {
                health.repair_mut().on_damage(cx, Damage::Corrupt, &description, now)
            }
        }
        Ok(true)
    }

    /// Starts the final checkpoint of a shutdown.
    pub(super) fn cut_last_checkpoint(&mut self, cx: &mut LogContext) {
        self.checkpoints.cut_awaited(&mut cx.replica, &mut cx.state);
    }

    /// Removes a bounded number of compacted records. Returns true if more can be removed without waiting.
    pub(super) fn compact_some<D: Disk>(
        &mut self,
        cx: &mut LogContext,
        health: &mut Health,
        disk: &mut D,
        background: &BackgroundBudget,
        now: Duration,
    ) -> bool {
        let target = self.compaction.target(&cx.state, now);
        // Pruning copies keys, and the events of a mass deletion hold the old ones until their checkpoint. A
        // checkpoint that fails may need the compaction, though.
        let awaits_checkpoint = self.checkpoints.is_over_limit() && self.checkpoints.last_failure().is_none();
        let Some(target) = target.filter(|_| self.applier.is_idle() && !awaits_checkpoint) else {
            return false;
        };
        // Check the revisions pinned by replies before those of registered readers: a serve core may register as a
        // reader just before it drops a reply's compaction guard.
        if self.outcomes.lowest_hold().min(cx.views.lowest_reader()) < target {
            return false;
        }
        let state = &mut cx.state;
        let store = self.checkpoints.store();
        let loader = &mut self.loader;
        match self.compaction.step(disk, state, store, loader, &mut cx.counters, now) {
            CompactionStep::Idle => false,
            CompactionStep::More => {
                if !self.checkpoints.is_space_short() {
                    self.compaction.pace(&cx.state, background, now);
                }
                // Pruning copies index entries, and without writes nothing else would release the old ones.
                if cx.state.keys().has_much_garbage() {
                    self.publish(cx);
                }
                true
            }
            CompactionStep::Finished(summary, mut done) => {
                let sizes = space::sizes(&self.checkpoints);
                summary.log(cx.views.compaction_hash(summary.revision), sizes);
                self.publish(cx);
                self.outcomes
                    .send_outcomes(&mut done, Duration::ZERO, &cx.state, &mut cx.replies);
                true
            }
            CompactionStep::Corrupt(description) => {
                health.repair_mut().on_damage(cx, Damage::Corrupt, &description, now);
                false
            }
            CompactionStep::Unreadable(error) => {
                health.repair_mut().on_read_failed(cx, &error, now);
                false
            }
        }
    }

    /// Publishes a view of the current state, on top of the newest checkpoint, to the serve cores.
    pub(super) fn publish(&self, cx: &mut LogContext) {
        let root = self.checkpoints.store().root().clone();
        cx.views.publish(&mut cx.state, cx.replica.node_ref(), root);
    }

    /// Makes raft send a snapshot to the members that lack entry `index`, once a checkpoint has entry `needed_index`.
    pub(super) fn force_snapshot(&mut self, cx: &mut LogContext, index: u64, needed_index: u64) {
        if self.checkpoints.store().root().fields().applied_index >= needed_index {
            cx.replica.node().release_to(index);
        } else {
            self.checkpoints.request_checkpoint(&cx.state);
        }
    }

    /// Gives the transport the newest checkpoint, and requests another if the newest lacks the applied entry `index`.
    pub(super) fn report_checkpoint(&mut self, cx: &mut LogContext, health: &Health, index: u64) {
        let store = self.checkpoints.store();
        let applied_index = cx.state.applied_index();
        let root = store.root().clone();
        let format = store.format();
        let is_corrupt = health.is_corrupt(cx);
        let is_source = health.may(
            cx,
            if cx.replica.node_ref().is_leader() {
                Operation::LeaderSnapshot
            } else {
                Operation::SendSnapshot
            },
        );
        // An older release repairs itself with any peer's snapshot, so a member whose data is in doubt withholds its
        // own. A leader may have offered its snapshot already, and withholds it only if a quorum has another hash.
        let divergence = health.repair().divergence();
        let id = cx.member_id();
        let is_trusted = !divergence.is_raised
            || divergence.hashes().confirm(id)
            || cx.replica.node_ref().is_leader() && !divergence.is_outvoted();
        let is_source = is_source && is_trusted;
        let is_missing = root.fields().applied_index < index && index <= applied_index;
        if is_source && is_missing && !self.checkpoints.is_active() {
            self.checkpoints.request_checkpoint(&cx.state);
        }
        cx.outgoing.report_checkpoint(CheckpointReport {
            is_corrupt,
            applied_index,
            checkpoint: is_source.then_some(StoredCheckpoint { root, format }),
        });
    }

    /// Whether this member is to work ahead of a WAL write that has taken a tick (safety rule 35). The member stops
    /// doing so at a memory limit. It also stops on a full disk, where apply would not pause for checkpoints, and where
    /// the WAL may need a checkpoint to continue.
    pub(super) fn should_bypass_stalled_wal(&self, cx: &LogContext, now: Duration) -> bool {
        let is_full = self.checkpoints.is_out_of_space() || cx.replica.wal_ref().no_space();
        // No write is in flight while the WAL switches to its next segment.
        let waited = cx.replica.writing_for(now).max(cx.replica.stalled_for(now));
        if waited < cx.ticker.interval() || is_full {
            return false;
        }
        let (entries, bytes) = cx.replica.node_ref().unpersisted_entries();
        entries <= STALLED_WAL_ENTRIES_MAX && bytes <= self.checkpoints.memory().unapplied_max()
    }

    #[cfg(test)]
    pub(super) fn loader(&self) -> &ApplyPageLoader {
        &self.loader
    }
}
