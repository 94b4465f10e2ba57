//! The client of S3 and of compatible servers.

use super::settings::{self, BucketOptions, Variables};
use super::signer::Signer;
use super::transport::{self, Connector};
use super::versions::VersionLister;
use crate::Result;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::client::HttpConnector;

pub(super) fn open(
    bucket: &str,
    variables: &Variables,
    options: &BucketOptions,
    connector: &Connector,
) -> Result<(AmazonS3, VersionLister)> {
    let mut builder = AmazonS3Builder::new();
    let mut client_options = transport::default_options();
    for (name, key, value) in variables.known() {
        let is_valid = match key {
            Key::Region | Key::DefaultRegion => settings::is_plain_name(value),
            Key::AccessKeyId | Key::Token => settings::is_token(value),
            _ => true,
        };
        variables.check_characters(name, is_valid)?;
        match key {
            Key::Client(key) => client_options = client_options.with_config(key, value),
            key => builder = builder.with_config(key, value),
        }
    }
    let get = |key| builder.get_config_value(&key);
    let has_keys = get(Key::AccessKeyId).is_some() && get(Key::SecretAccessKey).is_some();
    if !has_keys && !options.platform_credentials {
        let variables = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
        return Err(settings::no_credentials("S3", variables));
    }
    let configured = get(Key::S3Endpoint).or(get(Key::Endpoint));
    if let Some(endpoint) = options.s3_endpoint.as_ref().or(configured.as_ref()) {
        client_options = client_options.with_allow_http(settings::is_http(endpoint));
        builder = builder.with_config(Key::S3Endpoint, settings::checked_endpoint(endpoint)?);
    }
    let builder = builder.with_bucket_name(bucket).with_disable_bulk_delete(true);
    let client = connector.connect(&client_options).map_err(settings::unusable)?;
    let builder = builder
        .with_retry(transport::retries())
        .with_client_options(client_options);
    // The signer needs the credentials, which only a finished client reveals.
    let unsigned = builder.clone().with_http_connector(connector.clone()).build();
    let credentials = unsigned.map_err(settings::unusable)?.credentials().clone();
    let builder = builder.with_http_connector(connector.with_signer(Signer::S3(credentials.clone())));
    let store = builder
        .with_credentials(credentials)
        .build()
        .map_err(settings::unusable)?;
    Ok((store.clone(), VersionLister { store, client }))
}
