//! The flags and environment variables that configure a bucket, and the checks that all stores share.
//!
//! The clients panic on a value that does not fit into a header or a URL, so such values are checked here.

use crate::{Error, Result, secret};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::str::FromStr;

/// Settings in addition to the `AWS_*`, `AZURE_*` and `GOOGLE_*` environment variables.
#[derive(Clone, Debug, Default)]
pub struct BucketOptions {
    pub s3_endpoint: Option<String>,
    /// Whether to read an S3 bucket's objects as they were written, whatever has been deleted or replaced since.
    pub s3_versions: bool,
    /// Whether credentials may come from the platform: a workload identity, a metadata service or a cloud's CLI.
    pub platform_credentials: bool,
    /// If any of a store's variables is also set with this before its name, only such variables apply. So one command
    /// can open two buckets with different credentials.
    pub variable_prefix: String,
}

pub(super) type Environment = BTreeMap<OsString, OsString>;

/// The variables of one store, trimmed and without the empty ones.
pub(super) struct Variables {
    /// The prefix that the names have in the environment, and lack in `values`.
    prefix: String,
    values: BTreeMap<String, String>,
}

impl Variables {
    /// Selects the variables whose names start with `family`.
    pub(super) fn select(environment: &Environment, prefix: &str, family: &str) -> Result<Variables> {
        let own = format!("{prefix}{family}");
        let has_own = environment.keys().any(|name| name.to_string_lossy().starts_with(&own));
        let prefix = if has_own { prefix } else { "" };
        let mut values = BTreeMap::new();
        for (name, value) in environment {
            let name = name.to_string_lossy();
            let Some(plain) = name.strip_prefix(prefix).filter(|plain| plain.starts_with(family)) else {
                continue;
            };
            let value = value.to_str();
            let value = value.ok_or_else(|| Error::Config(format!("{name} is not UTF-8")))?;
            let value = value.trim_start_matches('\u{feff}').trim();
            if !value.is_empty() {
                values.insert(plain.to_string(), value.to_string());
            }
        }
        let prefix = prefix.to_string();
        Ok(Variables { prefix, values })
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// The name, key and value of each variable that the store's client knows.
    pub(super) fn known<Key: FromStr>(&self) -> impl Iterator<Item = (&str, Key, &str)> {
        self.values.iter().filter_map(|(name, value)| {
            let key = name.to_ascii_lowercase().parse().ok()?;
            Some((name.as_str(), key, value.as_str()))
        })
    }

    /// An error about a variable. It omits the value, which may be a secret.
    pub(super) fn invalid(&self, name: &str, problem: &str) -> Error {
        Error::Config(format!("{}{name} {problem}", self.prefix))
    }

    pub(super) fn check_characters(&self, name: &str, is_valid: bool) -> Result<()> {
        if is_valid {
            return Ok(());
        }
        Err(self.invalid(name, "contains a space, a line break or another invalid character"))
    }

    /// Reads the file that a variable names, if it is set.
    pub(super) fn read_file(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let Some(path) = self.get(name) else { return Ok(None) };
        std::fs::read(path).map(Some).map_err(|error| {
            if secret::may_be_key(path) || path.starts_with('{') {
                self.invalid(name, &format!("must be the name of a file: {error}"))
            } else {
                self.invalid(name, &format!("names {path}, which cannot be read: {error}"))
            }
        })
    }
}

pub(super) fn is_plain_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

pub(super) fn is_token(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Returns an endpoint without its final slash. The clients' errors quote it, so it must not hold credentials.
pub(super) fn checked_endpoint(endpoint: &str) -> Result<&str> {
    let is_url = endpoint.parse::<http::Uri>().is_ok() && endpoint.parse::<reqwest::Url>().is_ok();
    let shown = secret::hide_credentials(endpoint);
    if is_url && shown == endpoint && (is_http(endpoint) || endpoint.starts_with("https://")) {
        return Ok(endpoint.trim_end_matches('/'));
    }
    Err(Error::Config(format!(
        "the endpoint {shown:?} is not an http or https URL without credentials or a query"
    )))
}

pub(super) fn is_http(endpoint: &str) -> bool {
    endpoint.starts_with("http://")
}

/// Without credentials the clients would contact a metadata service, which the operator must request explicitly.
pub(super) fn no_credentials(store: &str, variables: &str) -> Error {
    Error::Config(format!(
        "no {store} credentials: set {variables}, or pass --platform-credentials to use the identity of this machine \
         or pod"
    ))
}

pub(super) fn unusable(error: object_store::Error) -> Error {
    Error::Config(format!("cannot use the bucket: {error}"))
}
