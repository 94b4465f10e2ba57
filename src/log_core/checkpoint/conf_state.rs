//! Encodes raft's `ConfState` and the member and cluster IDs for the page store's meta page.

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

fn membership(bytes: &[u8]) -> Result<StoredMembership, serde_json::Error> {
    if bytes.is_empty() {
        Ok(StoredMembership::default())
    } else {
        serde_json::from_slice(bytes)
    }
}

/// Encodes `conf_state` with `identity` as the owner.
pub fn encode(conf_state: &ConfState, identity: Identity) -> Bytes {
    let membership = StoredMembership {
        voters: conf_state.voters.clone(),
        learners: conf_state.learners.clone(),
        owner: Some(MemberAndClusterId {
            member: identity.member_id,
            cluster: identity.cluster_id,
        }),
    };
    serde_json::to_vec(&membership)
        .expect("numbers in lists are JSON")
        .into()
}
