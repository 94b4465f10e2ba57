//! Where a backup is stored: a directory or an S3 bucket.
//!
//! Paths are relative to the target and have at most two folders. A write is atomic, and durable once it returns.

mod bucket;
mod directory;

pub use bucket::BucketOptions;

use crate::{Error, Result, secret};
use async_trait::async_trait;
use bucket::{Bucket, Cloud};
use bytes::Bytes;
use directory::BackupDirectory;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// The extensions of the objects that a listing must include.
pub(crate) const SEGMENT_EXTENSION: &str = ".segment";
pub(crate) const FULL_EXTENSION: &str = ".full";
pub(crate) const HEAD_EXTENSION: &str = ".head";
pub(crate) const CLAIM_EXTENSION: &str = ".claim";

#[derive(Clone)]
pub struct BackupTarget {
    url: String,
    storage: Arc<dyn Storage>,
}

/// The operations of [`BackupTarget`], for one kind of target. A missing object is [`io::ErrorKind::NotFound`].
#[async_trait]
pub(crate) trait Storage: Send + Sync {
    async fn prepare(&self) -> io::Result<()> {
        Ok(())
    }
    async fn folders(&self) -> io::Result<Vec<String>>;
    async fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>>;
    async fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes>;
    async fn write(&self, path: &str, bytes: Bytes) -> io::Result<()>;
    async fn upload(&self, path: &str) -> io::Result<Box<dyn Upload>>;
    async fn delete(&self, path: &str) -> io::Result<()>;
}

#[async_trait]
pub(crate) trait Upload: Send {
    async fn append(self: Box<Self>, bytes: Bytes) -> io::Result<Box<dyn Upload>>;
    async fn finish(self: Box<Self>) -> io::Result<()>;
}

/// A backup object that is written in parts. It does not exist until it is finished.
pub(crate) struct BackupFileUpload<'a> {
    target: &'a BackupTarget,
    path: String,
    writer: Box<dyn Upload>,
}

impl BackupTarget {
    /// Parses a path, `file:///PATH`, or `BUCKET/PREFIX` after `s3://`, `az://` or `gs://`. Nothing is accessed yet.
    pub fn open(url: &str, options: &BucketOptions) -> Result<BackupTarget> {
        let url = url.trim_end_matches(['\r', '\n']);
        let invalid = || {
            let url = secret::hide_credentials(&secret::hide_private_keys(url));
            Error::Config(format!(
                "invalid backup URL {url:?}: expected a directory, file:///PATH, s3://BUCKET/PREFIX, \
                 az://CONTAINER/PREFIX or gs://BUCKET/PREFIX"
            ))
        };
        let storage: Arc<dyn Storage> = match url.split_once("://") {
            _ if url.contains(char::is_control) || secret::has_private_key(url) => return Err(invalid()),
            None if !is_mistyped(url) => Arc::new(BackupDirectory::new(url)),
            Some((scheme, path)) if scheme.eq_ignore_ascii_case("file") && path.starts_with('/') => {
                Arc::new(BackupDirectory::new(ringd_config::input::file_url_path(path)))
            }
            Some((scheme, path)) => {
                let cloud = Cloud::of_scheme(scheme).ok_or_else(invalid)?;
                Arc::new(Bucket::open(cloud, path, options)?)
            }
            None => return Err(invalid()),
        };
        Ok(BackupTarget::new(url, storage))
    }

    pub(crate) fn new(url: &str, storage: Arc<dyn Storage>) -> BackupTarget {
        let url = url.to_string();
        BackupTarget { url, storage }
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// Creates the backup directory, if the target is one, and removes the partial files of a killed process from it.
    pub(crate) async fn prepare(&self) -> Result<()> {
        self.storage.prepare().await.map_err(self.failure("create", ""))
    }

    pub(crate) async fn folders(&self) -> Result<Vec<String>> {
        self.storage.folders().await.map_err(self.failure("list", ""))
    }

    /// The paths and sizes of the objects directly in a folder. Objects with foreign names may be left out.
    pub(crate) async fn list(&self, folder: &str) -> Result<Vec<(String, u64)>> {
        self.storage.list(folder).await.map_err(self.failure("list", folder))
    }

    /// Reads an object or a range of it. Returns `None` if it does not exist.
    pub(crate) async fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        match unless_missing(self.storage.read(path, range).await) {
            Err(error) if is_unreadable(&error) => Err(Error::damaged(path, format!("unreadable ({error})"))),
            result => result.map_err(self.failure("read", path)),
        }
    }

    /// A target that replaces no object refuses the repetition of a write whose response was lost. That is no error.
    pub(crate) async fn write(&self, path: &str, bytes: Bytes) -> Result<()> {
        let result = self.storage.write(path, bytes.clone()).await;
        if result.as_ref().is_err_and(is_refusal) && self.storage.read(path, None).await.ok() == Some(bytes) {
            return Ok(());
        }
        result.map_err(self.failure(Error::WRITE, path))
    }

    pub(crate) async fn upload(&self, path: &str) -> Result<BackupFileUpload<'_>> {
        Ok(BackupFileUpload {
            target: self,
            path: path.to_string(),
            writer: self
                .storage
                .upload(path)
                .await
                .map_err(self.failure(Error::WRITE, path))?,
        })
    }

    /// Deletes an object, if it exists.
    pub(crate) async fn delete(&self, path: &str) -> Result<()> {
        match unless_missing(self.storage.delete(path).await) {
            Err(error) if is_refusal(&error) => Err(Error::Undeletable {
                object: path.to_string(),
                cause: error.to_string(),
            }),
            result => result.map(drop).map_err(self.failure("delete", path)),
        }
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
    pub(crate) async fn append(mut self, bytes: Bytes) -> Result<Self> {
        let writer = self.writer.append(bytes).await;
        self.writer = writer.map_err(self.target.failure(Error::WRITE, &self.path))?;
        Ok(self)
    }

    pub(crate) async fn finish(self) -> Result<()> {
        let result = self.writer.finish().await;
        result.map_err(self.target.failure(Error::WRITE, &self.path))
    }
}

/// Whether a text without `://` was not meant as a relative path. A backup must not go to a local directory such as
/// `s3:` or `~` unnoticed.
fn is_mistyped(path: &str) -> bool {
    let path = path.trim().to_ascii_lowercase();
    let starts = ["s3:", "az:", "azure:", "gs:", "gcs:", "file:", "~"];
    path.is_empty() || starts.iter().any(|start| path.starts_with(start))
}

/// Whether a read failed because of the file itself, as with a bad sector, so that other objects may still be readable.
fn is_unreadable(error: &io::Error) -> bool {
    ringd_disk::disk::is_medium_error(error) || error.kind() == io::ErrorKind::IsADirectory
}

fn is_refusal(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
