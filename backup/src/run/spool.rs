//! Downloads a member's snapshot to a temporary file, and reads its rows.
//!
//! bbolt needs random access, so the snapshot is spooled to a file without a name. That also releases the member as
//! soon as possible, however slow the target is.

use super::cluster::{Database, Download, Rows};
use super::progress::logged;
use super::snapshot::invalid;
use crate::format::record::BucketRow;
use crate::limits::{STALL_TIMEOUT, TRANSFER_BYTES};
use crate::{Error, Result, blocking};
use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use bytes::Bytes;
use ringd_client::proto::SnapshotResponse;
use ringd_client::{Client, ResponseStream};
use ringd_disk::space;
use ringd_state_machine::state::backend::names;
use ringd_storage::bbolt::{self, Cursor, ValueOrBucket};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

struct SpooledDatabase(File);

struct SpooledRows {
    file: File,
    /// The names and cursors of the buckets that have not been read to their end, the next one last.
    buckets: Vec<(Bytes, Cursor)>,
}

pub(crate) fn create(directory: &Path) -> Result<File> {
    tempfile::tempfile_in(directory).map_err(|error| spool_error(directory, &error))
}

fn spool_error(directory: &Path, error: &dyn std::error::Error) -> Error {
    let cause = format!("failed to write the temporary copy of the database: {error}; choose another --spool-dir");
    Error::file(directory, cause)
}

/// Requests a snapshot, and returns when its first bytes have arrived, which is after the member took it.
pub(super) async fn start_download(client: Client, directory: PathBuf) -> Result<Download> {
    let mut spool = (create(&directory)?, Context::new(&SHA256));
    let mut buffer = Vec::new();
    let begin = logged("waiting for a member to take a snapshot", async |_| {
        let mut chunks = client.maintenance().snapshot().await?;
        read_chunk(&mut chunks, &mut buffer)
            .await
            .map(|remaining| (chunks, remaining))
    });
    let (mut chunks, mut remaining) = begin.await?;
    let total = remaining.unwrap_or(0).saturating_add(buffer.len() as u64);
    space::check_file(&spool.0, total).map_err(|error| spool_error(&directory, &error))?;
    Ok(Box::pin(logged("downloading a snapshot", async move |progress| {
        let _connection = client;
        loop {
            progress.set(total.saturating_sub(remaining.unwrap_or(0)), total);
            if remaining.is_none() || buffer.len() >= TRANSFER_BYTES {
                // The snapshot stream ends with its SHA-256, so keep the last bytes buffered instead of hashing them.
                let tail = buffer.split_off(buffer.len().saturating_sub(SHA256_OUTPUT_LEN));
                let pages = std::mem::replace(&mut buffer, tail);
                let written = blocking(move || {
                    spool.1.update(&pages);
                    spool.0.write_all(&pages).map(|()| spool)
                });
                spool = written.await.map_err(|error| spool_error(&directory, &error))?;
            }
            if remaining.is_none() {
                break;
            }
            remaining = read_chunk(&mut chunks, &mut buffer).await?;
        }
        let (file, hash) = spool;
        match hash.finish().as_ref() == buffer {
            true => Ok(Arc::new(SpooledDatabase(file)) as Arc<dyn Database>),
            false => Err(invalid("its SHA-256 does not match")),
        }
    })))
}

/// Appends the stream's next bytes to `buffer`. Returns the number of bytes to come, or `None` at the stream's end.
async fn read_chunk(chunks: &mut ResponseStream<SnapshotResponse>, buffer: &mut Vec<u8>) -> Result<Option<u64>> {
    loop {
        let stalled = |_| Error::Cluster("the snapshot stream is stalled".to_string());
        let chunk = tokio::time::timeout(STALL_TIMEOUT, chunks.next()).await;
        let Some(chunk) = chunk.map_err(stalled)?.transpose()? else {
            return Ok(None);
        };
        if !chunk.blob.is_empty() {
            buffer.extend_from_slice(&chunk.blob);
            return Ok(Some(chunk.remaining_bytes));
        }
    }
}

impl Database for SpooledDatabase {
    fn rows(&self) -> Result<Rows> {
        let mut file = self.0.try_clone().map_err(invalid)?;
        let database = bbolt::File::open(&mut file, "snapshot").map_err(invalid)?;
        let (mut buckets, mut root) = (Vec::new(), database.cursor(&database.root()));
        while let Some(element) = root.next(&mut file).map_err(invalid)? {
            if let ValueOrBucket::Bucket(bucket) = element.content {
                buckets.push((Bytes::copy_from_slice(element.key), database.cursor(&bucket)));
            }
        }
        buckets.sort_by_key(|(name, _)| name == names::KEY);
        buckets.reverse();
        let mut rows = SpooledRows { file, buckets };
        Ok(Box::new(std::iter::from_fn(move || rows.next_row().transpose())))
    }
}

impl SpooledRows {
    fn next_row(&mut self) -> Result<Option<BucketRow>> {
        while let Some((name, cursor)) = self.buckets.last_mut() {
            let Some(element) = cursor.next(&mut self.file).map_err(invalid)? else {
                self.buckets.pop();
                continue;
            };
            let ValueOrBucket::Value(value) = element.content else {
                return Err(invalid("it has a nested bucket"));
            };
            return Ok(Some(BucketRow {
                bucket: name.clone(),
                key: Bytes::copy_from_slice(element.key),
                value: Bytes::copy_from_slice(value),
            }));
        }
        Ok(None)
    }
}
