//! The space that the page file and the changes which await a checkpoint take. `log_core::space` judges these figures.

use super::CheckpointScheduler;
use super::phase::Phase;
use crate::limits::pages::{PADDING_FACTOR, RESERVE_TOMBSTONES_BYTES_MAX};
use ringd_proto::interval::RangeEnd;
use ringd_state_machine::mvcc::index::NEWEST;
use ringd_state_machine::state::State;
use ringd_state_machine::state::quota::LEASE_BYTES;

/// The bytes reserved for a tombstone in a leaf page, in addition to its key.
const TOMBSTONE_OVERHEAD_BYTES: usize = 48;

impl CheckpointScheduler {
    /// The size of the page file plus the bytes waiting to be stored in it.
    pub(crate) fn size(&self) -> u64 {
        self.store.size() + self.unstored().growth
    }

    /// The bytes that the changes which await a checkpoint add to the data, before their compression.
    pub(crate) fn unstored_growth(&self) -> u64 {
        self.unstored().growth
    }

    /// An estimate of the length of a snapshot in etcd's format, which errs on the high side. Compacted records count
    /// until a checkpoint has deleted them.
    pub(crate) fn uncompressed_size(&self, state: &State) -> u64 {
        /// The meta pages, the free list, and a page for each bucket.
        const EMPTY_BYTES: u64 = 64 << 10;
        let stored = self.store.totals.exported_bytes;
        // A user or role is stored under its name, which its value repeats.
        let metadata = state.lessor().len() * LEASE_BYTES + 2 * state.accounts().stored_bytes();
        let unstored = self.unstored().growth;
        // The margin on the stored records covers the branch pages, and leaves that begin elsewhere than estimated. The
        // sizes of the others are unknown, so they get the padding of the worst size.
        EMPTY_BYTES + metadata as u64 + stored + stored / 64 + unstored + unstored / 4
    }

    /// Counts bytes that apply has added to the state.
    pub(crate) fn count_growth(&mut self, bytes: u64) {
        self.backlog.dirty.growth += bytes;
    }

    /// Counts bytes of records that puts have written.
    pub(crate) fn count_puts(&mut self, bytes: u64) {
        self.backlog.dirty.put_bytes += bytes;
    }

    /// The bytes of those records that no durable checkpoint has.
    pub(crate) fn unstored_put_bytes(&self) -> u64 {
        self.unstored().put_bytes
    }

    /// Preallocates disk space for the uncheckpointed changes and `proposed_bytes` more.
    pub(crate) fn update_headroom(&mut self, proposed_bytes: u64) {
        let bytes = self.unstored().growth + proposed_bytes;
        self.headroom.update(&mut self.store, bytes);
    }

    /// Whether new writes must wait until disk space is preallocated or a checkpoint commits. While checkpoints fail,
    /// no write waits: deletions must pass, and puts get an error.
    pub(crate) fn lacks_headroom(&self, proposed_bytes: u64) -> bool {
        !self.is_failing() && !self.headroom.covers(self.unstored().growth + proposed_bytes)
    }

    /// The bytes of further writes that could be stored on a full disk without the reserve.
    pub(crate) fn bytes_beside_reserve(&self) -> u64 {
        (self.store.spare_bytes() / PADDING_FACTOR).saturating_sub(self.unstored().growth)
    }

    /// Whether space is available again after a checkpoint ran out of it: a later one is durable, and the next does not
    /// need the disk space reserve.
    pub(crate) fn has_space(&self) -> bool {
        matches!(self.phase, Phase::Idle) && self.store.is_idle() && self.store.has_space()
    }
}

/// The disk space to reserve so that all keys can be deleted. Keys that are deleted already need none, or a mass
/// deletion would have to free the space for its tombstones twice.
pub(crate) fn tombstone_bytes(state: &State) -> usize {
    let index = state.keys();
    let (live_keys, _) = index.count(b"", RangeEnd::from_request(b"\0"), NEWEST);
    (index.live_key_bytes() + live_keys as usize * TOMBSTONE_OVERHEAD_BYTES).min(RESERVE_TOMBSTONES_BYTES_MAX)
}
