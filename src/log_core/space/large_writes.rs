//! Tracks the free space of the volumes, with which a large write is compared (safety rule 8).
//!
//! The member that gets the write checks it, and so does the leader, which alone sees the writes of all members. The
//! leader goes by the length of a forwarded entry, because decoding each one would slow every write.

use super::StorageSpaceTracker;
use super::capacity::SpaceFacts;

/// For this many of its own measurements, a member assumes that a write may not show in any. A peer's measurement lags
/// by up to two: one until it is polled, and one until it is used.
const LAGGING_MEASUREMENTS: usize = 3;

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

    /// The bytes of writes that the volumes of this member and of a quorum can hold, after the entries in the log.
    pub(crate) fn free_bytes(&self, facts: SpaceFacts<'_>) -> Option<u64> {
        let measured = self
            .free
            .write_bytes
            .into_iter()
            .chain(self.scopes.peers_write_bytes_max);
        Some(measured.min()?.saturating_sub(self.unmeasured_bytes(facts)))
    }

    /// The bytes of entries whose space a measurement may not show: those that await a checkpoint, or the recent ones.
    fn unmeasured_bytes(&self, facts: SpaceFacts<'_>) -> u64 {
        let node = facts.replica.node_ref();
        let recent = (self.free.written).map_or(0, |written| WrittenBytes::of(facts).since(written[0]));
        let unapplied = node.unapplied_bytes() + node.unstable_bytes();
        unapplied as u64 + recent.max(facts.checkpoints.unstored_bytes())
    }
}
