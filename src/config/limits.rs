//! The bounds that flags are checked against.

use std::time::Duration;

/// The largest `--member-max-lag`. The leader keeps one commit index per tick for that long.
pub(crate) const MEMBER_LAG_MAX: Duration = Duration::from_secs(60);

/// Minimum value of `--memory-budget`.
pub const MEMORY_BUDGET_MIN: u64 = 64 << 20;

/// Default TTL of a simple token, counted from its last use. Same as etcd.
pub const SIMPLE_TOKEN_TTL: Duration = Duration::from_secs(300);

/// The most entries of `--flow-weights`, and of `--flow-rate-limits`.
pub(crate) const FLOW_RULES_MAX: usize = 256;
/// The highest weight in `--flow-weights`.
pub(crate) const FLOW_WEIGHT_MAX: u32 = 100;

/// bcrypt ignores the bytes of a password beyond this length.
pub const PASSWORD_MAX_BYTES: usize = 72;

/// The most patterns in `--metrics-prefixes`.
pub(crate) const METRICS_PATTERNS_MAX: usize = 32;
