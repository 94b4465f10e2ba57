//! Bytes that are appended and read again, in bounded memory.

use super::limits::SPOOL_MEMORY_BYTES_MAX;
use crate::online::failure::{Failure, Result, exit};
use std::cell::RefCell;
use std::io::{self, Read, Seek, SeekFrom, Write};
use tempfile::SpooledTempFile;

/// Its file has no name, so no other user can open it, and nothing is left behind.
pub struct Spool(RefCell<SpooledTempFile>);

impl Default for Spool {
    fn default() -> Spool {
        Spool(RefCell::new(SpooledTempFile::new(SPOOL_MEMORY_BYTES_MAX)))
    }
}

impl Spool {
    /// Returns the offset of the bytes.
    pub fn append(&mut self, bytes: &[u8]) -> Result<u64> {
        let file = self.0.get_mut();
        let offset = file.seek(SeekFrom::End(0)).map_err(failure)?;
        file.write_all(bytes).map_err(failure)?;
        Ok(offset)
    }

    pub fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>> {
        let mut file = self.0.borrow_mut();
        let mut bytes = vec![0; length];
        file.seek(SeekFrom::Start(offset)).map_err(failure)?;
        file.read_exact(&mut bytes).map_err(failure)?;
        Ok(bytes)
    }
}

pub fn failure(error: io::Error) -> Failure {
    let directory = std::env::temp_dir();
    let message = format!(
        "failed to use a temporary file in {}: {error}; TMPDIR names another directory",
        directory.display()
    );
    Failure::new(exit::IO, message)
}
