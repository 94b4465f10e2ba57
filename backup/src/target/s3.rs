//! An S3 bucket as a backup target. It needs no conditional writes, so any compatible server will do.

use crate::limits::TRANSFER_BYTES;
use crate::{Error, Result};
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt, RetryConfig};
use std::io;
use std::ops::Range;

/// Settings in addition to the `AWS_*` environment variables.
#[derive(Clone, Debug, Default)]
pub struct S3Options {
    pub endpoint: Option<String>,
    /// Whether credentials may come from the platform: a web identity, or a container's or instance's metadata service.
    pub platform_credentials: bool,
}

pub struct Bucket {
    store: AmazonS3,
    prefix: Path,
}

/// A multipart upload. If it is dropped before `finish`, its parts are discarded in the background.
pub struct MultipartWriter {
    upload: Option<Box<dyn MultipartUpload>>,
    buffer: Vec<u8>,
}

impl Bucket {
    /// Opens `BUCKET/PREFIX`.
    pub fn open(location: &str, options: &S3Options) -> Result<Bucket> {
        let invalid = |cause: String| Error::Config(format!("cannot use s3://{location}: {cause}"));
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        if bucket.contains([':', '@']) {
            // The error omits the URL, because it may contain a secret.
            let message = "an s3:// URL takes no credentials or port; set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and \
                           AWS_ENDPOINT_URL instead";
            return Err(Error::Config(message.to_string()));
        }
        if !is_plain_name(bucket) {
            return Err(invalid(
                "a bucket name consists of letters, digits, '.', '-' and '_'".to_string(),
            ));
        }
        let mut builder = builder_from_environment()?.with_bucket_name(bucket);
        check_credentials(&builder, options)?;
        let configured = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
        let configured = configured.iter().find_map(|key| builder.get_config_value(key));
        if let Some(endpoint) = options.endpoint.clone().or(configured) {
            let is_http = endpoint.starts_with("http://");
            let is_uri = endpoint.parse::<http::Uri>().is_ok();
            if !is_uri || !is_http && !endpoint.starts_with("https://") {
                return Err(invalid(format!(
                    "the endpoint {endpoint:?} is not an http or https URL"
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
        let store = builder.with_retry(retry).with_disable_bulk_delete(true).build();
        Ok(Bucket {
            store: store.map_err(|error| invalid(error.to_string()))?,
            prefix: Path::parse(prefix).map_err(|error| invalid(error.to_string()))?,
        })
    }

    fn path(&self, relative: &str) -> Path {
        self.prefix.parts().chain(relative.split('/').map(Into::into)).collect()
    }

    pub async fn folders(&self) -> io::Result<Vec<String>> {
        let listing = self.store.list_with_delimiter(Some(&self.prefix)).await?;
        let names = listing.common_prefixes.iter().filter_map(Path::filename);
        Ok(names.map(str::to_string).collect())
    }

    pub async fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let objects = self.store.list(Some(&self.path(folder))).map_ok(|object| {
            let name = object.location.filename().unwrap_or_default();
            (format!("{folder}/{name}"), object.size)
        });
        Ok(objects.try_collect().await?)
    }

    pub async fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        Ok(match range {
            Some(range) => self.store.get_range(&self.path(path), range).await?,
            None => self.store.get(&self.path(path)).await?.bytes().await?,
        })
    }

    pub async fn write(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        self.store.put(&self.path(path), bytes.into()).await?;
        Ok(())
    }

    pub async fn upload(&self, path: &str) -> io::Result<MultipartWriter> {
        Ok(MultipartWriter {
            upload: Some(self.store.put_multipart(&self.path(path)).await?),
            buffer: Vec::new(),
        })
    }

    pub async fn delete(&self, path: &str) -> io::Result<()> {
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
fn builder_from_environment() -> Result<AmazonS3Builder> {
    let mut builder = AmazonS3Builder::new();
    for (name, value) in std::env::vars_os() {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        let value = value.trim_start_matches('\u{feff}').trim();
        let key = name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>().ok();
        let Some(key) = key.filter(|_| name.starts_with("AWS_") && !value.is_empty()) else {
            continue;
        };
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
fn check_credentials(builder: &AmazonS3Builder, options: &S3Options) -> Result<()> {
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
    fn upload(&mut self) -> &mut dyn MultipartUpload {
        self.upload
            .as_deref_mut()
            .expect("only `finish` and `drop` end the upload")
    }

    pub async fn append(mut self, bytes: &[u8]) -> io::Result<MultipartWriter> {
        self.buffer.extend_from_slice(bytes);
        // Some S3 servers require all parts of a multipart upload but the last to have the same size.
        while self.buffer.len() > TRANSFER_BYTES {
            let rest = self.buffer.split_off(TRANSFER_BYTES);
            let part = std::mem::replace(&mut self.buffer, rest);
            self.upload().put_part(part.into()).await?;
        }
        Ok(self)
    }

    pub async fn finish(mut self) -> io::Result<()> {
        let part = std::mem::take(&mut self.buffer);
        self.upload().put_part(part.into()).await?;
        self.upload().complete().await?;
        self.upload = None;
        Ok(())
    }
}

impl Drop for MultipartWriter {
    fn drop(&mut self) {
        if let (Some(mut upload), Ok(runtime)) = (self.upload.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(async move { upload.abort().await });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks only the S3 credential settings; no S3 client is built.
    #[test]
    fn both_static_keys_are_required_by_default() {
        let check = |builder: &AmazonS3Builder| check_credentials(builder, &S3Options::default()).is_ok();
        let with_id = AmazonS3Builder::new().with_access_key_id("id");
        assert!(!check(&AmazonS3Builder::new()));
        assert!(!check(&with_id));
        assert!(!check(&with_id.clone().with_secret_access_key("")));
        assert!(check(&with_id.with_secret_access_key("secret")));
    }
}
