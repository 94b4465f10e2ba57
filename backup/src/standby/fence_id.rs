//! The IDs by which fences name their destinations (safety rule 51).
//!
//! A cluster ID follows from flags, so two standbys can share it. A fence ID must still fit in 64 bits, because an
//! alarm of etcd has only a member ID to carry it. From the most significant end, it has:
//!
//! * 28 bits of the destination's cluster ID, which identify it once it is open and has forgotten the rest;
//! * 28 random bits, which the first switchover stores in the destination, so that earlier copies of its disks differ;
//! * 8 bits that count the switchovers. Alarms have no epoch, so this keeps an undo from disarming a later one.

use crate::safeguard::Safeguard;
use ringd_state_machine::state::standby::ClusterIdPrefix;

const RANDOM_BITS: u64 = 0x0000_000f_ffff_ff00;
const ATTEMPT_BITS: u64 = 0x0000_0000_0000_00ff;

/// What tells one standby cluster's fences from another's.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StandbyIdentity {
    pub cluster_id: u64,
    /// The fence ID of the last switchover to it; 0 before the first.
    pub fence_id: u64,
}

/// Whether `id` is this cluster ID, or a fence ID of a cluster that has it.
pub(super) fn names_cluster(id: u64, cluster_id: u64) -> bool {
    ClusterIdPrefix::of(id) == ClusterIdPrefix::of(cluster_id)
}

impl StandbyIdentity {
    /// Whether a fence is for this standby. One that 0.2.0 has set has only the cluster ID.
    pub(super) fn owns(self, id: u64) -> bool {
        id == self.cluster_id || self.fence_id != 0 && (id ^ self.fence_id) & !ATTEMPT_BITS == 0
    }

    pub(super) fn next_fence_id(self) -> u64 {
        match self.fence_id {
            _ if !Safeguard::UniqueFences.is_enabled() => self.cluster_id,
            0 => (self.cluster_id & ClusterIdPrefix::MASK) | (rand::random::<u64>() & RANDOM_BITS) | 1,
            last if !Safeguard::AlarmPerAttempt.is_enabled() => last,
            last => (last & !ATTEMPT_BITS) | (last.wrapping_add(1) & ATTEMPT_BITS),
        }
    }
}
