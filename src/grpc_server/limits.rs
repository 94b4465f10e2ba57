//! The bounds of client connections.

use std::time::Duration;

/// A connection with this many bytes of partly received requests is uploading, and may have to wait for its turn.
pub(crate) const UPLOAD_BYTES_MIN: usize = 32 << 10;
/// The member's share for partly received requests, however large the budget is.
pub(crate) const UPLOADS_BYTES_MAX: usize = 128 << 20;
/// The first parts of waiting uploads, each about one socket read, may exceed that share by this much.
pub(crate) const DEFERRED_UPLOADS_BYTES_MAX: usize = 32 << 20;
/// The bytes over which the pace of a connection is measured. The threshold for a slow one is thus about 40 Mbit/s.
pub(crate) const UPLOAD_FAST_BYTES: usize = 512 << 10;
/// The bytes that connections have sent before they proved slow may exceed the share for partly received requests by
/// this much, but may at most double that share.
pub(crate) const UPLOAD_SLOW_STARTS_BYTES_MAX: usize = DEFERRED_UPLOADS_BYTES_MAX / 2;
/// A connection that blocks the next upload is closed if it sends nothing for this long in its turn.
pub(crate) const UPLOAD_SILENCE_MAX: Duration = Duration::from_secs(5);

/// A connection that holds no more than this part is *ordinary*: none of its calls and watches is refused for memory.
pub(crate) const ORDINARY_CONNECTION_PART: usize = 32;
/// Other connections get no more watches and endless calls while less than this part is free.
pub(crate) const ENDLESS_FREE_PART: usize = 4;
/// They get no other calls while less than this part is free. So a lock's waiters leave room for its unlock.
pub(crate) const CALLS_FREE_PART: usize = 5;
/// Once the share is exceeded, connections are closed until this part is free.
pub(crate) const CLOSING_FREE_PART: usize = 16;

/// The memory of an idle connection: its read task, its protocol state and its HPACK tables.
pub(crate) const CONNECTION_BYTES: usize = 6 << 10;
/// The memory of a TLS session with its buffers, or of its handshake.
pub(crate) const TLS_BYTES: usize = 24 << 10;
/// The memory of an in-process call, apart from its metadata.
pub(crate) const LOCAL_CALL_BYTES: usize = 1 << 10;

/// How long a shutdown waits for a stalled watcher that has no other call in flight.
pub const SHUTDOWN_SILENT_CLIENT: Duration = Duration::from_millis(500);

/// How often connection timeouts are checked.
pub const NET_TICK: Duration = Duration::from_millis(250);
/// Stalled watchers and other endless calls must in the long run leave this part (1/N) of the response memory free.
pub const NET_UNSTALLED_PART: usize = 4;
/// In-process gRPC calls that each serve core may have in flight on behalf of clients.
pub(crate) const NET_LOCAL_CALLS: usize = 2 * NET_LOCAL_STREAMS;
/// With this many in-process calls in flight, further endless ones are refused. Otherwise a lock's waiters could leave
/// no room for its unlock.
pub const NET_LOCAL_STREAMS: usize = 16_384;

/// TLS handshake timeout. Same as etcd.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
