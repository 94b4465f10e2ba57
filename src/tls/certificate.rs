//! The parts of a certificate that verification needs.
//!
//! This rejects what Go's parser rejects: all members must agree on which certificates they trust.

use super::der::{BIT_STRING, DerReader, SEQUENCE};
use super::extensions::Extensions;
use super::names::{SubjectAltNames, ascii};
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use std::collections::HashSet;
use std::ops::RangeInclusive;
use x509_parser::asn1_rs::{Any, Class, Tag};
use x509_parser::certificate::{X509Certificate, X509CertificateParser};
use x509_parser::nom::Parser;

/// An error in a certificate's encoding.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed certificate: {0}")]
pub struct MalformedCertificate(String);

/// The common name of a certificate's subject.
pub fn common_name(certificate: &CertificateDer<'static>) -> Option<String> {
    let parsed = Certificate::parse(certificate).ok()?;
    Some(parsed.common_name)
}

/// The serial numbers of a chain's certificates, by which CRLs name them.
pub fn serial_numbers(chain: &[CertificateDer<'_>]) -> Vec<Vec<u8>> {
    let parsed = chain.iter().filter_map(|der| Certificate::parse(der).ok());
    parsed.map(|certificate| certificate.serial).collect()
}

/// A parsed X.509 certificate.
#[derive(Clone, Debug)]
pub(super) struct Certificate {
    pub der: Vec<u8>,
    pub version: u32,
    /// Subject and issuer are DER-encoded.
    pub subject: Vec<u8>,
    pub issuer: Vec<u8>,
    pub common_name: String,
    pub serial: Vec<u8>,
    /// The validity period, in seconds since 1970.
    pub valid: RangeInclusive<i64>,
    pub public_key: SubjectPublicKeyInfoDer<'static>,
    pub names: SubjectAltNames,
    pub extensions: Extensions,
    pub signature: SignatureWithData,
}

/// A signature with the signed bytes.
#[derive(Clone, Debug)]
pub(super) struct SignatureWithData {
    pub message: Vec<u8>,
    /// The algorithm's identifier, without its outer tag.
    pub algorithm: Vec<u8>,
    pub value: Vec<u8>,
}

impl Certificate {
    /// Parses a certificate.
    pub(super) fn parse(der: &CertificateDer<'_>) -> Result<Certificate, MalformedCertificate> {
        let malformed = |problem: &str| MalformedCertificate(problem.to_string());
        let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
        let (rest, parsed) = parser
            .parse(der)
            .map_err(|error| MalformedCertificate(error.to_string()))?;
        if !rest.is_empty() {
            return Err(malformed("trailing data"));
        }
        let serial = parsed.raw_serial();
        if matches!(serial, [] | [0x80..=0xff, ..] | [0, 0..0x80, ..]) {
            return Err(malformed("negative or padded serial number"));
        }
        if parsed.version().0 > 2 {
            return Err(malformed("unknown version"));
        }
        if parsed.signature_algorithm != parsed.tbs_certificate.signature {
            return Err(malformed("inner and outer signature algorithms differ"));
        }
        let mut attributes = parsed
            .subject()
            .iter_attributes()
            .chain(parsed.issuer().iter_attributes());
        if !attributes.all(|attribute| text(attribute.attr_value()).is_some()) {
            return Err(malformed("invalid string in the subject or issuer"));
        }
        let validity = parsed.validity();
        let common_name = parsed.subject().iter_common_name().last();
        let (names, extensions) = extensions(&parsed)?;
        Ok(Certificate {
            der: der.to_vec(),
            version: parsed.version().0 + 1,
            subject: parsed.subject().as_raw().to_vec(),
            issuer: parsed.issuer().as_raw().to_vec(),
            common_name: common_name.and_then(|name| text(name.attr_value())).unwrap_or_default(),
            serial: plain_serial(serial).to_vec(),
            valid: validity.not_before.timestamp()..=validity.not_after.timestamp(),
            public_key: SubjectPublicKeyInfoDer::from(parsed.public_key().raw.to_vec()),
            names,
            extensions,
            signature: signature(der).ok_or_else(|| malformed("invalid signature field"))?,
        })
    }

    /// Whether two certificates have the same subject, key and names, so that one adds nothing to a chain that contains
    /// the other.
    pub(super) fn is_equivalent(&self, other: &Certificate) -> bool {
        self.subject == other.subject && self.public_key == other.public_key && self.names == other.names
    }
}

fn extensions(certificate: &X509Certificate<'_>) -> Result<(SubjectAltNames, Extensions), MalformedCertificate> {
    let mut names = SubjectAltNames::default();
    let mut extensions = Extensions::default();
    let mut seen = HashSet::new();
    // Only X.509 version 3 has extensions; Go does not read those of other versions.
    for extension in certificate.extensions().iter().filter(|_| certificate.version().0 == 2) {
        let oid = &extension.oid;
        if !seen.insert(oid) {
            return Err(MalformedCertificate(format!("duplicate extension {oid}")));
        }
        let added = extensions.add(&mut names, oid.as_bytes(), extension.critical, extension.value);
        added.ok_or_else(|| MalformedCertificate(format!("invalid extension {oid}")))?;
    }
    Ok((names, extensions))
}

/// Decodes an attribute of an X.509 distinguished name, in any string type that Go supports.
fn text(value: &Any<'_>) -> Option<String> {
    let bytes = value.data;
    let only = |is_valid: fn(&u8) -> bool| ascii(bytes).filter(|_| bytes.iter().all(is_valid)).map(String::from);
    match value.tag() {
        _ if value.class() != Class::Universal || value.header.is_constructed() => None,
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        // `*` and `&` are not allowed in a PrintableString, but common.
        Tag::PrintableString => only(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte)),
        Tag::NumericString => only(|byte| byte.is_ascii_digit() || *byte == b' '),
        Tag::Ia5String => only(u8::is_ascii),
        // Decoded as Latin-1, which is the common practice.
        Tag::T61String => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (units, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks() else {
                return None;
            };
            let decode = |unit: &[u8; 2]| match u16::from_be_bytes(*unit) {
                0xfdd0..=0xfdef | 0xfffe.. => None,
                unit => char::from_u32(unit.into()),
            };
            units.iter().map(decode).collect()
        }
        _ => None,
    }
}

/// A serial number without leading zeros.
pub(super) fn plain_serial(serial: &[u8]) -> &[u8] {
    let start = serial.iter().position(|byte| *byte != 0).unwrap_or(serial.len());
    &serial[start..]
}

/// Splits a signed certificate into the parts of `SEQUENCE { message, algorithm, signature }`.
fn signature(der: &[u8]) -> Option<SignatureWithData> {
    let whole = DerReader(der).read(SEQUENCE)?;
    let mut rest = whole;
    rest.read(SEQUENCE)?;
    Some(SignatureWithData {
        message: whole.0[..whole.0.len() - rest.0.len()].to_vec(),
        algorithm: rest.read(SEQUENCE)?.0.to_vec(),
        // The first byte of a bit string is the number of unused bits.
        value: rest.read(BIT_STRING)?.0.strip_prefix(&[0])?.to_vec(),
    })
}
