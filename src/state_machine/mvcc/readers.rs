//! Tracks the revisions that in-flight reads and responses still need, so that compaction does not remove them.
//!
//! A read that yields resumes in a newer state of the store, from which a compaction may have pruned what it needs. So
//! each serve core publishes the lowest revision among its running reads, and a compaction starts removing only
//! when all of them are high enough (safety rule 10). Each thread writes one word, which compaction reads.
//!
//! The response to a write is built from the index after apply, later and on another thread. That thread cannot
//! register the read before the outcome arrives, so apply attaches a [`CompactionGuard`], which protects the revision
//! until it is dropped (safety rule 13).

use super::compactions::CompactionHistory;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// The lowest revision that in-flight reads need, for each serve core.
#[derive(Clone, Debug)]
pub struct ActiveReadRevisions {
    lowest: Arc<[AtomicI64]>,
    compactions: Arc<CompactionHistory>,
}

impl ActiveReadRevisions {
    /// Starts with no read on any of the `cores` serve cores.
    pub fn new(cores: usize) -> ActiveReadRevisions {
        ActiveReadRevisions {
            lowest: (0..cores).map(|_| AtomicI64::new(i64::MAX)).collect(),
            compactions: Arc::default(),
        }
    }

    /// The recent compactions and their hashes.
    pub fn compactions(&self) -> &CompactionHistory {
        &self.compactions
    }

    /// The number of threads whose reads are tracked.
    pub fn cores(&self) -> usize {
        self.lowest.len()
    }

    /// Publishes the lowest revision that thread number `core` is reading, or `i64::MAX` for none. A new read must
    /// check the compact revision again after this call.
    pub fn set(&self, core: usize, lowest: i64) {
        self.lowest[core].store(lowest, Ordering::SeqCst);
    }

    /// The lowest revision that any thread is reading.
    pub fn lowest(&self) -> i64 {
        self.lowest
            .iter()
            .map(|lowest| lowest.load(Ordering::SeqCst))
            .min()
            .unwrap_or(i64::MAX)
    }
}

/// Prevents compaction from removing the records that a response will read, until it and all its clones are dropped.
#[derive(Clone, Debug)]
pub struct CompactionGuard {
    /// The reference count tells [`CompactionGuards`] whether a response still needs this revision.
    _count: Arc<()>,
}

/// The revisions that pending responses protect from compaction. Owned by the thread that applies entries.
#[derive(Debug, Default)]
pub struct CompactionGuards {
    outstanding: Vec<(i64, Arc<()>)>,
}

impl CompactionGuards {
    /// Keeps compaction from removing the records that a read at `at_main` sees, until the result is dropped.
    pub fn acquire(&mut self, at_main: i64) -> CompactionGuard {
        self.forget_dropped();
        let count = Arc::new(());
        self.outstanding.push((at_main, count.clone()));
        CompactionGuard { _count: count }
    }

    /// The lowest revision that a pending response protects from compaction; `i64::MAX` for none.
    pub fn lowest(&mut self) -> i64 {
        self.forget_dropped();
        self.outstanding
            .iter()
            .map(|(at_main, _)| *at_main)
            .min()
            .unwrap_or(i64::MAX)
    }

    fn forget_dropped(&mut self) {
        // `get_mut` has acquire ordering, so reads under a guard happen before the guard is seen as dropped.
        self.outstanding.retain_mut(|(_, count)| Arc::get_mut(count).is_none());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_lasts_until_its_last_clone() {
        let mut holds = CompactionGuards::default();
        let low = holds.acquire(5);
        let high = holds.acquire(9);
        let clone = low.clone();
        assert_eq!(holds.lowest(), 5);
        drop(low);
        assert_eq!(holds.lowest(), 5);
        std::thread::spawn(move || drop(clone)).join().unwrap();
        assert_eq!(holds.lowest(), 9);
        drop(high);
        assert_eq!(holds.lowest(), i64::MAX);
    }

    #[test]
    fn lowest_is_the_minimum_over_all_cores() {
        let readers = ActiveReadRevisions::new(2);
        assert_eq!(readers.lowest(), i64::MAX);
        readers.set(0, 9);
        readers.set(1, 7);
        assert_eq!(readers.lowest(), 7);
        readers.set(1, i64::MAX);
        assert_eq!(readers.lowest(), 9);
    }
}
