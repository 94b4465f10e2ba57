//! The bounds of a diagnosis, and the thresholds of its findings.

use std::time::Duration;

/// What `status` allows itself, so that it ends within two seconds.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_millis(1600);
/// The default timeouts of comparing the hashes, and of summing the space by prefix.
pub(super) const HASH_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const SPACE_TIMEOUT: Duration = Duration::from_secs(15);
/// The margin is found by trying every set of failures. Beyond this many voters, it ignores broken links.
pub(super) const MARGIN_VOTERS_MAX: usize = 15;
/// A compaction makes hashes incomparable until all members have applied it.
pub(super) const HASH_ATTEMPTS: usize = 4;
/// The interval is no divisor of a second, so that the `Date` headers narrow down a member's clock.
pub(super) const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(430);
pub(super) const SAMPLES_MAX: u32 = 31;
/// The bytes after which the reading of etcd's keys ends.
pub(super) const SPACE_READ_BYTES_MAX: usize = 512 << 20;
pub(super) const PREFIX_DEPTH: u32 = 2;
/// A prefix with fewer keys may be an identifier, such as a session's, so a bundle omits it unless it is large.
pub(super) const NAMED_PREFIX_KEYS_MIN: u64 = 5;
pub(super) const NAMED_PREFIX_BYTES_MIN: u64 = 1 << 20;
pub(super) const CHART_BARS_MAX: usize = 10;

pub(super) const LIMIT_SHARE: f64 = 0.9;
/// History in this part of the quota is a finding, however recent the last compaction is.
pub(super) const HISTORY_QUOTA_SHARE: f64 = 0.4;
/// A member whose stalls take this much of a minute is starved of CPU time.
pub(super) const STALLED_SECONDS: f64 = 3.0;
