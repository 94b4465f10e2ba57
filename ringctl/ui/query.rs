//! The parameters of a request. Keys travel in their printable form, so that any bytes fit into JSON and URLs.

use percent_encoding::percent_decode_str;
use ringctl_online::failure::{Failure, Result};
use ringd_client::Bytes;

#[derive(Clone, Copy)]
pub(crate) struct Query<'a>(pub &'a str);

impl Query<'_> {
    pub(super) fn text(self, name: &str) -> Option<String> {
        let value = self
            .0
            .split('&')
            .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
        Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
    }

    pub(super) fn bytes(self, name: &str) -> Option<Bytes> {
        self.text(name).map(|text| from_printable(&text).into())
    }

    pub(super) fn key(self) -> Result<Bytes> {
        let key = self.bytes("key").filter(|key| !key.is_empty());
        key.ok_or_else(|| Failure::bad_arguments("the key is missing"))
    }

    /// 0 if the parameter is missing.
    pub(super) fn number(self, name: &str) -> Result<i64> {
        let number = self.text(name).map_or(Some(0), |text| text.parse().ok());
        let invalid = || Failure::bad_arguments(format!("the {name} must be a number from 0 on"));
        number.filter(|number| *number >= 0).ok_or_else(invalid)
    }

    pub(super) fn has(self, name: &str) -> bool {
        self.text(name).is_some()
    }
}

/// The inverse of `printable`. Any other backslash stands for itself, because people type these texts too.
fn from_printable(text: &str) -> Vec<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16).unwrap_or(0) as u8;
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    loop {
        let byte;
        (byte, rest) = match rest {
            [b'\\', b'x', high, low, rest @ ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                ((digit(*high) << 4) | digit(*low), rest)
            }
            [b'\\', b'\\', rest @ ..] => (b'\\', rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return bytes,
        };
        bytes.push(byte);
    }
}
