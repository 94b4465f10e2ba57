//! The bounded queue in front of a log output. A thread of its own writes the lines, so a full pipe or a stalled disk
//! blocks no other thread. A line that finds no room is dropped and counted.
//!
//! `tracing_appender` provides the queue and the thread. It counts only lines, whose length a client can influence, so
//! their bytes are counted here. That count also shows when an exit may proceed. The library's own flush would print to
//! standard output if the queue is full, and that may be the very pipe that is blocked.

use crate::limits::{LOG_QUEUE_BYTES, LOG_QUEUE_ERROR_BYTES, LOG_QUEUE_LINES};
use ringd_api::DROPPED_LOG_LINES;
use ringd_reactor::signals;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread;
use tracing::Level;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder};

/// The sending end of the queue.
pub(super) struct LogQueue {
    lines: NonBlocking,
    backlog: Arc<Backlog>,
}

#[derive(Default)]
struct Backlog {
    /// The total [`cost`] of the lines that are queued or being written.
    bytes: AtomicUsize,
    /// The lines that found no room since the output last caught up.
    dropped: AtomicU64,
}

/// Short lines are rounded up, so that the limit on bytes is reached before that on lines.
fn cost(line: &[u8]) -> usize {
    line.len().max(LOG_QUEUE_BYTES / LOG_QUEUE_LINES)
}

impl LogQueue {
    /// Starts the thread `name`, which calls `write` with each line until the process exits.
    pub(super) fn start(
        name: &str,
        write: impl FnMut(&[u8]) -> io::Result<()> + Send + 'static,
    ) -> io::Result<LogQueue> {
        let backlog = Arc::<Backlog>::default();
        let output = Output {
            write,
            backlog: backlog.clone(),
        };
        let builder = NonBlockingBuilder::default().buffered_lines_limit(LOG_QUEUE_LINES);
        let (lines, guard) = signals::without_termination(|| {
            // At a thread limit, the library would panic instead of returning the error.
            let _ = thread::Builder::new().spawn(|| {})?.join();
            Ok(builder.thread_name(name).finish(output))
        })?;
        // Dropping the guard would end the thread.
        std::mem::forget(guard);
        Ok(LogQueue { lines, backlog })
    }

    /// Queues `line` or drops it, without waiting.
    pub(super) fn send(&self, level: Level, line: &[u8]) {
        let reserved = if level == Level::ERROR {
            0
        } else {
            LOG_QUEUE_ERROR_BYTES
        };
        let add = |bytes: usize| Some(bytes + cost(line)).filter(|bytes| bytes + reserved <= LOG_QUEUE_BYTES);
        if self
            .backlog
            .bytes
            .try_update(Ordering::AcqRel, Ordering::Acquire, add)
            .is_ok()
        {
            // A lossy queue reports no errors.
            let _ = self.lines.clone().write(line);
        } else {
            self.backlog.dropped.fetch_add(1, Ordering::Relaxed);
            DROPPED_LOG_LINES.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Whether the output has taken every line.
    pub(super) fn is_empty(&self) -> bool {
        self.backlog.bytes.load(Ordering::Acquire) == 0
    }
}

/// The receiving end of the queue.
struct Output<W> {
    write: W,
    backlog: Arc<Backlog>,
}

impl<W: FnMut(&[u8]) -> io::Result<()>> Write for Output<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // A failure is only counted, because a line about it would fail too.
        if (self.write)(line).is_err() {
            DROPPED_LOG_LINES.fetch_add(1, Ordering::Relaxed);
        }
        self.backlog.bytes.fetch_sub(cost(line), Ordering::AcqRel);
        Ok(line.len())
    }

    /// The thread calls this whenever it has emptied the queue.
    fn flush(&mut self) -> io::Result<()> {
        let dropped = self.backlog.dropped.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            let output = thread::current();
            tracing::warn!(
                output = output.name(),
                dropped,
                "dropped log lines because their output was too slow"
            );
        }
        Ok(())
    }
}
