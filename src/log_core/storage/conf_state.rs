//! raft's membership as the page store keeps it, and whose page file it is.

use crate::consensus::replica::Identity;
use bytes::Bytes;
use raft::eraftpb::ConfState;
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
struct Membership {
    voters: Vec<u64>,
    #[serde(default)]
    learners: Vec<u64>,
    /// Whose page file it is. Older ones don't say, nor do those made of a backup or a snapshot, until the member's own
    /// first checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<Owner>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Owner {
    member: u64,
    cluster: u64,
}

/// The membership as a commit has it; of none where nothing was committed.
pub fn decode(bytes: &[u8]) -> Result<ConfState, serde_json::Error> {
    let Membership { voters, learners, .. } = membership(bytes)?;
    Ok(ConfState::from((voters, learners)))
}

/// Whose page file has this commit, where it says so.
pub fn owner(bytes: &[u8]) -> Result<Option<Identity>, serde_json::Error> {
    let identity = |owner: Owner| Identity {
        cluster_id: owner.cluster,
        member_id: owner.member,
    };
    Ok(membership(bytes)?.owner.map(identity))
}

fn membership(bytes: &[u8]) -> Result<Membership, serde_json::Error> {
    match bytes.is_empty() {
        true => Ok(Membership::default()),
        false => serde_json::from_slice(bytes),
    }
}

/// The membership as bytes of a commit of this member's.
pub fn encode(conf_state: &ConfState, identity: Identity) -> Bytes {
    let membership = Membership {
        voters: conf_state.voters.clone(),
        learners: conf_state.learners.clone(),
        owner: Some(Owner {
            member: identity.member_id,
            cluster: identity.cluster_id,
        }),
    };
    serde_json::to_vec(&membership)
        .expect("numbers in lists are JSON")
        .into()
}
