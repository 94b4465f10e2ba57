//! Tracks the newest WAL segment outside the WAL, so that startup notices when the end of the WAL is gone.
//!
//! A WAL without its last segments is a valid, shorter WAL, and a missing directory looks like a new member's. So an
//! empty file beside the page file is named after the newest segment. The name changes by an atomic rename, after the
//! segment's own name is durable and before its first batch is written. Hence after any crash the tracked segment
//! exists, and no acknowledged record lies in a later one.
//!
//! The name is only a lower bound: a release without the tracker, or a full disk, leaves it behind or absent, and the
//! writer catches up later.
//!
//! The file is `member/snap/last-wal-%016x-%016x-%08x`. The fields are the segment's number, its index, and a
//! fingerprint of the key in its format record.
//!
//! Startup checks the tracker before it modifies anything. It rejects a WAL that has no segments, that ends before the
//! tracked segment, or whose tracked segment has an incomplete header or a different key. A member of a cluster can
//! repair all but a missing or foreign WAL.

use super::Error;
use super::frame::BatchMarkerSecret;
use super::name_file::NameFile;
use super::record::{Metadata, RecordKind};
use super::segment::{ActiveSegment, SegmentName, SegmentScanResult, scan};
use super::term_file::{StoredTerm, TermFileWriter};
use ringd_disk::buffer::ALIGNMENT;
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome, OpenMode, Operation};
use std::convert::Infallible;
use std::path::{Path, PathBuf};

const PREFIX: &str = "last-wal-";

/// Why the WAL found at startup is not the complete WAL that the member last wrote to.
#[derive(Debug, thiserror::Error)]
pub enum IncompleteWalError {
    /// A directory or segment can't be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The WAL directory is missing or has no segment.
    #[error("the WAL is missing: {} has no segment, but this member has written up to {segment}", directory.display())]
    NoWal { directory: PathBuf, segment: String },
    /// The last segments are missing.
    #[error(
        "the end of the WAL is missing: {} ends with {found}, but this member has written up to {segment}",
        directory.display()
    )]
    SegmentMissing {
        directory: PathBuf,
        found: String,
        segment: String,
    },
    /// The segment's header records are truncated or overwritten.
    #[error(
        "WAL segment {} is corrupt at offset {offset}: its head is incomplete (the file has {length} bytes)",
        path.display()
    )]
    HeadCorrupt { path: PathBuf, offset: u64, length: u64 },
    /// The segment has the expected sequence number, but belongs to another data directory's WAL.
    #[error(
        "WAL segment {} belongs to another data directory (member {:x} of cluster {:x})",
        path.display(), metadata.node_id, metadata.cluster_id
    )]
    Foreign { path: PathBuf, metadata: Metadata },
}

/// The parsed name of the empty file that records the newest WAL segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NewestSegmentMarkerName {
    segment: SegmentName,
    /// A hash of the segment's random key. Member and cluster IDs would not do: all members with default flags share
    /// them.
    fingerprint: u32,
}

impl NewestSegmentMarkerName {
    fn new(segment: SegmentName, key: BatchMarkerSecret) -> NewestSegmentMarkerName {
        // Not a CRC: batch markers are CRCs over the secret key, and this file name may appear in logs.
        let fingerprint = (key.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32;
        NewestSegmentMarkerName { segment, fingerprint }
    }

    fn file_name(self) -> String {
        let SegmentName { sequence, first_index } = self.segment;
        format!("{PREFIX}{sequence:016x}-{first_index:016x}-{:08x}", self.fingerprint)
    }

    fn parse(name: &str) -> Option<NewestSegmentMarkerName> {
        let (segment, fingerprint) = name.strip_prefix(PREFIX)?.rsplit_once('-')?;
        let tracked = NewestSegmentMarkerName {
            segment: SegmentName::parse(&format!("{segment}.wal"))?,
            fingerprint: u32::from_str_radix(fingerprint, 16).ok()?,
        };
        (tracked.file_name() == name).then_some(tracked)
    }

    /// A directory that was copied from a running member may have two such files.
    fn among(names: &[String]) -> Option<NewestSegmentMarkerName> {
        names
            .iter()
            .filter_map(|name| NewestSegmentMarkerName::parse(name))
            .max()
    }

    /// Checks that the WAL in `directory` reaches this segment.
    fn verify<D: Disk + ?Sized>(self, disk: &mut D, directory: &Path) -> Result<(), IncompleteWalError> {
        let names = list(disk, directory)?;
        let segments = || names.iter().filter_map(|name| SegmentName::parse(name));
        let directory = directory.to_path_buf();
        let segment = self.segment.file_name();
        let Some(last) = segments().max() else {
            return Err(IncompleteWalError::NoWal { directory, segment });
        };
        if last.sequence < self.segment.sequence {
            return Err(IncompleteWalError::SegmentMissing {
                directory,
                found: last.file_name(),
                segment,
            });
        }
        match segments().find(|name| name.sequence == self.segment.sequence) {
            Some(name) => self.verify_head(disk, name, directory.join(name.file_name())),
            // The segment that was recorded as the newest has been purged, by a ringd release that does not update that
            // record. Recovery reports any gap that matters.
            None => Ok(()),
        }
    }

    fn verify_head<D: Disk + ?Sized>(
        self,
        disk: &mut D,
        name: SegmentName,
        path: PathBuf,
    ) -> Result<(), IncompleteWalError> {
        let (head, metadata, length) = read_head(disk, name, &path)?;
        match head.key {
            Some(key) if NewestSegmentMarkerName::new(name, key) == self => Ok(()),
            Some(_) => Err(IncompleteWalError::Foreign {
                path,
                metadata: metadata.unwrap_or_default(),
            }),
            None => Err(IncompleteWalError::HeadCorrupt {
                path,
                offset: head.end,
                length,
            }),
        }
    }
}

/// Scans a segment's first block. Also returns the IDs in it, and the file's length.
fn read_head<D: Disk + ?Sized>(
    disk: &mut D,
    name: SegmentName,
    path: &Path,
) -> Result<(SegmentScanResult, Option<Metadata>, u64), DiskError> {
    let (file, length) = disk.open(path, OpenMode::ReadOnly)?;
    let read = disk.read(file, 0, ALIGNMENT);
    disk.call(Operation::Close { file })?;
    let (block, filled) = read?;
    let mut metadata = None;
    let Ok(head) = scan(&block[..filled], name.sequence, None, |_, kind, data| {
        if kind == RecordKind::Metadata {
            metadata = Metadata::decode(data).ok();
        }
        Ok::<_, Infallible>(())
    });
    Ok((head, metadata, length))
}

/// The member whose WAL is in `directory`, if its last segment or else its term file tells. Changes nothing.
pub fn owner<D: Disk + ?Sized>(disk: &mut D, directory: &Path) -> Option<Metadata> {
    let last = disk
        .list(directory)
        .ok()?
        .iter()
        .filter_map(|name| SegmentName::parse(name))
        .max()?;
    match read_head(disk, last, &directory.join(last.file_name())) {
        Ok((_, Some(metadata), _)) => Some(metadata),
        _ => Some(StoredTerm::read(disk, directory).ok()??.metadata),
    }
}

fn list<D: Disk + ?Sized>(disk: &mut D, directory: &Path) -> Result<Vec<String>, DiskError> {
    match disk.list(directory) {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        other => other,
    }
}

/// The file that records the newest WAL segment in its name, and the [term file](StoredTerm).
/// [`super::Writer::track`] keeps both up to date.
#[derive(Debug)]
pub struct NewestSegmentFile {
    file: NameFile,
    /// The segment that the file names once the latest update completes.
    tracked: Option<NewestSegmentMarkerName>,
    pub(super) term_file: TermFileWriter,
}

impl NewestSegmentFile {
    /// Finds the file in `directory` that names the newest WAL segment, if any, and checks the WAL against it. Changes
    /// nothing; the caller syncs `directory` before the writer continues.
    pub fn open<D: Disk + ?Sized>(
        disk: &mut D,
        directory: &Path,
        wal: &Path,
    ) -> Result<NewestSegmentFile, IncompleteWalError> {
        let names = list(disk, directory)?;
        let tracked = NewestSegmentMarkerName::among(&names);
        let term = StoredTerm::read(disk, wal)?;
        if let Some(tracked) = tracked {
            tracked.verify(disk, wal)?;
        }
        Ok(NewestSegmentFile {
            file: NameFile::new(directory, tracked.map(NewestSegmentMarkerName::file_name), false),
            tracked,
            term_file: TermFileWriter::new(wal, term),
        })
    }

    /// The number of the segment that a file among `names` tracks; 0 if none does.
    pub fn tracked_sequence(names: &[String]) -> u64 {
        NewestSegmentMarkerName::among(names).map_or(0, |tracked| tracked.segment.sequence)
    }

    /// Whether the file is among the `names` in `member/snap`.
    pub fn is_among(names: &[String]) -> bool {
        NewestSegmentMarkerName::among(names).is_some()
    }

    /// The next disk operation that records `active` as the newest WAL segment. It has to complete before a batch may
    /// be written to `active`, whose own name is already durable.
    pub(super) fn next_operation(&mut self, active: &ActiveSegment) -> Option<Operation> {
        let newest = active.key.map(|key| NewestSegmentMarkerName::new(active.name, key));
        if let Some(newest) = newest.filter(|_| newest != self.tracked && !self.file.is_updating()) {
            self.tracked = Some(newest);
            self.file.set(newest.file_name());
        }
        self.file.next_operation()
    }

    /// Handles the completion of the operation from `next_operation`.
    pub(super) fn completed(&mut self, result: Result<DiskOpOutcome, DiskError>) -> Result<(), Error> {
        if let Some(error) = self.file.completed(result)? {
            tracing::warn!(
                %error,
                "failed to save which WAL segment is the newest; startup would not detect the loss of that segment"
            );
        }
        Ok(())
    }
}
