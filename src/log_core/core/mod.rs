//! The main loop of the log core: it makes proposals durable, applies them, publishes views and replies.
//!
//! Sans-IO: `handle` takes a request, `iterate` runs one loop iteration, `completed` takes a disk completion, and
//! `deadline` returns the next timer. `server` drives the loop on a real disk, and the simulation on a simulated one.
//! The loop never blocks, so a slow disk, a large entry or a checkpoint does not delay other work.
//!
//! This folder decides only in which order the groups `health`, `storage`, `requests` and `membership` run. This file
//! has the loop iteration, `inbox` dispatches the input, and `batch` applies entries. `shutdown` ends the loop, and
//! `handoff` passes its requests to the next log core after a snapshot. The other files report on the groups, or let
//! callers reach one of their parts.

mod batch;
mod checkpoints;
mod facade;
mod handoff;
mod inbox;
mod memory;
mod reports;
mod shutdown;
#[cfg(test)]
mod tests;

use super::apply::loader::ApplyPageLoader;
use super::context::LogContext;
use super::counters::LogCoreCounters;
use super::health::Health;
use super::mailbox::messages::{Reply, RequestDropReason};
use super::mailbox::replies::Replies;
use super::membership::Membership;
use super::replication::outgoing::PeerTransportCommands;
use super::replication::ticker::RaftTickSchedule;
use super::requests::Requests;
use super::space;
use super::storage::Storage;
use super::storage::views::ViewPublisher;
use crate::consensus::node::Node;
use crate::consensus::replica::{Identity, Replica};
use crate::limits::SNAPSHOT_ACCEPT_TIMEOUT;
use crate::lineage::{self, keeper::LineageKeeper};
use crate::peer_protocol::messages::TransportCommand;
use crate::write_time::WriteTimeMeter;
use reports::ScrapedUsage;
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{Disk, DiskCompletion};
use ringd_state_machine::mvcc::readers::ActiveReadRevisions;
use ringd_state_machine::state::State;
use ringd_state_machine::state_table::{MemberStates, Operation};
use ringd_storage::pages::PageStore;
use std::time::Duration;

pub use super::checkpoint::{CheckpointJob, CheckpointJobResult, CheckpointPace};
pub use super::fatal::{FatalError, RepairRestart};
pub use super::options::Options;
pub use handoff::PostSnapshotState;

/// The single writer: it drives raft and the WAL, applies committed entries and writes checkpoints.
pub struct LogCore {
    cx: LogContext,
    health: Health,
    storage: Storage,
    requests: Requests,
    membership: Membership,
    scraped_quotas: ScrapedUsage,
    write_time: WriteTimeMeter,
    startup_bytes: usize,
}

impl LogCore {
    /// Assembles the log core from recovered state.
    pub(super) fn new(
        options: Options,
        replica: Replica,
        mut state: State,
        lineage: LineageKeeper,
        store: PageStore,
        loader: ApplyPageLoader,
        readers: ActiveReadRevisions,
    ) -> LogCore {
        let member_id = replica.identity().member_id;
        let startup_bytes = space::index_bytes(&state) + replica.recovery_bytes();
        state.accounts_mut().set_simple_token_ttl(options.simple_token_ttl);
        if let Some(revision) = state.compaction_target() {
            tracing::info!("scheduled-compact-revision" = revision, "resume scheduled compaction");
        }
        LogCore {
            health: Health::new(&options, replica.node_ref()),
            storage: Storage::new(&options, &state, replica.node_ref().last_index(), store, loader),
            requests: Requests::new(&options, member_id, state.applied_index()),
            membership: Membership::new(&options, member_id),
            cx: LogContext {
                ticker: RaftTickSchedule::new(options.tick),
                replica,
                state,
                lineage,
                is_replaying: false,
                views: ViewPublisher::new(readers),
                replies: Replies::default(),
                outgoing: PeerTransportCommands::new(options.tick),
                counters: LogCoreCounters::default(),
            },
            scraped_quotas: ScrapedUsage::default(),
            write_time: WriteTimeMeter::default(),
            startup_bytes,
        }
    }

    /// Tells the transport the current member list, and this member's standing.
    pub(super) fn update_peers(&mut self) {
        self.cx.update_peers();
        self.cx.publish_standing();
    }

    /// Runs one loop iteration during startup, when a failing checkpoint does not block the WAL replay.
    pub(super) fn startup_iteration<D: Disk>(&mut self, disk: &mut D, now: Duration) -> Result<bool, FatalError> {
        self.cx.is_replaying = true;
        let busy = self.iterate(disk, now);
        self.cx.is_replaying = false;
        self.startup_bytes = self.startup_bytes.max(self.memory().total());
        busy
    }

    /// Runs one loop iteration. Returns true if more work is ready.
    pub fn iterate<D: Disk>(&mut self, disk: &mut D, now: Duration) -> Result<bool, FatalError> {
        self.health.check(&mut self.cx, now)?;
        if self.health.is_installing() {
            // No part may touch the state that is being replaced.
            self.publish_states();
            return Ok(false);
        }
        self.tick(now);
        let is_established = self.membership.leadership().is_established_leader();
        if self.may(Operation::Maintain) {
            let awaits_lineage = self.membership.found_lineage(&mut self.cx, &mut self.requests, now);
            self.requests
                .propose_maintenance(&mut self.cx, &mut self.health, &mut self.storage, is_established, now);
            if !awaits_lineage {
                self.requests.propose_startup(&self.cx, is_established, now);
            }
        }
        self.drive_raft(disk, now);
        let applying = self.apply_some(disk, now)?;
        self.requests
            .release_writes(&mut self.cx, &self.health, &mut self.storage, now);
        // Send the messages for what apply has proposed or committed, and take the reads that raft has confirmed.
        self.drive_raft(disk, now);
        self.cx.lineage.store(disk, now);
        self.health.repair_mut().screen_snapshots(&mut self.cx, now);
        let states = self.states();
        let background = self.requests.writes().background();
        let cx = &mut self.cx;
        let health = &mut self.health;
        let storage = &mut self.storage;
        let checkpointing =
            states.allows(Operation::Checkpoint) && storage.checkpoint(cx, health, disk, background, now)?;
        let compacting = states.allows(Operation::Compact) && storage.compact_some(cx, health, disk, background, now);
        assert!(
            self.cx.views.index() <= self.cx.state.applied_index()
                && self.cx.state.applied_index() <= self.cx.replica.node_ref().commit_index(),
            "safety rule 17: a view may show only applied entries, and apply only committed ones"
        );
        self.cx.views.announce(&self.cx.state, &mut self.cx.replies);
        self.membership.publish_raft_status(&self.cx, now);
        self.publish_states();
        self.requests.complete_reads(&mut self.cx, is_established, now);
        Ok(applying || checkpointing || compacting)
    }

    /// Handles a disk completion.
    pub fn completed(&mut self, completion: DiskCompletion) -> Result<(), FatalError> {
        if self.cx.replica.owns(completion.token) {
            return Ok(self.cx.replica.completed(completion.token, completion.result)?);
        }
        if completion.token == lineage::file::TOKEN {
            self.cx.lineage.completed(completion.result, self.cx.ticker.next());
            return Ok(());
        }
        self.storage.completed(completion)
    }

    fn tick(&mut self, now: Duration) {
        let cx = &mut self.cx;
        if cx.ticker.next() <= now {
            let timeout_reason = self.membership.timeout_reason(cx, now);
            self.requests.tick(cx, timeout_reason, now);
            self.requests.protect_leases(cx, self.membership.leadership(), now);
            self.membership.tick(cx, &self.health, &mut self.requests, now);
            self.storage.track_snapshots(cx, now);
            self.storage.sample_stall(cx, &self.health, now);
            self.membership
                .update_impairment(cx, &mut self.health, &mut self.storage, now);
            self.membership
                .transfer_if_unfit(cx, &self.health, &mut self.storage, now);
            self.membership
                .resume_paused(cx, &mut self.storage, &mut self.requests, now);
            if self.health.poll_repair(cx, self.requests.pending(), now) {
                // Nothing is applied until the repair ends, so these clients are better off at another member.
                self.requests.fail_writes_and_reads(cx, RequestDropReason::TimedOut);
                self.requests.fail_changes(cx, RequestDropReason::TimedOut);
                self.storage.fail_waiters(&mut cx.replies);
            }
            self.health
                .repair_mut()
                .poll_divergence(cx, self.membership.connected(), now);
            self.membership
                .poll_autopilot(cx, &self.health, &mut self.requests, now);
            self.membership.report_if_asked(cx, &self.health);
            cx.lineage.tick(&mut cx.outgoing, now);
            cx.publish_standing();
        }
        while cx.ticker.try_tick(now) {
            if self.health.may(cx, Operation::Raft) {
                cx.replica.node().tick();
                self.requests.check_contact(cx, None, now);
            }
            // Reclaim old views and index nodes even while nothing is written.
            cx.state.collect();
        }
        self.membership.update_leadership(cx, now);
    }

    /// Submits queued proposals and ReadIndex requests to raft, drives the WAL, and queues raft's outgoing messages.
    fn drive_raft<D: Disk>(&mut self, disk: &mut D, now: Duration) {
        let cx = &mut self.cx;
        let features = self.membership.features();
        let usable = features.usable(cx.state.members());
        let uses_deltas = self.storage.may_make_deltas(cx, &self.health, usable);
        let status = self.membership.leadership().raft_status();
        // Only a change is stored, since every serve core reads this cache line.
        if status.uses_deltas() != uses_deltas {
            status.set_uses_deltas(uses_deltas);
        }
        self.requests.submit(cx, features, usable, uses_deltas, now);
        cx.replica.pump(disk, now);
        self.requests.pace(cx, now);
        let is_stalled = self.storage.should_bypass_stalled_wal(cx, now);
        cx.replica.node().set_disk_stalled(is_stalled);
        self.membership.send_messages(cx, &mut self.storage, disk, now);
    }

    /// Tells the serve cores the member's states.
    fn publish_states(&mut self) {
        let published = self.cx.views.index();
        let has_joined = || self.requests.reads().has_caught_up(published) && self.requests.is_published(&self.cx);
        self.health.update_readiness(&self.cx, has_joined);
        let states = self.states();
        if self.raft_status().states() != states {
            self.raft_status().set_states(states);
            self.cx.views.wake_all(&mut self.cx.replies);
        }
    }

    /// Whether `iterate` has work, given that every event since its last call concerned only raft. A leader has none
    /// after a follower has acknowledged entries that were committed already, or while the pacer holds a round back.
    pub fn has_work_after_raft_input(&self, now: Duration) -> bool {
        let node = self.cx.replica.node_ref();
        !node.is_leader() || node.has_batch() || node.has_messages() || self.deadline() <= now
    }

    /// When `iterate` must run next if no input arrives.
    pub fn deadline(&self) -> Duration {
        self.deadline_with_tick_at(self.cx.ticker.next())
    }

    /// Like [`Self::deadline`], but a follower's tick may wait for the wakeup of the next heartbeat. If the tick has
    /// waited, call `iterate` before passing on that heartbeat, or the tick would shorten the election timeout.
    pub fn latest_deadline(&self) -> Duration {
        let mut tick = self.cx.ticker.next();
        if self.cx.replica.node_ref().has_just_heard_leader() {
            tick += self.cx.ticker.interval();
        }
        self.deadline_with_tick_at(tick)
    }

    fn deadline_with_tick_at(&self, tick: Duration) -> Duration {
        if self.health.is_installing() {
            // The peer transport wakes this thread when the snapshot installation advances.
            return self.cx.ticker.next() + SNAPSHOT_ACCEPT_TIMEOUT;
        }
        // Expired leases can't be revoked while a ReadIndex round is in flight, or during shutdown.
        let states = self.states();
        let is_maintained = states.allows(Operation::Maintain);
        let is_established = self.membership.leadership().is_established_leader();
        let may_expire = is_established && is_maintained && !self.requests.reads().is_in_flight();
        let lease = self.cx.state.lessor().next_expiry().filter(|_| may_expire);
        let lease = lease.map(|at| at.max(self.requests.revocations_resume_at()));
        let compaction = self.storage.compaction().deadline();
        [
            lease,
            self.cx.replica.wal_deadline(),
            compaction.filter(|_| states.allows(Operation::Compact)),
            (self.storage.checkpoints().deadline()).filter(|_| states.allows(Operation::Checkpoint)),
            self.requests.reads().deadline(),
            self.requests.writes().deadline(),
            self.requests.next_round(&self.cx),
            self.membership.leadership().deadline(),
            self.membership.leader_loss().deadline(),
        ]
        .into_iter()
        .flatten()
        .fold(tick, Duration::min)
    }

    /// Drains the queued replies, each with the index of the thread that sent the request.
    pub fn take_replies(&mut self) -> std::vec::Drain<'_, (usize, Reply)> {
        self.requests.complete_writes(&mut self.cx);
        self.cx.replies.take()
    }

    /// Drains the queued commands for the peer transport.
    pub fn take_to_peers(&mut self) -> std::vec::Drain<'_, TransportCommand> {
        self.cx.outgoing.take()
    }

    /// Reports to raft that a message to `id` was dropped before it was sent.
    pub fn unreachable(&mut self, id: u64) {
        self.cx.replica.node().unreachable(id);
    }
}

/// Accessors for the log core's components and status.
impl LogCore {
    /// The states that hold now.
    pub fn states(&self) -> MemberStates {
        self.raft_status().with_imposed(self.health.states(&self.cx))
    }

    fn may(&self, operation: Operation) -> bool {
        self.states().allows(operation)
    }

    /// Whether this member serves clients; etcd calls this ready.
    pub fn is_ready(&self) -> bool {
        self.may(Operation::Read)
    }

    /// The state machine, for setting up readers and for tests.
    pub fn state(&self) -> &State {
        &self.cx.state
    }

    /// Makes the WAL write its batches from `buffer`.
    pub fn set_wal_buffer(&mut self, buffer: AlignedBuffer) {
        self.cx.replica.wal().set_batch_buffer(buffer);
    }

    /// The raft node.
    pub fn node(&mut self) -> &mut Node {
        self.cx.replica.node()
    }

    /// The cluster and member IDs.
    pub fn identity(&self) -> Identity {
        self.cx.replica.identity()
    }

    /// Whether this member is the leader.
    pub fn is_leader(&mut self) -> bool {
        self.cx.replica.node().is_leader()
    }

    /// The leader's ID; 0 if unknown.
    pub fn leader(&mut self) -> u64 {
        self.cx.replica.node().leader()
    }

    /// The last index of this member's raft log.
    pub fn last_index(&mut self) -> u64 {
        self.cx.replica.node().last_index()
    }

    /// The peak of accounted memory during startup, in bytes.
    pub fn startup_bytes(&self) -> usize {
        self.startup_bytes
    }

    /// Bytes written to the WAL since the process started.
    pub fn log_bytes(&mut self) -> u64 {
        self.cx.counters.log_bytes + self.cx.replica.wal().written_bytes()
    }

    /// The corrupt WAL segments that were retired, and how often the only one was recycled.
    pub fn segments_retired_and_recycled(&self) -> (u64, u64) {
        (self.cx.counters.segments_retired, self.cx.counters.segments_recycled)
    }

    /// Entries read back from the WAL for lagging followers.
    pub fn entries_read_back(&self) -> u64 {
        self.cx.replica.entries_read_back()
    }

    /// Whether every committed entry is applied.
    pub(super) fn is_up_to_date(&self) -> bool {
        self.storage.is_up_to_date(&self.cx)
    }

    /// Sets raft's randomized election timeout.
    #[cfg(test)]
    fn set_election_timeout(&mut self, ticks: usize) {
        self.cx.replica.node().set_election_timeout(ticks);
    }

    /// Derives the election timeouts of this and every later term from `seed`, for simulations.
    pub fn seed_election_timeouts(&mut self, seed: u64) {
        self.cx.replica.node().seed_election_timeouts(seed);
    }
}
