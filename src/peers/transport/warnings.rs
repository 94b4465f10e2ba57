//! Limits the rate of warnings about peers, and suppresses repeated ones.

use crate::limits::transport::WARNED_PEERS_MAX;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

/// Rate limit for warnings about peers. Without it, a peer that alternates between two errors could fill the disk.
const PEER_WARNINGS_PER_SECOND: u32 = 10;

/// The warnings that one thread has logged.
#[derive(Default)]
pub(super) struct PeerWarnings {
    /// The last warning about each peer.
    last: RefCell<BTreeMap<String, String>>,
    /// The start of the current second, and the number of warnings logged in it.
    window: Cell<Option<(Instant, u32)>>,
}

impl PeerWarnings {
    /// Whether the rate limit allows another warning.
    pub(super) fn may_warn(&self) -> bool {
        let now = Instant::now();
        let window = self.window.get();
        let current = window.filter(|(since, _)| now < *since + Duration::from_secs(1));
        let (since, lines) = current.unwrap_or((now, 0));
        let may = lines < PEER_WARNINGS_PER_SECOND;
        self.window.set(Some((since, lines + u32::from(may))));
        may
    }

    /// Whether to log a warning about a peer: not if it repeats the previous one or exceeds the rate limit.
    pub(super) fn admit(&self, about: &str, warning: String) -> bool {
        let mut last = self.last.borrow_mut();
        if last.get(about) == Some(&warning) || !self.may_warn() {
            return false;
        }
        if last.len() >= WARNED_PEERS_MAX {
            last.clear();
        }
        last.insert(about.to_string(), warning);
        true
    }

    /// Logs a warning about a peer, subject to [`Self::admit`].
    pub(super) fn warn(&self, about: &str, what: &str, reason: &dyn Display) {
        let reason = reason.to_string();
        if self.admit(about, format!("{what}: {reason}")) {
            tracing::warn!("remote-peer-id" = about, error = truncated_reason(&reason), "{what}");
        }
    }
}

/// Truncates an error text, which may come from a peer, for use in a log line.
pub(crate) fn truncated_reason(reason: &str) -> String {
    reason.chars().take(256).collect()
}
