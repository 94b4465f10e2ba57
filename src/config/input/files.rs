//! The encodings of text files, and `file://` URLs.

use encoding_rs::{Encoding, UTF_8};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// Why a file cannot be read as text, or as a password. No variant holds any of the content.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextFileError {
    #[error("line {line} is not UTF-8; save the file as UTF-8")]
    NotUtf8 { line: usize },
    #[error("line {line} has a control character or a misplaced byte order mark; save the file as UTF-8")]
    InvisibleCharacter { line: usize },
    #[error("the file is empty")]
    Empty,
    #[error("the file has more than one line")]
    SeveralLines,
}

/// Decodes a text file according to its byte order mark, or as UTF-8 if it has none.
///
/// Invisible characters are refused, because they would change a password or a setting's name unnoticed, and the YAML
/// parser takes a NUL for the end of the file.
pub fn text(bytes: &[u8]) -> Result<String, TextFileError> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    for (line, content) in (1..).zip(text.lines()) {
        if content.contains(|c: char| c == '\u{feff}' || (c.is_ascii_control() && !c.is_ascii_whitespace())) {
            return Err(TextFileError::InvisibleCharacter { line });
        }
        if is_malformed && content.contains(char::REPLACEMENT_CHARACTER) {
            return Err(TextFileError::NotUtf8 { line });
        }
    }
    Ok(text.into_owned())
}

/// Input with keys and values, in which any byte is allowed. Only a byte order mark declares it to be [`text`].
pub fn text_or_bytes(bytes: Vec<u8>) -> Result<Vec<u8>, TextFileError> {
    match Encoding::for_bom(&bytes) {
        Some(_) => text(&bytes).map(String::into_bytes),
        None => Ok(bytes),
    }
}

/// Like [`text_or_bytes`], for a line that was cut from a stream at the byte of a line feed. In UTF-16, that byte can
/// be half of any character.
pub fn stream_line(line: Vec<u8>) -> Result<Vec<u8>, TextFileError> {
    match Encoding::for_bom(&line) {
        Some((encoding, _)) if encoding != UTF_8 => Err(TextFileError::NotUtf8 { line: 1 }),
        _ => text_or_bytes(line),
    }
}

/// The trimmed, non-empty lines of a file of keys or certificates. Comments may have malformed bytes, as etcd allows.
/// In a key, those become a character that no key's alphabet has.
pub fn key_lines(bytes: &[u8]) -> Vec<String> {
    let (text, ..) = UTF_8.decode(bytes);
    // Each of several concatenated files can begin with a byte order mark.
    let lines = text.split(['\r', '\n', '\u{feff}']).map(str::trim);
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
