//! The store that serve cores read (index and page file), and its replacement by a snapshot from another member.
//!
//! Each store links to its successor, so all threads switch at the same moment: a client that has seen data of the new
//! store on one thread finds it on every other. Reads in flight may finish on the old store for a limited time.

use crate::limits::REPLACED_STORE_GRACE;
use ringd_disk::disk::DiskError;
use ringd_reactor::roles::CpuSet;
use ringd_reactor::serve::PageFile;
use ringd_state_machine::mvcc::index::SharedKeyIndex;
use ringd_state_machine::mvcc::view::View;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// How often to check whether a store that a received snapshot replaced still has readers.
const REPLACED_STORE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A key index with its page file.
pub struct MvccStoreHandle {
    index: Arc<SharedKeyIndex<View>>,
    file: PageFile,
    /// The applied index when the store was opened. A view with a lower applied index belongs to an earlier
    /// store.
    since: u64,
    next: OnceLock<(Arc<MvccStoreHandle>, Instant)>,
}

impl MvccStoreHandle {
    /// Opens the page file at `path` for reading, and pairs it with the key index built from it. Blocks on disk I/O.
    pub fn open(index: &Arc<SharedKeyIndex<View>>, path: &Path) -> Result<Arc<MvccStoreHandle>, DiskError> {
        let (file, _) = PageFile::open(path)?;
        Ok(Arc::new(MvccStoreHandle {
            index: index.clone(),
            file,
            since: index.pin().view().applied_index,
            next: OnceLock::new(),
        }))
    }

    /// Makes all serve cores switch to the store `next`. A separate thread frees this store after the last of them
    /// has dropped it, because freeing the index takes too long for a thread that serves clients.
    pub fn replace(self: Arc<MvccStoreHandle>, next: Arc<MvccStoreHandle>) {
        let replaced = self.next.set((next, Instant::now()));
        assert!(replaced.is_ok(), "the store was already replaced");
        let free = move || {
            // The thread inherits the log core's single CPU, and would delay writes.
            CpuSet::of_this_process().iter().for_each(CpuSet::pin_this_thread);
            while Arc::strong_count(&self) > 1 || Arc::strong_count(&self.index) > 1 {
                std::thread::sleep(REPLACED_STORE_POLL_INTERVAL);
            }
        };
        if let Err(error) = std::thread::Builder::new().name("free".to_string()).spawn(free) {
            tracing::warn!("failed to spawn the cleanup thread; a serve core frees the replaced store: {error}");
        }
    }

    /// The key index.
    pub(crate) fn index(&self) -> &Arc<SharedKeyIndex<View>> {
        &self.index
    }

    /// The page file.
    pub fn file(&self) -> &PageFile {
        &self.file
    }

    /// Whether `view` belongs to this store rather than to an earlier one.
    pub(crate) fn owns(&self, view: &View) -> bool {
        view.applied_index >= self.since
    }

    /// Whether a raft snapshot replaced this store so long ago that reads on it must stop.
    pub(crate) fn is_expired(&self) -> bool {
        let next = self.next.get();
        next.is_some_and(|(_, since)| since.elapsed() >= REPLACED_STORE_GRACE)
    }

    /// The store that has replaced this one, if any.
    pub(crate) fn successor(&self) -> Option<&Arc<MvccStoreHandle>> {
        self.next.get().map(|(next, _)| next)
    }
}
