//! Exponential backoff for leader preference, so that a preferred member that keeps failing does not make leadership
//! flap. Every member counts for itself, because any of them may be the next leader.

use crate::consensus::node::Node;
use crate::limits::LEADER_BACKOFF_DOUBLINGS_MAX;
use ringd_state_machine::state::members::Members;
use std::collections::BTreeMap;
use std::time::Duration;

/// The backoff between automatic leadership transfers is reset once the member has not lost leadership for this long.
const LEADER_BACKOFF_RESET: Duration = Duration::from_secs(900);

/// How often each member has recently lost leadership or failed to take it over.
#[derive(Default)]
pub(super) struct LeadershipBackoff {
    /// How often each member has lost leadership or failed to take it over, and when it last did.
    recent: BTreeMap<u64, (u32, Duration)>,
    /// The last known leader; 0 before the first.
    leader: u64,
    /// The target of this member's automatic leadership transfer, until the outcome is known.
    transferee: Option<u64>,
    /// When this member's last automatic leadership transfer failed.
    failed_at: Duration,
}

impl LeadershipBackoff {
    pub(super) fn begin_transfer(&mut self, to: u64) {
        self.transferee = Some(to);
    }

    /// Counts a change of leader or a failed leadership transfer since the last call.
    pub(super) fn update(&mut self, node: &Node, members: &Members, now: Duration) {
        self.recent
            .retain(|id, (_, at)| members.get(*id).is_some() && now < *at + LEADER_BACKOFF_RESET);
        let leader = node.leader();
        if leader == 0 {
            return;
        }
        let previous = std::mem::replace(&mut self.leader, leader);
        if previous != 0 && previous != leader {
            self.count(previous, now);
        }
        let ended = self.transferee.take_if(|_| node.transferee().is_none());
        if let Some(to) = ended.filter(|to| *to != leader) {
            self.count(to, now);
            self.failed_at = now;
        }
    }

    fn count(&mut self, id: u64, now: Duration) {
        let (count, at) = self.recent.entry(id).or_default();
        (*count, *at) = (count.saturating_add(1), now);
    }

    /// When leadership may move to `id`, which has been caught up since `since`. Each lost leadership or failed
    /// transfer after the first doubles the wait.
    pub(super) fn eligible_at(&self, id: u64, since: Duration, stable_time: Duration) -> Duration {
        let count = self.recent.get(&id).map_or(0, |(count, _)| *count);
        let doublings = count.saturating_sub(1).min(LEADER_BACKOFF_DOUBLINGS_MAX);
        let wait = stable_time.saturating_mul(1 << doublings);
        since.max(self.failed_at).saturating_add(wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_doubles_with_each_repeated_setback_up_to_the_limit() {
        let mut backoff = LeadershipBackoff::default();
        let second = Duration::from_secs(1);
        let mut waits = Vec::new();
        for _ in 0..9 {
            waits.push(backoff.eligible_at(7, Duration::ZERO, second).as_secs());
            backoff.count(7, Duration::ZERO);
        }
        assert_eq!(waits, [1, 1, 2, 4, 8, 16, 32, 64, 64]);
        assert_eq!(backoff.eligible_at(8, Duration::ZERO, second), second);
    }
}
