//! A thread pool for positional file reads, for event loops without an io_uring ring.
//!
//! Each thread has one read queued in addition to the one that it runs, so that it never idles between reads. The rest
//! stay with the owner, where they can be cancelled. A dispatched read owns its buffer until it is reported, even if
//! its caller is gone.

use super::blocking::read as read_at;
use super::files::OpenFile;
use crate::Doorbell;
use ringd_disk::buffer::AlignedBuffer;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, mpsc};
use std::thread;

/// The most threads that read files for one event loop without io_uring.
const READ_THREADS: usize = 8;
/// The most reads that one such thread has, including the read that it runs.
const READS_PER_THREAD: usize = 2;

/// A read at `offset + done` into `buffer[done..]`.
pub(crate) struct FileReadRequest {
    pub(crate) file: Arc<OpenFile>,
    pub(crate) offset: u64,
    pub(crate) buffer: AlignedBuffer,
    pub(crate) done: usize,
}

impl FileReadRequest {
    /// Runs the read on the calling thread and returns the number of bytes read.
    fn execute(&mut self) -> io::Result<usize> {
        let offset = self.offset + self.done as u64;
        read_at(&self.file.file, offset, &mut self.buffer[self.done..])
    }
}

/// A completed file read, and the key that identifies it.
pub(crate) struct CompletedFileRead {
    pub(crate) key: usize,
    pub(crate) read: FileReadRequest,
    pub(crate) result: io::Result<usize>,
}

/// The reader threads. A new one starts when all others are busy. They are detached, and exit after their last read.
pub(crate) struct FileReaderThreadPool {
    owner: String,
    doorbell: Doorbell,
    threads: Vec<FileReaderThread>,
    waiting: VecDeque<(usize, FileReadRequest)>,
    report: mpsc::Sender<(usize, CompletedFileRead)>,
    reports: mpsc::Receiver<(usize, CompletedFileRead)>,
    /// Reads that ran inline because no thread could be spawned.
    inline: VecDeque<CompletedFileRead>,
}

struct FileReaderThread {
    reads: mpsc::Sender<(usize, FileReadRequest)>,
    /// The number of reads dispatched to this thread whose results were not collected yet.
    queued: usize,
}

impl FileReaderThreadPool {
    /// Creates a pool without threads. `doorbell` wakes the thread named `owner` after every completed read.
    pub(crate) fn new(owner: &str, doorbell: &Doorbell) -> FileReaderThreadPool {
        let (report, reports) = mpsc::channel();
        FileReaderThreadPool {
            owner: owner.to_string(),
            doorbell: doorbell.clone(),
            threads: Vec::new(),
            waiting: VecDeque::new(),
            report,
            reports,
            inline: VecDeque::new(),
        }
    }

    /// Queues a file read; its result is returned with `key`.
    pub(crate) fn begin(&mut self, key: usize, read: FileReadRequest) {
        self.waiting.push_back((key, read));
        self.dispatch();
    }

    /// Cancels a read that has not been dispatched yet. Returns whether it was cancelled.
    pub(crate) fn cancel(&mut self, key: usize) -> bool {
        let position = self.waiting.iter().position(|(waiting, _)| *waiting == key);
        position.and_then(|position| self.waiting.remove(position)).is_some()
    }

    /// The next completed file read. Call after `Doorbell::about_to_sleep` and before sleeping.
    pub(crate) fn next_report(&mut self) -> Option<CompletedFileRead> {
        if let Ok((number, report)) = self.reports.try_recv() {
            self.threads[number].queued -= 1;
            self.dispatch();
            return Some(report);
        }
        self.inline.pop_front()
    }

    fn dispatch(&mut self) {
        while !self.waiting.is_empty() {
            match self.free_thread() {
                Ok(Some(number)) => {
                    let thread = &mut self.threads[number];
                    thread.queued += 1;
                    let next = self.waiting.pop_front();
                    let sent = next.is_some_and(|next| thread.reads.send(next).is_ok());
                    assert!(sent, "a reader thread of {} has exited", self.owner);
                }
                Ok(None) => return,
                Err(error) => {
                    tracing::warn!(
                        "failed to spawn a reader thread; blocking {} for the read: {error}",
                        self.owner
                    );
                    let inline = self.waiting.pop_front().map(|(key, mut read)| {
                        let result = read.execute();
                        CompletedFileRead { key, read, result }
                    });
                    self.inline.extend(inline);
                }
            }
        }
    }

    /// The least loaded thread, or a new one if none is idle. Returns `None` if all queues are full. Fails only if
    /// there is no thread and none can be spawned.
    fn free_thread(&mut self) -> io::Result<Option<usize>> {
        let threads = self.threads.iter().map(|thread| thread.queued).enumerate();
        let least = threads.min_by_key(|(_, queued)| *queued);
        if let Some((idle, 0)) = least {
            return Ok(Some(idle));
        }
        if self.threads.len() < READ_THREADS {
            match self.start() {
                Ok(()) => return Ok(Some(self.threads.len() - 1)),
                Err(error) if least.is_none() => return Err(error),
                // The existing threads take the read, and the next busy moment tries again.
                Err(_) => {}
            }
        }
        let free = least.filter(|(_, queued)| *queued < READS_PER_THREAD);
        Ok(free.map(|(number, _)| number))
    }

    fn start(&mut self) -> io::Result<()> {
        let (reads, queued) = mpsc::channel::<(usize, FileReadRequest)>();
        let number = self.threads.len();
        let report = self.report.clone();
        let doorbell = self.doorbell.clone();
        let thread = thread::Builder::new().name(format!("{}-read-{number}", self.owner));
        thread.spawn(move || {
            for (key, mut read) in queued {
                let result = read.execute();
                if report.send((number, CompletedFileRead { key, read, result })).is_err() {
                    return;
                }
                doorbell.ring();
            }
        })?;
        self.threads.push(FileReaderThread { reads, queued: 0 });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::open;
    use ringd_disk::buffer::ALIGNMENT;
    use ringd_disk::disk::OpenMode;
    use std::time::Duration;

    /// Each read is either cancelled or reported with its own bytes, and the per-thread queues stay bounded.
    #[test]
    fn reads_are_reported_or_cancelled() {
        const READS: usize = 200;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let bytes: Vec<u8> = (0..READS * ALIGNMENT).map(|index| (index / ALIGNMENT) as u8).collect();
        std::fs::write(&path, bytes).unwrap();
        let file = Arc::new(open(&path, OpenMode::ReadOnly, true).unwrap().0);
        let doorbell = Doorbell::new("test").unwrap();
        let mut readers = FileReaderThreadPool::new("test", &doorbell);
        for key in 0..READS {
            let read = FileReadRequest {
                file: file.clone(),
                offset: (key * ALIGNMENT) as u64,
                buffer: AlignedBuffer::zeroed(ALIGNMENT),
                done: 0,
            };
            readers.begin(key, read);
        }
        let queued = |readers: &FileReaderThreadPool| readers.threads.iter().map(|thread| thread.queued).sum::<usize>();
        assert!(queued(&readers) <= READ_THREADS * READS_PER_THREAD);
        let cancelled = (0..READS).filter(|key| key % 2 == 0 && readers.cancel(*key)).count();
        assert!(cancelled >= READS / 2 - READ_THREADS * READS_PER_THREAD);
        let mut reported = 0;
        while reported < READS - cancelled {
            match readers.next_report() {
                Some(CompletedFileRead { key, read, result }) => {
                    assert_eq!(result.unwrap(), ALIGNMENT);
                    assert!(read.buffer.iter().all(|byte| *byte == key as u8));
                    assert!(!readers.cancel(key));
                    reported += 1;
                }
                None => doorbell.sleep_unless(Some(Duration::from_millis(100)), || false),
            }
        }
        assert_eq!(queued(&readers), 0);
    }
}
