//! How long a request has waited for its turn, and why.

use std::time::Duration;

/// The resource that a request waited for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WaitReason {
    /// Its serve core was running other requests.
    #[default]
    Cpu,
    /// The write window was full.
    Wal,
    /// Writes were throttled because checkpoints lagged.
    Checkpoint,
    /// Writes were throttled because watches lagged.
    Watches,
    /// The pending proposals had taken their memory.
    Memory,
    /// Disk space had to be allocated or freed.
    Disk,
    /// Near the quota, earlier writes had to be applied or stored to show what is left.
    Quota,
    /// The quota or the index was full of history that a compaction was about to remove.
    History,
}

impl WaitReason {
    /// The names in metrics, logs and `ringctl top`, by discriminant.
    pub const NAMES: [&str; 8] = [
        "cpu",
        "wal",
        "checkpoint",
        "watches",
        "memory",
        "disk",
        "quota",
        "history",
    ];
}

/// The time that a request has waited, and the reason for most of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wait {
    pub time: Duration,
    pub reason: WaitReason,
}

impl Wait {
    pub fn add(&mut self, other: Wait) {
        if other.time > self.time {
            self.reason = other.reason;
        }
        self.time += other.time;
    }
}

/// Whether a request that has waited `since` is refused rather than started, because it has used three quarters of its
/// time. An overloaded member would otherwise spend its capacity on requests whose clients are about to give up.
pub fn is_too_late(since: Duration, deadline: Duration, now: Duration) -> bool {
    now.saturating_sub(since) / 3 > deadline.saturating_sub(now)
}
