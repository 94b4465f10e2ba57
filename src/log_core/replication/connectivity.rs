//! Tracks which peers are connected, as reported by the transport.

use crate::consensus::node::Node;
use crate::limits::MEMBER_CONNECTED_MIN;
use std::collections::BTreeMap;
use std::time::Duration;

/// The connected peers.
#[derive(Default)]
pub(crate) struct ConnectedPeers {
    /// When each peer connected, by member ID.
    since: BTreeMap<u64, Duration>,
    /// Ticks by which to fast-forward the first election timeout (`--initial-election-tick-advance`); 0 once used.
    initial_tick_advance: usize,
}

impl ConnectedPeers {
    /// Fast-forwards the first election timeout by `ticks` once two peers are connected.
    pub(crate) fn set_initial_tick_advance(&mut self, ticks: usize) {
        self.initial_tick_advance = ticks;
    }

    /// Records that peer `id` has connected.
    pub(crate) fn on_connect(&mut self, id: u64, node: &mut Node, now: Duration) {
        self.since.insert(id, now);
        if self.since.len() > 1 {
            let ticks = std::mem::take(&mut self.initial_tick_advance);
            // The second peer may connect hours later, long after a leader was elected.
            if node.leader() == 0 {
                node.advance_ticks(ticks);
            }
        }
    }

    /// Records that peer `id` has disconnected.
    pub(crate) fn on_disconnect(&mut self, id: u64) {
        self.since.remove(&id);
    }

    /// Whether peer `id` is connected.
    pub(crate) fn is_connected(&self, id: u64) -> bool {
        self.since.contains_key(&id)
    }

    /// When peer `id` connected, if it is connected.
    pub(crate) fn since(&self, id: u64) -> Option<Duration> {
        self.since.get(&id).copied()
    }

    /// Whether peer `id` has been connected long enough to count as active.
    pub(crate) fn is_steady(&self, id: u64, now: Duration) -> bool {
        let since = self.since.get(&id);
        since.is_some_and(|since| now >= *since + MEMBER_CONNECTED_MIN)
    }

    /// Whether peer `id` has been connected without interruption since `began`.
    pub(super) fn is_connected_since(&self, id: u64, began: Duration) -> bool {
        self.since.get(&id).is_some_and(|since| *since <= began)
    }
}
