//! How a fence or a standby cluster names the other cluster.

use std::fmt;

/// The part of a cluster ID that a fence ID repeats. The rest of a fence ID is no cluster's.
///
/// A cluster that follows its former destination knows that source only by the ID of its fence, and does not record
/// that. So this is also all that can be shown of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterIdPrefix(u64);

impl ClusterIdPrefix {
    pub const MASK: u64 = 0xffff_fff0_0000_0000;

    /// `id` is a cluster ID or a fence ID.
    pub fn of(id: u64) -> ClusterIdPrefix {
        ClusterIdPrefix(id >> Self::MASK.trailing_zeros())
    }
}

impl fmt::Display for ClusterIdPrefix {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:x}...", self.0)
    }
}
