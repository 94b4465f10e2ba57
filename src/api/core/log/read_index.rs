//! Batches linearizable reads into ReadIndex rounds (see `log_core::requests::read_index`).
//!
//! With several voters, a read must wait until the published view contains everything that was committed before
//! the read arrived. A round covers the reads that were queued when it started, at the end of a loop iteration; later
//! reads wait for the next. Raft thus sees a few requests per round trip, however many reads there are.

use super::waiter::{PendingRead, ReadRound};
use crate::limits::API_WAITING;
use ringd_flow::limits::API_WAITING_BYTES;
use ringd_log_core::ReadPacer;
use std::time::Duration;

/// The linearizable reads that wait for the next ReadIndex round.
#[derive(Default)]
pub(in crate::core) struct ReadIndexQueue {
    reads: Vec<PendingRead>,
    bytes: usize,
    rounds_in_flight: usize,
    reads_in_flight: usize,
    bytes_in_flight: usize,
    pacer: ReadPacer,
    /// Whether a task sleeps until the next round may start.
    pub has_timer: bool,
}

impl ReadIndexQueue {
    /// Whether a read of `bytes` bytes fits into the queue for the next ReadIndex round.
    pub(super) fn has_capacity(&self, bytes: usize) -> bool {
        self.reads.len() < API_WAITING && self.bytes + bytes <= API_WAITING_BYTES
    }

    pub(super) fn push(&mut self, read: PendingRead, bytes: usize) {
        self.bytes += bytes;
        self.reads.push(read);
    }

    /// When the next round may start; `None` if no read is queued, or a round must end first. All rounds in flight
    /// together have the bounds of the queue.
    pub(super) fn next_start(&self) -> Option<Duration> {
        let fits = self.reads_in_flight + self.reads.len() <= API_WAITING
            && self.bytes_in_flight + self.bytes <= API_WAITING_BYTES;
        if self.reads.is_empty() || !fits {
            return None;
        }
        self.pacer.next_start(self.rounds_in_flight)
    }

    /// Takes the queued reads for a new ReadIndex round.
    pub(super) fn start_round(&mut self, now: Duration) -> ReadRound {
        self.pacer.started(now);
        self.rounds_in_flight += 1;
        self.reads_in_flight += self.reads.len();
        self.bytes_in_flight += self.bytes;
        ReadRound {
            reads: std::mem::take(&mut self.reads),
            bytes: std::mem::take(&mut self.bytes),
            started_at: now,
        }
    }

    /// Ends a round and returns its reads. `confirmed_at` is `None` if it has failed.
    pub(super) fn finish_round(&mut self, round: ReadRound, confirmed_at: Option<Duration>) -> Vec<PendingRead> {
        // Only a round that this queue has started after its reads arrived may serve them (safety rule 15).
        assert!(self.rounds_in_flight > 0 && self.reads_in_flight >= round.reads.len());
        if let Some(now) = confirmed_at {
            self.pacer.confirmed(round.started_at, now);
        }
        self.rounds_in_flight -= 1;
        self.reads_in_flight -= round.reads.len();
        self.bytes_in_flight -= round.bytes;
        round.reads
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::log::waiter::Oneshot;

    /// A queue with one round in flight since time zero, whose earlier rounds took these milliseconds.
    fn busy_after(rounds_ms: [u64; 3], bytes: usize) -> ReadIndexQueue {
        let mut queue = ReadIndexQueue::default();
        for time in rounds_ms {
            let round = queue.start_round(Duration::ZERO);
            queue.finish_round(round, Some(Duration::from_millis(time)));
        }
        queue.push(PendingRead::Task { result: Oneshot::new() }, bytes);
        assert_eq!(queue.next_start(), Some(Duration::ZERO));
        queue.start_round(Duration::ZERO);
        queue.push(PendingRead::Task { result: Oneshot::new() }, bytes);
        queue
    }

    #[test]
    fn rounds_overlap_only_if_all_recent_ones_were_long_and_their_reads_fit() {
        assert_eq!(
            busy_after([80, 900, 90], 1).next_start(),
            Some(Duration::from_millis(5))
        );
        assert_eq!(busy_after([1, 900, 90], 1).next_start(), None);
        assert_eq!(busy_after([80, 900, 90], API_WAITING_BYTES).next_start(), None);
    }
}
