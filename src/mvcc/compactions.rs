//! What cores tell each other of compactions: the log core which there were, so that each is hashed before it removes
//! anything; the core that hashes them what came out, which any core can then answer for a compacted revision.
//!
//! Of both the last few, as etcd keeps them: in memory, until the member ends.

use crate::limits::COMPACTION_HASHES_KEPT;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// A compaction that was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// The compact revision before; -1 for none.
    pub previous: i64,
    /// The compact revision since.
    pub revision: i64,
}

/// A hash of the history up to a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvHash {
    /// CRC-32C.
    pub hash: u32,
    /// The compact revision at the time; of a compaction the one before it.
    pub compact_revision: i64,
    /// The revision hashed up to.
    pub revision: i64,
}

/// The last compactions and their hashes. The log core writes the former, one serve core the latter.
#[derive(Debug, Default)]
pub struct CompactionHistory {
    applied: Recent<2>,
    hashed: Recent<3>,
}

impl CompactionHistory {
    /// A compaction was applied, and is published next.
    pub fn record_applied(&self, compaction: Compaction) {
        self.applied.push([compaction.previous, compaction.revision]);
    }

    /// The first compaction beyond a revision of those that are remembered.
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

    /// Keeps what a compaction hashed. Their revisions only grow.
    pub fn record_hash(&self, hash: KvHash) {
        self.hashed
            .push([i64::from(hash.hash), hash.compact_revision, hash.revision]);
    }

    /// What is kept, the newest first.
    pub fn hashes(&self) -> impl Iterator<Item = KvHash> {
        let kept = self.hashed.newest_first();
        kept.map(|[hash, compact_revision, revision]| KvHash {
            hash: hash as u32,
            compact_revision,
            revision,
        })
    }

    /// What the compaction at a revision hashed, if it is kept.
    pub fn hash_at(&self, revision: i64) -> Option<KvHash> {
        self.hashes().find(|hash| hash.revision == revision)
    }
}

/// Places for entries. More than are read, so that a reader has time while the writer goes on.
const PLACES: usize = 2 * COMPACTION_HASHES_KEPT;

/// The last [`COMPACTION_HASHES_KEPT`] entries that one thread writes, for any thread to read without a lock.
#[derive(Debug)]
struct Recent<const NUMBERS: usize> {
    /// How many were ever written: each has the place of its number, modulo [`PLACES`].
    written: AtomicU64,
    places: [[AtomicI64; NUMBERS]; PLACES],
}

impl<const NUMBERS: usize> Default for Recent<NUMBERS> {
    fn default() -> Self {
        Recent {
            written: AtomicU64::new(0),
            places: std::array::from_fn(|_| std::array::from_fn(|_| AtomicI64::new(0))),
        }
    }
}

impl<const NUMBERS: usize> Recent<NUMBERS> {
    fn push(&self, entry: [i64; NUMBERS]) {
        let nth = self.written.load(Ordering::SeqCst);
        for (place, number) in self.places[nth as usize % PLACES].iter().zip(entry) {
            place.store(number, Ordering::SeqCst);
        }
        self.written.store(nth + 1, Ordering::SeqCst);
    }

    fn newest_first(&self) -> impl Iterator<Item = [i64; NUMBERS]> {
        let written = self.written.load(Ordering::SeqCst);
        let oldest = written.saturating_sub(COMPACTION_HASHES_KEPT as u64);
        (oldest..written).rev().map_while(|nth| self.read(nth))
    }

    /// `None` when the writer may have begun to use the place again, which it does once that many were written.
    fn read(&self, nth: u64) -> Option<[i64; NUMBERS]> {
        let place = &self.places[nth as usize % PLACES];
        let entry = std::array::from_fn(|at| place[at].load(Ordering::SeqCst));
        (self.written.load(Ordering::SeqCst) < nth + PLACES as u64).then_some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compactions_come_in_their_order() {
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

    /// A reader gets whole entries or none, however fast the writer is.
    #[test]
    fn no_entry_is_torn() {
        let recent = Recent::<3>::default();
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
