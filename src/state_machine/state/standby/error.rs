//! The errors of standby clusters and fences.

use super::cluster_id::ClusterIdPrefix;
use crate::fields::Malformed;
use crate::state_table::ClusterRole;

/// Why a cluster refused a request because of its role, or a request that concerns the role. Clients match on the
/// first seven texts.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StandbyError {
    #[error("etcdserver: cluster is a standby and refuses writes; write to its source")]
    Standby,
    #[error("etcdserver: cluster is fenced and refuses this write; write to the destination of the switchover")]
    Fenced,
    #[error("etcdserver: standby cluster has not finished its initial copy")]
    Copying,
    #[error("etcdserver: cluster is fenced and its keys are stale; read from the destination of the switchover")]
    Moved,
    #[error("etcdserver: standby cluster is not following its source and its keys are stale; check the replicator")]
    Behind,
    #[error("etcdserver: standby epoch has changed")]
    Epoch,
    #[error("etcdserver: standby batch is out of order")]
    Order,
    #[error("the cluster is neither empty nor fenced for this source, so it cannot become a standby cluster")]
    NotEmpty,
    #[error("the cluster is not a standby cluster")]
    NotStandby,
    #[error("the cluster is the standby of cluster {}, or has other prefixes", ClusterIdPrefix::of(*.0))]
    OtherSource(u64),
    #[error("these keys are already fenced for cluster {}", ClusterIdPrefix::of(*.0))]
    OtherDestination(u64),
    #[error("lease {0:x} has keys both inside and outside the prefixes, but can be kept alive in only one cluster")]
    SharedLease(i64),
    #[error("the standby cluster's revision or the checksum of its records is not the expected one")]
    Differs,
    #[error("member {0:x} runs etcd or an older ringd, which knows no standby clusters; upgrade or remove it first")]
    Unsupported(u64),
    #[error("member {0:x} is not connected, so it may not know standby clusters; start or remove it first")]
    Unconfirmed(u64),
    #[error("member {0:x} is not connected, or runs a ringd that cannot copy fences; start, upgrade or remove it")]
    CannotCopyFences(u64),
    #[error("invalid standby request: {0}")]
    Invalid(&'static str),
}

impl From<Malformed> for StandbyError {
    fn from(_: Malformed) -> StandbyError {
        StandbyError::Invalid("the changes are malformed")
    }
}

impl StandbyError {
    /// The error for a read of keys that may be stale in `role`.
    pub fn of_read_in(role: ClusterRole) -> StandbyError {
        match role {
            ClusterRole::Copying => StandbyError::Copying,
            ClusterRole::Standby => StandbyError::Behind,
            ClusterRole::Fenced | ClusterRole::Open => StandbyError::Moved,
        }
    }

    /// The error for a write that is refused in `role`. An open cluster refuses only those to fenced prefixes.
    pub fn of_write_in(role: ClusterRole) -> StandbyError {
        match role {
            ClusterRole::Copying | ClusterRole::Standby => StandbyError::Standby,
            ClusterRole::Fenced | ClusterRole::Open => StandbyError::Fenced,
        }
    }
}
