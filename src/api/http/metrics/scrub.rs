//! The metrics of the scrubber, and of the files that a member rewrites from its memory.

use crate::counters::ScrubMetrics;
use ringd_log_core::mailbox::messages::Status;
use ringd_metrics::MetricType::{Counter, Gauge};
use ringd_metrics::{Cell, MetricsText};

/// Writes the metrics; those of the log core only if there is a `status`.
pub(super) fn put(text: &mut MetricsText, scrub: &ScrubMetrics, status: Option<&Status>) {
    let seconds = |milliseconds: &Cell| milliseconds.get() as f64 / 1000.0;
    let help = "Unix time at which the scrubber last completed a pass; 0 before the first since startup.";
    text.single(
        "ringd_scrub_last_pass_timestamp_seconds",
        Gauge,
        help,
        seconds(&scrub.completed_at_ms),
    );
    let help = "Duration of the scrubber's last complete pass.";
    text.single(
        "ringd_scrub_last_pass_duration_seconds",
        Gauge,
        help,
        seconds(&scrub.duration_ms),
    );
    let help = "Bytes that the scrubber has read from the disk.";
    text.single(
        "ringd_scrub_read_bytes_total",
        Counter,
        help,
        scrub.read_bytes.get() as f64,
    );
    let help = "Times that the scrubber has found corruption, by kind of file.";
    text.family("ringd_scrub_findings_total", Counter, help);
    text.series(&[("file", "pages")], scrub.page_file_findings.get() as f64);
    text.series(&[("file", "wal")], scrub.wal_findings.get() as f64);
    if let Some(Status { counters, .. }) = status {
        let help = "Times that the member has replaced corrupt bytes without a peer, by kind of file.";
        text.family("ringd_corruption_rewrites_total", Counter, help);
        text.series(&[("file", "pages")], counters.metadata_rewrites as f64);
        text.series(&[("file", "wal")], counters.segments_retired as f64);
        let help = "Times that the only WAL segment was emptied in place because the disk had no space for another.";
        text.single(
            "ringd_wal_segments_recycled_total",
            Counter,
            help,
            counters.segments_recycled as f64,
        );
    }
}
