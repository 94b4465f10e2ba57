//! What members with `--initial-cluster-state=auto` report to each other. Peers exchange these types as JSON.

use ringd_base::injected_bug::is_injected;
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
    /// Whether `member` has this seat's name or one of its URLs.
    pub fn is_held_by(&self, member: &Member) -> bool {
        member.name == self.name || self.shares_url(&member.peer_urls)
    }

    pub fn shares_url(&self, urls: &[String]) -> bool {
        urls.iter().any(|url| self.peer_urls.contains(url))
    }

    /// A new member's ID. It must not follow from the seat, as etcd's does: it would outlive the volume.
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
pub struct FoundingFlags {
    /// `--initial-cluster`.
    pub members: BTreeMap<String, Vec<String>>,
    pub has_root_password: bool,
    pub has_snapshot: bool,
}

impl FoundingFlags {
    /// The listed seats, ordered by name.
    pub fn seats(&self) -> impl Iterator<Item = Seat> {
        (self.members.clone().into_iter()).map(|(name, peer_urls)| Seat { name, peer_urls })
    }
}

/// What the process in a seat reports about itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Presence {
    Candidate(Candidate),
    Member(MemberReport),
    /// It was removed while it ran, and waits to be stopped.
    Removed,
}

/// A member that belongs to no cluster yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Candidate {
    /// The member ID that it will have.
    pub id: u64,
    /// Whether its volume shows that a cluster has existed.
    pub has_old_data: bool,
    pub flags: FoundingFlags,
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
}

/// A candidate's request to be added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Applicant {
    pub cluster_id: u64,
    pub id: u64,
    pub seat: Seat,
}
