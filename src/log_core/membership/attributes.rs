//! Publishes this member's name and client URLs to the cluster after startup, retrying until they are applied.
//!
//! The only member of a cluster also sets the cluster version if there is none. With several members, the leader
//! determines the version by querying the others.

use super::initial_root;
use crate::consensus::node::Node;
use crate::options::Options;
use crate::requests::proposals::Proposals;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_proto::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use ringd_state_machine::state::State;
use ringd_state_machine::state::members::Members;
use std::time::Duration;

/// The member attributes that this member publishes to the cluster.
#[derive(Clone, Debug)]
pub(crate) struct MemberAttributes {
    /// The member's name.
    pub name: String,
    /// The advertised client URLs.
    pub client_urls: Vec<String>,
    /// The version to set in a single-member cluster that has none.
    pub cluster_version: String,
    /// The password with which to enable authentication first, if it is disabled.
    pub root_password_hash: Option<String>,
}

impl MemberAttributes {
    fn due_root_password(&self, state: &State) -> Option<&str> {
        let hash = self.root_password_hash.as_deref();
        hash.filter(|_| initial_root::is_due(state))
    }

    fn are_applied(&self, members: &Members, member_id: u64) -> bool {
        let member = members.get(member_id);
        member.is_some_and(|member| member.name == self.name && member.client_urls == self.client_urls)
    }
}

/// Proposes this member's attributes until they are applied.
pub(crate) struct AttributePublisher {
    member_id: u64,
    /// The attributes to publish; `None` once they are applied.
    pending: Option<MemberAttributes>,
    /// When to propose the member's attributes again.
    retry_at: Duration,
    /// When to propose root's entries again.
    root_retry_at: Duration,
    /// The proposal timeout.
    timeout: Duration,
}

impl AttributePublisher {
    /// Creates a publisher with no attributes pending.
    pub(crate) fn new(options: &Options, member_id: u64) -> AttributePublisher {
        AttributePublisher {
            member_id,
            pending: None,
            retry_at: Duration::ZERO,
            root_retry_at: Duration::ZERO,
            timeout: options.proposal_timeout(),
        }
    }

    /// Publishes `attributes` as soon as there is a leader.
    pub(crate) fn begin(&mut self, attributes: MemberAttributes) {
        self.pending = Some(attributes);
    }

    /// Whether the attributes, and the cluster version and authentication if needed, are applied.
    pub(crate) fn is_published(&self, state: &State) -> bool {
        let Some(pending) = &self.pending else { return true };
        let members = state.members();
        pending.are_applied(members, self.member_id)
            && !wants_version(members)
            && pending.due_root_password(state).is_none()
    }

    /// Proposes the attributes and cluster version that are not applied yet, if there is a leader, at most once per
    /// proposal timeout.
    pub(crate) fn poll(
        &mut self,
        state: &State,
        node: &Node,
        is_established_leader: bool,
        proposals: &mut Proposals,
        now: Duration,
    ) {
        if self.pending.is_none() || now < self.retry_at || node.leader() == 0 {
            return;
        }
        let members = state.members();
        // An open standby or fenced cluster takes the password once it accepts writes, so it must stay pending.
        let is_open = state.accounts().permissions().is_none();
        if self.is_published(state) {
            self.pending
                .take_if(|pending| pending.root_password_hash.is_none() || !is_open);
            return;
        }
        // A new leader first applies the entries that earlier leaders committed.
        if node.is_leader() && !is_established_leader {
            return;
        }
        let Some(pending) = self.pending.as_ref().filter(|_| members.get(self.member_id).is_some()) else {
            return;
        };
        if let Some(hash) = pending.due_root_password(state) {
            if now >= self.root_retry_at {
                self.root_retry_at = now + self.timeout;
                tracing::info!("enabling authentication with --initial-root-password-file");
                for request in initial_root::requests(hash) {
                    proposals.add_internal(request, now);
                }
            }
            return;
        }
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

/// Whether this is a single-member cluster without a cluster version.
fn wants_version(members: &Members) -> bool {
    members.version().is_none() && members.iter().count() == 1
}

/// Builds the request that sets the cluster version.
pub(crate) fn set_version(ver: String, members: &Members) -> InternalRaftRequest {
    let from = members.version().unwrap_or("none");
    tracing::info!(from, to = ver, "updating cluster version using v3 API");
    InternalRaftRequest {
        cluster_version_set: Some(ClusterVersionSetRequest { ver }),
        ..Default::default()
    }
}
