//! The two directories that hold a member's files, and file system helpers whose errors name the path.

use super::error::{ConversionError, failed};
use crate::config::cluster::CONVERSION_DIRECTORY;
use crate::limits::WAL_SEGMENT_BYTES;
use crate::limits::conversion::SPACE_MARGIN_BYTES;
use crate::log_core::boot::directory::{GUARD_FILE, GUARD_MARK};
use crate::reactor::disk::file_system::available_bytes;
use crate::wal::SegmentName;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::ops::ControlFlow;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Receives the bytes converted so far and an estimate of the total. `Break` abandons the import or export.
pub type Progress<'a> = &'a mut dyn FnMut(u64, u64) -> ControlFlow<()>;

/// A member's `member/snap` and WAL directories. They may be on different file systems.
#[derive(Clone, Debug)]
pub struct SnapAndWalDirs {
    pub(super) data: PathBuf,
    pub(super) snap: PathBuf,
    pub(super) wal: PathBuf,
}

impl SnapAndWalDirs {
    pub fn new(data_directory: &Path, wal_directory: &Path) -> SnapAndWalDirs {
        SnapAndWalDirs {
            data: data_directory.to_path_buf(),
            snap: data_directory.join("member").join("snap"),
            wal: wal_directory.to_path_buf(),
        }
    }

    /// The path of etcd's database, or of ringd's guard file.
    pub fn database(&self) -> PathBuf {
        self.snap.join(GUARD_FILE)
    }

    /// Whether the directory is etcd's: `member/snap/db` exists and is not ringd's guard. No other file decides that.
    pub fn belongs_to_etcd(&self) -> Result<bool, ConversionError> {
        let (path, mut start) = (self.database(), Vec::new());
        match File::open(&path).and_then(|file| file.take(GUARD_MARK.len() as u64).read_to_end(&mut start)) {
            Err(error) if is_absent(&error) => Ok(false),
            Err(error) => Err(failed("read", &path)(error)),
            Ok(_) => Ok(start != GUARD_MARK.as_bytes()),
        }
    }

    /// Whether an import or export was begun and not cleaned up.
    pub fn has_interrupted_conversion(&self) -> bool {
        let staging = self.below(CONVERSION_DIRECTORY);
        staging.snap.exists() || staging.wal.exists()
    }

    /// The subdirectory `name` of both the snap and the WAL directory.
    pub(super) fn below(&self, name: &str) -> SnapAndWalDirs {
        SnapAndWalDirs {
            data: self.data.clone(),
            snap: self.snap.join(name),
            wal: self.wal.join(name),
        }
    }

    pub(super) fn both(&self) -> [&Path; 2] {
        [&self.snap, &self.wal]
    }

    /// The WAL's segments, in order.
    pub(super) fn segments(&self) -> Result<Vec<SegmentName>, ConversionError> {
        let names = files_in(&self.wal)?;
        Ok(names.iter().filter_map(|name| SegmentName::parse(name)).collect())
    }

    /// Fails unless there is space for a database and for WAL entries of these sizes, and for the server to start on
    /// them: it needs the new segment and preallocates the next.
    pub(super) fn check_space(&self, database_bytes: u64, entry_bytes: u64) -> Result<(), ConversionError> {
        let measure = |directory: &Path| {
            let file = File::open(directory).map_err(failed("open", directory))?;
            let measured = file
                .metadata()
                .and_then(|found| Ok((found.dev(), available_bytes(&file)?)));
            measured.map_err(failed("measure the free space of", directory))
        };
        let ((snap_device, snap_available), (wal_device, wal_available)) = (measure(&self.snap)?, measure(&self.wal)?);
        let wal_bytes = entry_bytes + 2 * WAL_SEGMENT_BYTES;
        let snap_bytes = database_bytes + SPACE_MARGIN_BYTES + if snap_device == wal_device { wal_bytes } else { 0 };
        for (directory, needed, available) in [
            (&self.snap, snap_bytes, snap_available),
            (&self.wal, wal_bytes, wal_available),
        ] {
            if needed > available {
                return Err(ConversionError::NoSpace {
                    directory: directory.clone(),
                    needed,
                    available,
                });
            }
        }
        Ok(())
    }
}

pub(super) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

pub(super) fn exists(path: &Path) -> Result<bool, ConversionError> {
    path.try_exists().map_err(failed("stat", path))
}

/// The sorted names in a directory that satisfy `keep`, given whether they are directories. Empty if it is missing.
pub(super) fn names_in(directory: &Path, keep: impl Fn(bool) -> bool) -> Result<Vec<String>, ConversionError> {
    let list = || -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if keep(entry.file_type()?.is_dir()) {
                names.extend(entry.file_name().into_string());
            }
        }
        names.sort();
        Ok(names)
    };
    match list() {
        Err(error) if is_absent(&error) => Ok(Vec::new()),
        listed => listed.map_err(failed("list", directory)),
    }
}

pub(super) fn files_in(directory: &Path) -> Result<Vec<String>, ConversionError> {
    names_in(directory, |is_directory| !is_directory)
}

pub(super) fn create_file(path: &Path) -> Result<File, ConversionError> {
    let created = File::options().write(true).create_new(true).mode(0o600).open(path);
    created.map_err(failed("create", path))
}

/// Creates a file with these contents, without syncing it.
pub(super) fn write_file(path: &Path, contents: &[u8]) -> Result<(), ConversionError> {
    create_file(path)?.write_all(contents).map_err(failed("write", path))
}

/// Syncs a file or a directory.
pub(super) fn sync(path: &Path) -> Result<(), ConversionError> {
    let synced = File::open(path).and_then(|file| file.sync_all());
    synced.map_err(failed("sync", path))
}
