//! Bound proposals: forwarded proposals that only the leader of one term may append, and only once (safety rule 33).
//!
//! The sender may therefore repeat such a proposal to that leader. Once the sender applies an entry of a later term, it
//! has seen every bound proposal that was committed, and may propose the others again.
//!
//! A bound `MsgProp` has the term in `commit_term`, the sender's process in `context`, and each proposal's sequence
//! number in its entry's `index`. `reject_hint` is the lowest number that the sender still waits for.
//!
//! The message's type on the wire is 1002, which etcd ignores. `loss_probes` decides when it is repeated.

use crate::consensus::node::Node;
use crate::limits::{BOUND_PROPOSAL_GAPS_MAX, BOUND_PROPOSAL_SENDERS_MAX};
use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};
use ringd_injected_bugs::is_injected;
use std::collections::{BTreeSet, VecDeque};

/// Builds the message that forwards `entries` to the current leader. `process` differs with every startup.
pub(super) fn message(node: &Node, process: u64, floor: u64, entries: Vec<Entry>) -> Message {
    Message {
        msg_type: MessageType::MsgPropose as i32,
        from: node.id(),
        to: node.leader(),
        commit_term: node.term(),
        context: Bytes::copy_from_slice(&process.to_be_bytes()),
        reject_hint: floor,
        entries,
        ..Message::default()
    }
}

/// Whether the message has bound proposals.
pub(crate) fn is_bound(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgPropose && message.commit_term != 0
}

/// The sequence numbers of one sender's process that must not be appended again.
#[derive(Default)]
struct SeenSequences {
    /// Every number below this one was appended, or abandoned by its sender.
    next: u64,
    /// The appended numbers above `next`.
    later: BTreeSet<u64>,
}

impl SeenSequences {
    fn is_new(&self, sequence: u64) -> bool {
        let has_room = sequence == self.next || self.later.len() < BOUND_PROPOSAL_GAPS_MAX;
        sequence >= self.next && has_room && !self.later.contains(&sequence)
    }

    fn insert(&mut self, sequence: u64) {
        if sequence == self.next {
            self.raise(sequence.saturating_add(1));
        } else {
            self.later.insert(sequence);
        }
    }

    fn raise(&mut self, floor: u64) {
        self.next = self.next.max(floor);
        while let Some(first) = self.later.first().copied().filter(|first| *first <= self.next) {
            self.later.remove(&first);
            self.next = self.next.max(first.saturating_add(1));
        }
    }
}

/// On a leader: the bound proposals that it has appended in its term.
#[derive(Default)]
pub(crate) struct BoundProposalFilter {
    term: u64,
    /// The sequence numbers of each sender, which is a member ID and a process. The oldest sender comes first.
    senders: VecDeque<((u64, Bytes), SeenSequences)>,
}

impl BoundProposalFilter {
    /// Appends the new proposals of a valid message if this member leads in its term, and otherwise drops it.
    pub(crate) fn append(&mut self, mut message: Message, node: &mut Node) {
        if !node.is_leader() || node.term() != message.commit_term {
            if is_injected!(IgnoresTerm) {
                node.step(message);
            }
            return;
        }
        if std::mem::replace(&mut self.term, node.term()) != node.term() {
            self.senders.clear();
        }
        let ignores_sequence = is_injected!(IgnoresSequence);
        let seen = self.seen_from(&message);
        seen.raise(message.reject_hint);
        message
            .entries
            .retain(|entry| ignores_sequence || seen.is_new(entry.index));
        let sequences: Vec<u64> = message.entries.iter().map(|entry| entry.index).collect();
        // raft drops proposals during a leadership transfer. If that fails, the sender's next attempt must count.
        if !sequences.is_empty() && node.append_forwarded(message) {
            sequences.into_iter().for_each(|sequence| seen.insert(sequence));
        }
    }

    fn seen_from(&mut self, message: &Message) -> &mut SeenSequences {
        let is_sender = |(id, process): &(u64, Bytes)| *id == message.from && *process == message.context;
        let at = self.senders.iter().position(|(sender, _)| is_sender(sender));
        let at = at.unwrap_or_else(|| {
            // Forget an earlier process of the same member, never a process that may still be running.
            let own = |((id, _), _): &((u64, Bytes), SeenSequences)| *id == message.from;
            if self.senders.iter().filter(|sender| own(sender)).count() >= BOUND_PROPOSAL_SENDERS_MAX {
                let oldest = self.senders.iter().position(own);
                self.senders.remove(oldest.expect("they were counted"));
            }
            // Copy the context, so that it does not keep the whole message's buffer alive.
            let sender = (message.from, Bytes::copy_from_slice(&message.context));
            self.senders.push_back((sender, SeenSequences::default()));
            self.senders.len() - 1
        });
        &mut self.senders[at].1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sequence_number_is_new_once_and_abandoned_ones_never() {
        let mut seen = SeenSequences::default();
        seen.raise(5);
        for sequence in [7, 5, 10] {
            assert!(seen.is_new(sequence));
            seen.insert(sequence);
        }
        let new = |seen: &SeenSequences| Vec::from_iter((0..12).filter(|sequence| seen.is_new(*sequence)));
        assert_eq!(new(&seen), [6, 8, 9, 11]);
        seen.raise(3);
        seen.insert(6);
        assert_eq!(new(&seen), [8, 9, 11]);
        seen.raise(10);
        assert_eq!((new(&seen), seen.later.len()), (vec![11], 0));
    }
}
