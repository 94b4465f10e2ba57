//! Spans, for distributed tracing: which calls have one, and what it says.
//!
//! As in etcd, a call has a span if its caller's has one, which `traceparent` tells (W3C Trace Context), and where the
//! caller has none, so many calls of a million. That is decided when the call begins. Spans leave through a mailbox
//! that nobody waits for: what finds no room is dropped.

use super::ApiCore;
use super::call_metrics::CallTimes;
use crate::api::method::Method;
use crate::grpc::{Code, Metadata, Status};
use crate::limits::spans::{SPAN_STATE_BYTES_MAX, SPANS_LANE};
use crate::reactor::mailbox::Sender;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

/// Flags that a caller may set: that it is sampled, and that its trace's id is random.
const SAMPLED: u8 = 1;
const KNOWN_FLAGS: u8 = 3;

/// A call that has a span.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpanContext {
    /// The trace.
    pub trace: [u8; 16],
    /// The caller's span; `None` where the trace begins.
    pub parent: Option<[u8; 8]>,
    /// The caller's flags.
    pub flags: u8,
    /// What others keep with the trace.
    pub state: String,
    /// Where the caller reached this member.
    pub address: Option<SocketAddr>,
}

/// What is told of a call that is over.
#[derive(Debug)]
pub struct Span {
    /// Its place among other spans.
    pub span_context: Box<SpanContext>,
    /// What was called.
    pub method: Method,
    /// From its beginning.
    pub began: SystemTime,
    /// To its end.
    pub ended: SystemTime,
    /// How it ended.
    pub code: Code,
    /// The words of an error.
    pub message: String,
}

/// Decides which calls of a core have spans, and sends those on.
pub struct Tracer {
    spans: Sender<Span, 1>,
    /// Below which the 63 random bits of a sampled trace lie.
    threshold: u64,
}

impl Tracer {
    /// Samples so many calls of a million.
    pub fn new(spans: Sender<Span, 1>, sampling_rate: u32) -> Tracer {
        let threshold = (u128::from(sampling_rate) << 63) / 1_000_000;
        Tracer {
            spans,
            threshold: threshold as u64,
        }
    }

    /// Whether a call with this metadata has a span.
    pub(super) fn admit(&self, metadata: &Metadata<'_>) -> Option<Box<SpanContext>> {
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
        // OpenTelemetry's rule, by which other samplers come to the same.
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
}

/// Reads a `traceparent`: version, trace, span and flags, in hexadecimal. What is none counts for nothing.
fn parse_traceparent(text: &[u8]) -> Option<SpanContext> {
    let mut parts = text.split(|byte| *byte == b'-');
    let [version] = parse_hex(parts.next()?)?;
    let (trace, parent) = (parse_hex(parts.next()?)?, parse_hex(parts.next()?)?);
    let [flags] = parse_hex(parts.next()?)?;
    // Later versions may say more.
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

impl ApiCore {
    /// Has calls traced from now on.
    pub fn trace(&mut self, tracer: Option<Tracer>) {
        self.tracer = tracer;
    }

    /// A call that has a span is over `now`.
    pub(super) fn end_span(
        &mut self,
        span_context: Box<SpanContext>,
        method: Method,
        times: &CallTimes,
        now: Duration,
        error: Option<&Status>,
    ) {
        let Some(tracer) = &mut self.tracer else { return };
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
        // Nobody is woken for it.
        let _ = tracer.spans.push(SPANS_LANE, span);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traceparent_is_parsed_like_opentelemetry() {
        let (trace, span) = ("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331");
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
