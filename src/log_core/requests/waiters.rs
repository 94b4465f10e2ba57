//! Maps in-flight proposals to the requests that wait for them, and counts their bytes.
//!
//! Entries that this member appends as the leader have consecutive indexes, so their waiters form a queue in log order:
//! O(1) to add and find, without hashing. Forwarded proposals are looked up by request ID when their entry is applied.
//! Each waiter gets one reply: the entry's outcome, or `Dropped` if another entry replaced it.

use super::loss_probes::Transmission;
use super::withdrawals::Withdrawals;
use crate::consensus::position::EntryIndexAndTerm;
use crate::mailbox::replies::Waiter;
use bytes::Bytes;
use std::collections::{HashMap, VecDeque};
use std::num::NonZeroU64;
use std::time::Duration;

/// A request to propose to raft, with its waiter and deadline.
#[derive(Debug)]
pub(crate) struct Proposal {
    /// The request that waits for the outcome; `None` for an internal proposal.
    pub waiter: Option<Waiter>,
    /// The id in the request's header.
    pub id: u64,
    /// The encoded request.
    pub payload: Bytes,
    /// The same request as a delta entry. Only the first attempt uses that form, so that a leader which does not
    /// support delta entries gets the plain request when it is resent.
    pub delta: Option<Bytes>,
    /// When the proposal times out.
    pub deadline: Duration,
    /// When the client gives up, or zero after a withdrawal. From then on the proposal is not passed to raft. The
    /// waiter stays until `deadline`, because the audit log needs the outcome of a copy that raft already has.
    pub wanted_until: Duration,
    /// Whether to drop the proposal, rather than forward it, if this member is no longer the leader.
    pub leader_only: bool,
    /// The index that makes it a conditional proposal (`conditions`).
    pub based_on: Option<NonZeroU64>,
}

/// A proposal that only the leader of one term can commit, so that it can be proposed again after that term.
#[derive(Debug)]
pub(crate) struct BoundProposal {
    pub payload: Bytes,
    /// Its number among the proposals that this process has bound.
    pub sequence: u64,
    /// The last transmission to the leader. Unused if this member has appended the proposal itself.
    pub sent: Transmission,
    /// See [`Proposal::wanted_until`].
    pub wanted_until: Duration,
    pub based_on: Option<NonZeroU64>,
}

/// A proposal that this member appended as the leader.
#[derive(Debug)]
struct AppendedProposal {
    position: EntryIndexAndTerm,
    /// The request that waits for the outcome; `None` for an internal proposal.
    waiter: Option<Waiter>,
    bytes: usize,
    /// The proposal, if it is to be proposed again should another leader replace its entry.
    kept: Option<Proposal>,
}

/// A proposal that was forwarded to the leader, or that this member appended in an earlier term.
#[derive(Debug)]
struct ForwardedProposal {
    waiter: Option<Waiter>,
    bytes: usize,
    /// When to assume that the proposal was lost.
    deadline: Duration,
    /// The term of the leader that the proposal was forwarded to.
    term: u64,
    bound: Option<BoundProposal>,
}

/// The waiters of in-flight proposals.
#[derive(Debug, Default)]
pub(crate) struct ProposalWaiters {
    queue: VecDeque<AppendedProposal>,
    forwarded: HashMap<u64, ForwardedProposal>,
    bytes: usize,
}

impl ProposalWaiters {
    /// Adds a proposal of `bytes` bytes appended at `position`. Waiters of an earlier term at or after that index go to
    /// `dropped`: another leader has overwritten their entries.
    pub(super) fn appended(
        &mut self,
        position: EntryIndexAndTerm,
        waiter: Option<Waiter>,
        bytes: usize,
        dropped: &mut Vec<Waiter>,
    ) {
        while let Some(last) = self.queue.back().filter(|last| last.position.index >= position.index) {
            assert!(
                last.position.term < position.term,
                "entry {} already has a waiter",
                position.index
            );
            let replaced = self.queue.pop_back().expect("the queue is not empty");
            self.bytes -= replaced.bytes;
            dropped.extend(replaced.waiter);
        }
        self.bytes += bytes;
        self.queue.push_back(AppendedProposal {
            position,
            waiter,
            bytes,
            kept: None,
        });
    }

    /// Keeps the proposal that was appended last, to propose it again if its entry is not committed.
    pub(super) fn keep_last(&mut self, proposal: Proposal) {
        self.queue.back_mut().expect("a proposal was appended").kept = Some(proposal);
    }

    /// Makes the kept proposals that were appended before `term` wait for their request ID instead of their position.
    /// A later leader may still commit such an entry, even after another entry has replaced it in this member's log.
    pub(super) fn bind_appended(&mut self, term: u64, next_sequence: &mut u64) {
        if self.queue.front().is_none_or(|first| first.position.term >= term) {
            return;
        }
        for mut appended in std::mem::take(&mut self.queue) {
            let Some(proposal) = appended.kept.take_if(|_| appended.position.term < term) else {
                self.queue.push_back(appended);
                continue;
            };
            self.bytes -= appended.bytes;
            let id = proposal.id;
            let term = appended.position.term;
            self.forwarded(id, term, proposal.waiter, appended.bytes, proposal.deadline);
            self.bind(
                id,
                BoundProposal {
                    payload: proposal.payload,
                    sequence: *next_sequence,
                    sent: Transmission::default(),
                    wanted_until: proposal.wanted_until,
                    based_on: proposal.based_on,
                },
            );
            *next_sequence += 1;
        }
    }

    /// Records that the forwarded request `id` is bound to its term.
    pub(super) fn bind(&mut self, id: u64, bound: BoundProposal) {
        let forwarded = self.forwarded.get_mut(&id).expect("the request was forwarded");
        assert!(
            forwarded.bound.is_none(),
            "safety rule 33: a proposal is bound to one term at a time"
        );
        forwarded.bound = Some(bound);
    }

    /// Ensures that the proposals which time out by `deadline` are neither resent nor proposed again. Such a proposal
    /// still completes if it is committed.
    pub(super) fn unbind_until(&mut self, deadline: Duration) {
        for appended in &mut self.queue {
            appended.kept.take_if(|kept| kept.deadline <= deadline);
        }
        for forwarded in self.forwarded.values_mut() {
            forwarded.bound.take_if(|_| forwarded.deadline <= deadline);
        }
    }

    /// Ensures that the withdrawn proposals are neither forwarded nor proposed again.
    pub(super) fn withdraw(&mut self, withdrawals: &Withdrawals) {
        let appended = (self.queue.iter_mut())
            .filter_map(|appended| Some((appended.waiter, &mut appended.kept.as_mut()?.wanted_until)));
        let forwarded = (self.forwarded.values_mut())
            .filter_map(|forwarded| Some((forwarded.waiter, &mut forwarded.bound.as_mut()?.wanted_until)));
        for (waiter, wanted_until) in appended.chain(forwarded) {
            if withdrawals.contains(waiter) {
                *wanted_until = Duration::ZERO;
            }
        }
    }

    /// The proposals that are bound to `term`, in no particular order.
    pub(super) fn bound_to(&mut self, term: u64) -> impl Iterator<Item = &mut BoundProposal> {
        let of_term = self
            .forwarded
            .values_mut()
            .filter(move |forwarded| forwarded.term == term);
        of_term.filter_map(|forwarded| forwarded.bound.as_mut())
    }

    /// Takes the proposals that are bound to terms before `term`, in their order.
    pub(super) fn take_bound_before(&mut self, term: u64) -> Vec<Proposal> {
        let lost = (self.forwarded).extract_if(|_, forwarded| forwarded.term < term && forwarded.bound.is_some());
        let lost = lost.filter_map(|(id, forwarded)| {
            let BoundProposal {
                payload,
                sequence,
                wanted_until,
                based_on,
                ..
            } = forwarded.bound?;
            let waiter = forwarded.waiter;
            let deadline = forwarded.deadline;
            let leader_only = false;
            Some((
                sequence,
                Proposal {
                    waiter,
                    id,
                    payload,
                    delta: None,
                    deadline,
                    wanted_until,
                    leader_only,
                    based_on,
                },
            ))
        });
        let mut lost: Vec<_> = lost.collect();
        lost.sort_unstable_by_key(|(sequence, _)| *sequence);
        self.bytes -= lost.iter().map(|(_, proposal)| proposal.payload.len()).sum::<usize>();
        lost.into_iter().map(|(_, proposal)| proposal).collect()
    }

    /// Adds a proposal with request ID `id` that was forwarded to the leader of `term`.
    pub(super) fn forwarded(&mut self, id: u64, term: u64, waiter: Option<Waiter>, bytes: usize, deadline: Duration) {
        self.bytes += bytes;
        let forwarded = ForwardedProposal {
            waiter,
            bytes,
            deadline,
            term,
            bound: None,
        };
        let before = self.forwarded.insert(id, forwarded);
        assert!(before.is_none(), "request id {id:x} is in use");
    }

    /// Takes the waiter of the entry being applied. Waiters whose entries were replaced go to `dropped`, and so do
    /// those of later entries from an earlier term, since terms never decrease within a log.
    pub(super) fn take(&mut self, applied: EntryIndexAndTerm, dropped: &mut Vec<Waiter>) -> Option<Waiter> {
        while let Some(first) = self.queue.front() {
            if first.position.index > applied.index && first.position.term >= applied.term {
                return None;
            }
            let first = self.queue.pop_front().expect("the queue is not empty");
            self.bytes -= first.bytes;
            if first.position == applied {
                return first.waiter;
            }
            dropped.extend(first.waiter);
        }
        None
    }

    /// Takes the waiters of all appended proposals.
    pub(super) fn take_appended(&mut self) -> Vec<Waiter> {
        let appended = std::mem::take(&mut self.queue);
        self.bytes -= appended.iter().map(|appended| appended.bytes).sum::<usize>();
        appended.into_iter().filter_map(|appended| appended.waiter).collect()
    }

    /// Takes the waiters of all forwarded proposals.
    pub(super) fn take_all_forwarded(&mut self) -> Vec<Waiter> {
        self.remove_forwarded(|_| true)
    }

    /// Takes the waiter of the forwarded request `id`.
    pub(super) fn take_forwarded(&mut self, id: u64) -> Option<Waiter> {
        if self.forwarded.is_empty() {
            return None;
        }
        let forwarded = self.forwarded.remove(&id)?;
        self.bytes -= forwarded.bytes;
        forwarded.waiter
    }

    /// Takes the waiters of forwarded proposals that have timed out.
    pub(super) fn expire(&mut self, now: Duration) -> Vec<Waiter> {
        self.remove_forwarded(|forwarded| forwarded.deadline <= now)
    }

    /// Takes the waiters of proposals forwarded before `term`. Those leaders can't commit any more, so the proposals
    /// are most likely lost.
    pub(super) fn expire_before_term(&mut self, term: u64) -> Vec<Waiter> {
        self.remove_forwarded(|forwarded| forwarded.term < term && forwarded.bound.is_none())
    }

    fn remove_forwarded(&mut self, is_lost: impl Fn(&ForwardedProposal) -> bool) -> Vec<Waiter> {
        let mut lost: Vec<(u64, ForwardedProposal)> =
            self.forwarded.extract_if(|_, forwarded| is_lost(forwarded)).collect();
        // Use request order rather than the hash map's.
        lost.sort_unstable_by_key(|(id, _)| *id);
        self.bytes -= lost.iter().map(|(_, forwarded)| forwarded.bytes).sum::<usize>();
        lost.into_iter().filter_map(|(_, forwarded)| forwarded.waiter).collect()
    }

    /// The number of in-flight proposals.
    pub(super) fn count(&self) -> usize {
        self.queue.len() + self.forwarded.len()
    }

    /// The bytes of in-flight proposals.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiter(token: u64) -> Waiter {
        Waiter { core: 0, token }
    }

    fn at(index: u64, term: u64) -> EntryIndexAndTerm {
        EntryIndexAndTerm { index, term }
    }

    #[test]
    fn each_waiter_is_returned_once() {
        let mut waiters = ProposalWaiters::default();
        let mut dropped = Vec::new();
        for index in 5..9 {
            waiters.appended(at(index, 2), Some(waiter(index)), 10, &mut dropped);
        }
        assert_eq!(waiters.take(at(4, 2), &mut dropped), None);
        assert_eq!(waiters.take(at(5, 2), &mut dropped), Some(waiter(5)));
        assert_eq!(waiters.take(at(6, 2), &mut dropped), Some(waiter(6)));
        assert_eq!((&dropped[..], waiters.count()), (&[][..], 2));
        assert_eq!(waiters.take(at(7, 3), &mut dropped), None, "another leader's entry");
        assert_eq!(dropped, [waiter(7), waiter(8)]);
        assert_eq!((waiters.count(), waiters.bytes()), (0, 0));
    }

    /// The waiters of overwritten entries must be dropped even if nothing more is written.
    #[test]
    fn waiters_past_the_end_of_a_new_leaders_log_are_dropped() {
        let mut waiters = ProposalWaiters::default();
        let mut dropped = Vec::new();
        for index in 5..8 {
            waiters.appended(at(index, 2), Some(waiter(index)), 10, &mut dropped);
        }
        assert_eq!(waiters.take(at(5, 2), &mut dropped), Some(waiter(5)));
        assert_eq!((waiters.take(at(6, 3), &mut dropped), waiters.count()), (None, 0));
        assert_eq!(dropped, [waiter(6), waiter(7)]);
        assert_eq!(waiters.bytes(), 0);
    }

    #[test]
    fn append_in_a_later_term_drops_overwritten_waiters() {
        let mut waiters = ProposalWaiters::default();
        let mut dropped = Vec::new();
        for index in 5..8 {
            waiters.appended(at(index, 2), Some(waiter(index)), 10, &mut dropped);
        }
        waiters.appended(at(6, 4), Some(waiter(60)), 10, &mut dropped);
        assert_eq!(dropped, [waiter(7), waiter(6)]);
        assert_eq!((waiters.count(), waiters.bytes()), (2, 20));
        assert_eq!(waiters.take(at(5, 2), &mut dropped), Some(waiter(5)));
        assert_eq!(waiters.take(at(6, 4), &mut dropped), Some(waiter(60)));
    }

    #[test]
    fn forwarded_proposal_is_found_by_id_or_expires() {
        let mut waiters = ProposalWaiters::default();
        let deadline = Duration::from_secs(5);
        for id in 1..4 {
            waiters.forwarded(id, id, Some(waiter(id)), 10, deadline * id as u32);
        }
        assert_eq!(waiters.take_forwarded(2), Some(waiter(2)));
        assert_eq!(waiters.take_forwarded(2), None);
        assert_eq!(waiters.expire(deadline), [waiter(1)]);
        assert_eq!(waiters.take_forwarded(1), None);
        assert_eq!((waiters.count(), waiters.bytes()), (1, 10));
        assert_eq!(waiters.expire_before_term(3), []);
        assert_eq!(waiters.expire_before_term(4), [waiter(3)]);
        assert_eq!(waiters.bytes(), 0);
    }
}
