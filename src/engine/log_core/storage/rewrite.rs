//! Replaces parts of this member's files from its memory: corrupt WAL segments, meta pages and free lists, and the only
//! WAL segment on a full disk. All of them take checkpoints until both meta pages are new enough (safety rule 6).

use super::LogCore;
use crate::consensus::position::EntryIndexAndTerm;
use crate::consensus::replica::snapshot_record;
use crate::log_core::mailbox::messages::Reply;
use crate::log_core::mailbox::scrub::{RewritableCorruption, ScrubTargets};
use crate::log_core::storage::conf_state;
use ringd_base::injected_bug::is_injected;
use ringd_base::io::disk::Disk;
use ringd_state_machine::state_table::Operation;
use ringd_storage::wal::{self, AppendDurabilityTicket, RetirementProgress};
use std::time::Duration;

/// The parts that are being replaced.
#[derive(Default)]
pub(super) struct Rewrites {
    is_retiring_segment: bool,
    /// The newest commit whose meta page or free list may be corrupt.
    corrupt_generation: Option<u64>,
    /// The newest commit that does not record the WAL's version.
    unversioned_generation: Option<u64>,
}

impl LogCore {
    /// The scrubber's targets; `None` while the member is not ready, or its files are being replaced.
    pub fn scrub_targets(&self) -> Option<ScrubTargets> {
        self.may(Operation::Scrub).then(|| ScrubTargets {
            page_file: self.pages().path().to_path_buf(),
            commit: self.pages().unpinned_commit(),
            wal: self.replica.wal_ref().durable_segments(),
        })
    }

    pub(super) fn reply_with_scrub_targets(&mut self, core: usize, token: u64) {
        let targets = self.scrub_targets().map(Box::new);
        self.replies.send(core, Reply::ScrubTargets { token, targets });
    }

    /// Begins to replace corrupt bytes, unless that is in progress.
    pub(super) fn rewrite(&mut self, corruption: RewritableCorruption) {
        match corruption {
            RewritableCorruption::Segment { name, description } => {
                if self.replica.wal().retire(name) {
                    tracing::error!(error = description, "found a corrupt WAL segment; retiring it");
                    self.rewrites.is_retiring_segment = true;
                }
            }
            RewritableCorruption::PageFileMetadata { description } => {
                let generation = self.pages().root().generation();
                if self.rewrites.corrupt_generation.replace(generation).is_none() {
                    tracing::error!(error = description, "found corrupt page file metadata; rewriting it");
                }
            }
        }
    }

    /// Advances the rewrites, and requests the checkpoints that they need.
    pub(super) fn advance_rewrites<D: Disk>(&mut self, disk: &mut D, now: Duration) {
        if let Some((name, description)) = self.replica.take_corrupt_segment() {
            self.rewrite(RewritableCorruption::Segment { name, description });
        }
        let needs_commit = self.rewrite_metadata() | self.retire_segment(disk, now) | self.recycle_segment(disk, now);
        self.checkpoints.is_commit_needed = needs_commit | self.record_wal_version();
    }

    /// This and the next three functions return whether they need another checkpoint.
    fn record_wal_version(&mut self) -> bool {
        if self.checkpoints.raise_wal_version(self.replica.wal_ref().version()) {
            self.rewrites.unversioned_generation = Some(self.pages().root().generation());
        }
        let store = self.checkpoints.store();
        (self.rewrites.unversioned_generation).take_if(|generation| store.has_replaced_metadata_of(*generation));
        self.rewrites.unversioned_generation.is_some()
    }

    fn rewrite_metadata(&mut self) -> bool {
        let store = self.checkpoints.store();
        let is_replaced = |generation: &mut u64| store.has_replaced_metadata_of(*generation);
        if self.rewrites.corrupt_generation.take_if(is_replaced).is_some() {
            self.counters.metadata_rewrites += 1;
            tracing::warn!("rewrote the corrupt page file metadata");
        }
        self.rewrites.corrupt_generation.is_some()
    }

    fn retire_segment<D: Disk>(&mut self, disk: &mut D, now: Duration) -> bool {
        if !self.rewrites.is_retiring_segment {
            return false;
        }
        let is_early = is_injected!(RetiresEarly);
        match self.replica.wal().poll_retirement() {
            RetirementProgress::Writing => {}
            RetirementProgress::NeedsEntry(index) if self.pages().log_needed_after() < index && !is_early => {
                return self.state.applied_index() >= index;
            }
            RetirementProgress::NeedsEntry(_) => {
                if let Some(checkpoint) = self.newest_checkpoint() {
                    self.replica.wal().release_retired(&checkpoint);
                }
            }
            RetirementProgress::Done => {
                self.rewrites.is_retiring_segment = false;
                self.counters.segments_retired += 1;
                tracing::warn!("retired the corrupt WAL segment");
            }
        }
        self.replica.pump(disk, now);
        false
    }

    fn recycle_segment<D: Disk>(&mut self, disk: &mut D, now: Duration) -> bool {
        let applied_index = self.state.applied_index();
        if applied_index != self.replica.node_ref().persisted_index() || !self.replica.wal_ref().is_blocked() {
            return false;
        }
        let is_early = is_injected!(RecyclesEarly);
        if self.pages().log_needed_after() < applied_index && !is_early {
            return true;
        }
        let claim = |mut checkpoint: wal::Snapshot| {
            if is_early {
                checkpoint.index = applied_index;
            }
            checkpoint
        };
        if let Some(checkpoint) = self.newest_checkpoint().map(claim)
            && self.replica.recycle_segment(&checkpoint)
        {
            self.counters.segments_recycled += 1;
            tracing::warn!(
                index = checkpoint.index,
                "no disk space for a new WAL segment; recycling the only one"
            );
            self.replica.pump(disk, now);
        }
        false
    }

    /// The appends that a checkpoint need not wait for. A blocked WAL takes no commit index until a checkpoint has
    /// freed a segment. Then it is enough that the entries are durable, since startup raises the commit index (safety
    /// rule 5).
    pub(super) fn appends_before_checkpoint(&self) -> AppendDurabilityTicket {
        let wal = self.replica.wal_ref();
        if wal.is_blocked() && self.state.applied_index() <= self.replica.node_ref().persisted_index() {
            return AppendDurabilityTicket(u64::MAX);
        }
        self.replica.persisted_ticket()
    }

    /// The snapshot record of the newest checkpoint; `None` before the first.
    fn newest_checkpoint(&self) -> Option<wal::Snapshot> {
        let fields = self.pages().root().fields();
        let position = EntryIndexAndTerm {
            index: fields.applied_index,
            term: fields.term,
        };
        Some(snapshot_record(position, &conf_state::decode(&fields.membership).ok()?))
    }
}
