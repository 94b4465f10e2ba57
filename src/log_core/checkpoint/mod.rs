//! Checkpoints: writes the applied changes to the page file, and then frees their memory and their WAL segments.
//!
//! # Problem
//!
//! Apply changes only memory. An applied entry is durable because the WAL has it, and its records are readable because
//! the event window has them. Neither may grow without end, so a checkpoint moves the changes into the page file. The
//! log core must go on applying meanwhile, the member may crash at any moment, and a checkpoint may fail on a full disk
//! where only a later checkpoint can free space.
//!
//! # Invariants
//!
//! * One checkpoint runs at a time. It stores a *cut*: the immutable changes up to exactly one entry (safety rule 7).
//!   No cut is older than the stored state.
//! * The WAL has the cut's entries and commit index durably before the page store begins to write. A WAL that a full
//!   disk blocks needs to have only the entries (rule 5).
//! * The WAL is released only up to the older of the two meta pages, to which startup may fall back (rule 6).
//! * The event window drops only records that the newest durable checkpoint has (rule 12).
//! * An aborted checkpoint loses nothing: its changes and its waiting requests join the next cut.
//! * The changes that await a checkpoint are bounded. Writes are throttled first, and then apply pauses. Apply passes
//!   the bound only while checkpoints fail, at startup or for lack of space, and then `log_core::apply::pause`
//!   bounds them (rule 19).
//! * A read that keeps pages from being reused is aborted before a write needs their space (rule 8).
//!
//! # Phases
//!
//! In each loop iteration, `log_core::storage` calls [`CheckpointScheduler::cut_if_due`] and
//! [`CheckpointScheduler::step`], and after a commit [`CheckpointScheduler::conclude`].
//!
//! ```text
//!           cut               begin             commit
//!   Idle --------> Preparing -------> Storing ----------> Idle <----> Defragmenting
//!                      ^                 | abort
//!                      | cut             +----------------------+
//!                      |                 v                      v
//!                      +------------- Aborted <- Reclaiming <- ReclaimDue
//! ```
//!
//! 1. **Idle.** `schedule::next_work` says why the next checkpoint begins. A *flush* is due by a request, by bytes or
//!    by age. Otherwise the *reclaimer* may pay a debt: compacted records, an old format, spare space or stale samples.
//!    The number of entries is no reason: ringd ignores `--snapshot-count`.
//! 2. **Preparing.** The cut waits for its commit index to be durable, and for the compression of its large values.
//! 3. **Storing.** The page store writes the pages, syncs, and writes the meta page. After the commit, `conclude`
//!    publishes the new root, trims the event window, writes a snapshot record and releases the WAL, in that order.
//! 4. **Aborted.** Space or a readable page was missing. After a pause that doubles, the next cut follows as soon as a
//!    checkpoint is due.
//! 5. **ReclaimDue, Reclaiming.** If space was missing and some can be freed, a checkpoint without new changes runs
//!    before the retry. So freeing space never depends on storing more.
//! 6. **Defragmenting.** The page store moves pages. Such steps take turns with the checkpoints of changes.
//!
//! # Files
//!
//! * `phase` defines the phases, and `interface` the facts and the events that the scheduler exchanges with its owner.
//! * `schedule` decides when a checkpoint is due, and `reclaimer` has the debts, their pace and their back-off.
//! * `run` takes a checkpoint from its cut to its commit, `retry` handles an abort, and `release` follows a commit.
//! * `cut` decides which records are written and deleted. `conf_state` encodes the membership and the notes.
//! * `compression` prepares the values, and `jobs` is the work for the checkpoint thread.
//! * `retention` decides which entries stay for lagging followers, and `copies` which pages for a copy of the file.
//! * `readers` decides how much space slow readers may take.
//! * `backpressure` bounds the changes in memory, `bounds` has the limits, and `usage` the sizes on disk.
//! * `defragment` runs a defragmentation, for a request or to erase stale samples.
//! * `control` lets a test hold checkpoints, and wait for them.
//!
//! Other layers have the rest. `pages::store::checkpoint` builds and writes the pages, since it owns the file's format.
//! `state::changes` collects the changes during apply. `server::log_thread::checkpoints` runs the jobs, since this
//! crate starts no thread for them. `log_core::space` decides when space is short, and how much is preallocated.
//!
//! # Tests
//!
//! In `log_core::core::tests`: `rules` (rules 6 and 8), `memory` (triggers and backpressure), `full_disk`,
//! `full_disk_recovery` and `space` (aborts), `headroom` and `cluster::snapshots` (retention), `compaction`
//! (deletions), `idle` (the reclaimer), `checkpoint_jobs`, `defragment` and `cluster::checkpoints` (staggering). Of
//! these, only `headroom` sets `Options::disk` as the server does. `tests/blackbox/member/disk_use.rs` checks the WAL
//! that a single member retains. The simulations in `tests/sim` crash members during checkpoints.

mod backpressure;
mod bounds;
mod compression;
pub(crate) mod conf_state;
#[cfg(any(test, feature = "testing"))]
mod control;
mod copies;
pub(crate) mod cut;
mod defragment;
mod interface;
mod jobs;
mod phase;
mod readers;
mod reclaimer;
mod release;
mod retention;
mod retry;
mod run;
pub(crate) mod schedule;
mod usage;

pub(crate) use interface::{CheckpointEvent, CheckpointFacts};
pub use jobs::{CheckpointJob, CheckpointJobResult, CheckpointPace};
pub(crate) use reclaimer::Erasure;
pub(crate) use run::log_warnings;
pub(crate) use usage::tombstone_bytes;

use crate::mailbox::replies::Waiter;
use crate::options::Options;
use crate::space::headroom::Headroom;
use backpressure::Backlog;
use bounds::Bounds;
use compression::CheckpointCompression;
use copies::RecentCommits;
use cut::PendingCompactionDeletes;
use defragment::Defragmentations;
use phase::Phase;
use reclaimer::Reclaimer;
use retention::LogRetention;
use retry::Failures;
use ringd_disk::disk::DiskCompletion;
use ringd_state_machine::mvcc::removed::RemovedRecords;
use ringd_state_machine::state::State;
use ringd_storage::pages::{FatalStoreError, FileFormatMigration, PageStore};
use schedule::{Demand, Schedule};

/// The checkpoint scheduler; it owns the page store. Whatever belongs to one checkpoint is in `phase`, and the other
/// parts outlive it.
pub(crate) struct CheckpointScheduler {
    store: PageStore,
    phase: Phase,
    bounds: Bounds,
    backlog: Backlog,
    demand: Demand,
    facts: CheckpointFacts,
    schedule: Schedule,
    reclaimer: Reclaimer,
    /// `None` unless the latest checkpoint of changes has aborted.
    failures: Option<Failures>,
    deletions: PendingCompactionDeletes,
    compression: CheckpointCompression,
    defragmentations: Defragmentations,
    retention: LogRetention,
    recent_commits: RecentCommits,
    /// The bytes of writes that the volumes' free space could hold when it was last measured.
    free_write_bytes: Option<u64>,
    headroom: Headroom,
    /// Whether a cut that has not committed has records that a compaction removed.
    is_storing_removals: bool,
}

impl CheckpointScheduler {
    /// Creates a scheduler that writes to `store`, which still holds the compacted records `removed`.
    pub(super) fn new(store: PageStore, removed: RemovedRecords, options: &Options) -> CheckpointScheduler {
        CheckpointScheduler {
            headroom: Headroom::new(options.disk, &store),
            reclaimer: Reclaimer::new(&store, options),
            store,
            phase: Phase::Idle,
            bounds: Bounds::new(options),
            backlog: Backlog::default(),
            demand: Demand::default(),
            facts: CheckpointFacts::default(),
            schedule: Schedule::new(),
            failures: None,
            deletions: PendingCompactionDeletes::new(removed),
            compression: CheckpointCompression::default(),
            defragmentations: Defragmentations::default(),
            retention: LogRetention::new(options.catchup_entries, options.memory.catchup_max(), options.disk),
            recent_commits: RecentCommits::default(),
            free_write_bytes: None,
            is_storing_removals: false,
        }
    }

    /// The page store.
    pub(super) fn store(&self) -> &PageStore {
        &self.store
    }

    /// The compacted records that the newest checkpoint may still hold.
    pub(super) fn removed_records(&self) -> &RemovedRecords {
        self.deletions.in_checkpoint()
    }

    /// Makes later checkpoints compress the values that startup found in the uncompressed format 1.
    pub(super) fn begin_migration(&mut self, migration: FileFormatMigration) {
        self.compression.begin_migration(migration, &self.store);
    }

    #[cfg(test)]
    pub(super) fn is_migrating(&self) -> bool {
        self.compression.is_migrating()
    }

    /// Requests a checkpoint as soon as possible; `waiter` gets a reply when it is durable.
    pub(super) fn request(&mut self, waiter: Waiter) {
        self.demand.waiters.push(waiter);
    }

    /// Removes and returns the requests that wait for a checkpoint, so that the caller can fail them.
    pub(super) fn take_waiters(&mut self) -> impl Iterator<Item = Waiter> {
        let running = self.phase.cut_mut().into_iter().flat_map(|cut| cut.waiters.drain(..));
        let waiters = self.demand.waiters.drain(..).chain(running);
        waiters.chain(self.defragmentations.take_waiters())
    }

    /// Requests an early checkpoint of any uncheckpointed changes, which frees their memory.
    pub(super) fn request_checkpoint(&mut self, state: &State) {
        self.demand.is_wanted |= self.has_changes(state);
    }

    /// See [`PageStore::raise_wal_version`].
    pub(super) fn raise_wal_version(&mut self, version: u8) -> bool {
        self.store.raise_wal_version(version.into())
    }

    /// Whether the early checkpoint has completed or aborted.
    pub(super) fn is_checkpoint_done(&self) -> bool {
        !self.demand.is_wanted && !self.is_active()
    }

    /// Whether the last durable checkpoint contains every applied entry.
    pub(super) fn covers(&self, state: &State) -> bool {
        self.store.root().fields().applied_index >= state.applied_index()
    }

    /// Whether a checkpoint would store an entry, or delete a record.
    fn has_changes(&self, state: &State) -> bool {
        !self.covers(state) || self.has_removed(state)
    }

    /// Whether the page file still holds records that a compaction removed.
    pub(super) fn has_removed(&self, state: &State) -> bool {
        self.deletions.queued() > 0 || state.has_removed()
    }

    /// Whether a compaction has yet to free all that it will, in memory or in the page file.
    pub(super) fn is_compacting(&self, state: &State) -> bool {
        state.compaction_target().is_some() || self.has_removed(state) || self.is_storing_removals
    }

    /// See [`CheckpointFacts::is_space_short`].
    pub(super) fn is_space_short(&self) -> bool {
        self.facts.is_space_short
    }

    /// Keeps the time of the last erasure across a snapshot installation.
    pub(super) fn inherit(&mut self, previous: &Erasure) {
        self.reclaimer.erasure.erased_at = previous.erased_at;
    }

    pub(super) fn erasure(&self) -> Erasure {
        self.reclaimer.erasure
    }

    /// Whether the last durable checkpoint also knows every record that compactions have removed. Removal advances
    /// without entries.
    pub(super) fn is_current(&self, state: &State) -> bool {
        self.covers(state) && !state.has_removed() && !self.is_storing_removals
    }

    /// Whether a checkpoint is running, or waits for its commit index to be durable in the WAL.
    pub(super) fn is_active(&self) -> bool {
        self.phase.is_active()
    }

    /// Whether the I/O request ID `token` belongs to the page store.
    pub(super) fn owns(&self, token: u64) -> bool {
        self.store.owns(token)
    }

    /// Handles the completion of a page store operation.
    pub(super) fn completed(&mut self, completion: DiskCompletion) -> Result<(), FatalStoreError> {
        self.store.completed(completion)
    }
}
