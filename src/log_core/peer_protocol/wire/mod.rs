//! Translates between raft-rs's messages and etcd's raftpb, the format used between peers and in the WAL.
//!
//! Field and enum numbers are from etcd-io/raft 3.7's `raftpb/raft.proto`. The two libraries mostly agree, and only
//! this module knows the differences:
//!
//! * `ConfChangeType`: in raftpb 3 adds a learner and 2 updates a member, which raft-rs lacks. Entries always hold
//!   raftpb's encoding, so code that inspects a change translates it with [`ConfChange`].
//! * Fields 13 to 16 of raft-rs's message (snapshot request, commit term, priorities) are unused or mean something else
//!   in raftpb. They are neither sent nor decoded. The same goes for the commit index in votes and responses, which is
//!   meaningless without them.
//! * Local message types are neither sent nor decoded.
//!
//! Decoding is zero-copy and never panics. It only guarantees well-formed messages: [`validate`](super::validate)
//! decides whether they may reach raft.

mod change;
mod fields;
mod message;
mod output;
#[cfg(test)]
mod tests;

pub use change::{ConfChange, ConfChangeKind};
pub use message::{decode, encode, encoded_length, entry_length, kind_of, name};
pub(crate) use message::{decode_entry, encode_entry};
pub use output::MessageOutput;

/// An error in decoding a raftpb message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("malformed protobuf: {0}")]
    Malformed(&'static str),
    #[error("field `{0}` has the wrong wire type")]
    FieldType(&'static str),
    #[error("field `{field}` has more than {max} elements")]
    TooMany { field: &'static str, max: usize },
    #[error("field `{field}` of {length} bytes exceeds the limit of {max}")]
    TooLong {
        field: &'static str,
        length: usize,
        max: usize,
    },
    /// A local message type, or one from a later etcd version.
    #[error("message type {0} is not valid between members")]
    MessageType(u64),
    #[error("unknown entry type {0}")]
    EntryType(u64),
    #[error("unknown ConfChange type {0}")]
    ChangeType(u64),
}

/// Why a message cannot be encoded for a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    #[error("message type {0} is local and cannot be sent to a peer")]
    Local(i32),
    #[error("cannot send a follower's request for a snapshot: etcd's raft protocol has no such message")]
    RequestSnapshot,
}
