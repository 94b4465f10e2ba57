//! Builds the page file of an import. The member is unavailable meanwhile, so the work is pipelined.
//!
//! The calling thread reads and validates etcd's records, through the kernel's page cache, where etcd has left them. A
//! second thread compresses them into a single checkpoint, whose writes run on the disk's threads. A third reads the
//! database sequentially in case it is not cached, because its pages are not in key order. The scan for the
//! dictionaries comes first, on several threads.

use super::directories::Progress;
use super::error::{ConversionError, failed};
use super::etcd_database::EtcdDatabase;
use super::membership::Membership;
use super::raft_log::RaftLog;
use crate::limits::{CHUNKS_QUEUED, DICTIONARY_SCAN_THREADS_MAX};
use raft::eraftpb::ConfState;
use ringd_disk::disk::Disk;
use ringd_log_core::boot::database::OLD_PAGE_FILE;
use ringd_log_core::boot::encode_membership;
use ringd_log_core::consensus::replica::Identity;
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_state_machine::state::backend::{EtcdDbImportSummary, KeyBucketDecoder, PageFileBuilder, Row, names};
use ringd_state_machine::state::members::Member;
use ringd_storage::limits::pages::{EXTENT_PACK_BYTES, OPERATIONS, PAGE_BYTES};
use ringd_storage::pages::{CompressionOptions, KeyVersionToStore, Options};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

/// Bytes of records that the reading thread of an import hands to the writing thread at once.
const CHUNK_BYTES: usize = 256 << 10;

/// The inputs from which an import builds the page file.
pub(super) struct EtcdImportInputs<'a> {
    pub database: &'a EtcdDatabase,
    pub membership: &'a Membership,
    pub log: &'a RaftLog,
    pub compression: CompressionOptions,
}

/// An estimate of the page file's size if no value compresses. It reads the whole database.
pub(super) fn measure(database: &EtcdDatabase) -> Result<u64, ConversionError> {
    let mut bytes = 0;
    for bucket in names::BUCKETS {
        database.for_each(bucket, |key, value| {
            bytes += stored_bytes(key, value);
            Ok(())
        })?;
    }
    Ok(bytes)
}

/// The bytes that one key-value pair adds to the estimate of [`measure`].
pub(super) fn stored_bytes(key: &[u8], value: &[u8]) -> u64 {
    let bytes = match key.len() + value.len() {
        length if length > EXTENT_PACK_BYTES / 2 => length.next_multiple_of(PAGE_BYTES),
        length => length + length / 4,
    };
    bytes as u64
}

impl EtcdImportInputs<'_> {
    /// Writes the page file into `directory`, under its old name.
    pub(super) fn write(
        &self,
        directory: &Path,
        progress: Progress<'_>,
    ) -> Result<EtcdDbImportSummary, ConversionError> {
        let (chunk_sender, chunks) = sync_channel(CHUNKS_QUEUED);
        let (decoder_sender, decoder) = sync_channel(1);
        let is_read = AtomicBool::new(false);
        thread::scope(|scope| {
            let writer = thread::Builder::new().name("import-write".to_string());
            let writer = writer.spawn_scoped(scope, move || self.write_records(directory, chunks, &decoder));
            let writer = writer.map_err(failed("spawn a thread to write", directory))?;
            // The import works without the prefetch thread, only more slowly.
            let prefetcher = thread::Builder::new().name("import-prefetch".to_string());
            let _ = prefetcher.spawn_scoped(scope, || self.prefetch(&is_read));
            let read = self.read_records(chunk_sender, progress);
            is_read.store(true, Ordering::Relaxed);
            let read = read.map(|decoder| drop(decoder_sender.send(decoder)));
            drop(decoder_sender);
            let written = writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            // The reading and the writing thread each report `Interrupted` when the other has failed.
            match read {
                Ok(()) | Err(ConversionError::Interrupted) => written,
                Err(error) => Err(error),
            }
        })
    }

    fn prefetch(&self, is_read: &AtomicBool) {
        let EtcdDatabase { files, path, .. } = self.database;
        files.system.prefetch(path, &|| !is_read.load(Ordering::Relaxed));
    }

    fn read_records(
        &self,
        chunks: SyncSender<Vec<KeyVersionToStore>>,
        progress: Progress<'_>,
    ) -> Result<KeyBucketDecoder, ConversionError> {
        let database = self.database;
        let mut decoder = KeyBucketDecoder::default();
        let mut chunk = Vec::new();
        let mut bytes = 0;
        let mut sent_bytes = 0;
        let send = |chunk| chunks.send(chunk).map_err(|_| ConversionError::Interrupted);
        database.for_each(names::KEY, |key, value| {
            let record = decoder.decode(key, value);
            chunk.extend(record.map_err(|reason| database.bad_pair(names::KEY, key, reason))?);
            bytes += (key.len() + value.len()) as u64;
            if bytes - sent_bytes < CHUNK_BYTES as u64 {
                return Ok(());
            }
            sent_bytes = bytes;
            match progress(bytes, database.length()).is_break() {
                true => Err(ConversionError::Interrupted),
                false => send(std::mem::take(&mut chunk)),
            }
        })?;
        send(chunk)?;
        Ok(decoder)
    }

    /// Writes the records that arrive on `chunks` to a new page file. `decoder` delivers the reading thread's record
    /// decoder once that thread has read all records.
    fn write_records(
        &self,
        directory: &Path,
        chunks: Receiver<Vec<KeyVersionToStore>>,
        decoder: &Receiver<KeyBucketDecoder>,
    ) -> Result<EtcdDbImportSummary, ConversionError> {
        let disk = self.database.files.system.concurrent_disk();
        let disk = &mut disk.map_err(failed("set up the disk for", directory))?;
        let mut builder = self.begin(disk, directory)?;
        let cpus = thread::available_parallelism().map_or(1, usize::from);
        builder.choose_dictionaries_on_threads(cpus.min(DICTIONARY_SCAN_THREADS_MAX), |visit| {
            self.database.for_each(names::KEY, |_, value| {
                visit(value);
                Ok(())
            })
        })?;
        builder.put_records(disk, Box::new(chunks.into_iter().flatten()))?;
        builder.end_records(decoder.recv().map_err(|_| ConversionError::Interrupted)?);
        Ok(builder.finish(disk)?)
    }

    /// Creates the page file in `directory`, and adds everything but the records.
    pub(super) fn begin(&self, disk: &mut dyn Disk, directory: &Path) -> Result<PageFileBuilder, ConversionError> {
        let options = Options {
            compression: self.compression,
            // The import reserves no disk space; the server allocates its reserve later.
            reserve_pages: 0,
            ..Options::new(0..OPERATIONS as u64, SKIP_SECRETS)
        };
        let mut builder = PageFileBuilder::new(disk, &self.database.path, &directory.join(OLD_PAGE_FILE), options)?;
        // etcd has not enforced the quotas and fences that an exported or restored database may still hold.
        let members = self.membership.members.values().cloned();
        let members = members.map(|member| {
            Row::Member(Member {
                quotas: None,
                standby_cluster: None,
                ..member
            })
        });
        let removed = self.membership.removed.iter().copied().map(Row::RemovedMember);
        let start = &self.log.start;
        builder.set_membership(
            members.chain(removed),
            (start.index, start.term),
            self.encoded_membership(),
        )?;
        for bucket in names::BUCKETS.into_iter().filter(|bucket| *bucket != names::KEY) {
            (self.database).for_each(bucket, |key, value| Ok(builder.put(disk, bucket, key, value)?))?;
        }
        Ok(builder)
    }

    fn encoded_membership(&self) -> bytes::Bytes {
        let conf_state = self.membership.conf_state();
        let identity = self.log.identity;
        let owner = Identity {
            cluster_id: identity.cluster_id,
            member_id: identity.node_id,
        };
        encode_membership(&ConfState::from((conf_state.voters, conf_state.learners)), owner)
    }
}
