//! Computes and stores the hash of every compaction, as etcd does (see `state::compaction_hash`).
//!
//! One serve core does this in the background. It pins the revision of the last compaction that it has handled, so
//! the next one removes nothing until its hash is done or has failed. Later compactions queue up. As in etcd, there is
//! no hash for a compaction that was in progress at startup or when a snapshot was installed.

use super::{KvHistoryReader, ValueReadMode};
use crate::core::reads::store::MvccStoreHandle;
use crate::core::{HasherParts, TaskExit};
use crate::error;
use ringd_log_core::limits::PIN_AGE_MAX;
use ringd_log_core::mailbox::messages::Request;
use ringd_proto::interval::RangeEnd;
use ringd_reactor::serve;
use ringd_state_machine::limits::INDEX_SLICE_ENTRIES;
use ringd_state_machine::mvcc::compactions::{Compaction, KvHash};
use ringd_state_machine::mvcc::index::{NEWEST, ResumeKey};
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::compaction_hash::{
    CompactionHashSource, CompactionHasher, KeyVersionToHash, MarkedHistory,
};
use ringd_storage::pages::RecordId;
use std::sync::Arc;
use std::time::Instant;

/// Reads the key versions that survive compactions, as input for the compaction hash.
struct RevisionsKeptByCompaction<'a> {
    history: KvHistoryReader<'a>,
    compaction: i64,
    started_at: Instant,
}

impl RevisionsKeptByCompaction<'_> {
    /// Pauses must neither let compactions queue up nor make the hash time out.
    async fn pace(&self) {
        let is_newest = self.history.index.pin().view().compact_revision == self.compaction;
        if is_newest && self.started_at.elapsed() < PIN_AGE_MAX / 4 {
            serve::pace().await;
        } else {
            serve::yield_now().await;
        }
    }
}

impl CompactionHashSource for RevisionsKeptByCompaction<'_> {
    type Error = TaskExit;

    async fn read(&self, from: Revision, visit: &mut dyn FnMut(&KeyVersionToHash<'_>) -> bool) -> Result<(), TaskExit> {
        self.pace().await;
        // The revision is pinned against compaction, so each batch can read from the newest view.
        let view = self.history.index.pin().view().clone();
        let Revision { main, sub } = from;
        self.history
            .records(
                &view,
                RecordId { main, sub },
                ValueReadMode::Checksummed,
                |revision, tombstone, key, stored| {
                    visit(&KeyVersionToHash {
                        revision,
                        tombstone,
                        key,
                        stored,
                    })
                },
            )
            .await
    }

    fn find<const N: usize>(&self, key: &[u8], at_mains: [i64; N]) -> [Option<Revision>; N] {
        let found = self.history.index.pin().get_at_each(key, at_mains);
        found.map(|meta| Some(meta?.revision))
    }

    fn walk(&self, start: &[u8], at_mains: [i64; 2], visit: impl FnMut([Option<Revision>; 2])) -> Option<ResumeKey> {
        (self.history.index.pin()).walk_revisions(start, INDEX_SLICE_ENTRIES, at_mains, visit)
    }

    fn key_count(&self) -> u64 {
        self.history.index.pin().count(b"", RangeEnd::Unbounded, NEWEST).0
    }

    async fn pause(&self) {
        self.pace().await;
    }
}

/// Hashes the compaction `next`. If earlier compactions were skipped, the hasher first catches up with them.
async fn hash(
    mut hasher: CompactionHasher,
    store: RevisionsKeptByCompaction<'_>,
    next: Compaction,
) -> Result<(CompactionHasher, KvHash), TaskExit> {
    let marker = store.history.index.pin().view().marker;
    let survivors = &MarkedHistory { store, marker };
    if hasher.through() < next.previous {
        (hasher, _) = hasher.hash(survivors, next.previous).await?;
    }
    hasher.hash(survivors, next.revision).await
}

/// Makes this serve core hash every compaction from now on.
pub(crate) fn enable(parts: &mut HasherParts<'_>) {
    // Retry until the compact revision is stable: a compaction published before pinning may already remove records.
    while parts.reads.pins.hashed_through() != Some(parts.reads.compact_revision()) {
        parts.reads.pins.set_hashed_through(parts.reads.compact_revision());
    }
    *parts.hasher = parts.reads.pins.hashed_through().map(CompactionHasher::new);
}

/// Restarts compaction hashing after the store was replaced. A hash in progress on the old store stops by itself and
/// restarts then.
pub(crate) fn restart(parts: &mut HasherParts<'_>) {
    if parts.hasher.is_some() {
        enable(parts);
    }
}

/// Starts hashing the next compaction, if there is one and no hash is in progress.
pub(crate) fn poll(parts: &mut HasherParts<'_>) {
    let Some(hasher) = parts.hasher.take() else {
        return;
    };
    let next = parts.reads.pins.readers.compactions().after(hasher.through());
    let (Some(next), Some(core)) = (next, parts.env.handle()) else {
        *parts.hasher = Some(hasher);
        return;
    };
    let store = parts.reads.store.clone();
    let pages = parts.reads.pages.for_scan();
    serve::spawn_background(async move {
        let started_at = Instant::now();
        let check_open = || {
            if !core.with_store(|env, reads, _| !env.is_stopping() && Arc::ptr_eq(&reads.store, &store)) {
                return Err(TaskExit::CallClosed);
            }
            if started_at.elapsed() > PIN_AGE_MAX {
                return Err(TaskExit::Failed(error::expired()));
            }
            Ok(())
        };
        let survivors = RevisionsKeptByCompaction {
            history: KvHistoryReader::new(&pages, store.index(), &check_open),
            compaction: next.revision,
            started_at,
        };
        let hashed = hash(hasher, survivors, next).await;
        core.with_hasher(|parts| compaction_hashed(parts, &store, next.revision, hashed));
    });
}

fn compaction_hashed(
    parts: &mut HasherParts<'_>,
    store: &Arc<MvccStoreHandle>,
    revision: i64,
    hashed: Result<(CompactionHasher, KvHash), TaskExit>,
) {
    if !Arc::ptr_eq(store, &parts.reads.store) {
        enable(parts);
    } else {
        let hasher = match hashed {
            Ok((hasher, hash)) => {
                tracing::info!(
                    hash = hash.hash,
                    revision = hash.revision,
                    "compact-revision" = hash.compact_revision,
                    "storing new hash"
                );
                parts.reads.pins.readers.compactions().record_hash(hash);
                hasher
            }
            Err(_) => {
                tracing::warn!(
                    revision,
                    "failed to compute the KV hash of a compaction; corruption checks will skip this revision"
                );
                CompactionHasher::new(revision)
            }
        };
        *parts.hasher = Some(hasher);
        parts.reads.pins.set_hashed_through(revision);
    }
    parts.log.post(Request::CompactionHashed);
    poll(parts);
}
