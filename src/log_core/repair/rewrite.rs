//! Replaces parts of this member's files from its memory: corrupt WAL segments, meta pages and free lists, and the only
//! WAL segment on a full disk. Each rewrite takes checkpoints until both meta pages are new enough (safety rule 6).

use crate::checkpoint::{CheckpointScheduler, conf_state};
use crate::consensus::position::EntryIndexAndTerm;
use crate::consensus::replica::{Replica, snapshot_record};
use crate::counters::LogCoreCounters;
use crate::mailbox::scrub::RewritableCorruption;
use ringd_disk::disk::Disk;
use ringd_injected_bugs::is_injected;
use ringd_storage::pages::PageStore;
use ringd_storage::wal::{self, AppendDurabilityTicket, RetirementProgress};
use std::time::Duration;

/// The parts that are being replaced.
#[derive(Default)]
pub(crate) struct Rewrites {
    is_retiring_segment: bool,
    /// The newest commit whose meta page or free list may be corrupt.
    corrupt_generation: Option<u64>,
    /// The newest commit that does not record the WAL's version.
    unversioned_generation: Option<u64>,
}

impl Rewrites {
    /// Begins to replace corrupt bytes, unless that is in progress.
    pub(crate) fn begin(&mut self, corruption: RewritableCorruption, wal: &mut wal::Writer, store: &PageStore) {
        match corruption {
            RewritableCorruption::Segment { name, description } => {
                if wal.retire(name) {
                    tracing::error!(error = description, "found a corrupt WAL segment; retiring it");
                    self.is_retiring_segment = true;
                }
            }
            RewritableCorruption::PageFileMetadata { description } => {
                if self.corrupt_generation.replace(store.root().generation()).is_none() {
                    tracing::error!(error = description, "found corrupt page file metadata; rewriting it");
                }
            }
        }
    }

    /// Advances the rewrites. Returns whether they need another checkpoint.
    pub(crate) fn advance<D: Disk>(
        &mut self,
        disk: &mut D,
        replica: &mut Replica,
        checkpoints: &mut CheckpointScheduler,
        applied_index: u64,
        counters: &mut LogCoreCounters,
        now: Duration,
    ) -> bool {
        let store = checkpoints.store();
        if let Some((name, description)) = replica.take_corrupt_segment() {
            self.begin(
                RewritableCorruption::Segment { name, description },
                replica.wal(),
                store,
            );
        }
        let is_replaced = |generation: &mut u64| store.has_replaced_metadata_of(*generation);
        if self.corrupt_generation.take_if(is_replaced).is_some() {
            counters.metadata_rewrites += 1;
            tracing::warn!("rewrote the corrupt page file metadata");
        }
        let mut needs_checkpoint = self.corrupt_generation.is_some();
        let mut carry_out = |action, replica: &mut Replica| match action {
            SegmentAction::None => {}
            SegmentAction::Checkpoint => needs_checkpoint = true,
            SegmentAction::DriveWal => replica.pump(disk, now),
        };
        carry_out(
            self.retire_segment(replica.wal(), store, applied_index, counters),
            replica,
        );
        carry_out(recycle_segment(replica, store, applied_index, counters), replica);
        if checkpoints.raise_wal_version(replica.wal_ref().version()) {
            self.unversioned_generation = Some(checkpoints.store().root().generation());
        }
        (self.unversioned_generation).take_if(|generation| checkpoints.store().has_replaced_metadata_of(*generation));
        needs_checkpoint || self.unversioned_generation.is_some()
    }

    /// Removes the corrupt WAL segment once checkpoints have its entries (safety rule 43).
    fn retire_segment(
        &mut self,
        wal: &mut wal::Writer,
        store: &PageStore,
        applied_index: u64,
        counters: &mut LogCoreCounters,
    ) -> SegmentAction {
        if !self.is_retiring_segment {
            return SegmentAction::None;
        }
        let is_early = is_injected!(RetiresEarly);
        match wal.poll_retirement() {
            RetirementProgress::Writing => {}
            RetirementProgress::NeedsEntry(index) if store.log_needed_after() < index && !is_early => {
                return if applied_index >= index {
                    SegmentAction::Checkpoint
                } else {
                    SegmentAction::None
                };
            }
            RetirementProgress::NeedsEntry(_) => {
                if let Some(checkpoint) = newest_checkpoint(store) {
                    wal.release_retired(&checkpoint);
                }
            }
            RetirementProgress::Done => {
                self.is_retiring_segment = false;
                counters.segments_retired += 1;
                tracing::warn!("retired the corrupt WAL segment");
            }
        }
        SegmentAction::DriveWal
    }
}

/// What the replacement of a WAL segment needs next.
enum SegmentAction {
    None,
    Checkpoint,
    DriveWal,
}

/// Reuses the only WAL segment if a full disk blocks the WAL, once checkpoints have its entries (safety rule 44).
fn recycle_segment(
    replica: &mut Replica,
    store: &PageStore,
    applied_index: u64,
    counters: &mut LogCoreCounters,
) -> SegmentAction {
    if applied_index != replica.node_ref().persisted_index() || !replica.wal_ref().is_blocked() {
        return SegmentAction::None;
    }
    let is_early = is_injected!(RecyclesEarly);
    if store.log_needed_after() < applied_index && !is_early {
        return SegmentAction::Checkpoint;
    }
    let Some(mut checkpoint) = newest_checkpoint(store) else {
        return SegmentAction::None;
    };
    if is_early {
        checkpoint.index = applied_index;
    }
    if !replica.recycle_segment(&checkpoint) {
        return SegmentAction::None;
    }
    counters.segments_recycled += 1;
    tracing::warn!(
        index = checkpoint.index,
        "no disk space for a new WAL segment; recycling the only one"
    );
    SegmentAction::DriveWal
}

/// The appends that a checkpoint need not wait for. A blocked WAL takes no commit index until a checkpoint has freed a
/// segment. Then it is enough that the entries are durable, since startup raises the commit index (safety rule 5).
pub(crate) fn appends_before_checkpoint(replica: &Replica, applied_index: u64) -> AppendDurabilityTicket {
    if replica.wal_ref().is_blocked() && applied_index <= replica.node_ref().persisted_index() {
        return AppendDurabilityTicket(u64::MAX);
    }
    replica.persisted_ticket()
}

/// The snapshot record of the newest checkpoint; `None` before the first.
fn newest_checkpoint(store: &PageStore) -> Option<wal::Snapshot> {
    let fields = store.root().fields();
    let position = EntryIndexAndTerm {
        index: fields.applied_index,
        term: fields.term,
    };
    Some(snapshot_record(position, &conf_state::decode(&fields.membership).ok()?))
}
