//! Online space management: truncates the file's free tail, punches holes in long free runs, and preallocates space so
//! that the disk space reserve has disk blocks.
//!
//! Runs after a commit, a few operations at a time, on pages that no meta page or reader references. A failure is only
//! a warning, because correctness does not depend on it.

use crate::io::disk::{Disk, DiskError, Operation, Outcome};
use crate::limits::pages::{
    HEADROOM_PAGES, PAGE_BYTES, PUNCH_MIN_PAGES, PUNCH_OPERATIONS, PUNCH_PAGES, RECLAIM_UNIT_RUNS, STEP_UNITS,
};
use crate::pages::free::ReclaimCursor;
use crate::pages::store::checkpoint::Progress;
use crate::pages::store::{InFlightIo, PageStore, StoreActivity};
use std::collections::VecDeque;

/// One operation that releases or preallocates disk space of the page file.
#[derive(Clone, Copy, Debug)]
enum SpaceOperation {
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
    /// The commits that readers hold, and the progress of making freed pages reusable, which precedes all `steps`.
    reclaim: Option<(Vec<u64>, ReclaimCursor)>,
    steps: VecDeque<SpaceOperation>,
    running: Option<SpaceOperation>,
}

impl PageStore {
    /// Starts the work that follows a checkpoint. `grown` is true if the checkpoint aborted after growing the file.
    pub(in crate::pages) fn begin_space_return(&mut self, grown: bool) {
        let mut steps = VecDeque::new();
        if grown {
            steps.push_back(SpaceOperation::Truncate {
                pages: self.space.file_pages,
            });
        }
        let reclaim = Some((self.live(), ReclaimCursor::default()));
        self.activity = StoreActivity::SpaceManagement(SpaceManagement {
            reclaim,
            steps,
            running: None,
        });
    }

    fn continue_space_return(&mut self, steps: VecDeque<SpaceOperation>) {
        self.activity = StoreActivity::SpaceManagement(SpaceManagement {
            reclaim: None,
            steps,
            running: None,
        });
    }

    /// How many more free pages need disk blocks, to fill the reserve for a full disk and the headroom beyond it.
    fn missing_pages(&self) -> u32 {
        (self.space.reserve + HEADROOM_PAGES).saturating_sub(self.space.backed_pages())
    }

    fn plan(&mut self, steps: &mut VecDeque<SpaceOperation>) {
        if self.space.full {
            return self.plan_on_full_disk(self.space.file_pages, steps);
        }
        if self.missing_pages() > HEADROOM_PAGES / 2 {
            self.plan_allocation(steps);
        } else if !self.is_write_heavy || self.has_aborted {
            self.plan_release(steps);
        }
    }

    /// Tests which free pages below `end` have disk blocks, one range at a time, until enough are found for the disk
    /// space reserve. Then surplus space is released, since the WAL may need it.
    fn plan_on_full_disk(&mut self, end: u32, steps: &mut VecDeque<SpaceOperation>) {
        if self.missing_pages() > 0
            && let Some(pages) = self.space.unbacked.last_without(&self.space.punched, end)
        {
            let length = (pages.end - pages.start).min(PUNCH_MIN_PAGES);
            let start = pages.end - length;
            return steps.push_back(SpaceOperation::Probe { start, length });
        }
        self.plan_release(steps);
        self.plan_allocation(steps);
    }

    fn plan_allocation(&mut self, steps: &mut VecDeque<SpaceOperation>) {
        let (mut missing, before) = (self.missing_pages(), steps.len());
        let space = &mut self.space;
        for (start, length) in space.unbacked.iter().take(PUNCH_OPERATIONS) {
            let length = length.min(missing);
            if length > 0 {
                steps.push_back(SpaceOperation::Preallocate { start, length });
                missing -= length;
            }
        }
        // If the disk was full, preallocating at least one page also tests whether it still is.
        let pages = if steps.len() == before { missing.max(1) } else { missing };
        let pages = pages.min(space.limit.saturating_sub(space.file_pages));
        if pages > 0 {
            steps.push_back(SpaceOperation::Allocate { pages });
        }
        // Clear the disk-full flag if nothing is left to allocate: the file is at its limit and all pages have blocks.
        space.full &= steps.len() > before;
    }

    fn plan_release(&mut self, steps: &mut VecDeque<SpaceOperation>) {
        let space = &mut self.space;
        let wanted = space.reserve + HEADROOM_PAGES;
        let spare = space.usable_pages().saturating_sub(wanted);
        if let Some((start, length)) = space.available.last()
            && start + length == space.file_pages
            && length.min(spare) >= HEADROOM_PAGES / 2
        {
            // Remove the pages from the free space now, so that none is allocated while the file is truncated.
            space.shorten(length.min(spare));
            steps.push_back(SpaceOperation::Truncate {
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
                    steps.push_back(SpaceOperation::Punch { start, length });
                }
                end = start;
            }
        }
    }

    pub(in crate::pages) fn step_space_return(&mut self, disk: &mut dyn Disk) -> Progress {
        let StoreActivity::SpaceManagement(work) = &mut self.activity else {
            unreachable!("space management must be running");
        };
        if work.running.is_some() {
            return Progress::Waiting;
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
                self.continue_space_return(steps);
            }
            return Progress::Busy;
        }
        let Some(step) = work.steps.pop_front() else {
            self.activity = StoreActivity::Idle;
            self.update_sizes();
            return Progress::Idle;
        };
        work.running = Some(step);
        let (file, bytes) = (self.file, |pages: u32| u64::from(pages) * PAGE_BYTES as u64);
        let operation = match step {
            SpaceOperation::Truncate { pages } => Operation::Truncate {
                file,
                length: bytes(pages),
            },
            SpaceOperation::Preallocate { start, length } | SpaceOperation::Probe { start, length } => {
                Operation::Allocate {
                    file,
                    offset: bytes(start),
                    length: bytes(length),
                }
            }
            SpaceOperation::Punch { start, length } => Operation::PunchHole {
                file,
                offset: bytes(start),
                length: bytes(length),
            },
            SpaceOperation::Allocate { pages } => Operation::Allocate {
                file,
                offset: bytes(self.space.file_pages),
                length: bytes(pages),
            },
        };
        self.submit(disk, InFlightIo::Space, operation);
        Progress::Waiting
    }

    pub(in crate::pages) fn space_returned(&mut self, result: Result<Outcome, DiskError>) {
        let StoreActivity::SpaceManagement(work) = &mut self.activity else {
            unreachable!("the operation belongs to this activity");
        };
        let step = work.running.take().expect("it was running");
        match (step, result) {
            (SpaceOperation::Truncate { .. }, Ok(_)) => {}
            (SpaceOperation::Punch { start, length }, Ok(_)) => {
                self.space.unbacked.unite(start..start + length);
                self.space.punched.unite(start..start + length);
            }
            (SpaceOperation::Preallocate { start, length }, Ok(_)) => {
                self.space.unbacked.subtract(start..start + length);
                self.space.punched.subtract(start..start + length);
                self.space.full = false;
            }
            (SpaceOperation::Probe { start, length }, result)
                if result.as_ref().err().is_none_or(DiskError::is_no_space) =>
            {
                match result {
                    Ok(_) => self.space.unbacked.subtract(start..start + length),
                    Err(_) => self.space.punched.unite(start..start + length),
                }
                let mut steps = std::mem::take(&mut work.steps);
                self.plan_on_full_disk(start, &mut steps);
                self.continue_space_return(steps);
            }
            (SpaceOperation::Probe { .. }, Ok(_)) => unreachable!("matched above"),
            (SpaceOperation::Allocate { pages }, Ok(_)) => {
                self.space.available.insert(self.space.file_pages, pages);
                self.space.file_pages += pages;
                self.space.full = false;
            }
            (SpaceOperation::Allocate { .. } | SpaceOperation::Preallocate { .. }, Err(error))
                if error.is_no_space() =>
            {
                work.steps.clear();
                self.space.full = true;
            }
            (_, Err(error)) => {
                work.steps.clear();
                self.space_return_off = true;
                self.warnings.push(format!(
                    "failed to resize or punch the page file; disabling space release and preallocation: {error}"
                ));
            }
        }
    }
}
