//! Snapshots between members, on the serve core where peers' connections live.
//!
//! Sent is the state of a pinned root as etcd's database, read in short steps beside everything else and no faster than
//! a bound. Received is such a database, from ringd or etcd: its bytes go to a file, then a page file is made of it and
//! synced, by threads that may block (`peers::intake`); only then the log core hears of it (rule 9). Memory is
//! bounded on both sides, whatever the size.

use crate::io::buffer::AlignedBuffer;
use crate::io::disk::DiskError;
use crate::limits::{SNAPSHOT_CACHE_BYTES, SNAPSHOT_READS_AHEAD, SNAPSHOT_STEP_RECORDS, SNAPSHOT_WRITE_BYTES};
use crate::pages::{PageAddress, PageCache, ReadFailure, Root};
use crate::peers::intake::{self, Intake};
use crate::peers::messages::{Placed, Received};
use crate::peers::transport::{LocalFuture, SnapshotBody, SnapshotSource};
use crate::reactor::Doorbell;
use crate::reactor::disk::{DiskOptions, ThreadDisk};
use crate::reactor::serve::{self, Notify, PageFileReader};
use crate::state::backend::{Export, ExportError, Exported};
use bytes::Bytes;
use raft::eraftpb::Message;
use std::cell::RefCell;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// A state on its way to a follower.
pub struct Sending {
    export: Export,
    cache: PageCache,
    file: PageFileReader,
    /// What was asked for when the last pages came.
    coming: Option<Coming>,
    bytes_per_second: u64,
    began: Instant,
    sent: u64,
}

impl Sending {
    /// The state of `root`, whose page file is `file`; no faster than `bytes_per_second`.
    pub fn new(root: Root, file: PageFileReader, bytes_per_second: u64) -> Sending {
        Sending {
            export: Export::new(root),
            cache: PageCache::new(SNAPSHOT_CACHE_BYTES),
            file,
            coming: None,
            bytes_per_second,
            began: Instant::now(),
            sent: 0,
        }
    }

    /// The database's length in bytes, once a part of it has come.
    pub fn length(&self) -> Option<u64> {
        self.export.length()
    }

    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            match self.export.step(&mut self.cache, SNAPSHOT_STEP_RECORDS) {
                Ok(Exported::Chunk(chunk)) => {
                    self.pace(chunk.len()).await;
                    return Ok(Some(chunk.into()));
                }
                Ok(Exported::End) => return Ok(None),
                Ok(Exported::Measured(length)) => tracing::info!(bytes = length, "a snapshot begins to leave"),
                Ok(Exported::Measuring | Exported::Writing) => serve::yield_now().await,
                Err(ExportError::Page(ReadFailure::Missing(address))) => self.load(address).await?,
                Err(error) => return Err(io::Error::other(error.to_string())),
            }
        }
    }

    /// Loads a page that is missing, and begins to read those that come next, so that the disk works meanwhile.
    async fn load(&mut self, missing: PageAddress) -> io::Result<()> {
        if let Some(coming) = self.coming.take() {
            self.insert(coming.pages().await)?;
        }
        if !self.cache.contains(&missing) {
            // Last, so that read-ahead can't evict it.
            let mut addresses = self.ahead();
            addresses.retain(|address| *address != missing);
            addresses.push(missing);
            self.insert(read(&self.file, addresses).await)?;
        }
        let next = self.ahead();
        if !next.is_empty() {
            self.coming = Some(Coming::new(self.file.clone(), next));
        }
        Ok(())
    }

    /// What the next steps will read, as far as the cache has room for it beside what they read now.
    fn ahead(&mut self) -> Vec<PageAddress> {
        let mut bytes = 0;
        let mut ahead = self.export.ahead(&mut self.cache, SNAPSHOT_READS_AHEAD);
        ahead.retain(|address| {
            bytes += address.length();
            bytes <= SNAPSHOT_CACHE_BYTES / 4
        });
        ahead
    }

    fn insert(&mut self, pages: Vec<PageRead>) -> io::Result<()> {
        let root = self.export.root().clone();
        for (address, read) in pages {
            let (buffer, length) = read.map_err(|error| error.source)?;
            let bytes = &buffer[..length.min(address.length())];
            root.insert(&mut self.cache, &address, bytes)
                .map_err(|failure| io::Error::other(failure.to_string()))?;
        }
        Ok(())
    }

    /// Waits until so many bytes more may leave.
    async fn pace(&mut self, bytes: usize) {
        self.sent += bytes as u64;
        let due = Duration::from_secs_f64(self.sent as f64 / self.bytes_per_second as f64);
        let early = due.saturating_sub(self.began.elapsed());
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

/// Pages that are being read by a task of their own.
struct Coming {
    read: Rc<RefCell<Vec<PageRead>>>,
    done: Rc<Notify>,
}

impl Coming {
    fn new(file: PageFileReader, addresses: Vec<PageAddress>) -> Coming {
        let coming = Coming {
            read: Rc::default(),
            done: Rc::default(),
        };
        let (result, done) = (coming.read.clone(), coming.done.clone());
        serve::spawn(async move {
            let pages = read(&file, addresses).await;
            result.replace(pages);
            done.notify();
        });
        coming
    }

    async fn pages(self) -> Vec<PageRead> {
        self.done.notified().await;
        self.read.take()
    }
}

impl SnapshotSource for Sending {
    fn next_part(&mut self) -> LocalFuture<'_, io::Result<Option<Bytes>>> {
        Box::pin(self.next())
    }
}

/// Takes a snapshot in: its bytes into a file in `directory`, and a durable page file of them beside it. And how many
/// they were.
pub async fn receive(directory: PathBuf, message: Message, mut body: SnapshotBody) -> Result<(Received, u64), String> {
    let began = Instant::now();
    let begun = serve::run_blocking(move || {
        let mut disk = disk()?;
        let intake = Intake::begin(&mut disk, &directory, message)?;
        Ok::<_, String>((disk, intake))
    });
    let (mut disk, mut intake) = begun.await?;
    let mut gathered: Vec<u8> = Vec::with_capacity(SNAPSHOT_WRITE_BYTES);
    loop {
        let failed = match body.next_part().await {
            Ok(Some(part)) => {
                gathered.extend_from_slice(&part);
                if gathered.len() < SNAPSHOT_WRITE_BYTES {
                    continue;
                }
                let result;
                (disk, intake, gathered, result) = take(disk, intake, gathered).await;
                result.err()
            }
            Ok(None) => break,
            Err(error) => Some(error.to_string()),
        };
        if let Some(reason) = failed {
            serve::run_long(move || intake.abandon(&mut disk)).await;
            return Err(reason);
        }
    }
    let (mut disk, intake, _, taken) = take(disk, intake, gathered).await;
    let finished = serve::run_long(move || match taken {
        Ok(()) => intake.finish(&mut disk),
        Err(reason) => {
            intake.abandon(&mut disk);
            Err(reason)
        }
    });
    let (received, bytes) = finished.await?;
    let index = received.position.index;
    tracing::info!(index, bytes, took = ?began.elapsed(), "made a page file of a snapshot");
    Ok((received, bytes))
}

/// Writes what was gathered, off the core, and gives everything back.
async fn take(
    mut disk: ThreadDisk,
    mut intake: Intake,
    mut gathered: Vec<u8>,
) -> (ThreadDisk, Intake, Vec<u8>, Result<(), String>) {
    serve::run_blocking(move || {
        let result = intake.take(&mut disk, &gathered);
        gathered.clear();
        (disk, intake, gathered, result)
    })
    .await
}

/// Gives the page file of the snapshot that was received the name under which a start installs it, durably.
pub async fn put_in_place(directory: PathBuf) -> Placed {
    serve::run_blocking(move || match disk() {
        Ok(mut disk) => intake::put_in_place(&mut disk, &directory),
        Err(reason) => Placed::No(reason),
    })
    .await
}

/// Removes that page file.
pub async fn throw_away(directory: PathBuf) {
    serve::run_long(move || {
        if let Ok(mut disk) = disk() {
            intake::throw_away(&mut disk, &directory);
        }
    })
    .await;
}

/// A disk for a thread that may block.
fn disk() -> Result<ThreadDisk, String> {
    let disk = Doorbell::new("snapshot").and_then(|bell| ThreadDisk::new(DiskOptions::default(), &bell));
    disk.map_err(|error| format!("set up a disk for a snapshot: {error}"))
}
