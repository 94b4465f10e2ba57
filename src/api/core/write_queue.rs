//! The queue in front of the log core, which orders writes by size and applies backpressure from watches.
//!
//! A large write waits while enough large writes are in flight to keep the WAL busy, so a small write never queues
//! behind more than that. While any core's watches are overloaded, all writes wait, which slows their clients down
//! until event delivery has caught up. That wait is bounded, so watches can never stop writes.
//!
//! Concurrent requests have no order, so passing one another is safe. Connections are still read meanwhile: they also
//! carry reads, and the window updates that watches need.

use crate::limits::overload::{
    LARGE_WRITE_BYTES, LARGE_WRITES_IN_FLIGHT_BYTES, WATCH_BACKPRESSURE_MAX, WATCH_BACKPRESSURE_SMALL,
};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The number of serve cores whose watches are overloaded. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct WatchBackpressure(Arc<AtomicUsize>);

impl WatchBackpressure {
    /// Reports that one core's state changed to `is_overloaded`.
    pub(super) fn changed(&self, is_overloaded: bool) {
        match is_overloaded {
            true => self.0.fetch_add(1, Ordering::Relaxed),
            false => self.0.fetch_sub(1, Ordering::Relaxed),
        };
    }

    fn is_active(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }
}

struct Queued<T> {
    write: T,
    bytes: usize,
    since: Duration,
}

/// See the module's description.
pub(super) struct WriteQueue<T> {
    small: VecDeque<Queued<T>>,
    large: VecDeque<Queued<T>>,
    /// Bytes of large writes that have not completed, and of those that are still queued.
    large_bytes: usize,
    large_queued_bytes: usize,
    backpressure: WatchBackpressure,
    /// Since when backpressure has been active without a break.
    throttled_since: Option<Duration>,
}

impl<T> WriteQueue<T> {
    pub fn new(backpressure: WatchBackpressure) -> WriteQueue<T> {
        WriteQueue {
            small: VecDeque::new(),
            large: VecDeque::new(),
            large_bytes: 0,
            large_queued_bytes: 0,
            backpressure,
            throttled_since: None,
        }
    }

    /// Takes a write of `bytes` bytes. Returns it if it need not wait.
    pub fn push(&mut self, write: T, bytes: usize, since: Duration) -> Option<T> {
        let is_free = !self.backpressure.is_active();
        if bytes < LARGE_WRITE_BYTES {
            if is_free && self.small.is_empty() {
                return Some(write);
            }
            self.small.push_back(Queued { write, bytes, since });
            return None;
        }
        let passes = is_free && self.large.is_empty() && self.has_capacity();
        self.large_bytes += bytes;
        if passes {
            return Some(write);
        }
        self.large_queued_bytes += bytes;
        self.large.push_back(Queued { write, bytes, since });
        None
    }

    /// A write of `bytes` bytes completed or timed out.
    pub fn completed(&mut self, bytes: usize) {
        if bytes >= LARGE_WRITE_BYTES {
            self.large_bytes -= bytes;
        }
    }

    /// The next write that may go to the log core.
    pub fn pop(&mut self, now: Duration) -> Option<T> {
        self.throttled_since = self
            .backpressure
            .is_active()
            .then(|| self.throttled_since.unwrap_or(now));
        let (small_delay, large_delay) = match self.throttled_since {
            None => (Duration::ZERO, Duration::ZERO),
            // If delaying large writes has not helped for long, the small ones are the load.
            Some(since) => (
                (now.saturating_sub(since) / 4).clamp(WATCH_BACKPRESSURE_SMALL, WATCH_BACKPRESSURE_MAX),
                WATCH_BACKPRESSURE_MAX,
            ),
        };
        if let Some(queued) = self.small.pop_front_if(|queued| queued.since + small_delay <= now) {
            return Some(queued.write);
        }
        let has_capacity = self.has_capacity();
        let queued = (self.large).pop_front_if(|queued| has_capacity && queued.since + large_delay <= now)?;
        self.large_queued_bytes -= queued.bytes;
        Some(queued.write)
    }

    /// Whether writes wait for watches. No completion announces the end of that, so the owner has to poll.
    pub fn is_throttled(&self) -> bool {
        self.throttled_since.is_some() && !(self.small.is_empty() && self.large.is_empty())
    }

    fn has_capacity(&self) -> bool {
        // A write can time out while it is queued.
        self.large_bytes.saturating_sub(self.large_queued_bytes) < LARGE_WRITES_IN_FLIGHT_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HALF: usize = LARGE_WRITES_IN_FLIGHT_BYTES / 2;
    const ZERO: Duration = Duration::ZERO;

    #[test]
    fn a_small_write_passes_queued_large_ones() {
        let mut queue = WriteQueue::new(WatchBackpressure::default());
        let passed = [1, 2, 3, 4].map(|write| queue.push(write, HALF, ZERO));
        assert_eq!(passed, [Some(1), Some(2), None, None]);
        assert_eq!(queue.push(5, 100, ZERO), Some(5));
        assert_eq!(queue.pop(ZERO), None);
        queue.completed(HALF);
        assert_eq!([queue.pop(ZERO), queue.pop(ZERO)], [Some(3), None]);
    }

    #[test]
    fn overloaded_watches_delay_writes_for_a_bounded_time() {
        let backpressure = WatchBackpressure::default();
        let mut queue = WriteQueue::new(backpressure.clone());
        backpressure.changed(true);
        assert_eq!([queue.push(1, HALF, ZERO), queue.push(2, 100, ZERO)], [None, None]);
        assert_eq!(queue.pop(ZERO), None);
        assert!(queue.is_throttled());
        assert_eq!(queue.pop(WATCH_BACKPRESSURE_SMALL), Some(2));
        assert_eq!(queue.pop(WATCH_BACKPRESSURE_SMALL), None);
        assert_eq!(queue.pop(WATCH_BACKPRESSURE_MAX), Some(1));
        assert!(!queue.is_throttled());
    }

    #[test]
    fn writes_resume_as_soon_as_watches_have_caught_up() {
        let backpressure = WatchBackpressure::default();
        let mut queue = WriteQueue::new(backpressure.clone());
        backpressure.changed(true);
        assert_eq!(queue.push(1, HALF, ZERO), None);
        assert_eq!(queue.pop(ZERO), None);
        backpressure.changed(false);
        assert_eq!(queue.pop(ZERO), Some(1));
    }
}
