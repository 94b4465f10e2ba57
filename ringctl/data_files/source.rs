//! Finds out what the `FILE` of an offline command names.

use super::directory::{DirectoryError, LockMode, lock, names_in};
use super::input;
use ringd_config::cluster::has_log;
use ringd_conversion::SnapAndWalDirs;
use ringd_disk::buffer::ALIGNMENT;
use ringd_log_core::boot::database::{GUARD_MARK, OLD_PAGE_FILE, PAGE_FILE, has_files_of_ringd};
use ringd_reactor::disk::OsFileSystem;
use ringd_storage::pages::is_page_file;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf, absolute};
use std::time::Duration;

/// The data that a path stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A backup, etcd's database, or an unknown file.
    Bbolt(PathBuf),
    /// The last checkpoint of a page file that is a copy, or is read without its WAL.
    PageFile(PathBuf),
    /// A member's `db`, which has the path of etcd's database and so stands for all of its data.
    Member {
        pages: PathBuf,
        /// `None` if the WAL is lost, or in a `--wal-dir`.
        wal: Option<PathBuf>,
    },
}

impl Source {
    pub fn of(path: &Path) -> Result<Source, DirectoryError> {
        let unreadable = |source| DirectoryError::Unreadable {
            path: path.to_path_buf(),
            source,
        };
        let location = input::prepare(path)?;
        let mut start = Vec::new();
        let read = File::open(location).and_then(|file| file.take(ALIGNMENT as u64).read_to_end(&mut start));
        read.map_err(unreadable)?;
        let is_guard = start.starts_with(GUARD_MARK.as_bytes());
        if !is_guard && !is_page_file(&start) {
            return Ok(Source::Bbolt(path.to_path_buf()));
        }
        // A temporary copy belongs to no member, wherever its input lies.
        if input::is_copied(path) {
            return Ok(Source::PageFile(path.to_path_buf()));
        }
        let is_followed = path.is_symlink() && !path.ends_with("snap/db");
        let file = if is_followed {
            path.canonicalize()
        } else {
            absolute(path)
        };
        let file = file.map_err(unreadable)?;
        let data = data_directory(&file);
        let is_in_member = data.is_some() || has_files_of_ringd(&names_in(&file.with_file_name("")));
        if !(is_guard || is_in_member && file.ends_with(PAGE_FILE)) {
            return Ok(Source::PageFile(path.to_path_buf()));
        }
        let mut pages = if is_guard {
            file.with_file_name(OLD_PAGE_FILE)
        } else {
            file
        };
        if let Some(path) = data {
            let directories = SnapAndWalDirs::new(OsFileSystem, &path, &path.join("member/wal"));
            if directories.has_interrupted_conversion() {
                return Err(DirectoryError::Converting { path });
            }
            pages = directories.page_file().ok().flatten().unwrap_or(pages);
        }
        if !pages.exists() {
            let path = path.to_path_buf();
            return Err(DirectoryError::LoneGuard { path });
        }
        let member = [pages.clone(), pages.canonicalize().map_err(unreadable)?];
        let mut wals = member
            .iter()
            .filter_map(|pages| Some(pages.ancestors().nth(2)?.join("wal")));
        let wal = wals.find(|wal| has_log(wal));
        Ok(Source::Member { pages, wal })
    }

    /// The last checkpoint of a member's page file. Other sources have no WAL anyway.
    pub fn without_wal(self) -> Source {
        match self {
            Source::Member { pages, .. } => Source::PageFile(pages),
            other => other,
        }
    }

    /// The file to read.
    pub fn path(&self) -> &Path {
        match self {
            Source::Bbolt(path) | Source::PageFile(path) | Source::Member { pages: path, .. } => path,
        }
    }

    /// Keeps servers from changing the data. etcd locks its database, ringd the whole data directory.
    pub fn lock(&self, timeout: Duration) -> Result<File, DirectoryError> {
        if input::is_copied(self.path()) {
            return lock(&input::location(self.path()), LockMode::Shared, timeout);
        }
        let directory = data_directory(self.path()).filter(|_| !matches!(self, Source::Bbolt(_)));
        lock(directory.as_deref().unwrap_or(self.path()), LockMode::Shared, timeout)
    }
}

/// The data directory that a page file is in, if any, however the path is spelled.
fn data_directory(pages: &Path) -> Option<PathBuf> {
    let mut spellings = [absolute(pages), pages.canonicalize()].into_iter().flatten();
    let ends = [PAGE_FILE, OLD_PAGE_FILE].map(|name| Path::new("member/snap").join(name));
    let path = spellings.find(|path| ends.iter().any(|end| path.ends_with(end)))?;
    Some(path.ancestors().nth(3)?.to_path_buf())
}
