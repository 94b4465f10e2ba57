//! The bounds of startup, shutdown, and the threads and files of the process.

pub mod client;
pub mod tcp_gateway;

use ringd_flow::limits::PROPOSALS_PENDING_MAX;
use ringd_flow::limits::{CONNECTION_BYTES_MAX, WINDOW_SILENCE_BYTES_MAX};
use ringd_log_core::limits::snapshots::SNAPSHOT_WRITE_BYTES;
use ringd_reactor::huge_page::HUGE_PAGE_BYTES;
use ringd_rpc::limits::HTTP_CONNECTION_WINDOW;
use ringd_storage::limits::pages::PAGE_BYTES;
use ringd_storage::limits::{WAL_SLOW_BATCH_BYTES_MAX, WAL_SPARE_BUFFER_BYTES_MAX};
use std::time::Duration;

/// The largest response to a probe or to a request to join. It has room for the IDs of 10 000 removed members.
pub(crate) const PRESENCE_BYTES_MAX: u64 = 256 << 10;
/// The size at which the audit log's writer thread writes a batch of lines.
pub(crate) const AUDIT_BATCH_BYTES: usize = 64 << 10;

/// The log lines that may wait for one output. Further ones are dropped.
pub(crate) const LOG_QUEUE_LINES: usize = 4096;
/// The total size of the log lines that may wait for one output.
pub(crate) const LOG_QUEUE_BYTES: usize = 2 << 20;
/// The part of that size which only errors may use, so that the cause of an exit still finds room.
pub(crate) const LOG_QUEUE_ERROR_BYTES: usize = LOG_QUEUE_BYTES / 16;
/// How long an exit waits for the outputs to take the last log lines.
pub(crate) const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Incomplete writes of the whole member at which backpressure begins. The rest of `PROPOSALS_PENDING_MAX` is left for
/// other flows. With 8192, put throughput was the same.
pub const WRITES_IN_FLIGHT_MAX: usize = 3072;
const _: () = assert!(WRITES_IN_FLIGHT_MAX < PROPOSALS_PENDING_MAX / 2);

/// Interval of the server's progress messages during an import.
pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

const _: () = assert!(SNAPSHOT_WRITE_BYTES.is_multiple_of(PAGE_BYTES));

/// Maximum record decoder threads at startup. The single index writer cannot keep up with more.
pub(crate) const BOOT_DECODERS_MAX: usize = 4;
/// The longest pause of the checkpoint thread while it spreads a checkpoint.
pub(crate) const CHECKPOINT_PAUSE_MAX: Duration = Duration::from_millis(5);
/// The checkpoint thread yields for at most this long per job, which bounds the delay on a busy host.
pub(crate) const CHECKPOINT_YIELD_TIME_MAX: Duration = Duration::from_millis(250);

/// Capacity of the request queue from each serve core to the log core. Must be a power of two.
pub(crate) const REQUEST_MAILBOX: usize = 8192;
/// Capacity of the reply queue from the log core to each serve core. Must be a power of two.
pub(crate) const REPLY_MAILBOX: usize = 32_768;
/// Capacity of the queue that notifies a serve core of newly applied changes. One unread notification is enough.
pub(crate) const PUBLISHED_MAILBOX: usize = 2;
/// Capacity of the queue of progress hints to a serve core; more are dropped.
pub(crate) const PROGRESS_HINT_MAILBOX: usize = 256;
/// Capacity of the message queues between raft and the peer transport.
pub(crate) const PEER_MAILBOX: usize = 4096;
/// Timeout for fetching the member list from a peer at startup.
pub(crate) const MEMBER_LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of a peer's member list response, in bytes.
pub(crate) const MEMBER_LIST_BYTES_MAX: u64 = 4 << 20;
/// Requests that the log core dequeues from one sender per loop iteration.
pub(crate) const LOG_REQUESTS_PER_ITERATION: usize = 4096;
/// Maximum connections per serve core.
pub const CONNECTIONS_PER_CORE: usize = 50_000;
/// Time allowed at shutdown for connections to close gracefully.
pub(crate) const SHUTDOWN_CONNECTIONS: Duration = Duration::from_secs(5);
/// How often shutdown checks whether the leadership transfer has finished, and whether the connections have closed.
pub(crate) const SHUTDOWN_TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(2);

const _: () = assert!(REPLY_MAILBOX >= PROPOSALS_PENDING_MAX);

/// Corrupt files are kept only if the disk has as many free bytes as they take, and at least this many.
pub(crate) const KEPT_FILES_FREE_BYTES_MIN: u64 = 1 << 30;
/// The most corrupt files that are kept in a directory: a WAL with the default `--max-wals`.
pub(crate) const KEPT_FILES_MAX: usize = 5;

// These relate crates that do not know each other. The WAL keeps a huge page as the buffer of its next batch.
const _: () = assert!(HUGE_PAGE_BYTES <= WAL_SPARE_BUFFER_BYTES_MAX);
const _: () = assert!(WINDOW_SILENCE_BYTES_MAX == 2 * WAL_SLOW_BATCH_BYTES_MAX as u64);
const _: () = assert!(CONNECTION_BYTES_MAX == HTTP_CONNECTION_WINDOW as usize);
