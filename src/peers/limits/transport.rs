//! Limits for the peer transport.

use ringd_log_core::limits::RAFT_INFLIGHT_BYTES_MAX;
use ringd_log_core::limits::RAFT_MESSAGE_BYTES_MAX;
use std::time::Duration;

/// The bytes of encoded progress hints that may wait for one peer's message stream; more are dropped.
pub(crate) const PROGRESS_HINT_QUEUE_BYTES: usize = 16 << 10;

/// Read and write timeout of a stream. Same as etcd's default.
pub const CONNECTION_IO_TIMEOUT: Duration = Duration::from_secs(5);

/// Messages queued per stream. Same as etcd.
pub(crate) const STREAM_QUEUE_MESSAGES: usize = 4096;
/// Bytes queued for the msgapp stream. The entries share their memory with the raft log. A larger message is accepted
/// if the queue is empty.
pub(crate) const APPEND_QUEUE_BYTES: usize = 32 << 20;
// A follower's in-flight entries must fit even when all of them are resent.
const _: () = assert!(2 * RAFT_INFLIGHT_BYTES_MAX <= APPEND_QUEUE_BYTES);
const _: () = assert!(ringd_log_core::limits::RAFT_INFLIGHT_UNCOMMITTED_BYTES_MAX < APPEND_QUEUE_BYTES);
/// Bytes queued per peer for the message stream.
pub(crate) const MESSAGE_QUEUE_BYTES: usize = 16 << 20;
/// Raft messages queued for a peer's rafthttp pipeline. Same as etcd.
pub(crate) const PIPELINE_QUEUE_MESSAGES: usize = 64;
/// Bytes queued for a peer's rafthttp pipeline.
pub(crate) const PIPELINE_QUEUE_BYTES: usize = 16 << 20;
/// Concurrent requests of a peer's rafthttp pipeline. Same as etcd.
pub(crate) const PIPELINE_CONNECTIONS: usize = 4;
/// Entry bytes per append. Larger appends are split at entry boundaries.
pub(crate) const APPEND_BYTES: usize = RAFT_MESSAGE_BYTES_MAX as usize;
/// The output buffer of a raft stream to a peer is flushed at this size, before more messages are encoded.
pub(crate) const STREAM_WRITE_BYTES: usize = 256 << 10;
/// The buffer that a busy stream keeps. A write may end with a whole append, and a new buffer costs page faults.
pub(crate) const BUSY_OUTPUT_BYTES_MAX: usize = STREAM_WRITE_BYTES + APPEND_BYTES;
/// Entries of at least this size are sent from where raft keeps them. Shorter entries are cheaper to copy.
pub(crate) const STREAM_SHARED_BYTES_MIN: usize = 4 << 10;
/// The buffer for one read of a stream.
pub(crate) const STREAM_READ_BYTES: usize = 128 << 10;

/// Timeout for connecting to a peer.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Heartbeat interval on an idle stream, which keeps the peer's read from timing out.
pub(crate) const STREAM_HEARTBEAT: Duration = Duration::from_nanos(CONNECTION_IO_TIMEOUT.as_nanos() as u64 / 3);
/// A heartbeat may be this early, so that it needs no wakeup of its own.
pub(crate) const STREAM_TIMER_SLACK: Duration = Duration::from_millis(250);
/// A peer's connection reuses output buffers up to this size.
pub(crate) const SPARE_OUTPUT_BYTES_MAX: usize = 16 << 10;
/// Interval between probes of a peer. Same as etcd.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(4);
/// Read and write timeout of a snapshot transfer. Disks on either side can stall for seconds.
pub(crate) const SNAPSHOT_IO_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum size of a non-streaming response body on a raft endpoint.
pub(crate) const RAFT_RESPONSE_BYTES_MAX: u64 = 64 << 10;
/// Maximum response body of peer requests outside the raft endpoints. Must fit a lease with many keys.
pub(crate) const PEER_RESPONSE_BYTES_MAX: u64 = 64 << 20;
/// Concurrent peer requests per serve core, apart from those about leases.
pub(crate) const PEER_CLIENT_CONNECTIONS: usize = 16;
/// Maximum body of a lease request from a peer. Same as etcd.
pub const LEASE_REQUEST_BYTES_MAX: usize = 64 << 10;
/// Maximum body of a peer's request for a hash, which names one revision. Parsed JSON can take a hundred times its
/// size.
pub const HASH_REQUEST_BYTES_MAX: usize = 4 << 10;
/// How often the leader is checked while requests are forwarded, and the delay before their second attempt.
pub const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The longest delay between attempts to forward a request to the leader. Same as etcd.
pub const LEADER_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum size of the raft message that precedes a snapshot. Same as etcd.
pub(crate) const SNAPSHOT_MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Incoming peer connections served at once, excluding members' streams. A new connection evicts the oldest.
pub const SERVED_CONNECTIONS_MAX: usize = 256;
/// Maximum peers that are not known members, but whose URLs were learned from their requests.
pub(crate) const LEARNED_MAX: usize = 16;
/// Maximum URLs per member.
pub const URLS_MAX: usize = 16;
/// Peers whose last warning is remembered, to suppress repeats.
pub(crate) const WARNED_PEERS_MAX: usize = 64;

const _: () = assert!(STREAM_HEARTBEAT.as_nanos() * 2 < CONNECTION_IO_TIMEOUT.as_nanos());
const _: () = assert!(PROBE_INTERVAL.as_nanos() < CONNECTION_IO_TIMEOUT.as_nanos());
/// Largest message in a pipeline request, which anybody on the peer port can send, unless `--max-request-bytes` needs
/// more. Raft repeats a larger append until the member's stream is back.
pub(crate) const PIPELINE_MESSAGE_BYTES_MAX: usize = 64 << 20;
/// What a message may have beside its largest request.
pub(crate) const MESSAGE_OVERHEAD_BYTES: usize = 2 * APPEND_BYTES;
/// The partially received requests of all connections may be as large as this many messages, so that a few peers or
/// impostors cannot exhaust memory.
pub(crate) const BODIES_MESSAGES_MAX: usize = 2;
/// Peers with metrics of their own, over the lifetime of the process.
pub(crate) const COUNTED_PEERS_MAX: usize = 128;
