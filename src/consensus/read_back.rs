//! Reading older entries back from the log on the disk, for members that lag.

use super::convert::from_wal;
use super::node::Node;
use crate::io::disk::{Disk, DiskError, Outcome};
use crate::wal;
use raft::eraftpb::Entry;

/// Reads older entries back from the log, one stretch at a time.
pub(super) struct WalReader {
    token: u64,
    reading: Option<PendingRead>,
    entries: u64,
}

struct PendingRead {
    /// The first entry that is wanted.
    low: u64,
    read_back: wal::ReadBack,
    /// Whether an operation of it is in flight.
    is_submitted: bool,
}

impl WalReader {
    /// Reads under this token.
    pub fn new(token: u64) -> WalReader {
        WalReader {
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
    pub fn pump<D: Disk + ?Sized>(&mut self, node: &mut Node, wal: &wal::Writer, disk: &mut D) {
        while self.reading.is_none()
            && let Some((low, high)) = node.pending_disk_read()
        {
            match wal.read_back(low, high) {
                Some(read_back) => {
                    self.reading = Some(PendingRead {
                        low,
                        read_back,
                        is_submitted: false,
                    });
                }
                None => node.complete_disk_read(low, Vec::new()),
            }
        }
        if let Some(reading) = self.reading.as_mut().filter(|reading| !reading.is_submitted)
            && let Some(operation) = reading.read_back.operation()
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
        let entries: Vec<Entry> = match reading.read_back.completed(result) {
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
        node.complete_disk_read(reading.low, entries);
    }
}
