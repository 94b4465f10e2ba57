//! Histograms of the WAL's group commits: fsync latency and batch size.

use ringd_metrics::{Histogram, exponential};
use ringd_storage::wal::PersistedBatch;
use std::time::Duration;

/// etcd's buckets for disk latency: 1 ms to 8.192 s.
static DISK_BOUNDS: [f64; 14] = exponential(0.001, 2.0);
/// Buckets for WAL batch latency: 16 µs to 2.1 s.
static TIME_BOUNDS: [f64; 18] = exponential(0.000_016, 2.0);
/// Buckets for entries per WAL batch: 1 to 16 384.
static ENTRIES_BOUNDS: [f64; 15] = exponential(1.0, 2.0);
/// Buckets for bytes per WAL batch: 256 B to 16 MiB.
static BYTES_BOUNDS: [f64; 9] = exponential(256.0, 4.0);

/// An empty histogram with etcd's buckets for disk latency.
pub(crate) fn disk_times() -> Histogram {
    Histogram::new(&DISK_BOUNDS)
}

/// Statistics of all WAL batches since the process started.
#[derive(Clone, Debug, PartialEq)]
pub struct WalGroupCommitStats {
    /// The time from submitting a WAL batch to seeing it durable, in etcd's histogram buckets.
    pub syncs: Histogram,
    /// The time from submitting a WAL batch to seeing it durable, in finer buckets than `syncs`, from 16 µs.
    pub times: Histogram,
    /// Entries per WAL batch.
    pub entries: Histogram,
    /// Bytes per WAL batch.
    pub bytes: Histogram,
}

impl Default for WalGroupCommitStats {
    fn default() -> WalGroupCommitStats {
        WalGroupCommitStats {
            syncs: disk_times(),
            times: Histogram::new(&TIME_BOUNDS),
            entries: Histogram::new(&ENTRIES_BOUNDS),
            bytes: Histogram::new(&BYTES_BOUNDS),
        }
    }
}

impl WalGroupCommitStats {
    /// Records the write latency of a WAL batch.
    pub(super) fn took(&mut self, time: Duration) {
        self.syncs.observe_time(time);
        self.times.observe_time(time);
    }

    /// Records the size of a durable WAL batch.
    pub(super) fn done(&mut self, batch: &PersistedBatch) {
        self.entries.observe(batch.entries as f64);
        self.bytes.observe(batch.bytes as f64);
    }
}
