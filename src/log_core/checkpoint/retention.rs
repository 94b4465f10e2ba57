//! Decides how much of the raft log is retained after a checkpoint, for lagging followers.
//!
//! The WAL keeps the entries that any of three rules asks for:
//!
//! * As in etcd, `--snapshot-catchup-entries` entries are retained: in memory up to a byte limit, and beyond that in
//!   the WAL (`catchup_after`). Unless that flag is given, the WAL keeps only as many of those entries as fit in the
//!   size of a snapshot or in `RETAINED_BYTES_MIN`, and none for a single member. For a slow follower the leader raises
//!   that size up to `RETAINED_SPARE_BYTES_MAX`, but never the number of entries. `DiskLimits::catchup_max` caps both
//!   sizes.
//! * Older WAL segments stay available to followers too, as long as they are smaller than a snapshot (`cheaper_bytes`).
//!   `DiskLimits::spare_max` caps those segments, or `--max-wals` if that flag is given.
//! * While a snapshot is in flight, and for a while after it arrived, the leader retains the entries after the
//!   snapshot, up to `SNAPSHOT_CATCHUP_BYTES_MAX` and the disk space that is spare (`readers`). Otherwise a member that
//!   is slow to receive the snapshot would need the next one, forever. (etcd retains its log during the transfer plus
//!   30 seconds.) The entries stay for as long as that member makes progress.
//!
//! On a full disk nothing is retained. `release_spare_wal` also purges the retained segments when a checkpoint runs out
//! of space, and when this member begins to receive a snapshot. After startup a leader offers only the entries that it
//! recovered, which are at most the catch-up entries.

use crate::consensus::node::Node;
use crate::consensus::replica::Replica;
use crate::consensus::storage::RetainedEntries;
use crate::limits::pages::{RETAINED_BYTES_MIN, RETAINED_SPARE_BYTES_MAX};
use crate::limits::{SNAPSHOT_CATCHUP_BYTES_MAX, SNAPSHOT_CATCHUP_TIME};
use crate::space::disk_limits::DiskLimits;
use ringd_storage::limits::WAL_SEGMENT_BYTES;
use std::collections::BTreeMap;
use std::time::Duration;

/// On a leader: a member that is receiving a snapshot, or still catching up after one.
#[derive(Clone, Copy, Debug)]
struct CatchingUpMember {
    /// The snapshot's index, or the index that the member has reached. Later entries are retained.
    index: u64,
    /// When to stop retaining entries for the member if it makes no progress.
    until: Duration,
}

/// The raft log retention policy, and the members that are catching up after a snapshot.
pub(crate) struct LogRetention {
    catching_up: BTreeMap<u64, CatchingUpMember>,
    /// The number of catch-up entries (`--snapshot-catchup-entries`).
    entries: u64,
    /// The most bytes of retained entries that stay in memory.
    pub bytes_max: usize,
    /// The server always has these limits. Without them, as in most tests, no byte limit applies to the catch-up
    /// entries in the WAL.
    disk: Option<DiskLimits>,
    /// The WAL may have dropped the entries up to this index, even if they are still in memory.
    dropped: u64,
}

impl LogRetention {
    /// Retains `entries` entries, at most `bytes_max` bytes of them in memory.
    pub(super) fn new(entries: u64, bytes_max: usize, disk: Option<DiskLimits>) -> LogRetention {
        LogRetention {
            catching_up: BTreeMap::new(),
            entries,
            bytes_max,
            disk,
            dropped: 0,
        }
    }

    /// Updates which members are receiving a snapshot, and how far they have caught up.
    pub(super) fn track_snapshots(&mut self, node: &Node, now: Duration) {
        let catching_up = &mut self.catching_up;
        let until = now + SNAPSHOT_CATCHUP_TIME;
        for (id, index) in node.snapshots_in_flight() {
            catching_up.insert(id, CatchingUpMember { index, until });
        }
        let near = node.commit_index().saturating_sub(self.entries);
        catching_up.retain(|id, member| {
            // Only the leader tracks progress.
            let Some((matched, _)) = node.progress(*id) else {
                return false;
            };
            if matched > member.index {
                *member = CatchingUpMember { index: matched, until };
            }
            // A member that has not responded yet is still loading the snapshot.
            now < member.until && (matched < member.index || matched < near)
        });
    }

    /// The entries to retain after a checkpoint at `index` whose size is `stored_bytes`: none on a full disk, which
    /// has no `spare_bytes`, and none in memory in a single-member cluster.
    pub(super) fn retained_after(
        &mut self,
        index: u64,
        stored_bytes: u64,
        spare_bytes: Option<u64>,
        replica: &Replica,
        now: Duration,
    ) -> RetainedEntries {
        self.track_snapshots(replica.node_ref(), now);
        let Some(spare_bytes) = spare_bytes else {
            return RetainedEntries::NOTHING;
        };
        let wal = replica.wal_ref();
        let slowest = self.catching_up.values().map(|member| member.index).min();
        let followed = slowest.map(|index| index.max(wal.last_before(spare_bytes.min(SNAPSHOT_CATCHUP_BYTES_MAX))));
        let cheaper = wal.last_before(self.cheaper_bytes(stored_bytes, replica));
        let catchup = self.catchup_after(index, stored_bytes, replica);
        let on_disk_after = catchup.min(cheaper).min(followed.unwrap_or(u64::MAX)).max(self.dropped);
        if self.disk.is_some() {
            self.dropped = on_disk_after;
        }
        let is_only_member = replica.node_ref().is_only_member();
        RetainedEntries {
            entries: if is_only_member { 0 } else { self.entries },
            bytes_max: self.bytes_max,
            on_disk_after,
        }
    }

    /// How much of the WAL is offered because a snapshot of `stored_bytes` would be larger.
    fn cheaper_bytes(&self, stored_bytes: u64, replica: &Replica) -> u64 {
        let kept = replica.wal_ref().bytes_kept();
        let Some(disk) = self.disk else {
            return stored_bytes.min(kept);
        };
        let spare = if replica.node_ref().is_only_member() {
            0
        } else {
            disk.spare_max
        };
        // A snapshot that is smaller than a full segment is cheap enough.
        (stored_bytes - stored_bytes % WAL_SEGMENT_BYTES).min(kept.max(spare))
    }

    /// The index after which the WAL keeps the catch-up entries of a checkpoint at `index`.
    fn catchup_after(&self, index: u64, stored_bytes: u64, replica: &Replica) -> u64 {
        let by_count = index.saturating_sub(self.entries);
        let Some(bytes_max) = self.disk.and_then(|disk| disk.catchup_max) else {
            return by_count;
        };
        let wal = replica.wal_ref();
        let within = |bytes: u64| {
            wal.wanted_within(bytes.min(bytes_max).max(wal.bytes_kept()))
                .clamp(by_count, index)
        };
        let node = replica.node_ref();
        if node.is_only_member() {
            return within(0);
        }
        let reachable = within(RETAINED_SPARE_BYTES_MAX).max(self.dropped);
        let members = node.conf_state().voters.iter().chain(&node.conf_state().learners);
        members
            .filter_map(|&id| Some(node.progress(id)?.0))
            .filter(|&matched| matched >= reachable)
            .fold(within(stored_bytes.max(RETAINED_BYTES_MIN)), u64::min)
    }
}
