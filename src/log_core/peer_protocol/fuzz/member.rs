//! A raft-rs node with an in-memory log and caller-controlled persistence, for testing validation.

use crate::peer_protocol::validate::{InvalidMessage, RaftState, against_raft_state};
use crate::peer_protocol::wire::ConfChange;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::storage::MemStorage;
use raft::{Config, RawNode, StateRole};
use std::collections::VecDeque;

/// A raft node with an in-memory log, for testing message validation.
pub(crate) struct InMemoryMember {
    pub raw: RawNode<MemStorage>,
    /// Unpersisted `Ready`s, as their number and the index of their snapshot.
    unpersisted: VecDeque<(u64, u64)>,
    /// Committed entries, not applied yet.
    committed: VecDeque<Entry>,
    /// Whether this member was removed from the cluster and has stopped.
    pub stopped: bool,
    pub removed: Vec<u64>,
    /// Outgoing messages.
    pub sent: Vec<Message>,
}

impl InMemoryMember {
    pub(crate) fn new(id: u64, voters: &[u64], learners: &[u64]) -> InMemoryMember {
        let config = Config {
            id,
            election_tick: 10,
            heartbeat_tick: 1,
            check_quorum: true,
            pre_vote: true,
            batch_append: true,
            max_inflight_msgs: 4,
            max_size_per_msg: 64,
            ..Config::default()
        };
        let storage = MemStorage::new_with_conf_state((voters.to_vec(), learners.to_vec()));
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        InMemoryMember {
            raw: RawNode::new(&config, storage, &logger).expect("a valid configuration"),
            unpersisted: VecDeque::new(),
            committed: VecDeque::new(),
            stopped: false,
            removed: vec![99],
            sent: Vec::new(),
        }
    }

    /// Passes a message to raft's `step` if it passes validation.
    pub(crate) fn receive(&mut self, message: Message) -> Result<(), InvalidMessage> {
        against_raft_state(&message, self)?;
        // raft returns an error for messages that it drops.
        let _ = self.raw.step(message);
        Ok(())
    }

    /// Handles all `Ready`s without marking them as persisted.
    pub(super) fn iterate(&mut self) {
        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            self.sent.extend(ready.take_messages());
            self.sent.extend(ready.take_persisted_messages());
            self.committed.extend(ready.take_committed_entries());
            let snapshot = ready.snapshot().clone();
            let mut store = self.raw.mut_store().wl();
            if !snapshot.is_empty() {
                self.committed.clear();
                store.apply_snapshot(snapshot.clone()).expect("a newer snapshot");
            }
            store.append(ready.entries()).expect("contiguous entries");
            if let Some(state) = ready.hs() {
                store.set_hardstate(state.clone());
            }
            drop(store);
            self.unpersisted
                .push_back((ready.number(), snapshot.get_metadata().index));
            self.raw.advance_append_async(ready);
        }
    }

    /// Marks the oldest unpersisted `Ready` as persisted.
    pub(super) fn persist(&mut self) {
        let Some((number, snapshot)) = self.unpersisted.pop_front() else {
            return;
        };
        self.raw.on_persist_ready(number);
        if snapshot > 0 && self.unpersisted.iter().all(|(_, later)| *later == 0) {
            self.raw.advance_apply_to(snapshot);
        }
    }

    /// Persists all `Ready`s, including those that persisting causes.
    pub(crate) fn persist_all(&mut self) {
        self.iterate();
        while !self.unpersisted.is_empty() {
            self.persist();
            self.iterate();
        }
    }

    /// Applies the entries that are committed and persisted.
    pub(crate) fn apply(&mut self) {
        while let Some(entry) = self.committed.pop_front() {
            if entry.get_entry_type() == EntryType::EntryConfChange {
                self.change(&entry);
            }
            if self.stopped {
                return;
            }
            self.raw.advance_apply_to(entry.index);
        }
    }

    fn change(&mut self, entry: &Entry) {
        let change = ConfChange::decode(entry.data.clone()).expect("the entry was validated");
        let Some(change) = change.for_raft() else { return };
        if let Ok(state) = self.raw.apply_conf_change(&change) {
            self.raw.mut_store().wl().set_conf_state(state);
        }
        self.stopped = !self.is_member();
    }

    /// Proposes an entry.
    pub(super) fn propose(&mut self, entry: Entry) {
        let mut message = Message {
            from: self.raw.raft.id,
            entries: vec![entry],
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgPropose);
        let _ = self.raw.step(message);
    }

    /// Campaigns, and delivers votes from members 2 and 3.
    pub(crate) fn elect(&mut self) {
        self.persist_all();
        if !self.may_campaign() || self.role() == StateRole::Leader {
            return;
        }
        let _ = self.raw.campaign();
        for (kind, term) in [
            (MessageType::MsgRequestPreVoteResponse, self.term() + 1),
            (MessageType::MsgRequestVoteResponse, self.term() + 1),
        ] {
            self.persist_all();
            for from in [2, 3] {
                let mut vote = Message {
                    to: self.id(),
                    from,
                    term,
                    ..Message::default()
                };
                vote.set_msg_type(kind);
                let _ = self.receive(vote);
            }
        }
    }

    /// Advances raft by one tick. A sole voter wins its election during the tick, so all `Ready`s are persisted first.
    pub(super) fn tick(&mut self) {
        self.persist_all();
        self.raw.tick();
    }
}

impl RaftState for InMemoryMember {
    fn id(&self) -> u64 {
        self.raw.raft.id
    }

    fn role(&self) -> StateRole {
        self.raw.raft.state
    }

    fn term(&self) -> u64 {
        self.raw.raft.term
    }

    fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    fn committed(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        self.raw.raft.raft_log.term(index).ok()
    }

    fn is_member(&self) -> bool {
        self.raw.raft.prs().get(self.id()).is_some()
    }

    fn may_campaign(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        self.raw.raft.promotable() && log.persisted == log.last_index() && self.unpersisted.is_empty()
    }

    fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }
}
