//! A bucket of S3, Azure Blob Storage or Google Cloud Storage as a backup target. It needs no conditional writes, so
//! any compatible server will do.

mod azure;
mod failure;
mod google;
mod listing;
mod s3;
mod settings;
mod signer;
#[cfg(test)]
mod tests;
mod transport;
mod trust;
mod versions;

pub use settings::BucketOptions;

use super::{Page, PageRequest, Storage, Upload};
use crate::limits::{BUCKET_PAGE_OBJECTS_MAX, TRANSFER_BYTES};
use crate::{Error, Result};
use async_trait::async_trait;
use azure::BlobDeleter;
use bytes::Bytes;
use failure::to_io;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{GetOptions, MultipartId, ObjectStore, ObjectStoreExt, PutPayload};
use settings::{Environment, Variables};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use transport::Connector;
use trust::Trust;
use versions::{VersionLister, VersionedBucket};

/// The number of attempts for a request that the client does not retry itself.
const ATTEMPTS: usize = 3;

#[derive(Clone, Copy)]
pub(super) enum Cloud {
    S3,
    Azure,
    Google,
}

trait Store: ObjectStore + MultipartStore + PaginatedListStore {}

impl<T: ObjectStore + MultipartStore + PaginatedListStore> Store for T {}

pub(crate) struct Bucket {
    store: Arc<dyn Store>,
    /// Only Azure has one.
    deleter: Option<BlobDeleter>,
    /// Only S3 has one.
    versions: Option<VersionLister>,
    prefix: Path,
}

/// A multipart upload. If it is dropped before `finish`, its parts are discarded in the background.
struct MultipartWriter {
    store: Arc<dyn Store>,
    path: Path,
    id: MultipartId,
    parts: Vec<PartId>,
    buffer: Vec<u8>,
    is_finished: bool,
}

impl Cloud {
    pub(super) fn of_scheme(scheme: &str) -> Option<Cloud> {
        match scheme.to_ascii_lowercase().as_str() {
            "s3" => Some(Cloud::S3),
            "az" => Some(Cloud::Azure),
            "gs" => Some(Cloud::Google),
            _ => None,
        }
    }

    /// The start of the names of its variables, and the ones that replace the parts that a URL must not have.
    fn variables(self) -> (&'static str, &'static str) {
        match self {
            Cloud::S3 => ("AWS_", "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL"),
            Cloud::Azure => ("AZURE_", "AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_SAS_TOKEN"),
            Cloud::Google => ("GOOGLE_", "GOOGLE_APPLICATION_CREDENTIALS and GOOGLE_BASE_URL"),
        }
    }
}

/// Opens `BUCKET/PREFIX`.
pub(super) fn open(cloud: Cloud, location: &str, options: &BucketOptions) -> Result<Arc<dyn Storage>> {
    let mut bucket = Bucket::open_in(&std::env::vars_os().collect(), cloud, location, options)?;
    Ok(match bucket.versions.take_if(|_| options.s3_versions) {
        Some(lister) => Arc::new(VersionedBucket { bucket, lister }),
        None => Arc::new(bucket),
    })
}

impl Bucket {
    fn open_in(environment: &Environment, cloud: Cloud, location: &str, options: &BucketOptions) -> Result<Bucket> {
        let (family, replacements) = cloud.variables();
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        let has_query = location.split_once('?').is_some_and(|(_, query)| query.contains('='));
        // These errors omit the URL, because it may contain a secret.
        if bucket.contains([':', '@']) || has_query {
            let message = format!("a bucket's URL takes no credentials, port or query; set {replacements} instead");
            return Err(Error::Config(message));
        }
        if !settings::is_plain_name(bucket) {
            let message = "invalid backup URL: a bucket name consists of letters, digits, '.', '-' and '_'";
            return Err(Error::Config(message.to_string()));
        }
        let prefix = Path::parse(prefix).map_err(|error| settings::unusable(error.into()))?;
        let variables = Variables::select(environment, &options.variable_prefix, family)?;
        let connector = Connector::new(Trust::load(environment, &variables)?);
        let (store, deleter, versions): (Arc<dyn Store>, _, _) = match cloud {
            Cloud::S3 => {
                let (store, versions) = s3::open(bucket, &variables, options, &connector)?;
                (Arc::new(store), None, Some(versions))
            }
            Cloud::Google => (
                Arc::new(google::open(bucket, &variables, options, &connector)?),
                None,
                None,
            ),
            Cloud::Azure => {
                let (store, deleter) = azure::open(bucket, &variables, options, &connector)?;
                (Arc::new(store), Some(deleter), None)
            }
        };
        Ok(Bucket {
            store,
            deleter,
            versions,
            prefix,
        })
    }

    fn path(&self, relative: &str) -> Path {
        self.prefix.parts().chain(relative.split('/').map(Into::into)).collect()
    }

    async fn read_version(&self, path: &str, range: Option<Range<u64>>, version: Option<String>) -> io::Result<Bytes> {
        let options = GetOptions {
            range: range.map(Into::into),
            version,
            ..Default::default()
        };
        let object = self.store.get_opts(&self.path(path), options).await.map_err(to_io)?;
        Ok(object.bytes().await?)
    }
}

#[async_trait]
impl Storage for Bucket {
    fn advice_on_deletions(&self) -> &'static str {
        if self.versions.is_none() {
            return "";
        }
        "; if objects were deleted from a bucket with versioning or Object Lock, read them with --s3-versions"
    }

    async fn folders(&self) -> io::Result<Vec<String>> {
        let listing = self.store.list_with_delimiter(Some(&self.prefix)).await?;
        let names = listing.common_prefixes.iter().filter_map(Path::filename);
        Ok(names.map(str::to_string).collect())
    }

    async fn list(&self, request: &PageRequest) -> io::Result<Page> {
        let prefix = format!("{}/{}", self.path(&request.folder), request.start);
        let options = PaginatedListOptions {
            delimiter: Some("/".into()),
            max_keys: Some(request.limit.min(BUCKET_PAGE_OBJECTS_MAX)),
            page_token: request.token.clone(),
            ..Default::default()
        };
        let page = self.store.list_paginated(Some(&prefix), options).await?;
        let objects = page.result.objects.iter().map(|object| {
            let name = object.location.filename().unwrap_or_default();
            (format!("{}/{name}", request.folder), object.size)
        });
        Ok(Page {
            objects: objects.collect(),
            next: page.page_token.filter(|token| !token.is_empty()),
        })
    }

    async fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.read_version(path, range, None).await
    }

    async fn write(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        self.store.put(&self.path(path), bytes.into()).await.map_err(to_io)?;
        Ok(())
    }

    async fn upload(&self, path: &str) -> io::Result<Box<dyn Upload>> {
        let path = self.path(path);
        Ok(Box::new(MultipartWriter {
            store: self.store.clone(),
            id: self.store.create_multipart(&path).await.map_err(to_io)?,
            path,
            parts: Vec::new(),
            buffer: Vec::new(),
            is_finished: false,
        }))
    }

    async fn delete(&self, path: &str) -> io::Result<()> {
        let path = self.path(path);
        match &self.deleter {
            Some(deleter) => with_attempts(|| deleter.delete(&path)).await,
            None => self.store.delete(&path).await.map_err(to_io),
        }
    }
}

async fn with_attempts<T, F: Future<Output = object_store::Result<T>>>(attempt: impl Fn() -> F) -> io::Result<T> {
    let mut result = attempt().await;
    for _ in 1..ATTEMPTS {
        if matches!(&result, Err(error @ object_store::Error::Generic { .. }) if !failure::is_refusal(error)) {
            result = attempt().await;
        }
    }
    result.map_err(to_io)
}

impl MultipartWriter {
    /// The client does not retry a request that has taken minutes, as a part does on a slow link. Without attempts
    /// of its own, one dropped connection would lose all earlier parts.
    async fn put_part(&mut self, bytes: Vec<u8>) -> io::Result<()> {
        let (payload, index) = (PutPayload::from(bytes), self.parts.len());
        let attempt = || self.store.put_part(&self.path, &self.id, index, payload.clone());
        let part = with_attempts(attempt).await?;
        self.parts.push(part);
        Ok(())
    }
}

#[async_trait]
impl Upload for MultipartWriter {
    async fn append(mut self: Box<Self>, bytes: Bytes) -> io::Result<Box<dyn Upload>> {
        self.buffer.extend_from_slice(&bytes);
        // Some servers require all parts of a multipart upload but the last to have the same size.
        while self.buffer.len() > TRANSFER_BYTES {
            let rest = self.buffer.split_off(TRANSFER_BYTES);
            let part = std::mem::replace(&mut self.buffer, rest);
            self.put_part(part).await?;
        }
        Ok(self)
    }

    async fn finish(mut self: Box<Self>) -> io::Result<()> {
        let part = std::mem::take(&mut self.buffer);
        self.put_part(part).await?;
        let parts = std::mem::take(&mut self.parts);
        self.store
            .complete_multipart(&self.path, &self.id, parts)
            .await
            .map_err(to_io)?;
        self.is_finished = true;
        Ok(())
    }
}

impl Drop for MultipartWriter {
    fn drop(&mut self) {
        if let (false, Ok(runtime)) = (self.is_finished, tokio::runtime::Handle::try_current()) {
            let (store, path, id) = (self.store.clone(), self.path.clone(), self.id.clone());
            runtime.spawn(async move { store.abort_multipart(&path, &id).await });
        }
    }
}
