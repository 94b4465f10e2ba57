//! The recent compactions and their hashes, shared between threads.
//!
//! Apply records each compaction, so that it can be hashed before it removes anything. One serve core computes the
//! hash and records it, after which any thread can serve HashKV for that compacted revision. As in etcd, only the last
//! few are kept, and only in memory.

use crate::limits::COMPACTION_HASHES_KEPT;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// A compaction that was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// The previous compact revision, or -1.
    pub previous: i64,
    /// The new compact revision.
    pub revision: i64,
}

/// A hash of the key-value history up to a revision, as HashKV returns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvHash {
    /// The CRC-32C of the history.
    pub hash: u32,
    /// The compact revision when the hash was taken. For a compaction's own hash, the previous compact revision.
    pub compact_revision: i64,
    /// The revision up to which the history was hashed.
    pub revision: i64,
}

/// The last compactions, which apply records, and their hashes, which one serve core computes.
#[derive(Debug, Default)]
pub struct CompactionHistory {
    applied: SingleWriterRing<2>,
    hashed: SingleWriterRing<3>,
}

impl CompactionHistory {
    /// Records a compaction that has been applied and is about to be published.
    pub fn record_applied(&self, compaction: Compaction) {
        self.applied.push([compaction.previous, compaction.revision]);
    }

    /// The oldest retained compaction above `revision`.
    pub fn after(&self, revision: i64) -> Option<Compaction> {
        let mut found = None;
        for [previous, compacted] in self.applied.newest_first() {
            if compacted <= revision {
                break;
            }
            let revision = compacted;
            found = Some(Compaction { previous, revision });
        }
        found
    }

    /// Records the hash of a compaction. Revisions must increase.
    pub fn record_hash(&self, hash: KvHash) {
        self.hashed
            .push([i64::from(hash.hash), hash.compact_revision, hash.revision]);
    }

    /// The retained compaction hashes, newest first.
    pub fn hashes(&self) -> impl Iterator<Item = KvHash> {
        let kept = self.hashed.newest_first();
        kept.map(|[hash, compact_revision, revision]| KvHash {
            hash: hash as u32,
            compact_revision,
            revision,
        })
    }

    /// The hash of the compaction at `revision`, if it is retained.
    pub fn hash_at(&self, revision: i64) -> Option<KvHash> {
        self.hashes().find(|hash| hash.revision == revision)
    }
}

/// The ring buffer has twice as many slots as are read, so that a reader can finish while the writer continues.
const SLOTS: usize = 2 * COMPACTION_HASHES_KEPT;

/// A lock-free ring of the last [`COMPACTION_HASHES_KEPT`] entries, with one writer and any number of readers.
#[derive(Debug)]
struct SingleWriterRing<const WORDS: usize> {
    /// The number of entries ever written. Entry n is in slot n modulo [`SLOTS`].
    written: AtomicU64,
    slots: [[AtomicI64; WORDS]; SLOTS],
}

impl<const WORDS: usize> Default for SingleWriterRing<WORDS> {
    fn default() -> Self {
        SingleWriterRing {
            written: AtomicU64::new(0),
            slots: std::array::from_fn(|_| std::array::from_fn(|_| AtomicI64::new(0))),
        }
    }
}

impl<const WORDS: usize> SingleWriterRing<WORDS> {
    fn push(&self, entry: [i64; WORDS]) {
        let nth = self.written.load(Ordering::SeqCst);
        for (slot, number) in self.slots[nth as usize % SLOTS].iter().zip(entry) {
            slot.store(number, Ordering::SeqCst);
        }
        self.written.store(nth + 1, Ordering::SeqCst);
    }

    fn newest_first(&self) -> impl Iterator<Item = [i64; WORDS]> {
        let written = self.written.load(Ordering::SeqCst);
        let oldest = written.saturating_sub(COMPACTION_HASHES_KEPT as u64);
        (oldest..written).rev().map_while(|nth| self.read(nth))
    }

    /// Reads the ring buffer's entry number `nth`. `None` if the writer may have started to reuse its slot.
    fn read(&self, nth: u64) -> Option<[i64; WORDS]> {
        let slot = &self.slots[nth as usize % SLOTS];
        let entry = std::array::from_fn(|at| slot[at].load(Ordering::SeqCst));
        (self.written.load(Ordering::SeqCst) < nth + SLOTS as u64).then_some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_returns_the_next_compaction() {
        let compactions = CompactionHistory::default();
        assert_eq!(compactions.after(-1), None);
        for revision in 1..=5 {
            let previous = revision - 1;
            compactions.record_applied(Compaction { previous, revision });
        }
        let after = |revision| compactions.after(revision).map(|next| (next.previous, next.revision));
        assert_eq!([after(-1), after(3), after(5)], [Some((0, 1)), Some((3, 4)), None]);
    }

    #[test]
    fn the_last_hashes_are_kept() {
        let compactions = CompactionHistory::default();
        for revision in 1..=32 {
            compactions.record_hash(KvHash {
                hash: u32::MAX - revision as u32,
                compact_revision: revision - 1,
                revision,
            });
        }
        let kept: Vec<i64> = compactions.hashes().map(|hash| hash.revision).collect();
        assert_eq!(kept, Vec::from_iter((23..=32).rev()));
        assert_eq!(compactions.hash_at(22), None);
        let expected = KvHash {
            hash: u32::MAX - 23,
            compact_revision: 22,
            revision: 23,
        };
        assert_eq!(compactions.hash_at(23), Some(expected));
    }

    /// A reader never sees a partly written entry, however fast the writer is.
    #[test]
    fn no_entry_is_torn() {
        let recent = SingleWriterRing::<3>::default();
        std::thread::scope(|scope| {
            scope.spawn(|| (0..200_000).for_each(|number| recent.push([number; 3])));
            let mut last = 0;
            while last < 199_999 {
                for [first, second, third] in recent.newest_first() {
                    assert_eq!((first, second), (second, third));
                    last = last.max(first);
                }
            }
        });
    }
}
