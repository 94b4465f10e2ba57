//! The roles of a cluster.

/// The role of a cluster, which decides the requests that it serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClusterRole {
    /// The cluster serves reads and writes, apart from the writes to fenced prefixes.
    #[default]
    Open,
    /// The cluster serves no keys, because it is a standby cluster whose initial copy is incomplete.
    Copying,
    /// The standby cluster serves reads of what it has copied from its source.
    Standby,
    /// The cluster serves serializable reads of its state at the time when it was fenced.
    Fenced,
}

impl ClusterRole {
    pub const ALL: [ClusterRole; 4] = [Self::Open, Self::Copying, Self::Standby, Self::Fenced];

    /// The role's name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            ClusterRole::Open => "open",
            ClusterRole::Copying => "copying",
            ClusterRole::Standby => "standby",
            ClusterRole::Fenced => "fenced",
        }
    }
}
