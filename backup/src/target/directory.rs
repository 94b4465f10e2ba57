//! A directory as a backup target. Files are private to their owner, and are synced before they get their final names.

use super::unless_missing;
use crate::blocking;
use bytes::Bytes;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// The name prefix of files that are still being written. They are in the backup's top directory.
const PARTIAL_PREFIX: &str = ".ringctl-partial-";

#[derive(Clone)]
pub struct BackupDirectory(PathBuf);

/// A file under a temporary name. It is removed if dropped before `finish`.
pub struct UnfinishedTempFile {
    file: NamedTempFile,
    root: PathBuf,
    path: PathBuf,
}

impl BackupDirectory {
    pub fn new(path: &str) -> BackupDirectory {
        BackupDirectory(path.into())
    }

    /// Runs an operation on a thread that may block.
    pub async fn run<T: Send + 'static>(&self, operation: impl FnOnce(&BackupDirectory) -> T + Send + 'static) -> T {
        let directory = self.clone();
        blocking(move || operation(&directory)).await
    }

    /// Creates the backup directory and removes leftover partial files. Nothing else creates the directory: if it
    /// disappears later, as with an unmounted volume, writes fail instead of filling another file system.
    pub fn prepare(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(PARTIAL_PREFIX) {
                unless_missing(fs::remove_file(entry.path()))?;
            }
        }
        Ok(())
    }

    pub fn folders(&self) -> io::Result<Vec<String>> {
        let mut folders = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            if entry.path().is_dir() {
                folders.extend(entry.file_name().into_string());
            }
        }
        Ok(folders)
    }

    pub fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        for entry in unless_missing(fs::read_dir(self.0.join(folder)))?.into_iter().flatten() {
            let entry = entry?;
            if let Some(metadata) = unless_missing(fs::metadata(entry.path()))? {
                files.push((format!("{folder}/{}", entry.file_name().display()), metadata.len()));
            }
        }
        Ok(files)
    }

    pub fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let Some(range) = range else {
            return fs::read(self.0.join(path)).map(Bytes::from);
        };
        let mut file = File::open(self.0.join(path))?;
        file.seek(SeekFrom::Start(range.start))?;
        let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
        file.take(range.end - range.start).read_to_end(&mut bytes)?;
        Ok(bytes.into())
    }

    pub fn create(&self, path: &str) -> io::Result<UnfinishedTempFile> {
        Ok(UnfinishedTempFile {
            file: NamedTempFile::with_prefix_in(PARTIAL_PREFIX, &self.0)?,
            root: self.0.clone(),
            path: self.0.join(path),
        })
    }

    pub fn delete(&self, path: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(path))?;
        if let Some((folder, _)) = path.split_once('/') {
            // Remove the folder if it is now empty; the error for a non-empty one is ignored.
            let _ = fs::remove_dir(self.0.join(folder));
        }
        Ok(())
    }
}

impl UnfinishedTempFile {
    pub fn append(mut self, bytes: &[u8]) -> io::Result<UnfinishedTempFile> {
        self.file.write_all(bytes)?;
        Ok(self)
    }

    pub fn finish(self) -> io::Result<()> {
        self.file.as_file().sync_all()?;
        let folder = self.path.parent().unwrap_or(&self.root);
        match DirBuilder::new().mode(0o700).create(folder) {
            Ok(()) => sync(&self.root)?,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
        self.file.persist(&self.path)?;
        sync(folder)
    }
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}
