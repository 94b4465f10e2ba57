//! Orders the keep-alive responses of one stream.
//!
//! etcd handles keep-alives one at a time, so clients get responses in request order. Here renewals run concurrently,
//! locally or on the leader, and may complete out of order.

use std::collections::VecDeque;

/// The lease keep-alive requests of a stream that have no response yet.
#[derive(Debug, Default)]
pub(in crate::api) struct KeepAlives {
    /// Number of responses sent, which is also the sequence number of the first pending request.
    responded: u64,
    /// The lease id of each pending request and, once known, its TTL in seconds.
    pending: VecDeque<(i64, Option<i64>)>,
}

impl KeepAlives {
    /// Adds a keep-alive request for this lease and returns its sequence number.
    pub fn push(&mut self, id: i64) -> u64 {
        self.pending.push_back((id, None));
        self.responded + self.pending.len() as u64 - 1
    }

    /// The number of pending keep-alive requests.
    pub fn count(&self) -> usize {
        self.pending.len()
    }

    /// The lease id of a pending keep-alive request.
    pub fn lease(&self, number: u64) -> Option<i64> {
        let position = usize::try_from(number.checked_sub(self.responded)?).ok()?;
        self.pending.get(position).map(|(id, _)| *id)
    }

    /// Sets the TTL for the response to a pending keep-alive request.
    pub fn resolve(&mut self, number: u64, ttl_s: i64) {
        if self.lease(number).is_some() {
            self.pending[(number - self.responded) as usize].1 = Some(ttl_s);
        }
    }

    /// Removes the oldest keep-alive request if its TTL is known. Returns the lease id and the TTL.
    pub fn pop(&mut self) -> Option<(i64, i64)> {
        let (id, Some(ttl_s)) = *self.pending.front()? else {
            return None;
        };
        self.pending.pop_front();
        self.responded += 1;
        Some((id, ttl_s))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_keep_the_request_order() {
        let mut keep_alives = KeepAlives::default();
        let numbers = [7, 8, 7].map(|id| keep_alives.push(id));
        keep_alives.resolve(numbers[1], 20);
        assert_eq!(keep_alives.pop(), None);
        keep_alives.resolve(numbers[0], 10);
        assert_eq!(
            [keep_alives.pop(), keep_alives.pop(), keep_alives.pop()],
            [Some((7, 10)), Some((8, 20)), None]
        );
        let fourth = keep_alives.push(9);
        keep_alives.resolve(fourth, 40);
        // Resolving a request that already has its response has no effect.
        keep_alives.resolve(numbers[0], 50);
        keep_alives.resolve(numbers[2], 0);
        assert_eq!(
            [keep_alives.pop(), keep_alives.pop(), keep_alives.pop()],
            [Some((7, 0)), Some((9, 40)), None]
        );
        assert_eq!(keep_alives.count(), 0);
    }
}
