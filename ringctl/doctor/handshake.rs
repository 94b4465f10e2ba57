//! What a TLS port shows to a caller without a certificate.

use super::probe::{Fact, Unknown, by};
use super::text::clean;
use ringctl_online::http::Origin;
use std::sync::{Arc, OnceLock};
use tokio::time::Instant;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{ResolvesClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

#[derive(Clone, Debug)]
pub(crate) struct Certificate {
    pub subject: String,
    pub issuer: String,
    /// In seconds since 1970.
    pub not_after: i64,
    pub raw_subject: Vec<u8>,
    pub raw_issuer: Vec<u8>,
    pub has_server_auth: bool,
    pub has_client_auth: bool,
    der: CertificateDer<'static>,
}

impl Certificate {
    pub(super) fn parse(der: &[u8]) -> Option<Certificate> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let usage = certificate.extended_key_usage().ok().flatten().map(|usage| usage.value);
        Some(Certificate {
            subject: clean(certificate.subject()),
            issuer: clean(certificate.issuer()),
            not_after: certificate.validity().not_after.timestamp(),
            raw_subject: certificate.subject().as_raw().to_vec(),
            raw_issuer: certificate.issuer().as_raw().to_vec(),
            has_server_auth: usage.is_none_or(|usage| usage.any || usage.server_auth),
            has_client_auth: usage.is_none_or(|usage| usage.any || usage.client_auth),
            der: der.to_vec().into(),
        })
    }

    /// Whether it has a SAN for this host name or address.
    pub(super) fn names(&self, host: &str) -> Fact<bool> {
        match (ParsedCertificate::try_from(&self.der), ServerName::try_from(host)) {
            (Ok(parsed), Ok(name)) => Ok(verify_server_name(&parsed, &name).is_ok()),
            _ => Err(Unknown::new("its certificate's names cannot be verified")),
        }
    }
}

#[derive(Clone)]
pub(crate) struct Handshake {
    pub chain: Vec<Certificate>,
    /// ringd and etcd ask for a certificate only if they require one.
    pub requires_certificate: bool,
    /// The names of the CAs from which it accepts one, in DER.
    pub trusted: Vec<Vec<u8>>,
}

impl Handshake {
    /// The handshake is given up once the server has shown its certificate. So the server need not be trusted, and a
    /// member does not count a client without a certificate.
    pub(super) async fn observe(origin: &Origin, deadline: Instant) -> Fact<Handshake> {
        let observer = Arc::new(Observer::default());
        let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(std::io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(observer.clone())
            .with_client_cert_resolver(observer.clone());
        let result = by(deadline, origin.handshake(config, "")).await;
        let requires_certificate = observer.trusted.get().is_some();
        match (result, observer.chain.get().cloned()) {
            (Err(cause), None) => Err(cause),
            (_, Some(Some(chain))) => Ok(Handshake {
                chain,
                requires_certificate,
                trusted: observer.trusted.get().cloned().unwrap_or_default(),
            }),
            _ => Err(Unknown::new("its certificate cannot be parsed")),
        }
    }

    /// Whether the chain leads to one of these CAs; `None` if it fails for another reason, which Go may not mind.
    pub(super) fn is_signed_by(&self, authorities: &[Certificate]) -> Option<bool> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities.iter().map(|authority| authority.der.clone()));
        let (leaf, issuers) = self.chain.split_first()?;
        let leaf = ParsedCertificate::try_from(&leaf.der).ok()?;
        let issuers = Vec::from_iter(issuers.iter().map(|issuer| issuer.der.clone()));
        let algorithms = default_provider().signature_verification_algorithms.all;
        match verify_server_cert_signed_by_trust_anchor(&leaf, &roots, &issuers, UnixTime::now(), algorithms) {
            Ok(()) => Some(true),
            Err(Error::InvalidCertificate(CertificateError::BadSignature)) => Some(false),
            Err(_) => None,
        }
    }
}

#[derive(Debug, Default)]
struct Observer {
    chain: OnceLock<Option<Vec<Certificate>>>,
    /// Set when the server asks for a certificate.
    trusted: OnceLock<Vec<Vec<u8>>>,
}

impl ResolvesClientCert for Observer {
    fn resolve(&self, names: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.trusted
            .get_or_init(|| names.iter().map(|name| name.to_vec()).collect());
        None
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ServerCertVerifier for Observer {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let issuers = intermediates.iter().map(|der| Certificate::parse(der));
        self.chain
            .get_or_init(|| [Certificate::parse(leaf)].into_iter().chain(issuers).collect());
        Err(CertificateError::ApplicationVerificationFailure.into())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        default_provider().signature_verification_algorithms.supported_schemes()
    }
}
