//! Encodes raft's `ConfState`, the member and cluster IDs and the member's notes for the page store's meta page.

use crate::consensus::replica::Identity;
use bytes::Bytes;
use raft::eraftpb::ConfState;
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
struct StoredMembership {
    voters: Vec<u64>,
    #[serde(default)]
    learners: Vec<u64>,
    /// The member that owns the page file. Absent in older files, and in files built from a backup or snapshot until
    /// the member's first checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<MemberAndClusterId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    notes: Option<Notes>,
}

/// What a member remembers across restarts about its own page file. It is not replicated, and may be lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Notes {
    /// How many compactions in a row have kept little history (`space::history`).
    pub short_compactions: u8,
    /// When the dictionaries were last replaced, in seconds of Unix time; 0 if that is unknown.
    pub erased_at: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct MemberAndClusterId {
    member: u64,
    cluster: u64,
}

/// Decodes the `ConfState`; empty input gives an empty one.
pub(crate) fn decode(bytes: &[u8]) -> Result<ConfState, serde_json::Error> {
    let StoredMembership { voters, learners, .. } = membership(bytes)?;
    Ok(ConfState::from((voters, learners)))
}

/// Decodes the member that owns the page file, if one is recorded.
pub(crate) fn owner(bytes: &[u8]) -> Result<Option<Identity>, serde_json::Error> {
    let identity = |owner: MemberAndClusterId| Identity {
        cluster_id: owner.cluster,
        member_id: owner.member,
    };
    Ok(membership(bytes)?.owner.map(identity))
}

/// Decodes the notes. Startup reports a membership that cannot be decoded.
pub(crate) fn notes(bytes: &[u8]) -> Notes {
    membership(bytes)
        .ok()
        .and_then(|stored| stored.notes)
        .unwrap_or_default()
}

fn membership(bytes: &[u8]) -> Result<StoredMembership, serde_json::Error> {
    if bytes.is_empty() {
        Ok(StoredMembership::default())
    } else {
        serde_json::from_slice(bytes)
    }
}

/// Encodes `conf_state` with `identity` as the owner.
pub fn encode(conf_state: &ConfState, identity: Identity) -> Bytes {
    encode_with_notes(conf_state, identity, Notes::default())
}

pub(super) fn encode_with_notes(conf_state: &ConfState, identity: Identity, notes: Notes) -> Bytes {
    let membership = StoredMembership {
        voters: conf_state.voters.clone(),
        learners: conf_state.learners.clone(),
        owner: Some(MemberAndClusterId {
            member: identity.member_id,
            cluster: identity.cluster_id,
        }),
        notes: (notes != Notes::default()).then_some(notes),
    };
    serde_json::to_vec(&membership)
        .expect("numbers in lists are JSON")
        .into()
}
