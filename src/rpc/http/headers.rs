//! The decoded header list of one request, and its validation by RFC 9113 §8.
//!
//! Each connection reuses one list for all blocks. A name is classified once, when it is decoded (`HeaderNameClass`).
//! Pseudo-header fields are stored apart from the regular fields.

use crate::limits::HTTP_HEADER_LIST_BYTES;

/// The size that each field adds to the length of its name and value, in a header list (RFC 9113 §6.5.2) and in
/// HPACK's table (RFC 7541 §4.1).
pub(super) const ENTRY_OVERHEAD: usize = 32;

/// The role of a field name in HTTP/2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum HeaderNameClass {
    /// A regular header field that needs no special handling.
    Other,
    Method,
    Scheme,
    Path,
    Authority,
    /// A pseudo-header field that requests do not have.
    UnknownPseudo,
    /// A field of HTTP/1.1 connections, which HTTP/2 forbids (RFC 9113 §8.2.2).
    ConnectionSpecific,
    Te,
    ContentLength,
}

impl HeaderNameClass {
    pub(crate) const fn of(name: &[u8]) -> Self {
        match name {
            b":method" => Self::Method,
            b":scheme" => Self::Scheme,
            b":path" => Self::Path,
            b":authority" => Self::Authority,
            [b':', ..] => Self::UnknownPseudo,
            b"te" => Self::Te,
            b"content-length" => Self::ContentLength,
            b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade" => {
                Self::ConnectionSpecific
            }
            _ => Self::Other,
        }
    }
}

/// Whether a field conforms to RFC 9113 §8.2.1. The name must be non-empty ASCII without upper case, controls, blanks
/// or colons, except for the leading colon of a pseudo-header field. The value must have no blanks at its ends and, as
/// grpc-go requires, no controls other than tabs.
pub(crate) fn is_valid_field(name: &[u8], value: &[u8]) -> bool {
    let Some(first) = name.first() else { return false };
    let rest = if *first == b':' { &name[1..] } else { name };
    let name_is_valid = !rest.is_empty()
        && rest
            .iter()
            .all(|byte| matches!(byte, 0x21..=0x39 | 0x3b..=0x40 | 0x5b..=0x7e));
    let blank = |byte: Option<&u8>| matches!(byte, Some(b' ' | b'\t'));
    name_is_valid
        && !value.iter().any(|byte| byte.is_ascii_control() && *byte != b'\t')
        && !blank(value.first())
        && !blank(value.last())
}

#[derive(Clone, Copy, Debug, Default)]
struct ByteSpan {
    start: u32,
    length: u32,
}

#[derive(Clone, Copy, Debug)]
struct HeaderFieldOffsets {
    start: u32,
    name_length: u32,
    value_length: u32,
}

/// A decoded header list.
#[derive(Debug)]
pub struct HeaderList {
    bytes: Vec<u8>,
    fields: Vec<HeaderFieldOffsets>,
    method: Option<ByteSpan>,
    scheme: Option<ByteSpan>,
    path: Option<ByteSpan>,
    authority: Option<ByteSpan>,
    content_length: Option<u64>,
    /// The header list's size by RFC 9113 §6.5.2, including the fields that were dropped.
    size: usize,
    limit: usize,
    /// The first rule of RFC 9113 §8 that the header list violates.
    malformed: Option<&'static str>,
}

/// A header list buffer with more capacity than this, in bytes, is freed before the next header block.
const KEEP_BYTES: usize = 4_096;

impl HeaderList {
    /// Creates an empty header list that keeps at most `limit` bytes, counted as in RFC 9113 §6.5.2.
    pub fn new(limit: usize) -> Self {
        Self {
            bytes: Vec::new(),
            fields: Vec::new(),
            method: None,
            scheme: None,
            path: None,
            authority: None,
            content_length: None,
            size: 0,
            limit,
            malformed: None,
        }
    }

    /// Builds a header list from these fields, for requests that do not arrive on a connection.
    pub fn of<'f>(fields: impl IntoIterator<Item = (&'f str, &'f [u8])>) -> Self {
        let mut list = Self::new(HTTP_HEADER_LIST_BYTES);
        for (name, value) in fields {
            let name = name.as_bytes();
            if list.admit(name.len(), value.len()) {
                list.push(HeaderNameClass::of(name), is_valid_field(name, value), name, value);
            }
        }
        list
    }

    pub(crate) fn clear(&mut self) {
        if self.bytes.capacity() > KEEP_BYTES {
            *self = Self::new(self.limit);
            return;
        }
        self.bytes.clear();
        self.fields.clear();
        (self.method, self.scheme, self.path, self.authority) = (None, None, None, None);
        self.content_length = None;
        self.size = 0;
        self.malformed = None;
    }

    /// Whether the header list exceeded its size limit; the fields beyond the limit were dropped.
    pub(super) fn is_truncated(&self) -> bool {
        self.size > self.limit
    }

    /// The size of the list, as SETTINGS_MAX_HEADER_LIST_SIZE counts it.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// The bytes that the list has allocated.
    pub fn capacity(&self) -> usize {
        self.bytes.capacity() + self.fields.capacity() * size_of::<HeaderFieldOffsets>()
    }

    /// The first rule of RFC 9113 §8 that the header list violates.
    pub(super) fn malformed(&self) -> Option<&'static str> {
        self.malformed
    }

    /// Adds a field's size to the header list's size, and returns whether the total is within the limit.
    #[inline]
    pub(crate) fn admit(&mut self, name_length: usize, value_length: usize) -> bool {
        self.size = self.size.saturating_add(name_length + value_length + ENTRY_OVERHEAD);
        self.size <= self.limit
    }

    /// Appends a header field that is already counted within the list's size limit.
    #[inline]
    pub(crate) fn push(&mut self, class: HeaderNameClass, valid: bool, name: &[u8], value: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(name);
        self.bytes.extend_from_slice(value);
        self.commit(class, valid, start, name.len());
    }

    /// The backing buffer, for a decoder that writes name and value into it and then commits them.
    pub(crate) fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Adds the buffer's bytes from `start` on as a header field, or drops them if the header list exceeds its size
    /// limit.
    pub(crate) fn admit_and_commit(&mut self, class: HeaderNameClass, valid: bool, start: usize, name_length: usize) {
        if self.admit(name_length, self.bytes.len() - start - name_length) {
            self.commit(class, valid, start, name_length);
        } else {
            self.bytes.truncate(start);
        }
    }

    #[inline]
    fn commit(&mut self, class: HeaderNameClass, valid: bool, start: usize, name_length: usize) {
        let value_start = start + name_length;
        let value = ByteSpan {
            start: value_start as u32,
            length: (self.bytes.len() - value_start) as u32,
        };
        if !valid {
            self.mark_malformed("field name or value with a forbidden character");
        }
        let slot = match class {
            HeaderNameClass::Other => {
                return self.fields.push(HeaderFieldOffsets {
                    start: start as u32,
                    name_length: name_length as u32,
                    value_length: value.length,
                });
            }
            HeaderNameClass::Method => &mut self.method,
            HeaderNameClass::Scheme => &mut self.scheme,
            HeaderNameClass::Path => &mut self.path,
            HeaderNameClass::Authority => &mut self.authority,
            HeaderNameClass::UnknownPseudo => {
                return self.mark_malformed("pseudo-header field that requests do not have");
            }
            HeaderNameClass::ConnectionSpecific => return self.mark_malformed("connection-specific field"),
            HeaderNameClass::Te => {
                if self.get_span(value) != b"trailers" {
                    self.mark_malformed("te other than trailers");
                }
                return self.keep(start, name_length, value);
            }
            HeaderNameClass::ContentLength => {
                self.commit_content_length(value);
                return self.keep(start, name_length, value);
            }
        };
        if slot.replace(value).is_some() {
            return self.mark_malformed("pseudo-header field given twice");
        }
        if !self.fields.is_empty() {
            self.mark_malformed("pseudo-header field after a regular one");
        }
    }

    fn keep(&mut self, start: usize, name_length: usize, value: ByteSpan) {
        self.fields.push(HeaderFieldOffsets {
            start: start as u32,
            name_length: name_length as u32,
            value_length: value.length,
        });
    }

    fn commit_content_length(&mut self, value: ByteSpan) {
        let text = std::str::from_utf8(self.get_span(value)).ok();
        let number = text
            .filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()))
            .and_then(|t| t.parse().ok());
        match (number, self.content_length) {
            (None, _) => self.mark_malformed("content-length is not a number"),
            (Some(new), Some(old)) if new != old => self.mark_malformed("conflicting content-length fields"),
            (Some(new), _) => self.content_length = Some(new),
        }
    }

    fn mark_malformed(&mut self, rule: &'static str) {
        self.malformed.get_or_insert(rule);
    }

    #[inline]
    fn get_span(&self, span: ByteSpan) -> &[u8] {
        &self.bytes[span.start as usize..(span.start + span.length) as usize]
    }

    /// Checks the rules that apply to a request's header list as a whole (RFC 9113 §8.3.1).
    pub(crate) fn check_request(&mut self) {
        let Some(method) = self.method else {
            return self.mark_malformed("no :method");
        };
        if self.get_span(method) == b"CONNECT" {
            if self.scheme.is_some() || self.path.is_some() || self.authority.is_none() {
                self.mark_malformed("CONNECT with :scheme or :path, or without :authority");
            }
            return;
        }
        if self.scheme.is_none() {
            return self.mark_malformed("no :scheme");
        }
        match self.path {
            None => self.mark_malformed("no :path"),
            Some(path) if path.length == 0 => self.mark_malformed("empty :path"),
            Some(_) => {}
        }
    }

    /// Checks a list of trailers (RFC 9113 §8.1).
    pub(crate) fn check_trailers(&mut self) {
        if self.method.is_some() || self.scheme.is_some() || self.path.is_some() || self.authority.is_some() {
            self.mark_malformed("pseudo-header field in trailers");
        }
    }

    /// The value of `:method`; empty if there was none.
    pub fn method(&self) -> &[u8] {
        self.method.map_or(&[], |span| self.get_span(span))
    }

    /// The value of `:path`, with its query.
    pub fn path(&self) -> &[u8] {
        self.path.map_or(&[], |span| self.get_span(span))
    }

    /// The value of `:scheme`.
    pub fn scheme(&self) -> &[u8] {
        self.scheme.map_or(&[], |span| self.get_span(span))
    }

    /// The value of `:authority`, if it was sent.
    pub fn authority(&self) -> Option<&[u8]> {
        self.authority.map(|span| self.get_span(span))
    }

    /// The number in `content-length`, if it was sent.
    pub(super) fn content_length(&self) -> Option<u64> {
        self.content_length
    }

    /// The first field called `name` (lower case).
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.iter()
            .find(|(found, _)| *found == name.as_bytes())
            .map(|(_, value)| value)
    }

    /// Regular fields in the order of arrival, names in lower case.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.fields.iter().map(|field| {
            let start = field.start as usize;
            let middle = start + field.name_length as usize;
            (
                &self.bytes[start..middle],
                &self.bytes[middle..middle + field.value_length as usize],
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(fields: &[(&str, &str)]) -> HeaderList {
        let mut list = HeaderList::new(1000);
        for (name, value) in fields {
            let valid = is_valid_field(name.as_bytes(), value.as_bytes());
            if list.admit(name.len(), value.len()) {
                list.push(
                    HeaderNameClass::of(name.as_bytes()),
                    valid,
                    name.as_bytes(),
                    value.as_bytes(),
                );
            }
        }
        list
    }

    fn request(fields: &[(&str, &str)]) -> Option<&'static str> {
        let mut list = list(fields);
        list.check_request();
        list.malformed()
    }

    const GOOD: [(&str, &str); 3] = [(":method", "POST"), (":scheme", "http"), (":path", "/a.B/C")];

    fn with(extra: &[(&'static str, &'static str)]) -> Option<&'static str> {
        request(&[&GOOD[..], extra].concat())
    }

    #[test]
    fn valid_request_separates_pseudo_headers_from_regular_fields() {
        let list = list(&[&GOOD[..], &[(":authority", "h:1"), ("token", "t"), ("te", "trailers")]].concat());
        assert_eq!(list.malformed(), None);
        assert_eq!(
            (list.method(), list.path(), list.scheme()),
            (&b"POST"[..], &b"/a.B/C"[..], &b"http"[..])
        );
        assert_eq!(list.authority(), Some(&b"h:1"[..]));
        assert_eq!(list.get("token"), Some(&b"t"[..]));
        assert_eq!(list.get("absent"), None);
        assert_eq!(list.iter().count(), 2);
    }

    #[test]
    fn rules_of_rfc_9113_section_8() {
        assert_eq!(with(&[]), None);
        assert_eq!(request(&GOOD[1..]), Some("no :method"));
        assert_eq!(request(&[GOOD[0], GOOD[2]]), Some("no :scheme"));
        assert_eq!(request(&GOOD[..2]), Some("no :path"));
        assert_eq!(request(&[GOOD[0], GOOD[1], (":path", "")]), Some("empty :path"));
        assert_eq!(with(&[(":path", "/b")]), Some("pseudo-header field given twice"));
        assert_eq!(
            with(&[("a", "b"), (":authority", "b")]),
            Some("pseudo-header field after a regular one")
        );
        assert_eq!(
            with(&[(":status", "200")]),
            Some("pseudo-header field that requests do not have")
        );
        assert_eq!(with(&[("connection", "close")]), Some("connection-specific field"));
        assert_eq!(with(&[("te", "gzip")]), Some("te other than trailers"));
        assert_eq!(
            with(&[("content-length", "-1")]),
            Some("content-length is not a number")
        );
        assert_eq!(with(&[("content-length", "")]), Some("content-length is not a number"));
        assert_eq!(
            with(&[("content-length", "1"), ("content-length", "2")]),
            Some("conflicting content-length fields")
        );
        assert_eq!(with(&[("content-length", "1"), ("content-length", "1")]), None);
        for (name, value) in [
            ("A", "b"),
            ("", "b"),
            ("a b", "c"),
            ("a:", "c"),
            ("a\u{7f}", "c"),
            ("é", "c"),
        ] {
            assert_eq!(
                with(&[(name, value)]),
                Some("field name or value with a forbidden character"),
                "{name:?}"
            );
        }
        for value in [" a", "a\t", "a\0b", "a\nb", "a\rb", "a\x1b[31m", "a\x7f"] {
            assert_eq!(
                with(&[("a", value)]),
                Some("field name or value with a forbidden character"),
                "{value:?}"
            );
        }
        assert_eq!(with(&[("a", ""), ("a.b_c-d", "e f\tg é")]), None);
        assert_eq!(request(&[(":method", "CONNECT"), (":authority", "a")]), None);
        assert!(request(&[(":method", "CONNECT")]).is_some());
        let mut trailers = list(&GOOD[..1]);
        trailers.check_trailers();
        assert_eq!(trailers.malformed(), Some("pseudo-header field in trailers"));
    }

    #[test]
    fn list_over_its_limit_is_marked_truncated() {
        let mut list = list(&[("a", "1"), ("b", &"x".repeat(1000)), ("c", "2")]);
        assert!(list.is_truncated());
        assert_eq!(list.iter().count(), 1);
        list.clear();
        assert!(!list.is_truncated());
        assert_eq!(list.iter().count(), 0);
    }
}
