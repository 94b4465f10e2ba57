//! Blocking file operations on the disk interface, with errors that name the path.

use super::error::{ConversionError, failed};
use crate::limits::WRITE_BYTES;
use ringd_disk::buffer::{ALIGNMENT, AlignedBuffer};
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome, FileId, OpenMode, Operation};
use ringd_disk::file_system::{FileStatus, FileSystem};
use ringd_storage::bbolt::FileByteSource;
use rustix::io::Errno;
use std::io::{self, Read, Write};
use std::mem;
use std::path::Path;
use std::sync::Arc;

/// The file system on which a conversion runs.
#[derive(Clone, Debug)]
pub(super) struct Files {
    pub system: Arc<dyn FileSystem>,
    /// Whether etcd is running, so that its files change while a dry run reads them.
    pub is_live: bool,
}

pub(super) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Turns the error of a missing file into `None`.
pub(super) fn unless_absent<T>(result: Result<T, ConversionError>) -> Result<Option<T>, ConversionError> {
    match result {
        Err(ConversionError::Disk(error)) if is_absent(&error.source) => Ok(None),
        other => other.map(Some),
    }
}

impl Files {
    fn run(&self, operation: Operation) -> Result<(), ConversionError> {
        self.system.disk().call(operation)?;
        Ok(())
    }

    pub(super) fn status(&self, path: &Path) -> Result<FileStatus, ConversionError> {
        self.system.status(path).map_err(failed("stat", path))
    }

    pub(super) fn exists(&self, path: &Path) -> Result<bool, ConversionError> {
        Ok(unless_absent(self.status(path))?.is_some())
    }

    /// The sorted names in a directory. Empty if it is missing.
    pub(super) fn names_in(&self, directory: &Path) -> Result<Vec<String>, ConversionError> {
        let listed = self.system.disk().list(directory).map_err(ConversionError::from);
        Ok(unless_absent(listed)?.unwrap_or_default())
    }

    /// Like `names_in`, without subdirectories.
    pub(super) fn files_in(&self, directory: &Path) -> Result<Vec<String>, ConversionError> {
        let mut files = Vec::new();
        for name in self.names_in(directory)? {
            if unless_absent(self.status(&directory.join(&name)))?.is_some_and(|found| !found.is_directory) {
                files.push(name);
            }
        }
        Ok(files)
    }

    fn open_as(&self, path: &Path, mode: OpenMode) -> Result<(OpenedFile, u64), ConversionError> {
        let mut disk = self.system.disk();
        let (id, length) = disk.open(path, mode)?;
        Ok((OpenedFile { disk, id }, length))
    }

    pub(super) fn open(&self, path: &Path) -> Result<FileReader, ConversionError> {
        let (file, length) = self.open_as(path, OpenMode::ReadOnly)?;
        Ok(FileReader {
            file,
            length,
            position: 0,
            buffer: None,
        })
    }

    /// The first `bytes_max` bytes of a file, or `None` if it is missing.
    pub(super) fn read(&self, path: &Path, bytes_max: u64) -> Result<Option<Vec<u8>>, ConversionError> {
        let Some(mut file) = unless_absent(self.open(path))? else {
            return Ok(None);
        };
        let mut bytes = vec![0; file.length.min(bytes_max) as usize];
        file.read_exact(&mut bytes).map_err(failed("read", path))?;
        Ok(Some(bytes))
    }

    /// Creates a file, which must not exist.
    pub(super) fn create(&self, path: &Path) -> Result<FileWriter, ConversionError> {
        Ok(FileWriter {
            file: self.open_as(path, OpenMode::CreateNew)?.0,
            pending: AlignedBuffer::zeroed(WRITE_BYTES),
            filled: 0,
            written: 0,
        })
    }

    /// Creates a file with these contents, without syncing it.
    pub(super) fn write(&self, path: &Path, contents: &[u8]) -> Result<(), ConversionError> {
        let mut file = self.create(path)?;
        let written = file.write_all(contents).and_then(|()| file.finish(0));
        written.map_err(failed("write", path))
    }

    pub(super) fn link(&self, from: &Path, to: &Path) -> Result<(), ConversionError> {
        self.run(Operation::Link {
            from: from.into(),
            to: to.into(),
        })
    }

    /// Gives a file a second name, or copies it where the file system has no hard links. The name is not synced.
    pub(super) fn link_or_copy(&self, from: &Path, to: &Path) -> Result<(), ConversionError> {
        if self.link(from, to).is_ok() {
            return Ok(());
        }
        let mut source = self.open(from)?;
        let mut copy = self.create(to)?;
        let copied = io::copy(&mut source, &mut copy).and_then(|_| copy.finish(0));
        copied.map_err(failed("copy etcd's database to", to))?;
        self.sync_file(to)
    }

    pub(super) fn rename(&self, from: &Path, to: &Path) -> Result<(), ConversionError> {
        self.run(Operation::Rename {
            from: from.into(),
            to: to.into(),
        })
    }

    /// Removes a file, if it exists.
    pub(super) fn remove(&self, path: &Path) -> Result<(), ConversionError> {
        unless_absent(self.run(Operation::Remove { path: path.into() })).map(drop)
    }

    /// Creates a directory, unless it exists.
    pub(super) fn create_directory(&self, path: &Path) -> Result<(), ConversionError> {
        self.run(Operation::CreateDirectory { path: path.into() })
    }

    /// Removes an empty directory, if it exists.
    pub(super) fn remove_directory(&self, path: &Path) -> Result<(), ConversionError> {
        unless_absent(self.run(Operation::RemoveDirectory { path: path.into() })).map(drop)
    }

    pub(super) fn sync_file(&self, path: &Path) -> Result<(), ConversionError> {
        let (mut file, _) = self.open_as(path, OpenMode::ReadOnly)?;
        file.disk.call(Operation::Sync { file: file.id })?;
        Ok(())
    }

    pub(super) fn sync_directory(&self, path: &Path) -> Result<(), ConversionError> {
        self.run(Operation::SyncDirectory { path: path.into() })
    }

    /// See [`FileSystem::copy_ownership`].
    pub(super) fn copy_ownership(&self, model: &Path, path: &Path, mode_min: u32) -> Result<(), ConversionError> {
        let copied = self.system.copy_ownership(model, path, mode_min);
        copied.map_err(failed("set the owner and mode of", path))
    }
}

/// A file that is closed when it is dropped.
struct OpenedFile {
    disk: Box<dyn Disk>,
    id: FileId,
}

impl OpenedFile {
    /// Runs an operation on the file. Callers add the path to the error.
    fn call(&mut self, operation: Operation) -> io::Result<DiskOpOutcome> {
        self.disk.call(operation).map_err(|DiskError { source, .. }| source)
    }
}

impl Drop for OpenedFile {
    fn drop(&mut self) {
        // An error of the close can be ignored, because a failed write is reported by the sync that precedes any use of
        // the file.
        let _ = self.call(Operation::Close { file: self.id });
    }
}

/// Reads a file at any offset. It does not read ahead, because the pages of etcd's database are not in key order.
pub(super) struct FileReader {
    file: OpenedFile,
    length: u64,
    /// The offset of the next sequential read.
    position: u64,
    buffer: Option<AlignedBuffer>,
}

impl FileByteSource for FileReader {
    fn length(&self) -> u64 {
        self.length
    }

    fn read_at(&mut self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        if into.is_empty() {
            return Ok(());
        }
        let skipped = (offset % ALIGNMENT as u64) as usize;
        let needed = skipped + into.len();
        let reused = self.buffer.take().filter(|buffer| buffer.capacity() >= needed);
        let read = Operation::Read {
            file: self.file.id,
            offset: offset - skipped as u64,
            buffer: reused.map_or_else(|| AlignedBuffer::zeroed(needed), |buffer| buffer.with_length(needed)),
        };
        match self.file.call(read)? {
            DiskOpOutcome::Read { buffer, length } if length >= needed => {
                into.copy_from_slice(&buffer[skipped..needed]);
                self.buffer = Some(buffer);
                Ok(())
            }
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

impl Read for FileReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let length = (self.length - self.position).min(into.len() as u64);
        self.read_at(self.position, &mut into[..length as usize])?;
        self.position += length;
        Ok(length as usize)
    }
}

/// Writes a new file sequentially. It is complete only after [`FileWriter::finish`].
pub(super) struct FileWriter {
    file: OpenedFile,
    /// The first `filled` bytes are not written yet.
    pending: AlignedBuffer,
    filled: usize,
    written: u64,
}

impl FileWriter {
    fn write_pending(&mut self) -> io::Result<()> {
        let mut buffer = mem::replace(&mut self.pending, AlignedBuffer::zeroed(0)).with_length(self.filled);
        let filled = mem::take(&mut self.filled);
        buffer[filled..].fill(0);
        let write = Operation::Write {
            file: self.file.id,
            offset: self.written,
            buffer,
            durable: false,
        };
        if let DiskOpOutcome::Written { buffer } = self.file.call(write)? {
            self.pending = buffer;
        }
        self.written += filled as u64;
        Ok(())
    }

    /// Gives the first `length` bytes disk blocks, where the file system supports that.
    pub(super) fn allocate(&mut self, length: u64) -> io::Result<()> {
        let file = self.file.id;
        let offset = 0;
        match self.file.call(Operation::Allocate { file, offset, length }) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::OPNOTSUPP) => Ok(()),
            allocated => allocated.map(drop),
        }
    }

    /// Writes the rest, without syncing it, and extends the file to `length_min` bytes with a hole.
    pub(super) fn finish(mut self, length_min: u64) -> io::Result<()> {
        if self.filled > 0 {
            self.write_pending()?;
        }
        let file = self.file.id;
        let length = self.written.max(length_min);
        self.file.call(Operation::Truncate { file, length }).map(drop)
    }
}

impl Write for FileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(self.pending.len() - self.filled);
        self.pending[self.filled..][..length].copy_from_slice(&bytes[..length]);
        self.filled += length;
        if length > 0 && self.filled == self.pending.len() {
            self.write_pending()?;
        }
        Ok(length)
    }

    /// Does nothing: a partial block can be written only at the end.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
