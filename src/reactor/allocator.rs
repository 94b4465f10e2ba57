//! How the C library's allocator is to deal with large pieces, and with what a burst of work leaves behind it.

use crate::limits::{BURST_IDLE_BYTES, BURST_POLL_INTERVAL};
use std::time::Duration;

/// Pieces from this size on are mapped and unmapped one by one: the window's blocks. What answers are made of is
/// smaller; to map that anew for each of them costs more than all else of an answer of 256 KiB. For that some 16 MiB
/// more stay resident with a million keys, free between pieces in use.
#[cfg(target_env = "gnu")]
const MAPPED_BYTES: libc::c_int = 1 << 20;
/// What may be free at a heap's end before it is given back. Behind a burst all of it is ([`trim`]).
#[cfg(target_env = "gnu")]
const FREE_BYTES_MAX: libc::c_int = 4 << 20;

/// Has large pieces mapped one by one, whatever was freed before. To be called once, before other threads start.
///
/// Left alone, glibc raises that size when such a piece is freed. Then the window's blocks, the largest pieces there
/// are, come from the heap, where small pieces that live longer keep their memory from being given back.
pub fn set_malloc_thresholds() {
    #[cfg(target_env = "gnu")]
    {
        // SAFETY: mallopt touches the allocator's own settings only, and no other thread runs yet.
        let done = unsafe {
            libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_BYTES) == 1
                && libc::mallopt(libc::M_TRIM_THRESHOLD, FREE_BYTES_MAX) == 1
        };
        if !done {
            tracing::warn!("the allocator keeps its own threshold for mapping memory");
        }
    }
}

/// Gives freed memory back to the system, also from between pieces that are still in use. Some milliseconds, in which
/// other threads that allocate may wait: for after a burst.
pub fn trim() {
    #[cfg(target_env = "gnu")]
    {
        // SAFETY: malloc_trim takes the allocator's own locks and touches free memory only.
        unsafe { libc::malloc_trim(0) };
    }
}

/// Finds the ends of bursts of work, behind which [`trim`] is worth its while.
pub struct BurstDetector {
    /// So many bytes are one.
    least_bytes: u64,
    looked_at: Duration,
    seen_bytes: u64,
    burst_bytes: u64,
}

impl BurstDetector {
    /// For a thread to which so many bytes of work are a burst.
    pub fn new(least_bytes: u64) -> BurstDetector {
        BurstDetector {
            least_bytes,
            looked_at: Duration::ZERO,
            seen_bytes: 0,
            burst_bytes: 0,
        }
    }

    /// Whether a burst is over, given the time and the bytes that a thread has worked on in its life. Says so once.
    pub fn is_over(&mut self, now: Duration, bytes: u64) -> bool {
        if now < self.looked_at + BURST_POLL_INTERVAL {
            return false;
        }
        self.looked_at = now;
        let latest = bytes.saturating_sub(self.seen_bytes);
        self.seen_bytes = bytes;
        self.burst_bytes += latest;
        let over = self.burst_bytes >= self.least_bytes && latest <= BURST_IDLE_BYTES;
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
    fn a_burst_is_over_once() {
        let (mut bursts, mut bytes, mut now) = (BurstDetector::new(BURST_BYTES), 0, Duration::ZERO);
        let mut look = |worked: u64| {
            now += BURST_POLL_INTERVAL;
            bytes += worked;
            bursts.is_over(now, bytes)
        };
        assert!(!look(BURST_IDLE_BYTES));
        assert!(!look(BURST_BYTES));
        assert!(!look(BURST_BYTES));
        assert!(look(BURST_IDLE_BYTES));
        assert!(!look(0) && !look(BURST_BYTES / 2) && !look(0) && !look(BURST_BYTES / 2));
        assert!(look(0));
    }

    fn resident() -> usize {
        let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
        statm.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
    }

    /// Blocks that are freed leave the process although small pieces allocated among them stay.
    #[test]
    fn stress_freed_blocks_are_given_back() {
        super::set_malloc_thresholds();
        let mut small = Vec::new();
        let mut block = || {
            small.push(vec![1u8; 100]);
            vec![1u8; 1 << 20]
        };
        // The first block that is freed would raise the threshold.
        drop(block());
        let blocks: Vec<_> = (0..384).map(|_| block()).collect();
        let full = resident();
        drop(blocks);
        // Other tests run beside this one.
        assert!(resident() + (192 << 20) < full, "{full} bytes, then {}", resident());
    }

    #[test]
    fn stress_freed_pieces_between_others_are_given_back() {
        let pieces: Vec<_> = (0..4096).map(|_| vec![1u8; 60_000]).collect();
        let (kept, freed): (Vec<_>, Vec<_>) = pieces.into_iter().enumerate().partition(|(at, _)| at % 8 == 0);
        let full = resident();
        drop(freed);
        super::trim();
        assert!(resident() + (128 << 20) < full, "{full} bytes, then {}", resident());
        drop(kept);
    }
}
