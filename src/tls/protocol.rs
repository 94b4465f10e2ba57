//! The enabled TLS versions and cipher suites.

use super::p521::P521;
use ringd_config::security::{TlsProtocolSettings, TlsVersion};
use rustls::SupportedProtocolVersion;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::version::{TLS12, TLS13};
use std::sync::Arc;

/// The crypto provider, restricted to the configured cipher suites. As in etcd, TLS 1.3 suites are not configurable.
pub(super) fn provider(protocol: &TlsProtocolSettings) -> Arc<CryptoProvider> {
    let mut provider = aws_lc_rs::default_provider();
    provider.kx_groups.push(&P521);
    // Prefer AES-128, as Go does: it is cheaper, and secure enough.
    provider
        .cipher_suites
        .sort_by_key(|suite| !format!("{:?}", suite.suite()).contains("AES_128"));
    if !protocol.ciphers.is_empty() {
        let is_listed = |name: String| protocol.ciphers.iter().any(|cipher| *cipher == name);
        provider
            .cipher_suites
            .retain(|suite| suite.tls13().is_some() || is_listed(format!("{:?}", suite.suite())));
    }
    Arc::new(provider)
}

/// The TLS versions within the configured range.
pub(super) fn versions(protocol: &TlsProtocolSettings) -> Vec<&'static SupportedProtocolVersion> {
    let known = [(TlsVersion::V1_2, &TLS12), (TlsVersion::V1_3, &TLS13)];
    let enabled = known
        .into_iter()
        .filter(|(version, _)| (protocol.min_version..=protocol.max_version).contains(version));
    enabled.map(|(_, version)| version).collect()
}

#[cfg(test)]
mod tests {
    /// Fails if `.cargo/config.toml` is not applied, or if a new aws-lc-sys ignores its setting.
    #[test]
    fn random_numbers_are_not_seeded_from_cpu_jitter() {
        assert!(::aws_lc_rs::try_fips_cpu_jitter_entropy().is_err());
    }
}
