//! The encoder and decoder of rafthttp's message stream: length-prefixed raft messages.

use super::input::InputBuffer;
use super::{CodecError, PeerStreamMessage, progress_hints};
use crate::limits::MESSAGE_BYTES_MAX;
use crate::peer_protocol::wire::{self, EncodeError, MessageOutput, WireError};
use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};

/// Appends a length-prefixed raft message to `out`.
pub fn encode_message(message: &Message, out: &mut impl MessageOutput) -> Result<(), EncodeError> {
    let start = out.buffer().len();
    out.buffer()
        .extend_from_slice(&(wire::encoded_length(message) as u64).to_be_bytes());
    let encoded = wire::encode(message, out);
    if encoded.is_err() {
        out.buffer().truncate(start);
    }
    encoded
}

/// Appends a link heartbeat to `out`.
pub fn encode_heartbeat(out: &mut Vec<u8>) {
    let mut heartbeat = Message::default();
    heartbeat.set_msg_type(MessageType::MsgHeartbeat);
    let encoded = encode_message(&heartbeat, out);
    debug_assert_eq!(encoded, Ok(()));
}

/// Decodes rafthttp's message stream of length-prefixed raft messages.
#[derive(Debug)]
pub struct MessageDecoder {
    input: InputBuffer,
    /// The length of the message being received.
    length: Option<usize>,
    max: usize,
}

impl Default for MessageDecoder {
    fn default() -> MessageDecoder {
        MessageDecoder::new(MESSAGE_BYTES_MAX)
    }
}

impl MessageDecoder {
    /// A decoder that accepts messages of up to `max` bytes.
    pub fn new(max: usize) -> MessageDecoder {
        MessageDecoder {
            input: InputBuffer::default(),
            length: None,
            max,
        }
    }

    /// Adds received bytes to the decoder. Call this only after [`next_item`](Self::next_item) has returned `None`.
    pub fn receive(&mut self, bytes: Bytes) {
        self.input.receive(bytes);
    }

    /// The next message or heartbeat, or `None` if more input is needed. The decoder is unusable after an error.
    pub fn next_item(&mut self) -> Result<Option<PeerStreamMessage>, CodecError> {
        let Some(bytes) = self.next_bytes()? else {
            return Ok(None);
        };
        if let Some(message) = progress_hints::decode(&bytes)? {
            return Ok(Some(PeerStreamMessage::ProgressHints(message)));
        }
        Ok(Some(match wire::decode(bytes) {
            Ok(message) if is_heartbeat(&message) => PeerStreamMessage::Heartbeat,
            Ok(message) => PeerStreamMessage::Message(Box::new(message)),
            Err(WireError::MessageType(number)) => PeerStreamMessage::Unknown(number),
            Err(error) => return Err(error.into()),
        }))
    }

    /// The bytes of the next message.
    fn next_bytes(&mut self) -> Result<Option<Bytes>, CodecError> {
        let length = match self.length {
            Some(length) => length,
            None => {
                let Some(length) = self.input.number() else {
                    return Ok(None);
                };
                *self.length.insert(bounded("message", length, self.max)?)
            }
        };
        let bytes = self.input.piece(length);
        if bytes.is_some() {
            self.length = None;
        }
        Ok(bytes)
    }

    /// Whether the decoder is between messages, where the stream may end.
    pub fn is_at_boundary(&self) -> bool {
        self.length.is_none() && !self.input.has_partial_piece()
    }

    /// The memory allocated for the message being received.
    #[cfg(test)]
    pub(super) fn input_capacity(&self) -> usize {
        self.input.capacity()
    }

    /// The input that follows the last decoded message.
    pub fn into_rest(self) -> Bytes {
        self.input.into_rest()
    }
}

fn is_heartbeat(message: &Message) -> bool {
    message.msg_type() == MessageType::MsgHeartbeat && message.from == 0 && message.to == 0
}

pub(super) fn bounded(what: &'static str, length: u64, max: usize) -> Result<usize, CodecError> {
    let within = usize::try_from(length).ok().filter(|within| *within <= max);
    within.ok_or(CodecError::TooLong { what, length, max })
}
