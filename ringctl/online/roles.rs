//! The members' roles, such as standby or read-only replica, which only ringd reports.

use ringd_client::{Client, Error, Method};
use ringd_proto::ringdpb::{MemberRole, MemberRolesRequest, MemberRolesResponse, SnapshotProgress, member_role::Role};
use std::time::Duration;

const MEMBER_ROLES: Method = Method::read("/ringdpb.Admin/MemberRoles");
/// The timeout for fetching member roles. It is short, because they only supplement a command's result.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The roles of the cluster's members, as one member reports them.
pub struct MemberRaftRoles(pub MemberRolesResponse);

impl MemberRaftRoles {
    /// Requests the members' roles; `None` if the endpoint runs etcd or does not respond.
    pub async fn fetch(client: &Client) -> Option<MemberRaftRoles> {
        MemberRaftRoles::request(client).await.ok()
    }

    /// Like [`Self::fetch`], with the cause of a failure.
    pub async fn request(client: &Client) -> Result<MemberRaftRoles, Error> {
        let client = client.with_timeout(TIMEOUT);
        let response = client.unary(MEMBER_ROLES, &MemberRolesRequest {}).await;
        response.map(MemberRaftRoles)
    }

    /// Whether `id` is neither a current nor a removed member. Only ringd reports removals. All endpoints are queried,
    /// because a member that has just joined does not know of earlier removals until it has caught up.
    pub async fn is_unknown_id(client: &Client, id: u64) -> bool {
        let mut reports = Vec::new();
        for endpoint in client.endpoints() {
            if let Ok(client) = client.with_endpoint(&endpoint) {
                reports.extend(MemberRaftRoles::fetch(&client).await);
            }
        }
        is_unknown_to_all(&reports, id)
    }

    fn get(&self, id: u64) -> Option<&MemberRole> {
        self.0.members.iter().find(|member| member.id == id)
    }

    /// The name of a member's role. For a learner it is "unknown" until the learner has reported whether it is a
    /// standby or a read-only replica.
    pub fn name(&self, id: u64) -> &'static str {
        match self.get(id).map(|member| (member.role(), member.reported)) {
            Some((Role::Voter, _)) => "voter",
            Some((Role::Learner, true)) => "learner",
            Some((Role::Standby, _)) => "standby",
            Some((Role::ReadOnly, _)) => "read-only",
            Some((Role::Learner, false)) | None => "unknown",
        }
    }

    pub(super) fn leader_priority(&self, id: u64) -> u64 {
        self.get(id).map_or(0, |member| member.leader_priority.into())
    }

    /// The progress of the native snapshot that a member is fetching. Only the leader reports it.
    pub fn snapshot(&self, id: u64) -> Option<SnapshotProgress> {
        self.get(id)?.snapshot
    }

    /// Whether a member is a standby or a read-only replica.
    pub fn is_meant_to_stay_a_learner(&self, id: u64) -> bool {
        self.get(id)
            .is_some_and(|member| matches!(member.role(), Role::Standby | Role::ReadOnly))
    }
}

fn is_unknown_to_all(reports: &[MemberRaftRoles], id: u64) -> bool {
    let is_unknown = |roles: &MemberRaftRoles| roles.get(id).is_none() && !roles.0.removed.contains(&id);
    !reports.is_empty() && reports.iter().all(is_unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_member_that_knows_a_removal_outweighs_a_new_member() {
        let reports = [vec![], vec![7]].map(|removed| {
            MemberRaftRoles(MemberRolesResponse {
                removed,
                ..Default::default()
            })
        });
        assert!(!is_unknown_to_all(&reports, 7));
        assert!(is_unknown_to_all(&reports, 8));
        assert!(!is_unknown_to_all(&[], 8), "etcd reports nothing");
    }
}
