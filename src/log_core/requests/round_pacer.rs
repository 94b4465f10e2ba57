//! Spaces raft rounds while CPU time is short.
//!
//! A round costs many times as much as a small write in it. Only the wait for a sync forms batches, so on a fast disk
//! rounds take all the CPU time there is. The spacing grows while CPU time is short, and shrinks otherwise.
//!
//! A leader begins its rounds that far apart (`consensus::node::rounds`). The previous round need not have ended, so
//! rounds overlap between distant members. A follower forwards its clients' writes together with its next message to
//! the leader. A write that is the only one in flight never waits. The write window allows for these pauses
//! (`flow::window`).

use crate::consensus::node::Node;
use crate::limits::{ROUND_SPACING_MAX, ROUND_SPACING_MIN};
use std::time::Duration;

/// The spacing of rounds is at most this time multiplied by the writes per second. Clients that wait for their previous
/// write slow down as the spacing grows, so it stays short if there are few of them.
const ROUND_SPACING_PER_RATE: Duration = Duration::from_micros(1);
/// How often the spacing of rounds is adjusted.
pub(crate) const ROUND_PACER_PERIOD: Duration = Duration::from_millis(100);

/// The timing of one member's rounds.
#[derive(Default)]
pub(crate) struct RoundPacer {
    /// The least time between the beginnings of two rounds; zero while rounds are not paced.
    pub spacing: Duration,
    /// When the spacing was last adjusted, and the log's last index at that time.
    adjusted_at: Duration,
    adjusted_index: u64,
    /// The number of rounds that a leader has begun.
    rounds: u64,
    /// When a leader began its last round, or a follower last sent anything.
    sent_at: Duration,
}

impl RoundPacer {
    /// Adjusts the spacing once per period. Calls `is_cpu_short` only if there are enough writes for pacing.
    pub(crate) fn adjust(&mut self, node: &Node, now: Duration, is_cpu_short: impl FnOnce() -> bool) {
        if now < self.adjusted_at + ROUND_PACER_PERIOD {
            return;
        }
        let elapsed = now - std::mem::replace(&mut self.adjusted_at, now);
        let previous_index = std::mem::replace(&mut self.adjusted_index, node.last_index());
        let rate = node.last_index().saturating_sub(previous_index) as f64 / elapsed.as_secs_f64();
        let ceiling = (ROUND_SPACING_PER_RATE.saturating_mul(rate as u32)).min(ROUND_SPACING_MAX);
        let wanted = if ceiling < ROUND_SPACING_MIN || node.is_only_member() {
            Duration::ZERO
        } else if is_cpu_short() {
            self.spacing + 2 * ROUND_SPACING_MIN
        } else {
            self.spacing * 3 / 4
        };
        self.spacing = if wanted < ROUND_SPACING_MIN {
            Duration::ZERO
        } else {
            wanted.min(ceiling)
        };
    }

    /// The end of the pause. A follower pauses longer, so that its writes can leave with its next acknowledgement.
    pub(super) fn next_round(&self, node: &Node) -> Duration {
        self.sent_at + self.spacing * if node.is_leader() { 2 } else { 3 } / 2
    }

    /// Whether new writes should wait. They do not wait on a follower that sends a message in this loop iteration.
    pub(super) fn is_pausing(&self, node: &Node, now: Duration) -> bool {
        now < self.next_round(node) && (node.is_leader() || now != self.sent_at)
    }

    /// Records what raft is about to send.
    pub(super) fn observe(&mut self, node: &Node, now: Duration) {
        let has_begun_round = std::mem::replace(&mut self.rounds, node.rounds()) != node.rounds();
        let has_sent = if node.is_leader() {
            has_begun_round
        } else {
            node.has_messages()
        };
        if has_sent {
            self.sent_at = now;
        }
    }
}
