//! Versions and ciphers that are spoken.

use crate::config::security::{Protocol, TlsVersion};
use rustls::SupportedProtocolVersion;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::version::{TLS12, TLS13};
use std::sync::Arc;

/// What encrypts, with the ciphers that the flags leave. They say nothing of TLS 1.3, as in etcd.
pub(super) fn provider(protocol: &Protocol) -> Arc<CryptoProvider> {
    let mut provider = aws_lc_rs::default_provider();
    // As Go's order: AES with the shorter key costs less, and is as good.
    provider
        .cipher_suites
        .sort_by_key(|suite| !format!("{:?}", suite.suite()).contains("AES_128"));
    if !protocol.ciphers.is_empty() {
        let is_named = |name: String| protocol.ciphers.iter().any(|cipher| *cipher == name);
        provider
            .cipher_suites
            .retain(|suite| suite.tls13().is_some() || is_named(format!("{:?}", suite.suite())));
    }
    Arc::new(provider)
}

/// The versions that the flags leave.
pub(super) fn versions(protocol: &Protocol) -> Vec<&'static SupportedProtocolVersion> {
    let known = [(TlsVersion::V1_2, &TLS12), (TlsVersion::V1_3, &TLS13)];
    let spoken = known
        .into_iter()
        .filter(|(version, _)| (protocol.min_version..=protocol.max_version).contains(version));
    spoken.map(|(_, version)| version).collect()
}
