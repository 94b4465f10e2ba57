//! Distributed tracing: which calls have spans, their content compared with etcd's, and an unreachable collector.

mod collector;

use std::collections::BTreeSet;

use prost::Message;
use ringd_proto::etcdserverpb as pb;
use ringd_proto::otlp::{KeyValue, Span, Value};

use self::collector::MockTraceCollector;
use support::{
    etcd,
    grpc::Channel,
    server::{Program, Server},
    wait,
};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const PARENT: &str = "b7ad6b7169203331";

fn start(program: Program, collector: &MockTraceCollector, sampling_rate: u32) -> Server {
    let flags = [
        "--enable-distributed-tracing".to_string(),
        format!("--distributed-tracing-address={}", collector.address()),
        "--distributed-tracing-service-name=store".to_string(),
        "--distributed-tracing-instance-id=one".to_string(),
        format!("--distributed-tracing-sampling-rate={sampling_rate}"),
    ];
    Server::start(program, &flags.each_ref().map(String::as_str))
}

async fn put(channel: &Channel, metadata: &[(&str, &str)]) {
    let request = etcd::put("key", "value").encode_to_vec();
    let response = channel.unary(etcd::PUT, request.into(), metadata).await;
    response.message::<pb::PutResponse>().expect("a put");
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
        Some(Value::Text(text)) => text,
        Some(Value::Integer(number)) => number.to_string(),
        None => String::new(),
    };
    format!("{}={value}", attribute.key)
}

/// The sorted spans of calls with and without a sampled parent, without times and the server's port; and the resource
/// attributes.
fn exported_by(program: Program) -> (Vec<(Span, Vec<String>)>, BTreeSet<String>) {
    let collector = MockTraceCollector::start();
    let mut server = start(program, &collector, 0);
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
    let ours = exported_by(Program::Ringd);
    let names: Vec<_> = ours.0.iter().map(|(span, _)| span.name.as_str()).collect();
    assert_eq!(names, ["etcdserverpb.KV/Compact", "etcdserverpb.KV/Put"]);
    assert_eq!(ours, exported_by(Program::Reference));
}

/// An open connection that nothing reads would delay the collector's graceful shutdown.
#[test]
fn exports_share_a_connection_that_is_closed_when_idle() {
    const EXPORTS: usize = 10;
    let collector = MockTraceCollector::start();
    let server = start(Program::Ringd, &collector, 1_000_000);
    wait::until("several exports arrive", || {
        server.with_channel(async |channel| {
            for _ in 0..256 {
                put(&channel, &[]).await;
            }
        });
        collector.received().len() >= EXPORTS
    });
    assert!(collector.connections() <= EXPORTS / 2, "{}", collector.connections());
    wait::until("the connection is closed", || !collector.has_open_connection());
}

/// Makes more calls than fit in one export request, first without a collector and then with one.
#[test]
fn unreachable_collector_only_drops_spans() {
    const CALLS: usize = 500;
    let collector = MockTraceCollector::unreachable();
    let server = start(Program::Ringd, &collector, 1_000_000);
    let put_all = || {
        server.with_channel(async |channel| {
            for _ in 0..CALLS {
                put(&channel, &[]).await;
            }
        });
    };
    put_all();
    wait::until("the loss is logged", || server.log().contains("dropped tracing spans"));
    collector.listen();
    put_all();
    let spans = wait::until("all spans arrive", || {
        Some(spans(&collector)).filter(|spans| spans.len() >= CALLS)
    });
    let traces: BTreeSet<_> = spans.iter().map(|span| &span.trace_id).collect();
    assert_eq!(traces.len(), spans.len());
    assert!(spans.iter().all(|span| span.parent_span_id.is_empty()));
    assert_eq!(server.log().matches("dropped tracing spans").count(), 1);
}

/// Makes the calls, stops the member, and returns the sum of the dropped spans that it has logged.
fn spans_logged_as_dropped(collector: &MockTraceCollector, calls: u64) -> u64 {
    let mut server = start(Program::Ringd, collector, 1_000_000);
    server.with_channel(async |channel| {
        for _ in 0..calls {
            put(&channel, &[]).await;
        }
    });
    server.stop();
    let log = server.log();
    let warnings = log.lines().filter(|line| line.contains("dropped tracing spans"));
    let counts = warnings.map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()["spans"].as_u64());
    counts.map(|count| count.expect("a count")).sum()
}

/// Makes enough calls for spans to be in a request, in a queue and beyond its capacity when the member stops.
#[test]
fn every_span_lost_at_shutdown_is_logged() {
    const CALLS: u64 = 3000;
    for collector in [MockTraceCollector::unreachable(), MockTraceCollector::hung()] {
        assert_eq!(spans_logged_as_dropped(&collector, CALLS), CALLS);
    }
}

#[test]
fn spans_that_the_collector_rejects_are_logged() {
    const CALLS: u64 = 20;
    let collector = MockTraceCollector::rejecting(1);
    let dropped = spans_logged_as_dropped(&collector, CALLS);
    assert_eq!(dropped, collector.received().len() as u64);
    for (rejected, dropped) in [(i64::MIN, 0), (0, 0), (i64::MAX, CALLS)] {
        let collector = MockTraceCollector::rejecting(rejected);
        assert_eq!(spans_logged_as_dropped(&collector, CALLS), dropped, "{rejected}");
    }
}
