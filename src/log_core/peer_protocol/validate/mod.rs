//! Validates messages from peers before they reach raft.
//!
//! raft-rs trusts its peers: a message that violates its invariants panics (`fatal!`, an index out of bounds, an
//! overflow) or, worse, is accepted. Validation has two stages. [`stateless`] needs only the message: its type, sender,
//! terms, indexes, entries and sizes. [`against_raft_state`] also uses the member's [`RaftState`], which must be the
//! state in which raft will process the message, so call it immediately before `step`.
//!
//! A correct member never sends a message that is rejected here, with two exceptions: messages that were in flight when
//! their sender was removed, and messages that would make things worse after committed logs have diverged.
//!
//! The rules were checked against raft-rs 0.7. Each states what raft does without it, and `tests.rs` demonstrates that.

#[cfg(test)]
mod tests;

use super::wire::{self, ConfChange};
use crate::limits::{CONTEXT_BYTES_MAX, POSITION_MAX};
use raft::StateRole;
use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType};
use ringd_proto::delta::{DeltaEntry, is_delta_entry};

/// Why a message must not reach raft.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMessage {
    #[error("message is addressed to another member, {0:x}")]
    NotForUs(u64),
    /// The sender's ID is 0 or this member's own.
    #[error("message has invalid sender {0:x}")]
    Sender(u64),
    /// The `from` field does not match the peer on whose connection the message arrived.
    #[error("message from peer {peer:x} claims to be from {claimed:x}")]
    OtherSender { peer: u64, claimed: u64 },
    #[error("member {0:x} was removed from the cluster")]
    Removed(u64),
    /// A local or unknown message type.
    #[error("message type {0} is not valid between members")]
    Kind(i32),
    /// The term is set where it must be 0, is 0 where it must be set, or is implausibly large.
    #[error("message has invalid term {0}")]
    Term(u64),
    /// An implausibly large index or term.
    #[error("message field {field} is out of range: {value}")]
    Number { field: &'static str, value: u64 },
    /// Entries that are malformed, out of sequence, or not allowed in this message type.
    #[error("message has invalid entries: {0}")]
    Entries(String),
    /// The message's `context` field is missing or too long.
    #[error("raft message has a context field of invalid length {0}")]
    Context(usize),
    /// Snapshot metadata that raft cannot restore.
    #[error("message has invalid snapshot metadata: {0}")]
    Snapshot(&'static str),
    /// The message acknowledges or commits entries that the local log lacks. In a heartbeat this can mean that the
    /// local log was lost: see `log_core::repair::log_loss`.
    #[error("raft message refers to index {index}, but this member's last log index is {last}")]
    BeyondLog { index: u64, last: u64 },
    /// The message contradicts a committed entry, so one of the two members has lost or altered its log.
    #[error("entry {index} has term {theirs} on the peer, but is committed locally with term {ours}")]
    Diverged {
        index: u64,
        /// The entry's term on the sender.
        theirs: u64,
        /// The entry's term in the local log.
        ours: u64,
    },
    /// The message would start or win an election, but this member is not a voter or has unpersisted raft state.
    #[error("this member cannot campaign: it is not a voter, or has unpersisted raft state or a stuck thread")]
    MayNotLead,
    /// The message is only valid for a leader that is part of its own configuration.
    #[error("this member is not the leader, or is no longer in the cluster")]
    NotLeading,
}

/// The parts of the member's raft state that validation needs.
pub trait RaftState {
    fn id(&self) -> u64;
    fn role(&self) -> StateRole;
    fn term(&self) -> u64;
    /// The last log index, persisted or not.
    fn last_index(&self) -> u64;
    /// The commit index.
    fn committed(&self) -> u64;
    /// The term of an entry in the log or of the last compacted entry; otherwise `None` or 0.
    fn term_at(&self, index: u64) -> Option<u64>;
    /// Whether the member is a voter or learner in raft's configuration.
    fn is_member(&self) -> bool;
    /// Whether the member is a voter and has no unpersisted entries or snapshot.
    fn may_campaign(&self) -> bool;
    /// Whether the member `id` was removed from the cluster.
    fn is_removed(&self, id: u64) -> bool;
}

/// Validates a message without using raft's state. `sender` is the peer that delivered it, if known.
pub fn stateless(message: &Message, local: u64, sender: Option<u64>) -> Result<(), InvalidMessage> {
    let kind = u64::try_from(message.msg_type).ok().and_then(wire::kind_of);
    let kind = kind.ok_or(InvalidMessage::Kind(message.msg_type))?;
    if message.to != local {
        return Err(InvalidMessage::NotForUs(message.to));
    }
    if message.from == 0 || message.from == local {
        return Err(InvalidMessage::Sender(message.from));
    }
    // Forwarded messages keep their original sender in `from`, and `MsgTransferLeader` has the transferee there.
    use MessageType::{MsgPropose, MsgReadIndex, MsgTransferLeader};
    let is_forwarded = matches!(kind, MsgPropose | MsgReadIndex | MsgTransferLeader);
    if let Some(peer) = sender.filter(|sender| *sender != message.from && !is_forwarded) {
        let claimed = message.from;
        return Err(InvalidMessage::OtherSender { peer, claimed });
    }
    check_ranges(message)?;
    // raft cannot forward a proposal or ReadIndex that has a term, and treats any other message without one as local.
    let has_term = !matches!(kind, MsgPropose | MsgReadIndex);
    if has_term != (message.term != 0) || message.term > POSITION_MAX {
        return Err(InvalidMessage::Term(message.term));
    }
    if message.context.len() > CONTEXT_BYTES_MAX {
        return Err(InvalidMessage::Context(message.context.len()));
    }
    match kind {
        MessageType::MsgAppend => check_entry_sequence(message)?,
        MessageType::MsgPropose => check_proposal(message)?,
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => check_read_index(message)?,
        _ if !message.entries.is_empty() => {
            return Err(InvalidMessage::Entries(format!(
                "{} must not have entries",
                wire::name(kind)
            )));
        }
        _ => {}
    }
    if kind == MessageType::MsgSnapshot {
        check_snapshot(message)?;
    }
    Ok(())
}

/// Rejects implausibly large indexes and terms, because raft does unchecked arithmetic on them.
fn check_ranges(message: &Message) -> Result<(), InvalidMessage> {
    let fields = [
        ("index", message.index),
        ("logTerm", message.log_term),
        ("commit", message.commit),
        ("rejectHint", message.reject_hint),
    ];
    match fields.into_iter().find(|(_, value)| *value > POSITION_MAX) {
        Some((field, value)) => Err(InvalidMessage::Number { field, value }),
        None => Ok(()),
    }
}

/// Entries must be contiguous and follow the entry that they are appended to. raft does not check index or term: it
/// panics on a gap, and assumes that it already has an entry with term 0.
fn check_entry_sequence(message: &Message) -> Result<(), InvalidMessage> {
    let invalid = |text: String| Err(InvalidMessage::Entries(text));
    // Only index 0 has term 0. raft also reports term 0 for indexes past the end of the log, so those would match.
    if (message.index == 0) != (message.log_term == 0) || message.log_term > message.term {
        return invalid(format!(
            "previous index {} with term {} is impossible in term {}",
            message.index, message.log_term, message.term
        ));
    }
    let mut index = message.index;
    let mut term = message.log_term.max(1);
    for entry in &message.entries {
        index += 1;
        if entry.index != index {
            return invalid(format!("found index {}, expected {index}", entry.index));
        }
        if entry.term < term || entry.term > message.term {
            return invalid(format!(
                "entry {index} has term {}, expected {term} to {}",
                entry.term, message.term
            ));
        }
        term = entry.term;
        check_entry_content(entry.entry_type, &entry.data)?;
    }
    Ok(())
}

/// Validates a proposal: an empty one makes a leader panic.
fn check_proposal(message: &Message) -> Result<(), InvalidMessage> {
    if message.entries.is_empty() {
        return Err(InvalidMessage::Entries("empty proposal".to_string()));
    }
    let is_malformed = |entry: &Entry| is_delta_entry(entry) && DeltaEntry::parse(&entry.data).is_none();
    if message.entries.iter().any(is_malformed) {
        return Err(InvalidMessage::Entries(
            "malformed or oversized delta entry".to_string(),
        ));
    }
    let mut entries = message.entries.iter();
    entries.try_for_each(|entry| check_entry_content(entry.entry_type, &entry.data))
}

/// Rejects entries that no member could apply. This must not reject anything that a leader, ringd or etcd, would
/// append: the leader would resend the entry forever.
fn check_entry_content(kind: i32, data: &bytes::Bytes) -> Result<(), InvalidMessage> {
    match EntryType::try_from(kind) {
        Ok(EntryType::EntryNormal) => Ok(()),
        Ok(EntryType::EntryConfChange) => match ConfChange::decode(data.clone()) {
            Ok(_) => Ok(()),
            Err(error) => Err(InvalidMessage::Entries(format!("malformed ConfChange: {error}"))),
        },
        Ok(EntryType::EntryConfChangeV2) => Err(InvalidMessage::Entries("ConfChangeV2 is not supported".to_string())),
        Err(_) => Err(InvalidMessage::Entries(format!("unknown entry type {kind}"))),
    }
}

/// Whether an entry is well-formed enough for every member to apply it.
#[cfg(any(test, feature = "testing"))]
pub(super) fn is_applicable(entry: &Entry) -> bool {
    check_entry_content(entry.entry_type, &entry.data).is_ok()
}

/// Validates a ReadIndex message: raft uses the first entry without checking that there is one, and keeps its data as
/// the ReadIndex context.
fn check_read_index(message: &Message) -> Result<(), InvalidMessage> {
    let [entry] = &message.entries[..] else {
        return Err(InvalidMessage::Entries(format!(
            "found {} entries, expected 1",
            message.entries.len()
        )));
    };
    match entry.data.len() {
        1..=CONTEXT_BYTES_MAX => Ok(()),
        length => Err(InvalidMessage::Context(length)),
    }
}

/// Validates snapshot metadata: raft restores the configuration and panics if the result differs from the snapshot's.
fn check_snapshot(message: &Message) -> Result<(), InvalidMessage> {
    let invalid = |text| Err(InvalidMessage::Snapshot(text));
    let metadata = message.get_snapshot().get_metadata();
    if metadata.index == 0 || metadata.index > POSITION_MAX {
        return invalid("index is 0 or out of range");
    }
    if metadata.term == 0 || metadata.term > message.term {
        return invalid("term is 0 or later than the message's");
    }
    let ConfState {
        voters,
        learners,
        voters_outgoing,
        learners_next,
        auto_leave,
    } = metadata.get_conf_state();
    if !voters_outgoing.is_empty() || !learners_next.is_empty() || *auto_leave {
        return invalid("joint configurations are not supported");
    }
    let mut ids: Vec<u64> = voters.iter().chain(learners).copied().collect();
    ids.sort_unstable();
    if voters.is_empty() || ids[0] == 0 || ids.windows(2).any(|pair| pair[0] == pair[1]) {
        return invalid("configuration has no voters, contains ID 0, or contains a duplicate");
    }
    Ok(())
}

/// Validates a message both on its own and against raft's state. Call this immediately before raft steps the message.
pub fn against_raft_state(message: &Message, state: &impl RaftState) -> Result<(), InvalidMessage> {
    stateless(message, state.id(), None)?;
    if state.is_removed(message.from) {
        return Err(InvalidMessage::Removed(message.from));
    }
    // raft looks only at the term of a message from an earlier term.
    if message.term != 0 && message.term < state.term() {
        return Ok(());
    }
    match message.msg_type() {
        MessageType::MsgAppend => check_append(message, state),
        MessageType::MsgHeartbeat => within_log(message.commit, state),
        MessageType::MsgSnapshot => {
            let metadata = message.get_snapshot().get_metadata();
            same_as_committed(metadata.index, metadata.term, state)
        }
        MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse if is_current_leader(message, state) => {
            // A leader outside its configuration panics when it looks up its own progress.
            if !state.is_member() {
                return Err(InvalidMessage::NotLeading);
            }
            // Without this check, the leader would send the follower a commit index beyond the follower's log.
            within_log(if message.reject { 0 } else { message.index }, state)
        }
        MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
            let counts = matches!(state.role(), StateRole::Candidate | StateRole::PreCandidate);
            may_lead(!counts || message.reject, state)
        }
        MessageType::MsgTimeoutNow => may_lead(state.role() != StateRole::Follower && !is_newer(message, state), state),
        // A follower would forward `MsgTransferLeader`, and raft panics on forwarding a message that has a term.
        MessageType::MsgTransferLeader if state.role() != StateRole::Leader => Err(InvalidMessage::NotLeading),
        _ => Ok(()),
    }
}

fn is_newer(message: &Message, state: &impl RaftState) -> bool {
    message.term > state.term()
}

fn is_current_leader(message: &Message, state: &impl RaftState) -> bool {
    state.role() == StateRole::Leader && !is_newer(message, state)
}

/// Rejects a message that would start or win an election while raft has unpersisted state, because raft would panic.
fn may_lead(changes_nothing: bool, state: &impl RaftState) -> Result<(), InvalidMessage> {
    if changes_nothing || state.may_campaign() {
        Ok(())
    } else {
        Err(InvalidMessage::MayNotLead)
    }
}

fn within_log(index: u64, state: &impl RaftState) -> Result<(), InvalidMessage> {
    let last = state.last_index();
    if index > last {
        return Err(InvalidMessage::BeyondLog { index, last });
    }
    Ok(())
}

/// An append must not contradict a committed entry.
fn check_append(message: &Message, state: &impl RaftState) -> Result<(), InvalidMessage> {
    same_as_committed(message.index, message.log_term, state)?;
    let committed = state.committed();
    let mut known = message.entries.iter().take_while(|entry| entry.index <= committed);
    known.try_for_each(|entry| same_as_committed(entry.index, entry.term, state))
}

fn same_as_committed(index: u64, theirs: u64, state: &impl RaftState) -> Result<(), InvalidMessage> {
    if index > state.committed() {
        return Ok(());
    }
    match state.term_at(index) {
        // No entry has term 0: raft returns that for entries that it does not have.
        Some(ours) if ours != theirs && ours != 0 => Err(InvalidMessage::Diverged { index, theirs, ours }),
        _ => Ok(()),
    }
}
