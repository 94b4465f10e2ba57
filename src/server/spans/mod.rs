//! Exports spans to an OpenTelemetry collector (OTLP over gRPC), on a thread of its own so that no request blocks.
//!
//! The thread drains the serve cores' span queues once a second, and as soon as one has a backlog. While the collector
//! is slow or unreachable, spans that do not fit are dropped, and their number is logged periodically.

mod dropped;

use self::dropped::DroppedTraceSpanCounter;
use crate::unary_call::{CallError, CallTimeouts, UnaryClient};
use prost::Message;
use ringd_api::core::observers::spans::{Span, SpanContext, Tracer};
use ringd_api::limits::spans::{SPAN_MESSAGE_BYTES_MAX, SPANS_MAILBOX, SPANS_PER_WAKEUP, SPANS_REQUEST_BYTES};
use ringd_config::distributed_tracing::DistributedTracing;
use ringd_proto::otlp::{self, KeyValue, Value};
use ringd_reactor::Doorbell;
use ringd_reactor::mailbox::{Receiver, mailbox};
use ringd_rpc::grpc::Code;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::vec::IntoIter;

/// How often spans are exported, unless a burst wakes the exporter earlier.
const SPANS_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed request, whatever the backlog. It doubles with each failure in a row, up to the maximum.
const SPANS_RETRY_INTERVAL_MIN: Duration = Duration::from_millis(10);
const SPANS_RETRY_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The timeout for connecting to the collector.
const SPANS_DIAL: Duration = Duration::from_secs(2);
/// The timeout of an export request.
const SPANS_REQUEST: Duration = Duration::from_secs(10);
/// How long shutdown waits for the last export.
const SPANS_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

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
pub(crate) struct TraceSpanExporter(Option<(JoinHandle<()>, Arc<DroppedTraceSpanCounter>)>);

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
        let dropped = Arc::new(DroppedTraceSpanCounter::new(tracing.collector.clone(), gauges));
        let export = TraceExportLoop {
            collector: UnaryClient::new(tracing.collector.clone(), None, TIMEOUTS),
            tracing,
            spans,
            dropped: Arc::clone(&dropped),
        };
        let thread = thread::Builder::new().name("spans".to_string());
        let thread = thread.spawn(move || export.run(&doorbell, SPANS_INTERVAL))?;
        Ok((TraceSpanExporter(Some((thread, dropped))), tracers.into_iter()))
    }

    /// Waits briefly for the exporter thread to exit, and gives up the spans that it has not delivered by then.
    pub(super) fn stop(self) {
        let Some((thread, dropped)) = self.0 else { return };
        let until = Instant::now() + SPANS_SHUTDOWN_TIMEOUT;
        while !thread.is_finished() && Instant::now() < until {
            thread::sleep(SPANS_SHUTDOWN_TIMEOUT / 200);
        }
        dropped.log_at_exit(None);
    }
}

/// The state of the exporter thread.
struct TraceExportLoop {
    tracing: DistributedTracing,
    collector: UnaryClient<'static>,
    spans: Vec<Receiver<Span, 1>>,
    dropped: Arc<DroppedTraceSpanCounter>,
}

impl TraceExportLoop {
    fn run(mut self, doorbell: &Doorbell, interval: Duration) {
        let (mut pause, mut was_full) = (Duration::ZERO, false);
        loop {
            // A ring during a request is lost, and a full mailbox causes no further one.
            doorbell.sleep_unless(Some(interval), || {
                was_full || self.has_backlog() || self.cores_have_exited()
            });
            // Check for shutdown before sending, so that the last spans are flushed.
            let is_closing = self.cores_have_exited();
            let (spans, is_full) = self.take();
            was_full = is_full;
            let error = self.send(spans).err();
            if is_closing && (error.is_some() || !is_full) {
                return self.dropped.log_at_exit(error.as_ref());
            }
            self.dropped.log_if_due(error.as_ref());
            pause = match error {
                Some(_) => (2 * pause).clamp(SPANS_RETRY_INTERVAL_MIN, SPANS_RETRY_INTERVAL_MAX),
                None => Duration::ZERO,
            };
            self.pause(doorbell, pause);
        }
    }

    fn cores_have_exited(&self) -> bool {
        self.spans.iter().all(Receiver::is_closed)
    }

    fn has_backlog(&self) -> bool {
        self.spans
            .iter()
            .any(|spans| spans.gauge().messages() >= SPANS_PER_WAKEUP)
    }

    /// Waits before the next attempt. Only shutdown ends the wait early.
    fn pause(&self, doorbell: &Doorbell, duration: Duration) {
        let until = Instant::now() + duration;
        while !self.cores_have_exited()
            && let Some(remaining) = until.checked_duration_since(Instant::now())
        {
            doorbell.sleep_unless(Some(remaining), || self.cores_have_exited());
        }
    }

    /// Sends one request, whose spans are lost if it fails. Without spans, closes the connection.
    fn send(&mut self, spans: Vec<otlp::Span>) -> Result<(), CallError> {
        if spans.is_empty() {
            self.collector.disconnect();
            return Ok(());
        }
        let (count, request) = (spans.len() as u64, request(&self.tracing, spans));
        self.dropped.record_sent(count);
        let response: otlp::ExportTraceServiceResponse = self.collector.call(None, otlp::EXPORT, &request)?;
        let rejected = response.partial_success.map_or(0, |partial| partial.rejected_spans);
        let delivered = count.saturating_sub(rejected.try_into().unwrap_or(0));
        self.dropped.record_delivered(delivered);
        Ok(())
    }

    /// Takes the spans of one request from each mailbox in turn, so that a busy serve core starves no other.
    /// Also returns whether they fill it.
    fn take(&mut self) -> (Vec<otlp::Span>, bool) {
        let (mut taken, mut bytes, mut has_more) = (Vec::new(), 0, true);
        while std::mem::take(&mut has_more) {
            for span in self.spans.iter_mut().filter_map(Receiver::pop).map(encoded) {
                has_more = true;
                bytes += span.encoded_len();
                taken.push(span);
                if bytes >= SPANS_REQUEST_BYTES {
                    // The next request starts at another mailbox, in case this one had no room for all.
                    self.spans.rotate_left(1);
                    return (taken, true);
                }
            }
        }
        (taken, false)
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
    use ringd_api::limits::spans::SPAN_STATE_BYTES_MAX;
    use ringd_api::method::Method;
    use ringd_config::values::NetAddress;
    use ringd_reactor::mailbox::Sender;
    use std::net::TcpListener;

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

    /// An exporter to a local port, with `count` spans of the largest size in the mailbox of each of `cores`.
    fn exporter(port: u16, doorbell: &Doorbell, cores: usize, count: usize) -> (TraceExportLoop, Vec<Sender<Span, 1>>) {
        let mailboxes = (0..cores).map(|_| mailbox([SPANS_MAILBOX], doorbell, &Doorbell::new("serve").unwrap()));
        let (mut senders, spans): (Vec<_>, Vec<_>) = mailboxes.unzip();
        for position in 0..cores * count {
            let mut span = span(Code::Internal, None);
            span.span_context.state = "s".repeat(SPAN_STATE_BYTES_MAX);
            assert!(senders[position % cores].push(0, span).is_ok());
        }
        let host = "127.0.0.1".to_string();
        let collector = NetAddress::Tcp { host, port };
        let export = TraceExportLoop {
            collector: UnaryClient::new(collector.clone(), None, TIMEOUTS),
            dropped: Arc::new(DroppedTraceSpanCounter::new(collector.clone(), Vec::new())),
            tracing: DistributedTracing {
                collector,
                service: "etcd".to_string(),
                instance: String::new(),
                sampling_rate: 0,
            },
            spans,
        };
        (export, senders)
    }

    #[test]
    fn backlog_is_sent_without_a_ring_but_not_directly_after_a_failure() {
        const POLL_INTERVAL: Duration = Duration::from_secs(30);
        for (cores, count) in [(1, SPANS_MAILBOX), (16, SPANS_PER_WAKEUP)] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let doorbell = Doorbell::new("spans").unwrap();
            let (export, senders) = exporter(listener.local_addr().unwrap().port(), &doorbell, cores, count);
            let started = Instant::now();
            let exporter = thread::spawn(move || export.run(&doorbell, POLL_INTERVAL));
            // Each request fails, because its connection is closed at once.
            (0..5).for_each(|_| drop(listener.accept().unwrap()));
            assert!(((1 + 2 + 4 + 8) * SPANS_RETRY_INTERVAL_MIN..POLL_INTERVAL).contains(&started.elapsed()));
            drop((listener, senders));
            exporter.join().unwrap();
        }
    }

    #[test]
    fn request_size_does_not_grow_with_the_number_of_cores() {
        let (mut export, _senders) = exporter(0, &Doorbell::new("spans").unwrap(), 64, 2);
        let (spans, is_full) = export.take();
        assert!(is_full && request(&export.tracing, spans).encoded_len() < 60 << 10);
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
