//! Errors of the store as a whole.

use super::meta::MetaPageDefect;
use super::page::{Corrupt, TreeId};
use crate::limits::pages::{KEY_MAX_BYTES, MEMBERSHIP_MAX_BYTES};
use crate::remedy::REMEDY;
use ringd_disk::disk::DiskError;
use std::path::PathBuf;

/// A fatal error: the store cannot be opened or used any more. The operation must not be retried on the same store.
#[derive(Debug, thiserror::Error)]
pub enum FatalStoreError {
    /// A disk operation failed during startup, or its failure leaves the state of the file unknown.
    #[error("page file: disk error while {doing}: {source}")]
    Disk {
        /// The operation that failed.
        doing: &'static str,
        /// The error that the disk operation returned.
        source: DiskError,
    },
    /// Neither meta page can be trusted.
    #[error("page file {path}: meta page {page} at byte offset {offset}: {reason}; {}", REMEDY)]
    Meta {
        /// The path of the page file.
        path: PathBuf,
        /// The number of the meta page: 0 or 1.
        page: usize,
        /// Byte offset of the corrupt sector.
        offset: u64,
        /// What is wrong with the meta page.
        reason: MetaPageDefect,
    },
    /// A page needed at startup is corrupt.
    #[error("page file {path}: {source}; {}", REMEDY)]
    Corrupt {
        /// The path of the page file.
        path: PathBuf,
        /// Which page is corrupt, and how.
        source: Corrupt,
    },
    /// The file ends before its last used page.
    #[error(
        "page file {path} is truncated: it has {length} bytes, but its newest commit needs at least {needed}; {}",
        REMEDY
    )]
    Truncated {
        /// The path of the page file.
        path: PathBuf,
        /// The file's length in bytes.
        length: u64,
        /// The file length that the newest commit needs, in bytes.
        needed: u64,
    },
    /// Another program's file was copied over the open page file, as `kubeadm upgrade` does when it rolls back.
    #[error("page file {0} was overwritten with another database while it was in use; leaving that one unchanged")]
    Overwritten(PathBuf),
    /// The store was used after a failure.
    #[error("the page file is unusable after an earlier fatal error")]
    Dead,
}

impl FatalStoreError {
    /// Whether the file differs from what was written, as opposed to a failed operation or a later format.
    pub fn is_corruption(&self) -> bool {
        match self {
            FatalStoreError::Meta { reason, .. } => !matches!(reason, MetaPageDefect::OtherFormat(_)),
            FatalStoreError::Corrupt { .. } | FatalStoreError::Truncated { .. } => true,
            FatalStoreError::Disk { .. } | FatalStoreError::Overwritten(_) | FatalStoreError::Dead => false,
        }
    }
}

/// Why a checkpoint was aborted. The store is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointAbortReason {
    /// The disk is full.
    #[error("not enough space for a database checkpoint: {0}")]
    DiskFull(DiskError),
    /// The file would grow beyond its limit, or would use the disk space that is reserved for urgent checkpoints.
    #[error("not enough space for a database checkpoint: the page file has reached its limit of {limit_bytes} bytes")]
    Limit {
        /// The file size limit in bytes.
        limit_bytes: u64,
    },
    /// A page that the checkpoint needs is corrupt.
    #[error("database checkpoint found a corrupt page: {0}")]
    Corrupt(Corrupt),
    /// Reading a page that the checkpoint needs failed.
    #[error("database checkpoint failed to read a page: {0}")]
    Read(DiskError),
}

/// Why a defragmentation ended early. The store is intact, but the file may still have deleted data and free pages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DefragmentationError {
    /// Even the smallest step found no space.
    #[error("{0}; free some disk space and try again")]
    NoSpace(String),
    /// A reader has held an old commit for too long.
    #[error("a backup, a snapshot or another long read still uses old pages; try again when it has finished")]
    Readers,
    /// A page is corrupt, or could not be read or erased.
    #[error("{0}")]
    Io(String),
}

/// Why a checkpoint's input is rejected: the file format cannot represent it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointInputError {
    /// A key of a metadata tree (leases, users, ...) is too long.
    #[error("key of {length} bytes in the database's {tree:?} B+tree exceeds the limit of {KEY_MAX_BYTES}")]
    Key {
        /// The tree that the key belongs to.
        tree: TreeId,
        /// The key's length.
        length: usize,
    },
    /// The input has direct updates for the records tree or the dictionary tree, which only the store may change.
    #[error("a database checkpoint tried to write directly to the B+tree of key-values or of compression dictionaries")]
    Records,
    /// The encoded cluster membership is too long for the meta page.
    #[error("encoded cluster membership of {length} bytes exceeds the limit of {MEMBERSHIP_MAX_BYTES}")]
    Membership {
        /// The length of the membership bytes.
        length: usize,
    },
    /// The records to delete are not in ascending order.
    #[error("a database checkpoint's key-value deletions are not in ascending revision order")]
    Order,
}
