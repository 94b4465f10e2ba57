//! Exports spans to a collector through the OpenTelemetry SDK (OTLP over gRPC).
//!
//! The SDK takes locks, so no serve core calls it. A relay moves the spans from the cores' mailboxes to the SDK, which
//! batches them, retries, logs its losses and reads the `OTEL_*` variables. The threads of the relay, the SDK and tokio
//! exist only while tracing is on.

use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_otlp::{SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{BatchSpanProcessor, SpanData, SpanProcessor};
use ringd_api::core::observers::spans::{Span, Tracer};
use ringd_api::limits::spans::{SPAN_MESSAGE_BYTES_MAX, SPANS_MAILBOX, SPANS_PER_WAKEUP};
use ringd_config::distributed_tracing::DistributedTracing;
use ringd_config::values::NetAddress;
use ringd_reactor::Doorbell;
use ringd_reactor::mailbox::{Receiver, mailbox};
use ringd_rpc::grpc::Code;
use std::sync::mpsc;
use std::time::Duration;
use std::vec::IntoIter;
use std::{io, iter, thread};

/// How often the relay drains the mailboxes, unless a burst wakes it earlier.
const SPANS_INTERVAL: Duration = Duration::from_millis(100);
/// How long the SDK waits for the last export.
const SPANS_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long shutdown waits for the relay, which a stuck serve core would keep running.
const SPANS_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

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

/// The threads that export spans. They exit after the serve cores, and the channel then closes.
pub(crate) struct TraceSpanExporter(Option<mpsc::Receiver<()>>);

impl TraceSpanExporter {
    /// Starts the threads if tracing is enabled, and returns one tracer per serve core.
    pub(super) fn start(
        tracing: Option<&DistributedTracing>,
        cores: &[Doorbell],
    ) -> io::Result<(TraceSpanExporter, IntoIter<Tracer>)> {
        let Some(tracing) = tracing else {
            return Ok((TraceSpanExporter(None), Vec::new().into_iter()));
        };
        let doorbell = Doorbell::new("spans")?;
        let mailboxes = cores.iter().map(|core| mailbox([SPANS_MAILBOX], &doorbell, core));
        let (senders, receivers): (Vec<_>, Vec<_>) = mailboxes.unzip();
        let rate = tracing.sampling_rate;
        let tracers: Vec<_> = senders.into_iter().map(|sender| Tracer::new(sender, rate)).collect();

        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().thread_name("spans-relay").build()?;
        let processor = {
            let _context = runtime.enter();
            processor(tracing)?
        };
        let relay = runtime.spawn_blocking(move || relay(receivers, &doorbell, &processor));
        let (running, exited) = mpsc::channel();
        // This thread drives the exporter's connection.
        thread::Builder::new().name("spans".to_string()).spawn(move || {
            let _running = running;
            runtime.block_on(relay)
        })?;
        Ok((TraceSpanExporter(Some(exited)), tracers.into_iter()))
    }

    /// Waits briefly for the last spans to be exported.
    pub(super) fn stop(self) {
        if let Some(exited) = self.0 {
            let _ = exited.recv_timeout(SPANS_SHUTDOWN_TIMEOUT);
        }
    }
}

fn endpoint(collector: &NetAddress) -> String {
    match collector {
        NetAddress::Unix(path) => format!("unix://{}", path.display()),
        NetAddress::Tcp { host, port } if host.is_empty() => format!("http://localhost:{port}"),
        NetAddress::Tcp { .. } => format!("http://{collector}"),
    }
}

fn processor(tracing: &DistributedTracing) -> io::Result<BatchSpanProcessor> {
    let endpoint = endpoint(&tracing.collector);
    let exporter = SpanExporter::builder().with_tonic().with_endpoint(endpoint).build();
    let mut processor = BatchSpanProcessor::builder(exporter.map_err(io::Error::other)?).build();
    // As in etcd, the flags override `OTEL_RESOURCE_ATTRIBUTES`.
    let flags = [
        ("service.name", &tracing.service),
        ("service.instance.id", &tracing.instance),
    ];
    let flags = flags.into_iter().filter(|(_, value)| !value.is_empty());
    let resource = Resource::builder_empty()
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(flags.map(|(key, value)| KeyValue::new(key, value.clone())));
    processor.set_resource(&resource.build());
    Ok(processor)
}

/// Passes the spans of the serve cores to the SDK, until the cores have exited.
fn relay(mut mailboxes: Vec<Receiver<Span, 1>>, doorbell: &Doorbell, processor: &BatchSpanProcessor) {
    let has_backlog = |mailbox: &Receiver<Span, 1>| mailbox.gauge().messages() >= SPANS_PER_WAKEUP;
    let mut is_last_pass = false;
    while !is_last_pass {
        doorbell.sleep_unless(Some(SPANS_INTERVAL), || mailboxes.iter().any(has_backlog));
        is_last_pass = mailboxes.iter().all(Receiver::is_closed);
        for mailbox in &mut mailboxes {
            // The bound keeps a busy serve core from starving the others.
            for span in iter::from_fn(|| mailbox.pop()).take(SPANS_MAILBOX) {
                processor.on_end(span_data(span));
            }
        }
    }
    let spans: u64 = mailboxes.iter().map(|mailbox| mailbox.gauge().refusals()).sum();
    if spans > 0 {
        tracing::warn!(spans, "dropped tracing spans that found a mailbox full");
    }
    // The SDK logs its own failures.
    let _ = processor.shutdown_with_timeout(SPANS_FLUSH_TIMEOUT);
}

/// Gives a span etcd's name and attributes.
fn span_data(span: Span) -> SpanData {
    let (service, method) = span.method.path();
    let name = format!("{service}/{method}");
    let context = *span.span_context;
    let mut attributes = vec![
        KeyValue::new("rpc.method", name.clone()),
        KeyValue::new("rpc.system.name", "grpc"),
        KeyValue::new("rpc.response.status_code", CODES[span.code as usize]),
    ];
    if let Some(address) = context.address {
        attributes.push(KeyValue::new("server.address", address.ip().to_string()));
        attributes.push(KeyValue::new("server.port", i64::from(address.port())));
    }
    let scope = InstrumentationScope::builder("ringd").with_version(env!("CARGO_PKG_VERSION"));
    SpanData {
        span_context: SpanContext::new(
            TraceId::from_bytes(context.trace),
            SpanId::from_bytes(rand::random()),
            TraceFlags::new(context.flags),
            false,
            context.state.parse().unwrap_or_default(),
        ),
        parent_span_id: context.parent.map_or(SpanId::INVALID, SpanId::from_bytes),
        parent_span_is_remote: context.parent.is_some(),
        span_kind: SpanKind::Server,
        name: name.into(),
        start_time: span.began,
        end_time: span.ended,
        attributes,
        dropped_attributes_count: 0,
        events: Default::default(),
        links: Default::default(),
        status: status(span.code, &span.message),
        instrumentation_scope: scope.build(),
    }
}

/// Only server faults are span errors; caller errors are not.
fn status(code: Code, message: &str) -> Status {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    match code {
        Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss => {
            Status::error(message[..message.floor_char_boundary(SPAN_MESSAGE_BYTES_MAX)].to_string())
        }
        _ => Status::Unset,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_api::method::Method;
    use std::time::UNIX_EPOCH;

    fn root_span(code: Code) -> SpanData {
        span_data(Span {
            span_context: Box::default(),
            method: Method::Put,
            began: UNIX_EPOCH + Duration::from_nanos(5),
            ended: UNIX_EPOCH + Duration::from_nanos(7),
            code,
            message: "é".repeat(SPAN_MESSAGE_BYTES_MAX),
        })
    }

    #[test]
    fn endpoint_is_a_url_with_a_host() {
        for (address, expected) in [(":1", "http://localhost:1"), ("[::1]:1", "http://[::1]:1")] {
            assert_eq!(endpoint(&NetAddress::from_address(address).unwrap()), expected);
        }
    }

    #[test]
    fn only_server_faults_are_errors_and_messages_are_truncated() {
        assert_eq!(root_span(Code::NotFound).status, Status::Unset);
        let truncated = "é".repeat(SPAN_MESSAGE_BYTES_MAX / 2);
        assert_eq!(root_span(Code::Internal).status, Status::error(truncated));
    }

    #[test]
    fn root_span_has_its_times_and_no_parent() {
        let span = root_span(Code::Ok);
        assert_eq!(span.start_time, UNIX_EPOCH + Duration::from_nanos(5));
        assert_eq!(span.end_time, UNIX_EPOCH + Duration::from_nanos(7));
        assert_eq!(span.parent_span_id, SpanId::INVALID);
        assert!(!span.parent_span_is_remote);
    }
}
