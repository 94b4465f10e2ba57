//! Collects comparable hashes from the members, by etcd's peer endpoint.

use super::corruption::{PeerHashError, report_difference, request_hash};
use super::hash_kv::hash_at;
use crate::core::CoreHandle;
use crate::peers::task_context::PeerTaskContext;
use ringd_log_core::limits::PIN_AGE_MAX;
use ringd_log_core::mailbox::messages::Request;
use ringd_log_core::peer_protocol::hashes::MemberHashes;
use ringd_log_core::peer_protocol::messages::HashRequest;
use ringd_peers::transport::identity::SourceMember;
use ringd_reactor::serve;
use ringd_state_machine::mvcc::compactions::KvHash;
use std::time::Instant;

/// Compares the members' hashes for the log core.
pub fn spawn(core: &CoreHandle, request: HashRequest, peers: Vec<SourceMember>) {
    let mut cx = PeerTaskContext::new(core);
    serve::spawn_background(async move {
        // A large store takes minutes to hash. A request for a future revision fails at once, and so shows which peers
        // respond.
        let probes = serve::join(peers.into_iter().map(async |peer| {
            let response = request_hash(&cx, &peer.urls, i64::MAX).await;
            response
                .is_err_and(|error| error == PeerHashError::FutureRevision)
                .then_some(peer)
        }));
        let own = request.includes_own.then(|| SourceMember {
            id: cx.member_id,
            urls: Vec::new(),
        });
        let members = Vec::from_iter(probes.await.into_iter().flatten().chain(own));
        cx.timeout = PIN_AGE_MAX;
        let started_at = Instant::now();
        let mut hashes = MemberHashes {
            voters: request.voters,
            hashes: Vec::new(),
        };
        collect(&cx, &members, &mut hashes).await;
        let took = started_at.elapsed();
        let is_outvoted = |member: &&SourceMember| member.id != cx.member_id && hashes.outvote(member.id);
        let outvoted = Vec::from_iter(members.iter().filter(is_outvoted));
        cx.post(Request::Hashes { hashes, took });
        serve::join(outvoted.into_iter().map(|member| report_difference(&cx, &member.urls))).await;
    });
}

/// Adds the newest hashes of the `members` that have none, and then the hashes at earlier revisions that make them
/// comparable.
pub(super) async fn collect(cx: &PeerTaskContext, members: &[SourceMember], found: &mut MemberHashes) {
    let new = members.iter().filter(|member| found.of(member.id).next().is_none());
    let round = serve::join(new.map(|member| fetch(cx, member, 0))).await;
    found.hashes.extend(round.into_iter().flatten());
    for revision in found.common_revisions(cx.member_id) {
        let missing = members.iter().filter(|member| found.lacks(member.id, revision));
        let round = serve::join(missing.map(|member| fetch(cx, member, revision))).await;
        found.add_earlier(round.into_iter().flatten());
    }
}

async fn fetch(cx: &PeerTaskContext, member: &SourceMember, revision: i64) -> Option<(u64, KvHash)> {
    if member.id == cx.member_id {
        return Some((member.id, hash_at(&cx.core, revision).await.ok()?.0));
    }
    let response = request_hash(cx, &member.urls, revision).await;
    let response = response.inspect_err(|error| {
        let peer = format!("{:x}", member.id);
        tracing::debug!("remote-peer-id" = peer, revision, %error, "failed to get a peer's hash; comparing the others");
    });
    let response = response.ok()?;
    let hash = KvHash {
        hash: response.hash,
        compact_revision: response.compact_revision,
        revision: if revision > 0 {
            revision
        } else {
            response.header.revision
        },
    };
    Some((member.id, hash))
}
