//! Compactions of history: proposing those that nobody asks for, removing in slices what one leaves, and answering who
//! waits until that is done.

use super::auto_compaction::{Compactor, Observation};
use super::loader::Loader;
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

/// What a slice led to.
pub enum CompactionStep {
    /// There is nothing to do now.
    Idle,
    /// Some was removed, and there may be more.
    More,
    /// All was removed, and these can be answered behind the next view.
    Finished(Vec<(Waiter, Outcome)>),
    /// A page that is needed is damaged, as described.
    Corrupt(String),
}

/// The compaction under way, if there is one.
pub struct Compaction {
    /// Says when to begin one.
    compactor: Option<Compactor>,
    /// Physical compactions whose askers wait, with the compact revision.
    waiting: Vec<(i64, Waiter, Outcome)>,
    /// When one that could not read a page goes on.
    retry_at: Duration,
}

impl Compaction {
    /// None yet.
    pub fn new(settings: AutoCompaction) -> Compaction {
        Compaction {
            compactor: Compactor::new(settings),
            waiting: Vec::new(),
            retry_at: Duration::ZERO,
        }
    }

    /// Goes on for a log core before this one.
    pub fn inherit(&mut self, previous: Compaction) {
        self.compactor = previous.compactor;
    }

    /// Looks at the clock; what only the leader may propose, if it is time for one.
    pub fn begin_if_due(&mut self, state: &State, is_leader: bool, now: Duration) -> Option<InternalRaftRequest> {
        let compactor = self.compactor.as_mut()?;
        let readable = state.readable();
        let revision = compactor.poll(Observation {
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

    /// When to call that if nothing happens before.
    pub fn deadline(&self) -> Option<Duration> {
        self.compactor.as_ref()?.deadline()
    }

    /// Keeps the answer to a compaction until what it leaves is removed.
    pub fn reply_when_done(&mut self, revision: i64, waiter: Waiter, outcome: Outcome) {
        self.waiting.push((revision, waiter, outcome));
    }

    /// Takes out who waits.
    pub fn take_waiters(&mut self) -> impl Iterator<Item = Waiter> {
        self.waiting.drain(..).map(|(_, waiter, _)| waiter)
    }

    /// The revision below which nobody may read before the next slice.
    pub fn target(&self, state: &State, now: Duration) -> Option<i64> {
        state.compaction_target().filter(|_| now >= self.retry_at)
    }

    /// Removes a slice.
    pub fn step<D: Disk>(
        &mut self,
        disk: &mut D,
        state: &mut State,
        store: &PageStore,
        loader: &mut Loader,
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

    /// Takes the keys of records that only the page store has. What can't be read is tried again later: nobody waits
    /// for what is only to be removed.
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
                        tracing::error!("a compaction waits: {error}");
                        CompactionStep::Idle
                    }
                    corrupt => CompactionStep::Corrupt(format!("page file {}: {corrupt}", store.path().display())),
                }
            }
        }
    }
}

/// The records that went since the index had `before` revisions.
fn removed(before: usize, state: &State) -> u64 {
    before.saturating_sub(state.keys().revisions()) as u64
}
