//! Messages as JSON, as etcd's gateway reads and writes them: protobuf's own rules for it, with names as declared.
//!
//! Neither way makes a message of Rust's: one form is written while the other is read, by the [`schema`](super::schema)
//! alone. So a long answer can be written as it comes.
//!
//! Refusals are in the words of Go's `encoding/json` and `protojson`, which users look for.

mod number;
mod read;
mod syntax;
mod write;

pub use read::{all_to_protobuf, to_protobuf};
pub use write::{Writer, write_string};

use base64::alphabet::{Alphabet, STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

/// Why a text is refused, in Go's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(String);

/// Bytes as text: what is written, with padding.
static BASE64: GeneralPurpose = base64(&STANDARD, DecodePaddingMode::RequireCanonical);
static UNPADDED: GeneralPurpose = base64(&STANDARD, DecodePaddingMode::RequireNone);
static URL: GeneralPurpose = base64(&URL_SAFE, DecodePaddingMode::RequireCanonical);
static UNPADDED_URL: GeneralPurpose = base64(&URL_SAFE, DecodePaddingMode::RequireNone);

const fn base64(alphabet: &Alphabet, padding: DecodePaddingMode) -> GeneralPurpose {
    let config = GeneralPurposeConfig::new()
        .with_decode_padding_mode(padding)
        .with_decode_allow_trailing_bits(true);
    GeneralPurpose::new(alphabet, config)
}

#[cfg(test)]
mod tests;
