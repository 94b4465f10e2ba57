//! Limits for backups and defragmentation.

/// Maximum database bytes in one `Snapshot` response. Each export chunk becomes one message, which is cheaper for the
/// client than etcd's 32 KiB messages. Clients accept up to 4 MiB.
pub const API_SNAPSHOT_PART_BYTES: usize = 1 << 20;
/// Rate limit of a backup. Twice the rate of a snapshot to a follower, since a client waits for only one backup.
pub const API_SNAPSHOT_BYTES_PER_SECOND: u64 = 256 << 20;
/// Free space that defragmentation may leave in the page file, in addition to 2% of the bytes in use.
pub const DEFRAGMENT_SLACK_BYTES: u64 = 256 << 10;
/// Defragmentation stops after this many consecutive checkpoints that do not shrink the page file.
pub const DEFRAGMENT_NO_PROGRESS_MAX: u32 = 4;
/// How long defragmentation waits for a compaction in progress, and how often it polls.
pub const DEFRAGMENT_COMPACTION_WAIT: std::time::Duration = std::time::Duration::from_secs(60);
pub const DEFRAGMENT_COMPACTION_POLL: std::time::Duration = std::time::Duration::from_millis(100);
