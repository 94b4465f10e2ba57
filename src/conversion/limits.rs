//! Limits for converting a data directory between etcd's form and ringd's.

use std::time::Duration;

/// Chunks of records queued between the reading thread and the writing thread of an import.
pub(crate) const CHUNKS_QUEUED: usize = 16;
/// The threads of an import's scan. Each reads the whole database, so more would gain little.
pub(crate) const DICTIONARY_SCAN_THREADS_MAX: usize = 4;
/// Bytes of one write of a WAL segment, a database or another file that a conversion writes sequentially.
pub(crate) const WRITE_BYTES: usize = 256 << 10;
/// Largest plan or import marker that is read.
pub(crate) const JSON_FILE_BYTES_MAX: u64 = 16 << 20;
/// Most memberships that an import tracks while it is unknown which changes etcd rejected.
pub(crate) const MEMBERSHIP_CANDIDATES_MAX: usize = 256;
/// etcd's default `--quota-backend-bytes`.
pub const ETCD_QUOTA_BYTES_DEFAULT: u64 = 2 << 30;
/// Largest `.snap` file that an import reads. One without v2 data has a few KiB.
pub(crate) const SNAPSHOT_FILE_BYTES_MAX: u64 = 64 << 20;
/// Size of the page cache of an export.
pub(crate) const EXPORT_CACHE_BYTES: usize = 16 << 20;
/// Delay between attempts to lock etcd's database.
pub(crate) const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);
