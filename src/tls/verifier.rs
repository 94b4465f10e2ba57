//! rustls's questions about what the other side shows, answered.

use super::certificate::Certificate;
use super::chain::{Authorities, Search};
use super::extensions::Usage;
use super::hosts::is_named;
use super::material::Revocations;
use super::rejection::{Rejection, because};
use super::resumption::Expiry;
use super::sni::unmasked;
use crate::config::security::Allowed;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;
use webpki::RawPublicKeyEntity;
use x509_parser::asn1_rs::{Any, FromDer};

/// What certificates are judged by.
#[derive(Debug)]
pub(super) struct Verifier {
    authorities: Option<Arc<Authorities>>,
    revocations: Arc<Revocations>,
    allowed: Allowed,
    algorithms: WebPkiSupportedAlgorithms,
    /// Told to clients, so that they can choose.
    subjects: Vec<DistinguishedName>,
    expiry: Arc<Expiry>,
}

impl Verifier {
    /// Without authorities every certificate is taken.
    pub fn new(
        authorities: Option<Arc<Authorities>>,
        revocations: Arc<Revocations>,
        allowed: Allowed,
        algorithms: WebPkiSupportedAlgorithms,
        expiry: Arc<Expiry>,
    ) -> Verifier {
        let content = |subject: &[u8]| Any::from_der(subject).ok().map(|(_, name)| name.data.to_vec());
        let subjects = authorities.iter().flat_map(|authorities| authorities.subjects());
        let subjects = subjects
            .filter_map(content)
            .map(|name| DistinguishedName::in_sequence(&name));
        Verifier {
            subjects: subjects.collect(),
            authorities,
            revocations,
            allowed,
            algorithms,
            expiry,
        }
    }

    fn judge(
        &self,
        shown: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<Certificate, CertificateError> {
        let parse = |der| Certificate::parse(der).map_err(|error| because(Rejection::Malformed(error)));
        let certificate = parse(shown)?;
        let Some(authorities) = &self.authorities else {
            return Ok(certificate);
        };
        let others: Vec<Certificate> = others.iter().map(parse).collect::<Result<_, _>>()?;
        let search = Search {
            authorities,
            others: &others,
            usage,
            now: i64::try_from(now.as_secs()).unwrap_or(i64::MAX),
            algorithms: self.algorithms,
        };
        self.expiry.include(search.run(&certificate)?);
        match &self.allowed {
            Allowed::CommonNames(names) if !names.contains(&certificate.common_name) => {
                Err(because(Rejection::CommonName(certificate.common_name, names.clone())))
            }
            Allowed::Hosts(hosts) if !hosts.iter().any(|host| is_named(&certificate, host)) => {
                Err(not_valid_for(&certificate, hosts))
            }
            Allowed::All | Allowed::CommonNames(_) | Allowed::Hosts(_) => Ok(certificate),
        }
    }

    /// Whether the other side has the key of what it shows.
    fn has_key(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
        tried: usize,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = Certificate::parse(shown).map_err(|_| CertificateError::BadEncoding)?;
        let key = RawPublicKeyEntity::try_from(&certificate.public_key).map_err(|_| CertificateError::BadEncoding)?;
        let scheme = self
            .algorithms
            .mapping
            .iter()
            .find(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = scheme.map_or(&[][..], |(_, algorithms)| algorithms).iter().take(tried);
        match algorithms.any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }
}

fn not_valid_for(certificate: &Certificate, hosts: &[String]) -> CertificateError {
    let names = &certificate.names;
    let addresses = names.addresses.iter().map(ToString::to_string);
    because(Rejection::Hosts(
        names.hosts.iter().cloned().chain(addresses).collect(),
        hosts.to_vec(),
    ))
}

/// A scheme of TLS 1.3 stands for one algorithm, the first; before that for several.
const OF_TLS13: usize = 1;

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.judge(shown, others, Usage::Client, now)?;
        if self.revocations.contains_any(std::slice::from_ref(shown)) || self.revocations.contains_any(others) {
            return Err(CertificateError::Revoked.into());
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // A client of TLS 1.2 signs the transcript itself, not its hash.
        self.has_key(&unmasked(message), shown, signed, usize::MAX)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.has_key(message, shown, signed, OF_TLS13)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = self.judge(shown, others, Usage::Server, now)?;
        if self.authorities.is_some() && !is_named(&certificate, &host.to_str()) {
            return Err(not_valid_for(&certificate, &[host.to_str().into_owned()]).into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.has_key(message, shown, signed, usize::MAX)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.has_key(message, shown, signed, OF_TLS13)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
