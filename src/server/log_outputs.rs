//! Writes each log line to every output in `--log-outputs`.

use super::log_file::LogFile;
use super::systemd::Journal;
use crate::config::log::{Log, LogOutput};
use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// A log output could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("--log-outputs: {name}: {source}")]
pub struct OutputError {
    name: String,
    source: io::Error,
}

/// All configured log outputs.
pub struct Outputs(Vec<Output>);

enum Output {
    Stderr,
    Stdout,
    Journal(Journal),
    File(Mutex<LogFile>),
}

impl Outputs {
    /// Opens the configured outputs.
    pub fn open(log: &Log) -> Result<Outputs, OutputError> {
        let open = |output: &LogOutput| {
            let failed = |name: &dyn std::fmt::Display, source| OutputError {
                name: name.to_string(),
                source,
            };
            Ok(match output {
                LogOutput::Stderr => Output::Stderr,
                LogOutput::Stdout => Output::Stdout,
                LogOutput::Journal => {
                    Output::Journal(Journal::open().map_err(|error| failed(&"systemd/journal", error))?)
                }
                LogOutput::File(path) => {
                    let file = LogFile::open(path, log.rotation).map_err(|error| failed(&path.display(), error))?;
                    Output::File(Mutex::new(file))
                }
            })
        };
        log.outputs.iter().map(open).collect::<Result<_, _>>().map(Outputs)
    }
}

impl<'a> MakeWriter<'a> for Outputs {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line {
            outputs: &self.0,
            level: Level::INFO,
        }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> Line<'a> {
        Line {
            outputs: &self.0,
            level: *metadata.level(),
        }
    }
}

/// A writer for one log line, which must be written in a single call.
pub struct Line<'a> {
    outputs: &'a [Output],
    level: Level,
}

impl Write for Line<'_> {
    /// Errors are ignored: one failing output must not affect the others, and there is nowhere to report them.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        for output in self.outputs {
            let _ = match output {
                Output::Stderr => io::stderr().write_all(line),
                Output::Stdout => io::stdout().write_all(line),
                Output::Journal(journal) => journal.send(self.level, line).or_else(|_| io::stderr().write_all(line)),
                Output::File(file) => file.lock().unwrap_or_else(PoisonError::into_inner).write(line),
            };
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
