//! Per-peer network metrics. A single-node cluster has none.

use ringd_metrics::MetricType::{self, Counter, Gauge, Histogram};
use ringd_metrics::{Cell, MetricsText, SharedHistogram};
use ringd_peers::transport::counters::{PeerCounters, SnapshotCounters, TransportMetrics};

/// Selects one counter of a peer.
type CounterSelector = fn(&PeerCounters) -> &Cell;

/// A snapshot metric: name and help text, kind, and selector.
type SnapshotMetric = (NameAndHelp, MetricType, fn(&SnapshotCounters) -> &Cell);

/// The labels that hold the peer's id.
const TO: &str = "To";
const FROM: &str = "From";

const COUNTERS: [(&str, &str, CounterSelector, &str); 4] = [
    (
        "etcd_network_peer_sent_bytes_total",
        TO,
        |peer| &peer.sent_bytes,
        "The total number of bytes sent to peers.",
    ),
    (
        "etcd_network_peer_received_bytes_total",
        FROM,
        |peer| &peer.received_bytes,
        "The total number of bytes received from peers.",
    ),
    (
        "etcd_network_peer_sent_failures_total",
        TO,
        |peer| &peer.sent_failures,
        "The total number of send failures from peers.",
    ),
    (
        "etcd_network_peer_received_failures_total",
        FROM,
        |peer| &peer.received_failures,
        "The total number of receive failures from peers.",
    ),
];

/// A metric's name and help text.
type NameAndHelp = (&'static str, &'static str);

/// The metric names, help texts and counters of snapshot transfers in one direction (sent or received).
struct SnapshotMetrics {
    label: &'static str,
    of: fn(&PeerCounters) -> &SnapshotCounters,
    succeeded: NameAndHelp,
    failed: NameAndHelp,
    in_flight: NameAndHelp,
    times: NameAndHelp,
}

const DIRECTIONS: [SnapshotMetrics; 2] = [
    SnapshotMetrics {
        label: TO,
        of: |peer| &peer.snapshots_sent,
        succeeded: (
            "etcd_network_snapshot_send_success",
            "Total number of successful snapshot sends",
        ),
        failed: (
            "etcd_network_snapshot_send_failures",
            "Total number of snapshot send failures",
        ),
        in_flight: (
            "etcd_network_snapshot_send_inflights_total",
            "Total number of inflight snapshot sends",
        ),
        times: (
            "etcd_network_snapshot_send_total_duration_seconds",
            "Total latency distributions of v3 snapshot sends",
        ),
    },
    SnapshotMetrics {
        label: FROM,
        of: |peer| &peer.snapshots_received,
        succeeded: (
            "etcd_network_snapshot_receive_success",
            "Total number of successful snapshot receives",
        ),
        failed: (
            "etcd_network_snapshot_receive_failures",
            "Total number of snapshot receive failures",
        ),
        in_flight: (
            "etcd_network_snapshot_receive_inflights_total",
            "Total number of inflight snapshot receives",
        ),
        times: (
            "etcd_network_snapshot_receive_total_duration_seconds",
            "Total latency distributions of v3 snapshot receives",
        ),
    },
];

/// A gauge of a native snapshot's progress, and its selector.
type ProgressMetric = (NameAndHelp, fn(&SnapshotCounters) -> f64);

const PROGRESS: [ProgressMetric; 3] = [
    (
        (
            "ringd_snapshot_transferred_bytes",
            "Bytes of the native snapshot in flight that its receiver has.",
        ),
        |counters| counters.bytes.get() as f64,
    ),
    (
        (
            "ringd_snapshot_size_bytes",
            "The size of the native snapshot in flight.",
        ),
        |counters| counters.total_bytes.get() as f64,
    ),
    (
        (
            "ringd_snapshot_remaining_seconds",
            "The estimated time until the native snapshot in flight has arrived.",
        ),
        |counters| counters.remaining_ms.get() as f64 / 1e3,
    ),
];

/// Writes all peer metrics. `local` is this member's id.
pub(super) fn put(text: &mut MetricsText, local: u64, counters: &TransportMetrics) {
    let local = format!("{local:x}");
    let peers: Vec<_> = counters.iter().map(|(id, peer)| (format!("{id:x}"), peer)).collect();
    text.family(
        "etcd_network_active_peers",
        Gauge,
        "The current number of active peer connections.",
    );
    for (id, peer) in &peers {
        text.series(&[("Local", &local), ("Remote", id)], peer.active.get() as f64);
    }
    let help = "The total number of disconnected peers.";
    text.family("etcd_network_disconnected_peers_total", Counter, help);
    for (id, peer) in &peers {
        text.series(&[("Local", &local), ("Remote", id)], peer.disconnected.get() as f64);
    }
    for (name, label, number, help) in COUNTERS {
        text.family(name, Counter, help);
        for (id, peer) in &peers {
            text.series(&[(label, id)], number(peer).get() as f64);
        }
    }
    let help = "Round-Trip-Time histogram between peers";
    text.family("etcd_network_peer_round_trip_time_seconds", Histogram, help);
    for (id, peer) in &peers {
        put_times(text, &[(TO, id)], &peer.round_trips);
    }
    for direction in &DIRECTIONS {
        put_snapshots(text, direction, &peers);
    }
    put_progress(text, &peers);
    if !peers.is_empty() {
        let help = "Checkpoints that this member keeps as the source of native snapshots.";
        text.family("ringd_snapshot_pinned_checkpoints", Gauge, help);
        text.series(&[], counters.snapshot_pins.get() as f64);
    }
}

/// Writes the progress of the native snapshots in flight, which both the leader and the receiver know.
fn put_progress(text: &mut MetricsText, peers: &[(String, &PeerCounters)]) {
    for ((name, help), number) in PROGRESS {
        text.family(name, Gauge, help);
        for (id, peer) in peers {
            for (direction, counters) in [("send", &peer.snapshots_sent), ("receive", &peer.snapshots_received)] {
                if counters.total_bytes.get() > 0 {
                    text.series(&[("direction", direction), ("peer", id)], number(counters));
                }
            }
        }
    }
}

/// Writes the snapshot transfer metrics. As in etcd, peers without any transfer are omitted.
fn put_snapshots(text: &mut MetricsText, direction: &SnapshotMetrics, peers: &[(String, &PeerCounters)]) {
    let SnapshotMetrics { label, of, .. } = direction;
    let had_any = |counters: &SnapshotCounters| {
        [&counters.succeeded, &counters.failed, &counters.in_flight]
            .iter()
            .any(|cell| cell.get() > 0)
    };
    let with_any = || {
        let all = peers.iter().map(|(id, peer)| (id, of(peer)));
        all.filter(|(_, counters)| had_any(counters))
    };
    let numbers: [SnapshotMetric; 3] = [
        (direction.succeeded, Counter, |counters| &counters.succeeded),
        (direction.failed, Counter, |counters| &counters.failed),
        (direction.in_flight, Gauge, |counters| &counters.in_flight),
    ];
    for ((name, help), kind, number) in numbers {
        text.family(name, kind, help);
        for (id, counters) in with_any() {
            text.series(&[(*label, id)], number(counters).get() as f64);
        }
    }
    let (name, help) = direction.times;
    text.family(name, Histogram, help);
    for (id, counters) in with_any() {
        put_times(text, &[(*label, id)], &counters.times);
    }
}

fn put_times(text: &mut MetricsText, labels: &[(&str, &str)], times: &SharedHistogram) {
    if let Some(buckets) = SharedHistogram::sum(std::iter::once(times)) {
        text.histogram(labels, &buckets);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn page(counters: &TransportMetrics) -> String {
        let mut text = MetricsText::default();
        put(&mut text, 0xa, counters);
        text.finish()
    }

    #[test]
    fn single_node_has_no_peer_series() {
        assert_eq!(page(&TransportMetrics::default()), "");
    }

    #[test]
    fn every_peer_has_its_own_series() {
        let counters = TransportMetrics::default();
        counters.of(0xb).sent_bytes.add(7);
        counters.of(0xb).active.set(1);
        counters.of(0xc).received_failures.add(2);
        counters.of(0xc).snapshots_sent.failed.add(1);
        counters.of(0xc).round_trips.observe(Duration::from_millis(1), 1);
        let page = page(&counters);
        for line in [
            "etcd_network_active_peers{Local=\"a\",Remote=\"b\"} 1",
            "etcd_network_active_peers{Local=\"a\",Remote=\"c\"} 0",
            "etcd_network_disconnected_peers_total{Local=\"a\",Remote=\"b\"} 0",
            "etcd_network_peer_sent_bytes_total{To=\"b\"} 7",
            "etcd_network_peer_received_bytes_total{From=\"b\"} 0",
            "etcd_network_peer_sent_failures_total{To=\"c\"} 0",
            "etcd_network_peer_received_failures_total{From=\"c\"} 2",
            "etcd_network_peer_round_trip_time_seconds_count{To=\"c\"} 1",
            "etcd_network_peer_round_trip_time_seconds_bucket{To=\"c\",le=\"0.0001\"} 0",
            "etcd_network_snapshot_send_failures{To=\"c\"} 1",
            "etcd_network_snapshot_send_total_duration_seconds_count{To=\"c\"} 0",
        ] {
            assert!(page.lines().any(|found| found == line), "{line} in\n{page}");
        }
        assert!(
            !page.contains("snapshot_receive") && !page.contains("snapshot_send_success{To=\"b\""),
            "{page}"
        );
    }
}
