//! The asynchronous disk interface of `wal` and `pages`: submit operations, poll completions.
//!
//! Ordering: operations of one `Disk` may complete in any order; a caller that needs B after A submits B when A has
//! completed. Durability: a write is durable when it completed with `durable: true`, or when a later `Sync` of the same
//! file, submitted after its completion, has completed. A created, renamed or removed name is durable after a
//! `SyncDirectory` of its directory submitted afterwards; a rename between two directories is atomic, and durable once
//! both are synced. An operation can't be cancelled: its buffer belongs to the disk until the completion hands it back.

use super::buffer::AlignedBuffer;
use rustix::io::Errno;
use std::fmt;
use std::path::{Path, PathBuf};

/// A file opened through a `Disk`, valid until its `Close` is submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FileId(pub u32);

/// How `Open` treats an existing or a missing file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// The file must exist; opened for reading and writing.
    Existing,
    /// The file must exist; opened for reading only.
    ReadOnly,
    /// The file must not exist; created empty, mode 0600.
    CreateNew,
}

/// One request to the disk. Offsets and lengths of `Read` and `Write` are multiples of 4096 (`buffer::ALIGNMENT`).
#[derive(Clone, Debug)]
pub enum Operation {
    /// Opens a file; completes with `DiskOpOutcome::Opened`.
    Open { path: PathBuf, mode: OpenMode },
    /// Closes the file.
    Close { file: FileId },
    /// Reads into `buffer` from `offset`; completes with `DiskOpOutcome::Read`, short at the end of the file.
    Read {
        file: FileId,
        offset: u64,
        buffer: AlignedBuffer,
    },
    /// Writes the whole of `buffer` at `offset` (short writes are continued by the implementation); completes with
    /// `DiskOpOutcome::Written`. With `durable`, the data and the metadata needed to read it back are synced first.
    Write {
        file: FileId,
        offset: u64,
        buffer: AlignedBuffer,
        durable: bool,
    },
    /// fdatasync.
    Sync { file: FileId },
    /// Reserves blocks for `length` bytes from `offset`, growing the file when it is shorter.
    Allocate { file: FileId, offset: u64, length: u64 },
    /// Deallocates a range, which then reads as zeros. The file's length is unchanged.
    PunchHole { file: FileId, offset: u64, length: u64 },
    /// Sets the file's length.
    Truncate { file: FileId, length: u64 },
    /// Frees the blocks of a removed file beyond `length`, so that its `Close` has less to free. Does nothing if the
    /// file may still be reachable through a hard link or another descriptor.
    ShrinkRemoved { file: FileId, length: u64 },
    /// Renames within one file system, replacing `to`.
    Rename { from: PathBuf, to: PathBuf },
    /// Gives the file `from` the second name `to`, which must not exist.
    Link { from: PathBuf, to: PathBuf },
    /// Removes a file.
    Remove { path: PathBuf },
    /// Creates a directory, mode 0700; succeeds if it exists.
    CreateDirectory { path: PathBuf },
    /// Removes an empty directory.
    RemoveDirectory { path: PathBuf },
    /// fsync of a directory.
    SyncDirectory { path: PathBuf },
    /// Names of the entries of a directory, sorted; completes with `DiskOpOutcome::Listed`.
    List { path: PathBuf },
}

impl Operation {
    /// The names that [`DiskError::is_unreadable`] recognizes.
    pub const OPEN: &str = "open";
    pub const READ: &str = "read";

    /// The operation's name in errors and fault injection rules.
    pub fn name(&self) -> &'static str {
        match self {
            Operation::Open { .. } => Operation::OPEN,
            Operation::Close { .. } => "close",
            Operation::Read { .. } => Operation::READ,
            Operation::Write { .. } => "write",
            Operation::Sync { .. } => "sync",
            Operation::Allocate { .. } => "allocate",
            Operation::PunchHole { .. } => "punch hole",
            Operation::Truncate { .. } => "truncate",
            Operation::ShrinkRemoved { .. } => "shrink",
            Operation::Rename { .. } => "rename",
            Operation::Link { .. } => "link",
            Operation::Remove { .. } => "remove",
            Operation::CreateDirectory { .. } => "create directory",
            Operation::RemoveDirectory { .. } => "remove directory",
            Operation::SyncDirectory { .. } => "sync directory",
            Operation::List { .. } => "list",
        }
    }

    /// The open file that the operation targets, if any.
    pub fn file(&self) -> Option<FileId> {
        match self {
            Operation::Close { file }
            | Operation::Read { file, .. }
            | Operation::Write { file, .. }
            | Operation::Sync { file }
            | Operation::Allocate { file, .. }
            | Operation::PunchHole { file, .. }
            | Operation::Truncate { file, .. }
            | Operation::ShrinkRemoved { file, .. } => Some(*file),
            _ => None,
        }
    }

    /// The path that the operation targets, if it does not target an open file.
    pub fn path(&self) -> Option<&Path> {
        match self {
            Operation::Rename { from: path, .. }
            | Operation::Link { from: path, .. }
            | Operation::Open { path, .. }
            | Operation::Remove { path }
            | Operation::CreateDirectory { path }
            | Operation::RemoveDirectory { path }
            | Operation::SyncDirectory { path }
            | Operation::List { path } => Some(path),
            _ => None,
        }
    }
}

/// The result of a successful operation.
#[derive(Debug)]
pub enum DiskOpOutcome {
    /// Success, without data.
    Done,
    /// The file and its length in bytes.
    Opened { file: FileId, length: u64 },
    /// The caller's buffer and the number of bytes read.
    Read { buffer: AlignedBuffer, length: usize },
    /// The caller's buffer, for reuse.
    Written { buffer: AlignedBuffer },
    /// The names of the listed directory's entries.
    Listed { names: Vec<String> },
}

/// A failed operation, with its path and the OS error.
#[derive(Debug)]
pub struct DiskError {
    /// The operation's name, e.g. `write`.
    pub operation: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The system's error, with errno.
    pub source: std::io::Error,
}

/// Whether an error means lost bytes. A direct read reports a bad sector as ENODATA and a failed integrity check as
/// EILSEQ. File systems report wrong checksums as EBADMSG, and corrupt structures as EUCLEAN.
pub fn is_medium_error(error: &std::io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::IO | Errno::NODATA | Errno::ILSEQ | Errno::BADMSG | Errno::UCLEAN)
    )
}

impl DiskError {
    /// Whether the disk is full (ENOSPC or EDQUOT), the only write failure that is not fatal.
    pub fn is_no_space(&self) -> bool {
        matches!(Errno::from_io_error(&self.source), Some(Errno::NOSPC | Errno::DQUOT))
    }

    /// Whether the device or the file system has lost bytes, unlike when the process lacks memory or descriptors.
    pub fn is_medium_error(&self) -> bool {
        is_medium_error(&self.source)
    }

    /// Whether the medium has failed to return a file's stored bytes, as opposed to storing new ones.
    pub fn is_unreadable(&self) -> bool {
        matches!(self.operation, Operation::OPEN | Operation::READ) && self.is_medium_error()
    }

    /// Whether the path does not exist.
    pub fn is_not_found(&self) -> bool {
        self.source.kind() == std::io::ErrorKind::NotFound
    }
}

impl fmt::Display for DiskError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}: {}", self.operation, self.path.display(), self.source)
    }
}

impl std::error::Error for DiskError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.source)
    }
}

/// A completed operation.
#[derive(Debug)]
pub struct DiskCompletion {
    /// The token the operation was submitted with.
    pub token: u64,
    /// The operation's result.
    pub result: Result<DiskOpOutcome, DiskError>,
}

/// A disk. Not shared between threads; each thread that needs one has its own.
pub trait Disk {
    /// Submits an operation. Never blocks: what the kernel cannot accept yet is queued.
    fn submit(&mut self, token: u64, operation: Operation);

    /// Appends the completed operations to `completions`. Never blocks.
    fn poll(&mut self, completions: &mut Vec<DiskCompletion>);

    /// Like `poll`, but blocks until at least one operation completes, if any is in flight.
    fn wait(&mut self, completions: &mut Vec<DiskCompletion>);

    /// Runs one operation synchronously, for startup and recovery. No other operation may be in flight.
    fn call(&mut self, operation: Operation) -> Result<DiskOpOutcome, DiskError> {
        let mut completions = Vec::with_capacity(1);
        self.submit(u64::MAX, operation);
        while completions.is_empty() {
            self.wait(&mut completions);
        }
        assert_eq!(completions.len(), 1, "call: another operation was in flight");
        let completion = completions.swap_remove(0);
        assert_eq!(completion.token, u64::MAX);
        completion.result
    }

    /// Opens a file, blocking until the operation completes.
    fn open(&mut self, path: &Path, mode: OpenMode) -> Result<(FileId, u64), DiskError> {
        match self.call(Operation::Open {
            path: path.to_path_buf(),
            mode,
        })? {
            DiskOpOutcome::Opened { file, length } => Ok((file, length)),
            other => unreachable!("open returned {other:?}"),
        }
    }

    /// Reads up to `length` bytes (a multiple of 4096) at `offset`, blocking, and also returns the number read.
    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<(AlignedBuffer, usize), DiskError> {
        self.read_into(file, offset, AlignedBuffer::zeroed(length))
    }

    /// Like `read`, but reuses `buffer`, which is cheaper than allocating.
    fn read_into(
        &mut self,
        file: FileId,
        offset: u64,
        buffer: AlignedBuffer,
    ) -> Result<(AlignedBuffer, usize), DiskError> {
        match self.call(Operation::Read { file, offset, buffer })? {
            DiskOpOutcome::Read { buffer, length } => Ok((buffer, length)),
            other => unreachable!("read returned {other:?}"),
        }
    }

    /// Atomically creates or replaces a file: writes it as `temporary`, syncs it and renames it. The caller must sync
    /// the directory to make the name durable.
    fn write_atomically(&mut self, path: &Path, temporary: &Path, buffer: AlignedBuffer) -> Result<(), DiskError> {
        let leftover = temporary.to_path_buf();
        match self.call(Operation::Remove { path: leftover }) {
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
        let (file, _) = self.open(temporary, OpenMode::CreateNew)?;
        for operation in [
            Operation::Write {
                file,
                offset: 0,
                buffer,
                durable: false,
            },
            Operation::Sync { file },
            Operation::Close { file },
            Operation::Rename {
                from: temporary.to_path_buf(),
                to: path.to_path_buf(),
            },
        ] {
            self.call(operation)?;
        }
        Ok(())
    }

    /// Lists the names in a directory, blocking until the operation completes.
    fn list(&mut self, path: &Path) -> Result<Vec<String>, DiskError> {
        match self.call(Operation::List {
            path: path.to_path_buf(),
        })? {
            DiskOpOutcome::Listed { names } => Ok(names),
            other => unreachable!("list returned {other:?}"),
        }
    }
}

impl Disk for Box<dyn Disk> {
    fn submit(&mut self, token: u64, operation: Operation) {
        (**self).submit(token, operation);
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        (**self).poll(completions);
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        (**self).wait(completions);
    }
}
