//! Implements rustls's verifier traits for client and server certificates.

use super::certificate::{Certificate, serial_numbers};
use super::chain::{ChainSearch, TrustedCas};
use super::extensions::CertificateRole;
use super::hosts::is_valid_for_host;
use super::material::RevokedSerialNumbers;
use super::rejection::{VerifyError, certificate_error};
use super::resumption::EarliestCertificateExpiry;
use super::sni::unmasked;
use ringd_config::security::AllowedNames;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;
use webpki::RawPublicKeyEntity;
use x509_parser::asn1_rs::{Any, FromDer};

/// Verifies certificates against the trusted CAs, the revocation lists and the allowed names.
#[derive(Debug)]
pub(super) struct CertificateVerifier {
    cas: Option<Arc<TrustedCas>>,
    revocations: Arc<RevokedSerialNumbers>,
    allowed: AllowedNames,
    algorithms: WebPkiSupportedAlgorithms,
    /// The CA subjects, sent to clients so that they can choose a certificate.
    subjects: Vec<DistinguishedName>,
    expiry: Arc<EarliestCertificateExpiry>,
}

impl CertificateVerifier {
    /// If `cas` is `None`, every well-formed certificate is accepted unless it is revoked.
    pub(super) fn new(
        cas: Option<Arc<TrustedCas>>,
        revocations: Arc<RevokedSerialNumbers>,
        allowed: AllowedNames,
        algorithms: WebPkiSupportedAlgorithms,
        expiry: Arc<EarliestCertificateExpiry>,
    ) -> CertificateVerifier {
        let content = |subject: &[u8]| Any::from_der(subject).ok().map(|(_, name)| name.data.to_vec());
        let subjects = cas.iter().flat_map(|cas| cas.subjects());
        let subjects = subjects
            .filter_map(content)
            .map(|name| DistinguishedName::in_sequence(&name));
        CertificateVerifier {
            subjects: subjects.collect(),
            cas,
            revocations,
            allowed,
            algorithms,
            expiry,
        }
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: CertificateRole,
        now: UnixTime,
    ) -> Result<Certificate, CertificateError> {
        let parse = |der| Certificate::parse(der).map_err(|error| certificate_error(VerifyError::Malformed(error)));
        let certificate = parse(leaf)?;
        let is_revoked = |chain: &[CertificateDer<'_>]| self.revocations.contains_any(&serial_numbers(chain));
        if !self.revocations.is_empty() && (is_revoked(std::slice::from_ref(leaf)) || is_revoked(intermediates)) {
            return Err(CertificateError::Revoked);
        }
        let Some(cas) = &self.cas else {
            return Ok(certificate);
        };
        let intermediates: Vec<Certificate> = intermediates.iter().map(parse).collect::<Result<_, _>>()?;
        let search = ChainSearch {
            cas,
            intermediates: &intermediates,
            usage,
            now: i64::try_from(now.as_secs()).unwrap_or(i64::MAX),
            algorithms: self.algorithms,
        };
        self.expiry.include(search.run(&certificate)?);
        let reason = match &self.allowed {
            AllowedNames::CommonNames(names) if !names.contains(&certificate.common_name) => {
                VerifyError::CommonName(certificate.common_name, names.clone())
            }
            AllowedNames::Hosts(hosts) if !hosts.iter().any(|host| is_valid_for_host(&certificate, host)) => {
                not_valid_for(&certificate, hosts)
            }
            AllowedNames::All | AllowedNames::CommonNames(_) | AllowedNames::Hosts(_) => return Ok(certificate),
        };
        Err(certificate_error(VerifyError::NotAllowed(Box::new(reason))))
    }

    /// Verifies that the peer has the private key of its certificate, trying at most `max_algorithms` algorithms.
    fn verify_handshake_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
        max_algorithms: usize,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = Certificate::parse(leaf).map_err(|_| CertificateError::BadEncoding)?;
        let key = RawPublicKeyEntity::try_from(&certificate.public_key).map_err(|_| CertificateError::BadEncoding)?;
        let scheme = self
            .algorithms
            .mapping
            .iter()
            .find(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = scheme
            .map_or(&[][..], |(_, algorithms)| algorithms)
            .iter()
            .take(max_algorithms);
        match algorithms.any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }
}

fn not_valid_for(certificate: &Certificate, hosts: &[String]) -> VerifyError {
    let names = &certificate.names;
    let addresses = names.addresses.iter().map(ToString::to_string);
    VerifyError::Hosts(names.hosts.iter().cloned().chain(addresses).collect(), hosts.to_vec())
}

/// How many verification algorithms to try per signature scheme in TLS 1.3: only the first. In TLS 1.2 a scheme maps to
/// several.
const TLS13_ALGORITHMS: usize = 1;

impl ClientCertVerifier for CertificateVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(leaf, intermediates, CertificateRole::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // A TLS 1.2 client signs the handshake transcript itself, not its hash, so restore a hidden SNI in it.
        self.verify_handshake_signature(&unmasked(message), leaf, signed, usize::MAX)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_handshake_signature(message, leaf, signed, TLS13_ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for CertificateVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = self.verify(leaf, intermediates, CertificateRole::Server, now)?;
        if self.cas.is_some() && !is_valid_for_host(&certificate, &host.to_str()) {
            return Err(certificate_error(not_valid_for(&certificate, &[host.to_str().into_owned()])).into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_handshake_signature(message, leaf, signed, usize::MAX)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_handshake_signature(message, leaf, signed, TLS13_ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
