//! Where a backup is stored: a directory or an S3 bucket.
//!
//! Paths are relative to the target and have at most one folder. A write is atomic, and durable once it returns.

mod directory;
mod s3;

pub use s3::S3Options;

use crate::{Error, Result, blocking};
use bytes::Bytes;
use directory::{BackupDirectory, UnfinishedTempFile};
use s3::{Bucket, MultipartWriter};
use std::io;
use std::ops::Range;

pub struct BackupLocation {
    url: String,
    backend: StorageBackend,
}

enum StorageBackend {
    Directory(BackupDirectory),
    S3(Bucket),
}

/// A backup object that is written in parts. It does not exist until it is finished.
pub(crate) struct BackupFileUpload<'a> {
    target: &'a BackupLocation,
    path: String,
    writer: UploadWriter,
}

enum UploadWriter {
    File(UnfinishedTempFile),
    S3(MultipartWriter),
}

impl BackupLocation {
    /// Parses a path, `file:///PATH` or `s3://BUCKET/PREFIX`. Nothing is accessed yet.
    pub fn open(url: &str, options: &S3Options) -> Result<BackupLocation> {
        let url = url.trim_end_matches(['\r', '\n']);
        let invalid =
            || format!("invalid backup URL {url:?}: expected a directory, file:///PATH or s3://BUCKET/PREFIX");
        let backend = match url.split_once("://") {
            _ if url.contains(char::is_control) => return Err(Error::Config(invalid())),
            None if !is_mistyped(url) => StorageBackend::Directory(BackupDirectory::new(url)),
            Some((scheme, path)) if scheme.eq_ignore_ascii_case("file") && path.starts_with('/') => {
                StorageBackend::Directory(BackupDirectory::new(path))
            }
            Some((scheme, path)) if scheme.eq_ignore_ascii_case("s3") => {
                StorageBackend::S3(Bucket::open(path, options)?)
            }
            _ => return Err(Error::Config(invalid())),
        };
        let url = url.to_string();
        Ok(BackupLocation { url, backend })
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// Creates the backup directory, if the target is one, and removes the partial files of a killed process from it.
    pub(crate) async fn prepare(&self) -> Result<()> {
        let result = match &self.backend {
            StorageBackend::Directory(directory) => directory.run(BackupDirectory::prepare).await,
            StorageBackend::S3(_) => Ok(()),
        };
        result.map_err(self.failure("create", ""))
    }

    pub(crate) async fn folders(&self) -> Result<Vec<String>> {
        let result = match &self.backend {
            StorageBackend::Directory(directory) => directory.run(BackupDirectory::folders).await,
            StorageBackend::S3(bucket) => bucket.folders().await,
        };
        result.map_err(self.failure("list", ""))
    }

    /// The paths and sizes of the objects in a folder.
    pub(crate) async fn list(&self, folder: &str) -> Result<Vec<(String, u64)>> {
        let owned = folder.to_string();
        let result = match &self.backend {
            StorageBackend::Directory(directory) => directory.run(move |directory| directory.list(&owned)).await,
            StorageBackend::S3(bucket) => bucket.list(folder).await,
        };
        result.map_err(self.failure("list", folder))
    }

    /// Reads an object or a range of it. Returns `None` if it does not exist.
    pub(crate) async fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let owned = path.to_string();
        let result = match &self.backend {
            StorageBackend::Directory(directory) => directory.run(move |directory| directory.read(&owned, range)).await,
            StorageBackend::S3(bucket) => bucket.read(path, range).await,
        };
        match unless_missing(result) {
            Err(error) if is_unreadable(&error) => Err(Error::damaged(path, format!("unreadable ({error})"))),
            result => result.map_err(self.failure("read", path)),
        }
    }

    pub(crate) async fn write(&self, path: &str, bytes: Bytes) -> Result<()> {
        let owned = path.to_string();
        let result = match &self.backend {
            StorageBackend::Directory(directory) => {
                let write = move |directory: &BackupDirectory| directory.create(&owned)?.append(&bytes)?.finish();
                directory.run(write).await
            }
            StorageBackend::S3(bucket) => bucket.write(path, bytes).await,
        };
        result.map_err(self.failure("write", path))
    }

    pub(crate) async fn upload(&self, path: &str) -> Result<BackupFileUpload<'_>> {
        let owned = path.to_string();
        let writer = match &self.backend {
            StorageBackend::Directory(directory) => {
                let created = directory.run(move |directory| directory.create(&owned)).await;
                created.map(UploadWriter::File)
            }
            StorageBackend::S3(bucket) => bucket.upload(path).await.map(UploadWriter::S3),
        };
        Ok(BackupFileUpload {
            target: self,
            path: path.to_string(),
            writer: writer.map_err(self.failure("write", path))?,
        })
    }

    /// Deletes an object, if it exists.
    pub(crate) async fn delete(&self, path: &str) -> Result<()> {
        let owned = path.to_string();
        let result = match &self.backend {
            StorageBackend::Directory(directory) => directory.run(move |directory| directory.delete(&owned)).await,
            StorageBackend::S3(bucket) => bucket.delete(path).await,
        };
        unless_missing(result).map(drop).map_err(self.failure("delete", path))
    }

    fn failure(&self, operation: &'static str, path: &str) -> impl FnOnce(io::Error) -> Error {
        move |error| Error::Target {
            operation,
            location: format!("{}/{path}", self.url.trim_end_matches('/')),
            cause: error.to_string(),
        }
    }
}

impl BackupFileUpload<'_> {
    pub async fn append(mut self, bytes: Bytes) -> Result<Self> {
        let writer = match self.writer {
            UploadWriter::File(file) => blocking(move || file.append(&bytes)).await.map(UploadWriter::File),
            UploadWriter::S3(writer) => writer.append(&bytes).await.map(UploadWriter::S3),
        };
        self.writer = writer.map_err(self.target.failure("write", &self.path))?;
        Ok(self)
    }

    pub async fn finish(self) -> Result<()> {
        let result = match self.writer {
            UploadWriter::File(file) => blocking(move || file.finish()).await,
            UploadWriter::S3(writer) => writer.finish().await,
        };
        result.map_err(self.target.failure("write", &self.path))
    }
}

/// Whether a text without `://` was not meant as a relative path. A backup must not go to a local directory such as
/// `s3:` or `~` unnoticed.
fn is_mistyped(path: &str) -> bool {
    let path = path.trim().to_ascii_lowercase();
    path.is_empty() || ["s3:", "file:", "~"].iter().any(|start| path.starts_with(start))
}

/// Whether a read failed because of the file itself, as with a bad sector, so that other objects may still be readable.
fn is_unreadable(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EIO | libc::EBADMSG | libc::EUCLEAN | libc::EISDIR)
    )
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
