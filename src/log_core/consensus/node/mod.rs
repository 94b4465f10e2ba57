//! The raft node: raft-rs's `RawNode` behind a small sans-IO interface.
//!
//! Inputs are proposals, peer messages, ticks and notices that a batch is persisted. Outputs are batches to persist,
//! messages, entries to apply and read indexes. The node has no disk, clock or randomness of its own. It guarantees:
//!
//! * An entry is returned for apply only once it is committed, and persisted locally unless the disk is stalled.
//! * Proposals that raft drops are reported immediately.
//! * Batches are acknowledged to raft only by `persisted`, in order.
//! * A message that implies durable state is released only once that state is persisted.
//!
//! raft-rs can batch entries into an append message that they are not contiguous with. etcd's raft panics on such a
//! message, so ringd corrects it before sending.

mod catch_up;
mod conf_changes;
mod elections;
mod lost_log;
mod quiet;
mod reads;
mod resends;
mod rounds;
mod slow_votes;
mod stalled_disk;
pub(crate) mod status;
#[cfg(test)]
mod tests;
mod warnings;

use super::position::EntryIndexAndTerm;
use super::storage::{LogStorage, RetainedEntries};
use crate::limits::{
    RAFT_INFLIGHT_BYTES_MAX, RAFT_INFLIGHT_MESSAGES_MAX, RAFT_INFLIGHT_UNCOMMITTED_BYTES_MAX, RAFT_MESSAGE_BYTES_MAX,
};
use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Message, MessageType};
use raft::{Config, ProgressState, RawNode, SnapshotStatus, StateRole};
use ringd_injected_bugs::is_injected;
use rounds::Rounds;
use slow_votes::VoteGrace;
use std::collections::VecDeque;
use warnings::RaftWarnings;

/// The quorum size for `voters` voters.
pub fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Whether `voters` can elect a leader without member `id`.
pub(crate) fn has_quorum_without(voters: &[u64], id: u64) -> bool {
    voters.iter().filter(|voter| **voter != id).count() >= quorum(voters.len())
}

/// The state that must be persisted before raft can advance.
#[derive(Debug, Default)]
pub(crate) struct ReadyBatch {
    /// Entries to append to the log.
    pub entries: Vec<Entry>,
    /// The hard state, when it changed.
    pub hard_state: Option<HardState>,
    /// Whether the batch must be durable before `persisted` is called; a new commit index alone need not be.
    pub must_sync: bool,
}

/// Timing and identity of a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    /// This member's id, not 0.
    pub id: u64,
    /// Ticks without a leader before an election.
    pub election_ticks: usize,
    /// Ticks between heartbeats.
    pub heartbeat_ticks: usize,
    /// Index of the last entry the state machine holds.
    pub applied: u64,
    /// Whether to use raft's pre-vote phase.
    pub pre_vote: bool,
}

/// The outcome of a batch of proposals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposeOutcome {
    /// Appended to this leader's log; holds the position of the first of the consecutive entries.
    Appended(EntryIndexAndTerm),
    /// Forwarded to the leader in a message that may be lost.
    Forwarded,
    /// Dropped, because there is no leader or a leadership transfer is in progress.
    Dropped,
}

/// A confirmed ReadIndex: reads that arrived before the request was made may use any state that contains `index`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadIndex {
    /// The context that identifies the ReadIndex request.
    pub context: Bytes,
    /// The commit index at the time of the ReadIndex request.
    pub index: u64,
}

/// A batch that was returned by `next_batch` and is not persisted yet.
struct UnpersistedReady {
    /// The number of the batch's raft-rs `Ready`.
    number: u64,
    /// Whether the batch has entries; the member must not campaign until they are persisted (safety rule 17).
    has_entries: bool,
    /// Messages to send once the batch is persisted.
    messages: Vec<Message>,
}

/// One member of the raft group.
pub struct Node {
    raw: RawNode<LogStorage>,
    warnings: RaftWarnings,
    /// The `Ready` batches that are not persisted yet, oldest first.
    unpersisted: VecDeque<UnpersistedReady>,
    /// Committed entries that `next_committed` has not returned yet.
    committed: VecDeque<Entry>,
    /// The index of the last entry that was added to `committed`.
    last_committed: u64,
    /// The applied index. The one that raft knows stays at or below the persisted index.
    applied: u64,
    /// Messages that are ready to send.
    outgoing: Vec<Message>,
    read_indexes: Vec<ReadIndex>,
    /// How many ReadIndex requests of peers this member has passed to raft as the leader.
    queued_peer_reads: u64,
    /// On a leader: forwarded membership changes that wait for the pending one to be applied.
    deferred_changes: VecDeque<Message>,
    /// Term and vote as of the last batch that `next_batch` returned.
    voted: (u64, u64),
    /// The number of the last `Ready` that changed the term or the vote.
    voted_in: u64,
    vote_grace: VoteGrace,
    rounds: Rounds,
    /// The followers that were sent an empty append in place of entries since the last tick.
    asked_in_tick: Vec<u64>,
    /// Whether the cluster feature `failover` is in use.
    uses_failover: bool,
    /// Whether this member works ahead of its WAL (safety rule 35).
    is_disk_stalled: bool,
    /// The receiver, term and index of the last acknowledgement that waits for the WAL, until a receipt is sent for it.
    held_acknowledgement: Option<(u64, u64, u64)>,
    /// The term and index of the last acknowledgement that raft has made.
    acknowledged: (u64, u64),
    /// A `MsgTimeoutNow` that raft refused because a membership change was not applied, and the last index at that
    /// time.
    refused_transfer: Option<(Message, u64)>,
    election_ticks: usize,
    /// The members that are passed over when a leader chooses its successor.
    unfit: Vec<u64>,
    /// If this member leaves elections to the others: the ticks by which it has postponed its campaign.
    reluctance: Option<usize>,
    /// The last term of which this member may have lost entries.
    lost_term: Option<u64>,
    /// The seed for election timeouts in a simulation.
    timeout_seed: Option<u64>,
}

impl Node {
    /// Creates a raft node that resumes from the log and hard state in `storage`.
    pub(super) fn new(options: Options, mut storage: LogStorage) -> Result<Node, raft::Error> {
        storage.applied(options.applied);
        let config = Config {
            id: options.id,
            election_tick: options.election_ticks,
            heartbeat_tick: options.heartbeat_ticks,
            applied: options.applied,
            max_size_per_msg: RAFT_MESSAGE_BYTES_MAX,
            max_inflight_msgs: RAFT_INFLIGHT_MESSAGES_MAX,
            max_uncommitted_size: crate::limits::RAFT_UNCOMMITTED_BYTES_MAX,
            max_committed_size_per_ready: crate::limits::RAFT_COMMITTED_BYTES_PER_READY_MAX,
            check_quorum: true,
            pre_vote: options.pre_vote,
            batch_append: true,
            ..Config::default()
        };
        let warnings = RaftWarnings::default();
        let raw = RawNode::new(&config, storage, &warnings.logger())?;
        let voted = (raw.raft.term, raw.raft.vote);
        Ok(Node {
            raw,
            warnings,
            unpersisted: VecDeque::new(),
            committed: VecDeque::new(),
            last_committed: options.applied,
            applied: options.applied,
            outgoing: Vec::new(),
            read_indexes: Vec::new(),
            queued_peer_reads: 0,
            deferred_changes: VecDeque::new(),
            voted,
            voted_in: 0,
            vote_grace: VoteGrace::default(),
            rounds: Rounds::default(),
            asked_in_tick: Vec::new(),
            uses_failover: false,
            is_disk_stalled: false,
            held_acknowledgement: None,
            acknowledged: (0, 0),
            refused_transfer: None,
            election_ticks: options.election_ticks,
            unfit: Vec::new(),
            reluctance: None,
            lost_term: None,
            timeout_seed: None,
        })
    }

    /// Starts an election now, so that a sole voter need not wait for its timeout.
    pub(crate) fn campaign(&mut self) -> Result<(), raft::Error> {
        let result = self.raw.campaign();
        self.reset_election_timeout();
        result
    }

    /// Advances raft's clock by one tick. A follower's clock stops just short of an election while entries are
    /// unpersisted: otherwise a sole voter would lead with a log that is not durable yet (safety rule 17).
    pub(crate) fn tick(&mut self) {
        self.warnings.tick();
        self.asked_in_tick.clear();
        let raft = &self.raw.raft;
        let would_campaign =
            raft.state != StateRole::Leader && raft.election_elapsed + 1 >= raft.randomized_election_timeout();
        if self.waits_for_votes(would_campaign)
            || self.postpones_campaign(would_campaign)
            || would_campaign && !self.is_log_complete()
        {
            return;
        }
        let successor = self.successor();
        self.raw.tick();
        if let Some(id) = successor.filter(|_| !self.is_leader()) {
            self.send_timeout_now(id);
        }
        self.reset_election_timeout();
    }

    /// Sets the members that get the leadership only if no other can.
    pub(crate) fn set_unfit(&mut self, ids: impl Iterator<Item = u64>) {
        self.unfit.clear();
        self.unfit.extend(ids);
    }

    /// Whether nothing is known against member `id` as the next leader.
    pub(crate) fn is_fit(&self, id: u64) -> bool {
        !self.unfit.contains(&id)
    }

    /// On a leader: the other voter with the highest match index, since a shorter log could lose the election. A fit
    /// one wins a tie.
    fn successor(&self) -> Option<u64> {
        let voters = self.conf_state().voters.iter().filter(|id| **id != self.id());
        let known = voters.filter_map(|id| Some((self.progress(*id)?.0, *id)));
        known
            .max_by_key(|(matched, id)| (*matched, self.is_fit(*id), *id))
            .map(|(_, id)| id)
    }

    /// Tells member `id` to campaign, after CheckQuorum made this leader step down. Followers that could still receive
    /// this leader's heartbeats would otherwise wait a full election timeout.
    fn send_timeout_now(&mut self, id: u64) {
        let mut message = Message {
            from: self.id(),
            to: id,
            term: self.term(),
            ..Default::default()
        };
        message.set_msg_type(MessageType::MsgTimeoutNow);
        self.outgoing.push(message);
    }

    /// Fast-forwards a follower's clock, so that the first election after startup does not take a full timeout. Does
    /// nothing on a leader.
    pub(crate) fn advance_ticks(&mut self, ticks: usize) {
        for _ in 0..ticks {
            let raft = &self.raw.raft;
            if raft.state == StateRole::Leader || raft.election_elapsed + 1 >= raft.randomized_election_timeout() {
                return;
            }
            self.raw.tick();
        }
    }

    /// Resumes following `leader`, which this member knew in this term before it restarted from a snapshot.
    pub(crate) fn follow(&mut self, leader: u64, term: u64) {
        if leader != 0 && leader != self.id() && term == self.term() && self.role() == StateRole::Follower {
            self.raw.raft.become_follower(term, leader);
            self.reset_election_timeout();
        }
    }

    fn is_log_complete(&self) -> bool {
        !self.has_unpersisted_entries() && self.lost_term().is_none()
    }

    fn has_unpersisted_entries(&self) -> bool {
        self.unpersisted.iter().any(|batch| batch.has_entries) || !self.raw.raft.raft_log.unstable_entries().is_empty()
    }

    /// Steps raft with a peer's message. The caller must have validated it.
    pub(crate) fn step(&mut self, message: Message) {
        if message.get_msg_type() == MessageType::MsgAppendResponse {
            self.limit_inflight(message.from, if message.reject { 0 } else { message.index });
        }
        if self.must_defer(&message) {
            self.deferred_changes.push_back(message);
            return;
        }
        match message.get_msg_type() {
            MessageType::MsgAppend => self.step_append(message),
            MessageType::MsgTimeoutNow => self.step_timeout_now(message),
            MessageType::MsgRequestPreVote if self.uses_failover => self.step_pre_vote(message),
            MessageType::MsgRequestVote => self.step_vote(message),
            _ if stalled_disk::is_receipt(&message) => self.on_receipt(message),
            MessageType::MsgReadIndex if self.is_leader() => self.step_read_request(message),
            MessageType::MsgHeartbeatResponse if !message.context.is_empty() => self.step_read_acknowledgement(message),
            MessageType::MsgHeartbeatResponse => self.step_heartbeat_response(message),
            MessageType::MsgAppendResponse => self.step_append_response(message),
            _ => self.step_raft(message),
        }
        self.reset_election_timeout();
    }

    /// Passes a message to raft-rs unchanged. An error only means that raft has ignored the message, as that of a
    /// removed member or a proposal without a leader. The sender detects that by itself, so it is not logged.
    fn step_raft(&mut self, message: Message) {
        let _ = self.raw.step(message);
    }

    /// Sets whether the cluster feature `failover` is in use.
    pub(crate) fn set_uses_failover(&mut self, uses_failover: bool) {
        self.uses_failover = uses_failover;
    }

    /// Bounds the bytes in flight to a follower, since each of its responses triggers as many appends as allowed. raft
    /// counts messages, so an up-to-date follower gets many small ones and a lagging one few of maximum size.
    fn limit_inflight(&mut self, id: u64, acknowledged: u64) {
        let Some(progress) = self.raw.raft.prs().get(id) else {
            return;
        };
        let store = self.raw.store();
        let matched = progress.matched.max(acknowledged);
        let bytes_max = if matched >= self.raw.raft.raft_log.committed {
            RAFT_INFLIGHT_UNCOMMITTED_BYTES_MAX
        } else {
            RAFT_INFLIGHT_BYTES_MAX
        };
        let messages = if store.is_on_disk_only(matched) || store.bytes_after(matched) > bytes_max {
            bytes_max / RAFT_MESSAGE_BYTES_MAX as usize
        } else {
            RAFT_INFLIGHT_MESSAGES_MAX
        };
        self.raw.raft.adjust_max_inflight_msgs(id, messages);
    }

    /// Proposes payloads in order, as one message.
    pub(crate) fn propose(&mut self, payloads: impl IntoIterator<Item = Bytes>) -> ProposeOutcome {
        let entries = payloads.into_iter().map(|data| Entry {
            data,
            ..Default::default()
        });
        let entries: Vec<Entry> = entries.collect();
        assert!(!entries.is_empty());
        self.propose_entries(entries)
    }

    /// Proposes a membership change, encoded as in raftpb, in a message of its own (safety rule 16).
    pub(crate) fn propose_conf_change(&mut self, change: Bytes) -> ProposeOutcome {
        self.propose_entries(vec![Entry {
            entry_type: EntryType::EntryConfChange as i32,
            data: change,
            ..Default::default()
        }])
    }

    /// On a follower that knows the leader: forwards conditional proposals of one type, as one message.
    pub(crate) fn forward_conditional(
        &mut self,
        kind: EntryType,
        payloads: impl IntoIterator<Item = Bytes>,
        based_on: u64,
    ) -> ProposeOutcome {
        let entries = payloads.into_iter().map(|data| Entry {
            entry_type: kind as i32,
            data,
            ..Default::default()
        });
        self.send(Message {
            msg_type: MessageType::MsgPropose as i32,
            from: self.id(),
            to: self.leader(),
            commit: based_on,
            entries: entries.collect(),
            ..Default::default()
        });
        ProposeOutcome::Forwarded
    }

    fn propose_entries(&mut self, entries: Vec<Entry>) -> ProposeOutcome {
        let first = self.raw.raft.raft_log.last_index() + 1;
        let mut message = Message {
            from: self.raw.raft.id,
            entries,
            ..Default::default()
        };
        message.set_msg_type(MessageType::MsgPropose);
        if self.raw.step(message).is_err() {
            return ProposeOutcome::Dropped;
        }
        if !self.is_leader() {
            return ProposeOutcome::Forwarded;
        }
        ProposeOutcome::Appended(EntryIndexAndTerm {
            index: first,
            term: self.term(),
        })
    }

    /// On a leader: appends the proposals that a peer has forwarded. Returns false if raft has dropped them.
    pub(crate) fn append_forwarded(&mut self, message: Message) -> bool {
        self.raw.step(message).is_ok()
    }

    /// Sends a message that raft need not know of, and that depends on no durable state.
    pub(crate) fn send(&mut self, message: Message) {
        self.outgoing.push(message);
    }

    /// The read indexes confirmed since the last call.
    pub(crate) fn take_read_indexes(&mut self) -> Vec<ReadIndex> {
        std::mem::take(&mut self.read_indexes)
    }

    /// Asks the leader, which may be this member, to transfer leadership to `id`.
    pub(crate) fn transfer_leader(&mut self, id: u64) {
        self.raw.transfer_leader(id);
    }

    /// The target of the leadership transfer in progress.
    pub fn transferee(&self) -> Option<u64> {
        self.raw.raft.lead_transferee
    }

    /// Reports that a message to `id` could not be sent.
    pub(crate) fn unreachable(&mut self, id: u64) {
        self.raw.report_unreachable(id);
    }

    /// Reports to raft whether member `id` received the snapshot that was sent to it.
    pub(crate) fn snapshot_sent(&mut self, id: u64, received: bool) {
        let status = if received {
            SnapshotStatus::Finish
        } else {
            SnapshotStatus::Failure
        };
        self.raw.report_snapshot(id, status);
    }

    /// On a leader: (member ID, snapshot index) of each snapshot in flight.
    pub(crate) fn snapshots_in_flight(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let progress = self.raw.raft.prs().iter().filter(|_| self.is_leader());
        let in_flight = progress.filter(|(_, progress)| progress.state == ProgressState::Snapshot);
        in_flight.map(|(id, progress)| (*id, progress.pending_snapshot))
    }

    /// Whether raft has state to persist or messages to send.
    pub fn has_batch(&self) -> bool {
        self.raw.has_ready() && !self.holds_round()
    }

    /// Whether [`Self::take_messages`] would return any.
    pub(crate) fn has_messages(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// The next batch to persist. Call until `None`; the batches must be persisted in this order, and `persisted`
    /// called for each.
    pub(super) fn next_batch(&mut self) -> Option<ReadyBatch> {
        if !self.has_batch() {
            return None;
        }
        let mut ready = self.raw.ready();
        let must_sync = ready.must_sync();
        let entries = ready.take_entries();
        self.rounds.record(entries.len());
        let hard_state = ready.hs().cloned();
        self.queue_committed(ready.take_committed_entries());
        let confirmed = ready.take_read_states().into_iter();
        self.read_indexes.extend(confirmed.map(|state| ReadIndex {
            context: state.request_ctx.into(),
            index: state.index,
        }));
        assert!(ready.snapshot().is_empty(), "snapshots are installed outside raft");
        let storage = self.raw.mut_store();
        storage.append(entries.iter().cloned());
        if let Some(hard_state) = &hard_state {
            storage.set_hard_state(hard_state.clone());
        }
        let voted = (self.raw.raft.term, self.raw.raft.vote);
        if std::mem::replace(&mut self.voted, voted) != voted {
            self.voted_in = ready.number();
            self.on_vote_changed();
            // The conditions of the deferred changes were checked for the previous term (safety rule 59).
            self.deferred_changes.clear();
        }
        let oldest = self.unpersisted.front().map_or(ready.number(), |batch| batch.number);
        let term_is_persisted = self.voted_in < oldest;
        let mut messages = ready.take_messages();
        move_all(ready.take_persisted_messages(), &mut messages);
        messages.retain_mut(reads::restore_context);
        messages
            .iter_mut()
            .for_each(|message| self.fix_append_prev_index(message));
        let is_leader = self.is_leader();
        let may_send = |message: &Message| {
            is_injected!(SendsBeforePersist)
                || may_send_before_persist(message, term_is_persisted, is_leader)
                || self.is_disk_stalled && stalled_disk::promises_nothing(message)
        };
        let after_persist = if messages.iter().any(may_send) {
            messages.extract_if(.., |message| !may_send(message)).collect()
        } else {
            std::mem::take(&mut messages)
        };
        self.note_held(&after_persist);
        move_all(messages, &mut self.outgoing);
        self.unpersisted.push_back(UnpersistedReady {
            number: ready.number(),
            has_entries: !entries.is_empty(),
            messages: after_persist,
        });
        self.raw.advance_append_async(ready);
        Some(ReadyBatch {
            entries,
            hard_state,
            must_sync,
        })
    }

    /// Queues the entries that raft has returned as committed, except those that were taken ahead of a stalled WAL.
    fn queue_committed(&mut self, committed: Vec<Entry>) {
        let Some(last) = committed.last().map(|last| last.index) else {
            return;
        };
        assert!(
            last <= self.commit_index().min(self.persisted_index()),
            "rule 17: entry {last} is not both committed and durable"
        );
        let known = self.last_committed;
        self.last_committed = last.max(known);
        (self.committed).extend(committed.into_iter().filter(|entry| entry.index > known));
    }

    /// Makes an append's previous index and term match its first entry. With `batch_append`, raft-rs merges entries
    /// into a queued empty append without checking where that one ends. If the follower's next index was lowered in
    /// between, the entries do not follow the message's index, and such a message crashes etcd's raft.
    fn fix_append_prev_index(&self, message: &mut Message) {
        let Some(first) = message.entries.first().map(|entry| entry.index) else {
            return;
        };
        if message.get_msg_type() != MessageType::MsgAppend || message.index + 1 == first {
            return;
        }
        match self.term_at(first - 1) {
            Some(term) => (message.index, message.log_term) = (first - 1, term),
            // The preceding entry was released meanwhile. The follower's next response shows which entries it lacks.
            None => message.entries = Default::default(),
        }
    }

    /// Reports to raft that the oldest pending batch from `next_batch` is durable, or did not need to be.
    pub(super) fn persisted(&mut self) {
        let batch = self.unpersisted.pop_front().expect("a batch was handed out");
        move_all(batch.messages, &mut self.outgoing);
        // raft-rs panics when a removed leader is notified that its entries are persisted. They no longer count toward
        // a quorum; if the member becomes a follower again, the next batch covers them.
        if !self.is_leader() || self.is_member() {
            self.raw.on_persist_ready(batch.number);
            self.advance_applied();
        }
    }

    /// Takes the messages that are ready to send. The network may lose, duplicate and reorder them.
    pub(crate) fn take_messages(&mut self) -> Vec<Message> {
        std::mem::take(&mut self.outgoing)
    }

    /// The next entry to apply, in log order.
    pub(crate) fn next_committed(&mut self) -> Option<Entry> {
        self.committed.pop_front()
    }

    /// The entries that [`Node::next_committed`] will return.
    pub(crate) fn committed(&self) -> impl Iterator<Item = &Entry> {
        self.committed.iter()
    }

    /// Whether committed entries are waiting to be applied.
    pub(crate) fn has_committed(&self) -> bool {
        !self.committed.is_empty()
    }

    /// Whether any committed entry is not applied, including those that still wait for this member's WAL.
    pub fn is_apply_behind(&self) -> bool {
        self.commit_index() > self.applied
    }

    /// Reports that the state machine has applied everything up to `index`.
    pub(crate) fn applied(&mut self, index: u64) {
        debug_assert!(index >= self.applied, "the applied index went back to {index}");
        assert!(
            index <= self.commit_index(),
            "rule 17: applied entry {index} is not committed"
        );
        self.applied = index;
        self.raw.mut_store().applied(index);
        self.advance_applied();
    }

    /// Tells raft what is applied, as far as it is persisted, and retries what has waited for that.
    fn advance_applied(&mut self) {
        let index = self.applied.min(self.persisted_index());
        if index > self.raw.raft.raft_log.applied {
            self.raw.advance_apply_to(index);
            self.step_deferred_changes();
            self.retry_transfer();
        }
    }

    /// Reports that a durable checkpoint holds everything up to `position`, with this membership. `retained` says which
    /// of its entries stay available to lagging followers.
    pub(super) fn checkpointed(
        &mut self,
        position: EntryIndexAndTerm,
        conf_state: ConfState,
        retained: RetainedEntries,
    ) {
        assert!(
            position.index <= self.commit_index(),
            "rule 5: checkpointed {position:?} is not committed"
        );
        let storage = self.raw.mut_store();
        storage.set_snapshot(position, conf_state);
        storage.release_to(position.index, retained);
    }

    /// Stops offering the entries up to `index`, which a durable checkpoint must hold. A follower that lacks them gets
    /// a snapshot.
    pub(crate) fn release_to(&mut self, index: u64) {
        let retained = RetainedEntries {
            on_disk_after: index,
            ..RetainedEntries::NOTHING
        };
        self.raw.mut_store().release_to(index, retained);
    }

    /// Whether a follower needs a new checkpoint as its snapshot. Clears the flag.
    pub(crate) fn take_snapshot_wanted(&self) -> bool {
        self.raw.store().take_snapshot_wanted()
    }

    /// Payload bytes of the entries that are not applied.
    pub(crate) fn unapplied_bytes(&self) -> usize {
        self.raw.store().unapplied_bytes()
    }

    /// Payload bytes of the entries that raft has appended, but not yet handed to the storage.
    pub(crate) fn unstable_bytes(&self) -> usize {
        let entries = self.raw.raft.raft_log.unstable_entries();
        entries.iter().map(|entry| entry.data.len()).sum()
    }

    /// Payload bytes of all entries in memory.
    pub(crate) fn entry_bytes(&self) -> usize {
        self.raw.store().bytes_after(0)
    }

    /// The memory of those entries, without their payloads.
    pub(crate) fn entry_table_bytes(&self) -> usize {
        self.raw.store().table_bytes()
    }

    /// The index of the oldest entry that can still be sent to a lagging follower.
    pub(crate) fn first_index(&self) -> u64 {
        self.raw.raft.raft_log.first_index()
    }

    /// Whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Whether this member is the only voter.
    pub fn is_sole_voter(&self) -> bool {
        self.conf_state().voters == [self.raw.raft.id]
    }

    /// Whether there is no other member.
    pub(crate) fn is_only_member(&self) -> bool {
        self.is_sole_voter() && self.conf_state().learners.is_empty()
    }

    /// This member's id.
    pub fn id(&self) -> u64 {
        self.raw.raft.id
    }

    /// This member's raft role.
    pub(crate) fn role(&self) -> StateRole {
        self.raw.raft.state
    }

    /// Whether raft's current configuration contains this member.
    pub(crate) fn is_member(&self) -> bool {
        self.raw.raft.prs().get(self.raw.raft.id).is_some()
    }

    /// Whether this member may campaign: it is a voter, and has no unpersisted or lost entries. A reluctant member
    /// may only complete the campaign that its timeout has begun.
    pub(crate) fn may_campaign(&self) -> bool {
        let declines = self.reluctance.is_some() && self.role() == StateRole::Follower;
        self.raw.raft.promotable() && self.is_log_complete() && !declines
    }

    /// The leader's ID; 0 if unknown.
    pub(crate) fn leader(&self) -> u64 {
        self.raw.raft.leader_id
    }

    /// The current term.
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// The commit index.
    pub fn commit_index(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// The last entry's index.
    pub fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// The index of the last entry that is durable on this member.
    pub fn persisted_index(&self) -> u64 {
        self.raw.raft.raft_log.persisted
    }

    /// The term of an entry that is still in the log, or of the last released entry.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.raw.raft.raft_log.term(index).ok()
    }

    /// The applied membership.
    pub fn conf_state(&self) -> &ConfState {
        self.raw.store().conf_state()
    }

    /// On a leader: the match index of `id`, and whether it was active within the last election timeout. `None` for a
    /// non-member, and on a non-leader.
    pub(crate) fn progress(&self, id: u64) -> Option<(u64, bool)> {
        if !self.is_leader() {
            return None;
        }
        let progress = self.raw.raft.prs().get(id)?;
        Some((progress.matched, progress.recent_active))
    }

    /// On a leader: a one-line summary of the followers' progress, for simulations.
    pub fn describe_progress(&self) -> String {
        let lines = self.raw.raft.prs().iter().map(|(id, progress)| {
            let state = progress.state;
            let matched = progress.matched;
            let next = progress.next_idx;
            format!("{id} {state:?} {matched}<{next} pending {}", progress.pending_snapshot)
        });
        if self.is_leader() {
            lines.collect::<Vec<_>>().join(", ")
        } else {
            String::new()
        }
    }

    /// An entry of the log that is held in memory.
    pub fn entry(&self, index: u64) -> Option<&Entry> {
        self.raw.store().entry(index)
    }
}

/// Appends `messages` to `queue`. The queue is usually empty, and then takes over their allocation.
fn move_all(mut messages: Vec<Message>, queue: &mut Vec<Message>) {
    if queue.is_empty() {
        *queue = messages;
    } else {
        queue.append(&mut messages);
    }
}

/// Whether a message may be sent before its batch is persisted. A leader's appends may, so that replication and the
/// local write run in parallel. Messages that promise nothing about the log may once their term is persisted, so that
/// heartbeats never wait for a write.
fn may_send_before_persist(message: &Message, term_is_persisted: bool, is_leader: bool) -> bool {
    match message.get_msg_type() {
        MessageType::MsgAppendResponse | MessageType::MsgRequestVoteResponse | MessageType::MsgRequestVote => false,
        MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot | MessageType::MsgTimeoutNow => {
            is_leader
        }
        // These carry no term.
        MessageType::MsgPropose | MessageType::MsgReadIndex => true,
        _ => term_is_persisted,
    }
}
