//! Clients that cancel their writes or give them a deadline. From then on, the write's member must not propose it
//! (safety rule 33): a client that has given up may have written a newer value elsewhere.

use crate::cluster::SimulatedCluster;
use crate::cluster::ledger::request_id;
use crate::cluster::member::Member;
use crate::deltas::request_in;
use crate::model::Op;
use raft::eraftpb::{Entry, Message, MessageType};
use ringd_disk::medium::SeededRng;
use ringd_log_core::mailbox::messages::Request;
use ringd_log_core::peer_protocol::messages::TransportEvent;
use std::collections::BTreeMap;
use std::time::Duration;

/// The most time that an impatient client waits.
const PATIENCE_MAX_US: [u64; 3] = [2_000, 500_000, 2_000_000];

#[derive(Clone, Copy)]
struct ImpatientCall {
    member: u64,
    gives_up_us: u64,
    /// On the log core's clock. A call without one is cancelled instead.
    deadline: Option<Duration>,
}

pub(super) struct Cancellations {
    random: SeededRng,
    /// By token, the calls whose clients still wait, and those whose clients have given up.
    waiting: BTreeMap<u64, ImpatientCall>,
    abandoned: BTreeMap<u64, ImpatientCall>,
}

impl Cancellations {
    pub fn new(random: SeededRng) -> Cancellations {
        Cancellations {
            random,
            waiting: BTreeMap::new(),
            abandoned: BTreeMap::new(),
        }
    }

    /// Decides whether the client of a new write will give up on it. Returns the write's deadline, if it has one.
    pub fn draw(&mut self, token: u64, member: &Member, now_us: u64) -> Option<Duration> {
        let patience_max_us = PATIENCE_MAX_US.get(self.random.below(10) as usize)?;
        let patience_us = 1 + self.random.below(*patience_max_us);
        let deadline = (self.random.coin()).then(|| member.now(now_us) + Duration::from_micros(patience_us));
        let call = ImpatientCall {
            member: member.id,
            gives_up_us: now_us + patience_us,
            deadline,
        };
        self.waiting.insert(token, call);
        deadline
    }
}

/// A member's log and inbox before a loop iteration.
pub(super) struct ProposalSample {
    last_index: u64,
    /// The requests that peers have forwarded. They left their member earlier, even if that is this one.
    forwarded: Vec<u64>,
}

fn id_of(entry: &Entry) -> Option<u64> {
    let request = (entry.entry_type == 0).then(|| request_in(&entry.data))??;
    Some(request_id(&request))
}

fn proposed_in(message: &Message) -> impl Iterator<Item = u64> {
    let is_proposal = message.get_msg_type() == MessageType::MsgPropose;
    message.entries.iter().filter(move |_| is_proposal).filter_map(id_of)
}

impl SimulatedCluster {
    /// Sends a write, and cancels it a millisecond later.
    pub(super) fn send_cancelled(&mut self, member: u64, op: Op) {
        let mut calls = self.mixed.cancellations.take().expect("the run has cancelled calls");
        self.send_op(0, member, op);
        let call = ImpatientCall {
            member,
            gives_up_us: self.now_us + 1_000,
            deadline: None,
        };
        calls.waiting.insert(self.tokens, call);
        self.mixed.cancellations = Some(calls);
    }

    /// Sends a write whose client gives up once the member has passed it to raft, and cannot tell the member.
    pub(super) fn send_forgotten(&mut self, member: u64, op: Op) -> Result<(), String> {
        let mut calls = self.mixed.cancellations.take().expect("the run has cancelled calls");
        self.send_op(0, member, op);
        let token = self.tokens;
        self.run_until(self.now_us + 10_000, |_| Ok(()))?;
        let call = ImpatientCall {
            member,
            gives_up_us: self.now_us,
            deadline: Some(Duration::ZERO),
        };
        calls.waiting.insert(token, call);
        self.mixed.cancellations = Some(calls);
        Ok(())
    }

    pub(super) fn cancel_due_calls(&mut self) {
        let Some(calls) = &mut self.mixed.cancellations else {
            return;
        };
        for (token, call) in calls.waiting.extract_if(.., |_, call| call.gives_up_us <= self.now_us) {
            if !self.clients.iter_mut().any(|client| client.abandon(token)) {
                continue;
            }
            self.report.cancelled += 1;
            calls.abandoned.insert(token, call);
            let member = self.members.get_mut(&call.member).expect("the member exists");
            if call.deadline.is_none() && member.core.is_some() {
                member.requests.push(Request::Withdraw { token });
                member.wake(self.now_us);
            }
        }
    }

    /// Call this before a member's loop iteration. `None` in a run without cancellations.
    pub(super) fn sample_proposals(&mut self, id: u64) -> Option<ProposalSample> {
        self.mixed.cancellations.as_ref()?;
        let member = self.members.get_mut(&id)?;
        let messages = member.inbox.iter().filter_map(|event| match event {
            TransportEvent::Message(message) => Some(message),
            _ => None,
        });
        Some(ProposalSample {
            forwarded: messages.flat_map(|message| proposed_in(message)).collect(),
            last_index: member.core.as_mut()?.last_index(),
        })
    }

    /// Fails if a loop iteration has forwarded or appended a write that its client had given up on.
    pub(super) fn check_cancellations(
        &mut self,
        id: u64,
        before: Option<ProposalSample>,
        sent: &[Message],
    ) -> Result<(), String> {
        let (Some(calls), Some(before)) = (&self.mixed.cancellations, before) else {
            return Ok(());
        };
        let member = self.members.get_mut(&id).expect("the member exists");
        let now = member.now(self.now_us);
        let node = &*member.core.as_mut().expect("the member is up").node();
        let new = (before.last_index + 1..=node.last_index()).filter_map(|index| node.entry(index));
        let appended = new.filter(|entry| node.is_leader() && entry.term == node.term());
        let proposed = sent.iter().flat_map(proposed_in).chain(appended.filter_map(id_of));
        for token in proposed.filter(|token| !before.forwarded.contains(token)) {
            let how = match calls.abandoned.get(&token).filter(|call| call.member == id) {
                Some(ImpatientCall { deadline: None, .. }) => "was cancelled",
                Some(call) if call.deadline < Some(now) => "had expired",
                _ => continue,
            };
            let term = node.term();
            return Err(format!(
                "member {id} proposed request {token} in term {term} after it {how}"
            ));
        }
        Ok(())
    }
}
