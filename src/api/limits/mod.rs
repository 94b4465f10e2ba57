//! The bounds of request handling.

pub mod assembly;
pub mod auth;
pub mod backup;
pub mod diagnostics;
pub mod flow;
pub mod leases;
pub mod repair;
pub mod services;
pub mod spans;

use ringd_rpc::limits::HTTP_DIRECT_FRAMES_BYTES;
use ringd_storage::limits::pages::KEY_MAX_BYTES;
use std::time::Duration;

/// The part (1/N) of the memory for reads that buffered JSON messages may keep while their clients are stalled. A
/// single message may take more.
pub(crate) const JSON_STALLED_BUFFERS_PART: usize = 2;

/// How often the leader fetches all members' versions. Same as etcd.
pub const VERSION_MONITOR_INTERVAL: Duration = Duration::from_secs(4);
/// How often a member that holds the cluster version checks whether that version has risen.
pub const VERSION_MONITOR_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Concurrent hash computations for peers, per serve core.
pub(crate) const PEER_HASHES_MAX: usize = 4;

/// The most prefixes in a `QuotaList` response, apart from the fullest of each quota.
pub(crate) const QUOTA_LIST_PREFIXES_MAX: usize = 2048;

/// The bytes of a log entry that are reserved for the fields around the changes of a replicator's batch, including the
/// user's name.
pub(crate) const STANDBY_BATCH_OVERHEAD_BYTES: usize = 128 + KEY_MAX_BYTES;

/// The index of the queue for client requests in a mailbox from a serve core to the log core.
pub(crate) const API_MAILBOX_LANE: usize = 0;
/// Bytes of each request retained for the slow-request log line. Usually covers its keys.
pub(crate) const API_REQUEST_PREFIX_BYTES: usize = 192;
/// Requests per serve core that await a reply from the log core.
pub const API_WAITING: usize = 65_536;
/// A serve core reuses the allocations of a transaction that has at most this many compares and operations.
pub(crate) const SPARE_TXN_OPERATIONS_MAX: usize = 16;
/// Size of the buffer that consecutive proposals share. One allocation per proposal would cost more, because another
/// thread frees it.
pub(crate) const API_PROPOSALS_BYTES: usize = 32 << 10;
/// Streams with `require-leader` are closed after this many election timeouts without a leader; etcd takes 2 to 3.
pub(crate) const LEADERLESS_ELECTIONS: u32 = 2;
/// Promotions per serve core that are being forwarded to the leader.
pub(crate) const API_FORWARDS: usize = 1024;
/// Leases that each serve core can renew without a round trip to the log core, at about 70 bytes each.
pub(crate) const API_RENEWERS: usize = 65_536;
/// Requests per serve core that may wait for this member to catch up, or to apply the login that issued their token.
pub(crate) const API_DELAYED_REQUESTS: usize = 4096;
/// Request bytes that each serve core buffers for [`API_DELAYED_REQUESTS`].
pub(crate) const API_HELD_BYTES: usize = 16 << 20;
/// Key-values that a range request returns without spawning a task. A larger range runs as a task.
pub(crate) const API_DIRECT_ROWS: usize = 16;
/// Key-values that a range task returns without yielding, if their records are in memory.
pub(crate) const API_WHOLE_ROWS: u64 = 256;
/// Page loads from disk after which a short range request is handled like a long one.
pub(crate) const API_SHORT_LOADS: usize = 4 * API_DIRECT_ROWS;
/// Retries after a page cache miss while building a read-only transaction's or a write's response. Lower than
/// [`API_SHORT_LOADS`], because each attempt costs more.
pub(crate) const API_SMALL_LOADS: usize = 8;
/// Key-values that a read or hash task visits between yields.
pub(crate) const API_SLICE_ROWS: usize = 1000;
/// Key-values that a long range fetches from the index at a time.
pub(crate) const API_WALK_ROWS: usize = 128;
/// The first bytes of a range that are always measured from their leaves, so that a corrupt leaf fails the call with a
/// status instead of resetting its stream.
pub(crate) const API_VERIFIED_BYTES: usize = 1 << 20;
/// Paginated lists whose remaining key count a serve core remembers.
pub(crate) const API_LIST_REMAINDERS: usize = 64;
/// A paginated list is remembered only if its range's bounds have at most this many bytes.
pub(crate) const API_LIST_REMAINDER_KEY_BYTES: usize = 2048;
/// How long a compaction waits for older reads that are blocked on their clients. Must stay well below the five seconds
/// that clients wait for a physical compaction.
pub const COMPACTION_READER_GRACE: Duration = Duration::from_secs(1);
/// How often a read that waits for memory tries to reserve it.
pub(crate) const API_MEMORY_POLL: Duration = Duration::from_millis(5);
/// Copies of a value that a sort or a compare holds at once, while it reads the next one.
pub(crate) const API_VALUE_COPIES: usize = 3;
/// The ranges over several keys that a transaction's response evaluates without yielding. Each may take a whole slice.
pub(crate) const TXN_INLINE_SCANS: usize = 16;
/// Responses up to this size are built inline even when response memory is over budget: a waiting call would use about
/// as much.
pub(crate) const API_DIRECT_BYTES: usize = 4 << 10;
/// Response bytes that a read task produces at a time.
pub(crate) const API_PART_BYTES: usize = 64 << 10;
/// Minimum key-values in every chunk of a RangeStream but the last.
pub(crate) const API_STREAM_ROWS_MIN: usize = 10;
/// Timeout for requests that determine which members are reachable.
pub(crate) const MEMBER_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long reads may continue in a store that a received snapshot has replaced. Both stores are in memory until then.
pub(crate) const REPLACED_STORE_GRACE: Duration = Duration::from_secs(60);

/// A shorter read counts as this many bytes, which bounds the reads of a fragmented file to 512 a second.
pub(crate) const SCRUB_READ_COST_MIN: u64 = 64 << 10;

/// A watch response up to this size is copied into the connection's output. A longer one is queued by reference.
pub(crate) const WATCH_COPIED_BYTES_MAX: usize = HTTP_DIRECT_FRAMES_BYTES - 64;
/// Buffers of encoded watch events that unflushed responses may reference, per round of event delivery.
pub(crate) const WATCH_PINNED_BUFFERS: usize = 2;
