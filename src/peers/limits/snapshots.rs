//! Limits of native snapshots.

use ringd_log_core::limits::SNAPSHOT_CATCHUP_TIME;
use std::time::Duration;

/// The most socket reads that a receiver collects for one disk write, even if they are short.
pub(crate) const RECEIVED_PARTS_MAX: usize = 1024;

/// How long a receiver holds an offer before it responds with its progress.
pub(crate) const OFFER_WAIT: Duration = Duration::from_millis(500);
/// Interval of the log lines about a transfer's progress.
pub(crate) const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(5);
/// How long a source waits for a checkpoint that is recent enough.
pub(crate) const CHECKPOINT_WAIT: Duration = Duration::from_secs(5);
/// Delay between attempts to reach a source or a receiver.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a receiver retries a source whose transfer has stopped.
pub(crate) const SOURCE_PATIENCE: Duration = Duration::from_secs(10);
/// How long a receiver waits for a silent sender when it could get a snapshot elsewhere.
pub(crate) const SENDER_SILENCE_MAX: Duration = Duration::from_secs(1);
/// How long an interrupted transfer can resume: the leader repeats its offer, and the source keeps its checkpoint.
pub(crate) const RESUME_TIME: Duration = Duration::from_secs(30);
/// How long a receiver keeps a partial snapshot that nobody offers again.
pub(crate) const PARTIAL_FILE_TIME: Duration = Duration::from_secs(60);

const _: () = assert!(SOURCE_PATIENCE.as_secs() < RESUME_TIME.as_secs());
const _: () = assert!(RESUME_TIME.as_secs() < PARTIAL_FILE_TIME.as_secs());
// Retained entries must outlast the interruption.
const _: () = assert!(RESUME_TIME.as_secs() < SNAPSHOT_CATCHUP_TIME.as_secs());
const _: () = assert!(CHECKPOINT_WAIT.as_secs() < super::transport::SNAPSHOT_IO_TIMEOUT.as_secs());
