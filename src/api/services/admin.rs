//! The service `ringdpb.Admin`: calls that etcd does not have.

use crate::core::Context;
use ringd_log_core::mailbox::profile::MemberRole;
use ringd_log_core::mailbox::rpc;
use ringd_proto::ringdpb::{self, MemberRolesRequest, MemberRolesResponse, member_role::Role};
use ringd_rpc::grpc::Status;
use ringd_state_machine::state::members::Member;

pub(super) async fn member_roles(cx: &Context, _: MemberRolesRequest) -> Result<MemberRolesResponse, Status> {
    let status = cx.query(rpc::Status {}).await?;
    let membership = &status.membership;
    let transfers = cx.settings(|settings| settings.metrics.transport.clone());
    let snapshot_of = |id: u64| {
        let (_, peer) = transfers.iter().find(|(peer, _)| *peer == id)?;
        let progress = ringdpb::SnapshotProgress {
            bytes: peer.snapshots_sent.bytes.get(),
            total_bytes: peer.snapshots_sent.total_bytes.get(),
            remaining_ms: peer.snapshots_sent.remaining_ms.get(),
        };
        Some(progress).filter(|progress| progress.total_bytes > 0)
    };
    let message_of = |member: &Member| {
        let profile = membership.profile(member.id);
        let role = match MemberRole::of(member, profile) {
            MemberRole::Voter => Role::Voter,
            MemberRole::Learner => Role::Learner,
            MemberRole::Standby => Role::Standby,
            MemberRole::ReadOnly => Role::ReadOnly,
        };
        ringdpb::MemberRole {
            id: member.id,
            role: role as i32,
            leader_priority: profile.map_or(0, |profile| profile.leader_priority),
            reported: profile.is_some(),
            replaces: member.replaces.unwrap_or(0),
            snapshot: snapshot_of(member.id),
        }
    };
    Ok(MemberRolesResponse {
        header: Some(cx.header()),
        members: status.members.iter().map(message_of).collect(),
        in_use: membership.is_in_use(),
        removed: membership.removed.clone(),
        cluster_features: status.features.into(),
        max_learners: membership.learners_max as u64,
    })
}
