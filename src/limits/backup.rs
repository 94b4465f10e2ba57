//! Bounds of backups, and of making files short.

/// Bytes of the database in one message of a snapshot, at most. What the export hands out at a time is a message, which
/// costs a client less than etcd's of 32 KiB; clients take up to 4 MiB.
pub const API_SNAPSHOT_PART_BYTES: usize = 1 << 20;
/// Bytes a second of a backup, at most. Twice a follower's, as nobody waits for more than one.
pub const API_SNAPSHOT_BYTES_PER_SECOND: u64 = 256 << 20;
/// Free bytes that a page file may have besides a fiftieth of what is in use.
pub const DEFRAGMENT_SLACK_BYTES: u64 = 256 << 10;
/// Checkpoints in a row that make a page file no shorter, after which it stays as it is.
pub const DEFRAGMENT_NO_PROGRESS_MAX: u32 = 4;
