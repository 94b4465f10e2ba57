//! The bounds of a replay. `docs/operating/replay.md` states those that users can observe.

use std::time::Duration;

/// A speed is sustained if the p99 of its writes stays within this.
pub(super) const LATENCY_LIMIT: Duration = Duration::from_millis(100);
/// A write is not sent before those that are this many places ahead have completed. It stays below the 5 000 unapplied
/// entries at which etcd refuses writes.
pub(super) const WINDOW_WRITES: usize = 2048;
pub(super) const WINDOW_BYTES: usize = 32 << 20;
/// The speeds up to this one are always tried.
pub(super) const SPEED_ALWAYS_TRIED: u32 = 5;
/// In a shorter run, a server that is too slow could not fall behind by the latency limit.
pub(super) const RUN_TIME_MIN: Duration = Duration::from_millis(500);
/// A call that takes longer makes its run void.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The TTL of every scratch lease, so that only the captured revocation ends it, however slow the run is.
pub(super) const LEASE_TTL_S: i64 = 1_000_000_000;
/// With more resources than this, one watch covers all keys.
pub(super) const RESOURCES_MAX: usize = 2000;
/// The watches that get events, and those on each member that do not.
pub(super) const WATCHES_MAX: usize = 100_000;
/// The modelled reads in flight on a member.
pub(super) const READS_IN_FLIGHT_MAX: usize = 256;
pub(super) const READ_BYTES_MAX: usize = 16 << 20;
/// The default of `--max-request-bytes`, which is raised for a capture with larger requests.
pub(super) const REQUEST_BYTES_MIN: usize = 3 << 19;
