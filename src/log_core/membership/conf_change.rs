//! Encodes, validates and applies membership changes (`ConfChange` entries).
//!
//! Apply decodes the entry with raftpb's type numbers and, as etcd does, validates it against the members applied so
//! far. A rejected change never reaches raft-rs on any member. The same entry updates both raft's configuration and the
//! member list that clients see.

use crate::consensus::convert::kind;
use crate::consensus::node::Node;
use crate::mailbox::messages::{MemberChange, MemberChangeError};
use bytes::Bytes;
use raft::eraftpb::{ConfChange, ConfChangeType, Entry};
use ringd_state_machine::state::features::FeatureSet;
use ringd_state_machine::state::members::{Member, Members};
use ringd_wire_format::bounded;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The `ConfChange` context, in etcd's JSON.
#[derive(Debug, Serialize, Deserialize)]
struct ConfChangeContext {
    #[serde(flatten)]
    member: Member,
    #[serde(rename = "isPromote", default, skip_serializing_if = "std::ops::Not::not")]
    is_promote: bool,
    /// A ringd extension that etcd ignores: the proposer's `--max-learners`. If each member used its own flag, members
    /// could decide differently, as could one that replays its WAL with another value.
    #[serde(rename = "maxLearners", default, skip_serializing_if = "Option::is_none")]
    learners_max: Option<usize>,
    /// A ringd extension that etcd ignores: the cluster features that an update turns on.
    #[serde(rename = "clusterFeatures", default, skip_serializing_if = "Option::is_none")]
    cluster_features: Option<FeatureChange>,
}

/// A change of the cluster features.
#[derive(Debug, Serialize, Deserialize)]
struct FeatureChange {
    names: FeatureSet,
    /// The IDs of the members that support them. The change has no effect if there is another member by then.
    members: Vec<u64>,
}

/// The `ConfChange` context of a voter's removal in favor of a standby learner. A ringd extension: etcd never reads the
/// context of a removal.
#[derive(Debug, Serialize, Deserialize)]
struct VoterReplacementContext {
    /// The ID of the standby learner that takes the removed voter's place.
    standby: u64,
}

/// Encodes the removal of `voter` in favor of the learner `standby`.
pub(crate) fn encode_replacement(voter: u64, standby: u64, id: u64) -> ConfChange {
    let context = serde_json::to_vec(&VoterReplacementContext { standby }).expect("a number is JSON");
    ConfChange {
        change_type: kind::REMOVE,
        node_id: voter,
        context: context.into(),
        id,
    }
}

/// Encodes a change of the cluster features, as an update that leaves the member `own` as it is.
pub(super) fn encode_features(own: &Member, members: &Members, features: FeatureSet, id: u64) -> ConfChange {
    let context = ConfChangeContext {
        member: Member {
            id: own.id,
            peer_urls: own.peer_urls.clone(),
            ..Member::default()
        },
        is_promote: false,
        learners_max: None,
        cluster_features: Some(FeatureChange {
            names: features,
            members: members.iter().map(|member| member.id).collect(),
        }),
    };
    ConfChange {
        change_type: kind::UPDATE,
        node_id: own.id,
        context: serde_json::to_vec(&context).expect("a member is JSON").into(),
        id,
    }
}

fn is_promotion(change: &ConfChange) -> bool {
    let context = serde_json::from_slice::<ConfChangeContext>(&change.context);
    change.change_type == kind::ADD && context.is_ok_and(|context| context.is_promote)
}

/// Encodes a client's membership change. `learners_max` is the most learners that the cluster may have.
pub(super) fn encode(change: MemberChange, id: u64, members: &Members, learners_max: usize) -> ConfChange {
    let with_context = |change_type, member: Member, is_promote| ConfChange {
        change_type,
        node_id: member.id,
        context: serde_json::to_vec(&ConfChangeContext {
            member,
            is_promote,
            learners_max: (change_type == kind::ADD_LEARNER).then_some(learners_max),
            cluster_features: None,
        })
        .expect("a member is JSON")
        .into(),
        id,
    };
    let known = |id| members.get(id).cloned().unwrap_or_default();
    match change {
        MemberChange::Add(member) => {
            let kind = if member.is_learner {
                kind::ADD_LEARNER
            } else {
                kind::ADD
            };
            with_context(kind, member, false)
        }
        MemberChange::Remove(node_id) => ConfChange {
            change_type: kind::REMOVE,
            node_id,
            context: Bytes::new(),
            id,
        },
        MemberChange::Update { id: node_id, peer_urls } => {
            let is_learner = known(node_id).is_learner;
            let member = Member {
                id: node_id,
                peer_urls,
                is_learner,
                ..Default::default()
            };
            with_context(kind::UPDATE, member, false)
        }
        MemberChange::Promote(node_id) => {
            let member = Member {
                id: node_id,
                ..Default::default()
            };
            with_context(kind::ADD, member, true)
        }
    }
}

/// The result of a committed membership change: applied, or rejected by every member.
pub(crate) struct AppliedConfChange {
    /// The request ID.
    pub id: u64,
    /// The ID of the affected member.
    pub member: u64,
    /// Whether the change promotes a learner.
    pub is_promotion: bool,
    /// The members after the change.
    pub result: Result<Vec<Member>, MemberChangeError>,
}

/// Why a `ConfChange` entry can be neither applied nor rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidConfChange {
    #[error(transparent)]
    Encoding(#[from] prost::DecodeError),
    #[error("invalid member JSON in ConfChange: {0}")]
    Context(#[from] serde_json::Error),
    #[error("unknown ConfChange type {0}")]
    UnknownType(i32),
    /// raft has refused a change that passed validation.
    #[error(transparent)]
    Raft(#[from] raft::Error),
}

/// Fails if the entry is so malformed that [`apply`] would fail.
pub(crate) fn check(entry: &Entry) -> Result<(), InvalidConfChange> {
    let change = bounded::decode::<ConfChange>(entry.data.clone())?;
    validate(&change, &Members::default(), 0).map(drop)
}

/// Applies a committed membership change. Fails if the entry is not a valid etcd `ConfChange`.
pub(super) fn apply(
    entry: &Entry,
    node: &mut Node,
    members: &mut Members,
    learners_max: usize,
) -> Result<AppliedConfChange, InvalidConfChange> {
    let change = bounded::decode::<ConfChange>(entry.data.clone())?;
    // raft cannot remove the last voter, and etcd panics here. Concurrent removals can each pass the earlier checks.
    let removes_last_voter = change.change_type == kind::REMOVE && node.conf_state().voters == [change.node_id];
    let validated = match validate(&change, members, learners_max)? {
        Ok(_) if removes_last_voter => Err(MemberChangeError::NotEnoughStarted),
        validated => validated,
    };
    let result = match validated {
        Ok(context) => {
            apply_validated(&change, context, node, members)?;
            Ok(members.iter().cloned().collect())
        }
        Err(error) => {
            tracing::warn!(
                member = format_args!("{:x}", change.node_id),
                ?error,
                "Validation on configuration change failed"
            );
            Err(error)
        }
    };
    Ok(AppliedConfChange {
        id: change.id,
        member: change.node_id,
        is_promotion: is_promotion(&change),
        result,
    })
}

/// Validates a change against the applied members; the outer error means that the entry is malformed. Member 0 is never
/// found: clients may name it, and raft skips such a change.
fn validate(
    change: &ConfChange,
    members: &Members,
    learners_max: usize,
) -> Result<Result<Option<ConfChangeContext>, MemberChangeError>, InvalidConfChange> {
    let id = change.node_id;
    if id == 0 || members.is_removed(id) {
        return Ok(Err(MemberChangeError::NotFound));
    }
    let context = match change.change_type {
        kind::REMOVE => None,
        kind::ADD | kind::ADD_LEARNER | kind::UPDATE => {
            let context: ConfChangeContext = serde_json::from_slice(&change.context)?;
            Some(context)
        }
        other => return Err(InvalidConfChange::UnknownType(other)),
    };
    let known = members.get(id);
    let url_in_use = |context: &ConfChangeContext| {
        let others = members.iter().filter(|member| member.id != id);
        let mut urls = others.flat_map(|member| &member.peer_urls);
        let wanted = BTreeSet::from_iter(&context.member.peer_urls);
        urls.any(|url| wanted.contains(url))
    };
    let learners = members.iter().filter(|member| member.is_learner).count();
    let refused = match (&context, change.change_type) {
        (None, _) | (_, kind::UPDATE) if known.is_none() => Some(MemberChangeError::NotFound),
        (None, _) => None,
        (Some(context), kind::ADD) if context.is_promote => match known {
            None => Some(MemberChangeError::NotFound),
            Some(member) => (!member.is_learner).then_some(MemberChangeError::NotLearner),
        },
        (Some(context), _) if url_in_use(context) => Some(MemberChangeError::PeerUrlExists),
        (Some(_), kind::UPDATE) => None,
        (Some(_), _) if known.is_some() => Some(MemberChangeError::IdExists),
        (Some(context), kind::ADD_LEARNER) if learners >= context.learners_max.unwrap_or(learners_max) => {
            Some(MemberChangeError::TooManyLearners)
        }
        (Some(_), _) => None,
    };
    Ok(refused.map_or(Ok(context), Err))
}

/// Applies a validated membership change to raft and to the member list.
fn apply_validated(
    change: &ConfChange,
    context: Option<ConfChangeContext>,
    node: &mut Node,
    members: &mut Members,
) -> Result<(), InvalidConfChange> {
    let id = change.node_id;
    let raft_kind = match change.change_type {
        kind::REMOVE => Some(ConfChangeType::RemoveNode),
        kind::ADD => Some(ConfChangeType::AddNode),
        kind::ADD_LEARNER => Some(ConfChangeType::AddLearnerNode),
        _ => None,
    };
    if let Some(raft_kind) = raft_kind {
        let change = ConfChange {
            change_type: raft_kind as i32,
            node_id: id,
            ..Default::default()
        };
        node.apply_conf_change(&change)?;
    }
    let member = format!("{id:x}");
    let local = format!("{:x}", node.id());
    match (context, change.change_type) {
        (None, _) => {
            tracing::info!(
                "local-member-id" = local,
                "removed-remote-peer-id" = member,
                "removed member"
            );
            members.remove(id);
            if let Ok(VoterReplacementContext { standby }) = serde_json::from_slice(&change.context) {
                members.record_vacancy(standby, id);
            }
        }
        (Some(_), kind::ADD) if members.get(id).is_some() => {
            tracing::info!(
                "local-member-id" = local,
                "promoted-member-id" = member,
                "promote member"
            );
            members.promote(id);
        }
        (
            Some(ConfChangeContext {
                cluster_features: Some(features),
                ..
            }),
            kind::UPDATE,
        ) => {
            if members.iter().all(|member| features.members.contains(&member.id)) {
                tracing::info!(
                    features = Vec::from(features.names).join(","),
                    "updated cluster features"
                );
                members.set_features(features.names);
            }
        }
        (Some(context), kind::UPDATE) => {
            tracing::info!(
                "local-member-id" = local,
                "updated-remote-peer-id" = member,
                "updated member"
            );
            members.set_peer_urls(id, context.member.peer_urls);
        }
        (Some(context), kind) => {
            let is_learner = kind == kind::ADD_LEARNER;
            tracing::info!(
                "local-member-id" = local,
                "added-peer-id" = member,
                "added-peer-is-learner" = is_learner,
                "added member"
            );
            members.add(Member {
                is_learner,
                ..context.member
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// WALs hold this context, so later releases must read it.
    #[test]
    fn feature_change_keeps_its_stored_form() {
        let mut members = Members::default();
        for id in [1, 2] {
            let peer_urls = vec![format!("http://{id}:2380")];
            members.add(Member {
                id,
                peer_urls,
                ..Member::default()
            });
        }
        let change = encode_features(members.get(1).unwrap(), &members, FeatureSet::ALL, 7);
        let context: serde_json::Value = serde_json::from_slice(&change.context).unwrap();
        assert_eq!((change.change_type, change.node_id), (kind::UPDATE, 1));
        assert_eq!(context["peerURLs"].to_string(), r#"["http://1:2380"]"#);
        let names = [
            "failover",
            "quotas",
            "deltas",
            "standby-cluster",
            "copied-fences",
            "conditions",
            "allowance-reset",
            "lineage",
        ];
        let stored = serde_json::json!({"names": names, "members": [1, 2]});
        assert_eq!(context["clusterFeatures"], stored);
    }
}
