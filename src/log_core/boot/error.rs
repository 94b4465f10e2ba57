//! The errors of a startup.

use crate::consensus::replica::ReplicaError;
use crate::fatal::FatalError;
use crate::lineage::LineageFileError;
use crate::repair::phases::DISK_FAILING;
use ringd_disk::disk::DiskError;
use ringd_state_machine::state::RestoreError;
use ringd_state_machine::state_table::MemberState;
use ringd_storage::pages::FatalStoreError;
use ringd_storage::remedy::REMEDY;
use std::path::PathBuf;

/// Why startup failed.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// A directory or file can't be used.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The lineage file can't be read.
    #[error(transparent)]
    Lineage(#[from] LineageFileError),
    /// The directory holds etcd's data.
    #[error(
        "{path} is etcd's own data, and ringd did not import it: start without --import-etcd-data=false, run `ringctl \
         import`, or choose another --data-dir"
    )]
    EtcdData {
        /// The etcd file that was found.
        path: PathBuf,
    },
    /// There is a WAL but no page file.
    #[error(
        "{wal} holds a WAL but {pages} is missing: it is etcd's directory, or ringd's database was lost; \
         ringd leaves it untouched: choose another --data-dir or --wal-dir; if only etcd's database is missing and \
         its WAL is complete, let ringd import it; if ringd's database was lost, {}",
        REMEDY
    )]
    LogWithoutPages {
        /// The WAL directory.
        wal: PathBuf,
        /// The page file.
        pages: PathBuf,
    },
    /// The data directory has no member's files, but WAL segments at its top.
    #[error(
        "{} holds a WAL, and is no data directory; check that --data-dir and --wal-dir are not exchanged",
        .0.display()
    )]
    WalAsDataDirectory(PathBuf),
    /// The WAL, or its last segments, are missing.
    #[error(
        "{problem}; refusing to start without acknowledged writes. Check --wal-dir and that its volume is mounted. If \
         the WAL is lost: for a member of a cluster, remove it (`etcdctl member remove`), add it again (`etcdctl \
         member add`) and start it with an empty directory; for a single member, restore a backup, or recover the \
         last checkpoint with `ringctl snapshot restore {pages} --without-wal --data-dir NEW-DIR`; `ringctl salvage \
         DATA-DIR NEW-BACKUP` also keeps what is left of the WAL"
    )]
    WalLost {
        /// A description of the missing data.
        problem: String,
        /// The page file.
        pages: PathBuf,
    },
    /// The page store failed.
    #[error(transparent)]
    Pages(#[from] FatalStoreError),
    /// A page needed for startup is unreadable or invalid.
    #[error("{path}: {reason}; {}", REMEDY)]
    Page {
        /// The page file.
        path: PathBuf,
        /// Which page failed, and why.
        reason: String,
    },
    /// `--force-new-cluster` would make a log that lacks acknowledged entries the only one.
    #[error("--force-new-cluster: {0}")]
    ForcedDuringRepair(MemberState),
    /// A recovery would reuse revisions.
    #[error("failed to raise the recovered revision; check the free disk space, or start with --keep-revisions")]
    NotBumped,
    /// A file is corrupt, and the member has had too many repairs.
    #[error("{0}; {advice}", advice = DISK_FAILING)]
    DiskFailing(String),
    /// The page store's contents are not a valid state.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The WAL or raft failed.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// Replaying the WAL failed.
    #[error(transparent)]
    Fatal(#[from] FatalError),
}
