//! A strict DER reader for certificate extensions.
//!
//! x509-parser skips the parts of an extension that it cannot parse. For a constraint that would grant more than the CA
//! has signed, so the extensions that affect trust are parsed with this reader.

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OID: u8 = 0x06;
pub(super) const SEQUENCE: u8 = 0x30;
/// The class bits of a context-specific DER tag, which are added to the tag number.
pub(super) const CONTEXT: u8 = 0x80;
pub(super) const CONSTRUCTED_CONTEXT: u8 = 0xa0;

/// A reader over the DER elements that are not read yet. Every method returns `None` for invalid input.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DerReader<'a>(pub &'a [u8]);

impl<'a> DerReader<'a> {
    /// The tag and content of the next element.
    pub(super) fn any(&mut self) -> Option<(u8, &'a [u8])> {
        let [tag, first, rest @ ..] = self.0 else { return None };
        let (length, rest) = match *first {
            0..=0x7f => (usize::from(*first), rest),
            0x81..=0x84 => {
                let (bytes, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                let length = bytes.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
                (bytes[0] != 0 && length >= 0x80).then_some((length, rest))?
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        (tag & 0x1f != 0x1f).then_some((*tag, content))
    }

    /// The content of the next element, which must have this tag.
    pub(super) fn read(&mut self, tag: u8) -> Option<DerReader<'a>> {
        self.any()
            .filter(|(found, _)| *found == tag)
            .map(|(_, content)| DerReader(content))
    }

    /// As `read`, but `Some(None)` if the next element has another tag.
    pub(super) fn optional(&mut self, tag: u8) -> Option<Option<DerReader<'a>>> {
        match self.0.first() == Some(&tag) {
            true => self.read(tag).map(Some),
            false => Some(None),
        }
    }

    /// An optional integer of at most 64 bits.
    pub(super) fn optional_integer(&mut self, tag: u8) -> Option<Option<i64>> {
        let Some(DerReader(bytes)) = self.optional(tag)? else {
            return Some(None);
        };
        if bytes.len() > 8 || matches!(bytes, [0, 0..0x80, ..] | [0xff, 0x80..=0xff, ..]) {
            return None;
        }
        let (first, rest) = bytes.split_first()?;
        Some(Some(rest.iter().fold(i64::from(*first as i8), |value, byte| {
            value << 8 | i64::from(*byte)
        })))
    }

    /// The content of an object identifier.
    pub(super) fn oid(&mut self) -> Option<&'a [u8]> {
        let DerReader(oid) = self.read(OID)?;
        let mut arcs = oid.split_inclusive(|byte| byte & 0x80 == 0);
        (*oid.last()? < 0x80 && arcs.all(|arc| arc[0] != 0x80)).then_some(oid)
    }

    /// Reads all remaining elements.
    pub(super) fn all<T>(mut self, mut read: impl FnMut(&mut DerReader<'a>) -> Option<T>) -> Option<Vec<T>> {
        std::iter::from_fn(|| (!self.0.is_empty()).then(|| read(&mut self))).collect()
    }
}
