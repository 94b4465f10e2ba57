//! Errors of etcd data imports and exports.

use ringd_disk::disk::DiskError;
use ringd_disk::space::NoSpace;
use ringd_log_core::boot::BootError;
use ringd_state_machine::state::backend::EtcdDbImportError;
use ringd_state_machine::state::version::MinorVersion;
use ringd_storage::bbolt::ReadError;
use std::io;
use std::path::{Path, PathBuf};

/// Why an import or export failed.
#[derive(Debug, thiserror::Error)]
pub enum ConversionError {
    /// A file system operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// etcd's database file is corrupt or is not a bbolt database.
    #[error(transparent)]
    Database(#[from] ReadError),
    /// etcd's database has invalid contents, or the page file could not be written.
    #[error(transparent)]
    Import(#[from] EtcdDbImportError),
    /// ringd's files are corrupt or do not belong together.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// A file is corrupt, unsupported or inconsistent with the others.
    #[error("{}: {problem}", path.display())]
    Invalid { path: PathBuf, problem: String },
    #[error("{} is locked by another process; stop etcd first", path.display())]
    Locked { path: PathBuf },
    #[error("{} is locked by another process; check that --wal-dir is this member's, and stop etcd", path.display())]
    WalLocked { path: PathBuf },
    #[error("the files in {} changed during the import, which was abandoned; stop etcd first", directory.display())]
    Changed { directory: PathBuf },
    #[error("{0}; free some space or enlarge the volume")]
    NoSpace(#[from] NoSpace),
    #[error(
        "{}: the cluster version is {}, so etcd {} would refuse this member; lower the cluster version first, one \
         minor version at a time, with `etcdctl downgrade enable`",
        path.display(), cluster.short(), target.short()
    )]
    VersionTooNew {
        path: PathBuf,
        cluster: MinorVersion,
        target: MinorVersion,
    },
    /// The progress callback stopped the import or export.
    #[error("the etcd data import or export was interrupted; the directory is unchanged")]
    Interrupted,
}

/// The remedy for a member whose role etcd records in two contradictory ways.
const REPLACE_REMEDY: &str =
    "start etcd, remove that member (`etcdctl member remove`), and add it again if it is needed";

/// Why the membership of an etcd directory cannot be determined. The messages follow a path, which "it" refers to.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum MembershipError {
    #[error("entry {index} is an invalid membership change: {problem}")]
    InvalidChange { index: u64, problem: String },
    #[error("too many of its membership changes may have been rejected")]
    TooManyOutcomes,
    #[error("its last snapshot has a joint consensus configuration, which is not supported")]
    JointConsensus,
    #[error("it shares no member with the database, so it belongs to another cluster")]
    OtherCluster,
    #[error(
        "the database does not show which of its membership changes etcd rejected; run etcd once with \
         --snapshot-count=1, write a few keys, and stop it with SIGTERM"
    )]
    Ambiguous,
    #[error("it has the member {0:x}, which the database lacks")]
    NotInDatabase(u64),
    #[error("the database has the member {0:x}, which is not in raft's configuration; {fix}", fix = REPLACE_REMEDY)]
    NotInRaft(u64),
    /// An old etcd has updated the peer URLs of a learner.
    #[error(
        "member {0:x} is a learner, but etcd lists it as a voter after `member update`; {fix}",
        fix = REPLACE_REMEDY
    )]
    UpdatedLearner(u64),
    #[error("it has no voting member")]
    NoVoter,
}

pub(super) fn invalid(path: &Path, problem: impl ToString) -> ConversionError {
    ConversionError::Invalid {
        path: path.to_path_buf(),
        problem: problem.to_string(),
    }
}

/// Adds the operation and its path to an OS error.
pub(super) fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ConversionError {
    move |source| {
        ConversionError::Disk(DiskError {
            operation,
            path: path.to_path_buf(),
            source,
        })
    }
}
