//! Reads old entries back from the WAL for lagging followers.

use super::convert::from_wal;
use super::node::Node;
use raft::eraftpb::Entry;
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome};
use ringd_storage::wal;

/// Reads entries from the WAL for lagging followers, one index range at a time.
pub(super) struct WalReader {
    token: u64,
    reading: Option<PendingWalRead>,
    entries: u64,
    /// The segment in which a read has found corruption, and its description.
    pub corrupt: Option<(wal::SegmentName, String)>,
}

struct PendingWalRead {
    /// The index of the first entry to read.
    low: u64,
    read_back: wal::AsyncWalEntryReader,
    /// Whether a disk operation is in flight.
    is_submitted: bool,
}

impl WalReader {
    /// Creates a reader that uses the I/O request ID `token`.
    pub(super) fn new(token: u64) -> WalReader {
        WalReader {
            token,
            reading: None,
            entries: 0,
            corrupt: None,
        }
    }

    /// Whether a disk completion with this token belongs to the WAL reader.
    pub(super) fn owns(&self, token: u64) -> bool {
        token == self.token
    }

    /// Whether a read is in progress.
    pub(super) fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    /// The total number of entries read back from the WAL.
    pub(super) fn entries(&self) -> u64 {
        self.entries
    }

    /// Starts reading the next requested range of entries, or submits the next disk operation for the current range.
    pub(super) fn pump<D: Disk + ?Sized>(&mut self, node: &mut Node, wal: &wal::Writer, disk: &mut D) {
        while self.reading.is_none()
            && let Some((low, high)) = node.pending_disk_read()
        {
            match wal.read_back(low, high) {
                Some(read_back) => {
                    self.reading = Some(PendingWalRead {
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

    /// Handles a disk completion. A failed read is not fatal: the follower gets a snapshot instead.
    pub(super) fn completed(&mut self, node: &mut Node, result: Result<DiskOpOutcome, DiskError>) {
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
                tracing::warn!(%error, low, "failed to read WAL entries for a lagging follower; sending a snapshot");
                let is_unreadable = matches!(&error, wal::Error::Disk(error) if error.is_medium_error());
                if is_unreadable || matches!(error, wal::Error::ReadBackCorrupt { .. }) {
                    self.corrupt = Some((reading.read_back.segment(), error.to_string()));
                }
                Vec::new()
            }
        };
        self.entries += entries.len() as u64;
        node.complete_disk_read(reading.low, entries);
    }
}
