//! Whom a member's limits concern (safety rule 69). `log_core::membership::impairment` decides that.

/// Whom it concerns if this member reaches one of its limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LimitScope {
    /// No quorum has more room.
    #[default]
    Cluster,
    /// Probably only this member, but the others have yet to report their current space.
    Unconfirmed,
    /// Only this member, but the others form no healthy quorum without it.
    NeededMember,
    /// Only this member, and the others form a healthy quorum.
    DispensableMember,
}

/// The scope of each limit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LimitScopes {
    pub disk: LimitScope,
    pub quota: LimitScope,
    pub index: LimitScope,
    /// Whether every quorum includes a peer with a full disk. Puts would take the space that it keeps for deletions.
    pub are_peers_full: bool,
    /// Whether another voter runs etcd.
    pub has_etcd_voter: bool,
    /// The largest write that the volumes of enough peers for a quorum can hold, if those limit it.
    pub peers_write_bytes_max: Option<u64>,
}
