//! An empty file whose name is its content. A rename changes it atomically, and no corrupt data block can alter it.

use ringd_disk::disk::{DiskError, DiskOpOutcome, FileId, OpenMode, Operation};
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, Debug)]
enum UpdateStep {
    Create,
    Close(FileId),
    Rename,
    Remove,
    SyncDirectory,
}

/// Creates or renames such a file, one disk operation at a time.
#[derive(Debug)]
pub(super) struct NameFile {
    directory: PathBuf,
    /// The name on disk, if the file exists.
    current: Option<String>,
    wanted: String,
    /// Whether an outdated name is worse than none.
    must_be_current: bool,
    /// The next or in-flight step; `None` when the update is finished.
    step: Option<UpdateStep>,
}

impl NameFile {
    pub(super) fn new(directory: &Path, current: Option<String>, must_be_current: bool) -> NameFile {
        NameFile {
            directory: directory.to_path_buf(),
            current,
            wanted: String::new(),
            must_be_current,
            step: None,
        }
    }

    pub(super) fn is_updating(&self) -> bool {
        self.step.is_some()
    }

    /// Begins an update. None may be running.
    pub(super) fn set(&mut self, name: String) {
        self.wanted = name;
        self.step = Some(match self.current {
            Some(_) => UpdateStep::Rename,
            None => UpdateStep::Create,
        });
    }

    pub(super) fn next_operation(&self) -> Option<Operation> {
        let wanted = || self.directory.join(&self.wanted);
        let current = || self.directory.join(self.current.as_deref().unwrap_or_default());
        Some(match self.step? {
            UpdateStep::Create => Operation::Open {
                path: wanted(),
                mode: OpenMode::CreateNew,
            },
            UpdateStep::Close(file) => Operation::Close { file },
            UpdateStep::Rename => Operation::Rename {
                from: current(),
                to: wanted(),
            },
            UpdateStep::Remove => Operation::Remove { path: current() },
            UpdateStep::SyncDirectory => Operation::SyncDirectory {
                path: self.directory.clone(),
            },
        })
    }

    /// Handles the completion of the operation from `next_operation`. Returns the error for which the update was
    /// abandoned, if the disk is full: the WAL must keep accepting the deletions and compactions that free space.
    pub(super) fn completed(
        &mut self,
        result: Result<DiskOpOutcome, DiskError>,
    ) -> Result<Option<DiskError>, DiskError> {
        self.step = match (self.step, result) {
            (Some(UpdateStep::Create), Ok(DiskOpOutcome::Opened { file, .. })) => Some(UpdateStep::Close(file)),
            (Some(UpdateStep::Close(_) | UpdateStep::Rename), Ok(_)) => {
                self.current = Some(self.wanted.clone());
                Some(UpdateStep::SyncDirectory)
            }
            (Some(UpdateStep::Remove), Ok(_)) => {
                self.current = None;
                Some(UpdateStep::SyncDirectory)
            }
            (_, Ok(_)) => None,
            (Some(UpdateStep::Rename), Err(error)) if error.is_not_found() => {
                self.current = None;
                Some(UpdateStep::Create)
            }
            (Some(UpdateStep::Create | UpdateStep::Rename), Err(error)) if error.is_no_space() => {
                self.step = (self.must_be_current && self.current.is_some()).then_some(UpdateStep::Remove);
                return Ok(Some(error));
            }
            (_, Err(error)) => return Err(error),
        };
        Ok(None)
    }
}
