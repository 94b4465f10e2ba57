//! Limits of the page store.

/// Size of a page, the unit of allocation and of every tree node. Part of the file format.
pub const PAGE_BYTES: usize = 8192;
/// The maximum key length in the metadata trees (leases, users, ...), which hold all state but the MVCC records. A
/// record's user key is stored in its leaf up to this length.
pub const KEY_MAX_BYTES: usize = 1024;
/// Longest value stored in a leaf; longer ones go into an extent, a run of contiguous overflow pages.
pub const INLINE_VALUE_MAX_BYTES: usize = 512;
/// Maximum size of an extent (overflow pages) that several values share. Values of up to half this size are packed.
pub const EXTENT_PACK_BYTES: usize = 32 << 10;
/// Values are packed into shared overflow pages until these are well filled and this large. Reading one reads them all.
pub const EXTENT_TARGET_BYTES: usize = 16 << 10;
/// The alignment of reads. An uncompressed value of at least this size can be read without the rest of its extent.
pub(crate) const READ_BLOCK_BYTES: usize = 4096;
/// Largest value the store accepts; the request size limit is far lower.
pub const VALUE_MAX_BYTES: usize = 1 << 30;
/// Maximum tree height, including leaves. A tree this high would not fit in a file.
pub(crate) const HEIGHT_MAX: u8 = 12;
/// Maximum size of the opaque conf state and membership in a meta page.
pub const MEMBERSHIP_MAX_BYTES: usize = 4096;

/// Longer values are compressed. That includes a node's Lease object, which makes up most of a large cluster's history.
pub const UNCOMPRESSED_VALUE_MAX_BYTES: usize = 384;
/// Longest compression dictionary, which is LZ4's window. Longer values are not sampled. Part of the file format.
pub(crate) const DICTIONARY_BYTES_MAX: usize = 64 << 10;
/// A compression dictionary built from several sample values drops its oldest bytes beyond this size, so that LZ4's
/// window still reaches all of it.
pub(crate) const DICTIONARY_TARGET_BYTES: usize = 48 << 10;
/// Memory for a store's compression dictionaries where no memory budget is known.
pub const DICTIONARIES_BYTES: usize = 64 << 20;
/// Longest key prefix for which a compression dictionary is built. Part of the file format.
pub(crate) const DICTIONARY_NAME_BYTES_MAX: usize = 255;
/// CPU cache lines of an LZ4 block and of its dictionary that are prefetched before the block is decompressed.
pub const DECODE_PREFETCH_LINES: usize = 256;
/// How many buffers for decompressed values each thread keeps for reuse.
pub(crate) const DECODE_SPARE_BUFFERS: usize = 8;
/// Maximum key classes (prefixes such as `/registry/pods/`) that the compression encoder tracks.
pub(crate) const CLASSES_MAX: usize = 128;
/// Shorter values are compressed only with their resource type's dictionary, not with one built for sibling keys.
pub(crate) const FAMILY_VALUE_BYTES_MIN: usize = 2 << 10;
/// The most groups of sibling keys (families) that have a candidate compression dictionary at a time.
pub(crate) const FAMILY_CANDIDATES_MAX: usize = 128;
/// The most values that a family skips after its candidate compression dictionary has failed a trial.
pub(crate) const FAMILY_BACKOFF_MAX: u32 = 128;
/// Values under a key prefix before the first trial of a new compression dictionary. The interval doubles after each
/// trial.
pub(crate) const TRIAL_INTERVAL_MIN: usize = 4;
/// The most values under a key prefix between two trials of a new compression dictionary.
pub(crate) const TRIAL_INTERVAL_MAX: usize = 64 << 10;
/// Key families and classes whose values the scan before a copy counts. Their hash table has at most 17 MiB.
pub(crate) const DICTIONARY_SCAN_GROUPS_MAX: usize = 400_000;
/// How often a scan reads all values. It repeats only for groups whose samples did not fit in memory.
pub(crate) const DICTIONARY_SCAN_PASSES_MAX: usize = 4;
/// A scan's samples take as much memory as the dictionaries may, but at least this much.
pub(crate) const DICTIONARY_SCAN_SAMPLE_BYTES_MIN: usize = 4 << 20;
/// The least memory for the dictionaries of each part of a split scan, beside which those of the classes are small.
pub(crate) const DICTIONARY_SCAN_PART_BYTES_MIN: usize = 16 << 20;
/// Values that the checkpoint thread sorts by dictionary at a time.
pub(crate) const COMPRESS_BATCH_VALUES: usize = 8192;

/// The most times that the preload starts over, twice as far back in the history, to fill the resident set.
pub(crate) const PRELOAD_PASSES_MAX: u32 = 16;
/// The most pages that a scan reads ahead.
pub const SCAN_READ_AHEAD_PAGES: usize = 128;
/// The part (1/N) of a scan's page cache that its read-ahead may take.
pub const SCAN_READ_AHEAD_CACHE_PART: usize = 4;
/// Size of the private page cache of a scan that runs once in the background.
pub const SCAN_CACHE_BYTES: usize = SCAN_READ_AHEAD_CACHE_PART * SCAN_READ_AHEAD_PAGES * PAGE_BYTES;

/// Consecutive pages a checkpoint reserves at once and writes with one operation.
pub const CHUNK_PAGES: u32 = 32;
/// Bytes of a checkpoint that are queued or being written.
pub(crate) const IN_FLIGHT_BYTES: usize = 4 << 20;
/// The part of [`IN_FLIGHT_BYTES`] that is submitted to the disk. Higher values doubled the WAL's tail latency.
pub(crate) const WRITING_BYTES: usize = 512 << 10;
/// Replaces [`WRITING_BYTES`] while checkpoints fall behind. The WAL writes this much in one loop iteration.
pub(crate) const CATCH_UP_WRITING_BYTES: usize = 2 << 20;
/// Buffers of completed writes that a checkpoint keeps for reuse.
pub(crate) const SPARE_WRITE_BUFFERS: usize = CATCH_UP_WRITING_BYTES / WRITE_BYTES;
/// Size of one disk write of a large value's overflow pages.
pub(crate) const WRITE_BYTES: usize = 256 << 10;
/// Disk operations a checkpoint has in flight.
pub const OPERATIONS: usize = 64;
/// Units of work (merging a leaf, appending some records) per checkpoint step: a few hundred microseconds.
pub(crate) const STEP_UNITS: usize = 8;
/// Runs of contiguous freed pages that one unit of checkpoint work makes available for reuse.
pub(crate) const RECLAIM_UNIT_RUNS: usize = 32;
/// Pages read ahead by an export, and by a checkpoint with the smallest cache.
pub const READ_AHEAD: usize = 32;
/// Default size of the checkpoint's own page cache.
pub(crate) const WRITER_CACHE_BYTES: usize = 8 << 20;
/// Minimum size of the checkpoint's own page cache.
pub(crate) const WRITER_CACHE_BYTES_MIN: usize = 4 * READ_AHEAD * PAGE_BYTES;
/// Entries a page cache keeps even above its capacity, so that a read can finish: a root-to-leaf path and two values.
pub const CACHE_MIN_ENTRIES: usize = HEIGHT_MAX as usize + 4;
/// How many of a page cache's [`CACHE_MIN_ENTRIES`] may be values larger than [`EXTENT_PACK_BYTES`]: those of a record
/// and of its previous version.
pub const CACHE_MIN_LARGE_EXTENTS: usize = 2;

/// Disk reads after which a checkpoint deletes no more, since new records wait for it and gets share the disk.
pub const DELETE_READS: usize = 512;
/// Default number of pages reserved for the checkpoint and the compaction that run when the disk is full.
pub const RESERVE_PAGES: u32 = 2048;
/// Free pages preallocated beyond the disk space reserve, so that a small checkpoint does not grow the file.
pub const HEADROOM_PAGES: u32 = 256;
/// Pages are moved towards the start of the file once this percentage of those below the highest used page is free.
pub const RELOCATE_FREE_PERCENT: u32 = 20;
/// Replaces [`RELOCATE_FREE_PERCENT`] under heavy writes. Compactions that keep one interval of history free up to half
/// of the file, which the next interval fills again.
pub(crate) const RELOCATE_DEFERRED_FREE_PERCENT: u32 = 60;
/// Shortest run of contiguous free pages that is worth punching a hole for.
pub(crate) const PUNCH_MIN_PAGES: u32 = 128;

/// The lower bound on the pages of a defragmentation's step, unless disk space is short.
pub(crate) const DEFRAGMENT_STEP_PAGES_MIN: u32 = 64;
/// The upper bound on the pages of a defragmentation's step.
pub(crate) const DEFRAGMENT_STEP_PAGES_MAX: u32 = 1024;
/// A phase of a defragmentation gives up when this many of its steps have run out of space.
pub const DEFRAGMENT_ABORTS_MAX: u32 = 8;
/// A defragmentation packs the file until its free pages are at most this percentage of those in use.
pub(crate) const PACK_FREE_PERCENT: u32 = 3;
/// The start of the file is not moved while its holes add up to at most this percentage of the pages in use.
pub(crate) const PACK_KEPT_FREE_PERCENT: u32 = 1;
/// The most times that a defragmentation slides the file's pages. Concurrent writes can keep making holes.
pub(crate) const PACK_SLIDES_MAX: u32 = 3;
/// The extents that a step of packing may move however small the file is.
pub(crate) const PACK_EXTENTS_MIN: u32 = 8;

/// The default number of leaves per batch when the index is rebuilt at startup.
pub const BOOT_LEAVES: usize = 1024;
/// The fewest leaves per batch when the index is rebuilt at startup, for a small memory budget.
pub const BOOT_LEAVES_MIN: usize = 64;
/// Longest read of the startup scan.
pub(crate) const BOOT_READ_BYTES: usize = 1 << 20;
/// Longest gap of unneeded pages that the startup scan reads in order to merge two reads.
pub(crate) const BOOT_GAP_PAGES: u32 = 4;

const _: () = assert!(PAGE_BYTES.is_multiple_of(4096));
// Four of the largest entries fit into a node, so that a node splits evenly.
const _: () = assert!(4 * (KEY_MAX_BYTES + INLINE_VALUE_MAX_BYTES + 128) <= PAGE_BYTES - 32);
const _: () = assert!(EXTENT_PACK_BYTES.is_multiple_of(PAGE_BYTES));
const _: () = assert!(EXTENT_PACK_BYTES / PAGE_BYTES <= CHUNK_PAGES as usize);
const _: () = assert!(WRITE_BYTES == CHUNK_PAGES as usize * PAGE_BYTES);
const _: () = assert!(IN_FLIGHT_BYTES >= 4 * WRITE_BYTES);
const _: () = assert!(WRITING_BYTES < IN_FLIGHT_BYTES);
const _: () = assert!(PACK_KEPT_FREE_PERCENT < PACK_FREE_PERCENT);
const _: () = assert!(READ_AHEAD < OPERATIONS);
const _: () = assert!(WRITER_CACHE_BYTES >= WRITER_CACHE_BYTES_MIN);
const _: () = assert!(BOOT_READ_BYTES.is_multiple_of(PAGE_BYTES) && (BOOT_READ_BYTES / PAGE_BYTES).is_power_of_two());
