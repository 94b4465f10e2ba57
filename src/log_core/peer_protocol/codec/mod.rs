//! Framing of the streams between peers, which carry raft messages and link heartbeats.
//!
//! There are two kinds of streams. On a *message* stream each message is prefixed with its length as a big-endian u64,
//! and a link heartbeat is a `MsgHeartbeat` without sender or recipient. A *msgapp* stream carries only appends and
//! omits what the receiver already knows ([`MsgAppStreamEncoder`]). The references are etcd 3.7's
//! `rafthttp/msg_codec.go` and `rafthttp/msgappv2_codec.go`.
//!
//! Decoders accept input in arbitrary pieces. They do not trust declared lengths: memory is allocated as bytes arrive,
//! up to the bounds in `limits`. Each message gets its own allocation, so retaining an entry does not retain
//! other messages.

mod append;
mod input;
mod message;
mod progress_hints;
#[cfg(test)]
mod tests;

pub use append::{MsgAppStreamDecoder, MsgAppStreamEncoder};
pub use message::{MessageDecoder, encode_heartbeat, encode_message};
pub use progress_hints::encode_progress_hints;

use super::wire::WireError;
use raft::eraftpb::Message;
use ringd_state_machine::mvcc::watch::ProgressHintMessage;

/// A raft message or link heartbeat decoded from a peer stream.
#[derive(Clone, Debug, PartialEq)]
pub enum PeerStreamMessage {
    /// A link heartbeat, which keeps the connection alive.
    Heartbeat,
    /// A message for raft.
    Message(Box<Message>),
    /// Progress hints from a ringd member, or its subscription to them.
    ProgressHints(ProgressHintMessage),
    /// A message of an unknown type. A later etcd version might send one, so it does not close the stream.
    Unknown(u64),
}

/// An error after which a peer stream cannot be decoded any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("{what} of {length} bytes exceeds the limit of {max}")]
    TooLong {
        what: &'static str,
        length: u64,
        max: usize,
    },
    #[error("raft append message of {count} entries exceeds the limit of {max}")]
    TooMany { count: u64, max: usize },
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("unknown item type {0} on a msgapp stream")]
    ItemType(u8),
    #[error("unexpected {0} on a msgapp stream")]
    NotAppend(&'static str),
}
