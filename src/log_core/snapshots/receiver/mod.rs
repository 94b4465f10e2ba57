//! The disk side of receiving a snapshot: write it to a file, import it into a page file, and rename that for
//! installation.
//!
//! These functions block, so they run on background threads with their own `Disk`. Until the page file is renamed to
//! [`INSTALLING_FILE`], a failure or crash leaves the member on its current state, and startup deletes the partial
//! files (safety rule 9 in docs/internals/safety.md).

pub mod native;

use crate::boot::directory::{INSTALLING_FILE, PARTIAL_FILE, RECEIVED_FILE, SNAPSHOT_FILE};
use crate::consensus::position::EntryIndexAndTerm;
use crate::limits::snapshots::{SNAPSHOT_REMOVE_PAUSE_MAX, SNAPSHOT_WRITE_BYTES};
use crate::peer_protocol::messages::{ReceivedSnapshot, SnapshotStagingResult};
use raft::eraftpb::{Message, Snapshot};
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome, FileId, OpenMode, Operation};
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_state_machine::state::backend::{
    ConfState, EtcdDbImportError, EtcdDbImportProgress, EtcdDbImportSummary, EtcdDbImporter,
};
use ringd_storage::limits::pages::OPERATIONS;
use ringd_storage::pages;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Bytes truncated per step when a received snapshot is removed. Each step may block other writes: 130 ms for 64 MiB on
/// a slow disk.
const SNAPSHOT_REMOVE_BYTES: u64 = 32 << 20;
/// A snapshot file is removed by truncating it in steps. Each is followed by a pause this many times as long as it
/// took, to let other writes proceed.
const SNAPSHOT_REMOVE_PAUSES: u32 = 2;

/// Why a snapshot in etcd's format was not received.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotReceiveError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Import(#[from] EtcdDbImportError),
    #[error("snapshot metadata has index {announced}, but its database is only applied to index {applied}")]
    BehindMetadata { announced: u64, applied: u64 },
}

/// Writes one incoming snapshot to disk.
pub struct SnapshotReceiver {
    directory: PathBuf,
    message: Message,
    file: FileId,
    /// Write buffer; the first `filled` bytes are in use.
    pending: AlignedBuffer,
    filled: usize,
    written: u64,
}

impl SnapshotReceiver {
    /// Creates the file for the snapshot data that follows `message`, in `directory`, next to the member's database.
    pub fn begin<D: Disk>(
        disk: &mut D,
        directory: &Path,
        message: Message,
    ) -> Result<SnapshotReceiver, SnapshotReceiveError> {
        let opened = remove(disk, directory, PARTIAL_FILE)
            .and_then(|()| remove(disk, directory, SNAPSHOT_FILE))
            .and_then(|()| disk.open(&directory.join(SNAPSHOT_FILE), OpenMode::CreateNew));
        let (file, _) = opened?;
        Ok(SnapshotReceiver {
            directory: directory.to_path_buf(),
            message,
            file,
            pending: AlignedBuffer::zeroed(SNAPSHOT_WRITE_BYTES),
            filled: 0,
            written: 0,
        })
    }

    /// Appends the next bytes of the snapshot to its file. After an error, the caller must call `abandon`.
    pub fn append<D: Disk>(&mut self, disk: &mut D, mut bytes: &[u8]) -> Result<(), SnapshotReceiveError> {
        while !bytes.is_empty() {
            let length = bytes.len().min(self.pending.len() - self.filled);
            self.pending[self.filled..self.filled + length].copy_from_slice(&bytes[..length]);
            (self.filled, bytes) = (self.filled + length, &bytes[length..]);
            if self.filled == self.pending.len() {
                self.write(disk)?;
            }
        }
        Ok(())
    }

    fn write<D: Disk>(&mut self, disk: &mut D) -> Result<(), DiskError> {
        let pending = std::mem::replace(&mut self.pending, AlignedBuffer::zeroed(0));
        let written = disk.call(Operation::Write {
            file: self.file,
            offset: self.written,
            buffer: pending.with_length(self.filled),
            durable: false,
        })?;
        self.written += self.filled as u64;
        self.filled = 0;
        match written {
            DiskOpOutcome::Written { buffer } => self.pending = buffer.with_length(SNAPSHOT_WRITE_BYTES),
            other => unreachable!("write completed with {other:?}"),
        }
        Ok(())
    }

    /// Imports the complete snapshot into a durable page file, named [`RECEIVED_FILE`]. Also returns the snapshot's
    /// size in bytes.
    pub fn finish<D: Disk>(
        mut self,
        disk: &mut D,
        compression: pages::CompressionOptions,
    ) -> Result<(ReceivedSnapshot, u64), SnapshotReceiveError> {
        if let Err(error) = self.close(disk) {
            self.abandon(disk);
            return Err(error.into());
        }
        let imported = import_database(disk, &self.directory, self.message.get_snapshot(), compression);
        log_leftover(remove(disk, &self.directory, SNAPSHOT_FILE));
        let fields = imported?.fields;
        let position = EntryIndexAndTerm {
            index: fields.applied_index,
            term: fields.term,
        };
        let announced = self.message.get_snapshot().get_metadata().index;
        if position.index < announced {
            discard(disk, &self.directory);
            let applied = position.index;
            return Err(SnapshotReceiveError::BehindMetadata { announced, applied });
        }
        let received = ReceivedSnapshot {
            message: Box::new(self.message),
            position,
        };
        Ok((received, self.written))
    }

    /// Flushes the buffer, truncates the file to its exact length, and closes it.
    fn close<D: Disk>(&mut self, disk: &mut D) -> Result<(), DiskError> {
        let length = self.written + self.filled as u64;
        if self.filled > 0 {
            self.write(disk)?;
        }
        self.written = length;
        let file = self.file;
        disk.call(Operation::Truncate { file, length })?;
        disk.call(Operation::Close { file }).map(|_| ())
    }

    /// Aborts receiving the snapshot and deletes the partial file.
    pub fn abandon<D: Disk>(self, disk: &mut D) {
        // An error is ignored: the file is deleted anyway, and a failed `close` may have closed it already.
        let _ = disk.call(Operation::Close { file: self.file });
        log_leftover(remove(disk, &self.directory, SNAPSHOT_FILE));
    }
}

/// Converts the received database from etcd's format to ringd's.
fn import_database<D: Disk>(
    disk: &mut D,
    directory: &Path,
    snapshot: &Snapshot,
    compression: pages::CompressionOptions,
) -> Result<EtcdDbImportSummary, SnapshotReceiveError> {
    let options = pages::Options {
        compression,
        ..pages::Options::new(0..OPERATIONS as u64, SKIP_SECRETS)
    };
    let database = directory.join(SNAPSHOT_FILE);
    let pages = directory.join(RECEIVED_FILE);
    let mut import = EtcdDbImporter::new(disk, &database, &pages, options)?;
    let metadata = snapshot.get_metadata();
    let conf_state = ConfState {
        voters: metadata.get_conf_state().voters.clone(),
        learners: metadata.get_conf_state().learners.clone(),
        ..Default::default()
    };
    let prepared = import.use_snapshot_membership(disk, metadata.index, conf_state, &snapshot.data);
    let mut progress = prepared.map(|()| EtcdDbImportProgress::More(0));
    loop {
        match progress {
            Ok(EtcdDbImportProgress::More(_)) => progress = import.step(disk),
            Ok(EtcdDbImportProgress::Done(imported)) => return Ok(imported),
            Err(error) => {
                log_leftover(import.abandon(disk));
                return Err(error.into());
            }
        }
    }
}

/// Durably renames [`RECEIVED_FILE`] to [`INSTALLING_FILE`].
pub fn stage<D: Disk>(disk: &mut D, directory: &Path) -> SnapshotStagingResult {
    let from = directory.join(RECEIVED_FILE);
    let to = directory.join(INSTALLING_FILE);
    if let Err(error) = disk.call(Operation::Rename { from, to }) {
        return SnapshotStagingResult::Failed(error.to_string());
    }
    let path = directory.to_path_buf();
    match disk.call(Operation::SyncDirectory { path }) {
        Ok(_) => SnapshotStagingResult::Staged,
        // The rename is visible, but may not survive a power failure.
        Err(error) => SnapshotStagingResult::Uncertain(error.to_string()),
    }
}

/// Deletes [`RECEIVED_FILE`].
pub fn discard<D: Disk>(disk: &mut D, directory: &Path) {
    log_leftover(remove(disk, directory, RECEIVED_FILE));
}

/// Logs a failure to delete a snapshot's temporary file. That file does no harm, but may take much disk space until the
/// next transfer or startup deletes it.
fn log_leftover(removed: Result<(), DiskError>) {
    if let Err(error) = removed {
        tracing::warn!(%error, "failed to delete a snapshot's temporary file; leaving it in place");
    }
}

/// Deletes a file if it exists, after truncating it in steps with pauses. Freeing gigabytes at once can block all other
/// writes to the file system for a second, including those of other members on the same disk.
fn remove<D: Disk>(disk: &mut D, directory: &Path, name: &str) -> Result<(), DiskError> {
    let path = directory.join(name);
    let (file, length) = match disk.open(&path, OpenMode::Existing) {
        Err(error) if error.is_not_found() => return Ok(()),
        opened => opened?,
    };
    for steps in (0..length.div_ceil(SNAPSHOT_REMOVE_BYTES)).rev() {
        let length = steps * SNAPSHOT_REMOVE_BYTES;
        let started = Instant::now();
        // If truncating fails, the unlink frees the space.
        let _ = disk.call(Operation::Truncate { file, length });
        if steps > 0 {
            std::thread::sleep((SNAPSHOT_REMOVE_PAUSES * started.elapsed()).min(SNAPSHOT_REMOVE_PAUSE_MAX));
        }
    }
    disk.call(Operation::Close { file })?;
    disk.call(Operation::Remove { path }).map(|_| ())
}
