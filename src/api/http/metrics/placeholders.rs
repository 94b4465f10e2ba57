//! etcd metrics that ringd does not measure. They are exported as 0, so that existing dashboards and alerts find them.

use ringd_metrics::MetricType::{self, Counter, Gauge, Histogram};
use ringd_metrics::{Buckets, MetricsText, exponential};

const NUMBERS: &[(&str, MetricType, &str, f64)] = &[
    (
        "etcd_debugging_store_expires_total",
        Counter,
        "Total number of expired keys.",
        0.0,
    ),
    (
        "etcd_debugging_store_watch_requests_total",
        Counter,
        "Total number of incoming watch requests (new or reestablished).",
        0.0,
    ),
    (
        "etcd_debugging_store_watchers",
        Gauge,
        "Count of currently active watchers.",
        0.0,
    ),
    (
        "etcd_disk_defrag_inflight",
        Gauge,
        "Whether or not defrag is active on the member. 1 means active, 0 means not.",
        0.0,
    ),
    (
        "etcd_grpc_proxy_cache_hits_total",
        Gauge,
        "Total number of cache hits",
        0.0,
    ),
    (
        "etcd_grpc_proxy_cache_keys_total",
        Gauge,
        "Total number of keys/ranges cached",
        0.0,
    ),
    (
        "etcd_grpc_proxy_cache_misses_total",
        Gauge,
        "Total number of cache misses",
        0.0,
    ),
    (
        "etcd_grpc_proxy_events_coalescing_total",
        Counter,
        "Total number of events coalescing",
        0.0,
    ),
    (
        "etcd_grpc_proxy_watchers_coalescing_total",
        Gauge,
        "Total number of current watchers coalescing",
        0.0,
    ),
    (
        "etcd_server_snapshot_apply_in_progress_total",
        Gauge,
        "1 if the server is applying the incoming snapshot. 0 if none.",
        0.0,
    ),
];

static DISK: [f64; 14] = exponential(0.001, 2.0);
static RECEIVED: [f64; 10] = exponential(0.1, 2.0);
static PAUSE_MS: [f64; 13] = exponential(1.0, 2.0);
static INDEX_MS: [f64; 14] = exponential(0.5, 2.0);

/// The placeholder histograms, with etcd's buckets.
const HISTOGRAMS: &[(&str, &[f64], &str)] = &[
    (
        "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
        &DISK,
        "The latency distributions of commit.rebalance called by bboltdb backend.",
    ),
    (
        "etcd_debugging_disk_backend_commit_spill_duration_seconds",
        &DISK,
        "The latency distributions of commit.spill called by bboltdb backend.",
    ),
    (
        "etcd_debugging_disk_backend_commit_write_duration_seconds",
        &DISK,
        "The latency distributions of commit.write called by bboltdb backend.",
    ),
    (
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        &PAUSE_MS,
        "Bucketed histogram of db compaction pause duration.",
    ),
    (
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        &INDEX_MS,
        "Bucketed histogram of index compaction pause duration.",
    ),
    (
        "etcd_debugging_snap_save_marshalling_duration_seconds",
        &DISK,
        "The marshalling cost distributions of save called by snapshot.",
    ),
    (
        "etcd_debugging_snap_save_total_duration_seconds",
        &DISK,
        "The total latency distributions of save called by snapshot.",
    ),
    (
        "etcd_disk_wal_write_duration_seconds",
        &DISK,
        "The latency distributions of write called by WAL.",
    ),
    (
        "etcd_snap_db_fsync_duration_seconds",
        &DISK,
        "The latency distributions of fsyncing .snap.db file",
    ),
    (
        "etcd_snap_db_save_total_duration_seconds",
        &RECEIVED,
        "The total latency distributions of v3 snapshot save",
    ),
    (
        "etcd_snap_fsync_duration_seconds",
        &DISK,
        "The latency distributions of fsync called by snap.",
    ),
];

/// Writes all placeholder metrics, with the value 0.
pub(super) fn put(text: &mut MetricsText) {
    for (name, kind, help, value) in NUMBERS {
        text.single(name, *kind, help, *value);
    }
    for (name, bounds, help) in HISTOGRAMS {
        text.family(name, Histogram, help);
        text.histogram(&[], &Buckets::empty(bounds));
    }
}
