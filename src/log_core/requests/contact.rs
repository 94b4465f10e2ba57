//! Detects that this member was cut off or frozen, so that it does not propose its pending writes again (safety rule
//! 33).
//!
//! The clients may have given up unnoticed, and written newer values through other members meanwhile. A member that
//! stays in contact has no such risk: while it waits for a leader, no other member completes a write either.
//!
//! TCP delivers the messages of a partition late instead of losing them, so a vote request alone proves no contact.

use raft::StateRole;
use raft::eraftpb::MessageType;
use ringd_injected_bugs::is_injected;
use std::time::Duration;

/// A member in contact with a quorum expects an election to begin within this many election timeouts, and to end within
/// as many again.
const CONTACT_ELECTIONS: u32 = 2;

/// raft's state after a tick or a message.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RaftFacts {
    pub term: u64,
    pub role: StateRole,
    /// 0 if none is known.
    pub leader: u64,
    pub is_transferring: bool,
}

/// The writes that are not to be proposed again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ContactLoss {
    /// All writes, including those that flow control holds: this member has lost its leadership without a transfer.
    Deposed,
    /// The writes that arrived at least this long ago.
    OlderThan(Duration),
}

/// This member's contact with its leader.
pub(crate) struct LeaderContact {
    election_timeout: Duration,
    last: RaftFacts,
    /// When the next message of this term's leader is overdue.
    expires_at: Duration,
}

impl LeaderContact {
    pub(super) fn new(election_timeout: Duration) -> LeaderContact {
        LeaderContact {
            election_timeout,
            last: RaftFacts::default(),
            expires_at: Duration::ZERO,
        }
    }

    /// Whether a follower hears its leader. If not, a message might wait in the transport until a partition ends.
    pub(super) fn is_current(&self, now: Duration) -> bool {
        now < self.expires_at
    }

    /// Call this after raft has ticked, or has stepped a `message`, which is given as its type and its sender.
    pub(super) fn observe(
        &mut self,
        facts: RaftFacts,
        message: Option<(MessageType, u64)>,
        now: Duration,
    ) -> Option<ContactLoss> {
        use MessageType::{MsgAppend, MsgHeartbeat, MsgRequestVote};
        let last = std::mem::replace(&mut self.last, facts);
        let silence_max = self.election_timeout / 2;
        let election_max = CONTACT_ELECTIONS * self.election_timeout;
        // A leader ignores every vote request but that of a transfer.
        let takes_part = matches!(message, Some((MsgRequestVote, _))) || facts.role != StateRole::Follower;
        let mut loss = None;
        if facts.term != last.term {
            self.expires_at = now + election_max;
            loss = Some(ContactLoss::OlderThan(if takes_part && !is_injected!(DoubtsContact) {
                election_max
            } else {
                silence_max
            }));
        }
        if matches!(message, Some((MsgHeartbeat | MsgAppend, from)) if from == facts.leader) {
            if !self.is_current(now) {
                loss = Some(ContactLoss::OlderThan(Duration::ZERO));
            }
            self.expires_at = now + silence_max;
        }
        if last.role == StateRole::Leader && !takes_part && !last.is_transferring {
            loss = Some(ContactLoss::Deposed);
        }
        loss
    }
}

#[cfg(test)]
mod tests {
    use super::ContactLoss::*;
    use super::*;
    use MessageType::*;
    use StateRole::*;

    /// A time in milliseconds, a message's type, and then the term, the role and the leader, which has sent it.
    type Step = (u64, Option<MessageType>, u64, StateRole, u64);

    const FOLLOWS: Step = (0, Some(MsgHeartbeat), 1, Follower, 2);
    const LEADS: Step = (0, None, 1, Leader, 1);

    /// Whether a write that arrives with the first step is proposed again after the last.
    fn proposes_again(steps: &[Step]) -> bool {
        let mut contact = LeaderContact::new(Duration::from_secs(1));
        steps.iter().all(|&(ms, kind, term, role, leader)| {
            let now = Duration::from_millis(ms);
            let facts = RaftFacts {
                term,
                role,
                leader,
                is_transferring: false,
            };
            match contact.observe(facts, kind.map(|kind| (kind, leader)), now) {
                None => true,
                Some(Deposed) => false,
                Some(OlderThan(age)) => now < age,
            }
        })
    }

    fn votes(ms: u64) -> Step {
        (ms, Some(MsgRequestVote), 2, Follower, 0)
    }

    fn hears_next_leader(ms: u64) -> Step {
        (ms, Some(MsgAppend), 2, Follower, 3)
    }

    #[test]
    fn rule_33_member_that_takes_part_in_the_election_proposes_again() {
        assert!(proposes_again(&[FOLLOWS, votes(1100), hears_next_leader(1110)]));
        assert!(
            proposes_again(&[FOLLOWS, votes(1600), hears_next_leader(2600)]),
            "slow disks"
        );
        assert!(proposes_again(&[
            FOLLOWS,
            (1100, Some(MsgRequestPreVoteResponse), 2, Candidate, 0)
        ]));
        assert!(proposes_again(&[LEADS, votes(10), hears_next_leader(20)]), "a transfer");
        assert!(
            proposes_again(&[FOLLOWS, hears_next_leader(30)]),
            "an early election among five"
        );
    }

    #[test]
    fn rule_33_member_that_was_cut_off_or_frozen_does_not_propose_again() {
        assert!(!proposes_again(&[LEADS, (1000, None, 1, Follower, 0)]), "no quorum");
        assert!(!proposes_again(&[LEADS, hears_next_leader(100)]));
        assert!(!proposes_again(&[FOLLOWS, (600, Some(MsgHeartbeat), 1, Follower, 2)]));
        assert!(!proposes_again(&[FOLLOWS, hears_next_leader(600)]));
        assert!(!proposes_again(&[FOLLOWS, votes(2000)]), "a late vote request");
        assert!(!proposes_again(&[FOLLOWS, votes(100), hears_next_leader(2100)]));
    }
}
