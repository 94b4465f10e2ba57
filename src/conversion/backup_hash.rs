//! Verifies the SHA-256 that follows the last page of a backup.

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

/// Every bbolt page size is a multiple of this many bytes.
const SECTOR: u64 = 512;

/// Why a file is not a valid backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file can't be read.
    #[error("{}: {source}", path.display())]
    Unreadable {
        /// The path of the backup.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// The file has no trailing hash.
    #[error(
        "snapshot missing hash but --skip-hash-check=false ({}, file size {length}); if the file is truncated, copy it \
         again; if it is compressed or encrypted, unpack it; if it is from etcd's data directory, convert that \
         directory with `ringctl import`, or add --skip-hash-check to restore the file without the writes that are \
         only in the WAL",
        path.display()
    )]
    NoHash {
        /// The path of the backup.
        path: PathBuf,
        /// The file size.
        length: u64,
    },
    /// The trailing hash does not match the contents. Scripts match etcdutl's `Error: expected sha256`.
    #[error(
        "expected sha256 {expected}, got {found}; the backup {} is corrupt, take another copy",
        path.display()
    )]
    WrongHash {
        /// The path of the backup.
        path: PathBuf,
        /// The hash in the file.
        expected: String,
        /// The hash computed from the contents.
        found: String,
    },
}

/// Whether a file of this length ends with a hash.
fn has_hash(length: u64) -> bool {
    length % SECTOR == SHA256_OUTPUT_LEN as u64
}

/// Verifies the file against its trailing hash. Returns `false` if it has none. `begin` gets the bytes to hash,
/// and returns the function that counts them.
pub fn check<P: FnMut(u64)>(path: &Path, begin: impl FnOnce(u64) -> P) -> Result<bool, BackupError> {
    let unreadable = |source| BackupError::Unreadable {
        path: path.to_path_buf(),
        source,
    };
    let mut file = File::open(path).map_err(unreadable)?;
    let length = file.seek(SeekFrom::End(0)).map_err(unreadable)?;
    if !has_hash(length) {
        return Ok(false);
    }
    file.seek(SeekFrom::Start(0)).map_err(unreadable)?;
    let mut left = length - SHA256_OUTPUT_LEN as u64;
    let mut hash = Context::new(&SHA256);
    let mut buffer = vec![0; 1 << 20];
    let mut progress = begin(left);
    while left > 0 {
        let part = left.min(buffer.len() as u64) as usize;
        file.read_exact(&mut buffer[..part]).map_err(unreadable)?;
        hash.update(&buffer[..part]);
        left -= part as u64;
        progress(part as u64);
    }
    let mut expected = [0; SHA256_OUTPUT_LEN];
    file.read_exact(&mut expected).map_err(unreadable)?;
    let found = hash.finish();
    if found.as_ref() != expected {
        return Err(BackupError::WrongHash {
            path: path.to_path_buf(),
            expected: hexadecimal(&expected),
            found: hexadecimal(found.as_ref()),
        });
    }
    Ok(true)
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
