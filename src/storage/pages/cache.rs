//! A cache of verified pages, bounded in bytes, for one thread.
//!
//! Entries are keyed by page number and generation, so a rewritten page is a different entry. Eviction uses CLOCK. The
//! most recently used entries, including two large extents, stay even above the capacity, so that a reader that loads
//! its missing pages always makes progress.

use super::page::{Corrupt, PageAddress, StoredPageKind};
use super::page_bytes::VerifiedPageBytes;
use super::prefetch::{PREFETCH_BATCH, prefetch_all};
use crate::limits::pages::{CACHE_MIN_ENTRIES, CACHE_MIN_LARGE_EXTENTS, EXTENT_PACK_BYTES};
use rustc_hash::FxHashMap;
use std::ops::Add;
use std::time::Duration;

/// A page leaves a page cache once it has not been used for one or two of these intervals.
const CACHE_IDLE_INTERVAL: std::time::Duration = std::time::Duration::from_secs(20);

type Key = (u32, u64, StoredPageKind, u32);

/// A cached page in the lookup map. A cache hit reads only this; it writes to the CLOCK state in `entries` but never
/// waits for a CPU cache miss there.
struct CachedPage {
    block: VerifiedPageBytes,
    /// The index of this page's CLOCK state in `entries`.
    index: usize,
}

struct ClockEvictionEntry {
    key: Key,
    length: usize,
    /// The cache's `uses` counter when this page was last used.
    used_at: u64,
    /// The CLOCK reference bit.
    referenced: bool,
}

impl ClockEvictionEntry {
    fn mark_used(&mut self, uses: &mut u64) {
        *uses += 1;
        self.used_at = *uses;
        self.referenced = true;
    }
}

/// A cache's size and its hit counters since creation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheUsage {
    /// Size of the cached pages.
    pub bytes: usize,
    /// Maximum size in bytes.
    pub capacity: usize,
    /// Lookups that found the page.
    pub hits: u64,
    /// Lookups that needed a disk read.
    pub misses: u64,
}

impl Add for CacheUsage {
    type Output = CacheUsage;

    fn add(self, other: CacheUsage) -> CacheUsage {
        CacheUsage {
            bytes: self.bytes + other.bytes,
            capacity: self.capacity + other.capacity,
            hits: self.hits + other.hits,
            misses: self.misses + other.misses,
        }
    }
}

/// One thread's cache of pages whose checksums have been verified.
pub struct PageCache {
    capacity: usize,
    bytes: usize,
    /// The number of cache hits plus insertions, which serves as a logical clock.
    uses: u64,
    inserted: u64,
    misses: u64,
    resident_hits: u64,
    hand: usize,
    map: FxHashMap<Key, CachedPage>,
    entries: Vec<ClockEvictionEntry>,
    shed_at: Duration,
    uses_when_shed: u64,
    is_for_requests: bool,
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
            shed_at: Duration::ZERO,
            uses_when_shed: 0,
            is_for_requests: false,
        }
    }

    /// A cache whose pages join the resident set. Those of a scan must not, for it reads each only once.
    pub fn for_requests(capacity: usize) -> PageCache {
        PageCache {
            is_for_requests: true,
            ..PageCache::new(capacity)
        }
    }

    pub(super) fn is_for_requests(&self) -> bool {
        self.is_for_requests
    }

    /// Changes the capacity, and evicts the pages that exceed a smaller one.
    pub fn resize(&mut self, capacity: usize) {
        self.capacity = capacity;
        while self.bytes > capacity && self.entries.len() > CACHE_MIN_ENTRIES {
            self.evict();
        }
    }

    /// The cache's current size and hit counters.
    pub fn usage(&self) -> CacheUsage {
        CacheUsage {
            bytes: self.bytes,
            capacity: self.capacity,
            hits: self.uses - self.inserted + self.resident_hits,
            misses: self.misses,
        }
    }

    /// The size of the pages that only this cache holds. The resident set reports those that it shares.
    pub fn unshared_bytes(&self) -> usize {
        let own = self.map.values().filter(|page| !page.block.is_shared());
        own.map(|page| self.entries[page.index].length).sum()
    }

    /// Whether `bytes` more fit without an eviction.
    pub fn has_capacity(&self, bytes: usize) -> bool {
        self.bytes + bytes <= self.capacity
    }

    /// Counts as a hit a page that this cache's reader found among the resident pages shared by all threads.
    pub(super) fn count_resident_hit(&mut self) {
        self.resident_hits += 1;
    }

    /// Drops all cached pages.
    pub fn clear(&mut self) {
        *self = PageCache {
            is_for_requests: self.is_for_requests,
            ..PageCache::new(self.capacity)
        };
    }

    fn key(address: &PageAddress) -> Key {
        (address.number, address.generation, address.kind, address.pages)
    }

    /// Returns the cached page and marks it as used.
    pub(super) fn get(&mut self, address: &PageAddress) -> Option<&VerifiedPageBytes> {
        let Some(slot) = self.map.get(&Self::key(address)) else {
            self.misses += 1;
            return None;
        };
        self.entries[slot.index].mark_used(&mut self.uses);
        Some(&slot.block)
    }

    /// Like `get`, without marking the page as used.
    pub(super) fn peek(&self, address: &PageAddress) -> Option<&VerifiedPageBytes> {
        Some(&self.map.get(&Self::key(address))?.block)
    }

    /// Looks up at most [`PREFETCH_BATCH`] pages that will be used soon, and prefetches their CLOCK entries.
    pub(super) fn peek_all<'a>(
        &self,
        addresses: impl Iterator<Item = &'a PageAddress>,
    ) -> [Option<&VerifiedPageBytes>; PREFETCH_BATCH] {
        let mut found = [None; PREFETCH_BATCH];
        for (slot, address) in found.iter_mut().zip(addresses) {
            *slot = self.map.get(&Self::key(address));
        }
        let marks = found.iter().flatten().map(|slot| &raw const self.entries[slot.index]);
        prefetch_all(marks, 2);
        found.map(|slot| Some(&slot?.block))
    }

    /// Whether the page is cached.
    pub fn contains(&self, address: &PageAddress) -> bool {
        self.peek(address).is_some()
    }

    /// Verifies and caches the bytes read from `address`.
    pub(super) fn insert(&mut self, address: &PageAddress, bytes: &[u8]) -> Result<(), Corrupt> {
        self.insert_block(address, VerifiedPageBytes::verified(address, bytes)?);
        Ok(())
    }

    /// Caches a verified page.
    pub(super) fn insert_block(&mut self, address: &PageAddress, block: VerifiedPageBytes) {
        let key = Self::key(address);
        if self.map.contains_key(&key) {
            return;
        }
        let length = address.length();
        self.bytes += length;
        let mut evicted = false;
        while self.bytes > self.capacity && self.entries.len() >= CACHE_MIN_ENTRIES {
            self.evict();
            evicted = true;
        }
        self.uses += 1;
        self.inserted += 1;
        let index = self.entries.len();
        self.map.insert(key, CachedPage { block, index });
        self.entries.push(ClockEvictionEntry {
            key,
            length,
            used_at: self.uses,
            // Scan resistance: a page that is used only once is evicted first.
            referenced: false,
        });
        if evicted {
            self.move_behind_hand();
        }
        while self.bytes > self.capacity
            && let Some(index) = self.surplus_large_extent()
        {
            self.remove(index);
        }
    }

    /// The least recently used large value, if more are cached than a read needs. Only called with few cached pages.
    fn surplus_large_extent(&self) -> Option<usize> {
        let entries = self.entries.iter().enumerate();
        let large = entries.filter(|(_, entry)| entry.length > EXTENT_PACK_BYTES);
        let oldest = large.clone().min_by_key(|(_, entry)| entry.used_at)?;
        (large.count() > CACHE_MIN_LARGE_EXTENTS).then_some(oldest.0)
    }

    /// Moves the newest entry just behind the CLOCK hand, so that it has a full revolution to be used again.
    fn move_behind_hand(&mut self) {
        let newest = self.entries.len() - 1;
        self.hand = self.hand.min(newest);
        self.entries.swap(self.hand, newest);
        self.update_index(self.hand);
        self.update_index(newest);
        self.hand += 1;
    }

    /// Evicts one unreferenced entry. Requires at least `CACHE_MIN_ENTRIES` entries.
    fn evict(&mut self) {
        // In so small a cache all reference bits are set, and CLOCK could evict a page that a waiting read just used.
        if self.entries.len() <= 2 * CACHE_MIN_ENTRIES
            && let Some(oldest) = (0..self.entries.len()).min_by_key(|index| self.entries[*index].used_at)
        {
            return self.remove(oldest);
        }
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
            self.update_index(index);
        }
    }

    /// Drops a page from the cache.
    pub(super) fn release(&mut self, address: &PageAddress) {
        if let Some(slot) = self.map.get(&Self::key(address)) {
            self.remove(slot.index);
        }
    }

    /// Drops the pages that have not been used lately.
    pub fn shed(&mut self, now: Duration) {
        if now < self.shed_at + CACHE_IDLE_INTERVAL {
            return;
        }
        for index in (0..self.entries.len()).rev() {
            if self.entries[index].used_at <= self.uses_when_shed {
                self.remove(index);
            }
        }
        self.shed_at = now;
        self.uses_when_shed = self.uses;
    }

    /// Updates the lookup map after a cache entry moved to `index`.
    fn update_index(&mut self, index: usize) {
        let slot = self.map.get_mut(&self.entries[index].key);
        slot.expect("every entry is in the map").index = index;
    }
}

#[cfg(test)]
mod tests {
    use super::super::page::{ExtentRef, checksum};
    use super::*;
    use crate::limits::pages::PAGE_BYTES;

    fn extent(page: u32, bytes: &[u8]) -> PageAddress {
        let pages = (bytes.len() / PAGE_BYTES) as u32;
        ExtentRef {
            page,
            pages,
            generation: 1,
            checksum: checksum(StoredPageKind::Extent, bytes),
        }
        .address()
    }

    #[test]
    fn evicts_unused_pages_and_stays_within_capacity() {
        let bytes = vec![7; PAGE_BYTES];
        let mut cache = PageCache::new(40 * PAGE_BYTES);
        for page in 2..200 {
            cache.insert(&extent(page, &bytes), &bytes).unwrap();
            assert!(cache.get(&extent(2, &bytes)).is_some(), "the hot page stays cached");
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

    /// A new working set becomes cached, however many other cache hits occur between two uses of a page.
    #[test]
    fn new_working_set_becomes_cached() {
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
    fn tiny_cache_keeps_one_tree_path() {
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
        let small = vec![7; PAGE_BYTES];
        let large = vec![7; 64 * PAGE_BYTES];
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

    #[test]
    fn shed_evicts_only_pages_that_were_idle_for_an_interval() {
        let bytes = vec![7; PAGE_BYTES];
        let mut cache = PageCache::new(1 << 30);
        for page in 2..100 {
            cache.insert(&extent(page, &bytes), &bytes).unwrap();
        }
        cache.shed(CACHE_IDLE_INTERVAL);
        assert!(cache.get(&extent(50, &bytes)).is_some());
        cache.shed(CACHE_IDLE_INTERVAL * 3 / 2);
        assert_eq!(cache.usage().bytes, 98 * PAGE_BYTES);
        cache.shed(CACHE_IDLE_INTERVAL * 2);
        assert!(cache.contains(&extent(50, &bytes)));
        assert_eq!(cache.usage().bytes, PAGE_BYTES);
    }

    #[test]
    fn corrupt_page_error_has_page_and_offset() {
        let mut bytes = vec![7; PAGE_BYTES];
        let address = extent(3, &bytes);
        bytes[100] ^= 1;
        let corrupt = PageCache::new(0).insert(&address, &bytes).unwrap_err();
        assert_eq!((corrupt.page, corrupt.offset), (3, 3 * PAGE_BYTES as u64));
        assert!(PageCache::new(0).insert(&address, &bytes[..100]).is_err());
    }
}
