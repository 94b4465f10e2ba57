//! A cache of verified pages, bounded in bytes, for one thread.
//!
//! Keyed by page number and generation, so that a page written anew is another entry. A clock hand looks for what was
//! not used since it last came by. The last few used stay even beyond the capacity, two large extents among them, so
//! that a reader that loads its missing pages always makes progress. A leaf may be thin (see `thin`): then it counts as
//! missing, but for the records that it still has.

use super::node::{LeafEntry, Node, Outside, thin_leaf};
use super::page::{Corrupt, Kind, PageAddress, TreeId, checksum};
use super::prefetch::{TOGETHER, prefetch_all};
use crate::limits::pages::{
    CACHE_EXCESS_BYTES, CACHE_MIN_ENTRIES, CACHE_MIN_LARGE_EXTENTS, CACHE_SHED_ENTRIES, EXTENT_PACK_BYTES, PAGE_BYTES,
    THIN_OVERHEAD_BYTES, THIN_SPARED_AGAIN_PERIODS, THIN_SPARED_PERIODS,
};
use rustc_hash::FxHashMap;
use std::ops::Add;
use std::sync::Arc;

/// A verified page or extent, shared by its clones.
#[derive(Clone)]
pub(super) struct Block(Arc<[u8]>);

impl Block {
    /// Copies and verifies what was read from `address`.
    pub fn verified(address: &PageAddress, bytes: &[u8]) -> Result<Block, Corrupt> {
        if bytes.len() < address.length() {
            let reason = format!("{} bytes of {} are there", bytes.len(), address.length());
            return Err(address.corrupt(reason));
        }
        let bytes = &bytes[..address.length()];
        match address.kind {
            Kind::Node { .. } => Node::check(address, bytes).map_err(|reason| address.corrupt(reason))?,
            Kind::Extent => {
                let computed = checksum(address.kind, bytes);
                if computed != address.checksum && !cfg!(fuzzing) {
                    let expected = address.checksum;
                    let reason =
                        format!("checksum of values: computed {computed:#010x}, its leaf says {expected:#010x}");
                    return Err(address.corrupt(reason));
                }
            }
        }
        Ok(Block(bytes.into()))
    }

    /// Copies bytes that are being written, and pads them with zeros to `length`.
    pub fn padded(bytes: &[u8], length: usize) -> Block {
        if bytes.len() == length {
            return Block(bytes.into());
        }
        let mut padded = Vec::with_capacity(length);
        padded.extend_from_slice(bytes);
        padded.resize(length, 0);
        Block(padded.into())
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Whether it is all of its page, and no thin leaf.
    fn is_whole(&self) -> bool {
        self.0.len() >= PAGE_BYTES
    }

    /// The bytes of a leaf entry that lie in this extent.
    pub fn outside(&self, outside: &Outside) -> &[u8] {
        &self.0[outside.offset as usize..(outside.offset + outside.length) as usize]
    }
}

type Key = (u32, u64, Kind);

/// Where a page is: what a reader needs beside its place in the round, which a use only writes to.
struct Held {
    block: Block,
    /// Its place in `entries`.
    index: usize,
}

struct Entry {
    key: Key,
    length: usize,
    /// The cache's count of uses when this was last used.
    used_at: u64,
    /// Used since the hand came by.
    referenced: bool,
    /// The first period in which it may be thinned.
    spared_until: u32,
}

impl Entry {
    fn note_use(&mut self, uses: &mut u64) {
        *uses += 1;
        self.used_at = *uses;
        self.referenced = true;
    }
}

/// What a cache holds, in bytes, and how often a page was looked for since it was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheUse {
    /// Of the pages in it.
    pub bytes: usize,
    /// What it may hold.
    pub capacity: usize,
    /// Pages that were there.
    pub hits: u64,
    /// Pages that had to be read first.
    pub misses: u64,
}

impl Add for CacheUse {
    type Output = CacheUse;

    fn add(self, other: CacheUse) -> CacheUse {
        CacheUse {
            bytes: self.bytes + other.bytes,
            capacity: self.capacity + other.capacity,
            hits: self.hits + other.hits,
            misses: self.misses + other.misses,
        }
    }
}

/// Verified pages of one thread.
pub struct PageCache {
    capacity: usize,
    bytes: usize,
    /// Pages found, and pages that came in.
    uses: u64,
    inserted: u64,
    misses: u64,
    resident_hits: u64,
    hand: usize,
    map: FxHashMap<Key, Held>,
    entries: Vec<Entry>,
    is_shedding: bool,
    period: u32,
}

impl PageCache {
    /// An empty cache that holds up to `capacity` bytes of pages.
    pub fn new(capacity: usize) -> PageCache {
        PageCache {
            capacity,
            bytes: 0,
            uses: 0,
            inserted: 0,
            misses: 0,
            resident_hits: 0,
            hand: 0,
            map: FxHashMap::default(),
            entries: Vec::new(),
            is_shedding: false,
            period: 0,
        }
    }

    /// What it holds and did.
    pub fn usage(&self) -> CacheUse {
        CacheUse {
            bytes: self.bytes,
            capacity: self.capacity,
            hits: self.uses - self.inserted + self.resident_hits,
            misses: self.misses,
        }
    }

    /// Whether so many bytes more would push nothing out.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.bytes + bytes <= self.capacity
    }

    /// Counts a page that this cache's reader found in the resident set.
    pub(super) fn count_resident_hit(&mut self) {
        self.resident_hits += 1;
    }

    /// Drops everything.
    pub fn clear(&mut self) {
        *self = PageCache::new(self.capacity);
    }

    fn key(address: &PageAddress) -> Key {
        (address.number, address.generation, address.kind)
    }

    /// The page, marked as just used.
    pub(super) fn get(&mut self, address: &PageAddress) -> Option<&Block> {
        let Some(held) = self.map.get(&Self::key(address)).filter(|held| held.block.is_whole()) else {
            self.misses += 1;
            return None;
        };
        let entry = &mut self.entries[held.index];
        entry.note_use(&mut self.uses);
        entry.spared_until = entry.spared_until.max(self.period + THIN_SPARED_PERIODS);
        Some(&held.block)
    }

    /// A leaf, thin or whole, and the place of `key` in it, if that is there; marked as just used.
    pub(super) fn get_part(&mut self, address: &PageAddress, key: &[u8]) -> Option<(Block, usize)> {
        let held = self.map.get(&Self::key(address))?;
        let index = Node::new(held.block.bytes()).position(key)?;
        self.entries[held.index].note_use(&mut self.uses);
        Some((held.block.clone(), index))
    }

    /// Whether the page is there, thin or whole.
    pub(super) fn contains_part(&self, address: &PageAddress) -> bool {
        self.map.contains_key(&Self::key(address))
    }

    /// The page, without a mark.
    pub(super) fn peek(&self, address: &PageAddress) -> Option<&Block> {
        Some(&self.map.get(&Self::key(address))?.block).filter(|block| block.is_whole())
    }

    /// Up to [`TOGETHER`] pages, thin or whole, that will be used soon: the memory is asked for their marks.
    pub(super) fn peek_all<'a>(&self, addresses: impl Iterator<Item = &'a PageAddress>) -> [Option<&Block>; TOGETHER] {
        let mut found = [None; TOGETHER];
        for (held, address) in found.iter_mut().zip(addresses) {
            *held = self.map.get(&Self::key(address));
        }
        let marks = found.iter().flatten().map(|held| &raw const self.entries[held.index]);
        prefetch_all(marks, 2);
        found.map(|held| Some(&held?.block))
    }

    /// Whether the page is there.
    pub(crate) fn contains(&self, address: &PageAddress) -> bool {
        self.peek(address).is_some()
    }

    /// Verifies the bytes read from `address` and keeps them.
    pub(super) fn insert(&mut self, address: &PageAddress, bytes: &[u8]) -> Result<(), Corrupt> {
        let block = Block::verified(address, bytes)?;
        let key = Self::key(address);
        let spared = match self.map.get(&key) {
            None => THIN_SPARED_PERIODS,
            Some(held) if held.block.is_whole() => return Ok(()),
            Some(thin) => {
                self.remove(thin.index);
                THIN_SPARED_AGAIN_PERIODS
            }
        };
        let length = block.0.len();
        self.bytes += length;
        let mut evicted = false;
        while self.bytes > self.capacity && self.entries.len() >= CACHE_MIN_ENTRIES {
            self.evict();
            evicted = true;
        }
        self.uses += 1;
        self.inserted += 1;
        let index = self.entries.len();
        self.map.insert(key, Held { block, index });
        self.entries.push(Entry {
            key,
            length,
            used_at: self.uses,
            // A page of a long scan is used once and goes first.
            referenced: false,
            spared_until: self.period + spared,
        });
        if evicted {
            self.move_behind_hand();
        }
        while self.bytes > self.capacity
            && let Some(index) = self.surplus_large_extent()
        {
            self.remove(index);
        }
        Ok(())
    }

    /// The least recently used large extent, if there are more than readers need. Only called with few entries.
    fn surplus_large_extent(&self) -> Option<usize> {
        let entries = self.entries.iter().enumerate();
        let large = entries.filter(|(_, entry)| entry.length > EXTENT_PACK_BYTES);
        let oldest = large.clone().min_by_key(|(_, entry)| entry.used_at)?;
        (large.count() > CACHE_MIN_LARGE_EXTENTS).then_some(oldest.0)
    }

    /// Puts the newest entry where the hand is and moves the hand on, so that it has a whole round to be used again.
    fn move_behind_hand(&mut self) {
        let newest = self.entries.len() - 1;
        self.hand = self.hand.min(newest);
        self.entries.swap(self.hand, newest);
        self.note_place(self.hand);
        self.note_place(newest);
        self.hand += 1;
    }

    /// Removes what the hand finds unused. There are more entries than those that were used last.
    fn evict(&mut self) {
        loop {
            if self.hand >= self.entries.len() {
                self.hand = 0;
            }
            let entry = &mut self.entries[self.hand];
            let recent = self.uses - entry.used_at < CACHE_MIN_ENTRIES as u64 - 1;
            if recent || entry.referenced {
                entry.referenced = false;
                self.hand += 1;
                continue;
            }
            return self.remove(self.hand);
        }
    }

    fn remove(&mut self, index: usize) {
        let removed = self.entries.swap_remove(index);
        self.bytes -= removed.length;
        self.map.remove(&removed.key);
        if index < self.entries.len() {
            self.note_place(index);
        }
    }

    /// Time has passed. Nothing is thinned in a cache that is never told so.
    pub fn next_period(&mut self) {
        self.period += 1;
    }

    /// How many pages it has.
    pub(super) fn places(&self) -> usize {
        self.entries.len()
    }

    /// The page at `place`, if it is a leaf of records that nobody has wanted whole of late.
    pub(super) fn leaf_to_thin(&self, place: usize) -> Option<Block> {
        let entry = &self.entries[place];
        let is_leaf = matches!(entry.key.2, Kind::Node { tree, level: 0 } if tree == TreeId::Records as u8);
        (is_leaf && entry.spared_until <= self.period).then(|| self.map[&entry.key].block.clone())
    }

    /// Keeps only these entries of the leaf at `place`, which are fewer than it has.
    pub(super) fn thin(&mut self, place: usize, kept: &[LeafEntry<'_>]) {
        if kept.is_empty() {
            return self.remove(place);
        }
        let block = Block(thin_leaf(&mut [0; PAGE_BYTES], kept).into());
        let entry = &mut self.entries[place];
        let length = entry.length.min(block.0.len() + THIN_OVERHEAD_BYTES);
        self.bytes -= entry.length - length;
        entry.length = length;
        self.map.insert(entry.key, Held { block, index: place });
    }

    /// Drops a page.
    pub(super) fn release(&mut self, address: &PageAddress) {
        if let Some(held) = self.map.get(&Self::key(address)) {
            self.remove(held.index);
        }
    }

    /// Drops a part of what is too much when only `in_use` bytes of pages can still be asked for: the others have been
    /// freed or written anew, and it can't be told which. Those that were not used lately go. Whether that is done now.
    pub fn shed(&mut self, in_use: usize) -> bool {
        self.is_shedding |= self.bytes > in_use + in_use / 4 + CACHE_EXCESS_BYTES;
        for _ in 0..CACHE_SHED_ENTRIES {
            if !self.is_shedding {
                return false;
            }
            if self.bytes <= in_use || self.entries.len() <= CACHE_MIN_ENTRIES {
                self.is_shedding = false;
                return true;
            }
            self.evict();
        }
        false
    }

    /// An entry was moved to `index`.
    fn note_place(&mut self, index: usize) {
        let held = self.map.get_mut(&self.entries[index].key);
        held.expect("every entry is in the map").index = index;
    }
}

#[cfg(test)]
mod tests {
    use super::super::page::ExtentRef;
    use super::*;
    use crate::limits::pages::PAGE_BYTES;

    fn extent(page: u32, bytes: &[u8]) -> PageAddress {
        let pages = (bytes.len() / PAGE_BYTES) as u32;
        ExtentRef {
            page,
            pages,
            generation: 1,
            checksum: checksum(Kind::Extent, bytes),
        }
        .address()
    }

    #[test]
    fn drops_what_was_not_used_and_stays_in_bounds() {
        let bytes = vec![7; PAGE_BYTES];
        let mut cache = PageCache::new(40 * PAGE_BYTES);
        for page in 2..200 {
            cache.insert(&extent(page, &bytes), &bytes).unwrap();
            assert!(cache.get(&extent(2, &bytes)).is_some(), "used all the time");
            assert!(cache.usage().bytes <= 40 * PAGE_BYTES);
        }
        assert_eq!(cache.usage().bytes, 40 * PAGE_BYTES);
        assert_eq!(
            (2..200).filter(|&page| cache.contains(&extent(page, &bytes))).count(),
            40
        );
        assert!(cache.get(&extent(300, &bytes)).is_none());
        assert_eq!((cache.usage().hits, cache.usage().misses), (198, 1));
        cache.clear();
        assert_eq!(cache.usage().bytes, 0);
    }

    /// What is used comes to stay, however much else is used between its first use and its second.
    #[test]
    fn takes_up_what_is_used_now() {
        let bytes = vec![7; PAGE_BYTES];
        let mut cache = PageCache::new(40 * PAGE_BYTES);
        let mut visit = |page: u32| {
            let address = extent(page, &bytes);
            let hit = cache.get(&address).is_some();
            if !hit {
                cache.insert(&address, &bytes).unwrap();
            }
            hit
        };
        for page in 2..100 {
            visit(page);
        }
        let mut hits = 0;
        for _ in 0..4 {
            hits = 0;
            for page in 200..230 {
                hits += u32::from(visit(page));
                for _ in 0..3 * CACHE_MIN_ENTRIES {
                    visit(300);
                }
            }
        }
        assert_eq!(hits, 30);
    }

    #[test]
    fn keeps_a_path_however_small_it_is() {
        let bytes = vec![7; 4 * PAGE_BYTES];
        let mut cache = PageCache::new(1);
        for page in 0..50 {
            cache.insert(&extent(2 + 4 * page, &bytes), &bytes).unwrap();
        }
        assert!((51 - CACHE_MIN_ENTRIES..50).all(|page| cache.contains(&extent(2 + 4 * page as u32, &bytes))));
        assert_eq!(cache.usage().bytes, CACHE_MIN_ENTRIES * bytes.len());
    }

    #[test]
    fn large_extents_exceed_the_capacity_by_two_at_most() {
        let (small, large) = (vec![7; PAGE_BYTES], vec![7; 64 * PAGE_BYTES]);
        let mut cache = PageCache::new(PAGE_BYTES);
        for page in 1..30 {
            if cache.get(&extent(2, &small)).is_none() {
                cache.insert(&extent(2, &small), &small).unwrap();
            }
            cache.insert(&extent(64 * page, &large), &large).unwrap();
        }
        assert_eq!(cache.usage().bytes, small.len() + 2 * large.len());
        assert!((28..30).all(|page| cache.contains(&extent(64 * page, &large))));
    }

    /// Pages that the file no longer has leave a large cache, and what is used stays.
    #[test]
    fn sheds_what_nobody_can_ask_for() {
        let bytes = vec![7; 8 * PAGE_BYTES];
        let mut cache = PageCache::new(1 << 30);
        let all = 4 * CACHE_EXCESS_BYTES / bytes.len();
        let page = |number: usize| extent(2 + 8 * number as u32, &bytes);
        for number in 0..all {
            cache.insert(&page(number), &bytes).unwrap();
        }
        assert!(!cache.shed(4 * CACHE_EXCESS_BYTES) && cache.usage().bytes == all * bytes.len());
        let in_use = CACHE_EXCESS_BYTES;
        let mut steps = 0;
        loop {
            (0..all / 8).for_each(|number| assert!(cache.get(&page(number)).is_some()));
            steps += 1;
            if cache.shed(in_use) {
                break;
            }
        }
        assert_eq!(
            (cache.usage().bytes, steps),
            (in_use, 1 + (all - all / 4) / CACHE_SHED_ENTRIES)
        );
        assert!(!cache.shed(in_use), "it is done once");
    }

    #[test]
    fn damage_is_named() {
        let mut bytes = vec![7; PAGE_BYTES];
        let address = extent(3, &bytes);
        bytes[100] ^= 1;
        let corrupt = PageCache::new(0).insert(&address, &bytes).unwrap_err();
        assert_eq!((corrupt.page, corrupt.offset), (3, 3 * PAGE_BYTES as u64));
        assert!(PageCache::new(0).insert(&address, &bytes[..100]).is_err());
    }
}
