//! Bytes that are appended and read again, in bounded memory.

use super::limits::SPOOL_MEMORY_BYTES_MAX;
use ringctl_online::failure::{Failure, Result, exit};
use ringctl_output::temporary::{self, TemporaryFileError};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The first bytes stay in memory, so that a small source needs no temporary file.
#[derive(Default)]
pub struct Spool {
    memory: Vec<u8>,
    /// Has the bytes that follow those in memory.
    file: Option<File>,
    file_bytes: u64,
}

impl Spool {
    /// Returns the offset of the bytes.
    pub fn append(&mut self, bytes: &[u8]) -> Result<u64> {
        let offset = self.memory.len() as u64 + self.file_bytes;
        if self.file.is_none() && self.memory.len() + bytes.len() > SPOOL_MEMORY_BYTES_MAX {
            self.file = Some(temporary::file().map_err(|error| failure(error.0))?);
        }
        match &self.file {
            None => self.memory.extend_from_slice(bytes),
            Some(file) => {
                file.write_all_at(bytes, self.file_bytes).map_err(failure)?;
                self.file_bytes += bytes.len() as u64;
            }
        }
        Ok(offset)
    }

    /// Reads bytes that one call of [`Self::append`] has added.
    pub fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>> {
        let Some((file, offset)) = self.file.as_ref().zip(offset.checked_sub(self.memory.len() as u64)) else {
            return Ok(self.memory[offset as usize..][..length].to_vec());
        };
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, offset).map_err(failure)?;
        Ok(bytes)
    }
}

pub(super) fn failure(error: io::Error) -> Failure {
    Failure::new(exit::IO, TemporaryFileError(error).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_read_again_from_memory_and_from_the_file() {
        let mut spool = Spool::default();
        let lengths = [0, SPOOL_MEMORY_BYTES_MAX - 5, 0, 6, 1, 0, 9];
        let parts = Vec::from_iter((0..).zip(lengths).map(|(byte, length)| vec![byte; length]));
        let offsets = Vec::from_iter(parts.iter().map(|part| spool.append(part).unwrap()));
        assert_eq!(spool.file_bytes, 16);
        for (part, offset) in parts.iter().zip(offsets) {
            assert!(spool.read(offset, part.len()).unwrap() == *part);
        }
    }
}
