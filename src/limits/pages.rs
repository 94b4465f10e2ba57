//! Bounds of the page store.

use std::time::Duration;

/// Size of a page, the unit of allocation and of every tree node. Part of the file format.
pub const PAGE_BYTES: usize = 8192;
/// Longest key of a small tree; a record's user key up to this length lies in the leaf.
pub const KEY_MAX_BYTES: usize = 1024;
/// Longest value that lies in the leaf; longer ones lie in an extent.
pub const INLINE_VALUE_MAX_BYTES: usize = 512;
/// Values up to half of this share an extent of up to this size.
pub const EXTENT_PACK_BYTES: usize = 32 << 10;
/// A shared extent ends here when its pages are well filled: reading one value reads the whole extent.
pub const EXTENT_TARGET_BYTES: usize = 16 << 10;
/// Largest value the store takes; requests are bounded far below.
pub const VALUE_MAX_BYTES: usize = 1 << 30;
/// Levels of a tree, leaves included. A tree as high as this would not fit into a file.
pub const HEIGHT_MAX: u8 = 12;
/// Opaque bytes of conf state and membership within a meta page.
pub const MEMBERSHIP_MAX_BYTES: usize = 4096;

/// Longest compression dictionary, which is LZ4's window. Longer values are not sampled. Part of the file format.
pub const DICTIONARY_BYTES_MAX: usize = 64 << 10;
/// A dictionary of several samples drops its oldest bytes beyond this, so that the window still reaches all of it.
pub const DICTIONARY_TARGET_BYTES: usize = 48 << 10;
/// Memory for a store's dictionaries where no memory budget applies, as in an offline restore.
pub const DICTIONARIES_BYTES: usize = 64 << 20;
/// Longest key prefix that names a class or a family. Part of the file format.
pub const DICTIONARY_NAME_BYTES_MAX: usize = 255;
/// Bytes of one read when the dictionaries are loaded at startup.
pub const DICTIONARY_READ_BYTES: usize = 256 << 10;
/// Key classes that the encoder tracks.
pub const CLASSES_MAX: usize = 128;
/// Shorter values use only their class's dictionary.
pub const FAMILY_VALUE_BYTES_MIN: usize = 2 << 10;
/// Families whose candidate dictionaries the encoder keeps, and the longest backoff of one, in values.
pub const FAMILY_CANDIDATES_MAX: usize = 128;
pub const FAMILY_BACKOFF_MAX: u32 = 128;
/// A family gives up its dictionary after this many values in a row that are unlike it.
pub const FAMILY_POOR_RUN: u32 = 8;
/// Values that a candidate dictionary is tried on, and how much smaller they must get for it to be adopted.
pub const TRIAL_VALUES: usize = 16;
pub const TRIAL_GAIN_PERCENT: usize = 8;
/// Values of a class before its first trial. The interval doubles after each trial, up to the maximum.
pub const TRIAL_INTERVAL_MIN: usize = 4;
pub const TRIAL_INTERVAL_MAX: usize = 64 << 10;
/// After this many incompressible values in a row, a class tries to compress only one value per interval.
pub const INCOMPRESSIBLE_RUN: u64 = 8;
pub const INCOMPRESSIBLE_PROBE_INTERVAL: u64 = 16;
/// Bytes of values that a checkpoint compresses itself in one unit of work: about 50 µs.
pub const COMPRESS_UNIT_BYTES: usize = 64 << 10;
/// A checkpoint with at least this many bytes of large values has them compressed on the compression thread.
pub const COMPRESS_OFFLOAD_BYTES: u64 = 256 << 10;
/// Format-1 values that one checkpoint migrates, and the pause between two such checkpoints.
pub const MIGRATION_CHECKPOINT_BYTES: usize = 16 << 20;
pub const MIGRATION_PAUSE: Duration = Duration::from_millis(100);
/// A range of records to migrate ends at this size, or at this many consecutive records that need no migration.
pub const MIGRATION_RANGE_BYTES: usize = 1 << 20;
pub const MIGRATION_GAP_RECORDS: usize = 256;
/// Bytes of values after which a step of a scan ends.
pub const SCAN_STEP_BYTES: usize = 1 << 20;

/// Slots of the resident set's table that are allocated together.
pub const RESIDENT_SEGMENT_SLOTS: usize = 1024;
/// Bytes removed from the resident set after which the epoch collector is run.
pub const RESIDENT_FLUSH_BYTES: usize = 256 << 10;
/// Bytes that one step of the preload plans, and its longest read.
pub const PRELOAD_STEP_BYTES: usize = 2 << 20;
pub const PRELOAD_READ_BYTES: usize = 512 << 10;
/// Reads that the preload has in flight. They share the disk with the WAL.
pub const PRELOAD_READS: usize = 4;

/// Consecutive pages a checkpoint reserves at once and writes with one operation.
pub const CHUNK_PAGES: u32 = 32;
/// Bytes of a checkpoint that wait for the disk or are being written.
pub const IN_FLIGHT_BYTES: usize = 4 << 20;
/// Of these, bytes being written. With more, the longest waits for the WAL doubled.
pub const WRITING_BYTES: usize = 512 << 10;
/// Bytes of one write of a long extent.
pub const WRITE_BYTES: usize = 256 << 10;
/// Operations a checkpoint has in flight.
pub const OPERATIONS: usize = 64;
/// Units of work (a leaf merged, some records appended) of one step: a few hundred microseconds.
pub const STEP_UNITS: usize = 8;
/// Records appended by one unit of work.
pub const APPEND_UNIT_RECORDS: usize = 32;
/// Freed runs that one unit of work makes available.
pub const RECLAIM_UNIT_RUNS: usize = 32;
/// Pages read ahead by a checkpoint.
pub const READ_AHEAD: usize = 32;
/// Bytes of the checkpoint's own page cache unless options say otherwise, and at least.
pub const WRITER_CACHE_BYTES: usize = 8 << 20;
pub const WRITER_CACHE_BYTES_MIN: usize = 4 * READ_AHEAD * PAGE_BYTES;
/// Entries a page cache keeps beyond its capacity, so that a reader makes progress: a path of a tree and two extents.
pub const CACHE_MIN_ENTRIES: usize = HEIGHT_MAX as usize + 4;
/// Of these, extents larger than [`EXTENT_PACK_BYTES`]: a record and its previous version.
pub const CACHE_MIN_LARGE_EXTENTS: usize = 2;
/// What a cache may hold beyond the pages in use, beside a quarter of these, before it drops as much as is too much.
pub const CACHE_EXCESS_BYTES: usize = 16 << 20;
/// Pages that it drops at a time: under 1 ms of work.
pub const CACHE_SHED_ENTRIES: usize = 2048;

/// Records that one step of thinning a cache judges: about 200 µs of work.
pub const THIN_STEP_RECORDS: usize = 384;
/// The pause behind a step that drops at least one in [`THIN_STEP_PART`] of its records.
pub const THIN_PAUSE_MIN: Duration = Duration::from_millis(1);
/// Behind each other step it doubles, up to this.
pub const THIN_PAUSE_MAX: Duration = Duration::from_millis(500);
/// So about this many records are judged at most for each that goes.
pub const THIN_STEP_PART: usize = 4;
/// A leaf is copied if at least one in so many of its records' bytes goes.
pub const THIN_LEAF_PART: usize = 8;
/// The unit of time for thinning. A version stays for at least so long after it was replaced.
pub const THIN_PERIOD: Duration = Duration::from_secs(1);
/// Periods that begin before a page is thinned that was loaded or scanned.
pub const THIN_SPARED_PERIODS: u32 = 2;
/// The same for a leaf that had to be loaded again because it was thin. One that had no live record is forgotten, so a
/// watch from far back reads the disk each time.
pub const THIN_SPARED_AGAIN_PERIODS: u32 = 60;
/// Periods for which, at least, the versions stay that a read in the past can show: a list's next page comes sooner.
pub const THIN_OLD_READ_PERIODS: u32 = 10;
/// What a thin leaf is counted for beside its bytes, which may be fewer than those of its place in the cache.
pub const THIN_OVERHEAD_BYTES: usize = 160;
/// Memory goes back to the system, once a period at most, when a cache has shrunk by so much. The core stands still
/// meanwhile: for 300 MiB at once it would be 50 ms.
pub const THIN_GIVE_BACK_BYTES: usize = 16 << 20;

/// Pages that deletes may write in one checkpoint; what is left over is handed back to the caller.
pub const DELETE_PAGES: u32 = 4096;
/// Pages kept free for the checkpoint and the compaction that run when the disk is full, unless options say otherwise.
pub const RESERVE_PAGES: u32 = 2048;
/// The most of the reserve that is for unstored writes.
pub const RESERVE_WRITES_BYTES_MAX: u64 = 80 << 20;
/// The most that is added to it for the tombstones of live keys, since deletions are accepted on a full disk.
pub const RESERVE_TOMBSTONES_BYTES_MAX: usize = 128 << 20;
/// A key takes at least this much more in the index than its tombstone does in a leaf.
pub const INDEX_OVER_TOMBSTONE_BYTES: usize = 48;
/// Free pages beyond the reserve that are allocated ahead, so that a small checkpoint needs no growth.
pub const HEADROOM_PAGES: u32 = 256;
/// Pages moved towards the file's start by one checkpoint.
pub const RELOCATE_PAGES: u32 = 512;
/// Free pages below the highest page in use, in percent of it, from which on pages are moved.
pub const RELOCATE_FREE_PERCENT: u32 = 20;
/// Shortest free run whose blocks are given back to the file system.
pub const PUNCH_MIN_PAGES: u32 = 128;
/// No space is released after a checkpoint that added this many bytes of values: the next ones would allocate it again.
pub const PUNCH_SKIP_BYTES: usize = 16 << 20;
/// Pages whose blocks are given back after one checkpoint.
pub const PUNCH_PAGES: u32 = 8192;
/// Operations that give space back after one checkpoint.
pub const PUNCH_OPERATIONS: usize = 16;

/// Leaves read at once when the index is rebuilt at startup: the default, and the least for a small memory budget.
pub const BOOT_LEAVES: usize = 1024;
pub const BOOT_LEAVES_MIN: usize = 64;
/// Longest read at boot.
pub const BOOT_READ_BYTES: usize = 1 << 20;
/// Reads in flight at boot.
pub const BOOT_READS: usize = 64;
/// The same when a member goes on with a state that it was sent. Its cluster works meanwhile, perhaps on the same disk.
pub const BOOT_READS_BESIDE_OTHERS: usize = 2;
/// Turns without any work after which startup sleeps between turns, and for how long: it is waiting for a retry timer.
pub const BOOT_IDLE_TURNS: u32 = 16;
pub const BOOT_IDLE_SLEEP: Duration = Duration::from_millis(10);
/// Pages not wanted that a read at boot may carry along to join two that are.
pub const BOOT_GAP_PAGES: u32 = 4;

const _: () = assert!(PAGE_BYTES.is_multiple_of(4096));
// Four of the largest entries fit into a node, so that a node splits evenly.
const _: () = assert!(4 * (KEY_MAX_BYTES + INLINE_VALUE_MAX_BYTES + 128) <= PAGE_BYTES - 32);
const _: () = assert!(EXTENT_PACK_BYTES.is_multiple_of(PAGE_BYTES));
const _: () = assert!(EXTENT_PACK_BYTES / PAGE_BYTES <= CHUNK_PAGES as usize);
const _: () = assert!(WRITE_BYTES == CHUNK_PAGES as usize * PAGE_BYTES);
const _: () = assert!(IN_FLIGHT_BYTES >= 4 * WRITE_BYTES);
const _: () = assert!(WRITING_BYTES < IN_FLIGHT_BYTES);
const _: () = assert!(READ_AHEAD < OPERATIONS);
const _: () = assert!(WRITER_CACHE_BYTES >= WRITER_CACHE_BYTES_MIN);
const _: () = assert!(BOOT_READ_BYTES.is_multiple_of(PAGE_BYTES) && (BOOT_READ_BYTES / PAGE_BYTES).is_power_of_two());
