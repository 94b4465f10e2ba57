//! The bounds of the key index, the event window, leases and apply.

pub mod arrival;
pub mod deltas;
pub mod quotas;
pub mod standby;
mod watch;

pub use watch::*;

/// Key prefixes that a scan of storage usage tracks at once.
pub const USAGE_PREFIXES_MAX: usize = 8192;
/// The most keys in each list of a usage scan.
pub(crate) const USAGE_KEYS_MAX: usize = 100;
/// The keys in the lists of a usage scan are truncated to this length.
pub(crate) const USAGE_KEY_BYTES_MAX: usize = 512;

// Limits of the in-memory key index (`mvcc::index`).

/// Keys that one step of a key index scan visits before it returns a key to resume from: under 1 ms of work.
pub const INDEX_SLICE_ENTRIES: usize = 4096;
/// The largest limit for which a sorted range drops key-values during its scan. Each drop searches those that it keeps.
pub(crate) const RANGE_TOP_ROWS_MAX: usize = 16;
/// Maximum size of the log core's hash table of index entries, which suffices for two million keys.
pub(crate) const INDEX_CACHE_BYTES_MAX: usize = 32 << 20;
/// Unused key index allocations freed (about 50 µs) after each batch of applied entries, unless the batch retired more.
pub(crate) const INDEX_FREE_PIECES: usize = 1024;
/// Until its checkpoint, a key's deletion takes the key's length and this much: 40 for the event, 48 for a longer
/// revision list, and 24 for a copy of its leaf.
pub const DELETION_BYTES: usize = 112;

// Limits of leases and their expiry.

/// The memory of one key's slot in its lease's list or tree, which may be half empty.
pub const LEASE_KEY_SLOT_BYTES: usize = 16;
/// Stale lease timer entries are not purged while there are fewer than this.
pub(crate) const LEASE_STALE_ENTRIES_MIN: usize = 1024;
/// Rate limit for the leader's lease revocations. With at least this many leases, a new leader spreads out expiries.
pub(crate) const LEASE_REVOKE_RATE_PER_SECOND: usize = 1000;
/// Lease expiries per second that a new leader schedules when it spreads them over time.
pub(crate) const LEASE_EXPIRIES_PER_SECOND: usize = 750;

const _: () = assert!(LEASE_EXPIRIES_PER_SECOND < LEASE_REVOKE_RATE_PER_SECOND);

// Limits of the event window, which keeps the most recent MVCC records in memory (`mvcc::window`).

/// Bytes of recent records in one block of the in-memory event window; a larger record has a block of its own.
pub const WINDOW_BLOCK_BYTES: usize = 1 << 20;
/// Minimum number of record headers allocated for one block of the event window.
pub(crate) const WINDOW_BLOCK_RECORDS_MIN: usize = 512;
/// The event of a deletion can share a key of this length with the index. For a shorter key that saves little.
pub const WINDOW_SHARED_KEY_BYTES_MIN: usize = 256;
/// Initial estimate of the record size, which sizes the first block's header table in the in-memory event window.
pub(crate) const WINDOW_RECORD_BYTES_MIN: usize = 64;

// Limits of the log core, the thread that runs raft, applies entries and writes checkpoints.

/// MVCC records written or fetched in one step of applying entries, before the log core turns to other work.
pub const APPLY_SLICE_RECORDS: usize = 1000;
/// A compaction with fewer revisions always looks up the key of each record, instead of walking all keys.
pub(crate) const COMPACTION_WALK_REVISIONS_MIN: u64 = 16;
/// The most revisions that the bitmap of a compaction's kept records covers: 32 MiB. A bump leaves a gap of any size
/// between two compactions.
pub(crate) const COMPACTION_BITMAP_REVISIONS_MAX: i64 = 1 << 28;

// Limits of applying raft entries to the state machine (`state::apply`).

/// The keys that a transaction's ranges between two writes may visit in all. No other entry is applied meanwhile.
pub const TXN_VISITED_KEYS_MAX: usize = 1 << 25;
/// The fewest values that range compares fetch in one batch, since each batch may read every leaf.
pub(crate) const COMPARED_VALUES_MIN: usize = 1 << 10;
/// The most values that range compares fetch in one batch, since a batch is listed without yielding.
pub(crate) const COMPARED_VALUES_MAX: usize = 1 << 18;
/// Cost of one step of a key index scan, against the work budget for applying raft entries. Writing a key costs 1.
pub(crate) const APPLY_SLICE_COST: usize = 128;
/// Applying a put costs one more unit of the work budget for every this many bytes of its encoded `KeyValue`.
pub(crate) const APPLY_BYTES_PER_COST: usize = 4096;
/// Largest main revision accepted in a stored record. Leaves headroom for 2^16 more revisions.
pub const RESTORE_REVISION_MAX: i64 = i64::MAX - (1 << 16);

// Limits of exporting and importing etcd's backend database (`state::backend`).

/// Size of one chunk of records exported to etcd's database format. A larger record is a chunk of its own.
pub const EXPORT_CHUNK_BYTES: usize = 64 << 10;
/// Bytes of records and bucket entries that an import batches per checkpoint. A larger record is a batch of its own.
pub(crate) const IMPORT_BATCH_BYTES: usize = 16 << 20;
/// How many of the unknown bbolt entries that an import skips are named in its report.
pub(crate) const IMPORT_SKIPPED_MAX: usize = 16;

// Version monitoring and corruption checks.

/// Compaction hashes retained. Same as etcd.
pub(crate) const COMPACTION_HASHES_KEPT: usize = 10;
/// The most spans with a checksum for the next compaction's hash. Beyond that number, the spans double in size.
pub(crate) const COMPACTION_SPANS_MAX: usize = 64 << 10;

/// The memory of the recent changes of leases, users, roles and quotas that a member keeps for a continuous backup. It
/// holds about 18 000 grants and revocations.
pub const METADATA_LOG_BYTES: usize = 2 << 20;
