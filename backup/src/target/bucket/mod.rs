//! An S3 bucket as a backup target. It needs no conditional writes, so any compatible server will do.

mod listing;
#[cfg(test)]
mod tests;
mod transport;

use super::{Storage, Upload};
use crate::limits::TRANSFER_BYTES;
use crate::{Error, Result, secret};
use async_trait::async_trait;
use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{MultipartId, ObjectStore, ObjectStoreExt, PutPayload, RetryConfig};
use std::io;
use std::ops::Range;

/// The number of attempts for one part of an S3 upload, before the whole upload starts again.
const ATTEMPTS: usize = 3;

/// Settings in addition to the `AWS_*` environment variables.
#[derive(Clone, Debug, Default)]
pub struct BucketOptions {
    pub endpoint: Option<String>,
    /// Whether credentials may come from the platform: a web identity, or a container's or instance's metadata service.
    pub platform_credentials: bool,
    /// If any `AWS_*` variable is also set with this before its name, only such variables apply. So one command can
    /// open two buckets with different credentials.
    pub variable_prefix: String,
}

pub(crate) struct Bucket {
    store: AmazonS3,
    prefix: Path,
}

/// A multipart upload. If it is dropped before `finish`, its parts are discarded in the background.
struct MultipartWriter {
    store: AmazonS3,
    path: Path,
    id: MultipartId,
    parts: Vec<PartId>,
    buffer: Vec<u8>,
    is_finished: bool,
}

impl Bucket {
    /// Opens `BUCKET/PREFIX`.
    pub(super) fn open(location: &str, options: &BucketOptions) -> Result<Bucket> {
        Bucket::open_with(builder_from_environment(&options.variable_prefix)?, location, options)
    }

    fn open_with(builder: AmazonS3Builder, location: &str, options: &BucketOptions) -> Result<Bucket> {
        let invalid = |cause: String| Error::Config(format!("cannot use s3://{location}: {cause}"));
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        let has_query = location.split_once('?').is_some_and(|(_, query)| query.contains('='));
        if bucket.contains([':', '@']) || has_query {
            // The error omits the URL, because it may contain a secret.
            let message = "an s3:// URL takes no credentials, port or query; set AWS_ACCESS_KEY_ID, \
                           AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL instead";
            return Err(Error::Config(message.to_string()));
        }
        if !is_plain_name(bucket) {
            return Err(invalid(
                "a bucket name consists of letters, digits, '.', '-' and '_'".to_string(),
            ));
        }
        let mut builder = builder.with_bucket_name(bucket);
        check_credentials(&builder, options)?;
        let configured = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
        let configured = configured.iter().find_map(|key| builder.get_config_value(key));
        if let Some(endpoint) = options.endpoint.clone().or(configured) {
            let is_http = endpoint.starts_with("http://");
            let is_uri = endpoint.parse::<http::Uri>().is_ok();
            // The S3 client's errors quote the endpoint, so it must not hold credentials.
            let shown = secret::hide_credentials(&endpoint);
            if !is_uri || shown != endpoint || !is_http && !endpoint.starts_with("https://") {
                return Err(invalid(format!(
                    "the endpoint {shown:?} is not an http or https URL without credentials or a query"
                )));
            }
            builder = builder.with_allow_http(is_http);
            builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
        }
        // Retry S3 requests only a few times, so that a failure shows up in the log and the metrics soon.
        let retry = RetryConfig {
            max_retries: 3,
            ..Default::default()
        };
        let builder = builder.with_http_connector(transport::Connector);
        let store = builder.with_retry(retry).with_disable_bulk_delete(true).build();
        Ok(Bucket {
            store: store.map_err(|error| invalid(error.to_string()))?,
            prefix: Path::parse(prefix).map_err(|error| invalid(error.to_string()))?,
        })
    }

    fn path(&self, relative: &str) -> Path {
        self.prefix.parts().chain(relative.split('/').map(Into::into)).collect()
    }
}

#[async_trait]
impl Storage for Bucket {
    async fn folders(&self) -> io::Result<Vec<String>> {
        let listing = self.store.list_with_delimiter(Some(&self.prefix)).await?;
        let names = listing.common_prefixes.iter().filter_map(Path::filename);
        Ok(names.map(str::to_string).collect())
    }

    async fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let listing = self.store.list_with_delimiter(Some(&self.path(folder))).await?;
        let objects = listing.objects.iter().map(|object| {
            let name = object.location.filename().unwrap_or_default();
            (format!("{folder}/{name}"), object.size)
        });
        Ok(objects.collect())
    }

    async fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        Ok(match range {
            Some(range) => self.store.get_range(&self.path(path), range).await?,
            None => self.store.get(&self.path(path)).await?.bytes().await?,
        })
    }

    async fn write(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        self.store.put(&self.path(path), bytes.into()).await?;
        Ok(())
    }

    async fn upload(&self, path: &str) -> io::Result<Box<dyn Upload>> {
        let path = self.path(path);
        Ok(Box::new(MultipartWriter {
            store: self.store.clone(),
            id: self.store.create_multipart(&path).await?,
            path,
            parts: Vec::new(),
            buffer: Vec::new(),
            is_finished: false,
        }))
    }

    async fn delete(&self, path: &str) -> io::Result<()> {
        Ok(self.store.delete(&self.path(path)).await?)
    }
}

fn is_plain_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

/// Like `AmazonS3Builder::from_env`, but trims the values, ignores empty ones, and checks the rest: the S3 client
/// panics on a value that does not fit into a header or a URL.
fn builder_from_environment(prefix: &str) -> Result<AmazonS3Builder> {
    let own = format!("{prefix}AWS_");
    let has_own = std::env::vars_os().any(|(name, _)| name.to_string_lossy().starts_with(&own));
    let prefix = if has_own { prefix } else { "" };
    let mut builder = AmazonS3Builder::new().with_client_options(transport::default_options());
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let plain = name.strip_prefix(prefix).filter(|plain| plain.starts_with("AWS_"));
        let key = plain.and_then(|plain| plain.to_ascii_lowercase().parse::<AmazonS3ConfigKey>().ok());
        let Some(key) = key else { continue };
        let value = value
            .to_str()
            .ok_or_else(|| Error::Config(format!("{name} is not UTF-8")))?;
        let value = value.trim_start_matches('\u{feff}').trim();
        if value.is_empty() {
            continue;
        }
        let is_valid = match key {
            AmazonS3ConfigKey::Region | AmazonS3ConfigKey::DefaultRegion => is_plain_name(value),
            AmazonS3ConfigKey::AccessKeyId | AmazonS3ConfigKey::Token => {
                value.bytes().all(|byte| byte.is_ascii_graphic())
            }
            _ => true,
        };
        if !is_valid {
            return Err(Error::Config(format!(
                "{name} contains a space, a line break or another invalid character"
            )));
        }
        builder = builder.with_config(key, value);
    }
    Ok(builder)
}

/// Without static keys the S3 client would contact a metadata service, which the operator must request explicitly.
fn check_credentials(builder: &AmazonS3Builder, options: &BucketOptions) -> Result<()> {
    let is_set = |key| builder.get_config_value(&key).is_some_and(|value| !value.is_empty());
    let has_keys = is_set(AmazonS3ConfigKey::AccessKeyId) && is_set(AmazonS3ConfigKey::SecretAccessKey);
    if has_keys || options.platform_credentials {
        return Ok(());
    }
    let message = "no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass \
                   --s3-platform-credentials to use the role of this machine or pod";
    Err(Error::Config(message.to_string()))
}

impl MultipartWriter {
    /// The S3 client does not retry a request that has taken minutes, as a part does on a slow link. Without attempts
    /// of its own, one dropped connection would lose all earlier parts.
    async fn put_part(&mut self, bytes: Vec<u8>) -> io::Result<()> {
        let (payload, index) = (PutPayload::from(bytes), self.parts.len());
        let attempt = || self.store.put_part(&self.path, &self.id, index, payload.clone());
        let mut result = attempt().await;
        for _ in 1..ATTEMPTS {
            if let Err(object_store::Error::Generic { .. }) = result {
                result = attempt().await;
            }
        }
        self.parts.push(result?);
        Ok(())
    }
}

#[async_trait]
impl Upload for MultipartWriter {
    async fn append(mut self: Box<Self>, bytes: Bytes) -> io::Result<Box<dyn Upload>> {
        self.buffer.extend_from_slice(&bytes);
        // Some S3 servers require all parts of a multipart upload but the last to have the same size.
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
        self.store.complete_multipart(&self.path, &self.id, parts).await?;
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
