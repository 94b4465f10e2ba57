//! Proposals on their way through the log: gathered for one message a turn, held while there is nobody to take them,
//! sent to the leader where that is another member, and waited for until their entries are applied.

use super::waiters::Waiters;
use crate::consensus::node::{Node, Proposed};
use crate::consensus::position::Position;
use crate::limits::{PROPOSALS_PENDING_MAX, RAFT_MESSAGE_BYTES_MAX};
use crate::log_core::mailbox::messages::Dropped;
use crate::log_core::mailbox::replies::{Replies, Waiter};
use crate::log_core::options::Options;
use crate::proto::etcdserverpb::InternalRaftRequest;
use bytes::Bytes;
use prost::Message;
use std::time::Duration;

/// One proposal.
pub struct Proposal {
    /// Who waits; nobody for a proposal of the member itself.
    pub waiter: Option<Waiter>,
    /// The id in the request's header.
    pub id: u64,
    /// The encoded request.
    pub payload: Bytes,
    /// When it is given up.
    pub deadline: Duration,
    /// Whether only the leader may make it: it is dropped, not forwarded, when this member no longer leads.
    pub leader_only: bool,
}

/// All of them.
pub struct Proposals {
    /// Since the last message to raft.
    queued: Vec<Proposal>,
    queued_bytes: usize,
    /// Who waits for those that are handed over now, with their lengths. Kept for its room, which is large.
    appending: Vec<(Option<Waiter>, usize)>,
    /// Those that raft has.
    in_flight: Waiters,
    next_id: u64,
    /// How long one is waited for.
    timeout: Duration,
    /// Bytes that may wait to be applied.
    bytes_max: usize,
}

impl Proposals {
    /// None yet.
    pub fn new(options: &Options) -> Proposals {
        Proposals {
            queued: Vec::new(),
            queued_bytes: 0,
            appending: Vec::new(),
            in_flight: Waiters::default(),
            next_id: options.first_id,
            timeout: options.proposal_timeout(),
            bytes_max: options.memory.pending_max,
        }
    }

    /// How many are not applied yet.
    pub fn count(&self) -> usize {
        self.queued.len() + self.in_flight.count()
    }

    /// Their bytes.
    pub fn bytes(&self) -> usize {
        self.queued_bytes + self.in_flight.bytes()
    }

    /// Whether so much waits that another one of `length` bytes is refused.
    pub fn is_full(&self, length: usize) -> bool {
        let bytes = self.bytes();
        self.count() >= PROPOSALS_PENDING_MAX || (bytes > 0 && bytes + length > self.bytes_max)
    }

    /// Takes a client's.
    pub fn add(&mut self, waiter: Waiter, id: u64, payload: Bytes, now: Duration) {
        self.push(Proposal {
            waiter: Some(waiter),
            id,
            payload,
            deadline: now + self.timeout,
            leader_only: false,
        });
    }

    /// Proposes a request of the member itself, for which nobody waits, through whoever leads.
    pub fn add_internal(&mut self, request: InternalRaftRequest, now: Duration) {
        self.push_internal(request, now, false);
    }

    /// Proposes what only the leader may: nothing, if this member does not lead any more by then.
    pub fn add_leader_only(&mut self, request: InternalRaftRequest, now: Duration) {
        self.push_internal(request, now, true);
    }

    fn push_internal(&mut self, mut request: InternalRaftRequest, now: Duration, leader_only: bool) {
        self.next_id = self.next_id.wrapping_add(1);
        let id = self.next_id;
        // etcd's members look at the header of every entry.
        request.header.get_or_insert_default().id = id;
        self.push(Proposal {
            waiter: None,
            id,
            payload: request.encode_to_vec().into(),
            deadline: now + self.timeout,
            leader_only,
        });
    }

    fn push(&mut self, proposal: Proposal) {
        self.queued_bytes += proposal.payload.len();
        self.queued.push(proposal);
    }

    /// Takes all that were gathered.
    fn take_queued(&mut self) -> Vec<Proposal> {
        self.queued_bytes = 0;
        std::mem::take(&mut self.queued)
    }

    /// Hands what was gathered to raft, as one message where this member leads.
    pub fn submit(&mut self, node: &mut Node, replies: &mut Replies, now: Duration) {
        if self.queued.is_empty() {
            return;
        }
        if node.leader() == 0 || node.transferee().is_some() {
            return self.hold(replies, now);
        }
        if node.is_leader() {
            return self.append(node, replies);
        }
        let mut message = Vec::new();
        let mut bytes = 0;
        for proposal in self.take_queued() {
            if proposal.leader_only {
                continue;
            }
            if bytes > 0 && bytes + proposal.payload.len() > RAFT_MESSAGE_BYTES_MAX as usize {
                self.forward(std::mem::take(&mut message), node, replies, now);
                bytes = 0;
            }
            bytes += proposal.payload.len();
            message.push(proposal);
        }
        self.forward(message, node, replies, now);
    }

    /// Keeps what nobody can take now, as etcd does, until it is too late for it.
    fn hold(&mut self, replies: &mut Replies, now: Duration) {
        for proposal in self.take_queued() {
            if !proposal.leader_only && proposal.deadline > now {
                self.push(proposal);
            } else if let Some(waiter) = proposal.waiter {
                replies.fail(waiter, Dropped::Deadline);
            }
        }
    }

    fn append(&mut self, node: &mut Node, replies: &mut Replies) {
        let mut proposals = self.take_queued();
        let mut waiters = std::mem::take(&mut self.appending);
        let payloads = proposals.drain(..).map(|proposal| {
            waiters.push((proposal.waiter, proposal.payload.len()));
            proposal.payload
        });
        let proposed = node.propose(payloads);
        self.queued = proposals;
        match proposed {
            Proposed::Appended(first) => {
                let mut replaced = Vec::new();
                for ((waiter, bytes), index) in waiters.drain(..).zip(first.index..) {
                    let position = Position {
                        index,
                        term: first.term,
                    };
                    self.in_flight.appended(position, waiter, bytes, &mut replaced);
                }
                replies.fail_all(replaced, Dropped::NoLeader);
            }
            Proposed::Forwarded | Proposed::Dropped => {
                let waiters = waiters.drain(..).filter_map(|(waiter, _)| waiter);
                replies.fail_all(waiters, Dropped::NoLeader);
            }
        }
        self.appending = waiters;
    }

    fn forward(&mut self, proposals: Vec<Proposal>, node: &mut Node, replies: &mut Replies, now: Duration) {
        if proposals.is_empty() {
            return;
        }
        let payloads = proposals.iter().map(|proposal| proposal.payload.clone());
        if node.propose(payloads) != Proposed::Forwarded {
            let waiters = proposals.into_iter().filter_map(|proposal| proposal.waiter);
            return replies.fail_all(waiters, Dropped::NoLeader);
        }
        let term = node.term();
        for proposal in proposals {
            let deadline = now.max(proposal.deadline);
            let bytes = proposal.payload.len();
            self.in_flight
                .forwarded(proposal.id, term, proposal.waiter, bytes, deadline);
        }
    }

    /// Hands a change of the membership to raft, alone.
    pub fn submit_conf_change(&mut self, change: Proposal, node: &mut Node, replies: &mut Replies) {
        let (waiter, bytes) = (change.waiter, change.payload.len());
        match node.propose_conf_change(change.payload) {
            Proposed::Appended(position) => {
                let mut replaced = Vec::new();
                self.in_flight.appended(position, waiter, bytes, &mut replaced);
                replies.fail_all(replaced, Dropped::NoLeader);
            }
            Proposed::Forwarded => {
                self.in_flight
                    .forwarded(change.id, node.term(), waiter, bytes, change.deadline);
            }
            Proposed::Dropped => replies.fail_all(waiter, Dropped::NoLeader),
        }
    }

    /// Who waits for the entry that is applied now, if this member appended it.
    pub fn take_appended(&mut self, applied: Position, replies: &mut Replies) -> Option<Waiter> {
        let mut replaced = Vec::new();
        let waiter = self.in_flight.take(applied, &mut replaced);
        replies.fail_all(replaced, Dropped::NoLeader);
        waiter
    }

    /// Who waits for the request that is applied now, if it went to another leader.
    pub fn take_forwarded(&mut self, id: u64) -> Option<Waiter> {
        self.in_flight.take_forwarded(id)
    }

    /// Who waits for what went to another leader and was not heard of in time.
    pub fn take_expired(&mut self, now: Duration) -> Vec<Waiter> {
        self.in_flight.expire(now)
    }

    /// Gives up what went to leaders before `term`, of which an entry is applied.
    pub fn expire_before_term(&mut self, term: u64, replies: &mut Replies) {
        replies.fail_all(self.in_flight.expire_before_term(term), Dropped::LeaderFailed);
    }

    /// Takes out who waits for what this member appended as the leader.
    pub fn take_all_appended(&mut self) -> Vec<Waiter> {
        self.in_flight.take_appended()
    }

    /// Takes out all who wait.
    pub fn take_waiters(&mut self) -> Vec<Waiter> {
        let queued = self.take_queued().into_iter();
        let mut waiting: Vec<Waiter> = queued.filter_map(|proposal| proposal.waiter).collect();
        waiting.extend(self.in_flight.take_appended());
        waiting.extend(self.in_flight.take_all_forwarded());
        waiting
    }
}
