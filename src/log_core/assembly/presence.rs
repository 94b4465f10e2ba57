//! What members with `--initial-cluster-state=auto` report to each other. Peers exchange these types as JSON.
//!
//! Peers may run different releases. An unknown field is ignored, but a missing field or an unknown variant fails the
//! probe. So a new field needs `#[serde(default)]`, with a default that proves nothing.
//!
//! `log_core::membership::assembly` fills a [`MemberReport`], and `server::assembly::joining` fills a
//! [`JoiningMember`]. A fact that every process reports belongs in `PresenceResponse`, which `KnownPeers::own_response`
//! fills. A new field of [`BootstrapFlags`] holds back the bootstrap until all listed members report the same value.

use ringd_injected_bugs::is_injected;
use ringd_state_machine::state::members::Member;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An entry of `--initial-cluster`. Successive members hold it, one for each volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Seat {
    pub name: String,
    pub peer_urls: Vec<String>,
}

impl Seat {
    pub(super) fn of(member: &Member) -> Seat {
        Seat {
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
        }
    }

    /// Whether `other` has both this seat's name and one of its URLs.
    pub(super) fn is(&self, other: &Seat) -> bool {
        self.name == other.name && self.shares_url(&other.peer_urls)
    }

    /// The name, or the URLs if there is none.
    pub(super) fn label(&self) -> String {
        if self.name.is_empty() {
            self.peer_urls.join(",")
        } else {
            self.name.clone()
        }
    }

    /// Whether `member` has this seat's name or one of its URLs.
    pub fn is_held_by(&self, member: &Member) -> bool {
        member.name == self.name || self.shares_url(&member.peer_urls)
    }

    pub fn shares_url(&self, urls: &[String]) -> bool {
        urls.iter().any(|url| self.peer_urls.contains(url))
    }

    /// A new member's ID. Unlike etcd's, the ID must not follow from the seat, because it would then outlive the
    /// volume.
    pub fn draw_id(&self, random: u64) -> u64 {
        if is_injected!(DerivesIdentity) {
            return crc32c::crc32c(self.name.as_bytes()).into();
        }
        random.max(1)
    }

    /// The record of the voter `id` in this seat.
    pub fn voter(&self, id: u64) -> Member {
        Member {
            id,
            name: self.name.clone(),
            peer_urls: self.peer_urls.clone(),
            ..Member::default()
        }
    }
}

/// The flags on which the members of a new cluster must agree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BootstrapFlags {
    /// `--initial-cluster`.
    pub members: BTreeMap<String, Vec<String>>,
    pub has_root_password: bool,
    pub has_snapshot: bool,
}

impl BootstrapFlags {
    /// The listed seats, ordered by name.
    pub(super) fn seats(&self) -> impl Iterator<Item = Seat> {
        (self.members.clone().into_iter()).map(|(name, peer_urls)| Seat { name, peer_urls })
    }
}

/// What the process in a seat reports about itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Presence {
    #[serde(rename = "candidate")]
    Joining(JoiningMember),
    Member(MemberReport),
    /// The member was removed while it ran, and waits to be stopped.
    Removed,
}

impl Presence {
    pub fn report(&self) -> Option<&MemberReport> {
        match self {
            Presence::Member(report) => Some(report),
            _ => None,
        }
    }

    pub(super) fn members(&self) -> &[Member] {
        self.report().map_or(&[], |report| &report.members)
    }
}

/// A presence with its sender, because an address may have passed to another process.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PresenceResponse {
    pub seat: Seat,
    pub cluster_token: String,
    pub presence: Presence,
    /// The sender's `--initial-cluster`.
    #[serde(default)]
    pub listed: Vec<Seat>,
}

/// Whether a response to a raft request proves the sender's removal. Any proxy can send the status, but only a member
/// sends etcd's text with the cluster's ID in `X-Etcd-Cluster-Id`.
pub fn proves_removal(status: u16, body: &str, cluster_id: Option<&str>, own_cluster_id: u64) -> bool {
    let is_from_fellow = cluster_id.and_then(|id| u64::from_str_radix(id, 16).ok()) == Some(own_cluster_id);
    matches!(status, 403 | 410) && (is_from_fellow && body.contains("removed member") || is_injected!(TrustsStatus))
}

/// A member that belongs to no cluster yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoiningMember {
    /// The ID under which the member will run.
    pub id: u64,
    /// Whether its volume shows that a cluster has existed.
    pub has_old_data: bool,
    pub flags: BootstrapFlags,
}

/// A running member's knowledge of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberReport {
    pub cluster_id: u64,
    pub id: u64,
    /// The leader; 0 unless it is this member or connected to it.
    pub leader: u64,
    /// False until the member has received its first entry or snapshot.
    pub has_data: bool,
    /// Whether it lacks entries that it may have acknowledged, so that it cannot continue alone.
    pub has_lost_log: bool,
    pub last_term: u64,
    pub last_index: u64,
    /// The index as of which `members` and `removed` hold.
    pub applied_index: u64,
    pub members: Vec<Member>,
    pub removed: Vec<u64>,
    /// Whether it has withdrawn in favour of another cluster.
    #[serde(default)]
    pub is_contested: bool,
}

impl MemberReport {
    pub(super) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    pub(super) fn has_member(&self, id: u64) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    pub(super) fn is_led(&self) -> bool {
        self.has_member(self.leader)
    }

    /// Whether the two members follow different leaders, and one does not know the other's leader as a voter. An old
    /// volume or a forced start causes that without changing the cluster's ID.
    pub(super) fn has_forked_from(&self, other: &MemberReport) -> bool {
        let accepts = |one: &MemberReport, leader| one.voters().any(|voter| voter.id == leader);
        let agree = self.leader == other.leader || accepts(self, other.leader) && accepts(other, self.leader);
        self.is_led() && other.is_led() && !agree
    }

    /// Whether this member is the only voter only because its volume is from before `other` became a voter.
    pub(super) fn predates(&self, other: &MemberReport) -> bool {
        let is_alone = self.voters().map(|voter| voter.id).eq([self.id]);
        let is_fellow = self.cluster_id == other.cluster_id && self.id != other.id && !self.removed.contains(&other.id);
        is_alone && is_fellow && other.voters().any(|voter| voter.id == other.id)
    }

    /// Whether this member's cluster keeps serving beside that of `other`, because it has removed `other`, or else
    /// because it has more voters.
    pub(super) fn outranks(&self, other: &MemberReport) -> bool {
        let rank = |one: &MemberReport, rival| (one.removed.contains(rival), one.voters().count());
        rank(self, &other.id) > rank(other, &self.id)
    }
}

/// A joining member's request to be added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Applicant {
    pub cluster_id: u64,
    pub id: u64,
    pub seat: Seat,
}
