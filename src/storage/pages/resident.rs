//! The resident set: pages that stay in memory from the checkpoint that wrote them, shared by all threads.
//!
//! A direct-mapped table by page number, read without locks under an epoch guard. The store adds each page that it
//! writes and removes each page that it frees, so a store that fits the capacity is never read from disk. Beyond the
//! capacity a CLOCK sweep evicts pages that were not read recently, and readers fall back to their own caches.
//!
//! The sweep evicts no tree nodes while they take at most half of the capacity. Every compaction reads nearly all
//! leaves but few values, and with large values the leaves are a small part of the store.

use super::cache::CacheUsage;
use super::page::{PageAddress, StoredPageKind};
use super::page_bytes::VerifiedPageBytes;
use super::prefetch::prefetch_all;
use crate::limits::pages::{PAGE_BYTES, RESIDENT_FLUSH_BYTES, RESIDENT_SEGMENT_SLOTS};
use crossbeam_epoch::{self as epoch, Atomic, Guard, Owned, Shared};
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicUsize};

struct MemoryResidentPage {
    address: PageAddress,
    block: VerifiedPageBytes,
    /// Whether the page was read since the CLOCK sweep last passed it.
    referenced: AtomicBool,
}

impl MemoryResidentPage {
    /// The page's length if it is a tree node, and 0 for an extent of values.
    fn node_bytes(&self) -> usize {
        match self.address.kind {
            StoredPageKind::Node { .. } => self.address.length(),
            StoredPageKind::Extent => 0,
        }
    }
}

type Slot = Atomic<MemoryResidentPage>;

/// A lock-free table of pages, shared by all threads.
pub(super) struct SharedResidentPages {
    capacity: AtomicUsize,
    bytes: AtomicUsize,
    /// The part of `bytes` that is tree nodes.
    node_bytes: AtomicUsize,
    /// The table's segments, allocated on first use so that a small store has a small table. Their number is a power of
    /// two.
    segments: Box<[OnceLock<Box<[Slot]>>]>,
    hand: AtomicUsize,
    /// Bytes of pages removed since epoch-based memory reclamation was last run.
    retired_bytes: AtomicUsize,
    /// Whether the page file is being loaded into memory after startup.
    is_preloading: AtomicBool,
}

fn entry<'g>(slot: &Slot, guard: &'g Guard) -> Option<&'g MemoryResidentPage> {
    // SAFETY: an entry is destroyed only after it left its slot and all guards from before that are gone.
    unsafe { slot.load(Acquire, guard).as_ref() }
}

impl SharedResidentPages {
    /// An empty set that keeps up to `capacity` bytes of pages in memory.
    pub fn new(capacity: usize) -> SharedResidentPages {
        // Two pages map to the same table slot only in a file of more than four times the capacity.
        let slots = (capacity / PAGE_BYTES).saturating_mul(4).min(u32::MAX as usize);
        let segments = slots.div_ceil(RESIDENT_SEGMENT_SLOTS).next_power_of_two();
        SharedResidentPages {
            capacity: AtomicUsize::new(capacity),
            bytes: AtomicUsize::new(0),
            node_bytes: AtomicUsize::new(0),
            segments: (0..segments).map(|_| OnceLock::new()).collect(),
            hand: AtomicUsize::new(0),
            retired_bytes: AtomicUsize::new(0),
            is_preloading: AtomicBool::new(false),
        }
    }

    /// The resident set's size and capacity. Hits are counted by the readers' caches.
    pub fn usage(&self) -> CacheUsage {
        CacheUsage {
            bytes: self.bytes.load(Relaxed),
            capacity: self.capacity(),
            ..CacheUsage::default()
        }
    }

    fn capacity(&self) -> usize {
        self.capacity.load(Relaxed)
    }

    /// Changes the capacity, and evicts the pages that exceed it.
    pub fn set_capacity(&self, capacity: usize) {
        if capacity != self.capacity() {
            self.capacity.store(capacity, Relaxed);
            self.evict_until(capacity, &epoch::pin());
        }
    }

    fn segment(&self, number: usize) -> &OnceLock<Box<[Slot]>> {
        &self.segments[(number / RESIDENT_SEGMENT_SLOTS) & (self.segments.len() - 1)]
    }

    fn slot(&self, number: usize) -> Option<&Slot> {
        Some(&self.segment(number).get()?[number % RESIDENT_SEGMENT_SLOTS])
    }

    fn new_slot(&self, number: usize) -> &Slot {
        let allocate = || (0..RESIDENT_SEGMENT_SLOTS).map(|_| Atomic::null()).collect();
        &self.segment(number).get_or_init(allocate)[number % RESIDENT_SEGMENT_SLOTS]
    }

    /// Returns the page if it is resident, and marks it as recently read.
    pub fn get<'g>(&'g self, address: &PageAddress, guard: &'g Guard) -> Option<&'g VerifiedPageBytes> {
        let entry = entry(self.slot(address.number as usize)?, guard).filter(|entry| entry.address == *address)?;
        // An unconditional store would move the cache line between the CPUs that read it.
        if !entry.referenced.load(Relaxed) {
            entry.referenced.store(true, Relaxed);
        }
        Some(&entry.block)
    }

    pub fn contains(&self, address: &PageAddress) -> bool {
        let guard = &epoch::pin();
        let found = self.slot(address.number as usize).and_then(|slot| entry(slot, guard));
        found.is_some_and(|entry| entry.address == *address)
    }

    /// Prefetches the table's entries for these pages into the CPU cache.
    pub fn prefetch<'a>(&self, addresses: impl Iterator<Item = &'a PageAddress>, guard: &Guard) {
        let slots = addresses.filter_map(|address| self.slot(address.number as usize));
        prefetch_all(slots.map(|slot| slot.load(Relaxed, guard).as_raw()), 1);
    }

    /// Whether a page or value of this length is worth keeping in memory: one large value must not evict all leaves.
    pub fn admits(&self, length: usize) -> bool {
        length <= self.capacity() / 8
    }

    /// Adds a page that a checkpoint wrote, and evicts others if necessary.
    pub fn insert(&self, address: PageAddress, bytes: &[u8]) {
        if !self.admits(address.length()) {
            return;
        }
        let (slot, guard) = (self.new_slot(address.number as usize), &epoch::pin());
        // In a file of several times the capacity, pages share slots.
        if address.kind == StoredPageKind::Extent && entry(slot, guard).is_some_and(|other| self.is_protected(other)) {
            return;
        }
        self.evict_until(self.capacity().saturating_sub(address.length()), guard);
        self.bytes.fetch_add(address.length(), Relaxed);
        let entry = Owned::new(MemoryResidentPage {
            address,
            block: VerifiedPageBytes::trusted(&address, bytes),
            referenced: AtomicBool::new(false),
        });
        self.node_bytes.fetch_add(entry.node_bytes(), Relaxed);
        self.retire(slot.swap(entry, AcqRel, guard), guard);
    }

    pub fn set_preloading(&self, is_preloading: bool) {
        self.is_preloading.store(is_preloading, Relaxed);
    }

    /// While the startup preload runs, keeps a page that a request has read, so that it is not read twice. Afterwards
    /// this does nothing: a long read of an old commit would fill memory with pages that are already freed.
    pub fn offer(&self, address: &PageAddress, block: &VerifiedPageBytes) {
        if self.is_preloading.load(Relaxed) && self.admits(address.length()) {
            self.insert_if_free(*address, block.clone());
        }
    }

    /// Keeps a page read from the file in memory, unless its table slot is taken. Returns false if capacity is reached.
    pub fn insert_if_free(&self, address: PageAddress, block: VerifiedPageBytes) -> bool {
        let grow = |bytes: usize| Some(bytes + address.length()).filter(|bytes| *bytes <= self.capacity());
        if self.bytes.fetch_update(Relaxed, Relaxed, grow).is_err() {
            return false;
        }
        let entry = Owned::new(MemoryResidentPage {
            address,
            block,
            referenced: AtomicBool::new(false),
        });
        let (slot, guard) = (self.new_slot(address.number as usize), &epoch::pin());
        self.node_bytes.fetch_add(entry.node_bytes(), Relaxed);
        if let Err(taken) = slot.compare_exchange(Shared::null(), entry, AcqRel, Acquire, guard) {
            self.bytes.fetch_sub(address.length(), Relaxed);
            self.node_bytes.fetch_sub(taken.new.node_bytes(), Relaxed);
        }
        true
    }

    /// Removes the resident nodes and values that begin in this range of freed pages.
    pub fn remove(&self, start: u32, length: u32) {
        let guard = &epoch::pin();
        for number in start..start + length {
            if let Some(slot) = self.slot(number as usize) {
                self.remove_if(slot, guard, |entry| entry.address.number == number);
            }
        }
    }

    /// Removes the pages of a checkpoint that aborted.
    pub fn remove_generation(&self, generation: u64) {
        let guard = &epoch::pin();
        for slot in self.segments.iter().filter_map(OnceLock::get).flatten() {
            self.remove_if(slot, guard, |entry| entry.address.generation == generation);
        }
    }

    fn is_protected(&self, entry: &MemoryResidentPage) -> bool {
        entry.node_bytes() > 0 && self.node_bytes.load(Relaxed) <= self.capacity() / 2
    }

    fn evict_until(&self, bytes_max: usize, guard: &Guard) {
        let slots = self.segments.len() * RESIDENT_SEGMENT_SLOTS;
        // Readers may set reference bits as fast as the CLOCK sweep clears them, so its second round ignores them.
        for step in 0..2 * slots {
            if self.bytes.load(Relaxed) <= bytes_max {
                return;
            }
            if let Some(slot) = self.slot(self.hand.fetch_add(1, Relaxed)) {
                self.remove_if(slot, guard, |entry| {
                    !self.is_protected(entry) && (!entry.referenced.swap(false, Relaxed) || step >= slots)
                });
            }
        }
    }

    fn remove_if(&self, slot: &Slot, guard: &Guard, condition: impl FnOnce(&MemoryResidentPage) -> bool) {
        if entry(slot, guard).is_some_and(condition) {
            self.retire(slot.swap(Shared::null(), AcqRel, guard), guard);
        }
    }

    /// Frees an entry that was just swapped out of its slot, once no reader can hold it.
    fn retire(&self, removed: Shared<'_, MemoryResidentPage>, guard: &Guard) {
        // SAFETY: the guard was pinned before the swap, so the entry is still alive.
        let Some(entry) = (unsafe { removed.as_ref() }) else {
            return;
        };
        let length = entry.address.length();
        self.bytes.fetch_sub(length, Relaxed);
        self.node_bytes.fetch_sub(entry.node_bytes(), Relaxed);
        // SAFETY: the swap made the entry unreachable, and gave it to this caller alone.
        unsafe { guard.defer_destroy(removed) };
        // The epoch collector is triggered by object count, not by bytes, so run it once enough bytes are retired.
        if self.retired_bytes.fetch_add(length, Relaxed) >= RESIDENT_FLUSH_BYTES {
            self.retired_bytes.store(0, Relaxed);
            guard.flush();
        }
    }
}

impl Drop for SharedResidentPages {
    fn drop(&mut self) {
        for slot in self.segments.iter_mut().filter_map(OnceLock::take).flatten() {
            // SAFETY: readers borrow the resident set through a `Root`, so no reader is left when it is dropped.
            drop(unsafe { slot.try_into_owned() });
        }
    }
}
