//! The disk side of receiving a native snapshot: verifies the page stream and writes it, once, as a page file.
//!
//! These functions block, so they run on background threads with their own `Disk`. [`PARTIAL_FILE`] is never synced and
//! never trusted: whoever opens it again verifies it like a stream, and resumes after the valid part. It becomes
//! [`RECEIVED_FILE`] when it is complete, and is then installed like any other snapshot (safety rules 9 and 37).

use super::{discard, log_leftover, remove};
use crate::boot::directory::{PARTIAL_FILE, RECEIVED_FILE};
use crate::consensus::position::EntryIndexAndTerm;
use crate::limits::snapshots::SNAPSHOT_WRITE_BYTES;
use bytes::Bytes;
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome, FileId, OpenMode, Operation};
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_storage::limits::pages::{MEMBERSHIP_MAX_BYTES, PAGE_BYTES};
use ringd_storage::pages::{
    self, CompressionOptions, FORMAT_PLAIN, FatalStoreError, InvalidPageStream, PageStore, PageStreamPosition,
    PageStreamVerifier, VerifiedPageStream,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// By how much a snapshot's dictionaries may exceed the receiver's share of the memory budget, in percent. A source
/// with the same budget fills that share.
const DICTIONARIES_EXCESS_PERCENT: u64 = 25;

/// Describes the page stream in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageStreamHead {
    /// The last entry that the snapshot contains.
    pub index: u64,
    /// The source's size in use, which the whole stream and the new file do not exceed.
    pub bytes: u64,
    /// The format of the page file.
    pub format: u32,
    /// The memory that the dictionaries take.
    pub dictionary_bytes: u64,
    /// Where the response starts: at the requested position, or at the beginning.
    pub from: PageStreamPosition,
}

/// Why a native snapshot was not received.
#[derive(Debug, thiserror::Error)]
pub enum NativeReceiveError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Page(#[from] InvalidPageStream),
    #[error("the snapshot is invalid: {0}")]
    Invalid(String),
    #[error("the snapshot ends at entry {index}, but entry {index_min} is needed")]
    TooOld { index: u64, index_min: u64 },
    #[error("the snapshot has compressed values, and --value-compression is off")]
    Compressed,
    #[error("the snapshot's dictionaries take {bytes} bytes, and --memory-budget leaves {share} for them")]
    Dictionaries { bytes: u64, share: u64 },
}

fn invalid<T>(reason: &str) -> Result<T, NativeReceiveError> {
    Err(NativeReceiveError::Invalid(reason.to_string()))
}

/// A member's requirements for a snapshot.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotRequirements {
    /// The snapshot must list this member.
    pub member_id: u64,
    /// The snapshot must contain this entry: the leader retains only the entries after it (safety rule 38).
    pub index_min: u64,
    pub compression: CompressionOptions,
}

impl SnapshotRequirements {
    /// Checks a source's description of its snapshot, before anything is written.
    pub fn check(&self, head: &PageStreamHead) -> Result<(), NativeReceiveError> {
        let index = head.index;
        let index_min = self.index_min;
        let bytes = head.dictionary_bytes;
        let share = self.compression.dictionary_bytes as u64;
        if index < index_min {
            Err(NativeReceiveError::TooOld { index, index_min })
        } else if head.format != FORMAT_PLAIN && !self.compression.is_enabled {
            Err(NativeReceiveError::Compressed)
        } else if bytes.saturating_sub(share) > share / 100 * DICTIONARIES_EXCESS_PERCENT {
            Err(NativeReceiveError::Dictionaries { bytes, share })
        } else {
            Ok(())
        }
    }
}

/// The replicated part of a meta page's membership. The rest, such as the owner of the file, is the source's own.
#[derive(Serialize, Deserialize)]
struct ReplicatedMembership {
    voters: Vec<u64>,
    #[serde(default)]
    learners: Vec<u64>,
}

/// Writes one incoming native snapshot, across any number of connections.
pub struct NativeReceiver {
    directory: PathBuf,
    file: FileId,
    verifier: PageStreamVerifier,
    /// The description of the stream that is being appended.
    head: Option<PageStreamHead>,
    /// Bytes that are not verified and written yet: the first `filled`.
    pending: AlignedBuffer,
    filled: usize,
}

impl NativeReceiver {
    /// Opens the partial snapshot in `directory` and verifies it, or creates an empty one.
    pub fn open<D: Disk>(disk: &mut D, directory: &Path) -> Result<NativeReceiver, DiskError> {
        let path = directory.join(PARTIAL_FILE);
        let (file, length) = match disk.open(&path, OpenMode::Existing) {
            Err(error) if error.is_not_found() => disk.open(&path, OpenMode::CreateNew)?,
            opened => opened?,
        };
        let mut verifier = PageStreamVerifier::default();
        // An unreadable or invalid page only ends the part that is kept.
        while verifier.file_offset() < length
            && let Ok((bytes, read)) = disk.read(file, verifier.file_offset(), SNAPSHOT_WRITE_BYTES)
            && let (pages @ [_, ..], _) = bytes[..read].as_chunks()
            && pages.iter().all(|page| verifier.push(page).is_ok())
        {}
        verifier.rewind();
        Ok(NativeReceiver {
            directory: directory.to_path_buf(),
            file,
            verifier,
            head: None,
            pending: AlignedBuffer::zeroed(SNAPSHOT_WRITE_BYTES),
            filled: 0,
        })
    }

    /// The position from which to request the stream.
    pub fn position(&self) -> PageStreamPosition {
        self.verifier.position()
    }

    /// Prepares for the stream that `head` describes, and reserves its disk space.
    pub fn begin<D: Disk>(&mut self, disk: &mut D, head: PageStreamHead) -> Result<(), NativeReceiveError> {
        self.verifier.rewind();
        (self.head, self.filled) = (Some(head), 0);
        if head.from != self.position() {
            if head.from != PageStreamPosition::default() {
                return invalid("it starts at a position that was not requested");
            }
            self.verifier = PageStreamVerifier::default();
        }
        // Pages of another stream must not be mistaken for this one's after a crash, nor keep their space.
        let file = self.file;
        let offset = self.verifier.file_offset();
        disk.call(Operation::Truncate { file, length: offset })?;
        let length = head.bytes.saturating_sub(offset);
        match (length > 0).then(|| disk.call(Operation::Allocate { file, offset, length })) {
            Some(Err(error)) if error.is_no_space() => Err(error.into()),
            // A file system that cannot preallocate still takes the writes.
            _ => Ok(()),
        }
    }

    /// Appends the next bytes of the stream.
    pub fn append<D: Disk>(&mut self, disk: &mut D, mut bytes: &[u8]) -> Result<(), NativeReceiveError> {
        while !bytes.is_empty() {
            let length = bytes.len().min(self.pending.len() - self.filled);
            self.pending[self.filled..self.filled + length].copy_from_slice(&bytes[..length]);
            (self.filled, bytes) = (self.filled + length, &bytes[length..]);
            if self.filled == self.pending.len() {
                self.flush(disk)?;
            }
        }
        Ok(())
    }

    /// Verifies and writes the pending pages; call it after the last bytes of a connection. Returns whether the stream
    /// is complete. After an error the stream must restart, since any earlier page may be the one at fault.
    pub fn flush<D: Disk>(&mut self, disk: &mut D) -> Result<bool, NativeReceiveError> {
        let written = self.write_pending(disk);
        if written.is_err() {
            self.verifier = PageStreamVerifier::default();
            self.pending = AlignedBuffer::zeroed(SNAPSHOT_WRITE_BYTES);
        }
        written.map(|()| self.verifier.has_ended())
    }

    fn write_pending<D: Disk>(&mut self, disk: &mut D) -> Result<(), NativeReceiveError> {
        let offset = self.verifier.file_offset();
        let filled = std::mem::take(&mut self.filled);
        let (pages, _) = self.pending[..filled].as_chunks::<PAGE_BYTES>();
        pages.iter().try_for_each(|page| self.verifier.push(page))?;
        let end = self.verifier.file_offset();
        if self.head.is_none_or(|head| end > head.bytes) {
            return invalid("it is longer than announced");
        }
        if end > offset {
            let pending = std::mem::replace(&mut self.pending, AlignedBuffer::zeroed(0));
            let written = write(disk, self.file, offset, pending.with_length((end - offset) as usize));
            self.pending = written?.with_length(SNAPSHOT_WRITE_BYTES);
        }
        Ok(())
    }

    /// Makes the complete stream a durable page file named [`RECEIVED_FILE`]. After an error no file is left.
    pub fn finish<D: Disk>(
        self,
        disk: &mut D,
        requirements: &SnapshotRequirements,
    ) -> Result<EntryIndexAndTerm, NativeReceiveError> {
        let directory = self.directory.clone();
        let file = self.file;
        let sealed = self.seal(disk, requirements);
        let closed = disk.call(Operation::Close { file });
        let finished = sealed.and_then(|stream| {
            closed?;
            // Rename before the first sync: after a failed one the file may show pages that the disk lacks.
            let from = directory.join(PARTIAL_FILE);
            let to = directory.join(RECEIVED_FILE);
            disk.call(Operation::Rename { from, to })?;
            open_received(disk, &directory, &stream)
        });
        if finished.is_err() {
            discard_partial(disk, &directory);
            discard(disk, &directory);
        }
        finished
    }

    /// Checks the stream's meta page, and writes those of the new file.
    fn seal<D: Disk>(
        self,
        disk: &mut D,
        requirements: &SnapshotRequirements,
    ) -> Result<VerifiedPageStream, NativeReceiveError> {
        let (Some(head), Some(stream)) = (self.head, self.verifier.finish()) else {
            return invalid("it is truncated");
        };
        requirements.check(&head)?;
        let fields = stream.fields();
        let has_term = (1..=crate::limits::POSITION_MAX).contains(&fields.term);
        if fields.applied_index != head.index || stream.format() != head.format || !has_term {
            return invalid("its meta page is not the announced one");
        }
        let membership = replicated_membership(&fields.membership, requirements.member_id)?;
        let file = self.file;
        let length = stream.file_bytes();
        write(disk, file, 0, stream.meta_pages(membership))?;
        disk.call(Operation::Truncate { file, length })?;
        Ok(stream)
    }

    /// Closes the file, and keeps it for a later transfer.
    pub fn close<D: Disk>(self, disk: &mut D) {
        // An error is ignored: the next transfer verifies the file.
        let _ = disk.call(Operation::Close { file: self.file });
    }
}

/// Deletes [`PARTIAL_FILE`].
pub fn discard_partial<D: Disk>(disk: &mut D, directory: &Path) {
    log_leftover(remove(disk, directory, PARTIAL_FILE));
}

fn write<D: Disk>(disk: &mut D, file: FileId, offset: u64, buffer: AlignedBuffer) -> Result<AlignedBuffer, DiskError> {
    let operation = Operation::Write {
        file,
        offset,
        buffer,
        durable: false,
    };
    match disk.call(operation)? {
        DiskOpOutcome::Written { buffer } => Ok(buffer),
        other => unreachable!("write completed with {other:?}"),
    }
}

/// The source's membership without the fields that describe only the source. Refuses one that raft could
/// not restore.
fn replicated_membership(stored: &[u8], member_id: u64) -> Result<Bytes, NativeReceiveError> {
    let Ok(membership) = serde_json::from_slice::<ReplicatedMembership>(stored) else {
        return invalid("its membership is malformed");
    };
    let ReplicatedMembership { voters, learners } = &membership;
    let ids: BTreeSet<u64> = voters.iter().chain(learners).copied().collect();
    let encoded = serde_json::to_vec(&membership).expect("numbers in lists are JSON");
    let is_valid = !voters.is_empty() && !ids.contains(&0) && ids.len() == voters.len() + learners.len();
    if !is_valid || encoded.len() > MEMBERSHIP_MAX_BYTES {
        return invalid("its membership has no voters, ID 0, a duplicate or too many members");
    }
    if !ids.contains(&member_id) {
        return invalid("its membership lacks this member");
    }
    Ok(encoded.into())
}

/// Opens the new file as startup will, which also syncs it and its directory.
fn open_received<D: Disk>(
    disk: &mut D,
    directory: &Path,
    stream: &VerifiedPageStream,
) -> Result<EntryIndexAndTerm, NativeReceiveError> {
    let options = pages::Options {
        compression: CompressionOptions::enabled(false),
        ..pages::Options::new(0..1, SKIP_SECRETS)
    };
    let store = PageStore::open(disk, &directory.join(RECEIVED_FILE), options).map_err(|error| match error {
        FatalStoreError::Disk { source, .. } => NativeReceiveError::Disk(source),
        other => NativeReceiveError::Invalid(other.to_string()),
    })?;
    disk.call(Operation::Close { file: store.file() })?;
    if !stream.matches_dictionaries(&store) {
        return invalid("its dictionaries are not those that its records use");
    }
    Ok(EntryIndexAndTerm {
        index: stream.fields().applied_index,
        term: stream.fields().term,
    })
}

#[cfg(test)]
mod tests;
