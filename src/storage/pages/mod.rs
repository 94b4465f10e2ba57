//! The page store: checksummed copy-on-write B+trees in one file, the page file.
//!
//! # Problem
//!
//! The WAL alone would grow forever, and memory cannot hold the whole history. So checkpoints store the applied state:
//! every record by its revision, and small trees for leases, users, roles, members, alarms and other metadata. A
//! checkpoint must be atomic under a power failure, and must block neither the log core nor the readers on other
//! threads. The file must also shrink while the member serves, and accept a compaction even on a full disk.
//!
//! # Invariants
//!
//! * The file has two meta pages, and each names the roots of one complete *commit*. A checkpoint writes only to pages
//!   that neither meta page references, and then replaces the older meta page (rule 6).
//! * Startup falls back to the older meta page only if the newer one is a torn write. So the WAL has to keep the
//!   entries after the older commit ([`PageStore::log_needed_after`]).
//! * A [`Root`] is one commit, and never changes. A freed page is reused only when no meta page and no root can reach
//!   it. If the caller expires an old root to get its pages back, that root's readers get an error, never wrong data.
//! * Every reference holds its target's checksum and *generation*, the number of the commit that wrote it. So a
//!   corrupt, stale or misplaced page is detected when it is read.
//! * A checkpoint that has no space for its data pages, or cannot read a page, aborts and changes nothing. Any other
//!   failed write of a checkpoint, and any failure of its sync, is fatal.
//! * The file never exceeds its size limit. A preallocated *reserve* of free pages is kept for urgent checkpoints,
//!   which let deletions and compactions through on a full disk (rule 8).
//!
//! # Phases
//!
//! One thread owns the [`PageStore`]. It starts a checkpoint with [`PageStore::begin`], and drives it with
//! [`PageStore::step`] and [`PageStore::completed`], each of which does bounded work and never waits for the disk.
//!
//! 1. **Compress.** Beforehand, a [`CompressionJob`] may compress the large values on another thread.
//! 2. **Reclaim.** Freed pages that nothing references any more become available.
//! 3. **Rewrite.** The changed paths of each tree are copied to free pages, and unchanged subtrees are reused. Large
//!    values go into *extents*, runs of pages outside the leaves. A [`PageBuildJob`] may do this on another thread.
//! 4. **Sync.** The free list is written last, and the file is synced when all writes have completed.
//! 5. **Commit.** One durable write replaces the older meta page, and the caller gets the new root.
//! 6. **Return space.** The store reclaims again, truncates the file, punches holes and refills the reserve. A failure
//!    here is a warning.
//!
//! A reader uses a root and its own [`PageCache`], and takes no lock. If a page is neither in that cache nor in the
//! shared resident set, the read returns [`ReadFailure::Missing`]. The caller then loads the page and tries again.
//!
//! This module uses no clock, and gives keys and values no meaning. So `state::changes` decides what a checkpoint
//! stores (rule 7), and the caller's [`SamplingPolicy`] which values may enter a dictionary. The log core decides when
//! a checkpoint runs, when a root expires, and how a corrupt file is repaired. `docs/internals/pages.md` has an
//! overview.
//!
//! # Files
//!
//! * The format: `meta` (also the choice at startup), `node`, `record`, `page` (references and the list of trees) and
//!   `codec` (integers, not compression).
//! * The commit: `store` opens the file and tracks readers, and `store::checkpoint` has the phases. `rewrite` merges
//!   the `changes` into a tree, `builder` fills the new nodes, and `output` queues their writes.
//! * Space: `free` allocates and reclaims pages, which `runs` keeps as sets. `store::space` manages the disk blocks.
//!   `totals` sums the records' stored and uncompressed sizes.
//! * Defragmentation: `store::defragment` orders the steps, and `defragmentation` selects the pages of each.
//! * Compression: `compression` has LZ4 and the dictionaries, and `migration` finds old, uncompressed values.
//! * Reading: `root` looks up, `scan` and `leaf_cursor` iterate, and `boot` reads all leaves at startup. `merged_read`
//!   joins nearby reads, and `prefetch` hides CPU cache misses.
//! * Memory: `cache` belongs to one thread, `resident` is shared, and `preload` fills it. Both hold `page_bytes`.
//! * Copies and checks: `stream` is the content of a native snapshot (rule 37), `scrub` verifies a file in use (rule
//!   42), `store::check` an idle one, and `raw` decodes single pages for salvage. `failure` has the store's errors.
//!
//! # Changing the format
//!
//! A change that an older release would misread needs a new format number in `meta`, and a row in
//! `docs/internals/formats.md`. `PageStore::format_after` raises a file's format only when a commit first uses the
//! change, because an older release then refuses the file and its native snapshots. [`TreeId`] says where new metadata
//! goes, and `compression` says what another codec needs.
//!
//! # Tests
//!
//! `tests::model` compares random checkpoints with a naive model. `tests::crash` injects a power cut, a full disk or an
//! error at every operation of a checkpoint, and `tests::corruption` corrupts each kind of page. `tests::threads` reads
//! old roots while pages are reused, and `tests::aged` runs many cycles of compaction. `fuzz` has the fuzzers' targets.

mod boot;
mod builder;
mod cache;
mod changes;
mod codec;
mod compression;
mod defragmentation;
mod failure;
mod free;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod leaf_cursor;
mod merged_read;
mod meta;
mod migration;
mod node;
mod output;
mod page;
mod page_bytes;
pub mod prefetch;
mod preload;
pub mod raw;
mod record;
mod resident;
mod rewrite;
mod root;
mod runs;
mod scan;
mod scrub;
mod store;
mod stream;
#[cfg(test)]
pub(crate) mod tests;
mod totals;

pub use boot::{LeafDecodeOutcome, StartupLeafScan, UnverifiedLeafPages};
pub use cache::{CacheUsage, PageCache};
pub use changes::{IsSuperseded, Records, TreeUpdates};
pub use compression::{
    CompressedValues, CompressionJob, CompressionOptions, DictionaryScan, SamplingPolicy, looks_random, lz4,
};
pub use failure::{CheckpointAbortReason, CheckpointInputError, DefragmentationError, FatalStoreError};
pub use leaf_cursor::LeafCursor;
pub use merged_read::MergedPageRead;
pub use meta::{FORMAT_3_KEY, FORMAT_4_KEY, FORMAT_PLAIN, MetaPageDefect, is_page_file};
pub use migration::FileFormatMigration;
pub use node::NodeDefect;
pub use page::{Corrupt, PageAddress, ReadFailure, TreeId};
pub use preload::PagePreloadProgress;
pub use record::{
    BorrowedKeyVersion, KeyVersionHeader, KeyVersionToStore, RecordId, StoredKeyVersion, UndecodedKeyVersion,
};
pub use resident::ResidentSetSize;
pub use root::prefetch::PrefetchedLeafHints;
pub use root::{MetadataTreeValue, Root, StateMachineMetadata};
pub use scan::{KeyVersionScan, MetadataTreeScan, TreeScanProgress};
pub use scrub::{PageScrubStep, PageScrubber};
pub use store::build::{BuiltPages, PageBuildJob};
pub use store::check::IntegrityReport;
pub use store::checkpoint::{CheckpointInput, CheckpointProgress, DurableCheckpoint};
pub use store::defragment::DefragmentationProgress;
pub use store::unpinned::UnpinnedCommit;
pub use store::{Options, PageStore, PinnedCommit};
pub use stream::{
    InvalidPageStream, PageStreamExporter, PageStreamPosition, PageStreamStep, PageStreamVerifier, StreamDefect,
    VerifiedPageStream,
};
pub use totals::RecordTotals;
