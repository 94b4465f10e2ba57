//! Distributed tracing: which calls have spans, their content compared with etcd's, the `OTEL_*` variables, and
//! collectors that fail.

mod collector;

use std::collections::BTreeSet;

use opentelemetry_proto::tonic::{
    common::v1::{KeyValue, any_value::Value},
    trace::v1::Span,
};
use prost::Message;
use ringd_proto::etcdserverpb as pb;

use self::collector::MockTraceCollector;
use support::{
    etcd,
    grpc::Channel,
    server::{Program, Server, thread_directory},
    wait,
};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const PARENT: &str = "b7ad6b7169203331";

/// Shortens the SDK's five seconds between exports.
const EXPORT_SOON: (&str, &str) = ("OTEL_BSP_SCHEDULE_DELAY", "100");

fn start(program: Program, collector: &str, sampling_rate: u32, variables: &[(&str, &str)]) -> Server {
    let flags = [
        "--enable-distributed-tracing".to_string(),
        format!("--distributed-tracing-address={collector}"),
        "--distributed-tracing-service-name=store".to_string(),
        "--distributed-tracing-instance-id=one".to_string(),
        format!("--distributed-tracing-sampling-rate={sampling_rate}"),
    ];
    let mut server = Server::prepare(program, &flags.each_ref().map(String::as_str));
    let mut command = server.command(program);
    command.envs(variables.iter().copied());
    server.spawn_command(command).expect("a process");
    server.wait_until_healthy().expect("a healthy server");
    server
}

async fn put(channel: &Channel, metadata: &[(&str, &str)]) {
    let request = etcd::put("key", "value").encode_to_vec();
    let response = channel.unary(etcd::PUT, request.into(), metadata).await;
    response.message::<pb::PutResponse>().expect("a put");
}

fn put_many(server: &Server, calls: usize) {
    server.with_channel(async |channel| {
        for _ in 0..calls {
            put(&channel, &[]).await;
        }
    });
}

/// The spans of gRPC calls, without etcd's internal child spans.
fn spans(collector: &MockTraceCollector) -> Vec<Span> {
    let scopes = collector.received().into_iter().flat_map(|spans| spans.scope_spans);
    let of_calls = scopes.filter(|spans| {
        let scope = spans.scope.as_ref().expect("a scope");
        scope.name == "ringd" || scope.name.ends_with("/otelgrpc")
    });
    of_calls.flat_map(|spans| spans.spans).collect()
}

fn format_attribute(attribute: KeyValue) -> String {
    let value = match attribute.value.and_then(|value| value.value) {
        Some(Value::StringValue(text)) => text,
        Some(Value::IntValue(number)) => number.to_string(),
        other => format!("{other:?}"),
    };
    format!("{}={value}", attribute.key)
}

/// The sorted spans of calls with and without a sampled parent, without times and the server's port; and the resource
/// attributes.
fn exported_by(program: Program, variables: &[(&str, &str)]) -> (Vec<(Span, Vec<String>)>, BTreeSet<String>) {
    let collector = MockTraceCollector::start();
    let mut server = start(program, &collector.address(), 0, variables);
    server.with_channel(async |channel| {
        let (sampled, unsampled) = (format!("00-{TRACE}-{PARENT}-01"), format!("00-{TRACE}-{PARENT}-00"));
        put(&channel, &[]).await;
        put(&channel, &[("traceparent", &unsampled)]).await;
        put(&channel, &[("traceparent", "nonsense")]).await;
        let sampled = [("traceparent", &*sampled), ("tracestate", "vendor=1")];
        put(&channel, &sampled).await;
        let future = pb::CompactionRequest {
            revision: 1 << 40,
            ..Default::default()
        };
        let refused = channel
            .unary(etcd::COMPACT, future.encode_to_vec().into(), &sampled)
            .await;
        assert_ne!(refused.status.code, 0);
    });
    let port = format!("server.port={}", server.address().rsplit_once(':').expect("a port").1);
    server.stop();
    let mut found = Vec::new();
    for mut span in spans(&collector) {
        assert!(span.start_time_unix_nano <= span.end_time_unix_nano && span.span_id.len() == 8);
        (span.start_time_unix_nano, span.end_time_unix_nano) = (0, 0);
        span.span_id.clear();
        let mut attributes: Vec<_> = span.attributes.drain(..).map(format_attribute).collect();
        attributes.sort();
        let own = attributes.iter().position(|attribute| *attribute == port);
        attributes.remove(own.expect("the server's port"));
        found.push((span, attributes));
    }
    found.sort_by(|(left, _), (right, _)| left.name.cmp(&right.name));
    let resources = collector.received().into_iter().filter_map(|spans| spans.resource);
    (
        found,
        resources
            .flat_map(|resource| resource.attributes)
            .map(format_attribute)
            .collect(),
    )
}

#[test]
fn spans_match_etcd() {
    let ours = exported_by(Program::Ringd, &[]);
    let names: Vec<_> = ours.0.iter().map(|(span, _)| span.name.as_str()).collect();
    assert_eq!(names, ["etcdserverpb.KV/Compact", "etcdserverpb.KV/Put"]);
    assert_eq!(ours, exported_by(Program::Reference, &[]));
}

#[test]
fn resource_attributes_come_from_the_variable_unless_a_flag_sets_them() {
    let variables = [("OTEL_RESOURCE_ATTRIBUTES", "region=north,service.name=other")];
    let (_, attributes) = exported_by(Program::Ringd, &variables);
    let expected = ["region=north", "service.instance.id=one", "service.name=store"];
    assert_eq!(Vec::from_iter(&attributes), expected);
    assert_eq!(attributes, exported_by(Program::Reference, &variables).1);
}

#[test]
fn exports_have_the_headers_of_the_variable() {
    let collector = MockTraceCollector::start();
    let variables = [
        ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20word,tenant=a"),
        EXPORT_SOON,
    ];
    let server = start(Program::Ringd, &collector.address(), 1_000_000, &variables);
    put_many(&server, 20);
    wait::until("all spans arrive", || spans(&collector).len() == 20);
    for headers in collector.headers() {
        assert_eq!(headers["authorization"], "Bearer word");
        assert_eq!(headers["tenant"], "a");
    }
}

#[test]
fn all_spans_arrive_after_one_unavailable() {
    let collector = MockTraceCollector::unavailable_once();
    let server = start(Program::Ringd, &collector.address(), 1_000_000, &[EXPORT_SOON]);
    put_many(&server, 20);
    wait::until("all spans arrive", || spans(&collector).len() == 20);
    assert_eq!(collector.headers().len(), collector.received().len() + 1);
}

#[test]
fn collector_address_may_be_a_unix_socket() {
    let directory = support::TestDirectory::create().expect("a directory");
    let socket = directory.path().join("collector");
    let collector = MockTraceCollector::unreachable();
    collector.listen_at(&socket);
    let address = format!("unix://{}", socket.display());
    let server = start(Program::Ringd, &address, 1_000_000, &[EXPORT_SOON]);
    put_many(&server, 1);
    wait::until("the span arrives", || spans(&collector).len() == 1);
}

/// Makes the calls first without a collector and then with one.
#[test]
fn unreachable_collector_only_drops_spans() {
    const CALLS: usize = 500;
    let collector = MockTraceCollector::unreachable();
    let server = start(Program::Ringd, &collector.address(), 1_000_000, &[EXPORT_SOON]);
    put_many(&server, CALLS);
    wait::until("the loss is logged", || server.log().contains("ExportError"));
    collector.listen();
    put_many(&server, CALLS);
    let spans = wait::until("all spans arrive", || {
        Some(spans(&collector)).filter(|spans| spans.len() >= CALLS)
    });
    let traces: BTreeSet<_> = spans.iter().map(|span| &span.trace_id).collect();
    assert_eq!(traces.len(), spans.len());
    assert!(
        spans
            .iter()
            .all(|span| span.parent_span_id.is_empty() && span.flags == 0x101)
    );
}

/// The calls have more spans than fit into the SDK's queue, and its request outlasts the test.
#[test]
fn hung_collector_blocks_neither_calls_nor_shutdown() {
    let collector = MockTraceCollector::hung();
    let variables = [("OTEL_EXPORTER_OTLP_TIMEOUT", "3600000")];
    let mut server = start(Program::Ringd, &collector.address(), 1_000_000, &variables);
    put_many(&server, 3000);
    assert!(server.stop().success());
    assert!(server.log().contains("SpansDropped"), "{}", server.log());
}

#[test]
fn threads_exist_only_while_tracing_is_on() {
    let collector = MockTraceCollector::start();
    let traced = start(Program::Ringd, &collector.address(), 0, &[]);
    let untraced = Server::start(Program::Ringd, &[]);
    // The kernel truncates the name of the SDK's thread.
    for name in ["spans", "spans-relay", "OpenTelemetry.T"] {
        wait::until(name, || thread_directory(traced.process_id(), name));
        assert_eq!(thread_directory(untraced.process_id(), name), None);
    }
}
