//! Distributed tracing: samples calls and emits their spans.
//!
//! As in etcd, a call is traced if its `traceparent` (W3C Trace Context) is sampled. Calls without one are sampled at a
//! configured rate per million. The decision is made when the call starts. Spans go to the exporter through a mailbox,
//! and are dropped if it is full.

use super::call_metrics::CallTimestamps;
use crate::limits::spans::{SPAN_STATE_BYTES_MAX, SPANS_PER_WAKEUP};
use crate::method::Method;
use ringd_reactor::mailbox::Sender;
use ringd_rpc::grpc::{Code, Metadata, Status};
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

/// The index of the only queue in a mailbox of spans.
const SPANS_LANE: usize = 0;

/// W3C trace flags: `sampled`, and the mask of `sampled` and `random`.
const SAMPLED: u8 = 1;
const KNOWN_FLAGS: u8 = 3;

/// The trace context of a sampled call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpanContext {
    /// The trace id.
    pub trace: [u8; 16],
    /// The parent span id; `None` for a root span.
    pub parent: Option<[u8; 8]>,
    /// The trace flags.
    pub flags: u8,
    /// The vendor-specific `tracestate`.
    pub state: String,
    /// The local address of the call's connection.
    pub address: Option<SocketAddr>,
}

/// The span of a completed call.
#[derive(Debug)]
pub struct Span {
    /// The trace and parent that the span belongs to.
    pub span_context: Box<SpanContext>,
    /// The gRPC method.
    pub method: Method,
    /// When the span started.
    pub began: SystemTime,
    /// When the span ended.
    pub ended: SystemTime,
    /// The gRPC status code.
    pub code: Code,
    /// The status message; empty on success.
    pub message: String,
}

/// Samples the calls of one serve core and sends their spans to the exporter.
pub struct Tracer {
    spans: Sender<Span, 1>,
    /// A trace is sampled if the 63 random bits of its id are below this threshold.
    threshold: u64,
    /// The number of spans queued since this core last woke the exporter.
    unannounced: usize,
}

impl Tracer {
    /// Creates a tracer that samples `sampling_rate` calls per million.
    pub fn new(spans: Sender<Span, 1>, sampling_rate: u32) -> Tracer {
        let threshold = (u128::from(sampling_rate) << 63) / 1_000_000;
        Tracer {
            spans,
            threshold: threshold as u64,
            unannounced: 0,
        }
    }

    /// Returns the trace context if a call with this metadata is sampled.
    pub(in crate::core) fn admit(&self, metadata: &Metadata<'_>) -> Option<Box<SpanContext>> {
        if let Some(parent) = metadata.get("traceparent").and_then(|text| parse_traceparent(&text)) {
            let is_sampled = parent.flags & SAMPLED != 0;
            return is_sampled.then(|| {
                let state = metadata.get("tracestate").unwrap_or_default();
                let state = std::str::from_utf8(&state).unwrap_or_default();
                let state = if state.len() <= SPAN_STATE_BYTES_MAX { state } else { "" };
                Box::new(SpanContext {
                    state: state.to_string(),
                    ..parent
                })
            });
        }
        // OpenTelemetry's `TraceIdRatioBased` rule, so that other samplers reach the same decision.
        let drawn: u64 = if self.threshold > 0 { rand::random() } else { u64::MAX };
        (drawn >> 1 < self.threshold).then(|| {
            let mut trace: [u8; 16] = rand::random();
            trace[8..].copy_from_slice(&drawn.to_be_bytes());
            Box::new(SpanContext {
                trace,
                flags: SAMPLED,
                ..SpanContext::default()
            })
        })
    }

    /// Emits the span of a call that completed `now`.
    pub(in crate::core) fn end_span(
        &mut self,
        span_context: Box<SpanContext>,
        method: Method,
        times: &CallTimestamps,
        now: Duration,
        error: Option<&Status>,
    ) {
        let ended = SystemTime::now();
        let took = now.saturating_sub(times.started);
        let span = Span {
            span_context,
            method,
            began: ended.checked_sub(took).unwrap_or(ended),
            ended,
            code: error.map_or(Code::Ok, |status| status.code),
            message: error.map(|status| status.message.to_string()).unwrap_or_default(),
        };
        self.queue(span);
    }

    /// Polling saves a system call for each span, but a burst could fill the mailbox between two polls.
    fn queue(&mut self, span: Span) {
        self.unannounced += usize::from(self.spans.push(SPANS_LANE, span).is_ok());
        if self.unannounced == SPANS_PER_WAKEUP {
            self.unannounced = 0;
            self.spans.ring();
        }
    }
}

/// Parses a `traceparent`: version, trace id, span id and flags, in hexadecimal. `None` if it is malformed.
fn parse_traceparent(text: &[u8]) -> Option<SpanContext> {
    let mut parts = text.split(|byte| *byte == b'-');
    let [version] = parse_hex(parts.next()?)?;
    let trace = parse_hex(parts.next()?)?;
    let parent = parse_hex(parts.next()?)?;
    let [flags] = parse_hex(parts.next()?)?;
    // Later versions of `traceparent` may append fields.
    let is_known = match version {
        0 => parts.next().is_none() && flags <= KNOWN_FLAGS,
        version => version != u8::MAX,
    };
    (is_known && trace != [0; 16] && parent != [0; 8]).then(|| SpanContext {
        trace,
        parent: Some(parent),
        flags: flags & KNOWN_FLAGS,
        ..SpanContext::default()
    })
}

fn parse_hex<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    if text.len() != 2 * N {
        return None;
    }
    let mut bytes = [0; N];
    for (byte, digits) in bytes.iter_mut().zip(text.chunks(2)) {
        *byte = digit(digits[0])? << 4 | digit(digits[1])?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::spans::SPANS_MAILBOX;
    use ringd_reactor::Doorbell;
    use ringd_reactor::mailbox::mailbox;
    use std::time::Instant;

    #[test]
    fn every_burst_wakes_the_exporter_long_before_the_mailbox_is_full() {
        const POLL_INTERVAL: Duration = Duration::from_secs(30);
        let exporter = Doorbell::new("spans").unwrap();
        let (sender, mut receiver) = mailbox([SPANS_MAILBOX], &exporter, &Doorbell::new("serve").unwrap());
        let mut tracer = Tracer::new(sender, 0);
        let span = || Span {
            span_context: Box::default(),
            method: Method::Put,
            began: SystemTime::UNIX_EPOCH,
            ended: SystemTime::UNIX_EPOCH,
            code: Code::Ok,
            message: String::new(),
        };
        for _ in 0..3 {
            let started = Instant::now();
            exporter.sleep_unless(Some(POLL_INTERVAL), || {
                (0..SPANS_MAILBOX / 4).for_each(|_| tracer.queue(span()));
                false
            });
            assert!(started.elapsed() < POLL_INTERVAL);
            assert_eq!(std::iter::from_fn(|| receiver.pop()).count(), SPANS_MAILBOX / 4);
        }
    }

    #[test]
    fn traceparent_is_parsed_like_opentelemetry() {
        let trace = "0af7651916cd43dd8448eb211c80319c";
        let span = "b7ad6b7169203331";
        let table = [
            (format!("00-{trace}-{span}-01"), Some(1)),
            (format!("00-{trace}-{span}-03"), Some(3)),
            (format!("00-{trace}-{span}-00"), Some(0)),
            (format!("01-{trace}-{span}-09-more"), Some(1)),
            (format!("00-{trace}-{span}-04"), None),
            (format!("00-{trace}-{span}-01-more"), None),
            (format!("ff-{trace}-{span}-01"), None),
            (format!("00-{}-{span}-01", trace.to_uppercase()), None),
            (format!("00-{}-{span}-01", "0".repeat(32)), None),
            (format!("00-{trace}-{}-01", "0".repeat(16)), None),
            (format!("00-{trace}-{span}"), None),
            ("é".to_string(), None),
            (String::new(), None),
        ];
        for (text, flags) in table {
            let found = parse_traceparent(text.as_bytes());
            assert_eq!(found.as_ref().map(|span_context| span_context.flags), flags, "{text}");
            if let Some(found) = found {
                assert_eq!((found.trace[0], found.trace[15]), (0x0a, 0x9c));
                assert_eq!(found.parent, Some(0xb7ad_6b71_6920_3331_u64.to_be_bytes()));
            }
        }
    }
}
