//! Detects from the leader's heartbeats that this member has lost entries that it had acknowledged.
//!
//! If it kept voting or counting toward quorums, entries could be considered committed without being stored on a
//! majority. So it is repaired (`self_repair`), or exits as etcd does (`tocommit(…) is out of range`).
//!
//! **A correct cluster never triggers this.** A heartbeat's commit index is the minimum of the leader's commit index
//! and what this member has acknowledged to that leader in its term: in both raft-rs and etcd's raft, a new leader
//! starts every match index at 0. Acknowledged entries are durable here, and so is the term. Nothing removes them
//! during that term:
//!
//! * An append truncates only entries that differ from the leader's log, and acknowledged entries do not differ. An
//!   append of an earlier term is ignored, and one of a later term ends this term.
//! * A snapshot is installed only if the log lacks its last entry. It covers committed entries, which every later
//!   leader has, so the acknowledged entries end before that entry, and the WAL restarts after it
//!   (`bootstrap::restart_from_snapshot`). Messages are ignored during the installation (`LogCore::handle_peer`).
//! * Startup truncates only a torn tail, never durable entries.
//!
//! Heartbeats of an earlier term never count, however late they arrive: validation passes them on without checking
//! their contents, since raft ignores them.
//!
//! **One message is not enough**, because peers are not trusted. It takes a streak of [`LOG_LOST_HEARTBEATS`] from one
//! leader in one term, at least half a tick apart, since ReadIndex also sends heartbeats. Any message consistent with
//! this log resets the streak: a valid heartbeat, or an append that follows an existing entry. The real leader sends
//! one of those every tick, whatever is forged in its name.

use crate::consensus::node::Node;
use crate::fatal::RaftLogLossError;
use crate::peer_protocol::validate::InvalidMessage;
use raft::eraftpb::{Message, MessageType};
use std::time::Duration;

/// A member concludes that it has lost its log after this many consecutive heartbeats refer to entries beyond its end.
pub(crate) const LOG_LOST_HEARTBEATS: u32 = 3;

/// Consecutive heartbeats that refer to entries beyond this member's log.
#[derive(Clone, Copy, Debug)]
struct HeartbeatsBeyondLogEnd {
    leader: u64,
    term: u64,
    count: u32,
    /// When the last counted heartbeat arrived.
    last_at: Duration,
}

/// Collects evidence that this member's log has lost entries.
#[derive(Debug)]
pub(crate) struct LogLossDetector {
    tick: Duration,
    streak: Option<HeartbeatsBeyondLogEnd>,
    lost: Option<RaftLogLossError>,
}

impl LogLossDetector {
    /// Creates a detector; `tick` is the length of a raft tick.
    pub(crate) fn new(tick: Duration) -> LogLossDetector {
        LogLossDetector {
            tick,
            streak: None,
            lost: None,
        }
    }

    /// Fails once this member is known to have lost acknowledged log entries.
    pub(crate) fn check(&self) -> Result<(), RaftLogLossError> {
        self.lost.map_or(Ok(()), Err)
    }

    /// Counts a heartbeat whose commit index is beyond this log. Returns true after `LOG_LOST_HEARTBEATS` in a row.
    fn count(&mut self, leader: u64, term: u64, now: Duration) -> bool {
        let streak = self
            .streak
            .filter(|streak| (streak.leader, streak.term) == (leader, term));
        let count = match streak {
            Some(streak) if now < streak.last_at + self.tick / 2 => return false,
            streak => streak.map_or(0, |streak| streak.count) + 1,
        };
        self.streak = Some(HeartbeatsBeyondLogEnd {
            leader,
            term,
            count,
            last_at: now,
        });
        count >= LOG_LOST_HEARTBEATS
    }

    /// Checks a raft message and its validation result for evidence of log loss. Call it before raft sees the message.
    pub(crate) fn note(
        &mut self,
        message: &Message,
        validation: &Result<(), InvalidMessage>,
        node: &Node,
        now: Duration,
    ) {
        if message.term < node.term() {
            return;
        }
        let is_consistent = match (message.msg_type(), validation) {
            (MessageType::MsgHeartbeat, Ok(())) => true,
            // A valid append may also probe beyond the end of the log.
            (MessageType::MsgAppend, Ok(())) => message.index <= node.last_index(),
            _ => false,
        };
        if is_consistent {
            self.streak = None;
            return;
        }
        let Err(InvalidMessage::BeyondLog { index, last }) = *validation else {
            return;
        };
        // If this member knows the leader of the term, only that leader's heartbeats count as evidence of log loss. A
        // member that has lost all its data has no term yet, or has learned the term from an election.
        let leader = message.from;
        let known = node.leader();
        let may_lead = message.term > node.term() || known == 0 || known == leader;
        let is_evidence = may_lead && message.msg_type() == MessageType::MsgHeartbeat;
        if is_evidence && self.count(leader, message.term, now) {
            let term = message.term;
            self.lost = Some(RaftLogLossError {
                leader,
                term,
                index,
                last,
            });
        }
    }
}
