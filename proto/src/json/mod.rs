//! The protobuf JSON mapping as etcd's gateway uses it, with the original field names.
//!
//! Both directions transcode between JSON and the wire format using only the [`schema`](super::schema), without
//! building a Rust message. So a long response can be streamed.
//!
//! Error messages match Go's `encoding/json` and `protojson`, because users search for them.

mod number;
mod read;
mod syntax;
mod write;

pub use read::{all_to_protobuf, to_protobuf};
pub use write::{ProtoToJsonWriter, write_string};

use base64::alphabet::{Alphabet, STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

/// Invalid JSON input, with Go's error message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(String);

/// The base64 encoding for output: standard alphabet, with padding.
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
