//! The client of Azure Blob Storage.

use super::settings::{self, BucketOptions, Variables};
use super::signer::Signer;
use super::transport::{self, Connector};
use crate::{Error, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::{Method, StatusCode};
use object_store::azure::{AzureConfigKey as Key, MicrosoftAzure, MicrosoftAzureBuilder};
use object_store::client::{HttpClient, HttpConnector};
use object_store::path::Path;
use object_store::{ClientConfigKey, ClientOptions};
use std::io;

const CONNECTION_STRING: &str = "AZURE_STORAGE_CONNECTION_STRING";
/// The names that the `az` command uses, and the client does not know.
const CLI_VARIABLES: [(&str, Key); 3] = [
    ("AZURE_STORAGE_ACCOUNT", Key::AccountName),
    ("AZURE_STORAGE_KEY", Key::AccessKey),
    ("AZURE_STORAGE_SERVICE_ENDPOINT", Key::Endpoint),
];
/// The client's names for the credentials that need no platform, and the settings that each consists of.
const STATIC_CREDENTIALS: [(&str, &[Key]); 4] = [
    ("access_key", &[Key::AccessKey]),
    ("sas_token", &[Key::SasKey]),
    ("bearer_token", &[Key::Token]),
    ("client_secret", &[Key::ClientId, Key::ClientSecret, Key::AuthorityId]),
];

/// Deletes single blobs. The client deletes only in batches, whose errors omit their cause, and which not every
/// credential and server allows.
pub(super) struct BlobDeleter {
    http: HttpClient,
    container: reqwest::Url,
}

pub(super) fn open(
    container: &str,
    variables: &Variables,
    options: &BucketOptions,
    connector: &Connector,
) -> Result<(MicrosoftAzure, BlobDeleter)> {
    let mut builder = MicrosoftAzureBuilder::new();
    let mut client_options = transport::default_options();
    for (name, key, value) in read_settings(variables)? {
        match key {
            Key::AccountName | Key::AuthorityId => variables.check_characters(name, settings::is_plain_name(&value))?,
            Key::Token | Key::SasKey => variables.check_characters(name, settings::is_token(&value))?,
            Key::AuthorityHost => settings::checked_endpoint(&value).map(drop)?,
            Key::AccessKey if BASE64_STANDARD.decode(&value).is_err() => {
                return Err(variables.invalid(name, "has an account key that is not in base64"));
            }
            Key::Client(key) => client_options = client_options.with_config(key, &value),
            _ => {}
        }
        builder = builder.with_config(key, value);
    }
    let get = |key: &Key| builder.get_config_value(key);
    let credential = (STATIC_CREDENTIALS.iter()).find(|(_, keys)| keys.iter().all(|key| get(key).is_some()));
    let (account, endpoint) = match (get(&Key::AccountName), get(&Key::Endpoint)) {
        (Some(account), Some(endpoint)) => (account, endpoint),
        (Some(account), None) => (account.clone(), format!("https://{account}.blob.core.windows.net")),
        // Only a signature with the account's key contains the account's name.
        (None, Some(endpoint)) if get(&Key::AccessKey).is_none() => (String::new(), endpoint),
        (None, _) => {
            let message = format!("no Azure storage account: set AZURE_STORAGE_ACCOUNT or {CONNECTION_STRING}");
            return Err(Error::Config(message));
        }
    };
    if let Some((kind, _)) = credential {
        builder = builder.with_credential_type(*kind);
    } else if !options.platform_credentials {
        let variables = "AZURE_STORAGE_KEY, AZURE_STORAGE_SAS_TOKEN, or AZURE_CLIENT_ID with AZURE_CLIENT_SECRET and \
                         AZURE_TENANT_ID";
        return Err(settings::no_credentials("Azure", variables));
    } else if let Ok(identity_endpoint) = std::env::var("IDENTITY_ENDPOINT") {
        builder = builder.with_msi_endpoint(settings::checked_endpoint(&identity_endpoint)?);
    }
    let endpoint = settings::checked_endpoint(&endpoint)?;
    let client_options =
        client_options.with_config(ClientConfigKey::AllowHttp, settings::is_http(endpoint).to_string());
    let builder = builder.with_account(&account).with_container_name(container);
    let builder = builder.with_endpoint(endpoint.to_string()).with_use_emulator(false);
    let url = reqwest::Url::parse(&format!("{endpoint}/{container}"));
    let url = url.map_err(|error| Error::Config(format!("cannot use the endpoint {endpoint:?}: {error}")))?;
    build(builder, account, url, &client_options, connector).map_err(settings::unusable)
}

fn build(
    builder: MicrosoftAzureBuilder,
    account: String,
    container: reqwest::Url,
    options: &ClientOptions,
    connector: &Connector,
) -> object_store::Result<(MicrosoftAzure, BlobDeleter)> {
    let builder = builder.with_client_options(options.clone());
    let builder = builder.with_retry(transport::retries());
    // The signer needs the credentials, which only a finished client reveals.
    let unsigned = builder.clone().with_http_connector(connector.clone()).build()?;
    let credentials = unsigned.credentials().clone();
    let builder = builder.with_credentials(credentials.clone()).with_skip_signature(true);
    let connector = connector.with_signer(Signer::Azure { credentials, account });
    let http = connector.connect(options)?;
    let store = builder.with_http_connector(connector).build()?;
    Ok((store, BlobDeleter { http, container }))
}

/// Each setting, with the variable that it comes from. As with `az`, a connection string replaces the variables for the
/// account, its endpoint and its keys.
fn read_settings(variables: &Variables) -> Result<Vec<(&str, Key, String)>> {
    let of_cli = (CLI_VARIABLES.into_iter()).filter_map(|(name, key)| Some((name, key, variables.get(name)?)));
    let all = of_cli.chain(variables.known());
    let mut all: Vec<_> = all.map(|(name, key, value)| (name, key, value.to_string())).collect();
    let Some(text) = variables.get(CONNECTION_STRING) else {
        return Ok(all);
    };
    let fields = text.split(';').filter(|field| !field.trim().is_empty());
    let fields: Option<Vec<_>> = fields.map(|field| field.split_once('=')).collect();
    let fields = fields.ok_or_else(|| variables.invalid(CONNECTION_STRING, "is not a list of NAME=VALUE;"))?;
    let field = |wanted: &str| {
        let found = fields.iter().find(|(name, _)| name.trim().eq_ignore_ascii_case(wanted));
        found.map(|(_, value)| value.trim().to_string())
    };
    let endpoint = field("BlobEndpoint").or_else(|| {
        let scheme = field("DefaultEndpointsProtocol").unwrap_or_else(|| "https".to_string());
        let suffix = field("EndpointSuffix").unwrap_or_else(|| "core.windows.net".to_string());
        Some(format!("{scheme}://{}.blob.{suffix}", field("AccountName")?))
    });
    for (key, value) in [
        (Key::AccountName, field("AccountName")),
        (Key::AccessKey, field("AccountKey")),
        (Key::SasKey, field("SharedAccessSignature")),
        (Key::Endpoint, endpoint),
    ] {
        all.retain(|(_, other, _)| *other != key);
        all.extend(value.map(|value| (CONNECTION_STRING, key, value)));
    }
    Ok(all)
}

impl BlobDeleter {
    pub(super) async fn delete(&self, path: &Path) -> object_store::Result<()> {
        let failed = |source| object_store::Error::Generic { store: "Azure", source };
        let mut url = self.container.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.extend(path.parts());
        }
        let request = http::Request::builder().method(Method::DELETE).uri(url.as_str());
        let request = request
            .body(Bytes::new().into())
            .map_err(|error| failed(error.into()))?;
        let response = self.http.execute(request).await.map_err(|error| failed(error.into()))?;
        let status = response.status();
        if status.is_success() || status == StatusCode::NOT_FOUND {
            return Ok(());
        }
        let body = response.into_body().bytes().await.unwrap_or_default();
        let cause = io::Error::other(format!("{status}: {}", String::from_utf8_lossy(&body)));
        Err(failed(cause.into()))
    }
}
