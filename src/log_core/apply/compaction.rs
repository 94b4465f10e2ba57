//! History compaction: proposes auto compactions, removes compacted records in bounded steps, and replies to physical
//! compactions when the removal is done.

use super::auto_compaction::{Compactor, CompactorMemberState};
use super::loader::ApplyPageLoader;
use crate::counters::LogCoreCounters;
use crate::fatal::PageFileLoadError;
use crate::mailbox::replies::Waiter;
use crate::options::Options;
use ringd_config::values::CompactionPace;
use ringd_disk::disk::{Disk, DiskError};
use ringd_flow::BackgroundBudget;
use ringd_proto::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::outcome::Outcome;
use ringd_state_machine::state::{CompactionProgress, State};
use ringd_storage::pages::PageStore;
use std::time::Duration;

/// Retry delay for a compaction that failed to read a page.
const COMPACTION_RETRY: Duration = Duration::from_secs(10);
/// Records visited in one incremental step of an MVCC compaction.
const COMPACTION_SLICE_RECORDS: usize = 1000;
/// The log core has no clock within a loop iteration, so it counts a slice of a compaction as this long.
const COMPACTION_SLICE_TIME: Duration = Duration::from_millis(1);

/// The result of one bounded step of compaction.
pub(crate) enum CompactionStep {
    /// No compaction work is due.
    Idle,
    /// Some compacted records were removed, and more may remain.
    More,
    /// The compaction is done. The waiting requests get their replies after the next view is published.
    Finished(CompactionSummary, Vec<(Waiter, Outcome)>),
    /// A required page is corrupt; holds the description.
    Corrupt(String),
    /// A read has failed, and is retried later.
    Unreadable(DiskError),
}

/// The statistics of a finished compaction.
pub(crate) struct CompactionSummary {
    pub revision: i64,
    took: Duration,
    records_removed: u64,
}

impl CompactionSummary {
    /// Logs etcd's "finished scheduled compaction" line, which scripts and tests wait for. A compaction that a restart
    /// interrupted has no `hash`.
    pub(crate) fn log(&self, hash: Option<u32>, (size, size_in_use): (u64, u64)) {
        tracing::info!(
            "compact-revision" = self.revision,
            took = ?self.took,
            "number-of-keys-compacted" = self.records_removed,
            hash,
            "current-db-size-bytes" = size,
            "current-db-size" = decimal_size(size),
            "current-db-size-in-use-bytes" = size_in_use,
            "current-db-size-in-use" = decimal_size(size_in_use),
            "finished scheduled compaction"
        );
    }
}

/// A size as etcd logs it: `4.1 kB`, `25 MB`.
fn decimal_size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    let exponent = bytes.checked_ilog(1000).unwrap_or(0);
    let value = (bytes as f64 / 1000f64.powi(exponent as i32) * 10.0).round() / 10.0;
    let decimals = usize::from(exponent > 0 && value < 10.0);
    format!("{value:.decimals$} {}", UNITS[exponent as usize])
}

/// The state of the running compaction, if any.
pub(crate) struct Compaction {
    /// The auto compactor; `None` if auto compaction is off.
    compactor: Option<Compactor>,
    /// Physical compaction requests that wait for the removal, each with its compact revision.
    waiting: Vec<(i64, Waiter, Outcome)>,
    /// When to resume the compaction after a pause, or after a page could not be read.
    resume_at: Option<Duration>,
    pace: CompactionPace,
    /// The records examined since the compaction last paused.
    records_in_batch: usize,
    /// The records that the running compaction has removed.
    records_removed: u64,
}

impl Compaction {
    /// Creates the compaction state, with no compaction running.
    pub(crate) fn new(options: &Options) -> Compaction {
        Compaction {
            compactor: Compactor::new(options.auto_compaction),
            waiting: Vec::new(),
            resume_at: None,
            pace: options.compaction_pace,
            records_in_batch: 0,
            records_removed: 0,
        }
    }

    /// Keeps the auto compactor from before a snapshot installation.
    pub(crate) fn inherit(&mut self, previous: Compaction) {
        self.compactor = previous.compactor;
    }

    /// Polls the auto compactor. Returns a leader-only proposal if a compaction is due.
    pub(crate) fn begin_if_due(
        &mut self,
        state: &State,
        is_leader: bool,
        now: Duration,
    ) -> Option<InternalRaftRequest> {
        let compactor = self.compactor.as_mut()?;
        let readable = state.readable();
        let revision = compactor.poll(CompactorMemberState {
            now,
            revision: readable.revision,
            compact_revision: readable.compact_revision,
            is_leader,
        })?;
        let compaction = CompactionRequest {
            revision,
            physical: false,
        };
        Some(InternalRaftRequest {
            compaction: Some(compaction),
            ..Default::default()
        })
    }

    /// When `begin_if_due` and `target` should be called next.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        let due = self.compactor.as_ref().and_then(Compactor::deadline);
        due.into_iter().chain(self.resume_at).min()
    }

    /// Holds the reply to a physical compaction until its records are removed.
    pub(crate) fn reply_when_done(&mut self, revision: i64, waiter: Waiter, outcome: Outcome) {
        self.waiting.push((revision, waiter, outcome));
    }

    /// Removes and returns the waiters of all physical compactions.
    pub(crate) fn take_waiters(&mut self) -> impl Iterator<Item = Waiter> {
        self.waiting.drain(..).map(|(_, waiter, _)| waiter)
    }

    /// The compact revision if a step of record removal is due. The step must wait until no reader is below that
    /// revision.
    pub(crate) fn target(&mut self, state: &State, now: Duration) -> Option<i64> {
        self.resume_at.take_if(|at| now >= *at);
        state.compaction_target().filter(|_| self.resume_at.is_none())
    }

    /// The number of records to compact between two pauses. Without pauses, the batch limit has no effect.
    fn batch_records(&self) -> usize {
        let configured = self.pace.batch_records.filter(|_| !self.pace.pause.is_zero());
        configured.map_or(COMPACTION_SLICE_RECORDS, usize::from)
    }

    /// Counts the MVCC records that one step of an unfinished compaction examined, and pauses after a full batch.
    fn end_slice(&mut self, records: usize, now: Duration) -> CompactionStep {
        self.records_in_batch += records;
        if self.records_in_batch >= self.batch_records() {
            self.records_in_batch = 0;
            self.resume_at = (!self.pace.pause.is_zero()).then(|| now + self.pace.pause);
        }
        CompactionStep::More
    }

    /// Charges a slice to the budget for background work, and pauses as that requires. Compactions must not queue up,
    /// so none pauses while another waits.
    pub(crate) fn pace(&mut self, state: &State, background: &BackgroundBudget, now: Duration) {
        if state.pending_compactions() == 1 {
            let pause = background.charge(COMPACTION_SLICE_TIME);
            self.resume_at = self.resume_at.max((!pause.is_zero()).then(|| now + pause));
        }
    }

    /// Counts the MVCC records removed since the key index held `before` revisions.
    fn count_removed(&mut self, before: usize, state: &State, counters: &mut LogCoreCounters) {
        let removed = before.saturating_sub(state.keys().revisions()) as u64;
        self.records_removed += removed;
        counters.records_compacted += removed;
    }

    /// Removes a bounded number of compacted records.
    pub(crate) fn step<D: Disk>(
        &mut self,
        disk: &mut D,
        state: &mut State,
        store: &PageStore,
        loader: &mut ApplyPageLoader,
        counters: &mut LogCoreCounters,
        now: Duration,
    ) -> CompactionStep {
        counters.compacting(now);
        let before = state.keys().revisions();
        let slice = COMPACTION_SLICE_RECORDS.min(self.batch_records() - self.records_in_batch);
        let progress = state.compaction_step(slice);
        self.count_removed(before, state, counters);
        match progress {
            CompactionProgress::Idle => {
                counters.compaction_began = None;
                CompactionStep::Idle
            }
            CompactionProgress::More => self.end_slice(slice, now),
            CompactionProgress::NeedsRecords { from, through } => {
                let keys = loader.keys(disk, store.root(), from, through, slice);
                self.compact_keys(keys, state, store, counters, now)
            }
            CompactionProgress::Finished(revision) => {
                self.records_in_batch = 0;
                let summary = CompactionSummary {
                    revision,
                    took: counters.compacted(now),
                    records_removed: std::mem::take(&mut self.records_removed),
                };
                let done = self.waiting.extract_if(.., |(at, _, _)| *at <= revision);
                CompactionStep::Finished(summary, done.map(|(_, waiter, outcome)| (waiter, outcome)).collect())
            }
        }
    }

    /// Compacts the keys of records that are only in the page store. A failed read is retried later, since removal is
    /// not urgent.
    fn compact_keys(
        &mut self,
        keys: Result<Option<(Vec<bytes::Bytes>, Revision)>, PageFileLoadError>,
        state: &mut State,
        store: &PageStore,
        counters: &mut LogCoreCounters,
        now: Duration,
    ) -> CompactionStep {
        match keys {
            Ok(Some((keys, next))) => {
                let before = state.keys().revisions();
                let records = keys.len();
                state.compact_records(&keys, next);
                self.count_removed(before, state, counters);
                self.end_slice(records, now)
            }
            Ok(None) => CompactionStep::Idle,
            Err(error) => {
                self.resume_at = Some(now + COMPACTION_RETRY);
                match error {
                    PageFileLoadError::Disk { source, offset } => {
                        let error = format!("{source}, at byte offset {offset}");
                        tracing::error!(error, "failed to read key-values for compaction; retrying later");
                        CompactionStep::Unreadable(source)
                    }
                    corrupt => CompactionStep::Corrupt(format!("page file {}: {corrupt}", store.path().display())),
                }
            }
        }
    }
}
