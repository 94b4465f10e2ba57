//! Per-peer metrics, readable from any thread. The driver writes them; the streams also count bytes and failures.

use crate::limits::transport::COUNTED_PEERS_MAX;
use ringd_metrics::{Cell, SharedHistogram, exponential};
use std::sync::OnceLock;

/// etcd's histogram buckets for round-trip times: 100 µs to 3.3 s.
static ROUND_TRIP_BOUNDS: [f64; 16] = exponential(0.0001, 2.0);
/// etcd's histogram buckets for snapshot transfers: 100 ms to 51 s.
static SNAPSHOT_BOUNDS: [f64; 10] = exponential(0.1, 2.0);

/// Metrics for snapshot transfers in one direction.
#[derive(Debug)]
pub struct SnapshotCounters {
    pub succeeded: Cell,
    pub failed: Cell,
    pub in_flight: Cell,
    /// Durations of successful snapshot transfers.
    pub times: SharedHistogram,
    /// The progress of the native snapshot in flight; zeros if there is none.
    pub bytes: Cell,
    pub total_bytes: Cell,
    pub remaining_ms: Cell,
}

impl Default for SnapshotCounters {
    fn default() -> SnapshotCounters {
        SnapshotCounters {
            succeeded: Cell::default(),
            failed: Cell::default(),
            in_flight: Cell::default(),
            times: SharedHistogram::new(&SNAPSHOT_BOUNDS),
            bytes: Cell::default(),
            total_bytes: Cell::default(),
            remaining_ms: Cell::default(),
        }
    }
}

impl SnapshotCounters {
    /// Counts a snapshot transfer as in flight until the guard is dropped.
    pub(crate) fn begin(&self) -> InFlightGaugeGuard<'_> {
        self.in_flight.add(1);
        InFlightGaugeGuard(&self.in_flight)
    }
}

/// Decrements the in-flight gauge when dropped.
pub(crate) struct InFlightGaugeGuard<'a>(&'a Cell);

impl Drop for InFlightGaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.subtract(1);
    }
}

/// Metrics for one peer.
#[derive(Debug)]
pub struct PeerCounters {
    pub sent_bytes: Cell,
    pub received_bytes: Cell,
    /// Outgoing messages that were dropped.
    pub sent_failures: Cell,
    /// Incoming messages that were rejected or dropped.
    pub received_failures: Cell,
    /// 1 while the peer is active (reachable), otherwise 0.
    pub active: Cell,
    /// How often the peer became inactive.
    pub disconnected: Cell,
    /// Smoothed round-trip times of health probes to the peer.
    pub round_trips: SharedHistogram,
    pub snapshots_sent: SnapshotCounters,
    pub snapshots_received: SnapshotCounters,
}

impl Default for PeerCounters {
    fn default() -> PeerCounters {
        PeerCounters {
            sent_bytes: Cell::default(),
            received_bytes: Cell::default(),
            sent_failures: Cell::default(),
            received_failures: Cell::default(),
            active: Cell::default(),
            disconnected: Cell::default(),
            round_trips: SharedHistogram::new(&ROUND_TRIP_BOUNDS),
            snapshots_sent: SnapshotCounters::default(),
            snapshots_received: SnapshotCounters::default(),
        }
    }
}

/// Metrics for every peer seen since startup.
#[derive(Debug)]
pub struct TransportMetrics {
    peers: [OnceLock<(u64, PeerCounters)>; COUNTED_PEERS_MAX],
    /// The counters shared by all peers for which there is no free entry in `peers`.
    overflow: PeerCounters,
    /// The checkpoints that this member pins as the source of native snapshots.
    pub snapshot_pins: Cell,
}

impl Default for TransportMetrics {
    fn default() -> TransportMetrics {
        TransportMetrics {
            peers: [const { OnceLock::new() }; COUNTED_PEERS_MAX],
            overflow: PeerCounters::default(),
            snapshot_pins: Cell::default(),
        }
    }
}

impl TransportMetrics {
    /// A peer's counters, allocated on first use and never freed.
    pub fn of(&self, id: u64) -> &PeerCounters {
        let mut slots = self.peers.iter();
        let found = slots.find_map(|slot| {
            let (owner, counters) = slot.get_or_init(|| (id, PeerCounters::default()));
            (*owner == id).then_some(counters)
        });
        found.unwrap_or(&self.overflow)
    }

    /// Every peer that has its own counters.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &PeerCounters)> {
        self.peers
            .iter()
            .map_while(OnceLock::get)
            .map(|(id, counters)| (*id, counters))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_beyond_the_limit_share_overflow_counters() {
        let counters = TransportMetrics::default();
        for id in 1..=COUNTED_PEERS_MAX as u64 + 5 {
            counters.of(id).sent_bytes.add(id);
            counters.of(id).sent_bytes.add(id);
        }
        assert_eq!(counters.iter().count(), COUNTED_PEERS_MAX);
        assert!(counters.iter().all(|(id, peer)| peer.sent_bytes.get() == 2 * id));
        assert!(counters.overflow.sent_bytes.get() > 0);
    }
}
