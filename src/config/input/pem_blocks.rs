//! PEM files, also when they are indented, in UTF-16, on one line, or concatenated without a line break.

use super::files::key_lines;
use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

const BEGIN: &str = "-----BEGIN ";
/// The first byte of every certificate, key and CRL in DER.
const DER_SEQUENCE: u8 = 0x30;
/// That byte and the first one of the length, which is not UTF-8.
const DER_AS_TEXT: &str = "0\u{fffd}";
/// The smallest block leaves more unreadable bytes in a row than this, and a name in another script leaves fewer.
const UNREADABLE_BYTES_MIN: usize = 96;

/// A base64 decoder that accepts whatever the decoder of Go or of rustls accepts.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Why a block of a PEM file cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    #[error("a part of the file is not text, or is in another encoding; save the file as UTF-8")]
    Unreadable,
    #[error("invalid PEM: -----END {label}----- is missing")]
    MissingEnd { label: String },
    #[error("invalid PEM: {0}")]
    Base64(base64::DecodeError),
}

/// The content of a PEM file.
#[derive(Default)]
pub struct Pem {
    /// Each block's label and content. An invalid block is an error only for a reader that needs it. A DER file is
    /// one block with an empty label.
    pub blocks: Vec<(String, Result<Vec<u8>, PemError>)>,
    /// Whether a label or a header says that a key is encrypted.
    pub is_encrypted: bool,
    /// Whether a block was skipped that has text other than `#` before its first marker.
    pub has_skipped_block: bool,
}

impl Pem {
    /// A block begins at the start of a line or directly after another block, so that it can be commented out.
    pub fn parse(bytes: &[u8]) -> Pem {
        let text = key_lines(bytes).join("\n");
        let parts: Vec<&str> = text.split(BEGIN).collect();
        let mut pem = Pem::default();
        let mut is_commented = false;
        for (before, block) in parts.iter().zip(&parts[1..]) {
            let lead = before.rsplit('\n').next().unwrap_or_default().trim_end();
            let follows_block = lead.contains("-----END ") && lead.ends_with("-----");
            // A comment extends to the end of its line, even over several blocks.
            is_commented = (is_commented && !before.contains('\n')) || lead.starts_with('#');
            is_commented |= !lead.is_empty() && !follows_block;
            if is_commented {
                pem.has_skipped_block |= !lead.trim_matches('#').is_empty();
            } else if let Some((label, rest)) = split_label(block) {
                pem.is_encrypted |= label.contains("ENCRYPTED") || rest.contains(",ENCRYPTED");
                pem.blocks.push((label.to_string(), decode(label, rest)));
            }
        }
        if pem.blocks.is_empty() && bytes.first() == Some(&DER_SEQUENCE) {
            pem.blocks.push((String::new(), Ok(bytes.to_vec())));
        } else if !pem.blocks.is_empty() && key_lines(bytes).iter().any(|line| is_unreadable(line)) {
            // That part could be a CRL, without which a revoked certificate would be accepted.
            pem.blocks.push((String::new(), Err(PemError::Unreadable)));
        }
        pem
    }

    /// Writes the blocks in the strict form that every library reads.
    pub fn into_text(self) -> Result<String, PemError> {
        let mut text = String::new();
        for (label, content) in self.blocks {
            let is_needed = label.is_empty() || label.contains("CERTIFICATE") || label.contains("KEY");
            if content.is_err() && !is_needed {
                continue;
            }
            let lines: String = content?.chunks(48).map(|line| BASE64.encode(line) + "\n").collect();
            text += &format!("{BEGIN}{label}-----\n{lines}-----END {label}-----\n");
        }
        Ok(text)
    }
}

/// Whether a line that is no comment starts a file in DER, or has a stretch that is neither ASCII text nor padding.
fn is_unreadable(line: &str) -> bool {
    if line.rsplit("-----").any(|part| part.starts_with(DER_AS_TEXT)) {
        return true;
    }
    let is_text = |pair: &[u8]| pair.is_ascii() && (pair[0] == 0) == (pair[1] == 0);
    let mut stretches = line.as_bytes().windows(UNREADABLE_BYTES_MIN);
    !line.starts_with('#') && stretches.any(|stretch| !stretch.windows(2).any(is_text))
}

/// A label ends with its line at the latest, so that no message shows a key as part of it.
fn split_label(block: &str) -> Option<(&str, &str)> {
    let line = block.lines().next()?;
    let label = line.split("-----").next()?.trim_end_matches('-');
    (!label.is_empty()).then(|| (label, block[label.len()..].strip_prefix("-----").unwrap_or_default()))
}

fn decode(label: &str, rest: &str) -> Result<Vec<u8>, PemError> {
    let end = format!("-----END {label}-----");
    let (body, _) = rest.split_once(&end).ok_or_else(|| PemError::MissingEnd {
        label: label.to_string(),
    })?;
    // Lines with a colon are headers.
    let lines = body.lines().filter(|line| !line.contains(':'));
    let base64: String = lines.flat_map(str::split_whitespace).collect();
    BASE64.decode(base64).map_err(PemError::Base64)
}
