//! The Cluster service: membership.

use crate::proto::*;
use crate::{Result, call::Channel};

/// The membership calls of a [`Client`](crate::Client).
#[derive(Clone, Copy, Debug)]
pub struct Cluster<'a>(pub(crate) &'a Channel);

impl Cluster<'_> {
    /// Lists the members, as confirmed by a quorum.
    pub async fn members(self) -> Result<MemberListResponse> {
        self.0.call(MemberListRequest { linearizable: true }).await
    }

    /// Adds a voting member. It counts towards the quorum at once, so a [learner](Self::add_learner) is safer.
    pub async fn add_member(self, peer_urls: impl IntoIterator<Item = impl Into<String>>) -> Result<MemberAddResponse> {
        self.0
            .call(MemberAddRequest {
                peer_ur_ls: strings(peer_urls),
                is_learner: false,
            })
            .await
    }

    /// Adds a member that replicates the log but does not vote.
    pub async fn add_learner(
        self,
        peer_urls: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<MemberAddResponse> {
        self.0
            .call(MemberAddRequest {
                peer_ur_ls: strings(peer_urls),
                is_learner: true,
            })
            .await
    }

    /// Makes a learner that has caught up a voting member.
    pub async fn promote_member(self, id: u64) -> Result<MemberPromoteResponse> {
        self.0.call(MemberPromoteRequest { id }).await
    }

    /// Replaces a member's peer URLs.
    pub async fn update_member(
        self,
        id: u64,
        peer_urls: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<MemberUpdateResponse> {
        self.0
            .call(MemberUpdateRequest {
                id,
                peer_ur_ls: strings(peer_urls),
            })
            .await
    }

    /// Removes a member.
    pub async fn remove_member(self, id: u64) -> Result<MemberRemoveResponse> {
        self.0.call(MemberRemoveRequest { id }).await
    }
}

fn strings(items: impl IntoIterator<Item = impl Into<String>>) -> Vec<String> {
    items.into_iter().map(Into::into).collect()
}
