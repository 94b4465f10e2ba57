//! The log core's configuration.

use super::memory::MemoryLimits;
use super::space::disk_limits::DiskLimits;
use crate::limits::PROPOSAL_TIMEOUT;
use ringd_config::membership::MembershipConfig;
use ringd_config::value_deltas::ValueDeltas;
use ringd_config::values::{AutoCompaction, CompactionPace};
use ringd_state_machine::state::features::FeatureSet;
use std::time::Duration;

/// Options of the log core, fixed at startup.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Length of a raft tick.
    pub tick: Duration,
    /// The minimum time that a follower waits for the leader before it campaigns.
    pub election_timeout: Duration,
    /// The first ID for internal requests, far from those of other members and of this member's earlier processes. It
    /// is also the ID of a lineage that this process founds.
    pub first_id: u64,
    /// The Unix time at which the log core's clock is zero. It dates a lineage and a raised revision.
    pub started_at: Duration,
    /// The most learners that the cluster may have.
    pub learners_max: usize,
    /// The cluster features that this member supports.
    pub features: FeatureSet,
    /// When this member proposes delta entries.
    pub value_deltas: ValueDeltas,
    /// The flags for automatic membership changes.
    pub membership: MembershipConfig,
    /// Whether membership changes that endanger the quorum are refused.
    pub strict_reconfiguration: bool,
    /// Entries kept after a checkpoint for lagging followers (`--snapshot-catchup-entries`).
    pub catchup_entries: u64,
    /// Bytes of data at which writes are refused; `None` for no quota.
    pub quota_bytes: Option<u64>,
    /// Whether clients may send writes above `LARGE_WRITE_BYTES`.
    pub takes_large_writes: bool,
    /// The log core's shares of the memory budget.
    pub memory: MemoryLimits,
    /// How disk use follows the data and the load; `None` keeps the reserve and the retained entries fixed.
    pub disk: Option<DiskLimits>,
    /// The TTL of auth tokens, counted from their last use.
    pub simple_token_ttl: Duration,
    /// The auto compaction mode and retention.
    pub auto_compaction: AutoCompaction,
    /// Whether disposable history is compacted early, and creations are refused first (`--space-protection`).
    pub protects_space: bool,
    /// The batch size and the pauses that throttle a compaction.
    pub compaction_pace: CompactionPace,
}

impl Options {
    /// The proposal timeout. As in etcd, it allows for two leader elections.
    pub(super) fn proposal_timeout(&self) -> Duration {
        PROPOSAL_TIMEOUT + 2 * self.election_timeout
    }
}
