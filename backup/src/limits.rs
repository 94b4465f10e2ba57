//! The bounds of all buffers and queues, and the timeouts.

use std::time::Duration;

/// A block of backup records is closed at this size, before compression. It exceeds this by at most one revision.
pub(crate) const BLOCK_BYTES: usize = 16 << 20;
/// The size of one read from the backup target, and the minimum size of a part of an upload to a bucket.
pub(crate) const TRANSFER_BYTES: usize = 16 << 20;
/// The size of the first read from an object of which only the header is needed.
pub(crate) const HEADER_BYTES: usize = 4 << 10;
/// The number of backup segments that a restore fetches and decodes concurrently.
pub(crate) const PREFETCH_SEGMENTS: usize = 8;
/// The TTL, in seconds, of a restored lease that ended before the backup could look it up.
pub(crate) const UNKNOWN_LEASE_TTL: i64 = 60;

/// The backup closes its watch while this many bytes of segments wait to be uploaded.
pub(crate) const QUEUE_BYTES: usize = 64 << 20;
pub(crate) const QUEUE_SEGMENTS: usize = 4096;
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// If a member does not respond within this time, the backup switches to the next endpoint.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A longer time between two polls is an interruption, within which the times of changes are unknown.
pub(crate) const POLL_SPACING_MAX: Duration = Duration::from_secs(3);
/// The most polls that the watch may have to catch up with. Beyond that they count as an interruption.
pub(crate) const PENDING_POLLS_MAX: usize = 4096;
/// The most leases of etcd that are looked up at once, to compare them after an interruption and in a proof.
pub(crate) const COMPARED_LEASES_MAX: usize = 1000;
/// A watch or snapshot stream is reopened if data is expected on it but none arrives for this long.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(120);
pub(crate) const RECONNECT_DELAY: Duration = Duration::from_millis(250);
pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
pub(crate) const TARGET_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The delay after a failed full backup doubles up to this, because each attempt loads a member.
pub(crate) const FULL_RETRY_DELAY_MAX: Duration = Duration::from_secs(300);
/// The most objects in a page of a listing.
pub(crate) const PAGE_OBJECTS: usize = 50_000;
/// The longest interval between two listings of the newest objects, which find missing ones.
pub(crate) const INSPECTION_INTERVAL_MAX: Duration = Duration::from_secs(600);

/// The most keys in one page of those that are compared with a backup.
pub(crate) const PAGE_KEYS_MAX: usize = 16 << 10;
/// The revisions that are written while the keys are read are collected up to this size. The rest is read afterwards.
pub(crate) const BACKLOG_BYTES: usize = 64 << 20;
/// A larger difference between the progress of the wall clock and of the monotonic clock is a clock step.
pub(crate) const CLOCK_STEP_MIN: Duration = Duration::from_millis(100);

/// The most objects that every store returns in a page of a listing.
pub(crate) const BUCKET_PAGE_OBJECTS_MAX: usize = 1000;
/// The longest listing, error or response to an upload. A page of a listing has 1 000 keys of at most 1 KiB.
pub(crate) const BUCKET_DOCUMENT_BYTES_MAX: usize = 64 << 20;
/// The wait for the response to an upload doubles after each timeout, at most this often.
pub(crate) const BUCKET_RESPONSE_DOUBLINGS_MAX: u32 = 6;

pub(crate) const METRICS_CONNECTIONS: usize = 16;
pub(crate) const METRICS_REQUEST_BYTES: u64 = 16 << 10;

/// The keys that a revert writes at once. kube-apiserver buffers at least this many events for each watch.
pub(crate) const REVERT_BURST_KEYS: usize = 10;

/// The replicator closes its watch while this many bytes wait for the destination, until half of them are applied.
pub(crate) const OUTBOX_BYTES: usize = 64 << 20;
/// The most moments of the source that are kept for measuring the lag. The last one is replaced after that.
pub(crate) const OUTBOX_MOMENTS: usize = 4096;
/// The batches in flight to the destination, and how many of them may be less than full.
pub(crate) const BATCHES_IN_FLIGHT: usize = 16;
pub(crate) const SMALL_BATCHES_IN_FLIGHT: usize = 2;
/// A destination must accept batches of this size.
pub(crate) const STANDBY_BATCH_BYTES_MIN: usize = 4 << 10;
/// How often the source's revision is read for the lag, and a spare replicator reads the destination's progress.
pub(crate) const STANDBY_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A standby cluster that is further behind its source stops serving linearizable reads.
pub(crate) const STANDBY_LAG_MAX: Duration = Duration::from_secs(5);
pub(crate) const STANDBY_CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// If a batch takes longer, it is sent to the next endpoint.
pub(crate) const STANDBY_APPEND_TIMEOUT: Duration = Duration::from_secs(10);
/// A replicator exits once the source has refused its credentials this often in a row.
pub(crate) const SOURCE_DENIALS_MAX: u32 = 5;
/// A spare replicator takes over after the destination has had no batch for this long.
pub(crate) const TAKEOVER_DELAY: Duration = Duration::from_secs(15);
/// How often a switchover tries to get hashes with the same compact revision, and how long each may take.
pub(crate) const HASH_ATTEMPTS: usize = 3;
pub(crate) const HASH_TIMEOUT: Duration = Duration::from_secs(3600);

const _: () =
    assert!(BATCHES_IN_FLIGHT * ringd_state_machine::limits::standby::STANDBY_BATCH_BYTES <= OUTBOX_BYTES / 2);
const _: () = assert!(STANDBY_APPEND_TIMEOUT.as_secs() + 2 * POLL_INTERVAL.as_secs() < TAKEOVER_DELAY.as_secs());
