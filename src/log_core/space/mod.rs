//! Space: refuses writes before the disk, the backend quota or the index's memory runs out, and accepts them again
//! when there is room.
//!
//! # Problem
//!
//! Freeing space takes space: a deletion and a compaction are entries in the WAL, and a checkpoint must store them
//! before any page becomes free. So a member that accepted writes until its disk was full could never recover. Members
//! also differ in their disks, quotas and memory, whereas the NOSPACE alarm stops the writes of the whole cluster, and
//! apply must give the same result on every member.
//!
//! # Invariants
//!
//! The numbered rules are in `docs/internals/safety.md`.
//!
//! * Disk space is reserved, so that a checkpoint, the deletion of all keys and a compaction work on a full disk.
//!   Writes that await a checkpoint fit into blocks that the page file has already (rule 8).
//! * Only a write that adds data is checked against the limits. While too many entries wait for a full disk,
//!   `log_core::requests::writes` refuses deletions too. Compactions and alarm requests always pass.
//! * A write that is too large for the reserved space is proposed only if it fits into the free space of this
//!   member, the leader and a quorum, whether or not it adds data (rule 8). Its refusal affects no other write.
//! * No result of apply depends on this module. A write is refused either before it is proposed, or on every member
//!   because the log has raised NOSPACE. Only what apply stores counts against the quota (rule 55).
//! * A voter's limit refuses writes or raises NOSPACE only if its [`LimitScope`] is the cluster, which means that no
//!   quorum has more room (rule 69). A learner refuses its own clients' writes, and raises no alarm (rule 29).
//! * The quota and the index (rule 19) raise NOSPACE. A full disk raises no alarm, and writes resume by themselves.
//! * A member disarms the NOSPACE that it has raised once the database and the index are both below 7/8 of their limits
//!   (`has_margin`). An alarm that an operator raised, or that is older than this process, stays unless the cluster is
//!   a standby cluster or only this member is full. A leader with that margin also disarms the alarm of a member that
//!   was removed, or that was full and is now disconnected (rule 69).
//! * A standby cluster must apply all that its source has accepted, or it never gets to the deletions and the
//!   compaction that cure a full source. So it ignores the backend quota. When its disk or its index is full, it
//!   refuses the batches that add data without raising the alarm, under which apply would refuse the cure too. Only
//!   an index far beyond its limit (`STANDBY_INDEX_ALARM_PERCENT`) raises NOSPACE there.
//!
//! # Design
//!
//! [`StorageSpaceTracker`] takes facts and returns verdicts and requests. `log_core::storage` calls it at four points:
//!
//! 1. **Before a proposal**, `admit_write` compares the bytes that the write will store (`state::cost`) with every
//!    limit, and returns a [`WriteSpaceVerdict`]. Writes wait while those in flight may reach the quota, and for a
//!    checkpoint once they have taken half of what the last one left. A member does not see what the others have in
//!    flight, so together they can exceed a limit.
//! 2. **After an entry is applied**, `is_filled_by` checks the limits again, because the proposer may have larger ones.
//! 3. **Before each step of a checkpoint**, `update` notices that a disk is full or has space again, and `pressure`
//!    tells the scheduler to run checkpoints that free space.
//! 4. **With the other maintenance proposals**, `disarm` returns the request that ends NOSPACE.
//!
//! Beside the tracker, two planners prevent a shortage. The checkpoint scheduler owns them, because it owns the page
//! store: `headroom` preallocates ahead of the writes, and `shrink` shortens the file after a migration.
//!
//! The quota is compared with `CheckpointScheduler::charged_size`: the page file up to its last used page, plus the
//! changes that await a checkpoint, minus padding and what slow readers have added. `pressure` and `disarm` start from
//! `CheckpointScheduler::size`, which includes both.
//!
//! The *reserve* and the *headroom* are preallocated blocks of the page file, so both are on the data volume. The WAL
//! has no such reserve, and preallocates only its next segment, whose size `wal::capacity` chooses within
//! `DiskLimits::segments`. While that preallocation fails, `full_disk` keeps writes that add data out of the second
//! half of the newest segment (`wal::Writer::spare_bytes`). They wait briefly for the removal of an older segment, and
//! are then refused.
//!
//! # Files
//!
//! * `admission` decides whether a write has space, and `scope` says whom a limit concerns.
//! * `large_writes` compares a large write with the free space, which `api::free_space` measures.
//! * `nospace` raises and disarms the alarm. `full_disk` tracks whether the WAL or the page file is out of space.
//! * `index` computes what the index is charged, and its limit. `report` has the figures for peers and metrics.
//! * `disk_limits` derives the sizes of the reserve, the headroom and the WAL from the volumes and the flags.
//!
//! Other layers have the rest. `log_core::membership::impairment` computes the scopes, since it has the peers'
//! profiles. `log_core::checkpoint` measures the page file and frees its space. `pages::free` and `wal::preallocate`
//! hold the reserved blocks. The refusals that must agree on all members belong to `state`: those under NOSPACE, and
//! the quotas by prefix.
//!
//! # Tests
//!
//! In `log_core::core::tests`: `space` (the quota and the alarm), `headroom`, `full_disk`, `full_disk_recovery`,
//! `memory` (the index), `cluster::impairment` (rule 69) and `cluster::fitness` (learners). The black-box tests
//! `quota`, `nospace`, `full_disk` and `disk_use` run real processes.

mod admission;
pub(crate) mod disk_limits;
mod full_disk;
pub(crate) mod headroom;
mod index;
mod large_writes;
mod nospace;
mod report;
mod scope;
pub(crate) mod shrink;

pub(crate) use admission::{SpaceFacts, is_remedy};
pub(crate) use index::{charged_index_bytes, index_bytes};
pub(crate) use large_writes::is_expanded;
pub(crate) use nospace::{WriteSpaceVerdict, alarm, log_stored_alarms};
pub(crate) use report::{expected_lack, is_index_nearly_full, sizes};
pub(crate) use scope::{LimitScope, LimitScopes};

use crate::checkpoint::{CheckpointScheduler, StorageSpaceShortage};
use crate::limits::CHECKPOINT_QUOTA_MARGIN;
use crate::mailbox::profile::SpaceShortage;
use crate::memory::MemoryLimits;
use crate::options::Options;
use admission::AppliedWrite;
use full_disk::FullDisk;
use large_writes::FreeSpace;
use nospace::NospaceAlarm;
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::state::State;
use ringd_storage::wal;

/// The member's space limits and current shortages.
pub(crate) struct StorageSpaceTracker {
    quota_bytes: Option<u64>,
    pub memory: MemoryLimits,
    pub scopes: LimitScopes,
    alarm: NospaceAlarm,
    disk: FullDisk,
    free: FreeSpace,
    /// What this member lacked when it last logged that as a learner.
    logged_lack: Option<SpaceShortage>,
    /// The write that apply has begun, if it must be checked when it ends.
    applying: Option<AppliedWrite>,
}

impl StorageSpaceTracker {
    /// Creates a tracker with the quota and memory limits from `options`.
    pub(super) fn new(options: &Options) -> StorageSpaceTracker {
        StorageSpaceTracker {
            quota_bytes: options.quota_bytes,
            memory: options.memory,
            scopes: LimitScopes::default(),
            alarm: NospaceAlarm::new(options.proposal_timeout()),
            disk: FullDisk::default(),
            free: FreeSpace::new(options.takes_large_writes),
            logged_lack: None,
            applying: None,
        }
    }

    /// Keeps the scopes, the free space and the duty to disarm NOSPACE across a snapshot installation.
    pub(super) fn inherit(&mut self, previous: &StorageSpaceTracker) {
        self.alarm.was_exhausted |= previous.alarm.was_exhausted;
        self.scopes = previous.scopes;
        self.free.write_bytes = previous.free.write_bytes;
    }

    /// Sets which limits refuse writes, and the member whose alarm this one must disarm once it has space.
    pub(super) fn set_scopes(&mut self, scopes: LimitScopes, abandoned_alarm: Option<u64>) {
        self.scopes = scopes;
        self.alarm.abandoned_by = abandoned_alarm;
    }

    /// Which kind of space is running out. A full disk may show first in the WAL or in the page file; checkpoints free
    /// space in both.
    pub(super) fn pressure(
        &self,
        wal: &wal::Writer,
        state: &State,
        checkpoints: &CheckpointScheduler,
    ) -> StorageSpaceShortage {
        let size = checkpoints.size();
        let nearly_full = |quota: u64| size >= quota - quota / CHECKPOINT_QUOTA_MARGIN;
        if self.are_pages_full() || wal.no_space() {
            StorageSpaceShortage::Disk
        } else if self.quota_bytes.is_some_and(nearly_full) || state.alarms().is_raised(AlarmType::Nospace) {
            StorageSpaceShortage::Quota
        } else {
            StorageSpaceShortage::None
        }
    }

    /// Changes the quota.
    #[cfg(test)]
    pub(super) fn set_quota(&mut self, bytes: u64) {
        self.quota_bytes = Some(bytes);
    }
}

/// Whether `used` is so far below `limit` that an alarm would not be raised again at once.
///
/// The same margin decides when `pressure` asks for checkpoints, when `is_index_nearly_full` holds, and which budget
/// `MemoryLimits::index_overflow` recommends.
fn has_margin(used: u64, limit: u64) -> bool {
    used < limit - limit / CHECKPOINT_QUOTA_MARGIN
}
