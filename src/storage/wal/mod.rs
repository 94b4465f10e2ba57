//! The write-ahead log (WAL): group commit and recovery, in etcd's file format.
//!
//! # Problem
//!
//! Raft may acknowledge an entry, or send a vote, only after it is durable. One sync for each entry would limit the
//! member to the disk's sync rate, so appends have to share writes, and yet a lone append must not wait for company.
//! After a crash, startup has to tell a torn write, which nobody was told about and which may be discarded, from
//! corruption of acknowledged bytes, which must never be discarded silently.
//!
//! # Invariants
//!
//! * Appends become durable in order. [`Writer::durable`] reports a ticket only after that append and all earlier ones
//!   are on the disk.
//! * At most one batch is in flight, and each batch starts with a marker that no client data can imitate. So a valid
//!   marker proves that all bytes before it were durable, and only the last batch can be torn (rule 2).
//! * A batch rewrites the block in which the log ended, and leaves the existing bytes of that block unchanged (rule 3).
//! * A segment is preallocated, has its header and has a durable name before it takes a batch (rule 4).
//! * A failed write or sync is never retried, because it is then unknown what is durable. The writer refuses further
//!   work, and the member stops. A lack of space for the next segment is not such a failure.
//! * After a crash, recovery returns every acknowledged append, or fails with the file and the offset. Recovery makes
//!   the records that it returns durable again (rule 1). Corruption that zeroes the last batches, or makes the last
//!   batch look torn, is noticed as far as `durable_end` has recorded them.
//! * etcd can read the WAL, so ringd adds no record kinds, and keeps its own records in the data of checksum records
//!   (`frame`). A record that an older ringd would misread follows a version record that is already durable (rule 48).
//!
//! # Phases
//!
//! The [`Writer`] is a state machine that submits operations to a [`ringd_disk::disk::Disk`] and never blocks. The
//! engine drives the writer from `consensus::replica`, and during startup from `consensus::start`, which passes a
//! constant time and ignores [`Writer::deadline`]. The writer never delays a batch to collect more appends. Only the
//! engine holds entries back, while CPU time is short (`log_core::requests::round_pacer`).
//!
//! 1. **Queue.** [`Writer::append`] queues entries and a hard state, and returns a ticket.
//! 2. **Write.** If no batch is in flight, [`Writer::submit`] encodes the queued records, up to 1 MiB or more on a slow
//!    disk, as one aligned, durable write. Later appends queue up meanwhile, so batches grow with the disk's latency.
//! 3. **Acknowledge.** [`Writer::completed`] returns a [`PersistedBatch`] with the newest durable ticket.
//! 4. **Rotate.** If a batch does not fit, the writer extends the segment, or switches to the next one, which it has
//!    preallocated in the background. It records that segment in the tracker file before it writes the batch.
//! 5. **Release.** The caller passes the index that its checkpoints cover to [`Writer::release_to`]. The writer
//!    removes the segments before that index, oldest first. While the disk has space, the writer keeps
//!    [`Options::max_wals`] segments, and the segments that lagging followers need.
//!
//! At startup, [`create`] makes a new WAL. Otherwise [`recover`] blocks while it does the following, and returns the
//! hard state, the entries and a new writer:
//!
//! 1. It syncs the directory and the segments, and reads from the segment that holds the requested index.
//! 2. It verifies the running checksum and replays the records. An entry with an old index truncates the log there.
//! 3. It discards an invalid tail only if the tail lies in the last segment, no marker follows, and a torn write
//!    explains the tail. A sector of zeros is such an explanation, and [`Options::pad_batches`] explains any defect.
//!    It fails if the valid records end before the [`DurableEnd`].
//! 4. It rewrites the last batch and zeroes the space after it, since a sync may have failed in an earlier process.
//!
//! This module knows neither raft's rules nor the page store, and of an entry's payload only whether it is a delta
//! entry. So the log core decides what may be sent once a ticket is durable (`consensus`), which entries a checkpoint
//! has released (rule 5), and whether a corrupt WAL is repaired from peers (rule 41). `docs/internals/wal.md` has the
//! assumptions about the disk.
//!
//! # Files
//!
//! * The format: `segment` (names, header, scanning), `frame` (framing, markers), `record` (protobuf).
//!   `payload` has the records that the writer queues, and [`WalRecordPayload`] in `recovery` those that readers get.
//! * Group commit: `writer`. Its submodules rotate, extend and purge segments, and `writer::retire` removes a corrupt
//!   one (rule 43).
//! * Disk space: `capacity` sizes a segment, `preallocate` prepares the next one, and `housekeeping` frees old ones. On
//!   a full disk, `writer::full_disk` decides when `recycle` empties the only segment in place (rule 44).
//! * Facts outside the segments: `tracker` records the newest segment, so that a lost end is noticed, and `term_file`
//!   the term (rule 40). Both are empty files whose name is their content (`name_file`). `durable_end` records the
//!   end within that segment.
//! * Startup: `recovery` replays, and `recovery::replace` replaces a corrupt WAL. The scan in `segment` reports whether
//!   a tail looks torn, and `recovery::repair` decides whether to discard the tail.
//! * Other readers: `readback` for lagging followers, `scrub` for the scrubber (rule 42), `offline` and `raw` for
//!   tools. `offline` has its own test for a torn tail. `readback` and `ringctl/offline/salvage/segment.rs` read
//!   frames without the scan in `segment`, so a change of the format concerns them too.
//! * Errors: `error` has those that callers get, and `defect` the reasons why bytes are invalid.
//!
//! # Tests
//!
//! `tests` runs the whole WAL on a disk that injects faults. `tests::crash` cuts the power at every step of random
//! WALs, `tests::failed_syncs` drops synced bytes, and `tests::rules` has failures for rules 1 to 4, including torn
//! tails. `tests::format` checks the bytes, and `tests::version` the version record.
//! `tests/blackbox/etcd/wal_etcd.rs` compares the format with etcd's, and [`fuzz`] reads arbitrary bytes as a segment.

mod capacity;
mod defect;
mod durable_end;
mod error;
mod frame;
mod housekeeping;
mod name_file;
pub mod offline;
mod payload;
mod preallocate;
pub mod raw;
mod readback;
mod record;
mod recovery;
mod recycle;
mod scrub;
mod segment;
mod term_file;
#[cfg(test)]
mod tests;
mod tracker;
mod writer;

pub use capacity::CapacityBounds;
pub use durable_end::{DURABLE_END_FILE, DurableEnd};
pub use error::Error;
pub use readback::AsyncWalEntryReader;
pub use record::{ConfState, Entry, HardState, Metadata, Snapshot};
pub use recovery::repair::TailRepair;
pub use recovery::replace::{CORRUPT_SUFFIX, ValidRecordsScan, is_corrupt_segment, replace, scan_valid_records};
pub use recovery::{RecoveredWal, WalRecordPayload, create, exists, is_wal_file, recover, recover_all};
pub use scrub::{WalScrubStep, WalScrubber};
pub use segment::SegmentName;
pub use term_file::StoredTerm;
pub use tracker::{IncompleteWalError, NewestSegmentFile, owner};
pub use writer::{AppendDurabilityTicket, DurableSegments, PersistedBatch, RetirementProgress, Writer};

use crate::limits::{WAL_BATCH_BYTES_MAX, WAL_SEGMENT_BYTES};
use std::ops::Range;
use std::path::PathBuf;

/// Options of the WAL writer. All of them may change between startups.
#[derive(Clone, Debug)]
pub struct Options {
    /// The length of the newest segment's file, a multiple of 4096.
    pub segment_bytes: u64,
    /// How much of a segment is preallocated and used.
    pub capacity: CapacityBounds,
    /// A random key for the batch markers of new segments. It must be secret from anyone who can write entries.
    pub mark_key: u64,
    /// How many segments to keep even if they are not needed; 0 keeps all.
    pub max_wals: usize,
    /// Skips all syncs, so power loss can lose anything.
    pub unsafe_no_fsync: bool,
    /// Pads every batch to a block boundary, so that no block with acknowledged bytes is rewritten. For devices on
    /// which power loss can corrupt the whole block being written.
    pub pad_batches: bool,
    /// Whether recovery keeps the segment that was being preallocated, so that a restart does not give up its disk
    /// space. For a member that goes on writing the WAL.
    pub reuses_preallocated: bool,
    /// Bytes of the largest entry. Recovery zeroes this many bytes after the end of the WAL, and at least 4 MiB, to
    /// erase the remains of a torn batch.
    pub entry_bytes_max: usize,
    /// The memory that a batch may take while syncs are slow. The writer keeps it within its own bounds.
    pub slow_batch_bytes: usize,
    /// The file with the [`DurableEnd`], which recovery must reach.
    pub end_file: Option<PathBuf>,
    /// The request IDs (tokens) reserved for the writer's disk operations; at least [`TOKENS`] of them.
    pub tokens: Range<u64>,
}

/// How many disk request IDs (tokens) a WAL writer needs.
pub const TOKENS: u64 = 4;

impl Options {
    /// The default options, given a random `mark_key` and the writer's I/O request IDs.
    pub fn new(mark_key: u64, tokens: Range<u64>) -> Options {
        Options {
            segment_bytes: WAL_SEGMENT_BYTES,
            capacity: CapacityBounds::FULL,
            mark_key,
            max_wals: 5,
            unsafe_no_fsync: false,
            pad_batches: false,
            reuses_preallocated: false,
            entry_bytes_max: WAL_BATCH_BYTES_MAX,
            slow_batch_bytes: 0,
            end_file: None,
            tokens,
        }
    }
}

/// Fuzz target: reads arbitrary bytes as a segment. It must not panic or allocate out of proportion to the input.
#[cfg(any(test, feature = "testing"))]
pub fn fuzz(bytes: &[u8]) {
    let scanned = segment::scan(bytes, 0, None, |_, kind, data| {
        recovery::decode_payload(kind, data).map(|_| ())
    });
    if let Ok(scanned) = scanned {
        assert!(scanned.end <= bytes.len() as u64);
        if let Some(corruption) = scanned.corruption {
            assert!(corruption.offset == scanned.end);
            assert!(corruption.later_mark.is_none_or(|mark| mark >= corruption.offset));
        }
    }
}
