//! History compaction: proposes auto compactions, removes compacted records in slices, and replies to physical
//! compactions when the removal is done.

use super::auto_compaction::{Compactor, CompactorInput};
use super::loader::RecordLoader;
use crate::config::values::AutoCompaction;
use crate::io::disk::Disk;
use crate::limits::{COMPACTION_RETRY, COMPACTION_SLICE_RECORDS};
use crate::log_core::counters::Counters;
use crate::log_core::fatal::LoadError;
use crate::log_core::mailbox::replies::Waiter;
use crate::mvcc::revision::Revision;
use crate::pages::PageStore;
use crate::proto::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use crate::state::outcome::Outcome;
use crate::state::{CompactionProgress, State};
use std::time::Duration;

/// The result of one slice of compaction.
pub enum CompactionStep {
    /// No compaction work is due.
    Idle,
    /// Some records were removed, and more may remain.
    More,
    /// The compaction is done. These requests get their replies after the next view is published.
    Finished(Vec<(Waiter, Outcome)>),
    /// A required page is corrupt; holds the description.
    Corrupt(String),
}

/// The state of the running compaction, if any.
pub struct Compaction {
    /// The auto compactor; `None` if auto compaction is off.
    compactor: Option<Compactor>,
    /// Physical compaction requests that wait for the removal, each with its compact revision.
    waiting: Vec<(i64, Waiter, Outcome)>,
    /// When to resume after a page could not be read.
    retry_at: Duration,
}

impl Compaction {
    /// Creates the compaction state, with no compaction running.
    pub fn new(settings: AutoCompaction) -> Compaction {
        Compaction {
            compactor: Compactor::new(settings),
            waiting: Vec::new(),
            retry_at: Duration::ZERO,
        }
    }

    /// Takes over the auto compactor of the previous log core.
    pub fn inherit(&mut self, previous: Compaction) {
        self.compactor = previous.compactor;
    }

    /// Polls the auto compactor. Returns a leader-only proposal if a compaction is due.
    pub fn begin_if_due(&mut self, state: &State, is_leader: bool, now: Duration) -> Option<InternalRaftRequest> {
        let compactor = self.compactor.as_mut()?;
        let readable = state.readable();
        let revision = compactor.poll(CompactorInput {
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

    /// When `begin_if_due` should be called next.
    pub fn deadline(&self) -> Option<Duration> {
        self.compactor.as_ref()?.deadline()
    }

    /// Holds the reply to a physical compaction until its records are removed.
    pub fn reply_when_done(&mut self, revision: i64, waiter: Waiter, outcome: Outcome) {
        self.waiting.push((revision, waiter, outcome));
    }

    /// Removes and returns the waiters of all physical compactions.
    pub fn take_waiters(&mut self) -> impl Iterator<Item = Waiter> {
        self.waiting.drain(..).map(|(_, waiter, _)| waiter)
    }

    /// The compact revision if a slice of removals is due. The slice must wait until no reader is below that revision.
    pub fn target(&self, state: &State, now: Duration) -> Option<i64> {
        state.compaction_target().filter(|_| now >= self.retry_at)
    }

    /// Removes one slice of compacted records.
    pub fn step<D: Disk>(
        &mut self,
        disk: &mut D,
        state: &mut State,
        store: &PageStore,
        loader: &mut RecordLoader,
        counters: &mut Counters,
        now: Duration,
    ) -> CompactionStep {
        counters.compacting(now);
        let before = state.keys().revisions();
        let progress = state.compaction_step(COMPACTION_SLICE_RECORDS);
        counters.records_compacted += removed(before, state);
        match progress {
            CompactionProgress::Idle => {
                counters.compaction_began = None;
                CompactionStep::Idle
            }
            CompactionProgress::More => CompactionStep::More,
            CompactionProgress::NeedsRecords { from, through } => {
                let keys = loader.keys(disk, store.root(), from, through, COMPACTION_SLICE_RECORDS);
                self.compact_keys(keys, state, store, counters, now)
            }
            CompactionProgress::Finished(revision) => {
                counters.compacted(now);
                tracing::info!(compact_revision = revision, "finished scheduled compaction");
                let done = self.waiting.extract_if(.., |(at, _, _)| *at <= revision);
                CompactionStep::Finished(done.map(|(_, waiter, outcome)| (waiter, outcome)).collect())
            }
        }
    }

    /// Compacts the keys of records that are only in the page store. A failed read is retried later, since removal is
    /// not urgent.
    fn compact_keys(
        &mut self,
        keys: Result<Option<(Vec<bytes::Bytes>, Revision)>, LoadError>,
        state: &mut State,
        store: &PageStore,
        counters: &mut Counters,
        now: Duration,
    ) -> CompactionStep {
        match keys {
            Ok(Some((keys, next))) => {
                let before = state.keys().revisions();
                state.compact_records(keys, next);
                counters.records_compacted += removed(before, state);
                CompactionStep::More
            }
            Ok(None) => CompactionStep::Idle,
            Err(error) => {
                self.retry_at = now + COMPACTION_RETRY;
                match error {
                    LoadError::Disk { .. } => {
                        tracing::error!(%error, "failed to read records for compaction; retrying later");
                        CompactionStep::Idle
                    }
                    corrupt => CompactionStep::Corrupt(format!("page file {}: {corrupt}", store.path().display())),
                }
            }
        }
    }
}

/// How many records were removed since the index held `before` revisions.
fn removed(before: usize, state: &State) -> u64 {
    before.saturating_sub(state.keys().revisions()) as u64
}
