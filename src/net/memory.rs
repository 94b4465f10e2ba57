//! What a core's connections hold in memory, against the core's shares of the memory budget.
//!
//! A part of an answer that takes a while to make has its room reserved first, so that many which begin together do not
//! all find the same room.
//!
//! Up to half of the share for answers, whoever has a window open may fill it. In the other half only those produce
//! more whose peers take it right away. When the share is used up nobody does, connections whose sockets are full are
//! not read, and those that have stood still the longest are closed. So peers that do not read cost the others
//! nothing but half of the share, and the server no more than all of it. New calls of a connection with much queued are
//! refused only beyond that half, and only if many of its responses are complete and unsent.
//!
//! Of requests that are not whole, the call that goes beyond the share fails. While they take more than half of it,
//! connections that leave theirs unfinished for the time of a stall are closed.

use super::ids::Call;
use crate::limits::{GRPC_ASSEMBLY_BYTES, HTTP_CONNECTION_QUEUE_BYTES, NET_BURST_BYTES, NET_BURST_RECEIVED_BYTES};
use crate::reactor::allocator::{self, BurstDetector};
use rustc_hash::FxHashSet;
use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// Bytes held for peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    /// To be sent.
    pub responses: usize,
    /// Received, and not a whole message yet.
    pub requests: usize,
}

/// Room for a part of an answer that is being made: it counts as if the part were queued. Dropped once that is, or will
/// not be.
#[derive(Debug)]
pub struct Reservation {
    promised: Rc<Cell<usize>>,
    bytes: usize,
}

impl Reservation {
    /// Its size.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.promised.set(self.promised.get() - self.bytes);
    }
}

/// All connections together, against the shares for answers and for requests that are not whole.
pub(super) struct Memory {
    answers_max: usize,
    requests_max: usize,
    pub(super) held: MemoryUsage,
    /// To be queued before long, see [`Reservation`].
    promised: Rc<Cell<usize>>,
    /// The most that answers took since the allocator was last told to give back.
    answers_peak: usize,
    received: BurstDetector,
    /// Calls that wait for room in the share, not for their peers, in turn.
    waiting: VecDeque<Call>,
    is_waiting: FxHashSet<Call>,
}

impl Memory {
    /// For a core without connections, with its shares in bytes.
    pub(super) fn new(answers_max: usize, requests_max: usize) -> Memory {
        Memory {
            answers_max,
            requests_max,
            held: MemoryUsage::default(),
            promised: Rc::default(),
            answers_peak: 0,
            received: BurstDetector::new(NET_BURST_RECEIVED_BYTES),
            waiting: VecDeque::new(),
            is_waiting: FxHashSet::default(),
        }
    }

    /// Takes note that a connection held `before` and holds `now`.
    pub(super) fn change(&mut self, before: MemoryUsage, now: MemoryUsage) {
        self.held.responses = self.held.responses + now.responses - before.responses;
        self.held.requests = self.held.requests + now.requests - before.requests;
    }

    /// The most that is to be held.
    pub(super) fn limits(&self) -> MemoryUsage {
        MemoryUsage {
            responses: self.answers_max,
            requests: self.requests_max,
        }
    }

    /// Whether answers take all there is for them.
    pub(super) fn is_full(&self) -> bool {
        self.held.responses >= self.answers_max
    }

    /// Whether answers take more than there is for them.
    pub(super) fn is_overfull(&self) -> bool {
        self.held.responses > self.answers_max
    }

    /// Whether requests that are not whole take more than there is for them.
    pub(super) fn has_too_many_requests(&self) -> bool {
        self.held.requests > self.requests_max
    }

    /// Whether they take more than half of it.
    pub(super) fn is_crowded(&self) -> bool {
        self.held.requests > self.requests_max / 2
    }

    /// Whether a call with a window may produce for it. `flows` tells whether its peer takes what it gets right away.
    pub(super) fn admits(&self, flows: impl FnOnce() -> bool) -> bool {
        // What answers take, and will before long.
        let held = self.held.responses + self.promised.get();
        held < self.answers_max / 2 || held < self.answers_max && flows()
    }

    /// Reserves room for a part of an answer.
    pub(super) fn reserve(&self, bytes: usize) -> Reservation {
        let promised = self.promised.clone();
        promised.set(promised.get() + bytes);
        Reservation { promised, bytes }
    }

    /// How much a connection that holds `own` may hold of unfinished messages.
    pub(super) fn assembly_max(&self, own: MemoryUsage) -> usize {
        let others = self.held.requests - own.requests;
        self.requests_max.saturating_sub(others).min(GRPC_ASSEMBLY_BYTES)
    }

    /// Above how many bytes queued on a connection that holds `own` new calls of it are refused: not while all
    /// connections together hold less than half of the share. A client with one connection reads large records and
    /// calls beside that.
    pub(super) fn queue_max(&self, own: MemoryUsage) -> usize {
        let others = self.held.responses - own.responses;
        (self.answers_max / 2)
            .saturating_sub(others)
            .max(HTTP_CONNECTION_QUEUE_BYTES)
    }

    /// Has a call woken when there is room.
    pub(super) fn wait(&mut self, call: Call) {
        if self.is_waiting.insert(call) {
            self.waiting.push_back(call);
        }
    }

    /// How many calls wait for room.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The call that has waited the longest, which waits no more.
    pub(super) fn next_waiting(&mut self) -> Option<Call> {
        let call = self.waiting.pop_front()?;
        self.is_waiting.remove(&call);
        Some(call)
    }

    /// Has the allocator give back what a burst of requests or answers left behind it. `received` counts all bytes that
    /// ever came.
    pub(super) fn give_back(&mut self, now: Duration, received: u64) {
        self.answers_peak = self.held.responses.max(self.answers_peak);
        let answered = self.answers_peak >= NET_BURST_BYTES && self.held.responses < self.answers_peak / 4;
        if answered {
            self.answers_peak = self.held.responses;
        }
        if self.received.is_over(now, received) || answered {
            allocator::trim();
        }
    }
}
