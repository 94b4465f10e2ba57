//! Times the end of watches that would stay silent, because another cluster takes the writes (safety rule 70).

use std::time::Duration;

/// How long watches stay open on stale keys. Clients that move within this time resume their watches at the destination
/// of a switchover, whereas a watch that has failed makes its client list the keys again.
const STALE_WATCH_GRACE: Duration = Duration::from_secs(10);

/// Since when a serve core has seen that some keys are stale.
#[derive(Default)]
pub(super) struct StaleWatchTimer {
    since: Option<Duration>,
    has_expired: bool,
}

impl StaleWatchTimer {
    /// Returns true once in each period of staleness, when the grace period ends.
    pub(super) fn poll(&mut self, is_stale: bool, now: Duration) -> bool {
        if !is_stale {
            *self = StaleWatchTimer::default();
            return false;
        }
        let since = *self.since.get_or_insert(now);
        now >= since + STALE_WATCH_GRACE && !std::mem::replace(&mut self.has_expired, true)
    }

    pub(super) fn has_expired(&self) -> bool {
        self.has_expired
    }
}
