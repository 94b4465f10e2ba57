//! The metrics of flow control.

use crate::counters::Registry;
use ringd_flow::WaitReason;
use ringd_log_core::mailbox::messages::Status;
use ringd_metrics::MetricType::{Counter, Gauge, Histogram};
use ringd_metrics::{MetricsText, SharedHistogram};

/// Writes the metrics; those of the log core only if there is a `status`.
pub(super) fn put(text: &mut MetricsText, registry: &Registry, status: Option<&Status>) {
    let help = "Waits of requests for their turn that took a millisecond or more, by reason.";
    text.family("ringd_flow_wait_seconds", Histogram, help);
    for (index, reason) in WaitReason::NAMES.into_iter().enumerate() {
        if let Some(buckets) = SharedHistogram::sum(registry.cores().map(|core| &core.waits[index])) {
            text.histogram(&[("reason", reason)], &buckets);
        }
    }
    let help = "Requests that were refused because of --flow-rate-limits.";
    text.single(
        "ringd_flow_rate_limited_total",
        Counter,
        help,
        registry.sum(|core| &core.rate_limited) as f64,
    );
    let help = "Times that a connection was no longer read because its flow had too many incomplete writes.";
    text.single(
        "ringd_flow_pauses_total",
        Counter,
        help,
        registry.sum(|core| &core.pauses) as f64,
    );
    if let Some(status) = status {
        let help = "Size of the write window: the cost of the writes that may be in flight in the log.";
        text.single("ringd_flow_window_bytes", Gauge, help, status.write_window_bytes as f64);
        let help = "Cost of the writes that wait for their turn.";
        text.single("ringd_flow_queued_bytes", Gauge, help, status.queued_write_bytes as f64);
        let help = "The load that slows background work, from 0 to 1.";
        text.single(
            "ringd_flow_load_ratio",
            Gauge,
            help,
            f64::from(status.load_percent) / 100.0,
        );
    }
}
