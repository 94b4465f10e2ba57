//! Produces a bbolt snapshot: exports a pinned checkpoint in etcd's database format. `Maintenance.Snapshot` uses it
//! too.
//!
//! The export is rate-limited and runs in short steps, so that the serve core keeps serving clients. Its memory is
//! bounded by one page cache, whatever the size of the snapshot.

use super::SnapshotSource;
use super::rate_limit::ByteRateLimit;
use crate::limits::{SNAPSHOT_READ_AHEAD_MISSES_MAX, SNAPSHOT_READS_AHEAD};
use crate::transport::LocalFuture;
use bytes::Bytes;
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::DiskError;
use ringd_log_core::limits::snapshots::SNAPSHOT_STEP_RECORDS;
use ringd_reactor::serve::{self, Notify, PageFileReader};
use ringd_state_machine::state::backend::{EtcdDbExportError, EtcdDbExportProgress, EtcdDbExporter};
use ringd_storage::pages::{PageAddress, PageCache, ReadFailure};
use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Why a snapshot could not be produced.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotReadError {
    /// The page file is corrupt. That has been reported, which raises the CORRUPT alarm.
    #[error("{0}")]
    Corrupt(String),
    /// An I/O error. It does not imply that the stored data is bad.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The checkpoint's pages were released, or its contents do not fit etcd's format.
    #[error(transparent)]
    Export(EtcdDbExportError),
}

/// Streams a consistent snapshot of the on-disk store to a peer, in etcd's database format. The bytes depend
/// only on the checkpoint.
pub struct SnapshotSender {
    export: EtcdDbExporter,
    cache: PageCache,
    file: PageFileReader,
    /// The background read of upcoming pages that is in flight, if any.
    read_ahead: Option<SnapshotPagePrefetch>,
    /// Page cache misses since the export last completed a step.
    misses: usize,
    limit: ByteRateLimit,
}

impl SnapshotSender {
    /// Streams the database of `export` from the page file `file`, through a page cache of
    /// `cache_bytes` and at no more than `bytes_per_second`.
    pub fn new(
        export: EtcdDbExporter,
        file: PageFileReader,
        cache_bytes: usize,
        bytes_per_second: u64,
    ) -> SnapshotSender {
        SnapshotSender {
            export,
            cache: PageCache::new(cache_bytes),
            file,
            read_ahead: None,
            misses: 0,
            limit: ByteRateLimit::new(bytes_per_second, Instant::now()),
        }
    }

    /// The snapshot database's length in bytes, known once the first part has been produced.
    pub fn length(&self) -> Option<u64> {
        self.export.length()
    }

    /// The next bytes of the snapshot; `None` at its end.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, SnapshotReadError> {
        loop {
            let step = self.export.step(&mut self.cache, SNAPSHOT_STEP_RECORDS);
            self.misses = if step.is_ok() { 0 } else { self.misses + 1 };
            match step {
                Ok(EtcdDbExportProgress::Chunk(chunk)) => {
                    self.throttle(chunk.len()).await;
                    return Ok(Some(chunk.into()));
                }
                Ok(EtcdDbExportProgress::End) => return Ok(None),
                Ok(EtcdDbExportProgress::Measured(length)) => tracing::info!(bytes = length, "streaming snapshot"),
                Ok(EtcdDbExportProgress::Measuring | EtcdDbExportProgress::Writing) => serve::yield_now().await,
                Err(EtcdDbExportError::Page(ReadFailure::Missing(address))) => self.load(address).await?,
                Err(error) => return Err(self.failed(error)),
            }
        }
    }

    fn failed(&self, error: EtcdDbExportError) -> SnapshotReadError {
        match error {
            EtcdDbExportError::Page(ReadFailure::Corrupt(_)) | EtcdDbExportError::Metadata(_) => {
                SnapshotReadError::Corrupt(serve::report_corruption(&self.file, &error))
            }
            _ => SnapshotReadError::Export(error),
        }
    }

    /// Loads a page that is not cached and starts read-ahead, so that disk reads overlap with the snapshot export.
    async fn load(&mut self, missing: PageAddress) -> Result<(), SnapshotReadError> {
        if let Some(read_ahead) = self.read_ahead.take() {
            self.insert(read_ahead.pages().await)?;
        }
        if !self.cache.contains(&missing) {
            // Insert the page that missed the cache last, so that the read-ahead pages can't evict it.
            let mut addresses = self.upcoming_pages();
            addresses.retain(|address| *address != missing);
            addresses.push(missing);
            self.insert(read(&self.file, addresses).await)?;
        }
        let next = self.upcoming_pages();
        if !next.is_empty() {
            self.read_ahead = Some(SnapshotPagePrefetch::new(self.file.clone(), next));
        }
        Ok(())
    }

    /// The pages that the snapshot export will read next, limited so that they do not evict the pages in use.
    fn upcoming_pages(&mut self) -> Vec<PageAddress> {
        // Next to a value larger than the cache, any page that is read ahead may evict one that the step needs.
        if self.misses > SNAPSHOT_READ_AHEAD_MISSES_MAX {
            return Vec::new();
        }
        let bytes_max = self.cache.usage().capacity / 4;
        let mut bytes = 0;
        let mut ahead = self.export.read_ahead_pages(&mut self.cache, SNAPSHOT_READS_AHEAD);
        ahead.retain(|address| {
            bytes += address.length();
            bytes <= bytes_max
        });
        ahead
    }

    fn insert(&mut self, pages: Vec<PageRead>) -> Result<(), SnapshotReadError> {
        let root = self.export.root().clone();
        for (address, read) in pages {
            let (buffer, length) = read?;
            let bytes = &buffer[..length.min(address.length())];
            root.insert(&mut self.cache, &address, bytes)
                .map_err(|failure| self.failed(failure.into()))?;
        }
        Ok(())
    }

    /// Rate limiting: waits until `bytes` more may be sent.
    async fn throttle(&mut self, bytes: usize) {
        let early = self.limit.reserve(bytes, Instant::now());
        if early > Duration::ZERO {
            serve::sleep(early).await;
        } else {
            serve::yield_now().await;
        }
    }
}

type PageRead = (PageAddress, Result<(AlignedBuffer, usize), DiskError>);

async fn read(file: &PageFileReader, addresses: Vec<PageAddress>) -> Vec<PageRead> {
    let reads = addresses
        .iter()
        .map(|address| file.read(address.offset(), address.length()));
    let read = serve::join(reads).await;
    addresses.into_iter().zip(read).collect()
}

/// Pages that a background task is prefetching for an outgoing snapshot.
struct SnapshotPagePrefetch {
    read: Rc<RefCell<Vec<PageRead>>>,
    done: Rc<Notify>,
}

impl SnapshotPagePrefetch {
    fn new(file: PageFileReader, addresses: Vec<PageAddress>) -> SnapshotPagePrefetch {
        let read_ahead = SnapshotPagePrefetch {
            read: Rc::default(),
            done: Rc::default(),
        };
        let result = read_ahead.read.clone();
        let done = read_ahead.done.clone();
        serve::spawn(async move {
            let pages = read(&file, addresses).await;
            result.replace(pages);
            done.notify();
        });
        read_ahead
    }

    async fn pages(self) -> Vec<PageRead> {
        self.done.notified().await;
        self.read.take()
    }
}

impl SnapshotSource for SnapshotSender {
    fn next_part(&mut self) -> LocalFuture<'_, io::Result<Option<Bytes>>> {
        Box::pin(async {
            serve::pace().await;
            self.next_chunk().await.map_err(io::Error::other)
        })
    }
}
