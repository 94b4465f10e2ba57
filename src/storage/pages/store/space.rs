//! Online space management: truncates the file's free tail, punches holes in long free runs, and preallocates space so
//! that the disk space reserve has disk blocks.
//!
//! Runs after a commit, a few operations at a time, on pages that no meta page or reader references. A failure is only
//! a warning, because correctness does not depend on it.
//!
//! While disk space is short, progress does depend on it:
//!
//! * After an abort, all free pages that have disk blocks are found and kept for the retry. If the checkpoint failed
//!   because they are scattered, their blocks are moved to the end of the file.
//! * After a commit, everything beyond the reserve goes back to the file system, however scattered, since the WAL needs
//!   space for its next segment.
//!
//! # Reclaiming space
//!
//! When a fifth of the pages below the last used one are free, a checkpoint moves pages from the end of the file into
//! the holes (the *highest page* of inner entries leads to them), at most half of the free pages beyond the reserve.
//! Then free pages beyond the reserve and some headroom are truncated from the file, and holes are punched in long free
//! runs, both within a bound for each checkpoint. So the reserve ends up after the used pages. The database size is
//! the file up to its last used page, without the reserve. It approaches the size in use by at most 4 MiB of moved
//! pages per checkpoint. It stops at a value that fits into no hole; only a defragmentation closes those.
//!
//! Truncating and punching wait while heavy writes continue (about 2 MiB/s), unless a defragmentation asks for them.
//! Those writes would fill the space again, a punch locks the file against reads, and its discards can stall the disk.
//! Unless the disk is full, moving pages then waits too, until three fifths of them are free.
//!
//! # The reserve
//!
//! Some free pages are preallocated for *urgent* checkpoints, which run when the disk is full or the file has reached
//! its limit. The reserve covers the writes that may be waiting for a checkpoint, and a tombstone for every live key,
//! since deletions are accepted on a full disk. A compaction on a full disk proceeds in batches of at most 2 MiB; pages
//! that a batch frees can be written two commits later. The file does not record which free pages have blocks. After a
//! restart the longest free runs are preallocated again, and the file grows only if it has too few free pages. On a
//! full disk, those with blocks are found by `fallocate`, which succeeds only for them.
//!
//! On a full disk, an urgent checkpoint writes to free pages that have blocks before it uses holes or grows the file.
//! If the disk is nearly full at startup and the reserve is incomplete, writes are refused from the start.

use crate::limits::pages::{
    CHUNK_PAGES, DEFRAGMENT_STEP_PAGES_MAX, HEADROOM_PAGES, PAGE_BYTES, PUNCH_MIN_PAGES, RECLAIM_UNIT_RUNS, STEP_UNITS,
};
use crate::pages::failure::FatalStoreError;
use crate::pages::free::PageReclaimCursor;
use crate::pages::store::checkpoint::CheckpointProgress;
use crate::pages::store::{InFlightDiskOperation, PageStore, StoreActivity};
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome, Operation};
use std::cmp::Reverse;
use std::collections::VecDeque;

/// Maximum free pages returned to the file system by hole punching after one checkpoint.
const PUNCH_PAGES: u32 = 8192;
/// Maximum hole punches after one checkpoint.
const PUNCH_OPERATIONS: usize = 16;
/// Maximum hole punches after one checkpoint on a full disk, where even single free pages are returned.
const PUNCH_OPERATIONS_URGENT: usize = 4096;
/// Maximum runs of free pages that get disk blocks for the reserve after one checkpoint.
const PREALLOCATE_OPERATIONS: usize = 1024;
/// When a value finds no contiguous free pages on a full disk, free page ranges shorter than this many times its length
/// are exchanged for one long range. Values of that length waste at most a fifth of a longer range.
const SCATTERED_RUN_FACTOR: u32 = 4;

/// One operation that releases or preallocates disk space of the page file.
#[derive(Clone, Copy, Debug)]
enum DiskSpaceOperation {
    /// Truncates the file to this many pages.
    Truncate {
        pages: u32,
    },
    Punch {
        start: u32,
        length: u32,
    },
    /// Allocates disk blocks for free pages.
    Preallocate {
        start: u32,
        length: u32,
    },
    /// Like `Preallocate`, but on a full disk, where it succeeds only for pages that already have blocks. The file does
    /// not record which pages do, so this rediscovers the disk space reserve after a restart.
    Probe {
        start: u32,
        length: u32,
    },
    /// Extends the file by free pages.
    Allocate {
        pages: u32,
    },
}

/// The operations that release or preallocate disk space after a checkpoint.
pub(in crate::pages) struct SpaceManagement {
    /// The pass that makes freed pages reusable, run before `steps`: the commits that readers hold, and its position.
    reclaim: Option<(Vec<u64>, PageReclaimCursor)>,
    steps: VecDeque<DiskSpaceOperation>,
    running: Option<DiskSpaceOperation>,
}

impl PageStore {
    /// The free bytes whose blocks the last checkpoint has kept for heavy writes. Those of an idle member release them.
    pub fn kept_bytes(&self) -> u64 {
        let is_kept = self.keeps_free_pages || self.planned_headroom > 0;
        let pages = self.headroom_pages().saturating_sub(HEADROOM_PAGES);
        u64::from(is_kept) * u64::from(pages) * PAGE_BYTES as u64
    }

    /// Keeps `bytes` more preallocated beyond the reserve, for any checkpoint to use. If that is more than before, an
    /// idle store begins to allocate them, driven by [`PageStore::step`].
    pub fn set_extra_headroom(&mut self, bytes: u64) {
        self.extra_headroom = u32::try_from(bytes / PAGE_BYTES as u64).unwrap_or(u32::MAX);
        let is_raised = self.extra_headroom > self.planned_headroom && !self.is_headroom_refused;
        if is_raised && self.is_idle() && !self.space_return_off && !self.is_space_short() {
            self.planned_headroom = self.extra_headroom;
            if self.missing_pages() > HEADROOM_PAGES / 2 {
                let mut steps = VecDeque::new();
                self.plan_allocation(&mut steps);
                self.continue_space_return(steps);
            }
        }
    }

    /// The free bytes beyond the reserve that are known to have disk blocks; `None` if nothing can be preallocated.
    pub fn headroom_bytes(&self) -> Option<u64> {
        (!self.space_return_off).then_some(u64::from(self.headroom_pages()) * PAGE_BYTES as u64)
    }

    pub(super) fn headroom_pages(&self) -> u32 {
        match &self.activity {
            StoreActivity::Building(lent) => lent.headroom_pages,
            _ => self.space().backed_pages().saturating_sub(self.space().reserve),
        }
    }

    /// The part of the headroom that checkpoints can fill while the WAL waits for space, without competing for it.
    pub fn spare_bytes(&self) -> u64 {
        let headroom = self.headroom_bytes().unwrap_or(0) / PAGE_BYTES as u64;
        // On a full disk, more headroom than this goes back to the file system.
        headroom.min(HEADROOM_PAGES.into()).saturating_sub(CHUNK_PAGES.into()) * PAGE_BYTES as u64
    }

    /// Reports whether the WAL waits for disk space for its next segment.
    pub fn set_wal_waiting(&mut self, is_waiting: bool) {
        self.is_wal_waiting = is_waiting;
    }

    fn is_space_short(&self) -> bool {
        self.space.full || self.was_urgent || self.has_aborted
    }

    /// How many free pages should have disk blocks.
    fn wanted_pages(&self) -> u32 {
        let extra = if self.is_space_short() {
            0
        } else {
            self.planned_headroom
        };
        (self.space.reserve + HEADROOM_PAGES).saturating_add(extra)
    }

    /// Starts the work that follows a checkpoint. `grown` is true if the checkpoint aborted after growing the file.
    pub(in crate::pages) fn begin_space_return(&mut self, grown: bool) {
        let mut steps = VecDeque::new();
        if grown {
            steps.push_back(DiskSpaceOperation::Truncate {
                pages: self.space.file_pages,
            });
        }
        let reclaim = Some((self.live(), PageReclaimCursor::default()));
        self.activity = StoreActivity::SpaceManagement(SpaceManagement {
            reclaim,
            steps,
            running: None,
        });
    }

    /// Finds out after a restart whether the disk is nearly full, and if so, how much of the reserve is left. Otherwise
    /// [`PageStore::has_space`] would be true after every restart, and each would let more writes into the reserve.
    /// Blocks; nothing else may be in flight on the disk.
    pub fn verify_reserve(&mut self, disk: &mut dyn Disk) -> Result<(), FatalStoreError> {
        assert!(self.is_idle(), "a running checkpoint owns the free space");
        let file = self.file;
        let end = u64::from(self.space.file_pages) * PAGE_BYTES as u64;
        // Test for half of the full-disk reserve: writes may fill that much before a checkpoint has to succeed.
        let length = u64::from((self.options.reserve_pages / 2).min(self.space.growth_left())) * PAGE_BYTES as u64;
        if length == 0 {
            return Ok(());
        }
        let allocated = disk.call(Operation::Allocate {
            file,
            offset: end,
            length,
        });
        if let Err(error) = disk.call(Operation::Truncate { file, length: end }) {
            tracing::warn!(%error, "failed to truncate the page file after testing for space; keeping its free tail");
        }
        if allocated.is_err_and(|error| error.is_no_space()) {
            self.space.full = true;
            // The WAL may hold more changes than the reserve covers, so keep all space as for an aborted checkpoint.
            self.has_aborted = true;
            self.begin_space_return(false);
            self.settle(disk)?;
        }
        Ok(())
    }

    fn continue_space_return(&mut self, steps: VecDeque<DiskSpaceOperation>) {
        self.activity = StoreActivity::SpaceManagement(SpaceManagement {
            reclaim: None,
            steps,
            running: None,
        });
    }

    /// How many more free pages need disk blocks, to fill the reserve for a full disk and the headroom beyond it.
    fn missing_pages(&self) -> u32 {
        self.wanted_pages().saturating_sub(self.space.backed_pages())
    }

    fn plan(&mut self, steps: &mut VecDeque<DiskSpaceOperation>) {
        self.planned_headroom = self.extra_headroom;
        self.is_headroom_refused = false;
        if self.space.full || self.was_urgent {
            return self.plan_on_full_disk(self.space.file_pages, steps);
        }
        if self.missing_pages() > HEADROOM_PAGES / 2 {
            self.plan_allocation(steps);
        } else if !self.keeps_free_pages && !self.is_kept_for_defragmentation() || self.has_aborted {
            self.plan_release(steps);
        }
    }

    /// Whether the spare pages are no more than the next steps of a defragmentation will write.
    fn is_kept_for_defragmentation(&self) -> bool {
        self.defragmentation.as_ref().is_some_and(|job| job.reuses_pages())
            && self.space.backed_pages() <= self.space.reserve + HEADROOM_PAGES + 2 * DEFRAGMENT_STEP_PAGES_MAX
    }

    /// Tests which free pages below `end` have disk blocks, one range at a time: all of them for the retry of an
    /// aborted checkpoint, or else until the disk space reserve is complete. Then plans the remaining steps.
    fn plan_on_full_disk(&mut self, end: u32, steps: &mut VecDeque<DiskSpaceOperation>) {
        if (self.has_aborted || self.missing_pages() > 0)
            && let Some(pages) = self.space.unbacked.last_without(&self.space.punched, end)
        {
            let length = (pages.end - pages.start).min(PUNCH_MIN_PAGES);
            let start = pages.end - length;
            return steps.push_back(DiskSpaceOperation::Probe { start, length });
        }
        let before = steps.len();
        self.plan_consolidation(steps);
        if steps.len() > before {
            return;
        }
        if !self.has_aborted && self.missing_pages() == 0 {
            self.plan_surplus_release(steps);
        }
        // This commit may free a WAL segment. If the headroom took even one page of that, the next would never fit.
        let yields_to_wal = self.is_wal_waiting && !self.has_aborted && self.spare_bytes() > 0;
        if (self.space.full || self.missing_pages() > 0) && !yields_to_wal {
            self.plan_allocation(steps);
        }
    }

    /// The ranges of contiguous free pages that have disk blocks, as (length, first page), shortest first.
    fn backed_runs(&self) -> Vec<(u32, u32)> {
        let backed = self.space.backed();
        let mut runs: Vec<(u32, u32)> = backed.iter().map(|(start, length)| (length, start)).collect();
        runs.sort_unstable();
        runs
    }

    /// Exchanges the disk blocks of short free page ranges for one long range at the end of the file, because a large
    /// value needs consecutive pages. Goes a piece at a time, so that another process can take at most one piece.
    fn plan_consolidation(&self, steps: &mut VecDeque<DiskSpaceOperation>) {
        if self.unplaced_pages == 0 {
            return;
        }
        let short = self.unplaced_pages.saturating_mul(SCATTERED_RUN_FACTOR);
        let wanted = (self.space.reserve + HEADROOM_PAGES).max(short);
        let mut budget = wanted.min(self.space.growth_left());
        let mut pages = 0;
        for (run, mut start) in self.backed_runs() {
            let end = start + run;
            while run < short && end != self.space.file_pages && start < end && budget > 0 {
                let length = (end - start).min(PUNCH_MIN_PAGES - pages).min(budget);
                steps.push_back(DiskSpaceOperation::Punch { start, length });
                (start, pages, budget) = (start + length, pages + length, budget - length);
                if pages == PUNCH_MIN_PAGES {
                    steps.push_back(DiskSpaceOperation::Allocate { pages });
                    pages = 0;
                }
            }
        }
        if pages > 0 {
            steps.push_back(DiskSpaceOperation::Allocate { pages });
        }
    }

    /// Returns to the file system the free pages' disk blocks that exceed the reserve for a full disk. The longest page
    /// ranges stay as the reserve.
    fn plan_surplus_release(&self, steps: &mut VecDeque<DiskSpaceOperation>) {
        let space = &self.space;
        // A failed allocation may have left blocks after the last page.
        steps.push_back(DiskSpaceOperation::Truncate {
            pages: space.file_pages,
        });
        let unprobed = |end| space.unbacked.last_without(&space.punched, end);
        let unprobed = std::iter::successors(unprobed(space.file_pages), |pages| unprobed(pages.start));
        let mut surplus = space.backed_pages() - space.reserve - HEADROOM_PAGES;
        let shortest = self.backed_runs().into_iter().map_while(|(run, start)| {
            let length = run.min(surplus);
            surplus -= length;
            (length > 0).then_some(start + run - length..start + run)
        });
        let punches = unprobed.chain(shortest).map(|pages| DiskSpaceOperation::Punch {
            start: pages.start,
            length: pages.end - pages.start,
        });
        steps.extend(punches.take(PUNCH_OPERATIONS_URGENT));
    }

    fn plan_allocation(&mut self, steps: &mut VecDeque<DiskSpaceOperation>) {
        let mut missing = self.missing_pages();
        let before = steps.len();
        let space = &mut self.space;
        // After a restart no free page is known to have blocks. The file grows only by what all of them cannot cover,
        // or every restart would add another reserve.
        let growth = missing.saturating_sub(space.unbacked.pages());
        let mut runs = Vec::from_iter(space.unbacked.iter());
        runs.sort_unstable_by_key(|&(start, length)| (Reverse(length), start));
        for (start, length) in runs.into_iter().take(PREALLOCATE_OPERATIONS) {
            let length = length.min(missing);
            if length > 0 {
                steps.push_back(DiskSpaceOperation::Preallocate { start, length });
                missing -= length;
            }
        }
        // If the disk was full, preallocating at least one page also tests whether it still is.
        let pages = if steps.len() == before { growth.max(1) } else { growth };
        let pages = pages.min(space.limit.saturating_sub(space.file_pages));
        if pages > 0 {
            steps.push_back(DiskSpaceOperation::Allocate { pages });
        }
        // Clear the disk-full flag if nothing is left to allocate: the file is at its limit and all pages have blocks.
        space.full &= steps.len() > before;
    }

    fn plan_release(&mut self, steps: &mut VecDeque<DiskSpaceOperation>) {
        let wanted = self.wanted_pages();
        let space = &mut self.space;
        let spare = space.usable_pages().saturating_sub(wanted);
        if let Some((start, length)) = space.available.last()
            && start + length == space.file_pages
            && length.min(spare) >= HEADROOM_PAGES / 2
        {
            // Remove the pages from the free space now, so that none is allocated while the file is truncated.
            space.shorten(length.min(spare));
            steps.push_back(DiskSpaceOperation::Truncate {
                pages: space.file_pages,
            });
        }
        let mut backed = space.backed_pages().saturating_sub(wanted);
        let mut budget = PUNCH_PAGES;
        let before = steps.len();
        for (first, run) in space.available.at_least(PUNCH_MIN_PAGES) {
            let mut end = first + run;
            while space.punched.count_in(first..end) < end - first
                && let Some(pages) = space.available.last_without(&space.punched, end)
            {
                if budget < PUNCH_MIN_PAGES || steps.len() - before == PUNCH_OPERATIONS {
                    return;
                }
                let start = pages.start;
                let with_blocks = |length: u32| length - space.unbacked.count_in(start..start + length);
                let mut length = (pages.end - start).min(budget);
                if with_blocks(length) > backed {
                    length = backed;
                }
                if length >= PUNCH_MIN_PAGES / 2 {
                    budget -= length;
                    backed -= with_blocks(length);
                    steps.push_back(DiskSpaceOperation::Punch { start, length });
                }
                end = start;
            }
        }
    }

    pub(in crate::pages) fn step_space_return(&mut self, disk: &mut dyn Disk) -> CheckpointProgress {
        let StoreActivity::SpaceManagement(work) = &mut self.activity else {
            unreachable!("space management must be running");
        };
        if work.running.is_some() {
            return CheckpointProgress::Waiting;
        }
        if let Some((live, cursor)) = &mut work.reclaim {
            if self
                .space
                .reclaim(cursor, self.older_generation, live, STEP_UNITS * RECLAIM_UNIT_RUNS)
            {
                work.reclaim = None;
                let mut steps = std::mem::take(&mut work.steps);
                if !self.space_return_off {
                    self.plan(&mut steps);
                }
                // Without preallocation, only another checkpoint can show whether the disk is still full.
                self.space.full &= !self.space_return_off;
                self.continue_space_return(steps);
            }
            return CheckpointProgress::Busy;
        }
        let Some(step) = work.steps.pop_front() else {
            self.activity = StoreActivity::Idle;
            self.update_sizes();
            return CheckpointProgress::Idle;
        };
        work.running = Some(step);
        let file = self.file;
        let bytes = |pages: u32| u64::from(pages) * PAGE_BYTES as u64;
        let operation = match step {
            DiskSpaceOperation::Truncate { pages } => Operation::Truncate {
                file,
                length: bytes(pages),
            },
            DiskSpaceOperation::Preallocate { start, length } | DiskSpaceOperation::Probe { start, length } => {
                Operation::Allocate {
                    file,
                    offset: bytes(start),
                    length: bytes(length),
                }
            }
            DiskSpaceOperation::Punch { start, length } => Operation::PunchHole {
                file,
                offset: bytes(start),
                length: bytes(length),
            },
            DiskSpaceOperation::Allocate { pages } => Operation::Allocate {
                file,
                offset: bytes(self.space.file_pages),
                length: bytes(pages),
            },
        };
        self.submit(disk, InFlightDiskOperation::Space, operation);
        CheckpointProgress::Waiting
    }

    /// Drops the remaining steps. If they included extra headroom, the reserve alone may still fit.
    fn on_no_space(&mut self) {
        let had_extra = self.planned_headroom > 0 && !self.is_space_short();
        self.space.full = true;
        let mut steps = VecDeque::new();
        if had_extra {
            self.planned_headroom = 0;
            // A failed allocation may have taken all free blocks, which the WAL needs.
            steps.push_back(DiskSpaceOperation::Truncate {
                pages: self.space.file_pages,
            });
            self.plan_allocation(&mut steps);
        }
        self.is_headroom_refused = true;
        self.continue_space_return(steps);
    }

    pub(in crate::pages) fn space_returned(&mut self, result: Result<DiskOpOutcome, DiskError>) {
        let StoreActivity::SpaceManagement(work) = &mut self.activity else {
            unreachable!("the operation belongs to this activity");
        };
        let step = work.running.take().expect("it was running");
        match (step, result) {
            (DiskSpaceOperation::Truncate { .. }, Ok(_)) => {}
            (DiskSpaceOperation::Punch { start, length }, Ok(_)) => {
                self.space.unbacked.unite(start..start + length);
                self.space.punched.unite(start..start + length);
            }
            (DiskSpaceOperation::Preallocate { start, length }, Ok(_)) => {
                self.space.unbacked.subtract(start..start + length);
                self.space.punched.subtract(start..start + length);
                self.space.full = false;
            }
            (DiskSpaceOperation::Probe { start, length }, result)
                if result.as_ref().err().is_none_or(DiskError::is_no_space) =>
            {
                match result {
                    Ok(_) => self.space.unbacked.subtract(start..start + length),
                    Err(_) => {
                        // The failed allocation may have left some disk blocks, which nothing would use: release them.
                        self.space.punched.unite(start..start + length);
                        work.steps.push_back(DiskSpaceOperation::Punch { start, length });
                    }
                }
                let mut steps = std::mem::take(&mut work.steps);
                self.plan_on_full_disk(start, &mut steps);
                self.continue_space_return(steps);
            }
            (DiskSpaceOperation::Probe { .. }, Ok(_)) => unreachable!("matched above"),
            (DiskSpaceOperation::Allocate { pages }, Ok(_)) => {
                self.space.available.insert(self.space.file_pages, pages);
                self.space.file_pages += pages;
                self.space.full = false;
            }
            (_, Err(error)) if error.is_no_space() => {
                // The operation may have taken partial effect. Punching a hole can need space too, for metadata.
                if let DiskSpaceOperation::Preallocate { start, length } | DiskSpaceOperation::Punch { start, length } =
                    step
                {
                    self.space.unbacked.unite(start..start + length);
                    self.space.punched.subtract(start..start + length);
                }
                self.on_no_space();
            }
            (_, Err(error)) => {
                work.steps.clear();
                (self.space_return_off, self.space.full) = (true, false);
                self.warnings.push(format!(
                    "failed to resize or punch the page file; disabling space release and preallocation: {error}"
                ));
            }
        }
    }
}
