//! `raftpb.Message` and its nested types.
//!
//! The encoder writes fields in field number order. It always writes a message's type and an entry's type, term and
//! index, and other fields only if they are nonzero. etcd 3.7 writes only the fields that are set, older versions also
//! write zeros, and all versions read both forms.

use super::fields::{EncodedLengthCounter, FieldValue, ProtobufOutput};
use super::{EncodeError, MessageOutput, WireError};
use crate::limits::{CONFIGURATION_MEMBERS_MAX, CONTEXT_BYTES_MAX, MESSAGE_ENTRIES_MAX};
use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType, Snapshot, SnapshotMetadata};

/// The type of a `MsgProp` with bound proposals, whose term is in field 15. etcd and older releases ignore this type,
/// so they neither append such a proposal nor pass it on.
const BOUND_PROPOSAL: u64 = 1002;
/// The type of a `MsgProp` with conditional proposals, whose index is in `commit`. They may also be bound. A member
/// that would not check the condition ignores this type too.
const CONDITIONAL_PROPOSAL: u64 = 1003;

/// Maps a raftpb message type to raft-rs's. `None` unless members send it to each other.
pub fn kind_of(number: u64) -> Option<MessageType> {
    Some(match number {
        2 => MessageType::MsgPropose,
        3 => MessageType::MsgAppend,
        4 => MessageType::MsgAppendResponse,
        5 => MessageType::MsgRequestVote,
        6 => MessageType::MsgRequestVoteResponse,
        7 => MessageType::MsgSnapshot,
        8 => MessageType::MsgHeartbeat,
        9 => MessageType::MsgHeartbeatResponse,
        13 => MessageType::MsgTransferLeader,
        14 => MessageType::MsgTimeoutNow,
        15 => MessageType::MsgReadIndex,
        16 => MessageType::MsgReadIndexResp,
        17 => MessageType::MsgRequestPreVote,
        18 => MessageType::MsgRequestPreVoteResponse,
        _ => return None,
    })
}

/// etcd's name for a message type, for log lines.
pub fn name(kind: MessageType) -> &'static str {
    match kind {
        MessageType::MsgHup => "MsgHup",
        MessageType::MsgBeat => "MsgBeat",
        MessageType::MsgPropose => "MsgProp",
        MessageType::MsgAppend => "MsgApp",
        MessageType::MsgAppendResponse => "MsgAppResp",
        MessageType::MsgRequestVote => "MsgVote",
        MessageType::MsgRequestVoteResponse => "MsgVoteResp",
        MessageType::MsgSnapshot => "MsgSnap",
        MessageType::MsgHeartbeat => "MsgHeartbeat",
        MessageType::MsgHeartbeatResponse => "MsgHeartbeatResp",
        MessageType::MsgUnreachable => "MsgUnreachable",
        MessageType::MsgSnapStatus => "MsgSnapStatus",
        MessageType::MsgCheckQuorum => "MsgCheckQuorum",
        MessageType::MsgTransferLeader => "MsgTransferLeader",
        MessageType::MsgTimeoutNow => "MsgTimeoutNow",
        MessageType::MsgReadIndex => "MsgReadIndex",
        MessageType::MsgReadIndexResp => "MsgReadIndexResp",
        MessageType::MsgRequestPreVote => "MsgPreVote",
        MessageType::MsgRequestPreVoteResponse => "MsgPreVoteResp",
    }
}

/// The raftpb number of a sendable message's type. Types that both libraries have share their numbers.
fn number_of(message: &Message) -> Result<u64, EncodeError> {
    if message.request_snapshot != 0 {
        return Err(EncodeError::RequestSnapshot);
    }
    let number = u64::try_from(message.msg_type).ok();
    number
        .filter(|number| kind_of(*number).is_some())
        .ok_or(EncodeError::Local(message.msg_type))
}

/// The commit index to send or accept. In raftpb only appends, heartbeats and snapshots have one.
fn commit_of(message: &Message) -> u64 {
    use MessageType::{MsgAppend, MsgHeartbeat, MsgSnapshot};
    match message.msg_type() {
        MsgAppend | MsgHeartbeat | MsgSnapshot => message.commit,
        _ => 0,
    }
}

/// Appends the encoded message to `out`.
pub fn encode(message: &Message, out: &mut impl MessageOutput) -> Result<(), EncodeError> {
    number_of(message)?;
    put_message(out, message);
    Ok(())
}

/// Bytes that `encode` would append.
pub fn encoded_length(message: &Message) -> usize {
    measure(|length| put_message(length, message))
}

/// Appends an encoded entry to `out`.
pub(crate) fn encode_entry(entry: &Entry, out: &mut impl MessageOutput) {
    put_entry(out, entry);
}

/// Bytes that `encode_entry` would append.
pub fn entry_length(entry: &Entry) -> usize {
    measure(|length| put_entry(length, entry))
}

fn measure(write: impl FnOnce(&mut EncodedLengthCounter)) -> usize {
    let mut length = EncodedLengthCounter::default();
    write(&mut length);
    length.0
}

fn put_message(out: &mut impl ProtobufOutput, message: &Message) {
    let is_bound = message.msg_type() == MessageType::MsgPropose && message.commit_term != 0;
    let is_conditional = message.msg_type() == MessageType::MsgPropose && message.commit != 0;
    let (number, commit) = match (is_conditional, is_bound) {
        (true, _) => (CONDITIONAL_PROPOSAL, message.commit),
        (false, true) => (BOUND_PROPOSAL, 0),
        (false, false) => (message.msg_type as u64, commit_of(message)),
    };
    out.field(1, number);
    out.nonzero(2, message.to);
    out.nonzero(3, message.from);
    out.nonzero(4, message.term);
    out.nonzero(5, message.log_term);
    out.nonzero(6, message.index);
    for entry in &message.entries {
        out.head(7, entry_length(entry));
        put_entry(out, entry);
    }
    out.nonzero(8, commit);
    if let Some(snapshot) = &message.snapshot {
        out.head(9, measure(|length| put_snapshot(length, snapshot)));
        put_snapshot(out, snapshot);
    }
    out.nonzero(10, message.reject.into());
    out.nonzero(11, message.reject_hint);
    out.bytes(12, &message.context);
    if is_bound {
        out.field(15, message.commit_term);
    }
}

fn put_entry(out: &mut impl ProtobufOutput, entry: &Entry) {
    out.field(1, entry.entry_type as u64);
    out.field(2, entry.term);
    out.field(3, entry.index);
    out.bytes(4, &entry.data);
}

fn put_snapshot(out: &mut impl ProtobufOutput, snapshot: &Snapshot) {
    out.bytes(1, &snapshot.data);
    if let Some(metadata) = &snapshot.metadata {
        out.head(2, measure(|length| put_metadata(length, metadata)));
        put_metadata(out, metadata);
    }
}

fn put_metadata(out: &mut impl ProtobufOutput, metadata: &SnapshotMetadata) {
    if let Some(state) = &metadata.conf_state {
        out.head(1, measure(|length| put_conf_state(length, state)));
        put_conf_state(out, state);
    }
    out.field(2, metadata.index);
    out.field(3, metadata.term);
}

fn put_conf_state(out: &mut impl ProtobufOutput, state: &ConfState) {
    let lists = [
        &state.voters,
        &state.learners,
        &state.voters_outgoing,
        &state.learners_next,
    ];
    for (field, list) in (1..).zip(lists) {
        list.iter().for_each(|id| out.field(field, *id));
    }
    out.field(5, state.auto_leave.into());
}

/// Decodes a raft message. Its payloads share memory with `bytes`.
pub fn decode(bytes: Bytes) -> Result<Message, WireError> {
    let mut message = Message::default();
    let mut number = 0;
    for field in FieldValue::root(&bytes).fields("Message")? {
        let (field, value) = field?;
        match field {
            1 => number = value.number("type")?,
            2 => message.to = value.number("to")?,
            3 => message.from = value.number("from")?,
            4 => message.term = value.number("term")?,
            5 => message.log_term = value.number("logTerm")?,
            6 => message.index = value.number("index")?,
            7 => {
                if message.entries.len() == MESSAGE_ENTRIES_MAX {
                    let max = MESSAGE_ENTRIES_MAX;
                    return Err(WireError::TooMany { field: "entries", max });
                }
                message.entries.push(read_entry(value)?);
            }
            8 => message.commit = value.number("commit")?,
            9 => merge_snapshot(message.snapshot.get_or_insert_default(), value)?,
            10 => message.reject = value.number("reject")? != 0,
            11 => message.reject_hint = value.number("rejectHint")?,
            12 => message.context = bounded("context", value, CONTEXT_BYTES_MAX)?,
            15 if matches!(number, BOUND_PROPOSAL | CONDITIONAL_PROPOSAL) => {
                message.commit_term = value.number("bound term")?;
            }
            _ => {}
        }
    }
    let is_conditional = number == CONDITIONAL_PROPOSAL && message.commit != 0;
    match is_conditional || number == BOUND_PROPOSAL && message.commit_term != 0 {
        true => number = MessageType::MsgPropose as u64,
        false => message.commit_term = 0,
    }
    let kind = kind_of(number).ok_or(WireError::MessageType(number))?;
    message.msg_type = kind as i32;
    // Older etcd versions send an empty snapshot with every message.
    if kind != MessageType::MsgSnapshot {
        message.snapshot = None;
    }
    if !is_conditional {
        message.commit = commit_of(&message);
    }
    Ok(message)
}

/// Decodes a raft entry. Its payload shares memory with `bytes`.
pub(crate) fn decode_entry(bytes: Bytes) -> Result<Entry, WireError> {
    read_entry(FieldValue::root(&bytes))
}

fn read_entry(encoded: FieldValue) -> Result<Entry, WireError> {
    let mut entry = Entry::default();
    for field in encoded.fields("entries")? {
        let (field, value) = field?;
        match field {
            1 => {
                entry.entry_type = match value.number("Type")? {
                    0 => EntryType::EntryNormal,
                    1 => EntryType::EntryConfChange,
                    2 => EntryType::EntryConfChangeV2,
                    other => return Err(WireError::EntryType(other)),
                } as i32;
            }
            2 => entry.term = value.number("Term")?,
            3 => entry.index = value.number("Index")?,
            4 => entry.data = value.bytes("Data")?,
            _ => {}
        }
    }
    Ok(entry)
}

/// Decodes a snapshot field into `snapshot`. Protobuf merges repeated occurrences of an embedded message.
fn merge_snapshot(snapshot: &mut Snapshot, encoded: FieldValue) -> Result<(), WireError> {
    for field in encoded.fields("snapshot")? {
        let (field, value) = field?;
        match field {
            1 => snapshot.data = value.bytes("data")?,
            2 => merge_metadata(snapshot.metadata.get_or_insert_default(), value)?,
            _ => {}
        }
    }
    Ok(())
}

fn merge_metadata(metadata: &mut SnapshotMetadata, encoded: FieldValue) -> Result<(), WireError> {
    for field in encoded.fields("metadata")? {
        let (field, value) = field?;
        match field {
            1 => merge_conf_state(metadata.conf_state.get_or_insert_default(), value)?,
            2 => metadata.index = value.number("index")?,
            3 => metadata.term = value.number("term")?,
            _ => {}
        }
    }
    Ok(())
}

fn merge_conf_state(state: &mut ConfState, encoded: FieldValue) -> Result<(), WireError> {
    let max = CONFIGURATION_MEMBERS_MAX;
    for field in encoded.fields("conf_state")? {
        let (field, value) = field?;
        match field {
            1 => value.numbers("voters", &mut state.voters, max)?,
            2 => value.numbers("learners", &mut state.learners, max)?,
            3 => value.numbers("voters_outgoing", &mut state.voters_outgoing, max)?,
            4 => value.numbers("learners_next", &mut state.learners_next, max)?,
            5 => state.auto_leave = value.number("auto_leave")? != 0,
            _ => {}
        }
    }
    Ok(())
}

fn bounded(field: &'static str, value: FieldValue, max: usize) -> Result<Bytes, WireError> {
    let bytes = value.bytes(field)?;
    let length = bytes.len();
    if length > max {
        return Err(WireError::TooLong { field, length, max });
    }
    Ok(bytes)
}
