//! Batches linearizable reads into ReadIndex rounds (see `log_core::replication::read_index`).
//!
//! With several voters, a read must wait until the published view contains everything that was committed before
//! the read arrived. Each serve core has one round in flight, covering the reads that were queued when it started;
//! later reads wait for the next. Raft thus sees a few requests per round, however many reads there are.

use super::waiter::PendingRead;
use crate::limits::API_WAITING;
use ringd_flow::limits::API_WAITING_BYTES;

/// The linearizable reads that wait for the next ReadIndex round.
#[derive(Default)]
pub(in crate::api::core) struct ReadIndexQueue {
    reads: Vec<PendingRead>,
    bytes: usize,
    is_round_in_flight: bool,
}

impl ReadIndexQueue {
    /// Whether a read of `bytes` bytes fits into the queue for the next ReadIndex round.
    pub fn has_capacity(&self, bytes: usize) -> bool {
        self.reads.len() < API_WAITING && self.bytes + bytes <= API_WAITING_BYTES
    }

    pub fn push(&mut self, read: PendingRead, bytes: usize) {
        self.bytes += bytes;
        self.reads.push(read);
    }

    /// Takes the reads for a new ReadIndex round, unless one is in flight or none are queued.
    pub fn start_round(&mut self) -> Option<Vec<PendingRead>> {
        if self.is_round_in_flight || self.reads.is_empty() {
            return None;
        }
        (self.is_round_in_flight, self.bytes) = (true, 0);
        Some(std::mem::take(&mut self.reads))
    }

    pub fn finish_round(&mut self) {
        self.is_round_in_flight = false;
    }
}
