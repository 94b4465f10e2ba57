//! The bounds of keep-alives and TTL queries on their way to the leader. All are per serve core.

/// Unanswered keep-alives at which a stream is paused. An answer may take two round trips; with 80 ms each, this allows
/// 100 000 a second.
pub const STREAM_REQUESTS_MAX: usize = 16_384;
/// Unanswered requests, of 32 bytes each, at which the connections of all but light streams are paused. A paused stream
/// still delivers the rest of its HTTP/2 window.
pub(crate) const REQUESTS_MAX: usize = 65_536;
/// A stream with fewer unanswered keep-alives than this is light: `REQUESTS_MAX` does not pause it.
pub(crate) const LIGHT_STREAM_REQUESTS: usize = 16;

/// The most leases in a batch.
pub(crate) const BATCH_LEASES: usize = 1024;
/// The most leases in a batch that asks for their keys.
pub(crate) const BATCH_LEASES_WITH_KEYS: usize = 128;
/// Batches of one operation in flight, each on its own connection.
pub(crate) const BATCHES_MAX: usize = 32;

/// The most connections for one operation to a leader that lacks the endpoint for batches. An etcd follower has a
/// connection for each stream that waits.
pub(crate) const PIPELINES_MAX: usize = 512;
/// Requests that are pipelined on one connection to such a leader. ringd 0.3 runs a ReadIndex round for every request.
pub(crate) const PIPELINE_LEASES: usize = 32;
/// The connections over which one stream's burst is spread, unless they are full. Each may cost a TLS handshake.
pub(crate) const STREAM_PIPELINES: usize = 16;

const _: () = assert!(2 * size_of::<i64>() * BATCH_LEASES <= ringd_peers::limits::transport::LEASE_REQUEST_BYTES_MAX);
