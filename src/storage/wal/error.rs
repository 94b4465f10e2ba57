//! WAL errors.

use super::defect::FrameDefect;
use crate::remedy::WAL_REMEDY;
use ringd_disk::disk::DiskError;
use std::fmt;
use std::path::PathBuf;

/// Why the WAL can't be created, read or written. None of these can be fixed by a retry.
#[derive(Debug)]
pub enum Error {
    /// A disk operation failed. While serving this is fatal, since it is no longer known what is durable.
    Disk(DiskError),
    /// Acknowledged bytes are corrupt or missing.
    Corrupt {
        /// The path of the corrupt segment.
        path: PathBuf,
        /// The byte offset in the segment.
        offset: u64,
        /// A description of the problem.
        reason: String,
    },
    /// A running member found corrupt bytes while scrubbing or reading entries back for a follower. It keeps running.
    ReadBackCorrupt {
        /// The path of the corrupt segment.
        path: PathBuf,
        /// The byte offset in the segment.
        offset: u64,
        /// A description of the problem.
        reason: String,
    },
    /// A later release has written the segment.
    LaterVersion {
        /// The path of the segment.
        path: PathBuf,
    },
    /// The directory has no WAL.
    Missing {
        /// The WAL directory.
        directory: PathBuf,
    },
    /// The directory already has a WAL.
    Exists {
        /// The WAL directory.
        directory: PathBuf,
    },
    /// The WAL's oldest segment starts after the entries that must be replayed.
    Trimmed {
        /// The WAL directory.
        directory: PathBuf,
        /// The last raft index that the caller has applied.
        after: u64,
        /// The first index of the oldest segment.
        first_index: u64,
    },
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Disk(error) => write!(formatter, "WAL: {error}"),
            Error::Corrupt { path, offset, reason } => write!(
                formatter,
                "WAL segment {} is corrupt at offset {offset}: {reason}; refusing to start without acknowledged \
                 writes: {WAL_REMEDY}",
                path.display()
            ),
            Error::ReadBackCorrupt { path, offset, reason } => write!(
                formatter,
                "WAL segment {} is corrupt at offset {offset}: {reason}; check the disk",
                path.display()
            ),
            Error::LaterVersion { path } => write!(
                formatter,
                "cannot read WAL segment {}: {}; start the release that wrote it",
                path.display(),
                FrameDefect::LaterVersion
            ),
            Error::Missing { directory } => write!(formatter, "no WAL segment in {}", directory.display()),
            Error::Exists { directory } => write!(formatter, "a WAL already exists in {}", directory.display()),
            Error::Trimmed {
                directory,
                after,
                first_index,
            } => write!(
                formatter,
                "WAL entries after {after} are needed, but {} begins at {first_index}; a segment is missing: \
                 {WAL_REMEDY}",
                directory.display()
            ),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::Disk(error) => Some(error),
            _ => None,
        }
    }
}

impl From<DiskError> for Error {
    fn from(error: DiskError) -> Error {
        Error::Disk(error)
    }
}
