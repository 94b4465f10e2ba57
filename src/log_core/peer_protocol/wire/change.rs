//! `raftpb.ConfChange`, the payload of an `EntryConfChange` entry.

use super::WireError;
use super::fields::{FieldValue, ProtobufOutput};
use bytes::Bytes;
use raft::eraftpb;

/// `raftpb.ConfChangeType`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum ConfChangeKind {
    /// Adds a voter or promotes a learner.
    #[default]
    AddNode = 0,
    RemoveNode = 1,
    /// Updates a member's attributes. raft-rs has no equivalent and needs none, because raft's state does not change.
    UpdateNode = 2,
    AddLearnerNode = 3,
}

/// A membership change that affects one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfChange {
    /// The proposer's request ID.
    pub id: u64,
    pub change: ConfChangeKind,
    pub node_id: u64,
    /// The member as etcd's JSON; empty for a removal.
    pub context: Bytes,
}

impl ConfChange {
    /// Appends the encoded change to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.nonzero(1, self.id);
        out.field(2, self.change as u64);
        out.nonzero(3, self.node_id);
        out.bytes(4, &self.context);
    }

    /// Decodes a `ConfChange`. Its context shares memory with `bytes`.
    pub fn decode(bytes: Bytes) -> Result<ConfChange, WireError> {
        let mut change = ConfChange::default();
        for field in FieldValue::root(&bytes).fields("ConfChange")? {
            let (field, value) = field?;
            match field {
                1 => change.id = value.number("id")?,
                2 => {
                    change.change = match value.number("type")? {
                        0 => ConfChangeKind::AddNode,
                        1 => ConfChangeKind::RemoveNode,
                        2 => ConfChangeKind::UpdateNode,
                        3 => ConfChangeKind::AddLearnerNode,
                        other => return Err(WireError::ChangeType(other)),
                    }
                }
                3 => change.node_id = value.number("node_id")?,
                4 => change.context = value.bytes("context")?,
                _ => {}
            }
        }
        Ok(change)
    }

    /// Converts the change for raft-rs. `None` if it does not affect raft.
    pub fn for_raft(&self) -> Option<eraftpb::ConfChange> {
        let change_type = match self.change {
            ConfChangeKind::AddNode => eraftpb::ConfChangeType::AddNode,
            ConfChangeKind::RemoveNode => eraftpb::ConfChangeType::RemoveNode,
            ConfChangeKind::AddLearnerNode => eraftpb::ConfChangeType::AddLearnerNode,
            ConfChangeKind::UpdateNode => return None,
        };
        Some(eraftpb::ConfChange {
            change_type: change_type as i32,
            node_id: self.node_id,
            context: self.context.clone(),
            id: self.id,
        })
    }
}
