//! Reading older entries back from the log on the disk, for members that lag.

use super::convert::from_wal;
use super::node::Node;
use crate::io::disk::{Disk, DiskError, Outcome};
use crate::wal;
use raft::eraftpb::Entry;

/// Reads older entries back from the log, one stretch at a time.
pub(super) struct LogReader {
    token: u64,
    reading: Option<Reading>,
    entries: u64,
}

struct Reading {
    /// The first entry that is wanted.
    low: u64,
    stretch: wal::ReadBack,
    /// Whether an operation of it is in flight.
    is_submitted: bool,
}

impl LogReader {
    /// Reads under this token.
    pub fn new(token: u64) -> LogReader {
        LogReader {
            token,
            reading: None,
            entries: 0,
        }
    }

    /// Whether a completion with this token is the reader's.
    pub fn owns(&self, token: u64) -> bool {
        token == self.token
    }

    /// Entries that were read.
    pub fn entries(&self) -> u64 {
        self.entries
    }

    /// Begins to read what is wanted, or goes on.
    pub fn pump<D: Disk + ?Sized>(&mut self, node: &mut Node, log: &wal::Writer, disk: &mut D) {
        while self.reading.is_none()
            && let Some((low, high)) = node.wanted_from_disk()
        {
            match log.read_back(low, high) {
                Some(stretch) => {
                    self.reading = Some(Reading {
                        low,
                        stretch,
                        is_submitted: false,
                    });
                }
                None => node.read_from_disk(low, Vec::new()),
            }
        }
        if let Some(reading) = self.reading.as_mut().filter(|reading| !reading.is_submitted)
            && let Some(operation) = reading.stretch.operation()
        {
            reading.is_submitted = true;
            disk.submit(self.token, operation);
        }
    }

    /// Takes the end of an operation. One that fails costs a member a snapshot, no more.
    pub fn completed(&mut self, node: &mut Node, result: Result<Outcome, DiskError>) {
        let Some(mut reading) = self.reading.take() else {
            return;
        };
        reading.is_submitted = false;
        let entries: Vec<Entry> = match reading.stretch.completed(result) {
            Ok(None) => {
                self.reading = Some(reading);
                return;
            }
            Ok(Some(entries)) => entries.iter().map(from_wal).collect(),
            Err(error) => {
                let low = reading.low;
                tracing::warn!(%error, low, "the log could not be read for a member that lags; it gets a snapshot");
                Vec::new()
            }
        };
        self.entries += entries.len() as u64;
        node.read_from_disk(reading.low, entries);
    }
}
