//! Where a backup is stored: a directory or an S3 bucket.
//!
//! Paths are relative to the target and have at most two folders. A write is atomic, and durable once it returns. A
//! listing is in the order of the names.

mod bucket;
mod directory;

pub use bucket::BucketOptions;

use crate::{Error, Result, secret};
use async_trait::async_trait;
use bucket::Cloud;
use bytes::Bytes;
use directory::BackupDirectory;
use futures_util::{Stream, TryStreamExt, stream};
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

/// The path and size of an object.
pub(crate) type ListedObject = (String, u64);

/// Selects objects directly in `folder` whose names begin with `start`. Those with foreign names may be left out.
#[derive(Clone)]
pub(crate) struct PageRequest {
    pub folder: String,
    pub start: String,
    /// The most objects in a page. A target may return fewer, and even none, before the end.
    pub limit: usize,
    /// Where the previous page has ended.
    pub token: Option<String>,
}

pub(crate) struct Page {
    pub objects: Vec<ListedObject>,
    /// The token of the next page, unless this is the last.
    pub next: Option<String>,
}

/// The cause of a failed read of an object in cold storage.
#[derive(Debug, thiserror::Error)]
#[error("the store has archived it; have the store restore it first")]
pub(crate) struct Archived;

/// The operations of [`BackupTarget`], for one kind of target. A missing object is [`io::ErrorKind::NotFound`].
#[async_trait]
pub(crate) trait Storage: Send + Sync {
    async fn prepare(&self) -> io::Result<()> {
        Ok(())
    }
    /// How objects that somebody has deleted may still be read.
    fn advice_on_deletions(&self) -> &'static str {
        ""
    }
    async fn folders(&self) -> io::Result<Vec<String>>;
    async fn list(&self, request: &PageRequest) -> io::Result<Page>;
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
                bucket::open(cloud, path, options)?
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

    /// A clause to append to a message about missing objects. It is empty unless the target can keep deleted ones.
    pub fn advice_on_deletions(&self) -> &'static str {
        self.storage.advice_on_deletions()
    }

    /// Creates the backup directory, if the target is one, and removes the partial files of a killed process from it.
    pub(crate) async fn prepare(&self) -> Result<()> {
        self.storage.prepare().await.map_err(self.failure("create", ""))
    }

    pub(crate) async fn folders(&self) -> Result<Vec<String>> {
        self.storage.folders().await.map_err(self.failure("list", ""))
    }

    /// The objects directly in a folder whose names begin with `start`. They are fetched as they are needed, in pages
    /// of at most `limit`.
    pub(crate) fn list(
        &self,
        folder: &str,
        start: &str,
        limit: usize,
    ) -> impl Stream<Item = Result<ListedObject>> + Unpin + use<'_> {
        let first = PageRequest {
            folder: folder.to_string(),
            start: start.to_string(),
            limit,
            token: None,
        };
        let pages = stream::try_unfold(Some(first), async move |request| {
            let Some(request) = request else { return Ok(None) };
            let page = self.storage.list(&request).await;
            let Page { objects, next: token } = page.map_err(self.failure("list", &request.folder))?;
            let following = token.is_some().then_some(PageRequest { token, ..request });
            Ok::<_, Error>(Some((stream::iter(objects.into_iter().map(Ok)), following)))
        });
        Box::pin(pages.try_flatten())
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
    let is_archived = error.get_ref().is_some_and(|cause| cause.is::<Archived>());
    ringd_disk::disk::is_medium_error(error) || error.kind() == io::ErrorKind::IsADirectory || is_archived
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
