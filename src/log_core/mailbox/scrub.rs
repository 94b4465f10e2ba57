//! Messages between the log core and the scrubber.

use ringd_storage::pages::UnpinnedCommit;
use ringd_storage::wal::{DurableSegments, SegmentName};
use std::path::PathBuf;

/// The expected contents of a member's files at one moment.
#[derive(Clone, Debug)]
pub struct ScrubTargets {
    /// The path of the page file.
    pub page_file: PathBuf,
    /// The page file's newest commit.
    pub commit: UnpinnedCommit,
    /// The WAL's segments.
    pub wal: DurableSegments,
}

/// Corrupt bytes that a running member can replace without a peer, since it has their contents in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RewritableCorruption {
    /// A WAL segment.
    Segment {
        /// The segment's name.
        name: SegmentName,
        /// The file and offset of the corruption, and its kind.
        description: String,
    },
    /// A meta page or a free list.
    PageFileMetadata {
        /// The file and page of the corruption, and its kind.
        description: String,
    },
}
