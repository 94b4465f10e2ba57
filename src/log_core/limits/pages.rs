//! Limits of checkpoints, of disk use, and of reading the page file at startup.

/// Maximum part of the disk space reserve that covers writes not yet checkpointed.
pub(crate) const RESERVE_WRITES_BYTES_MAX: u64 = 80 << 20;
/// The reserve for writes is 1/N of the stored data, if that is more than its minimum.
pub(crate) const RESERVE_STORED_PART: u64 = 8;
/// Padding can make a write this many times as large in the page file.
pub(crate) const PADDING_FACTOR: u64 = 2;
/// A WAL segment takes at most 1/N of its volume.
pub(crate) const VOLUME_SEGMENT_PART: u64 = 32;
/// A checkpoint is due once its entries take 1/N of the WAL's volume.
pub(crate) const VOLUME_CHECKPOINT_PART: u64 = 16;
/// The retained entries take at most 1/N of their volume, and so does the headroom.
pub(crate) const VOLUME_SPARE_PART: u64 = 8;
/// The WAL bytes that may be retained for followers however small the store is.
pub(crate) const RETAINED_BYTES_MIN: u64 = 16 << 20;
/// The most WAL bytes that are retained because they are smaller than a snapshot, or for a slow follower. etcd's
/// default `--max-wals` keeps as much.
pub(crate) const RETAINED_SPARE_BYTES_MAX: u64 = 256_000_000;
/// Maximum extra reserve for the tombstones of live keys, since deletions are accepted on a full disk.
pub(crate) const RESERVE_TOMBSTONES_BYTES_MAX: usize = 128 << 20;

/// While the volumes have room for fewer bytes of writes, readers may take only half as much as is left. This covers
/// the next WAL segment, and the writes between two measurements.
pub(crate) const PIN_FREE_SPACE_LOW: u64 = 256 << 20;
/// The bytes that readers may pin even on a full disk, so that a backup of it completes.
pub(crate) const PIN_BYTES_MIN: u64 = 1 << 20;
