//! What a member tells its peers about its directory, and the table that says which two belong together.
//!
//! Peers may run different releases. An unknown field is ignored, and a standing that cannot be read counts as that of
//! a member without a lineage.

use ringd_injected_bugs::is_injected;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex, PoisonError};

/// The data from which a lineage starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Origin {
    /// The data of a cluster that has run without a lineage.
    Upgrade,
    /// An empty store.
    Bootstrap,
    /// A backup, restored at this revision. The digest covers its data, unless etcdutl or an earlier release has
    /// restored it.
    Restore { revision: i64, digest: Option<u64> },
    /// The log of a member of the lineage `parent`, which is 0 if there was none.
    Recovery { parent: u64 },
}

impl Origin {
    fn has_data_of(self, other: Origin) -> bool {
        match (self, other) {
            _ if is_injected!(FoundsOnOtherData) => true,
            (
                Origin::Restore { revision, digest },
                Origin::Restore {
                    revision: other,
                    digest: other_digest,
                },
            ) => revision == other && digest.zip(other_digest).is_none_or(|(own, other)| own == other),
            _ => self == other,
        }
    }
}

/// One history of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Lineage {
    pub id: u64,
    pub origin: Origin,
    /// The Unix time of the founding in milliseconds. It is 0 after an upgrade, since that history is older.
    pub founded_at: u64,
    /// The index of the founding entry.
    #[serde(default)]
    pub index: u64,
}

impl Lineage {
    /// Whether this lineage goes on if it meets `other`, and both have a leader. A restore or a recovery is meant to
    /// replace what came before it, whereas a bootstrap beside an existing cluster is an accident.
    pub(super) fn outranks(&self, other: &Lineage) -> bool {
        let is_later = (self.founded_at, self.id) > (other.founded_at, other.id);
        let later = if is_later { self } else { other };
        is_later == matches!(later.origin, Origin::Restore { .. } | Origin::Recovery { .. })
    }
}

/// What a directory knows of its lineage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Claim {
    /// The directory is etcd's, from an earlier release, or that of a member that joins.
    #[default]
    None,
    /// The directory was bootstrapped or restored, and its member has not run in a cluster yet.
    Founding(Origin),
    Founded(Lineage),
}

impl Claim {
    pub(super) fn lineage(&self) -> Option<&Lineage> {
        match self {
            Claim::Founded(lineage) => Some(lineage),
            Claim::None | Claim::Founding(_) => None,
        }
    }
}

/// A member's claim, with the facts that decide between two claims. The default is that of etcd, which sends none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Standing {
    pub member_id: u64,
    /// A random number that tells two processes of one member apart.
    pub process: u64,
    pub claim: Claim,
    /// The founding members that have not run in the lineage yet.
    pub awaited: Vec<u64>,
    /// The members that are known to have run. The list may lag, so it must not name those that have not.
    pub started: Vec<u64>,
    pub has_leader: bool,
    pub is_outdated: bool,
    /// The advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// The Unix time in milliseconds at which the process has started.
    pub started_at: u64,
    /// The index and the Unix time in milliseconds of the entry that last changed the member's peer URLs, or 0.
    pub moved_in: u64,
    pub moved_at: u64,
    /// Whether the member advertises one of the peer URLs that the membership has for it.
    pub is_at_own_url: bool,
}

/// Why two members exchange no raft messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    #[error("they belong to different lineages, as after a restore, a recovery or a bootstrap that only one has had")]
    OtherLineage,
    #[error("they start from different data; restore the same snapshot with the same flags on all members")]
    OtherData,
    #[error("member {0:x} has run in the cluster before, and its directory has since been restored or emptied")]
    HasRun(u64),
    #[error("member {0:x} is outdated")]
    Outdated(u64),
}

impl Standing {
    /// Whether the two members may exchange raft messages. Both get the same result.
    pub fn admits(&self, peer: &Standing) -> Result<(), Mismatch> {
        if let Some(outdated) = [self, peer].into_iter().find(|one| one.is_outdated) {
            return Err(Mismatch::Outdated(outdated.member_id));
        }
        match (&self.claim, &peer.claim) {
            (Claim::None, _) | (_, Claim::None) => Ok(()),
            (Claim::Founding(own), Claim::Founding(other)) if own.has_data_of(*other) => Ok(()),
            (Claim::Founding(_), Claim::Founding(_)) => Err(Mismatch::OtherData),
            (Claim::Founding(_), Claim::Founded(_)) => peer.admits(self),
            (Claim::Founded(lineage), Claim::Founding(origin)) => {
                if !self.awaited.contains(&peer.member_id) && !is_injected!(ReadmitsFounder) {
                    Err(Mismatch::HasRun(peer.member_id))
                } else if lineage.origin == Origin::Upgrade || lineage.origin.has_data_of(*origin) {
                    Ok(())
                } else {
                    Err(Mismatch::OtherData)
                }
            }
            (Claim::Founded(own), Claim::Founded(other)) if own.id == other.id || is_injected!(MixesLineages) => Ok(()),
            (Claim::Founded(_), Claim::Founded(_)) => Err(Mismatch::OtherLineage),
        }
    }

    /// Whether this member's lineage is a recovery from that of `peer`. Its removals then hold for the peer too.
    pub fn is_recovered_from(&self, peer: &Standing) -> bool {
        let parent = peer
            .claim
            .lineage()
            .map(|lineage| Origin::Recovery { parent: lineage.id });
        parent.is_some() && self.claim.lineage().map(|lineage| lineage.origin) == parent
    }

    /// The value of the peer protocol's header; `None` for the default.
    pub fn encode(&self) -> Option<String> {
        serde_json::to_string(self)
            .ok()
            .filter(|_| *self != Standing::default())
    }

    pub fn decode(header: Option<&str>) -> Standing {
        header
            .and_then(|json| serde_json::from_str(json).ok())
            .unwrap_or_default()
    }
}

/// How a member has come upon another process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    /// The process has this cluster's ID.
    Peer,
    /// The process has another cluster ID, and calls this member or responds at a member's peer URL.
    OtherCluster,
    /// The process responds at this member's stored peer URL, while this member runs at a new one.
    Original,
}

/// The standing of a process that has called this member, or has responded to it.
#[derive(Clone, Debug)]
pub struct Meeting {
    /// The member that the process was taken for. For a caller of another cluster, the member that it asks for.
    pub id: u64,
    pub contact: Contact,
    pub standing: Standing,
    /// Whether the transport passes the process's messages on.
    pub is_admitted: bool,
}

/// This member's standing, which the log core publishes for the transport. No client's request takes the lock.
#[derive(Clone, Debug, Default)]
pub struct SharedStanding(Arc<Mutex<Standing>>);

impl SharedStanding {
    pub fn get(&self) -> Standing {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set(&self, standing: Standing) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = standing;
    }
}
