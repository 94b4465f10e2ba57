//! `Disk` implementations for the ringd library: one that reports progress, and one that never writes.

use super::input;
use ringctl_output::progress::Progress;
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{Disk, DiskCompletion, DiskError, DiskOpOutcome, FileId, OpenMode, Operation};
use ringd_reactor::Doorbell;
use ringd_reactor::disk::{DiskOptions, ThreadPoolDisk};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// A thread-based disk, which works without io_uring.
pub fn open() -> io::Result<ThreadPoolDisk> {
    ThreadPoolDisk::new(DiskOptions::default(), &Doorbell::new("ringctl")?)
}

/// A disk that reports the bytes read to a progress bar. For a packed input, it opens the temporary copy.
pub struct ProgressReportingDisk {
    disk: ThreadPoolDisk,
    progress: Progress,
}

impl ProgressReportingDisk {
    pub fn open(progress: Progress) -> io::Result<ProgressReportingDisk> {
        Ok(ProgressReportingDisk {
            disk: open()?,
            progress,
        })
    }

    fn report_reads(&mut self, completions: &[DiskCompletion]) {
        for completion in completions {
            // Other operations draw the bar too, since a slow disk may spend all its time in syncs.
            self.progress.advance(match completion.result {
                Ok(DiskOpOutcome::Read { length, .. }) => length as u64,
                _ => 0,
            });
        }
    }
}

impl Disk for ProgressReportingDisk {
    fn submit(&mut self, token: u64, mut operation: Operation) {
        if let Operation::Open { path, mode } = &mut operation
            && *mode == OpenMode::ReadOnly
        {
            *path = input::location(path);
        }
        self.disk.submit(token, operation);
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        let known = completions.len();
        self.disk.poll(completions);
        self.report_reads(&completions[known..]);
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        let known = completions.len();
        self.disk.wait(completions);
        self.report_reads(&completions[known..]);
    }
}

/// A disk that never modifies files. Opening a WAL or page file only rewrites bytes just read from it, or makes a
/// repair that the next startup also makes. Such writes are reported as successful and discarded.
pub struct ReadOnlyDisk {
    disk: ProgressReportingDisk,
    completed: Vec<DiskCompletion>,
    buffered: Option<BufferedFile>,
}

struct BufferedFile {
    id: FileId,
    file: File,
    path: PathBuf,
}

impl ReadOnlyDisk {
    pub fn open() -> io::Result<ReadOnlyDisk> {
        Ok(ReadOnlyDisk {
            disk: ProgressReportingDisk::open(Progress::none())?,
            completed: Vec::new(),
            buffered: None,
        })
    }

    /// Reports subsequent reads to `progress`.
    pub fn set_progress(&mut self, progress: Progress) {
        self.disk.progress = progress;
    }

    /// Reads the open file `id` on the calling thread and through the kernel's cache from now on. A tree is read one
    /// page at a time, and each direct read would wait for the device and for another thread.
    pub(super) fn buffer_reads(&mut self, id: FileId, path: &Path) -> Result<(), DiskError> {
        let path = path.to_path_buf();
        match File::open(input::location(&path)) {
            Ok(file) => self.buffered = Some(BufferedFile { id, file, path }),
            Err(source) => {
                return Err(DiskError {
                    operation: "open",
                    path,
                    source,
                });
            }
        }
        Ok(())
    }

    fn complete(&mut self, token: u64, result: Result<DiskOpOutcome, DiskError>) {
        self.completed.push(DiskCompletion { token, result });
    }
}

impl BufferedFile {
    fn read(&self, offset: u64, mut buffer: AlignedBuffer) -> Result<DiskOpOutcome, DiskError> {
        let mut length = 0;
        while length < buffer.len() {
            match self.file.read_at(&mut buffer[length..], offset + length as u64) {
                Ok(0) => break,
                Ok(count) => length += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(source) => {
                    return Err(DiskError {
                        operation: "read",
                        path: self.path.clone(),
                        source,
                    });
                }
            }
        }
        Ok(DiskOpOutcome::Read { buffer, length })
    }
}

impl Disk for ReadOnlyDisk {
    fn submit(&mut self, token: u64, operation: Operation) {
        match operation {
            Operation::Open { path, mode } if mode != OpenMode::CreateNew => {
                let mode = OpenMode::ReadOnly;
                self.disk.submit(token, Operation::Open { path, mode });
            }
            Operation::Open { path, .. } => {
                let refused = DiskError {
                    operation: "create",
                    path,
                    source: io::ErrorKind::ReadOnlyFilesystem.into(),
                };
                self.complete(token, Err(refused));
            }
            Operation::Read { file, offset, buffer }
                if let Some(open) = &self.buffered
                    && open.id == file =>
            {
                self.disk.progress.advance(buffer.len() as u64);
                self.complete(token, open.read(offset, buffer));
            }
            Operation::Read { .. } | Operation::List { .. } | Operation::Close { .. } => {
                self.disk.submit(token, operation);
            }
            Operation::Write { buffer, .. } => self.complete(token, Ok(DiskOpOutcome::Written { buffer })),
            Operation::Sync { .. }
            | Operation::Allocate { .. }
            | Operation::PunchHole { .. }
            | Operation::Truncate { .. }
            | Operation::ShrinkRemoved { .. }
            | Operation::Rename { .. }
            | Operation::Link { .. }
            | Operation::Remove { .. }
            | Operation::RemoveDirectory { .. }
            | Operation::CreateDirectory { .. }
            | Operation::SyncDirectory { .. } => self.complete(token, Ok(DiskOpOutcome::Done)),
        }
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        completions.append(&mut self.completed);
        self.disk.poll(completions);
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        match self.completed.is_empty() {
            true => self.disk.wait(completions),
            false => completions.append(&mut self.completed),
        }
    }
}
