//! Replaces a leader whose process is gone without waiting for the election timeout (safety rule 34).
//!
//! A follower that finds the leader's connections closed and its port refusing forgets the leader for a short time. It
//! then grants pre-votes, and asks for them in its turn. The other voters ignore it while they have a leader, so an
//! election begins only if a quorum has seen the same.
//!
//! An election takes one round. Of two pre-candidates whose requests cross, one withdraws. A follower that refuses a
//! pre-vote because its own log is longer campaigns at once, if it has lost the leader too.

use crate::consensus::node::Node;
use crate::limits::LEADER_LOSS_WINDOW;
use std::time::Duration;

/// The time between the campaigns of two voters that have found the leader's process gone.
const LEADER_LOSS_TURN: Duration = Duration::from_millis(10);

struct Suspicion {
    leader: u64,
    term: u64,
    until: Duration,
    campaign_at: Duration,
    /// The time in which all other voters have had their turn.
    round: Duration,
}

/// A follower's suspicion that the leader's process is gone.
#[derive(Default)]
pub(crate) struct LeaderLossDetector {
    suspicion: Option<Suspicion>,
}

impl LeaderLossDetector {
    /// Handles the transport's report that the process of member `id` is gone.
    pub(crate) fn on_gone(&mut self, id: u64, node: &mut Node, now: Duration) {
        let Some(rank) = node.campaign_rank().filter(|_| id == node.leader()) else {
            return;
        };
        if node.forget_leader() {
            self.suspicion = Some(Suspicion {
                leader: id,
                term: node.term(),
                until: now + LEADER_LOSS_WINDOW,
                // Even the first voter waits for one turn, so that the others notice the loss too.
                campaign_at: now + LEADER_LOSS_TURN * (1 + rank as u32),
                round: LEADER_LOSS_TURN * node.conf_state().voters.len() as u32,
            });
        }
    }

    /// Asks for pre-votes if it is this member's turn, or follows the leader again if no quorum has agreed in time.
    pub(crate) fn poll(&mut self, node: &mut Node, now: Duration) {
        self.suspicion
            .take_if(|suspicion| node.leader() != 0 || node.term() != suspicion.term);
        if let Some(suspicion) = self.suspicion.take_if(|suspicion| now >= suspicion.until) {
            node.resume_following(suspicion.leader);
        }
        if let Some(suspicion) = self.suspicion.as_mut().filter(|suspicion| now >= suspicion.campaign_at) {
            suspicion.campaign_at = now + suspicion.round;
            if node.may_campaign() {
                // raft refuses while a membership change is not applied; a later round tries again.
                let _ = node.campaign();
            }
        }
    }

    /// Whether this member has forgotten a leader that it may yet follow again.
    pub(crate) fn is_suspecting(&self, node: &Node) -> bool {
        let suspicion = self.suspicion.as_ref();
        suspicion.is_some_and(|suspicion| node.leader() == 0 && node.term() == suspicion.term)
    }

    /// When `poll` must run next.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        (self.suspicion.as_ref()).map(|suspicion| suspicion.campaign_at.min(suspicion.until))
    }
}
