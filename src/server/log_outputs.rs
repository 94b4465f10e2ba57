//! Passes each log line to every output in `--log-outputs`. Each has its own queue, so that none delays another.

use super::log_file::LogFile;
use super::log_queue::LogQueue;
use super::systemd::Journal;
use crate::limits::LOG_FLUSH_TIMEOUT;
use ringd_config::log::{LogConfig, LogOutput};
use std::io::{self, Write};
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// The name of the thread that writes to standard error.
const STDERR_THREAD: &str = "out-stderr";
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(1);

static OUTPUTS: OnceLock<LogWriters> = OnceLock::new();

/// A log output could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("--log-outputs: {name}: {source}")]
pub struct LogOutputOpenError {
    name: String,
    source: io::Error,
}

/// All configured log outputs.
pub(crate) struct LogWriters {
    /// Takes panics and final errors, even if it is not among the outputs.
    stderr: LogQueue,
    outputs: Vec<LogWriter>,
}

enum LogWriter {
    Stderr,
    Journal(LogQueue),
    Other(LogQueue),
}

impl LogWriters {
    /// Opens the configured outputs for the rest of the process's life.
    pub(super) fn open(log: &LogConfig) -> Result<&'static LogWriters, LogOutputOpenError> {
        let outputs = log.outputs.iter().map(|output| LogWriter::open(output, log));
        let writers = LogWriters {
            outputs: outputs.collect::<Result<_, _>>()?,
            stderr: LogQueue::start(STDERR_THREAD, |line| io::stderr().write_all(line)).map_err(failed("stderr"))?,
        };
        Ok(OUTPUTS.get_or_init(|| writers))
    }

    fn are_empty(&self) -> bool {
        self.stderr.is_empty()
            && self.outputs.iter().all(|output| match output {
                LogWriter::Stderr => true,
                LogWriter::Journal(queue) | LogWriter::Other(queue) => queue.is_empty(),
            })
    }
}

impl LogWriter {
    fn open(output: &LogOutput, log: &LogConfig) -> Result<LogWriter, LogOutputOpenError> {
        match output {
            LogOutput::Stderr => Ok(LogWriter::Stderr),
            LogOutput::Stdout => LogQueue::start("out-stdout", |line| io::stdout().write_all(line))
                .map(LogWriter::Other)
                .map_err(failed("stdout")),
            LogOutput::Journal => Journal::open()
                .and_then(|journal| LogQueue::start("out-journal", move |entry| journal.send(entry)))
                .map(LogWriter::Journal)
                .map_err(failed("systemd/journal")),
            LogOutput::File(path) => LogFile::open(path, log.rotation)
                .and_then(|mut file| LogQueue::start("out-file", move |line| file.write(line)))
                .map(LogWriter::Other)
                .map_err(failed(path.display())),
        }
    }
}

fn failed(name: impl std::fmt::Display) -> impl FnOnce(io::Error) -> LogOutputOpenError {
    move |source| LogOutputOpenError {
        name: name.to_string(),
        source,
    }
}

/// Prints a line to standard error, after the log lines that wait for it. Errors are ignored, because it may be a file
/// on a full disk.
pub fn print_error(text: &str) {
    let line = format!("{text}\n");
    match OUTPUTS.get() {
        Some(writers) if thread::current().name() != Some(STDERR_THREAD) => {
            writers.stderr.send(Level::ERROR, line.as_bytes());
        }
        _ => drop(io::stderr().write_all(line.as_bytes())),
    }
}

/// Waits for a limited time until the outputs have taken all lines. Call it before every exit.
pub fn flush() {
    let began = Instant::now();
    while !is_flushed() && began.elapsed() < LOG_FLUSH_TIMEOUT {
        thread::sleep(FLUSH_POLL_INTERVAL);
    }
}

/// Whether the outputs have taken all lines.
pub(crate) fn is_flushed() -> bool {
    OUTPUTS.get().is_none_or(LogWriters::are_empty)
}

impl<'a> MakeWriter<'a> for &'static LogWriters {
    type Writer = LogLineWriter;

    fn make_writer(&'a self) -> LogLineWriter {
        LogLineWriter {
            writers: self,
            level: Level::INFO,
        }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> LogLineWriter {
        LogLineWriter {
            writers: self,
            level: *metadata.level(),
        }
    }
}

/// A writer for one log line, which must be written in a single call.
pub(crate) struct LogLineWriter {
    writers: &'static LogWriters,
    level: Level,
}

impl Write for LogLineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        for output in &self.writers.outputs {
            match output {
                LogWriter::Stderr => self.writers.stderr.send(self.level, line),
                LogWriter::Journal(queue) => queue.send(self.level, &Journal::entry(self.level, line)),
                LogWriter::Other(queue) => queue.send(self.level, line),
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
