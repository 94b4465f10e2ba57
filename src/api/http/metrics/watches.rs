//! Watch metrics, and the bytes of all gRPC messages.

use super::{HistogramSelector, put_times};
use crate::counters::Registry;
use ringd_metrics::MetricType::{Counter, Gauge};
use ringd_metrics::MetricsText;

/// All series about watches.
pub(super) fn put(text: &mut MetricsText, registry: &Registry) {
    let numbers = [
        (
            "etcd_debugging_mvcc_watch_stream_total",
            Gauge,
            "Total number of watch streams.",
            registry.sum(|core| &core.watch_streams),
        ),
        (
            "etcd_debugging_mvcc_watcher_total",
            Gauge,
            "Total number of watchers.",
            registry.sum(|core| &core.watches),
        ),
        (
            "etcd_debugging_mvcc_slow_watcher_total",
            Gauge,
            "Total number of unsynced slow watchers.",
            registry.sum(|core| &core.slow_watches),
        ),
        (
            "etcd_debugging_mvcc_events_total",
            Counter,
            "Total number of events sent by this member.",
            registry.sum(|core| &core.events),
        ),
        (
            // This metric excludes events that unsynced watches have not reached yet.
            "etcd_debugging_mvcc_pending_events_total",
            Gauge,
            "Total number of pending events to be sent.",
            registry.sum(|core| &core.pending_events),
        ),
        (
            "ringd_watch_eager_progress_total",
            Counter,
            "Total number of progress notifications sent because a client may have been waiting for one.",
            registry.sum(|core| &core.eager_progress),
        ),
        (
            "etcd_network_client_grpc_received_bytes_total",
            Counter,
            "The total number of bytes received from grpc clients.",
            registry.sum(|core| &core.received_bytes),
        ),
        (
            "etcd_network_client_grpc_sent_bytes_total",
            Counter,
            "The total number of bytes sent to grpc clients.",
            registry.sum(|core| &core.sent_bytes),
        ),
    ];
    for (name, kind, help, value) in numbers {
        text.single(name, kind, help, value as f64);
    }
    put_sends(text, registry);
}

fn put_sends(text: &mut MetricsText, registry: &Registry) {
    let families: [(&str, &str, HistogramSelector); 4] = [
        (
            "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
            "The total duration in seconds of running through the send loop control stream response.",
            |core| &core.watch_sends.control,
        ),
        (
            "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
            "The total duration in seconds of running through the progress loop control stream response.",
            |core| &core.watch_sends.progress,
        ),
        (
            "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
            "The average duration in seconds of running through the send loop watch stream response, per event.",
            |core| &core.watch_sends.per_event,
        ),
        (
            "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
            "The total duration in seconds of running through the send loop watch stream response all events.",
            |core| &core.watch_sends.events,
        ),
    ];
    for (name, help, of) in families {
        put_times(text, registry, name, help, of);
    }
}
