//! Per-method request metrics: counts, status codes and latencies.

use crate::counters::{CODES, MethodMetrics, Registry};
use crate::method::Method;
use ringd_metrics::MetricType::{Counter, Histogram};
use ringd_metrics::{MergedLatencyHistogram, MetricsText, SharedHistogram};
use std::collections::BTreeMap;

/// The type of a method as `grpc_prometheus` names it.
pub(super) fn grpc_type(method: Method) -> &'static str {
    match (method.streams_requests(), method.streams_responses()) {
        (true, _) => "bidi_stream",
        (false, true) => "server_stream",
        (false, false) => "unary",
    }
}

/// The name of a method among etcd's request types.
pub(super) fn request_type(method: Method) -> &'static str {
    match method {
        Method::Compact => "Compaction",
        method => method.path().1,
    }
}

/// Latencies of the unary methods that have been called: with etcd's buckets, then with finer ones.
pub(super) fn put_requests(text: &mut MetricsText, registry: &Registry) {
    let summed = |method: Method, of: fn(&MethodMetrics) -> &ringd_metrics::LatencyHistogram| {
        let mut sum = MergedLatencyHistogram::default();
        let cores = registry.cores();
        cores.for_each(|core| sum.add(of(&core.methods[method as usize])));
        sum
    };
    let mut observed = Vec::new();
    for method in Method::ALL.iter().copied().filter(|method| !method.streams_responses()) {
        observed.push((method, "false", summed(method, |metrics| &metrics.failed)));
        observed.push((method, "true", summed(method, |metrics| &metrics.succeeded)));
    }
    observed.retain(|(_, _, sum)| sum.count() > 0);
    let failed = registry.sum(|core| &core.proposals_failed) as f64;
    let help = "The total number of failed proposals seen.";
    // Proposals that found no leader, lost their leader, or timed out.
    text.single("etcd_server_proposals_failed_total", Counter, help, failed);
    let slow = registry.sum(|core| &core.slow) as f64;
    let help = "The total number of slow apply requests (likely overloaded from slow disk).";
    // Reads and applies that took longer than --warning-apply-duration.
    text.single("etcd_server_slow_apply_total", Counter, help, slow);
    let help = "Response latency distribution in seconds for each type.";
    text.family("etcd_server_request_duration_seconds", Histogram, help);
    for (method, success, sum) in &observed {
        text.histogram(&[("success", success), ("type", request_type(*method))], &sum.coarse());
    }
    text.family("ringd_request_duration_seconds", Histogram, help);
    for (method, success, sum) in &observed {
        text.histogram(&[("success", success), ("type", request_type(*method))], &sum.fine());
    }
    put_applies(text, registry);
}

fn put_applies(text: &mut MetricsText, registry: &Registry) {
    let help = "The latency distributions of v2 apply called by backend.";
    text.family("etcd_server_apply_duration_seconds", Histogram, help);
    for &method in Method::ALL.iter() {
        for (number, success) in [(0, "false"), (1, "true")] {
            let times = SharedHistogram::sum(registry.cores().map(|core| &core.apply_times[method as usize][number]));
            if let Some(times) = times.filter(|times| times.count > 0) {
                let name = request_type(method);
                let is_account = name.starts_with("User") || name.starts_with("Role");
                let op = [if is_account { "Auth" } else { "" }, name].concat();
                text.histogram(&[("op", &op), ("success", success), ("version", "v3")], &times);
            }
        }
    }
}

pub(super) fn put_clients(text: &mut MetricsText, registry: &Registry) {
    let mut sums: BTreeMap<&str, [u64; 2]> = BTreeMap::new();
    for (version, requests) in registry.cores().flat_map(|core| core.clients.iter()) {
        let sum = sums.entry(version).or_default();
        (sum[0], sum[1]) = (sum[0] + requests[0], sum[1] + requests[1]);
    }
    let help = "The total number of client requests per client version.";
    text.family("etcd_server_client_requests_total", Counter, help);
    for (version, requests) in sums {
        for (kind, count) in ["unary", "stream"].into_iter().zip(requests) {
            if count > 0 {
                text.series(&[("client_api_version", version), ("type", kind)], count as f64);
            }
        }
    }
}

/// A method as `grpc_prometheus` labels it.
fn grpc_labels(method: Method) -> [(&'static str, &'static str); 3] {
    let (service, name) = method.path();
    [
        ("grpc_method", name),
        ("grpc_service", service),
        ("grpc_type", grpc_type(method)),
    ]
}

/// The gRPC methods that have metrics. As in etcd, most have series from startup. Lock, Election, reflection and
/// ringd's own methods get their series with their first call.
fn exported_methods(registry: &Registry) -> impl Iterator<Item = Method> {
    Method::ALL.iter().copied().filter(|method| {
        let service = method.path().0;
        let is_late = service.starts_with("v3") || service.starts_with("grpc.reflection") || method.is_extension();
        !is_late || registry.sum(|core| &core.methods[*method as usize].started) > 0
    })
}

/// Handling times of all methods, exported only with `--metrics=extensive`.
pub(super) fn put_handling(text: &mut MetricsText, registry: &Registry) {
    let help = "Histogram of response latency (seconds) of gRPC that had been application-level handled by the \
             server.";
    text.family("grpc_server_handling_seconds", Histogram, help);
    for method in exported_methods(registry) {
        let cores = registry.cores();
        let times = cores.filter_map(|core| core.methods[method as usize].handling.as_ref());
        if let Some(times) = SharedHistogram::sum(times) {
            text.histogram(&grpc_labels(method), &times);
        }
    }
}

pub(super) fn put_grpc(text: &mut MetricsText, registry: &Registry) {
    let sum = |method: Method, cell: &dyn Fn(&MethodMetrics) -> u64| {
        registry
            .cores()
            .map(|core| cell(&core.methods[method as usize]))
            .sum::<u64>() as f64
    };
    text.family(
        "grpc_server_handled_total",
        Counter,
        "Total number of RPCs completed on the server, regardless of success or failure.",
    );
    for method in exported_methods(registry) {
        for (number, code) in CODES.iter().enumerate() {
            let [name, service, kind] = grpc_labels(method);
            let count = sum(method, &|metrics| metrics.handled[number].get());
            text.series(&[("grpc_code", code), name, service, kind], count);
        }
    }
    type Count = fn(&MethodMetrics) -> u64;
    let families: [(&'static str, &str, Count); 3] = [
        (
            "grpc_server_msg_received_total",
            "Total number of RPC stream messages received on the server.",
            |metrics| metrics.received.get(),
        ),
        (
            "grpc_server_msg_sent_total",
            "Total number of gRPC stream messages sent by the server.",
            |metrics| metrics.sent.get(),
        ),
        (
            "grpc_server_started_total",
            "Total number of RPCs started on the server.",
            |metrics| metrics.started.get(),
        ),
    ];
    for (family, help, cell) in families {
        text.family(family, Counter, help);
        for method in exported_methods(registry) {
            text.series(&grpc_labels(method), sum(method, &cell));
        }
    }
}
