//! The msgapp stream, version 2.
//!
//! Each item starts with a type byte. Numbers are big-endian u64.
//!
//! * 0: a link heartbeat.
//! * 1: an append that continues where the previous one ended, in the leader's own term: the number of entries, each
//!   entry prefixed with its length, and the commit index.
//! * 2: any other append: the message prefixed with its length.
//!
//! Both ends track the term and index at which the previous append ended, so type 1 omits them.

use super::input::InputBuffer;
use super::message::bounded;
use super::{CodecError, PeerStreamMessage};
use crate::limits::{APPEND_MESSAGE_BYTES_MAX, MESSAGE_ENTRIES_MAX};
use crate::peer_protocol::wire::{self, EncodeError, MessageOutput};
use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};

const HEARTBEAT: u8 = 0;
const ENTRIES: u8 = 1;
const APPEND: u8 = 2;

/// The log position at which the last `MsgApp` on the stream ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LastAppendPosition {
    term: u64,
    index: u64,
}

impl LastAppendPosition {
    fn of(message: &Message) -> LastAppendPosition {
        let last = message.entries.last();
        LastAppendPosition {
            term: message.term,
            index: last.map_or(message.index, |entry| entry.index),
        }
    }
}

/// Encodes one msgapp stream. It is stateful, so each stream needs a new encoder.
#[derive(Debug, Default)]
pub struct MsgAppStreamEncoder {
    end: LastAppendPosition,
}

impl MsgAppStreamEncoder {
    /// Encodes a `MsgApp` at the end of `out`.
    pub fn encode(&mut self, message: &Message, out: &mut impl MessageOutput) -> Result<(), EncodeError> {
        assert_eq!(
            message.msg_type(),
            MessageType::MsgAppend,
            "only MsgApp may be sent on a msgapp stream"
        );
        let begins = LastAppendPosition {
            term: message.log_term,
            index: message.index,
        };
        if begins != self.end || message.log_term != message.term {
            out.buffer().push(APPEND);
            if let Err(error) = super::encode_message(message, out) {
                out.buffer().pop();
                return Err(error);
            }
            self.end = LastAppendPosition::of(message);
            return Ok(());
        }
        out.buffer().push(ENTRIES);
        out.buffer()
            .extend_from_slice(&(message.entries.len() as u64).to_be_bytes());
        for entry in &message.entries {
            out.buffer()
                .extend_from_slice(&(wire::entry_length(entry) as u64).to_be_bytes());
            wire::encode_entry(entry, out);
        }
        out.buffer().extend_from_slice(&message.commit.to_be_bytes());
        self.end.index += message.entries.len() as u64;
        Ok(())
    }

    /// Appends a link heartbeat to `out`.
    pub fn heartbeat(&self, out: &mut Vec<u8>) {
        out.push(HEARTBEAT);
    }
}

/// Decodes one msgapp stream. It is stateful, so each stream needs a new decoder.
#[derive(Debug)]
pub struct MsgAppStreamDecoder {
    input: InputBuffer,
    state: MsgAppDecoderState,
    end: LastAppendPosition,
    local: u64,
    remote: u64,
}

/// The part of a msgapp stream that the decoder expects next.
#[derive(Debug)]
enum MsgAppDecoderState {
    /// The decoder expects the type byte that starts each item of a msgapp stream.
    Type,
    /// The number of entries in a `MsgApp`.
    Count,
    /// The length prefix of the next raft entry, with `left` entries to go; if `left` is 0, the commit index instead.
    Length {
        left: usize,
        append: Box<PartiallyDecodedMsgApp>,
    },
    /// The bytes of a raft entry.
    Entry {
        left: usize,
        length: usize,
        append: Box<PartiallyDecodedMsgApp>,
    },
    /// The length prefix of a fully encoded raft message.
    MessageLength,
    /// The decoder expects a fully encoded raft message of this many bytes.
    Message(usize),
}

/// A partially decoded `MsgApp`.
#[derive(Debug)]
struct PartiallyDecodedMsgApp {
    message: Message,
    /// Total size of the `MsgApp`'s entries, in bytes.
    bytes: usize,
}

impl MsgAppStreamDecoder {
    /// Creates a decoder for the msgapp stream from member `remote` to member `local`.
    pub fn new(local: u64, remote: u64) -> MsgAppStreamDecoder {
        MsgAppStreamDecoder {
            input: InputBuffer::default(),
            state: MsgAppDecoderState::Type,
            end: LastAppendPosition::default(),
            local,
            remote,
        }
    }

    /// Adds received bytes to the decoder. Call this only after [`next_item`](Self::next_item) has returned `None`.
    pub fn receive(&mut self, bytes: Bytes) {
        self.input.receive(bytes);
    }

    /// The next message or heartbeat, or `None` if more input is needed. The decoder is unusable after an error.
    pub fn next_item(&mut self) -> Result<Option<PeerStreamMessage>, CodecError> {
        loop {
            match std::mem::replace(&mut self.state, MsgAppDecoderState::Type) {
                MsgAppDecoderState::Type => match self.input.byte() {
                    None => return Ok(None),
                    Some(HEARTBEAT) => return Ok(Some(PeerStreamMessage::Heartbeat)),
                    Some(ENTRIES) => self.state = MsgAppDecoderState::Count,
                    Some(APPEND) => self.state = MsgAppDecoderState::MessageLength,
                    Some(other) => return Err(CodecError::ItemType(other)),
                },
                MsgAppDecoderState::Count => match self.input.number() {
                    None => return self.wait(MsgAppDecoderState::Count),
                    Some(count) => self.state = self.begin(count)?,
                },
                MsgAppDecoderState::Length { left: 0, append } => match self.input.number() {
                    None => return self.wait(MsgAppDecoderState::Length { left: 0, append }),
                    Some(commit) => return Ok(Some(self.finish(append, commit))),
                },
                MsgAppDecoderState::Length { left, append } => match self.input.number() {
                    None => return self.wait(MsgAppDecoderState::Length { left, append }),
                    Some(length) => {
                        let length = bounded("entry", length, APPEND_MESSAGE_BYTES_MAX - append.bytes)?;
                        self.state = MsgAppDecoderState::Entry { left, length, append };
                    }
                },
                MsgAppDecoderState::Entry {
                    left,
                    length,
                    mut append,
                } => match self.input.piece(length) {
                    None => return self.wait(MsgAppDecoderState::Entry { left, length, append }),
                    Some(bytes) => {
                        append.bytes += bytes.len();
                        append.message.entries.push(wire::decode_entry(bytes)?);
                        self.state = MsgAppDecoderState::Length { left: left - 1, append };
                    }
                },
                MsgAppDecoderState::MessageLength => match self.input.number() {
                    None => return self.wait(MsgAppDecoderState::MessageLength),
                    Some(length) => {
                        self.state = MsgAppDecoderState::Message(bounded("message", length, APPEND_MESSAGE_BYTES_MAX)?)
                    }
                },
                MsgAppDecoderState::Message(length) => match self.input.piece(length) {
                    None => return self.wait(MsgAppDecoderState::Message(length)),
                    Some(bytes) => return Ok(Some(self.decode_full_message(bytes)?)),
                },
            }
        }
    }

    /// Whether the decoder is between messages, where the stream may end.
    pub fn is_at_boundary(&self) -> bool {
        matches!(self.state, MsgAppDecoderState::Type)
    }

    fn wait(&mut self, state: MsgAppDecoderState) -> Result<Option<PeerStreamMessage>, CodecError> {
        self.state = state;
        Ok(None)
    }

    fn begin(&self, count: u64) -> Result<MsgAppDecoderState, CodecError> {
        let max = MESSAGE_ENTRIES_MAX;
        let within = usize::try_from(count).ok().filter(|within| *within <= max);
        let left = within.ok_or(CodecError::TooMany { count, max })?;
        let mut message = Message {
            to: self.local,
            from: self.remote,
            term: self.end.term,
            log_term: self.end.term,
            index: self.end.index,
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgAppend);
        let append = Box::new(PartiallyDecodedMsgApp { message, bytes: 0 });
        Ok(MsgAppDecoderState::Length { left, append })
    }

    fn finish(&mut self, append: Box<PartiallyDecodedMsgApp>, commit: u64) -> PeerStreamMessage {
        let PartiallyDecodedMsgApp { mut message, .. } = *append;
        message.commit = commit;
        // The index comes from the peer; validation rejects one that overflows.
        self.end.index = self.end.index.wrapping_add(message.entries.len() as u64);
        PeerStreamMessage::Message(Box::new(message))
    }

    fn decode_full_message(&mut self, bytes: Bytes) -> Result<PeerStreamMessage, CodecError> {
        let message = wire::decode(bytes)?;
        if message.msg_type() != MessageType::MsgAppend {
            return Err(CodecError::NotAppend(wire::name(message.msg_type())));
        }
        self.end = LastAppendPosition::of(&message);
        Ok(PeerStreamMessage::Message(Box::new(message)))
    }
}
