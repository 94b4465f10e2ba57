//! Limits of the page store.

use std::time::Duration;

/// A checkpoint with at least this many bytes of large values has them compressed on the compression thread.
pub const COMPRESS_OFFLOAD_BYTES: u64 = 256 << 10;
/// Bytes of values that one checkpoint migrates from file format 1.
pub const MIGRATION_CHECKPOINT_BYTES: usize = 16 << 20;
/// One checkpoint migrates at most this part (1/N) of what is left of the backend quota.
pub const MIGRATION_QUOTA_PART: u64 = 8;
/// Maximum part of the disk space reserve that covers writes not yet checkpointed.
pub const RESERVE_WRITES_BYTES_MAX: u64 = 80 << 20;
/// Maximum extra reserve for the tombstones of live keys, since deletions are accepted on a full disk.
pub const RESERVE_TOMBSTONES_BYTES_MAX: usize = 128 << 20;
/// The bytes reserved for a tombstone in a leaf page, in addition to its key.
pub const TOMBSTONE_OVERHEAD_BYTES: usize = 48;
/// Reads that the startup scan has in flight after a snapshot was received, when other members may be serving from the
/// same disk.
pub const BOOT_READS_AFTER_SNAPSHOT: usize = 2;
/// After this many idle iterations the startup loop is only waiting for a retry timer, and sleeps for `BOOT_IDLE_SLEEP`
/// between iterations.
pub const BOOT_IDLE_ITERATIONS: u32 = 16;
pub const BOOT_IDLE_SLEEP: Duration = Duration::from_millis(10);
