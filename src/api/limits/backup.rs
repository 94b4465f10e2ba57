//! Limits for backups, other scans of the whole store, and defragmentation.

use ringd_keys::PREFIX_BYTES_MAX;
use ringd_state_machine::limits::USAGE_PREFIXES_MAX;

/// Maximum database bytes in one `Snapshot` response over JSON. The gateway sends messages of up to `API_PART_BYTES`
/// without waiting for read memory.
pub(crate) const API_SNAPSHOT_JSON_PART_BYTES: usize = super::API_PART_BYTES / 2;
/// Read memory that a scan reserves for values: four copies of the largest that a default request can write.
pub(crate) const SCAN_VALUES_BYTES: usize = 6 << 20;
/// Scans of one kind that run at once, however large the memory budget is.
pub(crate) const SCANS_RUNNING_MAX: usize = 8;

// A usage scan's table and response fit the memory that a scan reserves.
const _: () = assert!(USAGE_PREFIXES_MAX * (PREFIX_BYTES_MAX + 192) <= SCAN_VALUES_BYTES);
