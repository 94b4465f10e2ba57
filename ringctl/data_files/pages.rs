//! Blocking reads of a page file, through a cache.

use ringd_disk::disk::{Disk, DiskError};
use ringd_storage::pages::{PageCache, PageStore, ReadFailure, Root};
use ringd_storage::remedy::REMEDY;
use std::path::PathBuf;

/// The size of the page cache.
const CACHE_BYTES: usize = 16 << 20;

/// Why a page can't be read.
#[derive(Debug, thiserror::Error)]
pub enum PageError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The page is corrupt.
    #[error("{}: {failure}; {REMEDY}", path.display())]
    Page {
        /// The path of the page file.
        path: PathBuf,
        /// Why the page can't be read.
        failure: ReadFailure,
    },
}

pub struct BlockingPageReader<'a> {
    store: &'a PageStore,
    disk: &'a mut dyn Disk,
    cache: PageCache,
}

impl<'a> BlockingPageReader<'a> {
    pub fn new(store: &'a PageStore, disk: &'a mut dyn Disk) -> BlockingPageReader<'a> {
        BlockingPageReader::with_cache(store, disk, None)
    }

    /// Continues with the cache of an earlier reader of the same store.
    pub(crate) fn with_cache(store: &'a PageStore, disk: &'a mut dyn Disk, cache: Option<PageCache>) -> Self {
        let cache = cache.unwrap_or_else(|| PageCache::new(CACHE_BYTES));
        BlockingPageReader { store, disk, cache }
    }

    pub(crate) fn into_cache(self) -> PageCache {
        self.cache
    }

    /// Repeats `attempt` until it has all the pages that it needs.
    pub fn read<T>(
        &mut self,
        mut attempt: impl FnMut(&Root, &mut PageCache) -> Result<T, ReadFailure>,
    ) -> Result<T, PageError> {
        let store = self.store;
        let page = |failure| PageError::Page {
            path: store.path().to_path_buf(),
            failure,
        };
        loop {
            match attempt(store.root(), &mut self.cache) {
                Err(ReadFailure::Missing(address)) => {
                    let (buffer, filled) = self.disk.read(store.file(), address.offset(), address.length())?;
                    let bytes = &buffer[..filled.min(address.length())];
                    store.root().insert(&mut self.cache, &address, bytes).map_err(page)?;
                }
                result => return result.map_err(page),
            }
        }
    }
}
