//! Locks a member's data directory and locates its files.

use super::input::InputError;
use ringd_conversion::SnapAndWalDirs;
use ringd_log_core::boot::database::OLD_PAGE_FILE;
use ringd_log_core::boot::directory::{PAGE_FILE, snap_directory, stored_states};
use ringd_reactor::disk::OsFileSystem;
use ringd_state_machine::state_table::{ClusterRole, MemberState, Operation};
use std::error::Error;
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The delay between attempts to acquire a lock.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The cause and the remedy of [`DirectoryError::InUse`], up to the flag that sets the timeout.
pub(super) const LOCKED: &str = "locked by another process; stop the server, or wait longer with";

/// Why a data directory or file can't be used.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// Another process holds the lock.
    #[error("{}: {LOCKED} --timeout", path.display())]
    InUse {
        /// The directory or file.
        path: PathBuf,
    },
    /// The directory or file can't be opened or locked.
    #[error("{}: {source}", path.display())]
    Unreadable {
        /// The directory or file.
        path: PathBuf,
        /// The OS error.
        source: std::io::Error,
    },
    /// The file is packed or a pipe, and no database comes out of it.
    #[error(transparent)]
    Input(#[from] InputError),
    /// The member was stopped in a state that refuses the command.
    #[error(transparent)]
    State(#[from] MemberState),
    /// The cluster's role refuses the command.
    #[error(
        "the member is of a standby cluster whose initial copy is incomplete, so it has only some of the keys; use the \
         source, or let the copy finish"
    )]
    Copying,
    /// An import or export was interrupted.
    #[error("{}: an import or export was interrupted; repeat `ringctl import` or `ringctl export`", path.display())]
    Converting {
        /// The path of the data directory.
        path: PathBuf,
    },
    /// The data directory is etcd's, although it also has files of ringd.
    #[error(
        "{}: member/snap/db is etcd's database, so ringd's files are outdated; start either server on the \
         directory, or convert it with `ringctl import`",
        path.display()
    )]
    Outdated {
        /// The path of the data directory.
        path: PathBuf,
    },
    /// The data directory lacks the page file.
    #[error(
        "{}: not a ringd data directory: member/snap has neither a page file nor etcd's database",
        path.display()
    )]
    NoPageFile {
        /// The path of the data directory.
        path: PathBuf,
    },
    /// The path is a file, or a data directory's `member`.
    #[error("{}: not a data directory; pass the directory that contains member", path.display())]
    Misplaced {
        /// The path that was passed.
        path: PathBuf,
    },
    /// A guard file without the page file that it guards.
    #[error(
        "{}: not a bbolt file but the guard file of a ringd data directory, and db.ringd is not beside it; it holds \
         no data, so copy the whole `member` directory, or use `snapshot save`",
        path.display()
    )]
    LoneGuard {
        /// The path of the guard file.
        path: PathBuf,
    },
}

#[derive(clap::Args)]
pub struct DataDirFlags {
    /// Path to the data directory
    #[arg(long, value_name = "DIRECTORY")]
    pub data_dir: PathBuf,
    /// Path to the WAL directory, if it is outside the data directory
    #[arg(long, value_name = "DIRECTORY")]
    pub wal_dir: Option<PathBuf>,
}

impl DataDirFlags {
    pub fn wal(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.data_dir.join("member/wal"))
    }
}

/// A locked data directory. No server can start on it until this is dropped.
pub struct LockedDataDirectory {
    pub data: PathBuf,
    /// It may be missing. [`Self::lock`] does not look for it under its old name.
    pub page_file: PathBuf,
    pub wal: PathBuf,
    /// etcd's database, also locked, if the directory is etcd's. [`Self::lock`] does not look for it.
    pub etcd_database: Option<PathBuf>,
    locks: Vec<File>,
}

impl LockedDataDirectory {
    /// Fails if the member was stopped in a state that refuses `operation`.
    pub fn check(&self, operation: Operation) -> Result<(), DirectoryError> {
        check_states(&snap_directory(&self.data), operation)
    }

    /// Locks ringd's or etcd's data directory, which must have a page file or a database, without modifying it.
    pub fn open(
        flags: &DataDirFlags,
        operation: Operation,
        mode: LockMode,
        timeout: Duration,
    ) -> Result<LockedDataDirectory, Box<dyn Error>> {
        let directory = LockedDataDirectory::open_for_wal(flags, operation, mode, timeout)?;
        if directory.etcd_database.is_none() && !directory.page_file.exists() {
            return Err(DirectoryError::NoPageFile { path: directory.data }.into());
        }
        Ok(directory)
    }

    /// Like [`Self::open`], for a command that needs only the WAL.
    pub fn open_for_wal(
        flags: &DataDirFlags,
        operation: Operation,
        mode: LockMode,
        timeout: Duration,
    ) -> Result<LockedDataDirectory, Box<dyn Error>> {
        let mut directory = LockedDataDirectory::lock(flags, mode, timeout)?;
        if flags.wal_dir.is_none() {
            check_layout(&directory.data)?;
        }
        let directories = SnapAndWalDirs::new(OsFileSystem, &directory.data, &directory.wal);
        if directories.has_interrupted_conversion() {
            return Err(DirectoryError::Converting { path: directory.data }.into());
        }
        let database = directories.database();
        if directories.belongs_to_etcd()? && database.exists() {
            directory.locks.push(lock(&database, mode, timeout)?);
            directory.etcd_database = Some(database);
        } else {
            directory.check(operation)?;
            // Without a page file, `db` may still exist as a guard file.
            directory.page_file = directories
                .page_file()?
                .unwrap_or(database.with_file_name(OLD_PAGE_FILE));
        }
        Ok(directory)
    }

    /// Locks a data directory, whatever its state.
    pub fn lock(
        flags: &DataDirFlags,
        mode: LockMode,
        timeout: Duration,
    ) -> Result<LockedDataDirectory, DirectoryError> {
        let data = &flags.data_dir;
        let mut locks = vec![lock(data, mode, timeout)?];
        let wal = flags.wal();
        if !wal.starts_with(data) {
            locks.push(lock(&wal, mode, timeout)?);
        }
        Ok(LockedDataDirectory {
            data: data.clone(),
            page_file: snap_directory(data).join(PAGE_FILE),
            wal,
            etcd_database: None,
            locks,
        })
    }
}

/// Names the causes for which a data directory would seem to have no data.
pub fn check_layout(data: &Path) -> Result<(), DirectoryError> {
    if data.is_file() || data.join("snap").is_dir() && !data.join("member").exists() {
        let path = data.to_path_buf();
        return Err(DirectoryError::Misplaced { path });
    }
    let path = snap_directory(data).join(PAGE_FILE);
    match path.metadata() {
        Err(source) if source.kind() == ErrorKind::PermissionDenied => Err(DirectoryError::Unreadable { path, source }),
        _ => Ok(()),
    }
}

/// Fails if the files in `snap` record a state that refuses `operation`.
pub fn check_states(snap: &Path, operation: Operation) -> Result<(), DirectoryError> {
    Ok(stored_states(&names_in(snap)).check(operation)?)
}

/// The names in a directory; none if it cannot be read.
pub fn names_in(directory: &Path) -> Vec<String> {
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
    files.filter_map(|file| file.file_name().into_string().ok()).collect()
}

/// Fails if the cluster's role refuses `operation`.
pub fn check_role(role: ClusterRole, operation: Operation) -> Result<(), DirectoryError> {
    role.allows(operation).then_some(()).ok_or(DirectoryError::Copying)
}

/// How a file or directory is locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockMode {
    /// A lock for reading; other readers are allowed.
    Shared,
    /// A lock for writing; no other process may hold one.
    Exclusive,
}

/// Locks a file or directory with the same lock that servers use. A `timeout` of zero waits forever.
pub fn lock(path: &Path, mode: LockMode, timeout: Duration) -> Result<File, DirectoryError> {
    let unreadable = |source| DirectoryError::Unreadable {
        path: path.to_path_buf(),
        source,
    };
    let file = File::open(path).map_err(unreadable)?;
    let began = Instant::now();
    loop {
        let locked = match mode {
            LockMode::Shared => file.try_lock_shared(),
            LockMode::Exclusive => file.try_lock(),
        };
        match locked {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if timeout.is_zero() || began.elapsed() < timeout => sleep(RETRY_INTERVAL),
            Err(TryLockError::WouldBlock) => {
                return Err(DirectoryError::InUse {
                    path: path.to_path_buf(),
                });
            }
            Err(TryLockError::Error(error)) => return Err(unreadable(error)),
        }
    }
}
