//! The errors of backups, restores and reverts.

use std::fmt::Display;
use std::path::Path;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An invalid URL, key or setting.
    #[error("{0}")]
    Config(String),
    /// The backup target (a directory or S3 bucket) refused an operation or is unreachable.
    #[error("failed to {operation} {location}: {cause}")]
    Target {
        operation: &'static str,
        location: String,
        cause: String,
    },
    /// An object is locked, or the credentials do not allow deletions.
    #[error("the target refuses to delete {object}: {cause}")]
    Undeletable { object: String, cause: String },
    /// A backup object is missing, truncated, corrupt or unreadable.
    #[error("{object} is {problem}")]
    Damaged { object: String, problem: String },
    #[error("{object} has format version {version}, which this ringctl cannot read; use a newer ringctl")]
    NewerFormat { object: String, version: u32 },
    #[error("cannot decrypt {object}: {cause}")]
    Decryption { object: String, cause: String },
    /// The requested revision or time is not in the backup.
    #[error("{0}")]
    NotRestorable(String),
    /// The backup has the keys of the requested moment, but not its leases, users, roles or quotas.
    #[error("{0}")]
    NotWhole(String),
    #[error("another `ringctl backup run` took over the backup at {0}; run only one for each backup URL")]
    Superseded(String),
    /// A cluster is in a state that does not allow the command.
    #[error("{0}")]
    Refused(String),
    #[error(
        "the standby cluster cannot follow this source: {0}; promote it if the source is lost, or else replicate to an \
         empty cluster"
    )]
    Diverged(String),
    #[error("another `ringctl replicate`, `switchover` or `promote` has changed the cluster meanwhile")]
    Displaced,
    /// An operation on a local file failed.
    #[error("{path}: {cause}")]
    File { path: String, cause: String },
    #[error(transparent)]
    Client(#[from] ringd_client::Error),
    /// The cluster's response cannot be used.
    #[error("{0}")]
    Cluster(String),
}

impl Error {
    /// The operation of an [`Error::Target`] that stores an object.
    pub(crate) const WRITE: &str = "write";

    pub(crate) fn damaged(object: &str, problem: impl Into<String>) -> Error {
        Error::Damaged {
            object: object.to_string(),
            problem: problem.into(),
        }
    }

    pub(crate) fn corrupt(object: &str, detail: impl Display) -> Error {
        Error::damaged(object, format!("corrupt ({detail})"))
    }

    pub(crate) fn file(path: &Path, cause: impl Display) -> Error {
        Error::File {
            path: path.display().to_string(),
            cause: cause.to_string(),
        }
    }
}
