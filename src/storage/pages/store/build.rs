//! Lends a checkpoint to another thread, which builds the pages of its records.
//!
//! The store's own thread still does all I/O. A job ends when it has built half of what may be in flight, needs a page
//! from the disk, or has finished the tree. Meanwhile the store keeps the completions of earlier writes.

use crate::limits::pages::{IN_FLIGHT_BYTES, WRITER_CACHE_BYTES_MIN};
use crate::pages::cache::{CacheUsage, PageCache};
use crate::pages::failure::FatalStoreError;
use crate::pages::store::checkpoint::{Checkpoint, RewriteStep};
use crate::pages::store::{PageStore, StoreActivity};
use ringd_disk::disk::DiskCompletion;

/// The bytes of pages after which the thread that builds a checkpoint's pages returns the checkpoint to the store.
const BUILD_JOB_BYTES: usize = IN_FLIGHT_BYTES / 2;
/// The units of work after which the thread that builds a checkpoint's pages returns the checkpoint to the store.
const BUILD_JOB_UNITS: usize = 1024;

/// A part of a checkpoint's work, to be run on any thread. Its result must be passed to [`PageStore::finish_build`].
pub struct PageBuildJob {
    checkpoint: Box<Checkpoint>,
    cache: PageCache,
}

/// The result of a [`PageBuildJob`].
pub struct BuiltPages {
    job: PageBuildJob,
    last_step: RewriteStep,
}

/// What the store knows of a checkpoint that a job has.
pub(in crate::pages) struct LentCheckpoint {
    /// The job, until the caller takes it with [`PageStore::take_build_job`].
    job: Option<PageBuildJob>,
    pub headroom_pages: u32,
    pub cache_usage: CacheUsage,
    pub completions: Vec<DiskCompletion>,
}

impl PageBuildJob {
    /// Builds pages, and calls `progress` after each unit of work.
    pub fn run(mut self, mut progress: impl FnMut()) -> BuiltPages {
        let bytes_max = self.checkpoint.out.queued_bytes() + BUILD_JOB_BYTES;
        let mut last_step = Ok(None);
        for _ in 0..BUILD_JOB_UNITS {
            last_step = self.checkpoint.rewrite(&mut self.cache);
            progress();
            if !matches!(last_step, Ok(None)) || self.checkpoint.out.queued_bytes() >= bytes_max {
                break;
            }
        }
        BuiltPages { job: self, last_step }
    }
}

impl PageStore {
    /// Makes the caller responsible for running the jobs that [`PageStore::take_build_job`] returns.
    pub fn offload_builds(&mut self) {
        self.offloads_builds = true;
    }

    /// Makes the next job, if the running checkpoint needs one and enough of its pages are written.
    pub(super) fn lend_checkpoint(&mut self) {
        let headroom_pages = self.headroom_pages();
        match std::mem::replace(&mut self.activity, StoreActivity::Idle) {
            StoreActivity::Checkpoint(checkpoint)
                if self.in_flight_bytes + checkpoint.out.queued_bytes() + BUILD_JOB_BYTES <= IN_FLIGHT_BYTES =>
            {
                let cache = std::mem::replace(&mut self.cache, PageCache::new(0));
                self.activity = StoreActivity::Building(Box::new(LentCheckpoint {
                    headroom_pages,
                    cache_usage: cache.usage(),
                    job: Some(PageBuildJob { checkpoint, cache }),
                    completions: Vec::new(),
                }));
            }
            other => self.activity = other,
        }
    }

    /// The job that the running checkpoint waits for.
    pub fn take_build_job(&mut self) -> Option<PageBuildJob> {
        match &mut self.activity {
            StoreActivity::Building(lent) => lent.job.take(),
            _ => None,
        }
    }

    /// Continues the checkpoint with the result of its job.
    pub fn finish_build(&mut self, BuiltPages { job, last_step }: BuiltPages) -> Result<(), FatalStoreError> {
        let PageBuildJob { mut checkpoint, cache } = job;
        checkpoint.follow(last_step, &self.dictionaries);
        self.cache = cache;
        // The budget may have changed meanwhile.
        self.cache.resize(self.options.cache_bytes.max(WRITER_CACHE_BYTES_MIN));
        let StoreActivity::Building(lent) =
            std::mem::replace(&mut self.activity, StoreActivity::Checkpoint(checkpoint))
        else {
            unreachable!("no checkpoint was lent");
        };
        (lent.completions.into_iter()).try_for_each(|completion| self.completed(completion))
    }
}
