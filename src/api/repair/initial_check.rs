//! `InitialCorruptCheck`: a member with data compares its history with the others' before it serves.
//!
//! Unlike etcd, a member serves its hash during its own check, so members that start together compare with each other.
//! Healthy members then see a mismatch too, and must not all exit: a member whose hash agrees with a quorum continues.
//! One that cannot read its history, or against which a quorum agrees, continues too if it can be repaired.

use super::hash_kv::{HashError, hash_at};
use super::member_hashes::collect;
use crate::core::CoreHandle;
use crate::peers::task_context::PeerTaskContext;
use ringd_disk::damage::Damage;
use ringd_log_core::consensus::node::quorum;
use ringd_log_core::mailbox::messages::Request;
use ringd_log_core::peer_protocol::hashes::MemberHashes;
use ringd_peers::transport::identity::SourceMember;
use ringd_reactor::serve;
use ringd_state_machine::state::members::Member;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Pause between two rounds of the initial corruption check while members are unreachable.
const INITIAL_CHECK_PAUSE: Duration = Duration::from_millis(100);

/// Why the member with this ID must not start. The texts are etcd's.
#[derive(Debug, thiserror::Error)]
pub enum InitialCheckError {
    #[error("{0:x} failed to fetch hash")]
    NoOwnHash(u64),
    #[error("{0:x} found data inconsistency with peers")]
    Inconsistent(u64),
}

/// Runs the initial corruption check.
pub async fn run(core: &CoreHandle, members: &[Member], may_repair: bool) -> Result<(), InitialCheckError> {
    let cx = PeerTaskContext::new(core);
    let id = format!("{:x}", cx.member_id);
    tracing::info!("local-member-id" = id, timeout = ?cx.timeout, "starting initial corruption check");
    let own = match hash_at(core, 0).await {
        Ok((own, _)) => own,
        // The reader has reported the damage to the log core.
        Err(HashError::ReadFailed(_)) if may_repair && members.len() > 1 => {
            let what = "initial corruption check failed to read this member's data; continuing, so that it is repaired";
            tracing::error!("local-member-id" = id, "{what}");
            return Ok(());
        }
        Err(_) => return Err(InitialCheckError::NoOwnHash(cx.member_id)),
    };
    let voters = members.iter().filter(|member| !member.is_learner);
    let mut found = MemberHashes {
        voters: voters.map(|voter| voter.id).collect(),
        hashes: vec![(cx.member_id, own)],
    };
    let sources = Vec::from_iter(members.iter().map(|member| SourceMember {
        id: member.id,
        urls: member.peer_urls.clone(),
    }));
    let deadline = Instant::now() + cx.timeout;
    let (equal, different) = loop {
        collect(&cx, &sources, &mut found).await;
        let peers = |is_equal| {
            let ids = found
                .of(cx.member_id)
                .flat_map(|own| found.compared_with(own, is_equal));
            BTreeSet::from_iter(ids.filter(|id| *id != cx.member_id))
        };
        let reached = members
            .iter()
            .filter(|member| found.of(member.id).next().is_some())
            .count();
        let has_passed = reached >= quorum(members.len()) && (peers(false).is_empty() || found.confirm(cx.member_id));
        if has_passed || reached == members.len() || Instant::now() >= deadline || cx.is_stopping() {
            break (peers(true).len(), peers(false));
        }
        serve::sleep(INITIAL_CHECK_PAUSE).await;
    };
    for peer in members.iter().map(|member| member.id) {
        if different.contains(&peer) {
            tracing::warn!(
                "remote-peer-id" = format!("{peer:x}"),
                "found different hash values from remote peer"
            );
            cx.post(Request::DataDiffers);
        } else if found.of(peer).next().is_none() {
            tracing::warn!("remote-peer-id" = format!("{peer:x}"), "failed hash kv request");
        }
    }
    if !different.is_empty() && !found.confirm(cx.member_id) {
        let error = InitialCheckError::Inconsistent(cx.member_id);
        if !may_repair || !found.outvote(cx.member_id) {
            return Err(error);
        }
        let damage = Damage::Diverged;
        let description = error.to_string();
        cx.post(Request::Damaged { damage, description });
    } else {
        log_success(&id, equal, different.len(), members.len());
    }
    Ok(())
}

fn log_success(id: &str, equal: usize, different: usize, members: usize) {
    if different > 0 {
        let what = "initial corruption check found peers that differ; continuing, as a quorum agrees with this member";
        tracing::error!("local-member-id" = id, equal, different, "{what}");
    } else if equal == 0 && members > 1 {
        let what = "initial corruption check skipped: no peer returned a comparable hash";
        tracing::warn!("local-member-id" = id, "{what}");
    } else {
        let what = "initial corruption checking passed; no corruption";
        tracing::info!("local-member-id" = id, "number-of-peers-checked" = equal, "{what}");
    }
}
