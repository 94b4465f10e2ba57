//! Raft's messages from other members, on their way to raft.
//!
//! Nothing reaches raft that the gate has not seen: raft-rs panics on what breaks its invariants. A follower that does
//! not get on with applying takes no more entries, while heartbeats and votes go on (rule 19).

use super::log_loss::LogLossDetector;
use crate::consensus::node::Node;
use crate::limits::RAFT_REFUSAL_REPORT;
use crate::log_core::fatal::Fatal;
use crate::peers::transport::validate::{self, InvalidMessage, RaftState};
use crate::state::members::Members;
use raft::StateRole;
use raft::eraftpb::Message;
use std::time::Duration;

/// What was learned from them beside what raft makes of them.
pub struct Incoming {
    /// How many the gate has refused since the last line about them.
    rejected: u64,
    /// When the next line may be written.
    report_at: Duration,
    /// What some of them say of this member's log.
    log_loss: LogLossDetector,
    unapplied_max: usize,
}

/// What the gate looks at.
struct RaftView<'a> {
    node: &'a Node,
    members: &'a Members,
}

impl RaftState for RaftView<'_> {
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
pub fn admit(message: &Message, node: &Node, members: &Members) -> Result<(), InvalidMessage> {
    validate::against_raft_state(message, &RaftView { node, members })
}

impl Incoming {
    /// Nothing was heard yet.
    pub fn new(tick: Duration, unapplied_max: usize) -> Incoming {
        Incoming {
            rejected: 0,
            report_at: Duration::ZERO,
            log_loss: LogLossDetector::new(tick),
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
        let validation = admit(&message, node, members);
        self.log_loss.note(&message, &validation, node, now);
        match validation {
            Ok(()) => node.step(message),
            Err(refusal) => self.reject(&message, &refusal, now),
        }
    }

    fn reject(&mut self, message: &Message, refusal: &InvalidMessage, now: Duration) {
        self.rejected += 1;
        if now >= self.report_at {
            tracing::warn!(
                from = format_args!("{:x}", message.from),
                kind = ?message.get_msg_type(),
                count = self.rejected,
                "refused a message of a peer: {refusal}"
            );
            self.rejected = 0;
            self.report_at = now + RAFT_REFUSAL_REPORT;
        }
    }

    /// An error when something was learned with which this member can't go on.
    pub fn check(&self) -> Result<(), Fatal> {
        Ok(self.log_loss.check()?)
    }
}
