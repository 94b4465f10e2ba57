//! The resident set: pages in memory, shared by all threads.
//!
//! A direct-mapped table by page number, read without locks under an epoch guard. A checkpoint adds the pages that it
//! writes, but no more values than the capacity holds, and removes each page that it frees. Requests add the pages that
//! they read from disk. Beyond the capacity a CLOCK sweep evicts pages that were not read recently.
//!
//! The capacity follows the reads, not the writes, so that history which nobody reads takes no memory. It is a multiple
//! of the distinct bytes read in a period, and halves with each period once they end.
//!
//! The sweep evicts no tree nodes while they take at most half of the capacity. Every compaction reads nearly all
//! leaves but few values, and with large values the leaves are a small part of the store.
//!
//! Backups and hashes add no pages. Within the memory pool, the capacity is the largest of:
//!
//! * a quarter of the uncompressed size of the current keys and values, at least 4 MiB, which holds Kubernetes' objects
//! * four times the distinct pages read in a minute; once reads end, this halves every minute
//! * after startup, the whole store, which one serve core preloads in the background, the newest part if it does not
//!   fit; this halves likewise

use super::cache::CacheUsage;
use super::page::{PageAddress, StoredPageKind};
use super::page_bytes::VerifiedPageBytes;
use super::prefetch::prefetch_all;
use crate::limits::pages::PAGE_BYTES;
use crossbeam_epoch::{self as epoch, Atomic, Guard, Owned, Shared};
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};

/// Slots that are allocated together in the table of resident pages, which all threads share.
const RESIDENT_SEGMENT_SLOTS: usize = 1024;
/// Bytes removed from the shared set of resident pages after which epoch-based memory reclamation is run.
const RESIDENT_FLUSH_BYTES: usize = 256 << 10;
/// The resident set shrinks in steps of this size: about 1 ms of work.
const RESIDENT_EVICT_STEP_BYTES: usize = 16 << 20;
/// The resident set's capacity is this many times the bytes that are read, because a period sees only a sample of the
/// working set.
const RESIDENT_READ_FACTOR: usize = 4;

/// The `read_in` of a page that has not been read. It precedes the first period.
const NEVER_READ: u32 = 0;

/// The bounds of the resident set's capacity.
#[derive(Clone, Copy, Debug)]
pub struct ResidentSetSize {
    /// The capacity without reads.
    pub floor: usize,
    pub limit: usize,
    /// Whether the period in which reads are counted is over.
    pub ends_period: bool,
}

struct MemoryResidentPage {
    address: PageAddress,
    block: VerifiedPageBytes,
    /// Whether the page was read since the CLOCK sweep last passed it.
    referenced: AtomicBool,
    /// The last period in which the page was read.
    read_in: AtomicU32,
}

impl MemoryResidentPage {
    fn new(address: PageAddress, block: VerifiedPageBytes, read_in: u32) -> Owned<MemoryResidentPage> {
        Owned::new(MemoryResidentPage {
            address,
            block,
            referenced: AtomicBool::new(false),
            read_in: AtomicU32::new(read_in),
        })
    }

    /// The page's length if it is a tree node, and 0 for an extent of values.
    fn node_bytes(&self) -> usize {
        match self.address.kind {
            StoredPageKind::Node { .. } => self.address.length(),
            StoredPageKind::Extent | StoredPageKind::Value { .. } => 0,
        }
    }
}

type Slot = Atomic<MemoryResidentPage>;

/// A lock-free table of pages, shared by all threads.
pub(super) struct SharedResidentPages {
    floor: AtomicUsize,
    limit: AtomicUsize,
    /// The capacity that the reads of this period ask for, and the capacity that remains from earlier periods.
    demand: AtomicUsize,
    earlier_demand: AtomicUsize,
    period: AtomicU32,
    bytes: AtomicUsize,
    /// The part of `bytes` that is tree nodes.
    node_bytes: AtomicUsize,
    /// The table's segments, allocated on first use so that a small store has a small table. Their number is a power of
    /// two.
    segments: Box<[OnceLock<Box<[Slot]>>]>,
    /// The number of segments up to the last that is allocated.
    segments_used: AtomicUsize,
    hand: AtomicUsize,
    /// Bytes of pages removed since epoch-based memory reclamation was last run.
    retired_bytes: AtomicUsize,
    /// The newest commit.
    generation: AtomicU64,
}

fn entry<'g>(slot: &Slot, guard: &'g Guard) -> Option<&'g MemoryResidentPage> {
    // SAFETY: an entry is destroyed only after it left its slot and all guards from before that are gone.
    unsafe { slot.load(Acquire, guard).as_ref() }
}

impl SharedResidentPages {
    /// An empty set that keeps up to `capacity` bytes of pages in memory.
    pub(super) fn new(capacity: usize) -> SharedResidentPages {
        // Two pages map to the same table slot only in a file of more than four times the capacity.
        let slots = (capacity / PAGE_BYTES).saturating_mul(4).min(u32::MAX as usize);
        let segments = slots.div_ceil(RESIDENT_SEGMENT_SLOTS).next_power_of_two();
        SharedResidentPages {
            floor: AtomicUsize::new(capacity),
            limit: AtomicUsize::new(capacity),
            demand: AtomicUsize::new(0),
            earlier_demand: AtomicUsize::new(0),
            period: AtomicU32::new(NEVER_READ + 1),
            bytes: AtomicUsize::new(0),
            node_bytes: AtomicUsize::new(0),
            segments: (0..segments).map(|_| OnceLock::new()).collect(),
            segments_used: AtomicUsize::new(0),
            hand: AtomicUsize::new(0),
            retired_bytes: AtomicUsize::new(0),
            generation: AtomicU64::new(0),
        }
    }

    /// The resident set's size and limit. Hits are counted by the readers' caches.
    pub(super) fn usage(&self) -> CacheUsage {
        CacheUsage {
            bytes: self.bytes.load(Relaxed),
            capacity: self.limit.load(Relaxed),
            ..CacheUsage::default()
        }
    }

    pub(super) fn capacity(&self) -> usize {
        let demand = self.demand.load(Relaxed).max(self.earlier_demand.load(Relaxed));
        demand.max(self.floor.load(Relaxed)).min(self.limit.load(Relaxed))
    }

    /// Changes the bounds of the capacity, and evicts a bounded part of the pages that exceed it.
    pub(super) fn resize(&self, size: ResidentSetSize) {
        self.floor.store(size.floor, Relaxed);
        self.limit.store(size.limit, Relaxed);
        let bytes = self.bytes.load(Relaxed);
        if size.ends_period {
            let decayed = self.earlier_demand.load(Relaxed).min(bytes) / 2;
            (self.earlier_demand).store(self.demand.swap(0, Relaxed).max(decayed), Relaxed);
            self.period.fetch_add(1, Relaxed);
        }
        if bytes > self.capacity() {
            let guard = &epoch::pin();
            self.evict_until(
                self.capacity().max(bytes.saturating_sub(RESIDENT_EVICT_STEP_BYTES)),
                guard,
            );
        }
    }

    /// Makes space for `bytes` that are about to be read.
    pub(super) fn expect_reads(&self, bytes: usize) {
        self.earlier_demand.fetch_max(bytes, Relaxed);
    }

    /// Records the newest commit.
    pub(super) fn set_generation(&self, generation: u64) {
        self.generation.store(generation, Relaxed);
    }

    fn segment(&self, number: usize) -> &OnceLock<Box<[Slot]>> {
        &self.segments[(number / RESIDENT_SEGMENT_SLOTS) & (self.segments.len() - 1)]
    }

    fn slot(&self, number: usize) -> Option<&Slot> {
        Some(&self.segment(number).get()?[number % RESIDENT_SEGMENT_SLOTS])
    }

    fn new_slot(&self, number: usize) -> &Slot {
        let allocate = || {
            let segment = number / RESIDENT_SEGMENT_SLOTS % self.segments.len();
            self.segments_used.fetch_max(segment + 1, Relaxed);
            (0..RESIDENT_SEGMENT_SLOTS).map(|_| Atomic::null()).collect()
        };
        &self.segment(number).get_or_init(allocate)[number % RESIDENT_SEGMENT_SLOTS]
    }

    /// Returns the page if it is resident, and marks it as recently read.
    pub(super) fn get<'g>(&'g self, address: &PageAddress, guard: &'g Guard) -> Option<&'g VerifiedPageBytes> {
        let entry = entry(self.slot(address.number as usize)?, guard).filter(|entry| entry.address == *address)?;
        // An unconditional store would move the cache line between the CPUs that read it.
        if !entry.referenced.load(Relaxed) {
            entry.referenced.store(true, Relaxed);
        }
        let period = self.period.load(Relaxed);
        if entry.read_in.load(Relaxed) != period {
            entry.read_in.store(period, Relaxed);
            self.count_read(address);
        }
        Some(&entry.block)
    }

    pub(super) fn contains(&self, address: &PageAddress) -> bool {
        let guard = &epoch::pin();
        let found = self.slot(address.number as usize).and_then(|slot| entry(slot, guard));
        found.is_some_and(|entry| entry.address == *address)
    }

    /// Prefetches the table's entries for these pages into the CPU cache.
    pub(super) fn prefetch<'a>(&self, addresses: impl Iterator<Item = &'a PageAddress>, guard: &Guard) {
        let slots = addresses.filter_map(|address| self.slot(address.number as usize));
        prefetch_all(slots.map(|slot| slot.load(Relaxed, guard).as_raw()), 1);
    }

    /// Whether a page or value of this length is worth keeping in memory: one large value must not evict all leaves.
    pub(super) fn admits(&self, length: usize) -> bool {
        length <= (self.limit.load(Relaxed) / 8).min(self.capacity() / 2)
    }

    /// Adds a page that a checkpoint wrote, and evicts others if necessary.
    pub(super) fn insert(&self, address: PageAddress, bytes: &[u8]) {
        self.replace(address, || VerifiedPageBytes::trusted(&address, bytes), NEVER_READ);
    }

    /// Adds a page that a request has read from the commit `generation`, unless that is an old one: a long read of it
    /// would fill memory with pages that are already freed.
    pub(super) fn offer(&self, generation: u64, address: &PageAddress, block: &VerifiedPageBytes) {
        if generation >= self.generation.load(Relaxed) && !self.contains(address) {
            self.count_read(address);
            self.replace(*address, || block.clone(), self.period.load(Relaxed));
        }
    }

    fn count_read(&self, address: &PageAddress) {
        (self.demand).fetch_add(RESIDENT_READ_FACTOR * address.length(), Relaxed);
    }

    fn replace(&self, address: PageAddress, block: impl FnOnce() -> VerifiedPageBytes, read_in: u32) {
        if !self.admits(address.length()) {
            return;
        }
        let slot = self.new_slot(address.number as usize);
        let guard = &epoch::pin();
        // In a file of several times the limit, pages share slots.
        if address.tree_and_level().is_none() && entry(slot, guard).is_some_and(|other| self.is_protected(other)) {
            return;
        }
        // An excess is left to `resize`, which evicts it in steps.
        let bytes_max = self.capacity().max(self.bytes.load(Relaxed));
        self.evict_until(bytes_max.saturating_sub(address.length()), guard);
        self.bytes.fetch_add(address.length(), Relaxed);
        let entry = MemoryResidentPage::new(address, block(), read_in);
        self.node_bytes.fetch_add(entry.node_bytes(), Relaxed);
        self.retire(slot.swap(entry, AcqRel, guard), guard);
    }

    /// Keeps a page read from the file in memory, unless its table slot is taken. Returns false if capacity is reached.
    pub(super) fn insert_if_free(&self, address: PageAddress, block: VerifiedPageBytes) -> bool {
        let grow = |bytes: usize| Some(bytes + address.length()).filter(|bytes| *bytes <= self.capacity());
        if self.bytes.try_update(Relaxed, Relaxed, grow).is_err() {
            return false;
        }
        let entry = MemoryResidentPage::new(address, block, NEVER_READ);
        let slot = self.new_slot(address.number as usize);
        let guard = &epoch::pin();
        self.node_bytes.fetch_add(entry.node_bytes(), Relaxed);
        if let Err(taken) = slot.compare_exchange(Shared::null(), entry, AcqRel, Acquire, guard) {
            self.bytes.fetch_sub(address.length(), Relaxed);
            self.node_bytes.fetch_sub(taken.new.node_bytes(), Relaxed);
        }
        true
    }

    /// Removes the resident nodes and values that begin in this range of freed pages.
    pub(super) fn remove(&self, start: u32, length: u32) {
        let guard = &epoch::pin();
        for number in start..start + length {
            if let Some(slot) = self.slot(number as usize) {
                self.remove_if(slot, guard, |entry| entry.address.number == number);
            }
        }
    }

    /// Removes the pages of a checkpoint that aborted.
    pub(super) fn remove_generation(&self, generation: u64) {
        let guard = &epoch::pin();
        for slot in self.segments.iter().filter_map(OnceLock::get).flatten() {
            self.remove_if(slot, guard, |entry| entry.address.generation == generation);
        }
    }

    fn is_protected(&self, entry: &MemoryResidentPage) -> bool {
        entry.node_bytes() > 0 && self.node_bytes.load(Relaxed) <= self.capacity() / 2
    }

    fn evict_until(&self, bytes_max: usize, guard: &Guard) {
        let slots = self.segments_used.load(Relaxed) * RESIDENT_SEGMENT_SLOTS;
        // Most slots of a large file are empty, so the CLOCK hand advances in a local variable, not in the shared
        // atomic. Concurrent sweeps only repeat some work.
        let mut hand = self.hand.load(Relaxed);
        // Readers may set reference bits as fast as the CLOCK sweep clears them, so its second round ignores them.
        for step in 0..2 * slots {
            if self.bytes.load(Relaxed) <= bytes_max {
                break;
            }
            hand = if hand + 1 < slots { hand + 1 } else { 0 };
            if let Some(slot) = self.slot(hand) {
                self.remove_if(slot, guard, |entry| {
                    !self.is_protected(entry) && (!entry.referenced.swap(false, Relaxed) || step >= slots)
                });
            }
        }
        self.hand.store(hand, Relaxed);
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
