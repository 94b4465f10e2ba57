//! The client of Google Cloud Storage.

use super::settings::{self, BucketOptions, Variables};
use super::signer::Signer;
use super::transport::{self, Connector};
use crate::Result;
use object_store::ClientConfigKey;
use object_store::gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder, GoogleConfigKey as Key};
use serde_json::Value;

const DEFAULT_ENDPOINT: &str = "https://storage.googleapis.com";
const KEY_TEXT: &str = "GOOGLE_SERVICE_ACCOUNT_KEY";
const KEY_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";

pub(super) fn open(
    bucket: &str,
    variables: &Variables,
    options: &BucketOptions,
    connector: &Connector,
) -> Result<GoogleCloudStorage> {
    let mut builder = GoogleCloudStorageBuilder::new().with_client_options(transport::default_options());
    for (_, key, value) in variables.known() {
        if let Key::Client(_) = key {
            builder = builder.with_config(key, value);
        }
    }
    if let Some(text) = variables.get(KEY_TEXT) {
        builder = with_key(builder, variables, KEY_TEXT, text.as_bytes())?;
    } else if let Some(content) = variables.read_file(KEY_FILE)? {
        builder = with_key(builder, variables, KEY_FILE, &content)?;
    } else if !options.platform_credentials {
        return Err(settings::no_credentials("Google", &format!("{KEY_FILE} or {KEY_TEXT}")));
    }
    let endpoint = settings::checked_endpoint(variables.get("GOOGLE_BASE_URL").unwrap_or(DEFAULT_ENDPOINT))?;
    let allows_http = settings::is_http(endpoint).to_string();
    let builder = builder.with_config(Key::Client(ClientConfigKey::AllowHttp), allows_http);
    let builder = builder.with_base_url(endpoint).with_bucket_name(bucket);
    // Objects are deleted one at a time, and not every endpoint has the JSON API's batches.
    let builder = builder.with_disable_bulk_delete(true);
    let builder = builder.with_http_connector(connector.with_signer(Signer::Google));
    builder
        .with_retry(transport::retries())
        .build()
        .map_err(settings::unusable)
}

/// Checks the key's form first, because the client's errors quote what it cannot parse.
fn with_key(
    builder: GoogleCloudStorageBuilder,
    variables: &Variables,
    name: &str,
    content: &[u8],
) -> Result<GoogleCloudStorageBuilder> {
    let text = ringd_config::input::text(content).unwrap_or_default();
    let key: Value = serde_json::from_str(&text).unwrap_or_default();
    match (key["type"].as_str(), variables.get(KEY_FILE)) {
        (Some("service_account"), _) => Ok(builder.with_service_account_key(text)),
        (Some("authorized_user"), Some(path)) if name == KEY_FILE => Ok(builder.with_application_credentials(path)),
        _ => Err(variables.invalid(name, "does not hold the JSON key of a service account")),
    }
}
