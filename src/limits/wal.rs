//! Bounds of the write-ahead log.

/// Bytes of a segment, etcd's number: the log goes on in the next one when a batch would not fit.
pub const WAL_SEGMENT_BYTES: u64 = 64_000_000;
/// A batch takes what has gathered until it is this long; a larger entry is a batch of its own.
pub const WAL_BATCH_BYTES_MAX: usize = 1 << 20;
/// A batch whose tail was cut reaches at most so far behind the cut, by all that etcd's default for the size of a
/// request allows; a start writes so many zeros behind the log's end, or more where requests may be larger.
pub const WAL_TORN_BYTES_MAX: usize = 4 << 20;
/// Buffers of written batches are kept for reuse up to this size.
pub const WAL_SPARE_BUFFER_BYTES_MAX: usize = 2 << 20;
/// A segment is zeroed and repaired in pieces of this size.
pub const WAL_PIECE_BYTES: usize = 256 << 10;
/// A segment is read in pieces of this size, which the disk serves side by side.
pub const WAL_READ_BYTES: usize = 2 << 20;
/// The next segment is zeroed at this rate when nothing is waiting for it.
pub const WAL_ZERO_BYTES_PER_SECOND: u64 = 16 << 20;
/// The next segment is zeroed at least this many times as fast as the current one fills.
pub const WAL_ZERO_BYTES_PER_BYTE: u64 = 4;
/// A batch of this length is large: zeros ahead of it take the disk more time than they save.
pub const WAL_LARGE_BATCH_BYTES: u64 = 192 << 10;
/// So is a batch whose entries have this average size: zeros would double the bytes written for such entries.
pub const WAL_LARGE_ENTRY_BYTES: u64 = 2 << 10;
/// A segment is not zeroed at all if large batches filled half of the previous one within this time. A slower WAL
/// leaves the disk idle, and keeps the lower sync latency of zeroed blocks.
pub const WAL_FAST_SEGMENT_TIME: std::time::Duration = std::time::Duration::from_secs(30);
/// How long after a lack of space preparing the next segment is tried again.
pub const WAL_SPACE_RETRY: std::time::Duration = std::time::Duration::from_secs(1);
/// From the beginning of one segment's removal to the next one's, unless the log has begun a segment since.
pub const WAL_REMOVE_PAUSE: std::time::Duration = std::time::Duration::from_millis(200);
/// Where entries lie is remembered about once in so many bytes of the log: what reading one back reads at least.
pub const WAL_POSITION_BYTES: u64 = 64 << 10;
/// What reading entries back reads at once, about: as much as goes into one message to a follower.
pub const WAL_READ_BACK_BYTES: u64 = 1 << 20;
/// A segment longer than this is not read: it can't be one of ours or etcd's.
pub const WAL_SEGMENT_READ_BYTES_MAX: u64 = 1 << 30;

const _: () = assert!(WAL_SEGMENT_BYTES.is_multiple_of(4096));
const _: () = assert!(WAL_PIECE_BYTES.is_multiple_of(4096) && WAL_READ_BYTES.is_multiple_of(4096));
const _: () = assert!(WAL_BATCH_BYTES_MAX as u64 * 4 < WAL_SEGMENT_BYTES);
const _: () = assert!(WAL_BATCH_BYTES_MAX <= WAL_SPARE_BUFFER_BYTES_MAX);
const _: () = assert!(WAL_BATCH_BYTES_MAX < WAL_TORN_BYTES_MAX);
