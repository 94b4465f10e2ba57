//! Caches the key index entries that a prefetch found, so that writes to those keys need not descend the tree again.

use super::super::entry::Entry;
use crate::pages::prefetch::PREFETCH_BATCH;
use rustc_hash::FxBuildHasher;
use std::hash::BuildHasher;

/// Enough cache slots that the keys of one prefetch batch rarely collide.
const SLOTS: usize = 8 * PREFETCH_BATCH;

/// A direct-mapped cache of leaf entries, by key hash. The tree removes an entry from it before retiring the entry.
pub(super) struct IndexEntryCache(Box<[Option<(u64, Entry)>; SLOTS]>);

impl IndexEntryCache {
    pub fn new() -> IndexEntryCache {
        IndexEntryCache(Box::new([None; SLOTS]))
    }

    /// Caches the entry of `key`, evicting any other in its slot.
    pub fn insert(&mut self, key: &[u8], entry: Entry) {
        let (hash, slot) = slot_of(key);
        self.0[slot] = Some((hash, entry));
    }

    /// The entry of `key`, if it is cached.
    pub fn get(&self, key: &[u8]) -> Option<Entry> {
        let (hash, slot) = slot_of(key);
        let (_, entry) = self.0[slot].filter(|(cached, _)| *cached == hash)?;
        // SAFETY: a cached entry is in the tree.
        (unsafe { entry.key() } == key).then_some(entry)
    }

    pub fn remove(&mut self, key: &[u8]) {
        self.0[slot_of(key).1] = None;
    }
}

fn slot_of(key: &[u8]) -> (u64, usize) {
    let hash = FxBuildHasher.hash_one(key);
    (hash, hash as usize % SLOTS)
}
