//! The keep-alives of one stream, or the TTL query of one call, from their arrival until their response.
//!
//! etcd handles keep-alives one at a time, so clients get responses in request order. Here they travel in concurrent
//! batches, and may complete out of order.

use crate::limits::leases::LIGHT_STREAM_REQUESTS;
use ringd_state_machine::auth::AuthError;
use std::collections::VecDeque;
use std::time::Duration;

/// A keep-alive's TTL in seconds, which is 0 if the lease does not exist.
pub(crate) type RenewalResult = Result<i64, AuthError>;

#[derive(Clone, Copy, Debug)]
enum Stage {
    Unsent,
    Sent,
    Done(RenewalResult),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseRequest {
    pub id: i64,
    /// The revision at its arrival. As in etcd, no renewal is reported at a revision after the lease's revocation.
    pub revision: i64,
    stage: Stage,
}

/// The requests of a call that have no response yet.
#[derive(Debug, Default)]
pub(crate) struct LeaseRequests {
    /// The number of responses sent, which is also the sequence number of the first pending request.
    responded: usize,
    pending: VecDeque<LeaseRequest>,
    /// The unsent requests before this position wait for `rewind`.
    cursor: usize,
    /// Since when the oldest pending request has been the oldest. As in etcd, its timeout starts only then.
    pub waiting_since: Duration,
    /// Whether the call is in its queue's list of ready calls.
    pub(crate) is_ready: bool,
    /// Whether the call is in its queue's list of deferred calls.
    pub(crate) is_deferred: bool,
}

impl LeaseRequests {
    pub(crate) fn count(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn push(&mut self, id: i64, revision: i64, now: Duration) {
        if self.pending.is_empty() {
            self.waiting_since = now;
        }
        let stage = Stage::Unsent;
        self.pending.push_back(LeaseRequest { id, revision, stage });
    }

    /// Marks the next unsent request as sent, and returns its sequence number and lease ID.
    pub(crate) fn take_unsent(&mut self) -> Option<(usize, i64)> {
        loop {
            let request = self.pending.get_mut(self.cursor)?;
            self.cursor += 1;
            if let Stage::Unsent = request.stage {
                request.stage = Stage::Sent;
                return Some((self.responded + self.cursor - 1, request.id));
            }
        }
    }

    pub(crate) fn may_have_unsent(&self) -> bool {
        self.cursor < self.pending.len()
    }

    /// Returns a sent request, to be taken again after `rewind`.
    pub(crate) fn put_back(&mut self, number: usize) {
        self.leave_batch(number, Stage::Unsent);
    }

    pub(crate) fn rewind(&mut self) {
        self.cursor = 0;
    }

    /// Sets the result of a sent request.
    pub(crate) fn resolve(&mut self, number: usize, result: RenewalResult) {
        self.leave_batch(number, Stage::Done(result));
    }

    fn leave_batch(&mut self, number: usize, next: Stage) {
        let request = &mut self.pending[number - self.responded];
        // A result must come from the one batch that has carried the request since its arrival (safety rule 20).
        assert!(matches!(request.stage, Stage::Sent), "{request:?} is in no batch");
        request.stage = next;
    }

    /// Removes the oldest request if its result is known.
    pub(crate) fn pop(&mut self, now: Duration) -> Option<(LeaseRequest, RenewalResult)> {
        let Stage::Done(result) = self.pending.front()?.stage else {
            return None;
        };
        self.responded += 1;
        self.cursor = self.cursor.saturating_sub(1);
        self.waiting_since = now;
        if self.pending.capacity() > LIGHT_STREAM_REQUESTS.max(4 * self.pending.len()) {
            self.pending.shrink_to(2 * self.pending.len());
        }
        Some((self.pending.pop_front()?, result))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::iter::from_fn;

    fn responses(requests: &mut LeaseRequests) -> Vec<(i64, i64)> {
        let popped = from_fn(|| requests.pop(Duration::ZERO));
        popped.map(|(request, ttl)| (request.id, ttl.unwrap())).collect()
    }

    #[test]
    fn responses_keep_the_request_order_across_a_retry() {
        let mut requests = LeaseRequests::default();
        for id in [7, 8, 7, 9] {
            requests.push(id, 1, Duration::ZERO);
        }
        assert_eq!(from_fn(|| requests.take_unsent()).count(), 4);
        requests.resolve(2, Ok(30));
        requests.put_back(1);
        assert_eq!(responses(&mut requests), []);
        requests.resolve(0, Ok(10));
        assert_eq!(responses(&mut requests), [(7, 10)]);
        assert_eq!(requests.take_unsent(), None);
        requests.rewind();
        assert_eq!(Vec::from_iter(from_fn(|| requests.take_unsent())), [(1, 8)]);
        requests.resolve(3, Ok(0));
        requests.resolve(1, Ok(20));
        assert_eq!(responses(&mut requests), [(8, 20), (7, 30), (9, 0)]);
    }
}
