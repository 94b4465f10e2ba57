//! Exports spans to an OpenTelemetry collector (OTLP over gRPC), on a thread of its own so that no request blocks.
//!
//! The thread drains the serve cores' span queues once a second. While the collector is slow or unreachable, spans that
//! do not fit are dropped, and their number is logged periodically.

use crate::api::core::observers::spans::{Span, SpanContext, Tracer};
use crate::limits::spans::{SPAN_MESSAGE_BYTES_MAX, SPANS_MAILBOX, SPANS_REQUEST_BYTES};
use crate::server::unary_call::{CallError, CallTimeouts, call};
use prost::Message;
use ringd_config::distributed_tracing::DistributedTracing;
use ringd_proto::otlp::{self, KeyValue, Value};
use ringd_rpc::grpc::Code;
use ringd_runtime::reactor::Doorbell;
use ringd_runtime::reactor::mailbox::{MailboxStatsProbe, Receiver, mailbox};
use std::io;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::vec::IntoIter;

/// How often spans are exported, unless a burst wakes the exporter earlier.
const SPANS_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for connecting to the collector.
const SPANS_DIAL: Duration = Duration::from_secs(2);
/// The timeout of an export request.
const SPANS_REQUEST: Duration = Duration::from_secs(10);
/// How long shutdown waits for the last export.
const SPANS_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum interval between warnings about dropped spans.
const SPANS_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// gRPC's codes as OpenTelemetry spells them, by number.
const CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

const TIMEOUTS: CallTimeouts = CallTimeouts {
    dial: SPANS_DIAL,
    request: SPANS_REQUEST,
};

/// The span exporter thread. It exits after the serve cores, once it has sent their last tracing spans.
pub(crate) struct TraceSpanExporter(Option<JoinHandle<()>>);

impl TraceSpanExporter {
    /// Starts the exporter thread if tracing is enabled, and returns one tracer per serve core.
    pub(super) fn start(
        tracing: Option<&DistributedTracing>,
        cores: &[Doorbell],
    ) -> io::Result<(TraceSpanExporter, IntoIter<Tracer>)> {
        let Some(tracing) = tracing.cloned() else {
            return Ok((TraceSpanExporter(None), Vec::new().into_iter()));
        };
        let doorbell = Doorbell::new("spans")?;
        let mailboxes = cores.iter().map(|core| mailbox([SPANS_MAILBOX], &doorbell, core));
        let (senders, spans): (Vec<_>, Vec<_>) = mailboxes.unzip();
        let gauges = senders.iter().map(|sender| sender.gauge()).collect();
        let rate = tracing.sampling_rate;
        let tracers: Vec<_> = senders.into_iter().map(|sender| Tracer::new(sender, rate)).collect();
        let export = TraceExportLoop {
            tracing,
            spans,
            dropped: DroppedTraceSpanCounter::new(gauges),
        };
        let thread = thread::Builder::new().name("spans".to_string());
        let thread = thread.spawn(move || export.run(&doorbell))?;
        Ok((TraceSpanExporter(Some(thread)), tracers.into_iter()))
    }

    /// Waits briefly for the exporter thread to exit.
    pub(super) fn stop(self) {
        let until = Instant::now() + SPANS_SHUTDOWN_TIMEOUT;
        while self.0.as_ref().is_some_and(|thread| !thread.is_finished()) && Instant::now() < until {
            thread::sleep(SPANS_SHUTDOWN_TIMEOUT / 200);
        }
    }
}

/// The state of the exporter thread.
struct TraceExportLoop {
    tracing: DistributedTracing,
    spans: Vec<Receiver<Span, 1>>,
    dropped: DroppedTraceSpanCounter,
}

impl TraceExportLoop {
    fn run(mut self, doorbell: &Doorbell) {
        let mut is_last = false;
        while !is_last {
            doorbell.sleep_unless(Some(SPANS_INTERVAL), || self.cores_have_exited());
            // Check for shutdown before sending, so that the last spans are flushed.
            is_last = self.cores_have_exited();
            let sent = self.send();
            self.dropped.log(&self.tracing, sent.err());
        }
    }

    fn cores_have_exited(&self) -> bool {
        self.spans.iter().all(Receiver::is_closed)
    }

    /// Sends all queued spans in batches. Stops at the first failure and leaves the rest queued.
    fn send(&mut self) -> Result<(), CallError> {
        loop {
            let (spans, is_full) = self.take();
            if spans.is_empty() {
                return Ok(());
            }
            let count = spans.len() as u64;
            let request = request(&self.tracing, spans);
            let response = call::<otlp::ExportTraceServiceResponse>(
                &self.tracing.collector,
                None,
                None,
                otlp::EXPORT,
                &request,
                TIMEOUTS,
            );
            if let Err(error) = response {
                self.dropped.failed += count;
                return Err(error);
            }
            // Each request opens a connection, so the spans that arrived meanwhile wait until more have gathered.
            if !is_full {
                return Ok(());
            }
        }
    }

    /// Takes the spans of one request. Also returns whether they fill it.
    fn take(&mut self) -> (Vec<otlp::Span>, bool) {
        let (mut taken, mut bytes) = (Vec::new(), 0);
        for spans in &mut self.spans {
            while bytes < SPANS_REQUEST_BYTES
                && let Some(span) = spans.pop()
            {
                let span = encoded(span);
                bytes += span.encoded_len();
                taken.push(span);
            }
        }
        (taken, bytes >= SPANS_REQUEST_BYTES)
    }
}

/// Counts dropped spans.
struct DroppedTraceSpanCounter {
    /// The statistics of each thread's span queue, which count overflows.
    gauges: Vec<MailboxStatsProbe>,
    /// The number of spans lost in failed export requests.
    failed: u64,
    /// The number of dropped spans logged so far, and when it was last logged.
    logged: u64,
    logged_at: Option<Instant>,
}

impl DroppedTraceSpanCounter {
    fn new(gauges: Vec<MailboxStatsProbe>) -> DroppedTraceSpanCounter {
        DroppedTraceSpanCounter {
            gauges,
            failed: 0,
            logged: 0,
            logged_at: None,
        }
    }

    /// Logs the number of newly dropped tracing spans, subject to a rate limit.
    fn log(&mut self, tracing: &DistributedTracing, error: Option<CallError>) {
        let lost = self.failed + self.gauges.iter().map(MailboxStatsProbe::refusals).sum::<u64>();
        let is_due = self.logged_at.is_none_or(|at| at.elapsed() >= SPANS_WARNING_INTERVAL);
        if lost == self.logged || !is_due {
            return;
        }
        let (collector, spans) = (&tracing.collector, lost - self.logged);
        let error = error.map(|error| error.to_string());
        tracing::warn!(%collector, spans, error, "dropped tracing spans: the collector is unreachable or too slow");
        (self.logged, self.logged_at) = (lost, Some(Instant::now()));
    }
}

fn request(tracing: &DistributedTracing, spans: Vec<otlp::Span>) -> otlp::ExportTraceServiceRequest {
    let attributes = [
        ("service.name", &tracing.service),
        ("service.instance.id", &tracing.instance),
    ];
    let attributes = attributes.into_iter().filter(|(_, value)| !value.is_empty());
    let attributes = attributes.map(|(key, value)| KeyValue::new(key, Value::Text(value.clone())));
    let scope = otlp::InstrumentationScope {
        name: env!("CARGO_PKG_NAME").to_string(),
        version: env!("CARGO_PKG_VERSION").to_string(),
    };
    let scope_spans = otlp::ScopeSpans {
        scope: Some(scope),
        spans,
    };
    let resource = otlp::Resource {
        attributes: attributes.collect(),
    };
    otlp::ExportTraceServiceRequest {
        resource_spans: vec![otlp::ResourceSpans {
            resource: Some(resource),
            scope_spans: vec![scope_spans],
        }],
    }
}

/// Converts a tracing span to OTLP, with etcd's span names and attributes.
fn encoded(span: Span) -> otlp::Span {
    let (service, method) = span.method.path();
    let name = format!("{service}/{method}");
    let text = |key, value: &str| KeyValue::new(key, Value::Text(value.to_string()));
    let mut attributes = vec![text("rpc.method", &name), text("rpc.system.name", "grpc")];
    let SpanContext {
        trace,
        parent,
        flags,
        state,
        address,
    } = *span.span_context;
    if let Some(address) = address {
        attributes.push(text("server.address", &address.ip().to_string()));
        attributes.push(KeyValue::new("server.port", Value::Integer(address.port().into())));
    }
    attributes.push(text("rpc.response.status_code", CODES[span.code as usize]));
    let is_remote = if parent.is_some() { otlp::FLAG_IS_REMOTE } else { 0 };
    otlp::Span {
        trace_id: trace.to_vec(),
        span_id: rand::random::<[u8; 8]>().to_vec(),
        trace_state: state,
        parent_span_id: parent.map(Vec::from).unwrap_or_default(),
        name,
        kind: otlp::KIND_SERVER,
        start_time_unix_nano: nanoseconds(span.began),
        end_time_unix_nano: nanoseconds(span.ended),
        attributes,
        status: Some(status(span.code, &span.message)),
        flags: u32::from(flags) | otlp::FLAG_KNOWS_REMOTE | is_remote,
    }
}

fn nanoseconds(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// Only server faults are span errors; caller errors are not.
fn status(code: Code, message: &str) -> otlp::Status {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    match code {
        Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss => otlp::Status {
            message: message[..message.floor_char_boundary(SPAN_MESSAGE_BYTES_MAX)].to_string(),
            code: otlp::CODE_ERROR,
        },
        _ => otlp::Status::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::method::Method;

    fn span(code: Code, parent: Option<[u8; 8]>) -> Span {
        let span_context = SpanContext {
            trace: [1; 16],
            parent,
            flags: 1,
            state: "a=b".to_string(),
            address: Some(([127, 0, 0, 1], 2379).into()),
        };
        Span {
            span_context: Box::new(span_context),
            method: Method::Put,
            began: UNIX_EPOCH + std::time::Duration::from_nanos(5),
            ended: UNIX_EPOCH + std::time::Duration::from_nanos(7),
            code,
            message: "é".repeat(SPAN_MESSAGE_BYTES_MAX),
        }
    }

    /// The expected bytes use the field numbers of OpenTelemetry's proto files.
    #[test]
    fn span_encoding_matches_otlp() {
        let mut span = encoded(span(Code::Ok, Some([2; 8])));
        span.span_id = vec![3; 8];
        span.attributes.truncate(1);
        let bytes = span.encode_to_vec();
        let attribute = [&b"\x0a\x0arpc.method\x12\x15\x0a\x13"[..], b"etcdserverpb.KV/Put"].concat();
        let expected = [
            &[0x0a, 16][..],
            &[1; 16],
            &[0x12, 8],
            &[3; 8],
            b"\x1a\x03a=b",
            &[0x22, 8],
            &[2; 8],
            b"\x2a\x13etcdserverpb.KV/Put",
            &[0x30, 2],
            &[0x39, 5, 0, 0, 0, 0, 0, 0, 0],
            &[0x41, 7, 0, 0, 0, 0, 0, 0, 0],
            &[0x4a, attribute.len() as u8],
            &attribute,
            &[0x7a, 0],
            &[0x85, 0x01, 0x01, 0x03, 0, 0],
        ];
        assert_eq!(bytes, expected.concat());
    }

    #[test]
    fn only_server_faults_are_errors_and_messages_are_truncated() {
        assert_eq!(
            encoded(span(Code::NotFound, None)).status,
            Some(otlp::Status::default())
        );
        let failed = encoded(span(Code::Internal, None));
        let status = failed.status.unwrap();
        assert_eq!((status.code, status.message.len()), (2, SPAN_MESSAGE_BYTES_MAX));
        assert_eq!((failed.flags, failed.parent_span_id.len()), (0x101, 0));
    }
}
