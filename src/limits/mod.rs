//! All limits of the server in one place.
//!
//! Every queue, buffer, batch and count in ringd takes its limit from here, so that worst-case memory use and latency
//! can be reviewed together. Relations between limits are checked at compile time.

pub mod auth;
pub mod backup;
pub mod bbolt;
pub mod client;
pub mod conversion;
pub mod deltas;
pub mod diagnostics;
pub mod flow;
pub mod overload;
pub mod pages;
pub mod quotas;
pub mod repair;
pub mod scrub;
pub mod snapshots;
pub mod spans;
pub mod standby;
pub mod tls;
pub mod transport;
mod wal;
mod watch;

pub use wal::*;
pub use watch::*;

// Limits of the `reactor` module: event loops and disk I/O.

/// A longer wait for a queue, a disk operation or an event loop iteration is logged as a stall.
pub const STALL_REPORT: std::time::Duration = std::time::Duration::from_millis(100);
/// Rate limit for stall warnings. Further stalls are only counted.
pub const STALL_REPORTS_PER_SECOND: u64 = 10;
/// The most CPU cores used without `--cores` or `--cpus`. The single log core limits the writes, and each further
/// serve core gets a smaller share of the memory for caches and connections.
pub const CORES_DEFAULT_MAX: usize = 16;
/// The largest `--cores` that may exceed the number of CPUs. Each core has its own thread, io_uring and buffers.
pub const CORES_UNPINNED_MAX: usize = 64;
/// Submission queue entries of the io_uring that writes the WAL and checkpoints; further operations queue in memory.
pub const LOG_RING_ENTRIES: u32 = 256;
/// Retries, and the delay between them, when `io_uring_setup` fails with ENOMEM.
pub const RING_ENOMEM_RETRIES: u32 = 20;
pub const RING_ENOMEM_RETRY_DELAY: std::time::Duration = std::time::Duration::from_millis(5);
/// Attempts to continue a short or interrupted disk read or write before it counts as failed.
pub const DISK_CONTINUATIONS: u32 = 64;

// Limits of raft message batching, with etcd's values.

/// Bytes of entries in one append message.
pub const RAFT_MESSAGE_BYTES_MAX: u64 = 1 << 20;
const _: () = assert!(WAL_READ_BACK_BYTES == RAFT_MESSAGE_BYTES_MAX);
/// In-flight append messages per follower.
pub const RAFT_INFLIGHT_MESSAGES_MAX: usize = 512;
/// In-flight entry bytes per follower. Limits how much a leader sends at once to a lagging follower while it also
/// serves clients.
pub const RAFT_INFLIGHT_BYTES_MAX: usize = 8 << 20;
/// Bytes of committed entries returned by one Ready.
pub const RAFT_COMMITTED_BYTES_PER_READY_MAX: u64 = 16 << 20;

/// Forwarded membership changes that the leader queues while another is pending. Further ones are dropped.
pub const FORWARDED_CHANGES_MAX: usize = 64;
/// Maximum size of a forwarded membership change that the leader queues.
pub const FORWARDED_CHANGE_BYTES_MAX: usize = 64 << 10;

/// Bytes of checkpointed entries kept in memory for lagging followers. Older entries are read back from the WAL.
pub const RAFT_CATCHUP_BYTES_MAX: usize = 64 << 20;
/// WAL bytes retained for a follower that is receiving a snapshot: 90 s of writes at 100 MB/s.
pub const SNAPSHOT_CATCHUP_BYTES_MAX: u64 = 8 << 30;
/// How long a follower may take to load a received snapshot and resume replication.
pub const SNAPSHOT_CATCHUP_TIME: std::time::Duration = std::time::Duration::from_secs(300);
/// Uncommitted entry bytes above which the leader drops proposals. Exceeds what the clients of five members can have in
/// flight; the limit is needed because, without a quorum, forwarded proposals time out and are retried.
pub const RAFT_UNCOMMITTED_BYTES_MAX: u64 = 512 << 20;
/// Unapplied entry bytes above which a follower accepts no more entries.
pub const RAFT_UNAPPLIED_BYTES_MAX: usize = 128 << 20;
/// A WAL write that takes longer is logged as slow. Same as etcd.
pub const LOG_WRITE_SLOW: std::time::Duration = std::time::Duration::from_secs(1);
/// An unconfirmed ReadIndex request is retried after this many ticks.
pub const RAFT_READ_RETRY_TICKS: u32 = 5;
/// Attempts of one ReadIndex round whose responses are still accepted. Responses to older attempts are ignored.
pub const RAFT_READ_CONTEXTS: usize = 16;
/// Minimum interval between log lines about rejected peer messages.
pub const RAFT_REFUSAL_REPORT: std::time::Duration = std::time::Duration::from_secs(10);
/// A member concludes that it has lost its log after this many consecutive heartbeats refer to entries beyond its end.
pub const LOG_LOST_HEARTBEATS: u32 = 3;
/// A peer counts as connected once it has been active for this long. Same as etcd.
pub const MEMBER_CONNECTED_MIN: std::time::Duration = std::time::Duration::from_secs(5);
/// A learner can be promoted once it has replicated this percentage of the leader's log. Same as etcd.
pub const PROMOTION_MATCH_PERCENT: u64 = 90;
/// The largest `--member-max-lag`. The leader keeps one commit index per tick for that long.
pub const MEMBER_LAG_MAX: std::time::Duration = std::time::Duration::from_secs(60);
/// How often members poll each other's membership flags, such as `--learner-role`, while any of them sets one.
pub const PROFILE_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);
/// How often the wait before an automatic leadership transfer doubles if the transferee keeps losing leadership.
pub const LEADER_BACKOFF_DOUBLINGS_MAX: u32 = 6;
/// The backoff between automatic leadership transfers is reset once the member has not lost leadership for this long.
pub const LEADER_BACKOFF_RESET: std::time::Duration = std::time::Duration::from_secs(900);
/// A removed member keeps running for this long, so that the others learn of the removal.
pub const REMOVED_MEMBER_LINGER: std::time::Duration = std::time::Duration::from_secs(1);
/// How long a member that learned of its removal from a peer waits, at most, for a quorum to learn of it too.
pub const REMOVED_MEMBER_LINGER_MAX: std::time::Duration = std::time::Duration::from_secs(60);
/// How long a proposal waits for a leader, or for its entry to come back from the leader, in addition to two election
/// timeouts. The sum is etcd's request timeout, after which the caller gets an error.
pub const PROPOSAL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

// Limits of the event loops that serve client connections.

/// Submission queue entries of each serve core's io_uring. Usually enough for one loop iteration.
pub const SERVE_RING_ENTRIES: u32 = 1024;
/// Maximum events returned by one `epoll_wait`.
pub const SERVE_EVENTS: usize = 1024;
/// Without io_uring: file reader threads per event loop, and reads queued per reader thread.
pub const READ_THREADS: usize = 8;
pub const READS_PER_THREAD: usize = 2;
/// Rounds of runnable tasks (which may wake each other) that the async executor runs before it polls for I/O.
pub const SERVE_ROUNDS: usize = 8;
/// Interval of the timer that detects a stall of a serve core's event loop.
pub const SERVE_HEARTBEAT: std::time::Duration = std::time::Duration::from_millis(250);
/// Size of a serve core's receive buffer, and so the maximum size of one socket read.
pub const RECEIVE_BYTES: usize = 64 * 1024;
/// The receive buffer is replaced when less than this remains.
pub const RECEIVE_BYTES_MIN: usize = 16 * 1024;
/// The longest response message, as in etcd.
pub const GRPC_SEND_BYTES_MAX: usize = i32::MAX as usize;
/// Maximum buffers in one vectored send.
pub const WRITE_PARTS: usize = 512;
/// A write starts in the log core's own thread only this soon after the last write to its file has completed.
pub const DISK_INLINE_WRITE_GAP_MAX: std::time::Duration = std::time::Duration::from_millis(10);
/// Reads of the page file that each serve core may have in flight.
pub const PAGE_READS_IN_FLIGHT: usize = 64;
/// Length of the kernel's queue of connections not yet accepted.
pub const ACCEPT_BACKLOG: i32 = 4096;
/// Accepted connections that may be queued for one serve core.
pub const ACCEPTED_QUEUE: usize = 1024;
/// File descriptors that client connections may not use; at most 1/[`DESCRIPTORS_RESERVED_DIVISOR`] of the limit. WAL
/// segments, the page file, snapshots and peer connections need them. Incoming peer connections may use half.
pub const DESCRIPTORS_RESERVED: u64 = 128;
pub const DESCRIPTORS_RESERVED_DIVISOR: u64 = 4;
/// Minimum interval between warnings about failed accepts.
pub const ACCEPT_WARNING_INTERVAL: std::time::Duration = std::time::Duration::from_secs(10);
/// Idle time before TCP keepalive probes start. Same as etcd.
pub const TCP_KEEPALIVE_IDLE: std::time::Duration = std::time::Duration::from_secs(30);
/// Interval between unanswered keepalive probes.
pub const TCP_KEEPALIVE_INTERVAL: std::time::Duration = std::time::Duration::from_secs(15);
/// Unanswered probes after which the connection is dropped.
pub const TCP_KEEPALIVE_PROBES: u32 = 9;
/// How often the thread that accepts connections samples the load of the threads that serve them.
pub const LOAD_SAMPLE: std::time::Duration = std::time::Duration::from_millis(500);

const _: () = assert!(RECEIVE_BYTES_MIN < RECEIVE_BYTES);
const _: () = assert!(ACCEPTED_QUEUE.is_power_of_two());

// Limits on the nesting depth of requests.

/// Maximum message nesting depth of a request. Same as Go's protobuf.
pub const MAX_MESSAGE_LEVELS: usize = 10_000;
/// Maximum nesting depth of unknown groups in a request.
pub const MAX_GROUP_LEVELS: usize = 100;
/// Maximum nesting depth of transactions. Bounds stack use, and applies whatever `--max-txn-ops` allows.
pub const MAX_TXN_LEVELS: usize = 256;

// Limits of the in-memory key index (`mvcc::index`).

/// Keys that one step of a key index scan visits before it returns a key to resume from: under 1 ms of work.
pub const INDEX_SLICE_ENTRIES: usize = 4096;
/// Maximum size of the log core's hash table of index entries, which suffices for two million keys.
pub const INDEX_CACHE_BYTES_MAX: usize = 32 << 20;
/// Unused key index allocations freed (about 50 µs) after each batch of applied entries, unless the batch retired more.
pub const INDEX_FREE_PIECES: usize = 1024;
// Limits of each HTTP connection (`http`).

/// Largest frame payload the server accepts (SETTINGS_MAX_FRAME_SIZE), in bytes.
pub const HTTP_FRAME_BYTES: usize = 16_384;
/// Largest decoded header list (names + values + 32 each, RFC 9113 §6.5.2), in bytes; a call with more is refused.
pub const HTTP_HEADER_LIST_BYTES: usize = 65_536;
/// Largest encoded header block, in bytes; a larger one closes the connection. A smaller block whose decoded list is
/// too large is still decoded, because later blocks depend on its HPACK state.
pub const HTTP_HEADER_BLOCK_BYTES: usize = 1 << 20;
/// Size of the HPACK dynamic tables for decoding and encoding, in bytes.
pub const HTTP_HEADER_TABLE_BYTES: usize = 4_096;
/// Maximum CONTINUATION frames per header block.
pub const HTTP_CONTINUATION_FRAMES: u32 = 80;
/// Receive window of a stream, in bytes.
pub const HTTP_STREAM_WINDOW: u32 = 1 << 20;
/// Receive window of a connection, in bytes.
pub const HTTP_CONNECTION_WINDOW: u32 = 4 << 20;
/// Open streams of a connection, whatever SETTINGS_MAX_CONCURRENT_STREAMS allows; more are refused.
pub const HTTP_STREAMS: usize = 65_536;
/// Unsent output bytes per connection above which reading and scheduling pause (backpressure).
pub const HTTP_OUTPUT_BYTES: usize = 262_144;
/// Unsent HTTP/2 control frame bytes, within [`HTTP_OUTPUT_BYTES`], above which the connection is closed.
pub const HTTP_CONTROL_BYTES: usize = 65_536;
/// Bytes a stream may queue behind flow control before its producer gets backpressure.
pub const HTTP_STREAM_QUEUE_BYTES: usize = 262_144;
/// Bytes that all streams of a connection together may queue behind flow control. A single record or event may exceed
/// it.
pub const HTTP_CONNECTION_QUEUE_BYTES: usize = 1 << 20;
/// New streams are refused when a connection has this many complete responses queued and its queues also exceed their
/// memory budget.
pub const HTTP_UNSENT_RESPONSES: u32 = 256;
/// Queued response data of at least this size is sent from its own buffer instead of being copied to the output buffer.
pub const HTTP_SHARED_BYTES_MIN: usize = 4_096;
/// Responses up to this size bypass queued bulk data, in bytes.
pub const HTTP_DIRECT_BYTES: usize = 4_096;
/// While no large response is queued, a body up to this size is written straight into the connection's output buffer.
pub const HTTP_DIRECT_FRAMES_BYTES: usize = 128 << 10;
/// Streams reset by the server that are remembered, so that their late frames are ignored.
pub const HTTP_RESET_MEMORY: usize = 256;
/// A response without progress for this long is reset, in seconds. Endless calls, such as watches, are exempt.
pub const HTTP_STALL_SECONDS: u64 = 30;
/// How long a graceful shutdown waits for the client after the first GOAWAY, in seconds.
pub const HTTP_DRAIN_SECONDS: u64 = 5;
/// A connection that has not sent the whole preface after this long is closed, in seconds.
pub const HTTP_PREFACE_SECONDS: u64 = 120;
/// Token buckets (burst, tokens per second) against floods of frames that cause work but carry no request.
///
/// A reset counts if it arrives before the response was consumed, or if the server resets a stream for a peer error.
pub const HTTP_RESETS: (u32, u32) = (8_192, 2_048);
pub const HTTP_EMPTY_DATA: (u32, u32) = (1_024, 64);
pub const HTTP_SETTINGS: (u32, u32) = (128, 16);
pub const HTTP_PINGS: (u32, u32) = (1_024, 64);
pub const HTTP_WINDOW_UPDATES: (u32, u32) = (4_096, 1_024);
pub const HTTP_IDLE_FRAMES: (u32, u32) = (4_096, 256);
/// For each stream that the peer resets, the rate limit for frames on closed streams allows this many more.
pub const HTTP_IDLE_FRAMES_PER_RESET: u32 = 4;
/// For each DATA frame sent, the rate limit allows this many more WINDOW_UPDATEs: stream, connection, and a margin.
pub const HTTP_WINDOW_UPDATES_PER_DATA: u32 = 4;
/// Rate limiter tokens for WINDOW_UPDATE refunded per opened stream and per response. Clients raise a new stream's
/// window immediately, and raise the connection's window even for responses without DATA.
pub const HTTP_WINDOW_UPDATES_PER_STREAM: u32 = 2;
/// For each DATA frame sent, the rate limit allows this many more PINGs. Clients estimate bandwidth with one ping per
/// round trip while they receive data.
pub const HTTP_PINGS_PER_DATA: u32 = 1;

/// Maximum size and header count of an HTTP/1.1 request head (request line and headers).
pub const HTTP1_HEAD_BYTES: usize = 65_536;
pub const HTTP1_HEADERS: usize = 128;
/// Timeout for a request head, counted from its first byte, in seconds. Same as etcd.
pub const HTTP1_HEAD_SECONDS: u64 = 300;
/// How long reading pauses after pipelined bytes arrive during a pending request. It must resume, because only a read
/// detects that the client has disconnected.
pub const HTTP1_PIPELINE_PAUSE: std::time::Duration = std::time::Duration::from_secs(2);
/// Maximum size of a chunk's size line including extensions, and of all trailers of a body, in bytes.
pub const HTTP1_CHUNK_LINE_BYTES: usize = 4_096;

const _: () = assert!(HTTP_CONTROL_BYTES < HTTP_OUTPUT_BYTES);
const _: () = assert!(HTTP_STREAM_QUEUE_BYTES <= HTTP_CONNECTION_QUEUE_BYTES);
const _: () = assert!(HTTP_DIRECT_BYTES < HTTP_FRAME_BYTES && HTTP_FRAME_BYTES < 1 << 24);
const _: () = assert!(HTTP_CONTINUATION_FRAMES as usize * HTTP_FRAME_BYTES >= HTTP_HEADER_BLOCK_BYTES);
const _: () = assert!(HTTP_HEADER_LIST_BYTES <= HTTP_HEADER_BLOCK_BYTES);

// Limits of gRPC messages.

/// Bytes of partially received messages per connection. The call that exceeds the limit fails.
pub const GRPC_ASSEMBLY_BYTES: usize = 64 << 20;
/// Largest response that is compressed for clients that compress their requests: a few ms of CPU time. Larger responses
/// are sent uncompressed.
pub const GRPC_COMPRESSED_BYTES: usize = 256 << 10;
/// Initial allocation for a message that spans frames. The buffer grows only as bytes arrive.
pub const GRPC_ASSEMBLY_FIRST_BYTES: usize = 65_536;

// Limits of leases and their expiry.

/// A lease keeps up to this many keys in a list, and more in a tree.
pub const LEASE_KEYS_IN_LIST: usize = 32;
/// Stale lease timer entries are not purged while there are fewer than this.
pub const LEASE_STALE_ENTRIES_MIN: usize = 1024;
/// Lease timer entries examined per loop iteration.
pub const LEASE_TIMER_BUDGET: usize = 4096;
/// Rate limit for the leader's lease revocations. With at least this many leases, a new leader spreads out expiries.
pub const LEASE_REVOKE_RATE_PER_SECOND: usize = 1000;
/// Lease expiries per second that a new leader schedules when it spreads them over time.
pub const LEASE_EXPIRIES_PER_SECOND: usize = 750;
/// How long after proposing a revocation the lease timer ignores that lease.
pub const LEASE_REVOKE_RETRY: std::time::Duration = std::time::Duration::from_secs(3);

const _: () = assert!(LEASE_EXPIRIES_PER_SECOND < LEASE_REVOKE_RATE_PER_SECOND);

// Limits of the event window, which keeps the most recent MVCC records in memory (`mvcc::window`).

/// Bytes of recent records in one block of the in-memory event window; a larger record has a block of its own.
pub const WINDOW_BLOCK_BYTES: usize = 1 << 20;
/// The event window keeps its dropped blocks for reuse, up to 1/N of its memory limit.
pub const WINDOW_SPARE_PART: usize = 16;
/// Minimum number of record headers allocated for one block of the event window.
pub const WINDOW_BLOCK_RECORDS_MIN: usize = 512;
/// Initial estimate of the record size, which sizes the first block's header table in the in-memory event window.
pub const WINDOW_RECORD_BYTES_MIN: usize = 64;

// Limits of JSON requests and responses (`proto::json`).

/// Maximum nesting depth of arrays and objects. One nested transaction uses three levels. Go allows 10 000.
pub const JSON_LEVELS: usize = 1000;
/// Maximum JSON values in the body of a streaming request. Each value is one message.
pub const JSON_VALUES: usize = 10_000;
/// How long a streamed message waits for memory to be sent as one HTTP/1.1 chunk. After that it is sent in several.
pub const JSON_BUFFER_WAIT: std::time::Duration = std::time::Duration::from_secs(5);
/// Such messages may keep this part (1/N) of the memory for reads while their clients are stalled. One may take more.
pub const JSON_STALLED_BUFFERS_PART: usize = 2;
/// Bytes of an invalid JSON value that are quoted in the error message.
pub const JSON_SHOWN_BYTES: usize = 128;

// Limits of connection handling (`net`).

/// How often connection timeouts are checked.
pub const NET_TICK: std::time::Duration = std::time::Duration::from_millis(250);
/// Protocol events dispatched for one connection before it yields to the other connections.
pub const NET_EVENTS_PER_TURN: usize = 1024;
/// Bytes of partially received requests per serve core, regardless of the memory budget.
pub const NET_UNFINISHED_BYTES_MAX: usize = 128 << 20;
/// Bytes compressed or decompressed that count as one event towards a connection's [`NET_EVENTS_PER_TURN`].
pub const NET_COMPRESSED_BYTES_PER_EVENT: usize = 2048;
/// Keys visited by a connection's calls that count as one event towards its [`NET_EVENTS_PER_TURN`].
pub const NET_KEYS_PER_EVENT: usize = 16;
/// Bytes sent on one connection before it yields to the others.
pub const NET_FLUSH_BYTES: usize = 1 << 20;
/// Calls woken per loop iteration when response memory becomes available.
pub const NET_WAKE: usize = 64;
/// While response memory is over budget, connections that are stalled for this long are closed.
pub const NET_SHED_AFTER: std::time::Duration = std::time::Duration::from_secs(1);
/// Stalled watchers and other endless calls must in the long run leave this part (1/N) of the response memory free.
pub const NET_UNSTALLED_PART: usize = 4;
/// While responses take more than this part (1/N) of their memory, unsynced watches get short messages.
pub const NET_SHORT_MESSAGES_PART: usize = 8;
/// Buffered bytes per serve core that count as a burst. After a burst, free memory is returned to the OS.
pub const NET_BURST_BYTES: usize = 16 << 20;
/// Bytes received by a serve core after which free memory is returned to the OS: even cancelled calls allocate.
pub const NET_BURST_RECEIVED_BYTES: u64 = 1 << 20;
/// Largest output buffer kept by an idle connection.
pub const NET_SPARE_BYTES: usize = 16 * 1024;
/// In-process gRPC calls that each serve core may have in flight on behalf of clients.
pub const NET_LOCAL_CALLS: usize = 16_384;
/// How long a finished connection waits for the peer to close.
pub const NET_LINGER: std::time::Duration = std::time::Duration::from_secs(1);
/// How long shutdown waits for connection tasks after their sockets are closed.
pub const NET_TASK_EXIT_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(200);

// Limits of the log core, the thread that runs raft, applies entries and writes checkpoints.

/// Size of the page cache for the stored values that applying entries needs. A small memory budget lowers it.
pub const LOG_CORE_CACHE_BYTES: usize = 8 << 20;
/// Key-value pairs of a metadata tree (leases, users, ...) restored per step, between loads of missing pages.
pub const RESTORE_SLICE: usize = 4096;
/// At startup, a batch of records is inserted into the key index once its keys reach this size. Matters for keys that
/// are too long to be stored in a leaf page.
pub const RESTORE_KEY_BYTES: usize = 8 << 20;
/// Maximum record decoder threads at startup. The single index writer cannot keep up with more.
pub const BOOT_DECODERS_MAX: usize = 4;
/// Bytes of entries applied since the last checkpoint that trigger the next. A small memory budget lowers it.
pub const CHECKPOINT_DIRTY_BYTES: u64 = 32 << 20;
/// Writes are throttled while the bytes not yet checkpointed exceed this many times the checkpoint trigger size.
pub const CHECKPOINT_LAG_FACTOR: u64 = 3;
/// The compression thread yields its CPU after this many bytes of values, which take about 0.1 ms.
pub const COMPRESS_YIELD_BYTES: usize = 128 << 10;
/// It yields for at most this long per job, which bounds the delay on a busy host.
pub const COMPRESS_YIELD_TIME_MAX: std::time::Duration = std::time::Duration::from_millis(250);
/// Maximum interval between checkpoints while there are changes.
pub const CHECKPOINT_INTERVAL: std::time::Duration = std::time::Duration::from_secs(30);
/// Queued record deletions, left over from earlier checkpoints, that trigger a checkpoint.
pub const CHECKPOINT_REMOVED_MAX: usize = 10_000;
/// Records that one checkpoint deletes, in addition to twice as many as it has new revisions.
pub const CHECKPOINT_DELETES_MAX: usize = 64 << 10;
/// Retry delay for a checkpoint that ran out of disk space.
pub const CHECKPOINT_RETRY: std::time::Duration = std::time::Duration::from_millis(500);
/// How often the checkpoint retry delay doubles while checkpoints keep failing.
pub const CHECKPOINT_RETRY_DOUBLINGS: u32 = 4;
/// Retry delay for a compaction that failed to read a page.
pub const COMPACTION_RETRY: std::time::Duration = std::time::Duration::from_secs(10);
/// While the disk is full, checkpoints run at least this often, even if there is little to write.
pub const CHECKPOINT_SPACE_RETRY: std::time::Duration = std::time::Duration::from_secs(2);
/// When the database size is within 1/N of the backend quota, checkpoints are run to reclaim space.
pub const CHECKPOINT_QUOTA_MARGIN: u64 = 8;
/// Interval between the checkpoints that reclaim space near the quota. Doubles after each that reclaims nothing, up to
/// [`CHECKPOINT_INTERVAL`].
pub const CHECKPOINT_QUOTA_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);
/// Percentage of the page file that must be garbage for a checkpoint to be run to reclaim space: slightly above what
/// the page store tolerates.
pub const CHECKPOINT_GARBAGE_PERCENT: u64 = pages::RELOCATE_FREE_PERCENT as u64 + 5;
/// After this many consecutive checkpoints that reclaim no disk space, further ones are not expected to reclaim any.
pub const CHECKPOINT_NO_PROGRESS_MAX: u32 = 5;
/// Bytes of entries applied but not checkpointed at which apply pauses. A small memory budget lowers it.
pub const UNSTORED_BYTES_MAX: u64 = 8 * CHECKPOINT_DIRTY_BYTES;
/// Approximate memory use of a lease, excluding its attached keys.
pub const LEASE_BYTES: usize = 256;
/// Concurrent page reads that load the stored values needed to apply a raft entry.
pub const LOADER_READS: u64 = 64;
/// MVCC records scanned ahead while values are loaded to apply a raft entry, so that page reads can be batched.
pub const LOADER_AHEAD_RECORDS: usize = 256;
/// MVCC records written or fetched in one step of applying entries, before the log core turns to other work.
pub const APPLY_SLICE_RECORDS: usize = 1000;
/// Record bytes written or fetched after which one step of applying entries ends.
pub const APPLY_SLICE_BYTES: u64 = 4 << 20;
/// Maximum raft entries applied before their changes are made visible to readers.
pub const APPLY_BATCH_ENTRIES: usize = 1024;
/// Records visited in one incremental step of an MVCC compaction.
pub const COMPACTION_SLICE_RECORDS: usize = 1000;
/// Main revisions whose removed records are sorted together.
pub const COMPACTION_BUCKET_REVISIONS: i64 = 4096;
/// A compaction walks all keys instead of looking up the key of each record, if it has at least this many revisions and
/// the index has at most this many keys for each. That is an estimate of a lookup's cost in walked keys.
pub const COMPACTION_WALK_REVISIONS_MIN: u64 = 16;
pub const COMPACTION_WALK_KEYS_PER_REVISION: u64 = 16;
/// The bitmap of the records that a compaction keeps also covers this many older revisions per key: 8 bytes.
pub const COMPACTION_BITMAP_REVISIONS_PER_KEY: u64 = 64;
/// The most revisions that this bitmap covers: 32 MiB. A bump leaves a gap of any size between two compactions.
pub const COMPACTION_BITMAP_REVISIONS_MAX: i64 = 1 << 28;
/// Burst detection, for returning memory to the OS. A burst is `BURST_BYTES` of WAL writes since memory was last
/// returned. It ends when at most `BURST_IDLE_BYTES` are written in one `BURST_POLL_INTERVAL`.
pub const BURST_BYTES: u64 = 32 << 20;
pub const BURST_IDLE_BYTES: u64 = 64 << 10;
pub const BURST_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(250);
/// The smallest memory budget with which free memory is kept for reuse under load. That adds about 50 MiB.
pub const RETAIN_FREE_MEMORY_BUDGET_MIN: u64 = 512 << 20;
/// Free memory is also returned to the OS after each such interval in which the process used less CPU time than this.
pub const TRIM_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);
pub const TRIM_IDLE_CPU_TIME: std::time::Duration = std::time::Duration::from_millis(100);
/// Entry capacity that the in-memory raft log retains when it shrinks, at about 100 bytes per entry.
pub const LOG_ENTRIES_CAPACITY: usize = 8192;
/// Proposals that may wait to be applied.
pub const PROPOSALS_PENDING_MAX: usize = 20_000;
/// Bytes of proposals that may wait to be applied. A small memory budget lowers it.
pub const PROPOSALS_PENDING_BYTES_MAX: usize = 64 << 20;
const _: () = assert!(RAFT_UNCOMMITTED_BYTES_MAX > 5 * PROPOSALS_PENDING_BYTES_MAX as u64);
/// Lease revocations proposed per loop iteration.
pub const LEASE_REVOKES_PER_TURN: usize = 500;
/// Maximum leases whose remaining TTL one lease checkpoint proposal records.
pub const LEASE_CHECKPOINTS_PER_TURN: usize = 1000;
/// Interval between checkpoints of a lease. Same as etcd.
pub const LEASE_CHECKPOINT_INTERVAL: std::time::Duration = std::time::Duration::from_secs(300);

const _: () = assert!(UNSTORED_BYTES_MAX > CHECKPOINT_DIRTY_BYTES);

// Limits of applying raft entries to the state machine (`state::apply`).

/// Keys that a range deletion collects per step before it deletes them.
pub const APPLY_SLICE_KEYS: usize = 1024;
/// Cost of one step of a key index scan, against the work budget for applying raft entries. Writing a key costs 1.
pub const APPLY_SLICE_COST: usize = 128;
/// Applying a put costs one more unit of the work budget for every this many bytes of its encoded `KeyValue`.
pub const APPLY_BYTES_PER_COST: usize = 4096;
/// Largest main revision accepted in a stored record. Leaves headroom for 2^16 more revisions.
pub const RESTORE_REVISION_MAX: i64 = i64::MAX - (1 << 16);

// Limits of exporting and importing etcd's backend database (`state::backend`).

/// Size of one chunk of records exported to etcd's database format. A larger record is a chunk of its own.
pub const EXPORT_CHUNK_BYTES: usize = 64 << 10;
/// Bytes of records and bucket entries that an import batches per checkpoint. A larger record is a batch of its own.
pub const IMPORT_BATCH_BYTES: usize = 16 << 20;
/// How many of the unknown bbolt entries that an import skips are named in its report.
pub const IMPORT_SKIPPED_MAX: usize = 16;

// Limits of client request handling (`api`).

/// The index of the queue for client requests in a mailbox from a serve core to the log core.
pub const API_MAILBOX_LANE: usize = 0;
/// Bytes of each request retained for the slow-request log line. Usually covers its keys.
pub const API_REQUEST_PREFIX_BYTES: usize = 192;
/// Rate limit for slow-request log lines, per serve core.
pub const API_SLOW_LINES_PER_SECOND: u32 = 10;
/// Requests per serve core that await a reply from the log core.
pub const API_WAITING: usize = 65_536;
/// A serve core reuses the allocations of a transaction that has at most this many compares and operations.
pub const SPARE_TXN_OPERATIONS_MAX: usize = 16;
/// Size of the buffer that consecutive proposals share. One allocation per proposal would cost more, because another
/// thread frees it.
pub const API_PROPOSALS_BYTES: usize = 32 << 10;
/// Streams with `require-leader` are closed after this many election timeouts without a leader. Same as etcd.
pub const LEADERLESS_ELECTIONS: u32 = 3;
/// The log core times out requests itself and reports why. A request handler waits this much longer for that reply.
pub const API_LOG_CORE_GRACE: std::time::Duration = std::time::Duration::from_millis(500);
/// Requests per serve core that are being forwarded to the leader.
pub const API_FORWARDS: usize = 16_384;
/// Bytes of the proposals among the [`API_WAITING`] requests.
pub const API_WAITING_BYTES: usize = 64 << 20;
/// Unanswered keep-alives per stream above which no more are read (backpressure).
pub const API_KEEP_ALIVES: usize = 1024;
/// Leases that each serve core can renew without a round trip to the log core, at about 70 bytes each.
pub const API_RENEWERS: usize = 65_536;
/// How long a call of etcd's Go client waits for a member that has a leader and is catching up, before it is refused.
/// The client tries 100 times, so with a single endpoint it still waits for longer than the request timeout.
pub const STARTUP_REDIRECT_DELAY: std::time::Duration = std::time::Duration::from_millis(100);
/// The same while the member knows no leader. The other members may have one, or may be starting too, so the client's
/// tries should last for about a minute.
pub const STARTUP_LEADERLESS_REDIRECT_DELAY: std::time::Duration = std::time::Duration::from_millis(500);
/// Requests per serve core that may wait for this member to catch up, or to apply the login that issued their token.
pub const API_DELAYED_REQUESTS: usize = 4096;
/// Request bytes that each serve core buffers for [`API_DELAYED_REQUESTS`], and as many again while it waits for
/// clients to half-close their gRPC streams.
pub const API_HELD_BYTES: usize = 16 << 20;
/// Key-values that a range request returns without spawning a task. A larger range runs as a task.
pub const API_DIRECT_ROWS: usize = 16;
/// Key-values that a range task returns without yielding, if their records are in memory.
pub const API_WHOLE_ROWS: u64 = 256;
/// Leaves read ahead for a short range while the page cache has free capacity.
pub const API_READ_AHEAD_PAGES: usize = 8;
/// Largest store in which range requests read leaf pages ahead. In a larger one, read-ahead would saturate the disk and
/// delay random gets by many seconds.
pub const API_READ_AHEAD_STORE_BYTES: u64 = 1 << 30;
/// Page loads from disk after which a short range request is handled like a long one.
pub const API_SHORT_LOADS: usize = 4 * API_DIRECT_ROWS;
/// Retries after a page cache miss while building a read-only transaction's or a write's response. Lower than
/// [`API_SHORT_LOADS`], because each attempt costs more.
pub const API_SMALL_LOADS: usize = 8;
/// Key-values that a read or hash task visits between yields.
pub const API_SLICE_ROWS: usize = 1000;
/// Key-values that a long range fetches from the index at a time.
pub const API_WALK_ROWS: usize = 128;
/// Paginated lists whose remaining key count a serve core remembers, and the most bytes of their range's bounds.
pub const API_LIST_REMAINDERS: usize = 64;
pub const API_LIST_REMAINDER_KEY_BYTES: usize = 2048;
/// Read-aheads for one batch of a long range: enough for inner nodes, leaves and values. A small cache would repeat
/// them.
pub const API_WALK_READ_AHEADS: usize = 8;
/// How long a compaction waits for older reads that are blocked on their clients. Must stay well below the five seconds
/// that clients wait for a physical compaction.
pub const COMPACTION_READER_GRACE: std::time::Duration = std::time::Duration::from_secs(1);
/// How long a read waits for memory held by other reads, and how often it polls.
pub const API_MEMORY_WAIT: std::time::Duration = std::time::Duration::from_secs(30);
pub const API_MEMORY_POLL: std::time::Duration = std::time::Duration::from_millis(5);
/// Memory overhead per record that is held for a response.
pub const FETCHED_RECORD_BYTES: usize = 96;
/// Responses up to this size are built inline even when response memory is over budget: a waiting call would use about
/// as much.
pub const API_DIRECT_BYTES: usize = 4 << 10;
/// Response bytes that a read task produces at a time.
pub const API_PART_BYTES: usize = 64 << 10;
/// Minimum key-values in every chunk of a RangeStream but the last.
pub const API_STREAM_ROWS_MIN: usize = 10;

// Limits of the server's mailboxes, snapshots, memory budget and shutdown.

/// Capacity of the request queue from each serve core to the log core. Must be a power of two.
pub const REQUEST_MAILBOX: usize = 8192;
/// Capacity of the reply queue from the log core to each serve core. Must be a power of two.
pub const REPLY_MAILBOX: usize = 32_768;
/// Capacity of the queue that notifies a serve core of newly applied changes. One unread notification is enough.
pub const PUBLISHED_MAILBOX: usize = 2;
/// The index of the queue for replies in a mailbox from the log core to a serve core.
pub const REPLY_LANE: usize = 0;
/// The index of the queue in a serve core's mailbox that announces a new read snapshot of the store.
pub const PUBLISHED_LANE: usize = 1;
/// Capacity of the queue of progress hints to a serve core; more are dropped.
pub const PROGRESS_HINT_MAILBOX: usize = 256;
/// The index of that queue in the serve core's mailbox.
pub const PROGRESS_HINT_LANE: usize = 2;
/// Bound proposals of one sender that a leader accepts beyond a missing one. Later ones must be sent again.
pub const BOUND_PROPOSAL_GAPS_MAX: usize = 1 << 16;
/// Processes of one member whose bound proposals a leader remembers.
pub const BOUND_PROPOSAL_SENDERS_MAX: usize = 16;
/// The time between the campaigns of two voters that have found the leader's process gone.
pub const LEADER_LOSS_TURN: std::time::Duration = std::time::Duration::from_millis(10);
/// How long such a voter grants pre-votes before it follows that leader again, and how long any member may be without a
/// leader before it refuses the calls that require one.
pub const LEADER_LOSS_WINDOW: std::time::Duration = std::time::Duration::from_millis(200);
/// The most election timeouts that a member adds to its own while it waits for votes from slow disks.
pub const VOTE_GRACE_ELECTIONS_MAX: usize = 3;
/// The syncs in a row that a change of leader takes: the candidate's vote, the voters', and the new leader's entry.
pub const HANDOVER_SYNCS: u32 = 3;
/// The most election timeouts that a leader with a stalled WAL assumes each of those syncs to take.
pub const HANDOVER_SYNC_ELECTIONS_MAX: u32 = 2;
/// Ticks for which a follower waits for the leader to turn on the cluster features, before it proposes them itself.
pub const FEATURE_REPAIR_TICKS: u32 = 30;
/// Entries that a member with a stalled WAL write receives and applies beyond its last durable one.
pub const STALLED_WAL_ENTRIES_MAX: u64 = 1 << 16;
/// Capacity of the message queues between raft and the peer transport.
pub const PEER_MAILBOX: usize = 4096;
/// The index of the only queue in the mailboxes between raft and the peer transport.
pub const PEER_LANE: usize = 0;
/// Rate limit of a snapshot to one follower.
pub const SNAPSHOT_BYTES_PER_SECOND: u64 = 128 << 20;
/// Records visited in one step of sending a snapshot: under 1 ms of work.
pub const SNAPSHOT_STEP_RECORDS: usize = 256;
/// Pages of the page file that are read ahead while a snapshot is sent to a follower.
pub const SNAPSHOT_READS_AHEAD: usize = 16;
/// Page cache misses within one step of sending a snapshot after which it stops reading ahead.
pub const SNAPSHOT_READ_AHEAD_MISSES_MAX: usize = 2 * SNAPSHOT_STEP_RECORDS / SNAPSHOT_READS_AHEAD;
/// Size of the page cache used while a snapshot is sent to a follower, and at most for a backup.
pub const SNAPSHOT_CACHE_BYTES: usize = 8 << 20;
/// Write size for a received snapshot.
pub const SNAPSHOT_WRITE_BYTES: usize = 1 << 20;
/// Bytes truncated per step when a received snapshot is removed. Each step may block other writes: 130 ms for 64 MiB on
/// a slow disk.
pub const SNAPSHOT_REMOVE_BYTES: u64 = 32 << 20;
/// A snapshot file is removed by truncating it in steps. Each is followed by a pause this many times as long as it
/// took, to let other writes proceed.
pub const SNAPSHOT_REMOVE_PAUSES: u32 = 2;
/// Maximum pause between two steps of truncating a received snapshot file to remove it.
pub const SNAPSHOT_REMOVE_PAUSE_MAX: std::time::Duration = std::time::Duration::from_millis(300);
/// How long to wait for the log core to accept or reject a received snapshot, and how often to poll.
pub const SNAPSHOT_ACCEPT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);
pub const SNAPSHOT_ACCEPT_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(5);
/// How long startup waits for an address or a directory lock that is in use, and how often it retries. A killed process
/// holds both until the kernel has completed its disk I/O and torn down its rings.
pub const STARTUP_RELEASE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);
pub const STARTUP_RELEASE_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);
/// How often a member without data polls for peer connections that arrive before it serves.
pub const STARTUP_PEERS_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(5);
/// Timeout for requests that determine which members are reachable.
pub const MEMBER_PROBE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
/// Timeout for fetching the member list from a peer at startup.
pub const MEMBER_LIST_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
/// Maximum size of a peer's member list response, in bytes.
pub const MEMBER_LIST_BYTES_MAX: u64 = 4 << 20;
/// Requests that the log core dequeues from one sender per loop iteration.
pub const LOG_REQUESTS_PER_TURN: usize = 4096;
/// Maximum connections per serve core.
pub const CONNECTIONS_PER_CORE: usize = 50_000;
/// Minimum value of `--memory-budget`.
pub const MEMORY_BUDGET_MIN: u64 = 64 << 20;
/// Maximum size of the event window, regardless of the memory budget. Older records are served from the page caches.
/// With a window four times as large, gets after many writes use 20% less CPU, but a million small keys use twice the
/// memory.
pub const WINDOW_BYTES_MAX: usize = 96 << 20;
/// Maximum total size of the serve cores' page caches, unless the quota is larger.
pub const PAGE_CACHE_BYTES_MAX: usize = 1 << 30;
/// Minimum total size of the page caches, or half of the memory budget's share for pages if that is less.
pub const PAGE_CACHE_BYTES_MIN: usize = 64 << 20;
/// Bytes by which a gRPC message may exceed `--max-request-bytes`.
pub const GRPC_OVERHEAD_BYTES: usize = 512 << 10;
/// Time allowed at shutdown for connections to close gracefully.
pub const SHUTDOWN_CONNECTIONS: std::time::Duration = std::time::Duration::from_secs(5);
/// How long a shutdown waits for a stalled watcher that has no other call in flight.
pub const SHUTDOWN_SILENT_CLIENT: std::time::Duration = std::time::Duration::from_millis(500);
/// Time allowed at shutdown for a thread that serves client connections to exit.
pub const SHUTDOWN_CORE: std::time::Duration = std::time::Duration::from_secs(8);
/// Time allowed at shutdown for the leadership transfer, and how often it is polled.
pub const SHUTDOWN_TRANSFER: std::time::Duration = std::time::Duration::from_secs(5);
pub const SHUTDOWN_TRANSFER_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(2);
/// Time allowed at shutdown for pending proposals to commit.
pub const SHUTDOWN_COMMIT: std::time::Duration = std::time::Duration::from_secs(1);
/// Time allowed at shutdown for the final checkpoint.
pub const SHUTDOWN_LOG: std::time::Duration = std::time::Duration::from_secs(20);

const _: () = assert!(REPLY_MAILBOX >= PROPOSALS_PENDING_MAX);

/// A read that pins an old page store commit for longer is aborted, if it also holds over [`PIN_OLD_BYTES_MAX`].
pub const PIN_AGE_MAX: std::time::Duration = std::time::Duration::from_secs(600);
/// How long reads may continue in a store that a received snapshot has replaced. Both stores are in memory until then.
pub const REPLACED_STORE_GRACE: std::time::Duration = std::time::Duration::from_secs(60);
/// How often to check whether a store that a received snapshot replaced still has readers.
pub const REPLACED_STORE_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);
/// A reader that blocks reuse of more than this many bytes of the page file is aborted.
pub const PIN_BYTES_MAX: u64 = 4 << 30;
/// Replaces [`PIN_BYTES_MAX`] for readers older than [`PIN_AGE_MAX`]. Age alone is no reason to abort, since backups
/// can be slow.
pub const PIN_OLD_BYTES_MAX: u64 = 1 << 30;

// Limits of metrics.

/// Distinct client API versions that each serve core counts.
pub const METRICS_CLIENT_VERSIONS: usize = 16;

// Version monitoring and corruption checks.

/// How often the leader fetches all members' versions (same as etcd), and how often the monitor polls for leadership.
pub const VERSION_MONITOR_INTERVAL: std::time::Duration = std::time::Duration::from_secs(4);
pub const VERSION_MONITOR_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);
/// Election timeouts after which a corrupt member proposes its alarm again, or tries another leadership transfer.
pub const CORRUPT_ALARM_RETRY_ELECTIONS: u32 = 2;
/// Election timeouts for which a member keeps running after apply has needed a corrupt page: enough for one retry.
pub const CORRUPT_EXIT_ELECTIONS: u32 = CORRUPT_ALARM_RETRY_ELECTIONS + 1;
/// Concurrent hash computations for peers, per serve core.
pub const PEER_HASHES_MAX: usize = 4;
/// Compaction hashes retained. Same as etcd.
pub const COMPACTION_HASHES_KEPT: usize = 10;
/// The records that survive a compaction are summarized, for the next compaction's hash, as checksums over spans of
/// about this size. Spans grow if there would be too many. A compaction rereads each span that it removes records from.
pub const COMPACTION_SPAN_BYTES: u64 = 128 << 10;
pub const COMPACTION_SPANS_MAX: usize = 64 << 10;
/// Checksums of record ranges that one step of computing a compaction hash combines.
pub const COMPACTION_SPANS_SLICE: usize = 1024;
