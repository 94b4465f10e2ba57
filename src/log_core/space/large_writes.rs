//! Refuses a large write that the volumes cannot hold (safety rule 8).
//!
//! Other writes go to space that is allocated in advance, so a full disk shows before they need it. Nothing is
//! allocated for a large write. In the log of a quorum without space for it, it would block every later entry,
//! including the deletions that free space.
//!
//! The member that gets the write checks it, and so does the leader, which alone sees the writes of all members. The
//! leader goes by the length of a forwarded entry, because decoding each one would slow every write.

use super::{SpaceFacts, StorageSpaceTracker};
use crate::limits::{LARGE_EXPANSION_BYTES, LARGE_WRITE_BYTES};
use ringd_flow::WriteCost;

/// For this many of its own measurements, a member assumes that a write may not show in any. A peer's measurement lags
/// by up to two: one until it is polled, and one until it is used.
const LAGGING_MEASUREMENTS: usize = 3;
/// What a large write must leave free, for the rest of its checkpoint, a new reserve and the next WAL segment. A
/// write below this size must leave its own size.
const MARGIN_BYTES: u64 = 32 << 20;

/// The last measurement of this member's volumes.
pub(super) struct FreeSpace {
    pub takes_large_writes: bool,
    /// The bytes of writes that the free space can hold.
    pub write_bytes: Option<u64>,
    /// The totals at each of the last measurements, oldest first.
    written: Option<[WrittenBytes; LAGGING_MEASUREMENTS]>,
}

/// Running totals of the WAL's entries, and of the records that apply has made from them.
#[derive(Clone, Copy)]
struct WrittenBytes {
    entries: u64,
    records: u64,
}

impl WrittenBytes {
    fn of(facts: SpaceFacts<'_>) -> WrittenBytes {
        WrittenBytes {
            entries: facts.replica.wal_ref().written_bytes(),
            records: facts.state.window().appended_bytes(),
        }
    }

    fn since(self, earlier: WrittenBytes) -> u64 {
        (self.entries.saturating_sub(earlier.entries)).max(self.records.saturating_sub(earlier.records))
    }
}

/// Whether a write is large because it stores far more than its entry of `entry_bytes` holds.
pub(crate) fn is_expanded(entry_bytes: usize, cost: WriteCost) -> bool {
    cost.expansion(entry_bytes) > LARGE_EXPANSION_BYTES
}

impl FreeSpace {
    pub(super) fn new(takes_large_writes: bool) -> FreeSpace {
        FreeSpace {
            takes_large_writes,
            write_bytes: None,
            written: None,
        }
    }
}

impl StorageSpaceTracker {
    /// Has the members exchange their free space from now on, as they do if `--max-request-bytes` allows large entries.
    pub(crate) fn take_large_writes(&mut self) {
        self.free.takes_large_writes = true;
    }

    /// Sets how many bytes of writes the volumes' free space can hold; `None` if that is unknown.
    pub(crate) fn set_free_space(&mut self, write_bytes: Option<u64>, facts: SpaceFacts<'_>) {
        self.free.write_bytes = write_bytes;
        let written = self.free.written.get_or_insert([WrittenBytes::of(facts); _]);
        written[0] = WrittenBytes::of(facts);
        written.rotate_left(1);
    }

    /// Whether the volumes of this member and of a quorum can hold a write with an entry of `entry_bytes`, after the
    /// entries in the log and `pending_bytes` of others.
    pub(crate) fn volumes_can_hold(
        &self,
        entry_bytes: usize,
        cost: WriteCost,
        pending_bytes: usize,
        facts: SpaceFacts<'_>,
    ) -> bool {
        if entry_bytes <= LARGE_WRITE_BYTES && !is_expanded(entry_bytes, cost) {
            return true;
        }
        let bytes = entry_bytes.max(cost.stored_bytes);
        let claimed = MARGIN_BYTES.min(bytes as u64) + pending_bytes as u64 + self.unmeasured_bytes(facts);
        let limits = [
            (self.free.write_bytes, "this member"),
            (self.scopes.peers_write_bytes_max, "the other members"),
        ];
        for (free, short) in limits {
            if let Some(bytes_max) = free.map(|free| free.saturating_sub(claimed))
                && bytes as u64 > bytes_max
            {
                tracing::warn!(
                    bytes,
                    bytes_max,
                    "refused a write that exceeds the free disk space of {short}"
                );
                return false;
            }
        }
        true
    }

    /// The bytes of entries whose space a measurement may not show: those that await a checkpoint, or the recent ones.
    fn unmeasured_bytes(&self, facts: SpaceFacts<'_>) -> u64 {
        let node = facts.replica.node_ref();
        let recent = (self.free.written).map_or(0, |written| WrittenBytes::of(facts).since(written[0]));
        let unapplied = node.unapplied_bytes() + node.unstable_bytes();
        unapplied as u64 + recent.max(facts.checkpoints.unstored_bytes())
    }
}
