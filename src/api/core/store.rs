//! What serve cores read: the index of a log core and the page file under it; and how they go on with the next when a
//! snapshot of another member has taken the place of the state.
//!
//! Each store knows the one after it, so that all cores see the new one from the same moment on: whoever was shown
//! something of it finds it on every other core. What was begun on the old one may end there, for a time.

use super::ApiCore;
use crate::io::disk::DiskError;
use crate::limits::{REPLACED_STORE_GRACE, REPLACED_STORE_POLL_INTERVAL};
use crate::mvcc::index::Index;
use crate::mvcc::view::View;
use crate::reactor::serve::{self, PageFile};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// One of them.
pub struct Store {
    index: Arc<Index<View>>,
    file: PageFile,
    /// The last entry contained when it was opened: what contains less is of another store.
    since: u64,
    next: OnceLock<(Arc<Store>, Instant)>,
}

impl Store {
    /// That of a log core that has started, with its page file at `path`. Blocks.
    pub fn open(index: &Arc<Index<View>>, path: &Path) -> Result<Arc<Store>, DiskError> {
        let (file, _) = PageFile::open(path)?;
        Ok(Arc::new(Store {
            index: index.clone(),
            file,
            since: index.pin().view().applied_index,
            next: OnceLock::new(),
        }))
    }

    /// Lets all cores go on with `next`. The memory of this one is given back when none of them reads it any more, by a
    /// thread of its own: that takes longer than a core that serves has.
    pub fn replace(self: Arc<Store>, next: Arc<Store>) {
        let replaced = self.next.set((next, Instant::now()));
        assert!(replaced.is_ok(), "a store is replaced once");
        let free = move || {
            while Arc::strong_count(&self) > 1 || Arc::strong_count(&self.index) > 1 {
                std::thread::sleep(REPLACED_STORE_POLL_INTERVAL);
            }
        };
        if let Err(error) = std::thread::Builder::new().name("free".to_string()).spawn(free) {
            tracing::warn!("no thread frees the state that was replaced, but a core that serves: {error}");
        }
    }

    /// Its index.
    pub fn index(&self) -> &Arc<Index<View>> {
        &self.index
    }

    /// Its page file.
    pub fn file(&self) -> &PageFile {
        &self.file
    }

    /// Whether a view is not of a store before this one.
    pub(in crate::api) fn owns(&self, view: &View) -> bool {
        view.applied_index >= self.since
    }

    /// Whether what reads it has to end: another took its place some time ago.
    pub(in crate::api) fn is_expired(&self) -> bool {
        let next = self.next.get();
        next.is_some_and(|(_, since)| since.elapsed() >= REPLACED_STORE_GRACE)
    }
}

impl ApiCore {
    /// Goes on with the store that took the place of this core's, if one did. Asked before anything is read for a
    /// request or a reply that came.
    pub(in crate::api) fn follow_store(&mut self) {
        while let Some((next, _)) = self.store.next.get() {
            let next = next.clone();
            self.index = next.index.clone();
            self.pages = self.pages.of_file(&next.file);
            self.store = next;
            let services = self.services;
            services.store_replaced(self);
            self.watches.store_replaced();
            self.end_old_reads();
        }
    }

    /// Wakes the reads that wait for their callers once they have to end.
    fn end_old_reads(&self) {
        let Some(connections) = self.connections.clone() else {
            return;
        };
        serve::spawn(async move {
            serve::sleep(REPLACED_STORE_GRACE).await;
            connections.with(|core, _| core.calls.wake_tasks());
        });
    }
}
