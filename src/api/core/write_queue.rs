//! The queue of writes to propose to raft: orders them by size, and applies backpressure from watches and checkpoints.
//!
//! A large write waits while enough large writes are in flight to keep the WAL busy, so a small write never queues
//! behind more than that. While any thread's watches are overloaded, all writes wait, which slows their clients down
//! until event delivery has caught up. That wait is bounded, so watches can never stop writes. While checkpoints lag,
//! only large writes wait: that keeps apply from reaching its hard limit, where small writes would stall too. Their
//! delay grows with the lag, so that clients slow down to the checkpoints' rate instead of stopping for a whole one.
//!
//! A steady stream of large writes also waits briefly, to be proposed in batches (see [`WriteCoalescer`]).
//!
//! Concurrent requests have no order, so passing one another is safe. Connections are still read meanwhile: they also
//! carry reads, and the window updates that watches need.

use super::write_coalescer::WriteCoalescer;
use crate::limits::overload::{
    LARGE_WRITE_BYTES, LARGE_WRITES_IN_FLIGHT_BYTES, LARGE_WRITES_IN_FLIGHT_BYTES_MIN, THROTTLE_DELAY_MAX,
    THROTTLE_DELAY_SMALL, WRITE_COALESCE_BYTES_MAX,
};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

/// The signals that delay writes: overloaded watches and lagging checkpoints. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct WriteThrottle(Arc<WriteOverloadSignals>);

#[derive(Debug, Default)]
struct WriteOverloadSignals {
    /// The number of serving threads whose watches are overloaded.
    overloaded_hubs: AtomicUsize,
    checkpoint_lag_percent: AtomicU32,
}

impl WriteThrottle {
    /// Reports that one serving thread's watches have become overloaded, or have recovered.
    pub(super) fn watches_changed(&self, is_overloaded: bool) {
        match is_overloaded {
            true => self.0.overloaded_hubs.fetch_add(1, Ordering::Relaxed),
            false => self.0.overloaded_hubs.fetch_sub(1, Ordering::Relaxed),
        };
    }

    /// Records how far checkpoints lag, from 0 (no delay) to 100 (the longest delay). The raft loop calls this in every
    /// iteration.
    pub fn set_checkpoint_lag(&self, percent: u32) {
        // Store only on change, because every thread that serves clients reads this cache line for each write.
        if self.0.checkpoint_lag_percent.load(Ordering::Relaxed) != percent {
            self.0.checkpoint_lag_percent.store(percent, Ordering::Relaxed);
        }
    }

    fn are_watches_overloaded(&self) -> bool {
        self.0.overloaded_hubs.load(Ordering::Relaxed) > 0
    }

    /// The delay of large writes. It is quadratic in the checkpoint lag, so that a short burst is hardly delayed.
    fn checkpoint_delay(&self) -> Duration {
        let percent = self.0.checkpoint_lag_percent.load(Ordering::Relaxed);
        THROTTLE_DELAY_MAX / 10_000 * percent * percent
    }
}

struct QueuedWrite<T> {
    write: T,
    bytes: usize,
    since: Duration,
}

/// Writes that wait to be proposed to raft, with separate queues for small and large ones.
pub(super) struct WriteQueue<T> {
    small: VecDeque<QueuedWrite<T>>,
    large: VecDeque<QueuedWrite<T>>,
    /// Bytes of the large writes that have not completed. `large_queued_bytes` is the part that is still queued.
    large_bytes: usize,
    large_queued_bytes: usize,
    large_in_flight_bytes_max: usize,
    throttle: WriteThrottle,
    /// Since when watches have been overloaded without a break.
    throttled_since: Option<Duration>,
    /// Whether the write throttle delayed writes in the last `pop`.
    is_delaying: bool,
    pub coalescer: WriteCoalescer,
}

impl<T> WriteQueue<T> {
    /// `share_bytes` is this thread's part of the memory budget for proposals.
    pub fn new(throttle: WriteThrottle, coalesce_interval: Duration, share_bytes: usize) -> WriteQueue<T> {
        WriteQueue {
            small: VecDeque::new(),
            large: VecDeque::new(),
            large_bytes: 0,
            large_queued_bytes: 0,
            // Beyond the budget the raft thread rejects writes, so a small budget makes them wait earlier.
            large_in_flight_bytes_max: share_bytes
                .clamp(LARGE_WRITES_IN_FLIGHT_BYTES_MIN, LARGE_WRITES_IN_FLIGHT_BYTES),
            throttle,
            throttled_since: None,
            is_delaying: false,
            coalescer: WriteCoalescer::new(coalesce_interval),
        }
    }

    /// Queues a write of `bytes` bytes, or returns it if it may be proposed at once.
    pub fn push(&mut self, write: T, bytes: usize, since: Duration) -> Option<T> {
        // A new delay would also hold the writes that are due, but still queued for capacity or by the throttle.
        let has_due_writes = !self.large.is_empty() && self.coalescer.deadline().is_none();
        let may_wait = !has_due_writes && self.large_queued_bytes + bytes <= WRITE_COALESCE_BYTES_MAX;
        self.coalescer.arrived(bytes >= LARGE_WRITE_BYTES && may_wait, since);
        let is_free = !self.throttle.are_watches_overloaded();
        if bytes < LARGE_WRITE_BYTES {
            if is_free && self.small.is_empty() {
                return Some(write);
            }
            self.small.push_back(QueuedWrite { write, bytes, since });
            return None;
        }
        let passes =
            is_free && self.throttle.checkpoint_delay().is_zero() && self.large.is_empty() && self.may_release_large();
        self.large_bytes += bytes;
        if passes {
            return Some(write);
        }
        self.large_queued_bytes += bytes;
        self.large.push_back(QueuedWrite { write, bytes, since });
        None
    }

    /// Records that a write of `bytes` bytes completed or timed out.
    pub fn completed(&mut self, bytes: usize) {
        if bytes >= LARGE_WRITE_BYTES {
            self.large_bytes -= bytes;
        }
    }

    /// The next queued write that may be proposed.
    pub fn pop(&mut self, now: Duration) -> Option<T> {
        self.throttled_since = self
            .throttle
            .are_watches_overloaded()
            .then(|| self.throttled_since.unwrap_or(now));
        let (small_delay, large_delay) = match self.throttled_since {
            None => (Duration::ZERO, self.throttle.checkpoint_delay()),
            // The longer watches stay overloaded, the more likely small writes cause it, so the longer those wait.
            Some(since) => (
                (now.saturating_sub(since) / 4).clamp(THROTTLE_DELAY_SMALL, THROTTLE_DELAY_MAX),
                THROTTLE_DELAY_MAX,
            ),
        };
        self.is_delaying = !large_delay.is_zero();
        if let Some(queued) = self.small.pop_front_if(|queued| queued.since + small_delay <= now) {
            return Some(queued.write);
        }
        let may_release = self.may_release_large();
        let queued = (self.large).pop_front_if(|queued| may_release && queued.since + large_delay <= now)?;
        self.large_queued_bytes -= queued.bytes;
        Some(queued.write)
    }

    /// Whether the throttle is delaying writes. No event signals the end of a delay, so the caller has to poll.
    pub fn is_throttled(&self) -> bool {
        self.is_delaying && !(self.small.is_empty() && self.large.is_empty())
    }

    fn may_release_large(&self) -> bool {
        // Saturate: a write that times out in the queue is subtracted from `large_bytes` before `large_queued_bytes`.
        let in_flight = self.large_bytes.saturating_sub(self.large_queued_bytes);
        in_flight < self.large_in_flight_bytes_max && self.coalescer.deadline().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HALF: usize = LARGE_WRITES_IN_FLIGHT_BYTES / 2;
    const ZERO: Duration = Duration::ZERO;

    #[test]
    fn a_small_write_passes_queued_large_ones() {
        let mut queue = WriteQueue::new(WriteThrottle::default(), ZERO, usize::MAX);
        let passed = [1, 2, 3, 4].map(|write| queue.push(write, HALF, ZERO));
        assert_eq!(passed, [Some(1), Some(2), None, None]);
        assert_eq!(queue.push(5, 100, ZERO), Some(5));
        assert_eq!(queue.pop(ZERO), None);
        queue.completed(HALF);
        assert_eq!([queue.pop(ZERO), queue.pop(ZERO)], [Some(3), None]);
    }

    #[test]
    fn a_small_memory_budget_queues_large_writes_earlier() {
        for (share_bytes, expected) in [(0, 2), (2 << 20, 2), (32 << 20, 3)] {
            let mut queue = WriteQueue::new(WriteThrottle::default(), ZERO, share_bytes);
            let passed = (0..4).filter_map(|write| queue.push(write, 1_400_000, ZERO));
            assert_eq!(passed.count(), expected, "with a share of {share_bytes} bytes");
        }
    }

    #[test]
    fn coalesced_writes_leave_with_a_small_one_or_at_their_deadline() {
        let (gap, interval) = (Duration::from_millis(1), Duration::from_millis(3));
        for has_small_write in [false, true] {
            let (mut queue, mut now) = (WriteQueue::new(WriteThrottle::default(), interval, usize::MAX), gap);
            while queue.push(1, LARGE_WRITE_BYTES, now).is_some() {
                queue.completed(LARGE_WRITE_BYTES);
                queue.coalescer.end_turn(now);
                now += gap;
                assert!(now < 1000 * gap);
            }
            assert_eq!(
                (queue.pop(now), queue.coalescer.deadline()),
                (None, Some(now + interval))
            );
            match has_small_write {
                true => assert_eq!(queue.push(2, 100, now), Some(2)),
                false => now += interval,
            }
            queue.coalescer.end_turn(now);
            assert_eq!(queue.pop(now), Some(1));
        }
    }

    /// Releases are limited in bytes, which must not limit the throughput to that many bytes per interval.
    #[test]
    fn coalescing_never_delays_a_write_beyond_the_interval() {
        let (gap, interval) = (Duration::from_millis(8), Duration::from_millis(100));
        for bytes in [LARGE_WRITE_BYTES, 100_000, 300_000, LARGE_WRITES_IN_FLIGHT_BYTES] {
            let (mut queue, mut in_flight) = (WriteQueue::new(WriteThrottle::default(), interval, usize::MAX), 0);
            for now in (1..1000).map(|nth| gap * nth) {
                let mut released = Vec::from_iter(queue.push(now, bytes, now));
                (0..in_flight).for_each(|_| queue.completed(bytes));
                queue.coalescer.end_turn(now);
                released.extend(std::iter::from_fn(|| queue.pop(now)));
                assert!(released.iter().all(|since| now - *since <= interval), "{bytes} bytes");
                in_flight = released.len();
            }
        }
    }

    #[test]
    fn overloaded_watches_delay_writes_for_a_bounded_time() {
        let throttle = WriteThrottle::default();
        let mut queue = WriteQueue::new(throttle.clone(), ZERO, usize::MAX);
        throttle.watches_changed(true);
        assert_eq!([queue.push(1, HALF, ZERO), queue.push(2, 100, ZERO)], [None, None]);
        assert_eq!(queue.pop(ZERO), None);
        assert!(queue.is_throttled());
        assert_eq!(queue.pop(THROTTLE_DELAY_SMALL), Some(2));
        assert_eq!(queue.pop(THROTTLE_DELAY_SMALL), None);
        assert_eq!(queue.pop(THROTTLE_DELAY_MAX), Some(1));
        assert!(!queue.is_throttled());
    }

    #[test]
    fn a_lagging_checkpoint_delays_only_large_writes() {
        let throttle = WriteThrottle::default();
        let mut queue = WriteQueue::new(throttle.clone(), ZERO, usize::MAX);
        throttle.set_checkpoint_lag(100);
        assert_eq!([queue.push(1, HALF, ZERO), queue.push(2, 100, ZERO)], [None, Some(2)]);
        assert_eq!(queue.pop(ZERO), None);
        assert!(queue.is_throttled());
        throttle.set_checkpoint_lag(0);
        assert_eq!(queue.pop(ZERO), Some(1));
    }

    #[test]
    fn delay_of_large_writes_grows_with_the_checkpoint_lag() {
        for (percent, millis) in [(10, 4), (50, 100), (100, 400)] {
            let (throttle, delay) = (WriteThrottle::default(), Duration::from_millis(millis));
            let mut queue = WriteQueue::new(throttle.clone(), ZERO, usize::MAX);
            throttle.set_checkpoint_lag(percent);
            assert_eq!(queue.push(1, HALF, ZERO), None);
            assert_eq!(queue.pop(delay - Duration::from_micros(1)), None);
            assert_eq!(queue.pop(delay), Some(1));
        }
    }

    #[test]
    fn writes_resume_as_soon_as_watches_have_caught_up() {
        let throttle = WriteThrottle::default();
        let mut queue = WriteQueue::new(throttle.clone(), ZERO, usize::MAX);
        throttle.watches_changed(true);
        assert_eq!(queue.push(1, HALF, ZERO), None);
        assert_eq!(queue.pop(ZERO), None);
        throttle.watches_changed(false);
        assert_eq!(queue.pop(ZERO), Some(1));
    }
}
