//! The memory of long reads, which all serve cores take from the pool's `Class::Reads`.
//!
//! A read reserves bytes before it allocates them. The budget is half of what the class can reach. When it is
//! exhausted, one read at a time may overdraw it while the others wait, so that reads cannot deadlock on each other's
//! memory. No read alone gets more than the budget, so together they stay within the class.
//!
//! Read-ahead may borrow what the reads leave of the budget. That *spare* memory comes from the class's other half and
//! does not count against the budget, so only a read that overdraws can have to wait for it.
//!
//! Scans of the whole store reserve a fixed amount each. Backups may take half of the budget, and so may the other
//! scans; further ones wait in their `scan_queue`.

use super::scan_queue::ScanTickets;
use crate::limits::JSON_STALLED_BUFFERS_PART;
use crate::limits::backup::{SCAN_VALUES_BYTES, SCANS_RUNNING_MAX};
use ringd_log_core::budget::read_memory_max;
use ringd_log_core::limits::snapshots::SNAPSHOT_CACHE_BYTES;
use ringd_memory::pool::{Class, Pool};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The part (1/N) of the limit for buffered reads that a backup's page cache takes.
const BACKUP_CACHE_PART: usize = 4;

/// The memory budget of long reads. Clones share it.
#[derive(Clone, Debug)]
pub struct ReadMemoryBudget {
    shared: Arc<ReadMemoryBudgetState>,
}

#[derive(Debug)]
struct ReadMemoryBudgetState {
    pool: Pool,
    /// The size of the largest message. The budget is never smaller, even if the pool has less memory left.
    message_bytes: usize,
    /// The scans of one kind that may run at once.
    scans_max: usize,
    used: AtomicUsize,
    /// The bytes of all [`SpareMemory`], which are not part of `used`.
    spare: AtomicUsize,
    /// The part of `used` that is kept for clients that have stopped reading.
    stalled: AtomicUsize,
    /// Whether a read is currently overdrawing the budget.
    exceeded: AtomicBool,
    /// The tickets of the queues of scans, indexed by [`ScanKind`].
    scans: [Arc<ScanTickets>; 2],
}

impl ReadMemoryBudgetState {
    fn max(&self) -> usize {
        read_memory_max(&self.pool, self.message_bytes)
    }

    /// The most spare memory that may be held now.
    fn spare_max(&self) -> usize {
        (self.pool.reachable(Class::Reads) / 2).saturating_sub(self.used.load(Ordering::Relaxed))
    }

    fn release(&self, bytes: usize) {
        if bytes > 0 {
            self.pool.release(Class::Reads, bytes);
            self.used.fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}

/// The kinds of scans that wait in separate queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScanKind {
    /// A `Snapshot` call, which can last as long as its client takes to read it.
    Backup,
    /// `Hash`, `HashKV` or `Usage`, which respond only after the scan.
    Summary,
}

fn backup_cache_bytes(max: usize) -> usize {
    (max / BACKUP_CACHE_PART).min(SNAPSHOT_CACHE_BYTES)
}

fn scan_bytes(max: usize) -> usize {
    (backup_cache_bytes(max) + SCAN_VALUES_BYTES).min(max / 2)
}

/// The result of [`ReadMemoryReservation::grow`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemoryReserveResult {
    /// The bytes are reserved.
    Granted,
    /// Other reads, or other classes of the pool, must release memory before this reservation can grow.
    Busy,
    /// The read would exceed the whole read memory budget by itself.
    TooLarge,
}

/// One read's memory reservation, released on drop.
#[derive(Debug)]
pub(crate) struct ReadMemoryReservation {
    shared: Arc<ReadMemoryBudgetState>,
    bytes: usize,
    exceeds: bool,
}

/// Memory for read-ahead, which no read waits for. It is released on drop.
#[derive(Debug)]
pub(super) struct SpareMemory {
    shared: Arc<ReadMemoryBudgetState>,
    bytes: usize,
}

impl SpareMemory {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes `bytes` more if they are spare now, and returns whether it has.
    pub(super) fn grow(&mut self, bytes: usize) -> bool {
        let ReadMemoryBudgetState { pool, spare, .. } = &*self.shared;
        let max = self.shared.spare_max();
        let within = |spare: usize| spare.checked_add(bytes).filter(|spare| *spare <= max);
        if spare.try_update(Ordering::Relaxed, Ordering::Relaxed, within).is_err() {
            return false;
        }
        if !pool.try_take(Class::Reads, bytes) {
            spare.fetch_sub(bytes, Ordering::Relaxed);
            return false;
        }
        self.bytes += bytes;
        true
    }
}

impl Drop for SpareMemory {
    fn drop(&mut self) {
        self.shared.pool.release(Class::Reads, self.bytes);
        self.shared.spare.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Counts a reservation among those of stalled clients, until it is dropped.
#[derive(Debug)]
pub(crate) struct StalledReservation {
    shared: Arc<ReadMemoryBudgetState>,
    bytes: usize,
}

impl Drop for StalledReservation {
    fn drop(&mut self) {
        self.shared.stalled.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl ReadMemoryBudget {
    /// Creates the budget of a member whose largest message has `message_bytes`.
    pub fn new(pool: Pool, message_bytes: usize) -> ReadMemoryBudget {
        let max = (pool.bounds(Class::Reads).ceiling / 2).max(message_bytes);
        let scans_max = (max / 2 / scan_bytes(max).max(1)).clamp(1, SCANS_RUNNING_MAX);
        ReadMemoryBudget {
            shared: Arc::new(ReadMemoryBudgetState {
                pool,
                message_bytes,
                scans_max,
                used: AtomicUsize::new(0),
                spare: AtomicUsize::new(0),
                stalled: AtomicUsize::new(0),
                exceeded: AtomicBool::new(false),
                scans: [ScanTickets::new(scans_max), ScanTickets::new(scans_max)],
            }),
        }
    }

    /// Creates an empty memory reservation against this budget.
    pub(crate) fn grant(&self) -> ReadMemoryReservation {
        ReadMemoryReservation {
            shared: self.shared.clone(),
            bytes: 0,
            exceeds: false,
        }
    }

    /// Creates an empty holding of spare memory.
    pub(super) fn spare(&self) -> SpareMemory {
        SpareMemory {
            shared: self.shared.clone(),
            bytes: 0,
        }
    }

    /// The spare memory that would be available after its holders had released `released` bytes.
    pub(super) fn spare_bytes(&self, released: usize) -> usize {
        (self.shared.spare_max() + released).saturating_sub(self.shared.spare.load(Ordering::Relaxed))
    }

    /// The largest memory reservation that one read may have, in bytes. It falls when the index fills the pool.
    pub(crate) fn max(&self) -> usize {
        self.shared.max()
    }

    /// The tickets of the queue for scans of one kind.
    pub(crate) fn scan_tickets(&self, kind: ScanKind) -> Arc<ScanTickets> {
        self.shared.scans[kind as usize].clone()
    }

    /// The bytes that a scan reserves.
    pub(crate) fn scan_bytes(&self) -> usize {
        scan_bytes(self.max() / self.shared.scans_max)
    }

    /// The part of a backup's reservation that is for its page cache.
    pub(crate) fn backup_cache_bytes(&self) -> usize {
        backup_cache_bytes(self.max() / self.shared.scans_max)
    }

    /// Whether half of the budget is free, and a read that needs more could overdraw it.
    pub(crate) fn is_plentiful(&self) -> bool {
        self.used() <= self.max() / 2 && !self.shared.exceeded.load(Ordering::Relaxed)
    }

    /// Total bytes reserved by all reads.
    fn used(&self) -> usize {
        self.shared.used.load(Ordering::Relaxed)
    }

    /// The reserved bytes and the spare memory that is in use.
    pub(crate) fn held(&self) -> usize {
        self.used() + self.shared.spare.load(Ordering::Relaxed)
    }
}

impl ReadMemoryReservation {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Tries to reserve `bytes` more, without waiting.
    pub(crate) fn grow(&mut self, bytes: usize) -> MemoryReserveResult {
        self.reserve(bytes, self.shared.max(), false)
    }

    /// Tries to grow to `bytes` in all, or to the most that one read may have. Returns whether it has.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> bool {
        let max = self.shared.max();
        let lacking = bytes.min(max).saturating_sub(self.bytes);
        lacking == 0 || self.reserve(lacking, max, false) == MemoryReserveResult::Granted
    }

    /// Like [`Self::grow`], for bytes that are allocated already. The caches shrink afterwards to make up for them.
    pub(crate) fn charge(&mut self, bytes: usize) -> MemoryReserveResult {
        self.reserve(bytes, self.shared.max(), true)
    }

    fn reserve(&mut self, bytes: usize, max: usize, is_allocated: bool) -> MemoryReserveResult {
        let ReadMemoryBudgetState {
            pool, used, exceeded, ..
        } = &*self.shared;
        if self.bytes.saturating_add(bytes) > max {
            return MemoryReserveResult::TooLarge;
        }
        let within = |used: usize| used.checked_add(bytes).filter(|used| *used <= max);
        if used.try_update(Ordering::Relaxed, Ordering::Relaxed, within).is_err() {
            if !self.exceeds && exceeded.swap(true, Ordering::Relaxed) {
                return MemoryReserveResult::Busy;
            }
            self.exceeds = true;
            used.fetch_add(bytes, Ordering::Relaxed);
        }
        if is_allocated || used.load(Ordering::Relaxed) / 2 <= self.shared.message_bytes {
            pool.take(Class::Reads, bytes);
        } else if !pool.try_take(Class::Reads, bytes) {
            used.fetch_sub(bytes, Ordering::Relaxed);
            self.end_overdraft();
            return MemoryReserveResult::Busy;
        }
        self.bytes += bytes;
        MemoryReserveResult::Granted
    }

    /// Asks to keep this reservation for a client that has stopped reading. `None` if such clients keep too much.
    pub(crate) fn keep_stalled(&self) -> Option<StalledReservation> {
        let shared = self.shared.clone();
        let bytes = self.bytes;
        let fits = |kept: usize| kept == 0 || kept + bytes <= shared.max() / JSON_STALLED_BUFFERS_PART;
        let add = |kept: usize| fits(kept).then_some(kept + bytes);
        let added = shared.stalled.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        added.ok()?;
        Some(StalledReservation { shared, bytes })
    }

    /// Shrinks this memory reservation to `bytes`.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        let released = self.bytes.saturating_sub(bytes);
        self.bytes -= released;
        self.shared.release(released);
        self.end_overdraft();
    }

    /// Lets another read overdraw the budget, if this one did and the total is within the budget again.
    pub(crate) fn end_overdraft(&mut self) {
        if self.exceeds && self.shared.used.load(Ordering::Relaxed) <= self.shared.max() {
            self.exceeds = false;
            self.shared.exceeded.store(false, Ordering::Relaxed);
        }
    }
}

impl Drop for ReadMemoryReservation {
    fn drop(&mut self) {
        self.shared.release(self.bytes);
        if self.exceeds {
            self.shared.exceeded.store(false, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_memory::pool::PoolBounds;

    fn fixed(max: usize) -> ReadMemoryBudget {
        ReadMemoryBudget::new(Pool::new(PoolBounds::fixed(|_| 2 * max)), 0)
    }

    #[test]
    fn read_waits_for_the_caches_and_gets_one_message_beside_a_full_index() {
        let pool = Pool::new(PoolBounds::new(1000, |_| (0, 1000)));
        let memory = ReadMemoryBudget::new(pool.clone(), 10);
        let mut grant = memory.grant();
        pool.take(Class::Caches, 900);
        assert_eq!((grant.grow(300), memory.used()), (MemoryReserveResult::Busy, 0));
        pool.release(Class::Caches, 900 - pool.limit(Class::Caches));
        assert_eq!(grant.grow(300), MemoryReserveResult::Granted);
        assert_eq!(pool.used(Class::Reads), 300);
        grant.shrink(0);
        pool.take(Class::Index, 1000);
        assert!(grant.grow_to(300));
        assert_eq!(pool.used(Class::Reads), 10);
        drop(grant);
        assert_eq!(pool.used(Class::Reads), 0);
    }

    #[test]
    fn one_read_may_overdraw_while_the_others_wait() {
        let memory = fixed(100);
        let mut first = memory.grant();
        let mut second = memory.grant();
        let mut third = memory.grant();
        assert_eq!(
            (first.grow(60), second.grow(40)),
            (MemoryReserveResult::Granted, MemoryReserveResult::Granted)
        );
        assert_eq!(second.grow(60), MemoryReserveResult::Granted, "one read may overdraw");
        assert_eq!(
            (first.grow(1), third.grow(1)),
            (MemoryReserveResult::Busy, MemoryReserveResult::Busy)
        );
        assert_eq!(
            second.grow(1),
            MemoryReserveResult::TooLarge,
            "no read may exceed the budget"
        );
        assert_eq!(memory.used(), 160);
        drop(second);
        assert_eq!(
            (first.grow(40), third.grow(1)),
            (MemoryReserveResult::Granted, MemoryReserveResult::Granted)
        );
        drop((first, third));
        assert_eq!(memory.used(), 0);
        assert_eq!(memory.grant().grow(100), MemoryReserveResult::Granted);
    }

    #[test]
    fn spare_memory_is_what_the_reads_leave_and_delays_only_an_overdraft() {
        let memory = fixed(100);
        let mut first = memory.grant();
        let mut second = memory.grant();
        let mut spare = memory.spare();
        assert!(spare.grow(100) && !memory.spare().grow(1));
        assert!(memory.is_plentiful());
        assert_eq!(first.grow(70), MemoryReserveResult::Granted);
        assert_eq!(second.grow(100), MemoryReserveResult::Busy);
        assert_eq!((memory.spare_bytes(0), memory.spare_bytes(100)), (0, 30));
        spare = memory.spare();
        assert!(!spare.grow(31) && spare.grow(30));
        assert_eq!(second.grow(100), MemoryReserveResult::Granted);
        drop((first, second, spare));
        assert_eq!(memory.shared.pool.used(Class::Reads), 0);
    }

    #[test]
    fn shrinking_a_grant_unblocks_other_reads() {
        let memory = fixed(100);
        let mut first = memory.grant();
        let mut second = memory.grant();
        let mut third = memory.grant();
        assert_eq!(
            (first.grow(80), second.grow(80)),
            (MemoryReserveResult::Granted, MemoryReserveResult::Granted)
        );
        second.shrink(30);
        assert_eq!(third.grow(30), MemoryReserveResult::Busy, "the second still overdraws");
        second.shrink(10);
        assert_eq!(
            (memory.used(), third.grow(30)),
            (90, MemoryReserveResult::Granted),
            "now the third overdraws"
        );
        second.shrink(50);
        assert_eq!(memory.used(), 120);
    }

    #[test]
    fn concurrent_grants_stay_bounded_and_are_all_released() {
        let memory = fixed(1000);
        std::thread::scope(|scope| {
            for thread in 1..4usize {
                let memory = memory.clone();
                scope.spawn(move || {
                    for step in 0..2000 {
                        let mut grant = memory.grant();
                        while grant.grow(400 + thread * 50) != MemoryReserveResult::Granted {
                            std::thread::yield_now();
                        }
                        if step % 3 == 0 {
                            while grant.grow(400) == MemoryReserveResult::Busy {
                                std::thread::yield_now();
                            }
                        }
                        assert!(memory.used() <= 2000);
                    }
                });
            }
        });
        assert_eq!(memory.used(), 0);
    }
}
