//! The metrics of `--metrics-prefixes` and `--audit-log`. They are exported only if those flags are set.

use crate::core::settings::MetricsSources;
use crate::counters::{KeyPrefixCounters, KeyPrefixMetrics};
use ringd_keys::printable;
use ringd_metrics::MetricType::Counter;
use ringd_metrics::{Cell, MetricsText};
use std::sync::atomic::Ordering;

/// The value of the metric label `prefix` for all keys whose prefix has no series of its own.
const OTHER: &str = "(other)";

pub(super) fn put(text: &mut MetricsText, sources: &MetricsSources) {
    if let Some(metrics) = &sources.prefixes {
        put_prefixes(text, metrics);
    }
    if let Some(counters) = &sources.audit {
        let written = counters.written.load(Ordering::Relaxed) as f64;
        text.single(
            "ringd_audit_lines_total",
            Counter,
            "Calls written to the audit log.",
            written,
        );
        let help =
            "Calls missing from the audit log because its queue was full, a write failed, or too many were refused.";
        let dropped = counters.dropped() as f64;
        text.single("ringd_audit_dropped_lines_total", Counter, help, dropped);
    }
}

fn put_prefixes(text: &mut MetricsText, metrics: &KeyPrefixMetrics) {
    let mut family = |name, help, counter: fn(&KeyPrefixCounters) -> &Cell, per_unit: f64| {
        text.family(name, Counter, help);
        for (prefix, method, sum) in metrics.sums(counter) {
            let prefix = prefix.map_or(OTHER.to_string(), printable);
            text.series(&[("method", method), ("prefix", &prefix)], sum as f64 / per_unit);
        }
    };
    let help = "Key-value calls by the prefix of their main key. Estimated from samples under heavy load.";
    family("ringd_prefix_requests_total", help, |counters| &counters.calls, 1.0);
    let help = "Request bytes of the calls in ringd_prefix_requests_total.";
    family(
        "ringd_prefix_received_bytes_total",
        help,
        |counters| &counters.received_bytes,
        1.0,
    );
    let help = "Response bytes of the calls in ringd_prefix_requests_total.";
    family(
        "ringd_prefix_sent_bytes_total",
        help,
        |counters| &counters.sent_bytes,
        1.0,
    );
    let help = "Total latency of the calls in ringd_prefix_requests_total.";
    family(
        "ringd_prefix_request_seconds_total",
        help,
        |counters| &counters.latency_us,
        1e6,
    );
}
