//! A serve core's state for reads: the current store, with the thread's own page cache for it.

use super::pins::{ReadPin, ReadPins};
use super::store::MvccStoreHandle;
use crate::core::call::caller::Caller;
use crate::read::memory::{ReadMemoryBudget, ScanKind};
use crate::read::pagination::ListRemainders;
use crate::read::records::{PageReader, SHARED_PAGE_BYTES};
use crate::read::scan_queue::ScanQueue;
use ringd_injected_bugs::is_injected;
use ringd_proto::etcdserverpb::RangeRequest;
use ringd_rpc::grpc::Status;
use ringd_state_machine::auth::Permissions;
use ringd_state_machine::mvcc::index::SharedKeyIndex;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state_table::ClusterRole;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The store and page cache that one serve core reads from, its pinned revisions and its queued gets.
pub(crate) struct ReadPath {
    pub store: Arc<MvccStoreHandle>,
    /// The key index of `store`, which also holds the published view.
    pub index: Arc<SharedKeyIndex<View>>,
    /// Reads the page file of `store`.
    pub pages: PageReader,
    pub pins: ReadPins,
    /// This core's part of [`SHARED_PAGE_BYTES`].
    shared_bytes: usize,
    pub remainders: ListRemainders,
    /// The queues of scans, indexed by [`ScanKind`].
    pub scans: [ScanQueue; 2],
    /// Gets that arrived in this loop iteration, to be served as a batch.
    pub gets: Vec<(Caller, RangeRequest)>,
}

impl ReadPath {
    pub(in crate::core) fn new(
        store: Arc<MvccStoreHandle>,
        pages: PageReader,
        pins: ReadPins,
        memory: &ReadMemoryBudget,
    ) -> ReadPath {
        ReadPath {
            index: store.index().clone(),
            store,
            pages,
            pins,
            shared_bytes: 0,
            remainders: ListRemainders::default(),
            scans: [ScanKind::Backup, ScanKind::Summary].map(|kind| ScanQueue::new(memory.scan_tickets(kind))),
            gets: Vec::new(),
        }
    }

    pub(in crate::core) fn count_shared_pages(&mut self) {
        let cache = self.pages.cache();
        let shared = cache.usage().bytes - cache.unshared_bytes();
        SHARED_PAGE_BYTES.fetch_add(shared.wrapping_sub(self.shared_bytes), Relaxed);
        self.shared_bytes = shared;
    }

    /// Switches to the new store if a raft snapshot has replaced the current one. Returns whether it switched.
    pub(in crate::core) fn switch_store(&mut self) -> bool {
        let Some(next) = self.store.successor().cloned() else {
            return false;
        };
        self.index = next.index().clone();
        self.pages = self.pages.of_file(next.file());
        self.store = next;
        true
    }

    /// Whether there are other voters, so that linearizable reads need ReadIndex.
    pub(crate) fn is_multi_voter(&self) -> bool {
        !self.index.pin().view().sole_voter && !is_injected!(StaleReads)
    }

    pub(crate) fn role(&self) -> ClusterRole {
        self.index.pin().view().role
    }

    /// The users of the newest view; `None` while authentication is disabled.
    pub(crate) fn permissions(&self) -> Option<Arc<Permissions>> {
        self.index.pin().view().permissions.clone()
    }

    /// The auth revision of the newest view; 0 while authentication is disabled.
    pub(crate) fn auth_revision(&self) -> u64 {
        let pinned = self.index.pin();
        let permissions = pinned.view().permissions.as_ref();
        permissions.map_or(0, |permissions| permissions.revision())
    }

    /// The compact revision of the newest view.
    pub(crate) fn compact_revision(&self) -> i64 {
        self.index.pin().view().compact_revision
    }

    /// Pins the revision `at_main` of `view` against compaction, for `CallParts::spawn_read`.
    ///
    /// `None` if the store was replaced since `view` was taken, or a compaction has passed that revision and may have
    /// removed records. The read must then start again from the newest view (rule 10 in `docs/internals/safety.md`).
    pub(crate) fn pin_read(&mut self, view: &View, at_main: i64) -> Option<ReadPin> {
        self.pins.pin(at_main);
        if !self.store.owns(view) || self.compact_revision() > at_main.max(view.compact_revision) {
            self.pins.unpin(at_main);
            return None;
        }
        Some(ReadPin(at_main))
    }

    /// The newest view, with its compact revision pinned: a scan of the history needs the key index to tell which
    /// records the last compaction kept. Nothing is pinned if `prepare` fails.
    pub(crate) fn pin_history<T>(
        &mut self,
        prepare: impl Fn(&View) -> Result<T, Status>,
    ) -> Result<(View, ReadPin, T), Status> {
        loop {
            let view = self.index.pin().view().clone();
            let prepared = prepare(&view)?;
            if let Some(pin) = self.pin_read(&view, view.compact_revision.max(0)) {
                return Ok((view, pin, prepared));
            }
        }
    }
}
