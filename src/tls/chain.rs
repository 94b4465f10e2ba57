//! Builds a chain from a certificate to a trusted CA, by Go's rules. rustls-webpki verifies the signatures.
//!
//! webpki's own path builder cannot replace this one. It ignores the validity, usages and basic constraints of a root
//! and the key usage of any CA, so it admits clients that etcd refuses. It also refuses what clusters use: X.509 v1, a
//! CA as its own leaf, anyExtendedKeyUsage, and constraints on directory names, email addresses and URIs.

use super::certificate::Certificate;
use super::extensions::CertificateRole;
use super::policies;
use super::rejection::{VerifyError, certificate_error};
use crate::limits::CHAIN_SIGNATURES_MAX;
use rustls::CertificateError;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::UnixTime;
use std::time::Duration;
use webpki::RawPublicKeyEntity;

/// The trusted CAs.
#[derive(Debug, Default)]
pub(super) struct TrustedCas {
    certificates: Vec<Certificate>,
}

impl TrustedCas {
    /// Trusts these certificates.
    pub(super) fn new(certificates: Vec<Certificate>) -> TrustedCas {
        TrustedCas { certificates }
    }

    /// The DER-encoded subjects of the CAs.
    pub(super) fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        self.certificates.iter().map(|certificate| &certificate.subject[..])
    }
}

/// The inputs of a search for a certificate chain from a leaf to a trusted CA.
pub(super) struct ChainSearch<'a> {
    pub cas: &'a TrustedCas,
    /// The certificates that were sent after the leaf.
    pub intermediates: &'a [Certificate],
    pub usage: CertificateRole,
    /// The time of verification, in seconds since 1970.
    pub now: i64,
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl<'a> ChainSearch<'a> {
    /// Finds a valid chain from `leaf` to a trusted CA. Returns the last second at which all of it is valid.
    pub(super) fn run(&self, leaf: &'a Certificate) -> Result<i64, CertificateError> {
        self.check_certificate(leaf)?;
        let mut chain = vec![leaf];
        match self.cas.certificates.iter().any(|trusted| trusted.der == leaf.der) {
            true => self.check_chain(&chain)?,
            false => self.extend(&mut chain, &mut 0)?,
        }
        Ok(chain
            .iter()
            .fold(i64::MAX, |expiry, link| expiry.min(*link.valid.end())))
    }

    /// Extends a certificate chain to a trusted CA, or returns why the last candidate issuer failed.
    fn extend(&self, chain: &mut Vec<&'a Certificate>, signatures: &mut usize) -> Result<(), CertificateError> {
        let last = chain[chain.len() - 1];
        let trusted = self.cas.certificates.iter().map(|trusted| (trusted, true));
        let intermediates = self.intermediates.iter().map(|other| (other, false));
        let mut failure = CertificateError::UnknownIssuer;
        for (parent, is_trusted) in trusted.chain(intermediates) {
            if parent.subject != last.issuer || chain.iter().any(|certificate| certificate.is_equivalent(parent)) {
                continue;
            }
            *signatures += 1;
            if *signatures > CHAIN_SIGNATURES_MAX {
                return Err(certificate_error(VerifyError::TooManyCandidates));
            }
            let checked = self.check_signature(last, parent);
            let checked = checked.and_then(|()| check_issuer(parent, is_trusted, chain.len() - 1));
            chain.push(parent);
            let completed = checked
                .and_then(|()| self.check_certificate(parent))
                .and_then(|()| match is_trusted {
                    true => self.check_chain(chain),
                    false => self.extend(chain, signatures),
                });
            match completed {
                Ok(()) => return Ok(()),
                // Keep the earlier error: a root CA copy sent by the peer must not hide why the trusted one failed.
                Err(CertificateError::UnknownIssuer) => {}
                Err(error) => failure = error,
            }
            chain.pop();
        }
        Err(failure)
    }

    fn check_signature(&self, certificate: &Certificate, parent: &Certificate) -> Result<(), CertificateError> {
        let signature = &certificate.signature;
        // Some encoders give a signature algorithm NULL parameters although it has none.
        let plain = signature
            .algorithm
            .strip_suffix(&[5, 0])
            .unwrap_or(&signature.algorithm);
        let key = RawPublicKeyEntity::try_from(&parent.public_key).map_err(|_| CertificateError::BadEncoding)?;
        let mut algorithms = self.algorithms.all.iter();
        let is_valid = algorithms.any(|algorithm| {
            [plain, &signature.algorithm].contains(&algorithm.signature_alg_id().as_ref())
                && key
                    .verify_signature(*algorithm, &signature.message, &signature.value)
                    .is_ok()
        });
        is_valid.then_some(()).ok_or(CertificateError::BadSignature)
    }

    /// Runs the checks that apply to every certificate of a chain, including the root.
    fn check_certificate(&self, certificate: &Certificate) -> Result<(), CertificateError> {
        let unix = |seconds: i64| UnixTime::since_unix_epoch(Duration::from_secs(seconds.max(0).unsigned_abs()));
        let time = unix(self.now);
        let start = *certificate.valid.start();
        let end = *certificate.valid.end();
        if certificate.extensions.has_unhandled_critical {
            Err(CertificateError::UnhandledCriticalExtension)
        } else if self.now < start {
            Err(CertificateError::NotValidYetContext {
                time,
                not_before: unix(start),
            })
        } else if self.now > end {
            Err(CertificateError::ExpiredContext {
                time,
                not_after: unix(end),
            })
        } else {
            Ok(())
        }
    }

    /// Runs the checks that apply to a whole certificate chain. They run after the signature checks, so that only a
    /// trusted CA can make them expensive.
    fn check_chain(&self, chain: &[&Certificate]) -> Result<(), CertificateError> {
        if chain
            .iter()
            .any(|link| link.extensions.forbidden_usages.contains(&self.usage))
        {
            return Err(CertificateError::InvalidPurpose);
        }
        for (position, issuer) in chain.iter().enumerate() {
            let Some(constraints) = &issuer.extensions.constraints else {
                continue;
            };
            let refused = chain[..position]
                .iter()
                .find_map(|below| constraints.first_refused(&below.names));
            if let Some(name) = refused {
                return Err(certificate_error(VerifyError::NameConstraint(
                    issuer.common_name.clone(),
                    name,
                )));
            }
        }
        let below_root = chain.iter().rev().skip(1);
        let policies: Vec<_> = below_root
            .map(|link| (&link.extensions.policies, link.subject == link.issuer))
            .collect();
        match policies::are_valid(&policies) {
            true => Ok(()),
            false => Err(certificate_error(VerifyError::Policies)),
        }
    }
}

/// Checks that a certificate may act as a CA with this many intermediate CAs below it.
fn check_issuer(issuer: &Certificate, is_trusted: bool, intermediates: usize) -> Result<(), CertificateError> {
    let basic = issuer.extensions.basic;
    // Only X.509 version 3 has basic constraints; older roots are trusted without them.
    let is_ca = basic.map_or(is_trusted && issuer.version < 3, |basic| basic.is_ca);
    if !is_ca || issuer.extensions.forbids_signing {
        return Err(certificate_error(VerifyError::NotCa(issuer.common_name.clone())));
    }
    match basic.and_then(|basic| basic.path_length) {
        Some(limit) if intermediates > limit => {
            Err(certificate_error(VerifyError::PathLength(issuer.common_name.clone())))
        }
        _ => Ok(()),
    }
}
