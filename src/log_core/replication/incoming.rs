//! Validates raft messages from peers and steps raft with them.
//!
//! Every message is validated first, because raft-rs panics on input that breaks its invariants. A follower whose apply
//! lags drops further entries as backpressure, but still handles heartbeats and votes (safety rule 19).

use crate::consensus::node::Node;
use crate::fatal::RaftLogLossError;
use crate::membership::conf_change;
use crate::peer_protocol::validate::{self, InvalidMessage, RaftState};
use crate::repair::log_loss::LogLossDetector;
use crate::requests::bound_proposals::{self, BoundProposalFilter};
use raft::StateRole;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use ringd_proto::delta::is_delta_entry;
use ringd_state_machine::state::entry::check_entry;
use ringd_state_machine::state::members::Members;
use std::fmt::Display;
use std::time::Duration;

/// Minimum interval between log lines about rejected peer messages.
const RAFT_REFUSAL_REPORT: Duration = Duration::from_secs(10);

/// Validates incoming raft messages, counts the rejected ones and checks them for evidence of log loss.
pub(crate) struct RaftMessageValidator {
    /// Raft messages rejected since a rejection was last logged.
    rejected: u64,
    /// When the next rejected message may be logged.
    report_at: Duration,
    log_loss: LogLossDetector,
    pub bound: BoundProposalFilter,
    pub unapplied_max: usize,
    /// Whether apply is paused because the index is full. The member then takes no entries, since a snapshot can
    /// replace only those that it lacks.
    pub is_index_full: bool,
}

/// The raft state that messages are validated against.
struct RaftValidationState<'a> {
    node: &'a Node,
    members: &'a Members,
}

impl RaftState for RaftValidationState<'_> {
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

/// Validates a message against the current raft state.
pub(crate) fn admit(message: &Message, node: &Node, members: &Members) -> Result<(), InvalidMessage> {
    validate::against_raft_state(message, &RaftValidationState { node, members })
}

/// Refuses the payloads that raft would accept, but that would destroy this member's log or stop its apply.
fn check_payload(message: &Message, node: &Node) -> Result<(), InvalidMessage> {
    match message.get_msg_type() {
        // raft would discard its log for a snapshot that it lacks. Such a snapshot is installed outside raft.
        MessageType::MsgSnapshot => {
            let snapshot = message.get_snapshot().get_metadata();
            let is_known = snapshot.index <= node.commit_index() || node.term_at(snapshot.index) == Some(snapshot.term);
            is_known
                .then_some(())
                .ok_or(InvalidMessage::Snapshot("it came without its database"))
        }
        // A committed entry that cannot be decoded stops every member, at each restart too.
        MessageType::MsgPropose if node.is_leader() => message.entries.iter().try_for_each(check_proposed),
        _ => Ok(()),
    }
}

fn check_proposed(entry: &Entry) -> Result<(), InvalidMessage> {
    let malformed = |error: &dyn Display| InvalidMessage::Entries(format!("malformed request: {error}"));
    match entry.get_entry_type() {
        EntryType::EntryNormal if is_delta_entry(entry) => Ok(()),
        EntryType::EntryNormal => check_entry(&entry.data).map_err(|error| malformed(&error)),
        _ => conf_change::check(entry).map_err(|error| malformed(&error)),
    }
}

impl RaftMessageValidator {
    /// Creates a handler for incoming messages. A follower drops entries above `unapplied_max` unapplied bytes.
    pub(crate) fn new(tick: Duration, unapplied_max: usize) -> RaftMessageValidator {
        RaftMessageValidator {
            rejected: 0,
            report_at: Duration::ZERO,
            log_loss: LogLossDetector::new(tick),
            bound: BoundProposalFilter::default(),
            unapplied_max,
            is_index_full: false,
        }
    }

    /// Steps raft with the message if it is valid.
    pub(crate) fn step(&mut self, message: Message, node: &mut Node, members: &Members, now: Duration) {
        // Uncommitted entries alone must not block appends: a new leader commits them only with a later entry.
        let is_full = self.is_index_full || node.unapplied_bytes() > self.unapplied_max;
        let is_behind = is_full && node.is_apply_behind() && !node.is_leader();
        if is_behind && !message.entries.is_empty() {
            // Drop the append. The leader gets no response and resends, as after a lost message.
            return;
        }
        let validation = admit(&message, node, members).and_then(|()| check_payload(&message, node));
        self.log_loss.note(&message, &validation, node, now);
        match validation {
            Ok(()) if bound_proposals::is_bound(&message) => self.bound.append(message, node),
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
                "rejected Raft message from peer: {refusal}"
            );
            self.rejected = 0;
            self.report_at = now + RAFT_REFUSAL_REPORT;
        }
    }

    /// Fails if the messages have shown that this member lost acknowledged entries.
    pub(crate) fn check(&self) -> Result<(), RaftLogLossError> {
        self.log_loss.check()
    }
}
