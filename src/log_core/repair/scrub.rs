//! The scrubber: one pass that verifies a running member's page file and WAL as they are on the disk.
//!
//! Sans-IO. The caller takes [`ScrubTargets`] from the log core before each step, and makes the reads that the step
//! returns. The log core may run in between. A pass belongs to one log core: drop it when that is replaced.
//!
//! The checks of each file format lie with that format, in `pages::scrub` and `wal::scrub`. This file only runs those
//! scrubbers in turn, and no other file of the data directory is verified. `LogCore::scrub_targets` says what the files
//! must contain. `api::repair::scrub` is the caller, and takes every path other than the page file for a WAL segment.

use crate::mailbox::scrub::{RewritableCorruption, ScrubTargets};
use ringd_disk::disk::DiskError;
use ringd_storage::pages::{Corrupt, PageScrubStep, PageScrubber};
use ringd_storage::wal::{self, WalScrubStep, WalScrubber};
use std::ops::Range;
use std::path::PathBuf;

/// The result of [`Scrubber::step`].
#[derive(Debug, PartialEq, Eq)]
pub enum ScrubStep {
    /// Read these ranges of a file, and pass each result to [`Scrubber::completed`], in order.
    Read {
        /// The page file or a WAL segment.
        path: PathBuf,
        /// Multiples of 4096. A range may extend past the end of the file.
        ranges: Vec<Range<u64>>,
    },
    /// A node or an extent is corrupt: send `Request::Damaged`. The pass skips the rest of the page file.
    CorruptPage(Corrupt),
    /// Send `Request::Rewrite`.
    Rewritable(RewritableCorruption),
    /// A read has failed for a reason that says nothing about the stored bytes. The pass cannot continue.
    Failed(String),
    /// The pass has ended.
    Done,
}

/// One pass over the page file, and then the WAL.
pub struct Scrubber {
    /// `None` once the page file is done.
    pages: Option<PageScrubber>,
    wal: WalScrubber,
    failure: Option<String>,
}

impl Scrubber {
    /// Begins a pass.
    pub fn new(targets: &ScrubTargets) -> Scrubber {
        Scrubber {
            pages: Some(PageScrubber::new(&targets.commit)),
            wal: WalScrubber::default(),
            failure: None,
        }
    }

    /// What to do next. `targets` must have been taken after the last read completed.
    pub fn step(&mut self, targets: &ScrubTargets) -> ScrubStep {
        if let Some(failure) = &self.failure {
            return ScrubStep::Failed(failure.clone());
        }
        match self.pages.as_mut().map(|pages| pages.step(&targets.commit)) {
            Some(PageScrubStep::Read(ranges)) => {
                let path = targets.page_file.clone();
                return ScrubStep::Read { path, ranges };
            }
            Some(PageScrubStep::CorruptMetadata(problem)) => {
                let description = format!("page file {}: {problem}", targets.page_file.display());
                return ScrubStep::Rewritable(RewritableCorruption::PageFileMetadata { description });
            }
            Some(PageScrubStep::Corrupt(corrupt)) => return ScrubStep::CorruptPage(corrupt),
            Some(PageScrubStep::Done) | None => self.pages = None,
        }
        match self.wal.step(&targets.wal) {
            WalScrubStep::Read(name, range) => ScrubStep::Read {
                path: targets.wal.directory.join(name.file_name()),
                ranges: vec![range],
            },
            WalScrubStep::Corrupt(name, offset, reason) => {
                let path = targets.wal.directory.join(name.file_name());
                let description = wal::Error::ReadBackCorrupt { path, offset, reason }.to_string();
                ScrubStep::Rewritable(RewritableCorruption::Segment { name, description })
            }
            WalScrubStep::Done => ScrubStep::Done,
        }
    }

    /// Takes the bytes of a read, which are fewer at the end of the file, or the error of the read or of its `open`.
    pub fn completed(&mut self, result: Result<&[u8], &DiskError>) {
        let error = result.err().map(DiskError::to_string).unwrap_or_default();
        if result.is_err_and(|error| !error.is_medium_error() && !error.is_not_found()) {
            self.failure = Some(error.clone());
        }
        let result = result.map_err(|_| error.as_str());
        match &mut self.pages {
            Some(pages) => pages.completed(result),
            None => self.wal.completed(result),
        }
    }
}
