//! The writes that wait for the log, in one fair queue for cheap writes and one for costly ones.
//!
//! A fair queue starts every new flow at once, whatever its first item costs. In a single queue, a cheap write would
//! therefore wait for one costly write of each flow. Here it waits for one in all: after a costly write, cheap ones go
//! first until they have cost as much.

use super::policy::Flow;
use super::queue::FairQueue;

pub(crate) struct WriteQueue<T> {
    cheap: FairQueue<T>,
    costly: FairQueue<T>,
    /// The cost that cheap writes may still use before a costly one has its turn.
    cheap_credit: u64,
}

impl<T> Default for WriteQueue<T> {
    fn default() -> WriteQueue<T> {
        WriteQueue {
            cheap: FairQueue::default(),
            costly: FairQueue::default(),
            cheap_credit: 0,
        }
    }
}

impl<T> WriteQueue<T> {
    pub(crate) fn len(&self) -> usize {
        self.cheap.len() + self.costly.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether `flow` has a write of this kind in the queue.
    pub(crate) fn contains(&self, flow: Flow, is_costly: bool) -> bool {
        if is_costly { &self.costly } else { &self.cheap }.contains(flow)
    }

    pub(crate) fn push(&mut self, flow: Flow, is_costly: bool, write: T) {
        self.of_kind(is_costly).push(flow, 0, write);
    }

    /// Removes the next write, if `is_due` accepts it. The caller then charges its flow.
    pub(crate) fn pop_if(&mut self, is_due: impl FnOnce(&mut T) -> bool) -> Option<(Flow, T)> {
        let is_costly = !self.costly.is_empty() && (self.cheap_credit == 0 || self.cheap.is_empty());
        self.of_kind(is_costly).pop_if(is_due)
    }

    /// Records that a write which was queued as this kind has been admitted.
    pub(crate) fn charge(&mut self, flow: Flow, is_costly: bool, cost: u64) {
        self.of_kind(is_costly).charge(flow, cost);
        self.take_turn(is_costly, cost);
    }

    /// Lets a write bypass the waiting ones: a costly write if there are none, and a cheap one within its flow's share.
    pub(crate) fn try_bypass(&mut self, flow: Flow, is_costly: bool, cost: u64, burst: u64) -> bool {
        let bypasses = if is_costly {
            self.is_empty()
        } else {
            (self.cheap_credit > 0 || self.costly.is_empty()) && self.cheap.try_bypass(flow, cost, burst)
        };
        if bypasses {
            self.take_turn(is_costly, cost);
        }
        bypasses
    }

    /// Removes the writes that `is_expired` accepts.
    pub(crate) fn expire(&mut self, is_expired: impl Fn(&T) -> bool) -> Vec<T> {
        let mut expired = self.cheap.expire(&is_expired);
        expired.append(&mut self.costly.expire(&is_expired));
        expired
    }

    fn take_turn(&mut self, is_costly: bool, cost: u64) {
        self.cheap_credit = if is_costly {
            cost
        } else {
            self.cheap_credit.saturating_sub(cost)
        };
    }

    fn of_kind(&mut self, is_costly: bool) -> &mut FairQueue<T> {
        if is_costly { &mut self.costly } else { &mut self.cheap }
    }
}
