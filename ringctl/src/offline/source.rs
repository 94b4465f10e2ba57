//! Finds out what the `FILE` of an offline command names.

use super::directory::{DirectoryError, LockMode, lock};
use ringd_base::io::buffer::ALIGNMENT;
use ringd_config::cluster::has_log;
use ringd_engine::conversion::SnapAndWalDirs;
use ringd_engine::log_core::boot::directory::{GUARD_MARK, PAGE_FILE};
use ringd_runtime::reactor::disk::OsFileSystem;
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
    /// A page file's last checkpoint.
    PageFile(PathBuf),
    /// The guard file, which has the path of etcd's database and so stands for all of the member's data.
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
        let mut start = Vec::new();
        let read = File::open(path).and_then(|file| file.take(ALIGNMENT as u64).read_to_end(&mut start));
        read.map_err(unreadable)?;
        if is_page_file(&start) {
            return Ok(Source::PageFile(path.to_path_buf()));
        }
        if !start.starts_with(GUARD_MARK.as_bytes()) {
            return Ok(Source::Bbolt(path.to_path_buf()));
        }
        let guard = if path.is_symlink() {
            path.canonicalize()
        } else {
            absolute(path)
        };
        let pages = guard.map_err(unreadable)?.with_file_name(PAGE_FILE);
        // Check this first: in the middle of a conversion the guard has no page file beside it.
        if let Some(path) = data_directory(&pages)
            && SnapAndWalDirs::new(OsFileSystem, &path, &path.join("member/wal")).has_interrupted_conversion()
        {
            return Err(DirectoryError::Converting { path });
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

    /// The file to read.
    pub fn path(&self) -> &Path {
        match self {
            Source::Bbolt(path) | Source::PageFile(path) | Source::Member { pages: path, .. } => path,
        }
    }

    /// Keeps servers from changing the data. etcd locks its database, ringd the whole data directory.
    pub fn lock(&self, timeout: Duration) -> Result<File, DirectoryError> {
        let directory = data_directory(self.path()).filter(|_| !matches!(self, Source::Bbolt(_)));
        lock(directory.as_deref().unwrap_or(self.path()), LockMode::Shared, timeout)
    }
}

/// The data directory that a page file is in, if any, however the path is spelled.
fn data_directory(pages: &Path) -> Option<PathBuf> {
    let mut spellings = [absolute(pages), pages.canonicalize()].into_iter().flatten();
    let path = spellings.find(|path| path.ends_with(Path::new("member/snap").join(PAGE_FILE)))?;
    Some(path.ancestors().nth(3)?.to_path_buf())
}
