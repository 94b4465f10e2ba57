//! The entries that warming has found, so that the changes which follow need not go down the tree again.

use super::super::entry::Entry;
use crate::pages::prefetch::TOGETHER;
use rustc_hash::FxBuildHasher;
use std::hash::BuildHasher;

/// So many that keys which are warmed together seldom take each other's place.
const PLACES: usize = 8 * TOGETHER;

/// Some entries of a tree's leaves, by the hashes of their keys. The tree has each forgotten before it is retired.
pub(super) struct EntryCache(Box<[Option<(u64, Entry)>; PLACES]>);

impl EntryCache {
    pub fn new() -> EntryCache {
        EntryCache(Box::new([None; PLACES]))
    }

    /// Notes the entry of `key`, in the place of any other.
    pub fn note(&mut self, key: &[u8], entry: Entry) {
        let (hash, place) = place_of(key);
        self.0[place] = Some((hash, entry));
    }

    /// The entry of `key`, if it is here.
    pub fn get(&self, key: &[u8]) -> Option<Entry> {
        let (hash, place) = place_of(key);
        let (_, entry) = self.0[place].filter(|(noted, _)| *noted == hash)?;
        // SAFETY: an entry that is here is in the tree.
        (unsafe { entry.key() } == key).then_some(entry)
    }

    pub fn forget(&mut self, key: &[u8]) {
        self.0[place_of(key).1] = None;
    }
}

fn place_of(key: &[u8]) -> (u64, usize) {
    let hash = FxBuildHasher.hash_one(key);
    (hash, hash as usize % PLACES)
}
