//! Whose messages come through, as the transport tells it.

use crate::consensus::node::Node;
use crate::limits::MEMBER_CONNECTED_MIN;
use std::collections::BTreeMap;
use std::time::Duration;

/// The members that this one hears.
#[derive(Default)]
pub struct Connectivity {
    /// Since when, by id.
    since: BTreeMap<u64, Duration>,
    /// [`Boot::initial_tick_advance`](crate::log_core::boot::Boot::ticks_ahead), until they are gone.
    initial_tick_advance: usize,
}

impl Connectivity {
    /// Lets the first election come sooner once two others are heard.
    pub fn set_initial_tick_advance(&mut self, ticks: usize) {
        self.initial_tick_advance = ticks;
    }

    /// Notes that messages of `id` come through from now on.
    pub fn on_connect(&mut self, id: u64, node: &mut Node, now: Duration) {
        self.since.insert(id, now);
        if self.since.len() > 1 {
            let ticks = std::mem::take(&mut self.initial_tick_advance);
            // The second may come hours later, when there has been a leader for long.
            if node.leader() == 0 {
                node.advance_ticks(ticks);
            }
        }
    }

    /// Notes that they do not any more.
    pub fn on_disconnect(&mut self, id: u64) {
        self.since.remove(&id);
    }

    /// Whether they do.
    pub fn is_connected(&self, id: u64) -> bool {
        self.since.contains_key(&id)
    }

    /// Whether they have done so for long enough to count on it.
    pub fn is_steady(&self, id: u64, now: Duration) -> bool {
        let since = self.since.get(&id);
        since.is_some_and(|since| now >= *since + MEMBER_CONNECTED_MIN)
    }

    /// Whether they have done so ever since `began`.
    pub fn is_connected_since(&self, id: u64, began: Duration) -> bool {
        self.since.get(&id).is_some_and(|since| *since <= began)
    }
}
