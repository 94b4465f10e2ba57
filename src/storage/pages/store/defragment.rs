//! Defragmentation: leaves nothing in the file that was deleted before it began, and closes the file's holes.
//!
//! It works in place, so readers keep their file, and it needs space for only a few steps. A step is an ordinary commit
//! that repeats the stored state, so a crash loses nothing but the progress. Other checkpoints run between the steps.
//! The phases are `defragmentation::sweep`, `defragmentation::packing` and `erase`.
//!
//! A step rewrites a sixteenth of the pages in use, from 512 KiB to 8 MiB, and at least one value. Packing runs only if
//! more than 3 % of the file is free.
//!
//! * **The result** is at most 1.1 times the size in use, for any mix of sizes; a file of less than 1 MiB can keep a
//!   few more free pages. Concurrent writes and compactions make new holes, and the file slides at most three times.
//! * **Disk space** is borrowed for about three steps, first from the reserve.
//! * **On a full disk** steps are smaller, and each that runs out of space halves the next. Writes are not refused for
//!   that. If eight fail while packing, the phase is skipped with a warning, and the holes stay; their blocks are
//!   already back in the file system. If eight fail in the sweep, the defragmentation fails. Erasing needs no space,
//!   except on a copy-on-write file system.
//! * **Memory.** A map from pages to keys takes about 50 bytes for each node and extent. During the sweep, old and new
//!   dictionaries together can take twice their share of the budget. If the old ones exceed the share, the new ones may
//!   take as much as they do, so that the values stay compressed.

use crate::limits::pages::{
    CHUNK_PAGES, DEFRAGMENT_ABORTS_MAX, DEFRAGMENT_STEP_PAGES_MAX, DEFRAGMENT_STEP_PAGES_MIN, PAGE_BYTES,
};
use crate::pages::compression::RetiredDictionaries;
use crate::pages::defragmentation::{DefragmentationWork, Packing, PageMap, PageOwner, Sweep, SweepPosition};
use crate::pages::failure::{CheckpointAbortReason, DefragmentationError};
use crate::pages::free::PackedPlacement;
use crate::pages::record::RecordId;
use crate::pages::store::checkpoint::CheckpointInput;
use crate::pages::store::erase::Erasure;
use crate::pages::store::{PageStore, StoreActivity};
use ringd_disk::disk::DiskError;
use std::sync::Arc;

/// A step of a defragmentation rewrites this part (1/N) of the pages in use. A defragmentation borrows disk space for
/// about three steps.
const DEFRAGMENT_STEP_PART: u32 = 16;
/// How long a step of a defragmentation waits for the readers of an old commit, such as a backup.
pub(crate) const DEFRAGMENT_READER_WAIT_MS: u64 = 60_000;

/// The result of [`PageStore::defragment`].
#[derive(Debug)]
pub enum DefragmentationProgress {
    /// A checkpoint has begun that repeats the stored state. If it aborts, the store decides how to go on.
    Checkpoint,
    /// Work on the free pages has begun, which commits nothing.
    FreePages,
    /// Readers of an old commit hold pages that the next step needs.
    WaitsForReaders,
    /// The defragmentation has ended.
    Finished(Result<(), DefragmentationError>),
}

enum Phase {
    Sweep(SweepPosition),
    Pack(Packing),
    /// The phase in which the freed pages become available. Those at the end of the file are truncated, which saves
    /// erasing them.
    Release,
    Erase {
        from: u32,
    },
    Finished(Result<(), DefragmentationError>),
}

/// A running defragmentation.
pub(in crate::pages) struct Defragmentation {
    phase: Phase,
    map: PageMap,
    retired: Arc<RetiredDictionaries>,
    records_end: RecordId,
    /// The next step waits until the pages that were freed up to this commit can be reused. That bounds the extra
    /// space, and lets the erasure reach all pages of the commits before the sweep.
    barrier: u64,
    /// The commit of the last step that rewrote pages.
    last_step: u64,
    is_step_running: bool,
    waiting_since_ms: Option<u64>,
    /// Steps of this phase that ran out of space. Each halves the later ones.
    aborts: u32,
}

impl Defragmentation {
    /// Whether later steps will write to the pages that are freed now.
    pub(super) fn reuses_pages(&self) -> bool {
        matches!(self.phase, Phase::Sweep(_) | Phase::Pack(_))
    }

    fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.barrier = self.barrier.max(self.last_step);
        self.aborts = 0;
    }
}

impl PageStore {
    /// Begins the next step of a defragmentation, or its first. Drive the store until it is idle, and call this again.
    /// No compression job may be out, and no aborted checkpoint may await its retry.
    pub fn defragment(&mut self, now_ms: u64, is_disk_full: bool) -> DefragmentationProgress {
        assert!(self.is_idle(), "one checkpoint at a time");
        assert_eq!(self.encoder.is_some(), self.compresses(), "a compression job is out");
        let mut job = self
            .defragmentation
            .take()
            .unwrap_or_else(|| self.new_defragmentation());
        let is_settled = job.barrier <= self.older_generation;
        let is_running = !matches!(job.phase, Phase::Finished(_));
        if is_running && is_settled && self.live().iter().any(|generation| *generation < job.barrier) {
            let since = *job.waiting_since_ms.get_or_insert(now_ms);
            if now_ms.saturating_sub(since) < DEFRAGMENT_READER_WAIT_MS {
                self.defragmentation = Some(job);
                return DefragmentationProgress::WaitsForReaders;
            }
            job.phase = Phase::Finished(Err(DefragmentationError::Readers));
        }
        job.waiting_since_ms = None;
        if let Phase::Pack(packing) = &mut job.phase
            && is_settled
            && job.barrier >= job.last_step
            && packing.is_pass_done(&job.map)
            && !packing.begin_pass(&job.map, self.space.used_pages())
        {
            job.enter(Phase::Release);
        }
        match job.phase {
            Phase::Finished(result) => {
                if let Some(encoder) = &mut self.encoder {
                    encoder.set_limit(self.options.compression.dictionary_bytes);
                }
                self.update_sizes();
                return DefragmentationProgress::Finished(result);
            }
            Phase::Release if is_settled => {
                job.phase = Phase::Erase { from: 0 };
                self.keeps_free_pages = false;
                self.begin_space_return(false);
            }
            Phase::Erase { from } => self.activity = StoreActivity::Erasure(Erasure::new(from)),
            _ => {
                self.begin_step(job, is_settled, now_ms, is_disk_full);
                return DefragmentationProgress::Checkpoint;
            }
        }
        self.defragmentation = Some(job);
        DefragmentationProgress::FreePages
    }

    fn new_defragmentation(&mut self) -> Box<Defragmentation> {
        let stored = &self.dictionaries.dictionaries;
        let retired = Arc::new(RetiredDictionaries::new(stored));
        if let Some(encoder) = &mut self.encoder {
            *encoder = retired.encoder(stored, self.options.compression.dictionary_bytes, self.options.sampling);
        }
        Box::new(Defragmentation {
            phase: Phase::Sweep(SweepPosition::default()),
            map: PageMap::default(),
            retired,
            records_end: RecordId::new(self.root.fields().revision.saturating_add(1), 0),
            barrier: self.root.generation(),
            last_step: 0,
            is_step_running: false,
            waiting_since_ms: None,
            aborts: 0,
        })
    }

    /// Begins a step's checkpoint. Unless `is_settled`, it only replaces the older meta page, to free its pages.
    fn begin_step(&mut self, mut job: Box<Defragmentation>, is_settled: bool, now_ms: u64, is_disk_full: bool) {
        let is_space_short = is_disk_full || self.space.full || job.aborts > 0;
        let used_pages = self.space.used_pages();
        let mut pages = (used_pages / DEFRAGMENT_STEP_PART).clamp(DEFRAGMENT_STEP_PAGES_MIN, DEFRAGMENT_STEP_PAGES_MAX);
        if is_space_short {
            // Two steps hold their old pages at a time, and other checkpoints need the rest of the reserve.
            pages = pages.min(self.space.backed_pages() / 8).max(DEFRAGMENT_STEP_PAGES_MIN);
        }
        pages = (pages >> job.aborts).max(1);
        let (work, avoided) = match &job.phase {
            Phase::Sweep(from) if is_settled => (DefragmentationWork::Sweep(self.sweep(&job, from, pages)), None),
            Phase::Pack(packing) if is_settled && !packing.is_pass_done(&job.map) => {
                let moves = packing.next_moves(&job.map, pages, used_pages);
                (DefragmentationWork::Move(moves), packing.avoided())
            }
            Phase::Pack(packing) => {
                if is_settled {
                    // Another checkpoint has freed the pass's last pages.
                    job.barrier = job.barrier.max(job.last_step);
                }
                (DefragmentationWork::None, packing.avoided())
            }
            _ => (DefragmentationWork::None, None),
        };
        // On a full disk, steps prefer pages that have blocks, wherever these are. That must not undo the packing: even
        // a free list at the end of the file would keep it long.
        let is_packed = !is_space_short || matches!(job.phase, Phase::Pack(_)) && (is_settled || !self.has_aborted);
        job.is_step_running = true;
        self.defragmentation = Some(job);
        let cut = CheckpointInput {
            urgent: is_space_short,
            ..CheckpointInput::new(self.root.fields().clone(), now_ms)
        };
        if let Err(error) = self.begin(cut) {
            unreachable!("the page store rejected the state that it holds: {error}");
        }
        let StoreActivity::Checkpoint(checkpoint) = &mut self.activity else {
            unreachable!("a checkpoint has begun");
        };
        checkpoint.out.defragmentation = work;
        checkpoint.out.journal.packed = is_packed.then(|| PackedPlacement {
            avoided,
            node_run_pages: (pages * CHUNK_PAGES / DEFRAGMENT_STEP_PAGES_MAX).max(1),
        });
    }

    fn sweep(&mut self, job: &Defragmentation, from: &SweepPosition, pages: u32) -> Sweep {
        let stored = &self.dictionaries.dictionaries;
        let bytes_max = self.options.compression.dictionary_bytes;
        // While compression is off, the step gets an encoder too: its values could otherwise grow past the quota.
        let encoder =
            (self.encoder).get_or_insert_with(|| job.retired.encoder(stored, bytes_max, self.options.sampling));
        encoder.set_limit(job.retired.limit(stored, bytes_max));
        let budget = pages as usize * PAGE_BYTES;
        Sweep::new(
            from.clone(),
            budget,
            job.records_end,
            job.retired.clone(),
            stored.clone(),
        )
    }

    /// Updates the defragmentation after a commit, which wrote the nodes and extents of `written`. That commit need not
    /// be a step of the defragmentation.
    pub(super) fn defragmentation_committed(&mut self, work: DefragmentationWork, written: Vec<(u32, PageOwner)>) {
        let Some(job) = &mut self.defragmentation else { return };
        let freed = self.space.pending.last().map_or(&[][..], |batch| &batch.runs);
        job.map.update(freed, written);
        job.is_step_running = false;
        self.encoder.take_if(|_| !self.options.compression.is_enabled);
        if matches!(work, DefragmentationWork::None) {
            return;
        }
        job.barrier = job.barrier.max(job.last_step);
        job.last_step = self.root.generation();
        match (work, &mut job.phase) {
            (DefragmentationWork::Sweep(sweep), _) => match sweep.remainder() {
                Some(next) => job.phase = Phase::Sweep(next),
                None => job.enter(Phase::Pack(Packing::default())),
            },
            (DefragmentationWork::Move(moves), Phase::Pack(packing)) => {
                packing.advance(&moves);
                if packing.is_pass_done(&job.map) {
                    job.barrier = job.last_step;
                }
            }
            _ => unreachable!("pages move only while they are packed"),
        }
    }

    /// Decides how to go on if the checkpoint that aborted was a step.
    pub(super) fn defragmentation_aborted(&mut self, reason: &CheckpointAbortReason) {
        let Some(job) = self.defragmentation.as_mut().filter(|job| job.is_step_running) else {
            return;
        };
        job.is_step_running = false;
        self.encoder.take_if(|_| !self.options.compression.is_enabled);
        job.aborts += 1;
        // The barrier asks for one more commit, which frees pages and returns the spare pages' blocks to the file
        // system.
        job.barrier = self.root.generation();
        match reason {
            CheckpointAbortReason::Corrupt(_) | CheckpointAbortReason::Read(_) => {
                job.enter(Phase::Finished(Err(DefragmentationError::Io(reason.to_string()))));
            }
            _ if job.aborts < DEFRAGMENT_ABORTS_MAX => {}
            _ if matches!(job.phase, Phase::Pack(_)) => {
                let warning = format!("failed to move pages; leaving free pages in the page file: {reason}");
                self.warnings.push(warning);
                job.enter(Phase::Release);
            }
            _ => job.enter(Phase::Finished(Err(DefragmentationError::NoSpace(reason.to_string())))),
        }
    }

    /// Ends a part of the erasure. `outcome` has the page at which the next part begins, if there is one.
    pub(super) fn erased(&mut self, outcome: Result<Option<u32>, DiskError>) {
        let job = self.defragmentation.as_mut().expect("only a defragmentation erases");
        job.phase = match outcome {
            Ok(Some(from)) => Phase::Erase { from },
            Ok(None) => Phase::Finished(Ok(())),
            Err(error) if error.is_no_space() => Phase::Finished(Err(DefragmentationError::NoSpace(error.to_string()))),
            Err(error) => Phase::Finished(Err(DefragmentationError::Io(error.to_string()))),
        };
    }
}
