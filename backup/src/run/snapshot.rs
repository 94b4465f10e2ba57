//! A temporary copy of the cluster's database, and its conversion to the blocks of a full backup.
//!
//! bbolt needs random access, so the snapshot is spooled to a file without a name. That also releases the member as
//! soon as possible, however slow the target is.

use crate::format::record::{BackupBlockBuilder, BackupRecord, BucketEntry};
use crate::limits::{BLOCK_BYTES, STALL_TIMEOUT, TRANSFER_BYTES};
use crate::{EncryptionPublicKeys, Error, Result, Timestamp, blocking};
use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use bytes::Bytes;
use ringd::bbolt::{self, ValueOrBucket};
use ringd::mvcc::revision::Revision;
use ringd::state::backend::names;
use ringd_client::Client;
use std::fs::File;
use std::io::Write;
use std::path::Path;

pub struct Snapshot {
    file: File,
    pub revision: i64,
    pub compact_revision: i64,
    /// When the snapshot's first bytes arrived, which is after the member took the snapshot.
    pub time: Timestamp,
}

pub fn create_spool(directory: &Path) -> Result<File> {
    tempfile::tempfile_in(directory).map_err(|error| spool_error(directory, &error))
}

fn spool_error(directory: &Path, error: &std::io::Error) -> Error {
    let cause = format!("failed to write the temporary copy of the database: {error}; choose another --spool-dir");
    Error::file(directory, cause)
}

fn invalid(cause: impl std::fmt::Display) -> Error {
    Error::Cluster(format!("the member's snapshot is invalid: {cause}"))
}

impl Snapshot {
    pub async fn download(client: &Client, directory: &Path, now: impl Fn() -> Timestamp) -> Result<Snapshot> {
        let mut spool = (create_spool(directory)?, Context::new(&SHA256));
        let mut chunks = client.maintenance().snapshot().await?;
        let (mut buffer, mut time, mut is_complete) = (Vec::new(), None, false);
        while !is_complete {
            let stalled = |_| Error::Cluster("the snapshot stream is stalled".to_string());
            let chunk = tokio::time::timeout(STALL_TIMEOUT, chunks.next())
                .await
                .map_err(stalled)?;
            match chunk.transpose()? {
                Some(chunk) if chunk.blob.is_empty() => continue,
                Some(chunk) => buffer.extend_from_slice(&chunk.blob),
                None => is_complete = true,
            }
            time.get_or_insert_with(&now);
            if is_complete || buffer.len() >= TRANSFER_BYTES {
                // The snapshot stream ends with its SHA-256, so keep the last bytes buffered instead of hashing them.
                let tail = buffer.split_off(buffer.len().saturating_sub(SHA256_OUTPUT_LEN));
                let pages = std::mem::replace(&mut buffer, tail);
                let written = blocking(move || {
                    spool.1.update(&pages);
                    spool.0.write_all(&pages).map(|()| spool)
                });
                spool = written.await.map_err(|error| spool_error(directory, &error))?;
            }
        }
        let (file, hash) = spool;
        if hash.finish().as_ref() != buffer {
            return Err(invalid("its SHA-256 does not match"));
        }
        let time = time.unwrap_or_else(now);
        blocking(move || Snapshot::open(file, time)).await
    }

    fn open(mut file: File, time: Timestamp) -> Result<Snapshot> {
        let (mut revision, mut compact_revision) = (1, 0);
        let main = |bytes: &[u8]| Revision::from_bytes(bytes).map(|(revision, _)| revision.main);
        for_each_row(&mut file, |bucket, key, value| {
            match (bucket, key) {
                (names::KEY, _) => revision = main(key).ok_or_else(|| invalid("a record's key is not a revision"))?,
                (names::META, names::SCHEDULED_COMPACTION | names::FINISHED_COMPACTION) => {
                    compact_revision = compact_revision.max(main(value).unwrap_or(0));
                }
                _ => {}
            }
            Ok(())
        })?;
        Ok(Snapshot {
            file,
            revision: revision.max(compact_revision),
            compact_revision,
            time,
        })
    }

    /// Encodes the snapshot as backup blocks and passes each to `emit`. It does blocking I/O, and can be repeated.
    pub fn encode(&self, recipients: &EncryptionPublicKeys, mut emit: impl FnMut(Vec<u8>) -> Result<()>) -> Result<()> {
        let mut block = BackupBlockBuilder::default();
        for_each_row(&mut self.file.try_clone().map_err(invalid)?, |bucket, key, value| {
            if block.size() >= BLOCK_BYTES {
                emit(block.seal(recipients))?;
            }
            let [bucket, key, value] = [bucket, key, value].map(Bytes::copy_from_slice);
            block.push(BackupRecord::Row(BucketEntry { bucket, key, value }));
            Ok(())
        })?;
        emit(block.seal(recipients))
    }
}

/// Visits the pairs of all buckets, with the `key` bucket last.
fn for_each_row(source: &mut File, mut visit: impl FnMut(&[u8], &[u8], &[u8]) -> Result<()>) -> Result<()> {
    let file = bbolt::File::open(source, "snapshot").map_err(invalid)?;
    let (mut buckets, mut root) = (Vec::new(), file.cursor(&file.root()));
    while let Some(element) = root.next(source).map_err(invalid)? {
        if let ValueOrBucket::Bucket(bucket) = element.content {
            buckets.push((element.key.to_vec(), bucket));
        }
    }
    buckets.sort_by_key(|(name, _)| name == names::KEY);
    for (name, bucket) in buckets {
        let mut cursor = file.cursor(&bucket);
        while let Some(element) = cursor.next(source).map_err(invalid)? {
            match element.content {
                ValueOrBucket::Value(value) => visit(&name, element.key, value)?,
                ValueOrBucket::Bucket(_) => return Err(invalid("it has a nested bucket")),
            }
        }
    }
    Ok(())
}
