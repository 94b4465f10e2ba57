//! A member's directory that no server uses meanwhile, and where in it things are.

use ringd::log_core::boot::directory::PAGE_FILE;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How often a lock is tried.
const PAUSE: Duration = Duration::from_millis(50);

/// Why there is no work on a directory.
#[derive(Debug, thiserror::Error)]
pub enum NotUsable {
    /// A server has it.
    #[error("{}: a server uses it: stop that one first, or give it time with --timeout", path.display())]
    InUse {
        /// The directory or file.
        path: PathBuf,
    },
    /// It can't be opened or locked.
    #[error("{}: {source}", path.display())]
    Unreadable {
        /// The directory or file.
        path: PathBuf,
        /// The system's answer.
        source: std::io::Error,
    },
    /// It is not ringd's.
    #[error(
        "{}: no data directory of ringd's, for it has no member/snap/{PAGE_FILE}; for one of etcd's take etcdutl",
        path.display()
    )]
    NotOurs {
        /// The directory.
        path: PathBuf,
    },
}

#[derive(clap::Args)]
pub struct Flags {
    /// The data directory
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: PathBuf,
    /// The log's directory, if it is not in the other one
    #[arg(long, value_name = "DIRECTORY")]
    wal_dir: Option<PathBuf>,
}

/// The directory. No server starts on it while this lives.
pub struct Directory {
    pub data: PathBuf,
    pub page_file: PathBuf,
    pub wal: PathBuf,
    _locks: Vec<File>,
}

impl Directory {
    /// Takes it, and changes nothing.
    pub fn take(flags: &Flags, wanted: Use, timeout: Duration) -> Result<Directory, NotUsable> {
        let data = &flags.data_dir;
        let page_file = data.join("member/snap").join(PAGE_FILE);
        let mut locks = vec![lock(data, wanted, timeout)?];
        if !page_file.exists() {
            return Err(NotUsable::NotOurs { path: data.clone() });
        }
        let wal = flags.wal_dir.clone().unwrap_or_else(|| data.join("member/wal"));
        if !wal.starts_with(data) {
            locks.push(lock(&wal, wanted, timeout)?);
        }
        Ok(Directory {
            data: data.clone(),
            page_file,
            wal,
            _locks: locks,
        })
    }
}

/// What a file or directory is taken for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// Others may read it, too.
    Reading,
    /// Nobody else may use it.
    Writing,
}

/// Locks a file that servers lock, or their directory. A `timeout` of zero waits for ever.
pub fn lock(path: &Path, wanted: Use, timeout: Duration) -> Result<File, NotUsable> {
    let unreadable = |source| NotUsable::Unreadable {
        path: path.to_path_buf(),
        source,
    };
    let file = File::open(path).map_err(unreadable)?;
    let began = Instant::now();
    loop {
        let locked = match wanted {
            Use::Reading => file.try_lock_shared(),
            Use::Writing => file.try_lock(),
        };
        match locked {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if timeout.is_zero() || began.elapsed() < timeout => sleep(PAUSE),
            Err(TryLockError::WouldBlock) => {
                return Err(NotUsable::InUse {
                    path: path.to_path_buf(),
                });
            }
            Err(TryLockError::Error(error)) => return Err(unreadable(error)),
        }
    }
}
