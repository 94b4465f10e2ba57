//! Raft's messages from other members, on their way to raft.
//!
//! Nothing reaches raft that the gate has not seen: raft-rs panics on what breaks its invariants. A follower that does
//! not get on with applying takes no more entries, while heartbeats and votes go on (rule 19).

use super::log_loss::Doubt;
use crate::consensus::node::Node;
use crate::limits::RAFT_REFUSAL_REPORT;
use crate::log_core::fatal::Fatal;
use crate::peers::transport::gate::{self, RaftState, Refusal};
use crate::state::members::Members;
use raft::StateRole;
use raft::eraftpb::Message;
use std::time::Duration;

/// What was learned from them beside what raft makes of them.
pub struct Incoming {
    /// How many the gate has refused since the last line about them.
    refused: u64,
    /// When the next line may be written.
    report_at: Duration,
    /// What some of them say of this member's log.
    doubt: Doubt,
    unapplied_max: usize,
}

/// What the gate looks at.
struct Guarded<'a> {
    node: &'a Node,
    members: &'a Members,
}

impl RaftState for Guarded<'_> {
    fn id(&self) -> u64 {
        self.node.id()
    }

    fn role(&self) -> StateRole {
        self.node.role()
    }

    fn term(&self) -> u64 {
        self.node.term()
    }

    fn last_index(&self) -> u64 {
        self.node.last_index()
    }

    fn committed(&self) -> u64 {
        self.node.commit_index()
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        self.node.term_at(index)
    }

    fn is_member(&self) -> bool {
        self.node.is_member()
    }

    fn may_campaign(&self) -> bool {
        self.node.may_campaign()
    }

    fn is_removed(&self, id: u64) -> bool {
        self.members.is_removed(id)
    }
}

/// Whether the gate lets a message pass.
pub fn admit(message: &Message, node: &Node, members: &Members) -> Result<(), Refusal> {
    gate::check(message, &Guarded { node, members })
}

impl Incoming {
    /// Nothing was heard yet.
    pub fn new(tick: Duration, unapplied_max: usize) -> Incoming {
        Incoming {
            refused: 0,
            report_at: Duration::ZERO,
            doubt: Doubt::new(tick),
            unapplied_max,
        }
    }

    /// Gives a message to raft, if the gate lets it pass.
    pub fn step(&mut self, message: Message, node: &mut Node, members: &Members, now: Duration) {
        // Uncommitted entries alone are no reason: a new leader commits them only with a later entry of its own.
        let is_behind = node.unapplied_bytes() > self.unapplied_max && node.has_committed() && !node.is_leader();
        if is_behind && !message.entries.is_empty() {
            // The leader hears nothing of it and tries again, as after a loss.
            return;
        }
        let judged = admit(&message, node, members);
        self.doubt.note(&message, &judged, node, now);
        match judged {
            Ok(()) => node.step(message),
            Err(refusal) => self.refuse(&message, &refusal, now),
        }
    }

    fn refuse(&mut self, message: &Message, refusal: &Refusal, now: Duration) {
        self.refused += 1;
        if now >= self.report_at {
            tracing::warn!(
                from = format_args!("{:x}", message.from),
                kind = ?message.get_msg_type(),
                count = self.refused,
                "refused a message of a peer: {refusal}"
            );
            self.refused = 0;
            self.report_at = now + RAFT_REFUSAL_REPORT;
        }
    }

    /// An error when something was learned with which this member can't go on.
    pub fn check(&self) -> Result<(), Fatal> {
        Ok(self.doubt.check()?)
    }
}
