//! Creates a directory atomically: it is built under a temporary name next to its target and renamed when complete, so
//! that even after a crash the target is either complete or absent.
//!
//! A target that exists may be a mount point, which can't be replaced. It is built inside the target instead, and its
//! entries are moved up. A restore has only one entry that matters in such a directory.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The suffix of a directory's temporary name while a restore fills it.
const SUFFIX: &str = ".restoring";
/// The directory that `mkfs` creates in every new ext4 volume.
pub(super) const LOST_AND_FOUND: &str = "lost+found";
/// The part of a name that marks what `set-aside` has moved away.
pub(super) const SET_ASIDE: &str = "set-aside";

/// A directory can't be created.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", path.display())]
pub(crate) struct StagingError {
    path: PathBuf,
    problem: String,
}

impl StagingError {
    pub(super) fn new(path: &Path, problem: impl ToString) -> StagingError {
        StagingError {
            path: path.to_path_buf(),
            problem: problem.to_string(),
        }
    }
}

/// A directory under its temporary name. It is removed if dropped before `finish`.
pub(crate) struct StagingDirectory {
    staging: PathBuf,
    target: PathBuf,
    /// Excludes concurrent restores to the same target.
    _lock: File,
    is_finished: bool,
}

impl StagingDirectory {
    /// Creates the empty staging directory, removing anything that a killed restore left in it.
    pub(super) fn begin(target: &Path) -> Result<StagingDirectory, StagingError> {
        let name = if target.exists() {
            target.join("files")
        } else {
            target.to_path_buf()
        };
        let mut staging = name.into_os_string();
        staging.push(SUFFIX);
        let staging = PathBuf::from(staging);
        let failed = |error: io::Error| StagingError::new(&staging, error);
        make_directory(&staging)?;
        let lock = File::open(&staging).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let problem = "another ringctl process is restoring to this directory; wait for it to finish";
                return Err(StagingError::new(&staging, problem));
            }
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        for entry in fs::read_dir(&staging).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let removed = match entry.file_type().map_err(failed)?.is_dir() {
                true => fs::remove_dir_all(entry.path()),
                false => fs::remove_file(entry.path()),
            };
            removed.map_err(failed)?;
        }
        Ok(StagingDirectory {
            staging,
            target: target.to_path_buf(),
            _lock: lock,
            is_finished: false,
        })
    }

    /// The temporary path of the staging directory.
    pub(super) fn path(&self) -> &Path {
        &self.staging
    }

    /// Durably moves the directory, or its entries, to the target.
    pub(super) fn finish(mut self) -> Result<(), StagingError> {
        let failed = |error: io::Error| StagingError::new(&self.target, error);
        File::open(&self.staging)
            .and_then(|staging| staging.sync_all())
            .map_err(failed)?;
        let parent = self.staging.parent().unwrap_or(Path::new("/"));
        if parent == self.target {
            for entry in fs::read_dir(&self.staging).map_err(failed)? {
                let entry = entry.map_err(failed)?;
                fs::rename(entry.path(), parent.join(entry.file_name())).map_err(failed)?;
            }
            fs::remove_dir(&self.staging).map_err(failed)?;
        } else {
            fs::rename(&self.staging, &self.target).map_err(failed)?;
        }
        self.is_finished = true;
        let synced = File::open(parent).and_then(|parent| parent.sync_all());
        synced.map_err(|error| StagingError::new(parent, error))
    }
}

impl Drop for StagingDirectory {
    fn drop(&mut self) {
        if !self.is_finished {
            // If the removal fails, the next restore removes the leftovers.
            let _ = fs::remove_dir_all(&self.staging);
        }
    }
}

/// Creates a directory and any missing parents.
pub(super) fn make_directory(path: &Path) -> Result<(), StagingError> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.map_err(|error| StagingError::new(path, error))
}

/// The current content of the path that a restore is to create.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestorePathContents {
    Missing,
    /// A directory that contains nothing but `lost+found`, data that was set aside, the temporary directories of
    /// restores, and the directories that lead to an empty WAL directory, which may be another mount point.
    Empty,
    Occupied,
}

/// Determines what exists at the path that a restore is to create. `wal` is the restore's WAL directory.
pub(super) fn target_state(target: &Path, wal: &Path) -> Result<RestorePathContents, StagingError> {
    let failed = |error: io::Error| StagingError::new(target, error);
    let entries = match fs::read_dir(target) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(RestorePathContents::Missing),
        Err(error) if error.kind() == ErrorKind::NotADirectory => return Ok(RestorePathContents::Occupied),
        entries => entries.map_err(failed)?,
    };
    for entry in entries {
        let entry = entry.map_err(failed)?;
        let (name, path) = (entry.file_name(), entry.path());
        let is_ignored = name.to_string_lossy().ends_with(SUFFIX)
            || name.to_string_lossy().contains(SET_ASIDE)
            || name == LOST_AND_FOUND && path.is_dir()
            || wal.starts_with(&path) && target_state(&path, wal)? == RestorePathContents::Empty;
        if !is_ignored {
            return Ok(RestorePathContents::Occupied);
        }
    }
    Ok(RestorePathContents::Empty)
}
