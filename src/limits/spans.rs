//! Distributed tracing: spans on their way to a collector.

use super::client::UNARY_REQUEST_BYTES_MAX;
use std::time::Duration;

/// Spans of a core that wait to be sent, and how often they are.
pub const SPANS_MAILBOX: usize = 2048;
pub const SPANS_LANE: usize = 0;
pub const SPANS_INTERVAL: Duration = Duration::from_secs(1);
/// How long a collector may take to be connected and to answer, and how long the end of the process waits for both.
pub const SPANS_DIAL: Duration = Duration::from_secs(2);
pub const SPANS_REQUEST: Duration = Duration::from_secs(10);
pub const SPANS_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two log lines about spans that were dropped.
pub const SPANS_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Spans are put into a request until they have so many bytes; of one's state, and of its error, so many are taken.
pub const SPANS_REQUEST_BYTES: usize = 48 << 10;
pub const SPAN_STATE_BYTES_MAX: usize = 512;
pub const SPAN_MESSAGE_BYTES_MAX: usize = 1024;

// The last span of a request may be as long as one can be; the service's names are to fit as well.
const _: () =
    assert!(SPANS_REQUEST_BYTES + SPAN_STATE_BYTES_MAX + SPAN_MESSAGE_BYTES_MAX + 1024 < UNARY_REQUEST_BYTES_MAX);
