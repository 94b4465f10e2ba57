//! The hash of every compaction, made and kept as on etcd (`state::compaction_hash`).
//!
//! One core makes them, aside of its calls. It counts as a reader at the last compaction that it knows, so that the
//! next one removes nothing before it is hashed or given up. Those that come meanwhile wait for their turn. As on etcd
//! none is made of a compaction that was under way when the member started, or when it took over another one's state.

use super::{History, Values, report_corruption};
use crate::api::core::store::Store;
use crate::api::core::{ApiCore, TaskExit};
use crate::api::error;
use crate::limits::PIN_AGE_MAX;
use crate::log_core::mailbox::messages::Request;
use crate::mvcc::compactions::{Compaction, KvHash};
use crate::mvcc::revision::Revision;
use crate::pages::RecordId;
use crate::reactor::serve;
use crate::state::compaction_hash::{CompactionHasher, HashSource, StoredRecord};
use std::sync::Arc;
use std::time::Instant;

/// What compactions leave, as a core reads it.
struct Survivors<'a>(History<'a>);

impl HashSource for Survivors<'_> {
    type Error = TaskExit;

    async fn read(&self, from: Revision, visit: &mut dyn FnMut(&StoredRecord<'_>) -> bool) -> Result<(), TaskExit> {
        // Nothing that counts is removed meanwhile, so every view has it, and none is held for long.
        let view = self.0.index.pin().view().clone();
        let Revision { main, sub } = from;
        self.0
            .records(
                &view,
                RecordId { main, sub },
                Values::Checksummed,
                |revision, tombstone, key, stored| {
                    visit(&StoredRecord {
                        revision,
                        tombstone,
                        key,
                        stored,
                    })
                },
            )
            .await
    }

    fn find(&self, key: &[u8], at_main: i64) -> Option<Revision> {
        Some(self.0.index.pin().get(key, at_main)?.revision)
    }

    async fn pause(&self) {
        serve::yield_now().await;
    }
}

/// What `next` hashes. Where compactions before it were left out, the hasher has to know first what those left.
async fn hash(
    mut hasher: CompactionHasher,
    survivors: &Survivors<'_>,
    next: Compaction,
) -> Result<(CompactionHasher, KvHash), TaskExit> {
    if hasher.through() < next.previous {
        (hasher, _) = hasher.hash(survivors, next.previous).await?;
    }
    hasher.hash(survivors, next.revision).await
}

/// Has this core hash every compaction from now on.
pub fn enable(core: &mut ApiCore) {
    let compacted = |core: &ApiCore| Some(core.index.pin().view().compact_revision);
    // One that came before this core counted as a reader may have begun to remove.
    while core.compaction_hashes.through != compacted(core) {
        core.compaction_hashes.through = compacted(core);
        core.publish_reading();
    }
    core.compaction_hashes.hasher = core.compaction_hashes.through.map(CompactionHasher::new);
}

/// The state of another member has come. What is being hashed of the former one ends by itself.
pub(in crate::api) fn restart(core: &mut ApiCore) {
    if core.compaction_hashes.hasher.is_some() {
        enable(core);
    }
}

/// Looks whether a compaction is to be hashed.
pub(in crate::api) fn poll(core: &mut ApiCore) {
    let Some(hasher) = core.compaction_hashes.hasher.take() else {
        return;
    };
    let next = core.readers.compactions().after(hasher.through());
    let (Some(next), Some(connections)) = (next, core.connections()) else {
        core.compaction_hashes.hasher = Some(hasher);
        return;
    };
    let (store, pages) = (core.store.clone(), core.pages.clone());
    serve::spawn_background(async move {
        let started_at = Instant::now();
        let check_open = || {
            let is_current = |core: &ApiCore| !core.is_stopping() && Arc::ptr_eq(&core.store, &store);
            if !connections.with(|core, _| is_current(core)) {
                return Err(TaskExit::CallClosed);
            }
            if started_at.elapsed() > PIN_AGE_MAX {
                return Err(TaskExit::Failed(error::expired()));
            }
            Ok(())
        };
        let survivors = Survivors(History::new(&pages, store.index(), &check_open));
        let hashed = hash(hasher, &survivors, next).await;
        report_corruption(&connections, &hashed);
        connections.with(|core, _| compaction_hashed(core, &store, next.revision, hashed));
    });
}

fn compaction_hashed(
    core: &mut ApiCore,
    store: &Arc<Store>,
    revision: i64,
    hashed: Result<(CompactionHasher, KvHash), TaskExit>,
) {
    if !Arc::ptr_eq(store, &core.store) {
        enable(core);
    } else {
        let hasher = match hashed {
            Ok((hasher, hash)) => {
                tracing::info!(
                    hash = hash.hash,
                    revision = hash.revision,
                    "compact-revision" = hash.compact_revision,
                    "storing new hash"
                );
                core.readers.compactions().record_hash(hash);
                hasher
            }
            Err(_) => {
                tracing::warn!(revision, "a compaction could not be hashed");
                CompactionHasher::new(revision)
            }
        };
        core.compaction_hashes.through = Some(revision);
        core.compaction_hashes.hasher = Some(hasher);
        core.publish_reading();
    }
    core.post(Request::CompactionHashed);
    poll(core);
}
