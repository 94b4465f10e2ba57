//! Limits for the write-ahead log (WAL).

use std::time::Duration;

/// The length of the newest segment's file, and the largest capacity of a segment. Same as etcd.
pub const WAL_SEGMENT_BYTES: u64 = 64_000_000;
/// A segment's capacity, unless it is the largest, is a multiple of this. Recovery relies on that, so this constant
/// must never be raised.
pub const WAL_CAPACITY_STEP_BYTES: u64 = 4 << 20;
/// A batch collects pending entries up to this size. A larger entry is a batch of its own.
pub const WAL_BATCH_BYTES_MAX: usize = 1 << 20;
/// Every startup zeroes this many bytes after the end of the WAL, or more if requests may be larger.
pub(crate) const WAL_TORN_BYTES_MAX: usize = 4 << 20;
/// A WAL segment is zeroed and repaired in writes of this size.
pub(crate) const WAL_PIECE_BYTES: usize = 256 << 10;
/// Read size for a WAL segment. The disk serves several reads in parallel.
pub const WAL_READ_BYTES: usize = 2 << 20;
/// For batches of this size or more, zeroing the segment in advance costs more disk time than it saves.
pub(crate) const WAL_LARGE_BATCH_BYTES: u64 = 192 << 10;
/// Approximate read size for reading entries back: one message to a follower.
pub const WAL_READ_BACK_BYTES: u64 = 1 << 20;
/// A larger WAL segment file is rejected: neither ringd nor etcd writes one.
pub const WAL_SEGMENT_READ_BYTES_MAX: u64 = 1 << 30;
/// The lowest limit that the memory budget may choose for a WAL batch that follows a slow write.
pub const WAL_SLOW_BATCH_BYTES_MIN: usize = 3 << 20;
/// The highest limit that the memory budget may choose for such a batch. Recovery relies on this bound, so it must
/// never be lowered.
pub const WAL_SLOW_BATCH_BYTES_MAX: usize = 32 << 20;
/// A WAL write that takes this long is slow. The sync then limits the rate, so the next batch may be larger.
pub const WAL_SLOW_WRITE_TIME: Duration = Duration::from_millis(100);
/// Buffers of written WAL batches are kept for reuse up to this size.
pub const WAL_SPARE_BUFFER_BYTES_MAX: usize = 2 << 20;

const _: () = assert!(WAL_SEGMENT_BYTES.is_multiple_of(4096));
const _: () = assert!(WAL_PIECE_BYTES.is_multiple_of(4096) && WAL_READ_BYTES.is_multiple_of(4096));
const _: () = assert!((WAL_SLOW_BATCH_BYTES_MAX as u64) < WAL_SEGMENT_BYTES);
const _: () = assert!((WAL_SLOW_BATCH_BYTES_MIN as u64) < WAL_CAPACITY_STEP_BYTES);
const _: () = assert!(WAL_BATCH_BYTES_MAX <= WAL_SPARE_BUFFER_BYTES_MAX);
const _: () = assert!(WAL_BATCH_BYTES_MAX < WAL_SLOW_BATCH_BYTES_MIN && WAL_SLOW_BATCH_BYTES_MIN < WAL_TORN_BYTES_MAX);
