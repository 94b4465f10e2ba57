//! Tunes glibc's malloc for large allocations, and returns memory to the OS after bursts of work.

use crate::limits::{BURST_IDLE_BYTES, BURST_POLL_INTERVAL};
use std::time::Duration;

/// Allocations of at least this size, such as the blocks that hold recent watch events, get their own mmap. Response
/// buffers are smaller on purpose: mapping one per response would cost more than all other work for a 256 KiB response.
/// The price is about 16 MiB of resident fragmentation with a million keys.
#[cfg(target_env = "gnu")]
const MMAP_THRESHOLD: libc::c_int = 1 << 20;
/// Free memory at the top of a heap above which it is returned to the OS: this fraction of the memory budget, within
/// these bounds. A checkpoint frees tens of megabytes that the next one would fault in again. After a burst, [`trim`]
/// returns all of it.
#[cfg(target_env = "gnu")]
const TRIM_THRESHOLD: (u64, u64, u64) = (256, 4 << 20, 64 << 20);

/// Fixes malloc's mmap and trim thresholds. Call once, before other threads start.
///
/// By default glibc raises the mmap threshold when a mapped allocation is freed. The blocks that hold recent watch
/// events, the largest allocations, would then come from the heap, where small long-lived allocations keep their memory
/// from being returned.
#[cfg_attr(not(target_env = "gnu"), allow(unused_variables))]
pub fn set_malloc_thresholds(memory_budget: u64) {
    #[cfg(target_env = "gnu")]
    {
        let (divisor, min, max) = TRIM_THRESHOLD;
        let trim_threshold = (memory_budget / divisor).clamp(min, max) as libc::c_int;
        // SAFETY: mallopt touches the allocator's own settings only, and no other thread runs yet.
        let done = unsafe {
            libc::mallopt(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD) == 1
                && libc::mallopt(libc::M_TRIM_THRESHOLD, trim_threshold) == 1
        };
        if !done {
            tracing::warn!("failed to set malloc thresholds; using glibc's defaults");
        }
    }
}

/// Returns free memory to the OS, including gaps between live allocations. Takes some milliseconds and may block other
/// threads that allocate, so call it only after a burst.
pub fn trim() {
    #[cfg(target_env = "gnu")]
    {
        // SAFETY: malloc_trim takes the allocator's own locks and touches free memory only.
        unsafe { libc::malloc_trim(0) };
    }
}

/// Detects the end of a burst of work, after which [`trim`] is worthwhile.
pub struct WorkBurstEndDetector {
    /// The minimum number of bytes processed that counts as a burst of work.
    min_bytes: u64,
    polled_at: Duration,
    seen_bytes: u64,
    burst_bytes: u64,
}

impl WorkBurstEndDetector {
    /// A detector for bursts of at least `min_bytes`.
    pub fn new(min_bytes: u64) -> WorkBurstEndDetector {
        WorkBurstEndDetector {
            min_bytes,
            polled_at: Duration::ZERO,
            seen_bytes: 0,
            burst_bytes: 0,
        }
    }

    /// Whether a burst has just ended, given the total bytes processed so far. Returns `true` once per burst.
    pub fn is_over(&mut self, now: Duration, bytes: u64) -> bool {
        if now < self.polled_at + BURST_POLL_INTERVAL {
            return false;
        }
        self.polled_at = now;
        let latest = bytes.saturating_sub(self.seen_bytes);
        self.seen_bytes = bytes;
        self.burst_bytes += latest;
        let over = self.burst_bytes >= self.min_bytes && latest <= BURST_IDLE_BYTES;
        if over {
            self.burst_bytes = 0;
        }
        over
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::BURST_BYTES;

    #[test]
    fn end_of_a_burst_is_reported_once() {
        let (mut bursts, mut bytes, mut now) = (WorkBurstEndDetector::new(BURST_BYTES), 0, Duration::ZERO);
        let mut poll = |worked: u64| {
            now += BURST_POLL_INTERVAL;
            bytes += worked;
            bursts.is_over(now, bytes)
        };
        assert!(!poll(BURST_IDLE_BYTES));
        assert!(!poll(BURST_BYTES));
        assert!(!poll(BURST_BYTES));
        assert!(poll(BURST_IDLE_BYTES));
        assert!(!poll(0) && !poll(BURST_BYTES / 2) && !poll(0) && !poll(BURST_BYTES / 2));
        assert!(poll(0));
    }

    fn resident() -> usize {
        let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
        statm.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
    }

    /// Freed blocks are returned to the OS even though small allocations made between them stay live.
    #[test]
    fn stress_freed_blocks_are_returned_to_the_os() {
        super::set_malloc_thresholds(0);
        let mut small = Vec::new();
        let mut block = || {
            small.push(vec![1u8; 100]);
            vec![1u8; 1 << 20]
        };
        // With glibc's defaults, freeing this first block would raise the mmap threshold.
        drop(block());
        let blocks: Vec<_> = (0..384).map(|_| block()).collect();
        let full = resident();
        drop(blocks);
        // Leave a margin for tests that run concurrently.
        assert!(resident() + (192 << 20) < full, "{full} bytes, then {}", resident());
    }

    #[test]
    fn stress_trim_returns_gaps_between_live_allocations() {
        let pieces: Vec<_> = (0..4096).map(|_| vec![1u8; 60_000]).collect();
        let (kept, freed): (Vec<_>, Vec<_>) = pieces.into_iter().enumerate().partition(|(at, _)| at % 8 == 0);
        let full = resident();
        drop(freed);
        super::trim();
        assert!(resident() + (128 << 20) < full, "{full} bytes, then {}", resident());
        drop(kept);
    }
}
