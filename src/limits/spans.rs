//! Limits for exporting distributed tracing spans.

use std::time::Duration;

/// Tracing spans queued per serve core, and the interval at which they are exported.
pub const SPANS_MAILBOX: usize = 2048;
pub const SPANS_LANE: usize = 0;
pub const SPANS_INTERVAL: Duration = Duration::from_secs(1);
/// Dial and request timeouts for the collector, and how long shutdown waits for the last export.
pub const SPANS_DIAL: Duration = Duration::from_secs(2);
pub const SPANS_REQUEST: Duration = Duration::from_secs(10);
pub const SPANS_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum interval between warnings about dropped spans.
pub const SPANS_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Size at which an export request is full, and the sizes to which a span's trace state and error message are limited.
pub const SPANS_REQUEST_BYTES: usize = 48 << 10;
pub const SPAN_STATE_BYTES_MAX: usize = 512;
pub const SPAN_MESSAGE_BYTES_MAX: usize = 1024;

// A span export request that has reached its target size must still fit one maximal span and the service names.
const _: () = assert!(
    SPANS_REQUEST_BYTES + SPAN_STATE_BYTES_MAX + SPAN_MESSAGE_BYTES_MAX + 1024 < super::client::UNARY_REQUEST_BYTES_MAX
);
