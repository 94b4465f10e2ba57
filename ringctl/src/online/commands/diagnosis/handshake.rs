//! What a TLS port shows to a caller without a certificate.

use super::probe::{Fact, Unknown, by};
use super::text::clean;
use crate::online::http::Origin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::time::Instant;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

#[derive(Clone, Debug)]
pub struct Certificate {
    pub subject: String,
    pub issuer: String,
    /// In seconds since 1970.
    pub not_after: i64,
}

impl Certificate {
    pub fn parse(der: &[u8]) -> Option<Certificate> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        Some(Certificate {
            subject: clean(certificate.subject()),
            issuer: clean(certificate.issuer()),
            not_after: certificate.validity().not_after.timestamp(),
        })
    }
}

#[derive(Clone)]
pub struct Handshake {
    pub chain: Vec<Certificate>,
    /// ringd and etcd ask for a certificate only if they require one.
    pub requires_certificate: bool,
}

impl Handshake {
    /// Nothing is sent on the connection, so the server need not be trusted, and its certificate may have expired.
    pub async fn observe(origin: &Origin, deadline: Instant) -> Fact<Handshake> {
        let observer = Arc::new(Observer::default());
        let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(std::io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(observer.clone())
            .with_client_cert_resolver(observer.clone());
        let result = by(deadline, origin.handshake(config, "")).await;
        let requires_certificate = observer.was_asked.load(Ordering::Relaxed);
        match (result, observer.chain.get().cloned()) {
            (Err(cause), chain) if chain.is_none() || !requires_certificate => Err(cause),
            (_, Some(Some(chain))) => Ok(Handshake {
                chain,
                requires_certificate,
            }),
            _ => Err(Unknown::new("its certificate cannot be parsed")),
        }
    }
}

#[derive(Debug, Default)]
struct Observer {
    chain: OnceLock<Option<Vec<Certificate>>>,
    was_asked: AtomicBool,
}

impl ResolvesClientCert for Observer {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.was_asked.store(true, Ordering::Relaxed);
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
        Ok(ServerCertVerified::assertion())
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
