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
//! * Only a write that adds data is checked against the limits. While too many entries wait for a full disk, deletions
//!   are refused too. Compactions and alarm requests always pass.
//! * No write is refused for the quota or the index while a checkpoint or a compaction may make room for it.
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
//! 1. **Before a proposal**, [`admit`] compares the write's cost (`state::cost`) with the member's `capacity`.
//! 2. **After an entry is applied**, `exhausted_by` checks the limits again, because the proposer may have larger ones.
//! 3. **Before each step of a checkpoint**, `update` notices that a disk is full or has space again.
//! 4. **With the other maintenance proposals**, `compact_early` and `disarm` return the requests that make room and
//!    that end NOSPACE.
//!
//! The *reserve* and the *headroom* are preallocated blocks of the page file, so both are on the data volume. The WAL
//! has no such reserve, and preallocates only its next segment, whose size `wal::capacity` chooses within
//! `DiskLimits::segments`. While that preallocation fails, `full_disk` keeps writes that add data out of the second
//! half of the newest segment (`wal::Writer::spare_bytes`). They wait briefly for the removal of an older segment, and
//! are then refused.
//!
//! # Files
//!
//! * `admission` decides on a write. `capacity` measures what it decides by, and `scope` says whom a limit concerns.
//! * `history` finds out whether the history is disposable, and compacts it early.
//! * `large_writes` tracks the free space, which `api::free_space` measures. `headroom` preallocates ahead of the
//!   writes; the checkpoint scheduler owns it, because that owns the page store.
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
//! In `log_core::core::tests`: `space` (the quota and the alarm), `history`, `headroom`, `full_disk`,
//! `full_disk_recovery`, `memory` (the index), `cluster::impairment` (rule 69) and `cluster::fitness` (learners). The
//! black-box tests `quota`, `nospace`, `full_disk` and `disk_use` run real processes.

mod admission;
mod capacity;
pub(crate) mod disk_limits;
mod full_disk;
pub(crate) mod headroom;
mod history;
mod index;
mod large_writes;
mod nospace;
mod report;
mod scope;

pub(crate) use admission::{Admission, InFlight, Write, admit, refusal_for};
pub(crate) use capacity::{SpaceFacts, data_bytes};
pub use index::deletes_too_much;
pub(crate) use index::{charged_index_bytes, deletable_keys, deleted_keys, index_bytes};
pub(crate) use nospace::{alarm, log_stored_alarms};
pub(crate) use report::{expected_lack, is_index_nearly_full, sizes};
pub(crate) use scope::{LimitScope, LimitScopes};

use crate::limits::SPACE_MARGIN_PART;
use crate::mailbox::profile::SpaceShortage;
use crate::memory::MemoryLimits;
use crate::options::Options;
use full_disk::FullDisk;
use history::HistoryObserver;
use large_writes::FreeSpace;
use nospace::{AppliedWrite, NospaceAlarm};

/// The member's space limits and current shortages.
pub(crate) struct StorageSpaceTracker {
    quota_bytes: Option<u64>,
    pub memory: MemoryLimits,
    pub scopes: LimitScopes,
    pub history: HistoryObserver,
    alarm: NospaceAlarm,
    disk: FullDisk,
    free: FreeSpace,
    /// What this member lacked when it last logged that as a learner.
    logged_lack: Option<SpaceShortage>,
    /// The write that apply has begun, if it must be checked when it ends.
    applying: Option<AppliedWrite>,
}

impl StorageSpaceTracker {
    /// Creates a tracker with the quota and memory limits from `options`. `short_compactions` is from the notes.
    pub(super) fn new(options: &Options, short_compactions: u8) -> StorageSpaceTracker {
        StorageSpaceTracker {
            quota_bytes: options.quota_bytes,
            memory: options.memory,
            scopes: LimitScopes::default(),
            history: HistoryObserver::new(options, short_compactions),
            alarm: NospaceAlarm::new(options.proposal_timeout()),
            disk: FullDisk::default(),
            free: FreeSpace::new(options.takes_large_writes),
            logged_lack: None,
            applying: None,
        }
    }

    /// Keeps all that does not describe the page file across a snapshot installation.
    pub(super) fn inherit(&mut self, previous: StorageSpaceTracker) {
        self.history = previous.history;
        self.alarm.was_exhausted |= previous.alarm.was_exhausted;
        self.scopes = previous.scopes;
        self.free.write_bytes = previous.free.write_bytes;
    }

    /// Sets which limits refuse writes, and the member whose alarm this one must disarm once it has space.
    pub(super) fn set_scopes(&mut self, scopes: LimitScopes, abandoned_alarm: Option<u64>) {
        self.scopes = scopes;
        self.alarm.abandoned_by = abandoned_alarm;
    }

    /// Changes the quota.
    #[cfg(test)]
    pub(super) fn set_quota(&mut self, bytes: u64) {
        self.quota_bytes = Some(bytes);
    }
}

/// The use from which a limit is near.
fn margin_start(limit: u64) -> u64 {
    limit - limit / SPACE_MARGIN_PART
}

/// Whether `used` is so far below `limit` that an alarm would not be raised again at once.
fn has_margin(used: u64, limit: u64) -> bool {
    used < margin_start(limit)
}
