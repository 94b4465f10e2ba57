//! Measures how long a leader's followers take to persist an entry without it, which is what each step of a change of
//! leader would take. It follows one entry at a time, and rounds down to ticks, so that fast disks measure zero.

use crate::consensus::node::{Node, quorum};
use std::time::Duration;

/// The latency of the fastest quorum of followers.
#[derive(Default)]
pub(crate) struct FollowerLatency {
    /// The last index at the previous tick.
    last_index: u64,
    /// The entry that is being followed, and the first tick after it was appended.
    probe: Option<(u64, Duration)>,
    /// The time that this entry has taken so far, and that the previous one took.
    current: Duration,
    previous: Duration,
}

impl FollowerLatency {
    /// Call this at every tick. Returns the latency; zero on a member that does not lead.
    pub(super) fn sample(&mut self, node: &Node, now: Duration) -> Duration {
        if !node.is_leader() {
            *self = FollowerLatency::default();
            return Duration::ZERO;
        }
        let last = node.last_index();
        if std::mem::replace(&mut self.last_index, last) < last {
            self.probe.get_or_insert((last, now));
        }
        if let Some((index, since)) = self.probe {
            let voters = &node.conf_state().voters;
            let has_entry = |id: &&u64| **id != node.id() && node.progress(**id).is_some_and(|(at, _)| at >= index);
            if voters.iter().filter(has_entry).count() >= quorum(voters.len()) {
                (self.probe, self.previous) = (None, std::mem::take(&mut self.current));
            } else {
                self.current = now.saturating_sub(since);
            }
        }
        self.current.max(self.previous)
    }
}
