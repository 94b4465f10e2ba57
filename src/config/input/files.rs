//! The encodings of text files, and `file://` URLs.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// A file with this many printable ASCII bytes in a row has a part that is not UTF-16.
const ASCII_RUN_BYTES: usize = 32;

/// Why a file cannot be read as text, or as a password. No variant holds any of the content.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextFileError {
    #[error("the file is not valid UTF-16")]
    NotUtf16,
    #[error("the file has NUL bytes, like UTF-16 without a byte order mark; save it as UTF-8")]
    NulBytes,
    #[error("line {line} is not UTF-8; save the file as UTF-8")]
    NotUtf8 { line: usize },
    #[error("the file is empty")]
    Empty,
    #[error("the file has more than one line")]
    SeveralLines,
}

/// Decodes a text file according to its byte order mark, or as UTF-8 if it has none. Removes further byte order marks,
/// which result from concatenating files, and a trailing Ctrl-Z, which old Windows editors append.
pub(crate) fn text(bytes: &[u8]) -> Result<String, TextFileError> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]));
        let text: Result<String, _> = char::decode_utf16(units).collect();
        text.ok().filter(|_| bytes.len().is_multiple_of(2))
    };
    let text = match bytes {
        [0xFF, 0xFE, rest @ ..] => utf16(rest, u16::from_le_bytes).ok_or(TextFileError::NotUtf16)?,
        [0xFE, 0xFF, rest @ ..] => utf16(rest, u16::from_be_bytes).ok_or(TextFileError::NotUtf16)?,
        _ if bytes.contains(&0) => return Err(TextFileError::NulBytes),
        _ => std::str::from_utf8(bytes)
            .map_err(|error| {
                let line = 1 + bytes[..error.valid_up_to()]
                    .iter()
                    .filter(|byte| **byte == b'\n')
                    .count();
                TextFileError::NotUtf8 { line }
            })?
            .to_string(),
    };
    Ok(text.trim_end_matches('\u{1a}').replace('\u{feff}', ""))
}

/// The trimmed, non-empty lines of a file of keys or certificates. Those are ASCII, so the comments may be in any
/// encoding, and files in different encodings may be concatenated.
pub fn key_lines(bytes: &[u8]) -> Vec<String> {
    let is_utf16 = matches!(bytes, [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..]);
    let mut runs = bytes.split(|byte| !byte.is_ascii_graphic());
    let is_mixed = is_utf16 && runs.any(|run| run.len() >= ASCII_RUN_BYTES);
    // U+FFFE is the mark of the other byte order.
    let decoded = text(bytes).ok().filter(|text| !is_mixed && !text.contains('\u{fffe}'));
    let decoded = decoded.unwrap_or_else(|| {
        let narrow = bytes.iter().copied().filter(|byte| !matches!(byte, 0 | 0xFE | 0xFF));
        String::from_utf8_lossy(&Vec::from_iter(narrow)).replace('\u{feff}', "")
    });
    let lines = decoded.split(['\r', '\n', '\u{1a}']).map(str::trim);
    lines.filter(|line| !line.is_empty()).map(String::from).collect()
}

/// The one line of a password file that is not blank. An error never quotes the content.
pub fn secret(bytes: &[u8]) -> Result<String, TextFileError> {
    let text = text(bytes)?;
    let lines = text.split(['\r', '\n']).filter(|line| !line.trim().is_empty());
    match Vec::from_iter(lines)[..] {
        [] => Err(TextFileError::Empty),
        [line] => Ok(line.to_string()),
        _ => Err(TextFileError::SeveralLines),
    }
}

/// Decodes the escapes in the path of a `file://` URL.
pub fn file_url_path(path: &str) -> PathBuf {
    OsString::from_vec(percent_encoding::percent_decode_str(path).collect()).into()
}
