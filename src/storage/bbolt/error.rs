//! Errors of reading a bbolt file.

use std::io;
use std::sync::Arc;

/// Why a bbolt file cannot be read. Every variant names the file; corruption also has the page and offset.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Reading the bbolt file's bytes failed with an I/O error.
    #[error("{file}: failed to read {length} bytes at offset {offset}: {source}")]
    Source {
        file: Arc<str>,
        offset: u64,
        length: usize,
        source: io::Error,
    },
    /// Neither meta page is valid.
    #[error(
        "{file} is corrupt or not a bbolt file (meta page 0: {first}; meta page 1: {second}); if it is compressed or \
         encrypted, unpack it, or else use another copy"
    )]
    NoMeta {
        file: Arc<str>,
        /// Why meta page 0 is invalid.
        first: &'static str,
        /// Why meta page 1 is invalid.
        second: &'static str,
    },
    /// The file ends before its last page.
    #[error("{file} is truncated: it has {length} bytes, expected {needed}; copy or send it again")]
    Truncated {
        file: Arc<str>,
        /// The file's actual length in bytes.
        length: u64,
        /// The end offset of the file's last page.
        needed: u64,
    },
    /// An invalid page.
    #[error("{file} is corrupt in page {page}, at offset {offset}: {reason}; use another copy")]
    Corrupt {
        file: Arc<str>,
        page: u64,
        /// The byte offset of the corruption in the file.
        offset: u64,
        reason: &'static str,
    },
}
