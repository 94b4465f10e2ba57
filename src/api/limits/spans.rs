//! Limits for exporting distributed tracing spans.

/// Tracing spans per serve core that may wait to be exported.
pub const SPANS_MAILBOX: usize = 2048;
/// A serve core wakes the exporter before its next poll whenever it has queued this many spans.
pub const SPANS_PER_WAKEUP: usize = SPANS_MAILBOX / 8;
/// The maximum length of a span's trace state.
pub const SPAN_STATE_BYTES_MAX: usize = 512;
/// The maximum length of a span's error message.
pub const SPAN_MESSAGE_BYTES_MAX: usize = 1024;
