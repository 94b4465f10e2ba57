//! Reads an S3 bucket that keeps versions as the backup wrote it.
//!
//! Object Lock protects versions, not names: a deletion succeeds, and hides the object behind a delete marker. The
//! backup replaces no object, so the oldest version of each name is the backup's own, whatever has happened to the name
//! since.

use super::Bucket;
use crate::limits::{BUCKET_DOCUMENT_BYTES_MAX, BUCKET_PAGE_OBJECTS_MAX};
use crate::target::{Page, PageRequest, Storage, Upload};
use async_trait::async_trait;
use bytes::Bytes;
use http::Method;
use http_body_util::{BodyExt, Limited};
use object_store::aws::AmazonS3;
use object_store::client::{HttpClient, HttpRequestBody};
use object_store::path::Path;
use object_store::signer::{SignedUrlOptions, Signer};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::time::Duration;

/// For how long the signature of a listing is valid. It allows for a wrong clock, as S3 does for other requests.
const SIGNATURE_LIFETIME: Duration = Duration::from_mins(15);

/// Makes the request `ListObjectVersions`, which the client lacks.
pub(super) struct VersionLister {
    pub store: AmazonS3,
    pub client: HttpClient,
}

/// A bucket that can only be read.
pub(super) struct VersionedBucket {
    pub bucket: Bucket,
    pub lister: VersionLister,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct VersionsPage {
    is_truncated: bool,
    #[serde(default)]
    next_key_marker: String,
    #[serde(default)]
    next_version_id_marker: String,
    /// In the order of their keys, and the newest of a key first.
    #[serde(default, rename = "Version")]
    versions: Vec<Version>,
    #[serde(default)]
    common_prefixes: Vec<Folder>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Version {
    key: String,
    version_id: String,
    size: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Folder {
    prefix: String,
}

/// The oldest version of each of some consecutive keys, and the folders among them.
#[derive(Default)]
struct Originals {
    versions: BTreeMap<String, Version>,
    folders: Vec<Folder>,
    has_more: bool,
}

impl VersionLister {
    async fn page(&self, prefix: &str, key_marker: &str, version_marker: &str) -> io::Result<VersionsPage> {
        let optional = [
            ("prefix", prefix),
            ("key-marker", key_marker),
            ("version-id-marker", version_marker),
        ];
        let optional = optional.into_iter().filter(|(_, value)| !value.is_empty());
        let options = SignedUrlOptions::default().with_query(optional.chain([("versions", ""), ("delimiter", "/")]));
        let root = Path::default();
        let url = self
            .store
            .signed_url_opts(Method::GET, &root, SIGNATURE_LIFETIME, &options)
            .await?;
        let request = http::Request::get(url.as_str()).body(HttpRequestBody::empty());
        let response = self.client.execute(request.map_err(io::Error::other)?).await;
        let (head, body) = response.map_err(io::Error::other)?.into_parts();
        let body = Limited::new(body, BUCKET_DOCUMENT_BYTES_MAX).collect().await;
        let body = body.map_err(io::Error::other)?.to_bytes();
        if !head.status.is_success() {
            let text = String::from_utf8_lossy(&body);
            return Err(io::Error::other(format!(
                "the store refused to list versions with {}: {text}",
                head.status
            )));
        }
        quick_xml::de::from_reader(&body[..])
            .map_err(|error| io::Error::other(format!("invalid listing of versions: {error}")))
    }

    /// Reads the keys after `after` that begin with `prefix`: all of them, or at least `count`.
    async fn originals(&self, prefix: &str, after: &str, count: usize) -> io::Result<Originals> {
        let mut found = Originals::default();
        let mut markers = (after.to_string(), String::new());
        loop {
            let page = self.page(prefix, &markers.0, &markers.1).await?;
            found
                .versions
                .extend(page.versions.into_iter().map(|version| (version.key.clone(), version)));
            found.folders.extend(page.common_prefixes);
            if !page.is_truncated {
                return Ok(found);
            }
            if found.versions.len() > count {
                // The next page may have older versions of the last key.
                found.versions.pop_last();
                found.has_more = true;
                return Ok(found);
            }
            let next = (page.next_key_marker, page.next_version_id_marker);
            if next.0.is_empty() || next == markers {
                return Err(io::Error::other("invalid listing of versions: it cannot be continued"));
            }
            markers = next;
        }
    }
}

fn read_only<T>() -> io::Result<T> {
    Err(io::Error::other("with --s3-versions a bucket can only be read"))
}

#[async_trait]
impl Storage for VersionedBucket {
    async fn folders(&self) -> io::Result<Vec<String>> {
        let prefix = String::from_iter(self.bucket.prefix.parts().map(|part| format!("{}/", part.as_ref())));
        let folders = self.lister.originals(&prefix, "", usize::MAX).await?.folders;
        let name = |folder: &Folder| Some(folder.prefix.strip_prefix(&prefix)?.strip_suffix('/')?.to_string());
        let mut names = Vec::from_iter(folders.iter().filter_map(name));
        names.dedup();
        Ok(names)
    }

    async fn list(&self, request: &PageRequest) -> io::Result<Page> {
        let folder = format!("{}/", self.bucket.path(&request.folder));
        let prefix = format!("{folder}{}", request.start);
        let after = request.token.as_deref().unwrap_or_default();
        let found = self
            .lister
            .originals(&prefix, after, request.limit.min(BUCKET_PAGE_OBJECTS_MAX))
            .await?;
        let object = |version: &Version| {
            let name = version.key.strip_prefix(&folder)?;
            Some((format!("{}/{name}", request.folder), version.size))
        };
        Ok(Page {
            objects: found.versions.values().filter_map(object).collect(),
            next: found.versions.keys().next_back().filter(|_| found.has_more).cloned(),
        })
    }

    async fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let key = self.bucket.path(path).to_string();
        let original = self.lister.originals(&key, "", 1).await?.versions.remove(&key);
        let original = original.ok_or(io::ErrorKind::NotFound)?;
        self.bucket.read_version(path, range, Some(original.version_id)).await
    }

    async fn write(&self, _: &str, _: Bytes) -> io::Result<()> {
        read_only()
    }

    async fn upload(&self, _: &str) -> io::Result<Box<dyn Upload>> {
        read_only()
    }

    async fn delete(&self, _: &str) -> io::Result<()> {
        read_only()
    }
}
