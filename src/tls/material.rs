//! What files are made of: a certificate with its key, authorities, revoked serial numbers.

use super::certificate::{Certificate, plain_serial};
use super::chain::Authorities;
use super::files::{File, TlsError};
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use std::collections::HashSet;
use x509_parser::asn1_rs::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

/// A certificate and its key, of a file each; both may be in one. The certificate is the one that the key is of,
/// wherever it stands; behind it come those that lead to an authority.
pub(super) fn certified_key(files: &[File]) -> Result<CertifiedKey, TlsError> {
    let (shown, secret) = (&files[0], &files[1]);
    let key =
        any_supported_type(&secret.key()?).map_err(|error| secret.error(format!("this key can't be used: {error}")))?;
    let mut left = Vec::new();
    for der in shown.certificates()? {
        let certificate = Certificate::parse(&der).map_err(|error| shown.error(error))?;
        left.push((certificate, der));
    }
    let public = key.public_key();
    let own = left
        .iter()
        .position(|(certificate, _)| public.as_ref() == Some(&certificate.public_key));
    let Some(own) = own else {
        let problem = format!("it has no certificate of the key in {}", secret.path().display());
        return Err(shown.error(problem));
    };
    let mut chain = vec![left.remove(own)];
    while !left.is_empty() {
        let issuer = &chain[chain.len() - 1].0.issuer;
        let next = left.iter().position(|(certificate, _)| certificate.subject == *issuer);
        chain.push(left.remove(next.unwrap_or(0)));
    }
    let chain = chain.into_iter().map(|(_, der)| der).collect();
    Ok(CertifiedKey::new(chain, key))
}

/// The authorities in a file.
pub(super) fn authorities(files: &[File]) -> Result<Authorities, TlsError> {
    let file = &files[0];
    let parsed: Result<Vec<Certificate>, _> = file.certificates()?.iter().map(Certificate::parse).collect();
    parsed.map(Authorities::new).map_err(|error| file.error(error))
}

/// Serial numbers of certificates that count no more. As in etcd the issuer does not matter.
#[derive(Debug, Default)]
pub struct Revocations {
    serials: HashSet<Vec<u8>>,
}

impl Revocations {
    /// Whether one of these certificates was revoked.
    pub fn contains_any(&self, shown: &[CertificateDer<'_>]) -> bool {
        let mut parsed = shown.iter().filter_map(|der| Certificate::parse(der).ok());
        !self.serials.is_empty() && parsed.any(|certificate| self.serials.contains(&certificate.serial))
    }
}

/// The revocations in a file.
pub(super) fn revocations(files: &[File]) -> Result<Revocations, TlsError> {
    let file = &files[0];
    let mut serials = HashSet::new();
    for der in file.revocation_lists()? {
        let (_, list) = CertificateRevocationList::from_der(&der).map_err(|error| file.error(error))?;
        serials.extend(
            list.iter_revoked_certificates()
                .map(|revoked| plain_serial(revoked.raw_serial()).to_vec()),
        );
    }
    Ok(Revocations { serials })
}
