//! A directory as a backup target. Files are private to their owner, and are synced before they get their final names.

use super::{CLAIM_EXTENSION, FULL_EXTENSION, HEAD_EXTENSION, SEGMENT_EXTENSION};
use super::{Page, PageRequest, Storage, Upload, unless_missing};
use crate::blocking;
use async_trait::async_trait;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// The name prefix of files that are still being written. They are in the backup's top directory.
const PARTIAL_PREFIX: &str = ".ringctl-partial-";

#[derive(Clone)]
pub(crate) struct BackupDirectory(PathBuf);

/// A file under a temporary name. It is removed if dropped before `persist`.
struct UnfinishedTempFile {
    file: NamedTempFile,
    root: PathBuf,
    /// Relative to `root`.
    path: String,
}

#[async_trait]
impl Storage for BackupDirectory {
    async fn prepare(&self) -> io::Result<()> {
        self.run("", |directory, _| directory.create_root()).await
    }

    async fn folders(&self) -> io::Result<Vec<String>> {
        self.run("", |directory, _| directory.list_folders()).await
    }

    async fn list(&self, request: &PageRequest) -> io::Result<Page> {
        let request = request.clone();
        self.run("", move |directory, _| directory.list_files(&request)).await
    }

    async fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.run(path, |directory, path| directory.read_file(path, range)).await
    }

    async fn write(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        self.run(path, move |directory, path| {
            directory.create(path)?.write(&bytes)?.persist()
        })
        .await
    }

    async fn upload(&self, path: &str) -> io::Result<Box<dyn Upload>> {
        Ok(Box::new(self.run(path, BackupDirectory::create).await?))
    }

    async fn delete(&self, path: &str) -> io::Result<()> {
        self.run(path, BackupDirectory::remove_file).await
    }
}

#[async_trait]
impl Upload for UnfinishedTempFile {
    async fn append(self: Box<Self>, bytes: Bytes) -> io::Result<Box<dyn Upload>> {
        Ok(Box::new(blocking(move || self.write(&bytes)).await?))
    }

    async fn finish(self: Box<Self>) -> io::Result<()> {
        blocking(move || self.persist()).await
    }
}

impl BackupDirectory {
    pub(super) fn new(path: impl Into<PathBuf>) -> BackupDirectory {
        BackupDirectory(path.into())
    }

    /// Runs an operation on a path, on a thread that may block.
    async fn run<T: Send + 'static>(&self, path: &str, operation: impl FnOnce(&Self, &str) -> T + Send + 'static) -> T {
        let (directory, path) = (self.clone(), path.to_string());
        blocking(move || operation(&directory, &path)).await
    }

    /// Creates the backup directory and removes leftover partial files. Nothing else creates the directory: if it
    /// disappears later, as with an unmounted volume, writes fail instead of filling another file system.
    fn create_root(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(PARTIAL_PREFIX) {
                unless_missing(fs::remove_file(entry.path()))?;
            }
        }
        Ok(())
    }

    fn list_folders(&self) -> io::Result<Vec<String>> {
        let mut folders = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            if entry.path().is_dir() {
                folders.extend(entry.file_name().into_string());
            }
        }
        Ok(folders)
    }

    /// A directory has no order, so each page takes one pass over all its names.
    fn list_files(&self, request: &PageRequest) -> io::Result<Page> {
        let folder = self.0.join(&request.folder);
        let mut names = BTreeSet::new();
        let mut has_more = false;
        for entry in unless_missing(fs::read_dir(&folder))?.into_iter().flatten() {
            let name = entry?.file_name().into_string().unwrap_or_default();
            // A foreign entry is not examined, because that can fail, as for a link that loops.
            let extensions = [SEGMENT_EXTENSION, FULL_EXTENSION, HEAD_EXTENSION, CLAIM_EXTENSION];
            if extensions.iter().any(|extension| name.ends_with(extension))
                && name.starts_with(&request.start)
                && request.token.as_ref() < Some(&name)
            {
                names.insert(name);
            }
            if names.len() > request.limit {
                names.pop_last();
                has_more = true;
            }
        }
        let next = names.last().filter(|_| has_more).cloned();
        let mut objects = Vec::new();
        for name in names {
            if let Some(metadata) = unless_missing(fs::metadata(folder.join(&name)))? {
                objects.push((format!("{}/{name}", request.folder), metadata.len()));
            }
        }
        Ok(Page { objects, next })
    }

    fn read_file(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let Some(range) = range else {
            return fs::read(self.0.join(path)).map(Bytes::from);
        };
        let mut file = File::open(self.0.join(path))?;
        file.seek(SeekFrom::Start(range.start))?;
        let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
        file.take(range.end - range.start).read_to_end(&mut bytes)?;
        Ok(bytes.into())
    }

    fn create(&self, path: &str) -> io::Result<UnfinishedTempFile> {
        Ok(UnfinishedTempFile {
            file: NamedTempFile::with_prefix_in(PARTIAL_PREFIX, &self.0)?,
            root: self.0.clone(),
            path: path.to_string(),
        })
    }

    fn remove_file(&self, path: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(path))?;
        for (end, _) in path.rmatch_indices('/') {
            // Remove the folder if it is now empty; the error for a non-empty one is ignored.
            let _ = fs::remove_dir(self.0.join(&path[..end]));
        }
        Ok(())
    }
}

impl UnfinishedTempFile {
    fn write(mut self, bytes: &[u8]) -> io::Result<UnfinishedTempFile> {
        self.file.write_all(bytes)?;
        Ok(self)
    }

    fn persist(self) -> io::Result<()> {
        self.file.as_file().sync_all()?;
        let mut folder = self.root.clone();
        for (end, _) in self.path.match_indices('/') {
            let parent = std::mem::replace(&mut folder, self.root.join(&self.path[..end]));
            match DirBuilder::new().mode(0o700).create(&folder) {
                Ok(()) => sync(&parent)?,
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
        self.file.persist(self.root.join(&self.path))?;
        sync(&folder)
    }
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}
