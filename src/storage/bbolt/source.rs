//! The sources from which the bbolt reader gets a file's bytes.

use crate::limits::bbolt::READ_AHEAD_BYTES_MAX;
use ringd_disk::buffer::{ALIGNMENT, AlignedBuffer};
use ringd_disk::disk::{Disk, DiskOpOutcome, FileId, Operation};
use std::io;

/// The bytes of a bbolt file, readable at any offset.
pub trait FileByteSource {
    /// The source's length in bytes.
    fn length(&self) -> u64;

    /// Fills the whole buffer from `offset`. A short read is an error.
    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
}

impl FileByteSource for &[u8] {
    fn length(&self) -> u64 {
        self.len() as u64
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let start = usize::try_from(offset).ok();
        let found = start.and_then(|start| self.get(start..)?.get(..buffer.len()));
        buffer.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

/// A file of the operating system; not for threads that must not block.
impl FileByteSource for std::fs::File {
    fn length(&self) -> u64 {
        self.metadata().map_or(0, |metadata| metadata.len())
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        std::os::unix::fs::FileExt::read_exact_at(self, buffer, offset)
    }
}

/// A file on a [`Disk`], with read-ahead that grows while the access is sequential.
#[derive(Debug)]
pub struct DiskFile {
    file: FileId,
    length: u64,
    /// The last chunk read, which starts at `start` and has `filled` valid bytes.
    chunk: AlignedBuffer,
    start: u64,
    filled: usize,
    /// The size in bytes of the next disk read.
    read_ahead: usize,
}

/// The minimum read size.
const READ_BYTES_MIN: usize = 4 * ALIGNMENT;

impl DiskFile {
    /// Wraps an open file of `length` bytes.
    pub fn new(file: FileId, length: u64) -> DiskFile {
        DiskFile {
            file,
            length,
            chunk: AlignedBuffer::zeroed(0),
            start: 0,
            filled: 0,
            read_ahead: READ_BYTES_MIN,
        }
    }

    /// The underlying file's ID, so that the caller can close it.
    pub fn file(&self) -> FileId {
        self.file
    }

    /// Binds the file to a disk, which must have no other operation in flight.
    pub fn on<'a>(&'a mut self, disk: &'a mut dyn Disk) -> DiskFileSource<'a> {
        DiskFileSource { file: self, disk }
    }

    /// Reads the chunk that contains `offset`.
    fn load(&mut self, disk: &mut dyn Disk, offset: u64) -> io::Result<()> {
        let start = offset - offset % ALIGNMENT as u64;
        let is_sequential = start == self.start + self.filled as u64;
        self.read_ahead = if is_sequential {
            (self.read_ahead * 2).min(READ_AHEAD_BYTES_MAX)
        } else {
            READ_BYTES_MIN
        };
        let buffer = std::mem::replace(&mut self.chunk, AlignedBuffer::zeroed(0));
        let buffer = match buffer.capacity() < self.read_ahead {
            true => AlignedBuffer::zeroed(self.read_ahead),
            false => buffer.with_length(self.read_ahead),
        };
        self.filled = 0;
        let read = Operation::Read {
            file: self.file,
            offset: start,
            buffer,
        };
        match disk.call(read).map_err(io::Error::other)? {
            DiskOpOutcome::Read { buffer, length } => {
                (self.chunk, self.start, self.filled) = (buffer, start, length);
                Ok(())
            }
            other => unreachable!("read returned {other:?}"),
        }
    }
}

/// A [`DiskFile`] with its disk.
pub struct DiskFileSource<'a> {
    file: &'a mut DiskFile,
    disk: &'a mut dyn Disk,
}

impl FileByteSource for DiskFileSource<'_> {
    fn length(&self) -> u64 {
        self.file.length
    }

    fn read_at(&mut self, mut offset: u64, mut buffer: &mut [u8]) -> io::Result<()> {
        while !buffer.is_empty() {
            let file = &mut *self.file;
            let inside = |file: &DiskFile| {
                let at = usize::try_from(offset.checked_sub(file.start)?).ok()?;
                (at < file.filled).then_some(at)
            };
            if inside(file).is_none() {
                file.load(self.disk, offset)?;
            }
            let at = inside(file).ok_or(io::ErrorKind::UnexpectedEof)?;
            let length = buffer.len().min(file.filled - at);
            let (filled, rest) = buffer.split_at_mut(length);
            filled.copy_from_slice(&file.chunk[at..at + length]);
            buffer = rest;
            offset += length as u64;
        }
        Ok(())
    }
}
