//! What a member says of itself to the cluster after its start: its name, where clients reach it, and, if it is the
//! only member and there is none yet, the cluster's version. Said again until it is applied. The version of a cluster
//! of more is what its leader finds out by asking the others.

use crate::consensus::node::Node;
use crate::log_core::options::Options;
use crate::log_core::replication::proposals::Proposals;
use crate::proto::etcdserverpb::InternalRaftRequest;
use crate::proto::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use crate::state::members::Members;
use std::time::Duration;

/// What is said.
#[derive(Clone, Debug)]
pub struct MemberAttributes {
    /// The member's name.
    pub name: String,
    /// Where clients reach it.
    pub client_urls: Vec<String>,
    /// The version of a cluster that has none and no other member.
    pub cluster_version: String,
}

impl MemberAttributes {
    fn are_applied(&self, members: &Members, member_id: u64) -> bool {
        let member = members.get(member_id);
        member.is_some_and(|member| member.name == self.name && member.client_urls == self.client_urls)
    }
}

/// How far that has come.
pub struct AttributePublisher {
    member_id: u64,
    /// `None` when all of it is applied.
    pending: Option<MemberAttributes>,
    /// When it is said again.
    retry_at: Duration,
    /// How long a proposal is waited for.
    timeout: Duration,
}

impl AttributePublisher {
    /// Nothing to say yet.
    pub fn new(options: &Options, member_id: u64) -> AttributePublisher {
        AttributePublisher {
            member_id,
            pending: None,
            retry_at: Duration::ZERO,
            timeout: options.proposal_timeout(),
        }
    }

    /// Has this said as soon as there is a leader.
    pub fn begin(&mut self, attributes: MemberAttributes) {
        self.pending = Some(attributes);
    }

    /// Whether all that this member has to say is applied.
    pub fn is_published(&self, members: &Members) -> bool {
        let Some(pending) = &self.pending else { return true };
        pending.are_applied(members, self.member_id) && !wants_version(members)
    }

    /// Says what is not known yet, if there is a leader, and not more often than a proposal takes at most.
    /// `is_established_leader`: as [`Leadership`](crate::log_core::replication::leadership::Leadership) has it.
    pub fn poll(
        &mut self,
        members: &Members,
        node: &Node,
        is_established_leader: bool,
        proposals: &mut Proposals,
        now: Duration,
    ) {
        if self.pending.is_none() || now < self.retry_at || node.leader() == 0 {
            return;
        }
        if self.is_published(members) {
            self.pending = None;
        }
        // A new leader looks first at what former ones have set.
        if node.is_leader() && !is_established_leader {
            return;
        }
        let Some(pending) = self.pending.as_ref().filter(|_| members.get(self.member_id).is_some()) else {
            return;
        };
        let is_applied = pending.are_applied(members, self.member_id);
        if wants_version(members) && is_established_leader {
            proposals.add_leader_only(set_version(pending.cluster_version.clone(), members), now);
        } else if is_applied {
            return;
        }
        self.retry_at = now + self.timeout;
        if !is_applied {
            let attributes = ClusterMemberAttrSetRequest {
                member_id: self.member_id,
                member_attributes: Some(Attributes {
                    name: pending.name.clone(),
                    client_urls: pending.client_urls.clone(),
                }),
            };
            let request = InternalRaftRequest {
                cluster_member_attr_set: Some(attributes.into()),
                ..Default::default()
            };
            proposals.add_internal(request, now);
        }
    }
}

/// Whether the only member has to say which version the cluster has.
fn wants_version(members: &Members) -> bool {
    members.version().is_none() && members.iter().count() == 1
}

/// The request that gives the cluster the version that its members were found to have in common.
pub fn set_version(ver: String, members: &Members) -> InternalRaftRequest {
    let from = members.version().unwrap_or("none");
    tracing::info!(from, to = ver, "updating cluster version using v3 API");
    InternalRaftRequest {
        cluster_version_set: Some(ClusterVersionSetRequest { ver }),
        ..Default::default()
    }
}
