//! The CAs that a bucket's server is verified against, chosen as curl chooses them.

use super::settings::{Environment, Variables};
use crate::Result;
use ringd_client::TlsOptions;
use ringd_config::input::Pem;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;

/// The trusted certificates, in DER.
#[derive(Clone, Debug)]
pub(super) struct Trust(Arc<[Vec<u8>]>);

impl Trust {
    /// `AWS_CA_BUNDLE`, or else `SSL_CERT_FILE` and `SSL_CERT_DIR`, replace the system's CAs.
    pub(super) fn load(environment: &Environment, store: &Variables) -> Result<Trust> {
        if let Some(bundle) = read_bundle(store, "AWS_CA_BUNDLE")? {
            return Ok(Trust(bundle.into()));
        }
        let common = Variables::select(environment, "", "SSL_CERT_")?;
        let mut certificates = read_bundle(&common, "SSL_CERT_FILE")?.unwrap_or_default();
        if certificates.is_empty() || common.get("SSL_CERT_DIR").is_some() {
            let native = rustls_native_certs::load_native_certs().certs;
            certificates.extend(native.iter().map(|der| der.to_vec()).filter(|der| is_usable(der)));
        }
        Ok(Trust(certificates.into()))
    }

    /// The configuration has the verifier of ringd's client, which accepts a trusted CA's certificate from a server.
    pub(super) fn config(&self, proxy_ca: Option<String>, skips_verification: bool) -> Result<ClientConfig> {
        let blocks = self.0.iter().map(|der| ("CERTIFICATE".to_string(), Ok(der.clone())));
        let pem = Pem {
            blocks: blocks.collect(),
            ..Pem::default()
        };
        let text = pem.into_text().unwrap_or_default() + &proxy_ca.unwrap_or_default();
        let mut config = if text.is_empty() && !skips_verification {
            // A system without CAs can still use plain HTTP.
            let builder = ClientConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into());
            let builder = builder.with_safe_default_protocol_versions();
            let builder = builder.expect("the default provider has the default versions");
            builder
                .with_root_certificates(RootCertStore::empty())
                .with_no_client_auth()
        } else {
            let options = TlsOptions::new().ca_pem(text).check_listed_names_with(has_common_name);
            options.insecure_skip_verify(skips_verification).rustls_config()?
        };
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }
}

/// A plain `openssl req -x509` names the server only in the common name.
fn has_common_name(der: &[u8], name: &str) -> bool {
    x509_parser::parse_x509_certificate(der).is_ok_and(|(_, certificate)| {
        let common_name = certificate.subject().iter_common_name().last();
        let common_name = common_name.and_then(|found| found.as_str().ok());
        matches!(certificate.subject_alternative_name(), Ok(None))
            && common_name.is_some_and(|found| found.eq_ignore_ascii_case(name))
    })
}

fn read_bundle(variables: &Variables, name: &str) -> Result<Option<Vec<Vec<u8>>>> {
    let Some(content) = variables.read_file(name)? else {
        return Ok(None);
    };
    let blocks = Pem::parse(&content).blocks.into_iter();
    let certificates: Vec<_> = blocks
        .filter_map(|(_, der)| der.ok().filter(|der| is_usable(der)))
        .collect();
    if certificates.is_empty() {
        return Err(variables.invalid(name, "names a file without a valid certificate"));
    }
    Ok(Some(certificates))
}

/// Large bundles have some certificates that rustls cannot parse, and those must not disable the others.
fn is_usable(der: &[u8]) -> bool {
    RootCertStore::empty().add(CertificateDer::from(der)).is_ok()
}
