//! The scrubber's metrics, which its serve core writes and any other may read.

use ringd_metrics::Cell;

/// The scrubber's progress and findings since startup.
#[derive(Debug, Default)]
pub struct ScrubMetrics {
    /// When the last complete pass ended, in milliseconds of Unix time; 0 before the first.
    pub completed_at_ms: Cell,
    /// The duration of that pass.
    pub duration_ms: Cell,
    /// Bytes read from the disk.
    pub read_bytes: Cell,
    /// Times that corruption was found in the page file.
    pub page_file_findings: Cell,
    /// Times that corruption was found in a WAL segment.
    pub wal_findings: Cell,
}
