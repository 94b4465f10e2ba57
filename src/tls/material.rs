//! Builds TLS material from files: a certificate chain with its key, trusted CAs, and revoked serial numbers.

use super::certificate::{Certificate, plain_serial};
use super::chain::TrustedCas;
use super::files::{LoadedTlsFile, TlsError};
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::sign::CertifiedKey;
use std::collections::HashSet;
use x509_parser::asn1_rs::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

/// Loads a certificate chain and its key from two files, which may be the same. The leaf is the certificate that
/// matches the key, wherever it is in the file; the others follow in issuer order.
pub(super) fn certified_key(files: &[LoadedTlsFile]) -> Result<CertifiedKey, TlsError> {
    let certificate_file = &files[0];
    let key_file = &files[1];
    let key = any_supported_type(&key_file.key()?)
        .map_err(|error| key_file.error(format!("unsupported private key: {error}")))?;
    let mut remaining = Vec::new();
    for der in certificate_file.certificates()? {
        let certificate = Certificate::parse(&der).map_err(|error| certificate_file.error(error))?;
        remaining.push((certificate, der));
    }
    let public = key.public_key();
    let leaf = remaining
        .iter()
        .position(|(certificate, _)| public.as_ref() == Some(&certificate.public_key));
    let Some(leaf) = leaf else {
        let problem = format!(
            "no certificate matches the private key in {}",
            key_file.path().display()
        );
        return Err(certificate_file.error(problem));
    };
    let mut chain = vec![remaining.remove(leaf)];
    while !remaining.is_empty() {
        let issuer = &chain[chain.len() - 1].0.issuer;
        let next = remaining
            .iter()
            .position(|(certificate, _)| certificate.subject == *issuer);
        chain.push(remaining.remove(next.unwrap_or(0)));
    }
    let chain = chain.into_iter().map(|(_, der)| der).collect();
    Ok(CertifiedKey::new(chain, key))
}

/// Loads the trusted CAs from a file.
pub(super) fn trusted_cas(files: &[LoadedTlsFile]) -> Result<TrustedCas, TlsError> {
    let file = &files[0];
    let parsed: Result<Vec<Certificate>, _> = file.certificates()?.iter().map(Certificate::parse).collect();
    parsed.map(TrustedCas::new).map_err(|error| file.error(error))
}

/// The serial numbers of revoked certificates. As in etcd, the issuer is ignored.
#[derive(Debug, Default)]
pub struct RevokedSerialNumbers {
    pub(super) serials: HashSet<Vec<u8>>,
}

impl RevokedSerialNumbers {
    /// Whether no certificate is revoked.
    pub fn is_empty(&self) -> bool {
        self.serials.is_empty()
    }

    /// Whether one of the certificates with these serial numbers was revoked.
    pub fn contains_any(&self, serials: &[Vec<u8>]) -> bool {
        serials.iter().any(|serial| self.serials.contains(serial))
    }
}

/// Loads the certificate revocation lists (CRLs) from a file.
pub(super) fn revocations(files: &[LoadedTlsFile]) -> Result<RevokedSerialNumbers, TlsError> {
    let file = &files[0];
    let mut serials = HashSet::new();
    for der in file.revocation_lists()? {
        // Files in DER can be concatenated too, and a list that is skipped would admit what it revokes.
        let mut rest = &der[..];
        loop {
            let (after, list) = CertificateRevocationList::from_der(rest).map_err(|error| file.error(error))?;
            let revoked = list.iter_revoked_certificates();
            serials.extend(revoked.map(|revoked| plain_serial(revoked.raw_serial()).to_vec()));
            rest = after.trim_ascii_start();
            if rest.iter().all(|byte| *byte == 0) {
                break;
            }
        }
    }
    Ok(RevokedSerialNumbers { serials })
}
