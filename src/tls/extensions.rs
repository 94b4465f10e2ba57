//! Parses X.509 certificate extensions. Understands and rejects the same extensions as Go's `crypto/x509`.

use super::constraints::NameConstraints;
use super::der::{BIT_STRING, BOOLEAN, CONSTRUCTED_CONTEXT, CONTEXT, DerReader, INTEGER, OCTET_STRING, OID, SEQUENCE};
use super::names::{SubjectAltNames, URI};
use super::policies::CertificatePolicies;

const AUTHORITY_INFO_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];
const ANY_USAGE: &[u8] = &[0x55, 0x1d, 0x25, 0];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// Whether a certificate is presented by a TLS client or a TLS server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CertificateRole {
    Client,
    Server,
}

/// The basic constraints extension.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BasicConstraints {
    pub is_ca: bool,
    /// The maximum number of intermediate CAs below this one.
    pub path_length: Option<usize>,
}

/// The X.509 extensions that affect trust.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extensions {
    pub basic: Option<BasicConstraints>,
    /// The certificate has a key usage extension without keyCertSign.
    pub forbids_signing: bool,
    /// The roles (client or server) that the extended key usage omits.
    pub forbidden_usages: Vec<CertificateRole>,
    pub constraints: Option<NameConstraints>,
    pub policies: CertificatePolicies,
    pub has_unhandled_critical: bool,
}

impl Extensions {
    /// Parses an X.509 extension into `self`, or subject alternative names into `names`; `None` if it is invalid.
    pub(super) fn add(
        &mut self,
        names: &mut SubjectAltNames,
        oid: &[u8],
        is_critical: bool,
        value: &[u8],
    ) -> Option<()> {
        let is_handled = match oid {
            // The key identifier and authority information access extensions must not be critical.
            [0x55, 0x1d, 14 | 35] | AUTHORITY_INFO_ACCESS if is_critical => return None,
            [0x55, 0x1d, number] => self.add_standard(names, *number, DerReader(value))?,
            AUTHORITY_INFO_ACCESS => DerReader(value).read(SEQUENCE)?.all(access_location).map(|_| true)?,
            _ => false,
        };
        self.has_unhandled_critical |= is_critical && !is_handled;
        Some(())
    }

    /// Parses the X.509 extension with the OID 2.5.29.`number` into `self`. Returns whether all of it is understood.
    fn add_standard(&mut self, names: &mut SubjectAltNames, number: u8, mut value: DerReader<'_>) -> Option<bool> {
        // Go ignores a negative certificate count in a constraint.
        let count = |number: Option<i64>| number.and_then(|number| usize::try_from(number).ok());
        match number {
            14 => _ = value.read(OCTET_STRING)?,
            15 => self.forbids_signing = forbids_signing(value)?,
            17 => {
                *names = SubjectAltNames::parse(value)?;
                return Some(*names != SubjectAltNames::default());
            }
            19 => self.basic = Some(basic_constraints(value)?),
            30 => {
                return Some(
                    !self
                        .constraints
                        .insert(NameConstraints::parse(value)?)
                        .has_unsupported(),
                );
            }
            31 => _ = value.read(SEQUENCE)?.all(distribution_point)?,
            32 => {
                let asserted = value.read(SEQUENCE)?.all(|list| list.read(SEQUENCE)?.oid())?;
                let is_unique = asserted.iter().all(|oid| self.policies.asserted.insert(oid.to_vec()));
                is_unique.then_some(())?;
            }
            33 => {
                self.policies.mappings = value.read(SEQUENCE)?.all(|list| {
                    let mut pair = list.read(SEQUENCE)?;
                    Some((pair.read(OID)?.0.to_vec(), pair.read(OID)?.0.to_vec()))
                })?;
            }
            35 => _ = value.read(SEQUENCE)?.optional(CONTEXT)?,
            36 => {
                let mut limits = value.read(SEQUENCE)?;
                self.policies.require_explicit = count(limits.optional_integer(CONTEXT)?);
                self.policies.inhibit_mapping = count(limits.optional_integer(CONTEXT + 1)?);
            }
            37 => {
                let listed = value.read(SEQUENCE)?.all(DerReader::oid)?;
                let is_limited = !listed.is_empty() && !listed.contains(&ANY_USAGE);
                let all = [
                    (CertificateRole::Client, CLIENT_AUTH),
                    (CertificateRole::Server, SERVER_AUTH),
                ];
                let missing = all.into_iter().filter(|(_, oid)| is_limited && !listed.contains(oid));
                self.forbidden_usages = missing.map(|(usage, _)| usage).collect();
            }
            54 => self.policies.inhibit_any = count(Some(value.optional_integer(INTEGER)??)),
            _ => return Some(false),
        }
        Some(true)
    }
}

/// Whether a key usage extension forbids signing certificates. One without any bit restricts nothing.
fn forbids_signing(mut value: DerReader<'_>) -> Option<bool> {
    const KEY_CERT_SIGN: u8 = 0x80 >> 5;
    let (unused, bits) = value.read(BIT_STRING)?.0.split_first()?;
    let padding = 1u8.checked_shl(u32::from(*unused))? - 1;
    let byte = |number: usize| bits.get(number).copied().unwrap_or_default();
    let is_valid = bits.last().map_or(padding, |last| last & padding) == 0;
    is_valid.then(|| (byte(0) != 0 || byte(1) & 0x80 != 0) && byte(0) & KEY_CERT_SIGN == 0)
}

fn basic_constraints(mut value: DerReader<'_>) -> Option<BasicConstraints> {
    let mut fields = value.read(SEQUENCE)?;
    let is_ca = match fields.optional(BOOLEAN)? {
        None | Some(DerReader([0])) => false,
        Some(DerReader([0xff])) => true,
        Some(_) => return None,
    };
    let path_length = fields
        .optional_integer(INTEGER)?
        .map(usize::try_from)
        .transpose()
        .ok()?;
    Some(BasicConstraints { is_ca, path_length })
}

fn access_location(list: &mut DerReader<'_>) -> Option<()> {
    let mut location = list.read(SEQUENCE)?;
    location.oid()?;
    location.optional(URI).map(drop)
}

fn distribution_point(list: &mut DerReader<'_>) -> Option<()> {
    if let Some(mut name) = list.read(SEQUENCE)?.optional(CONSTRUCTED_CONTEXT)? {
        let mut names = name.read(CONSTRUCTED_CONTEXT)?;
        while names.optional(URI)?.is_some() {}
    }
    Some(())
}
