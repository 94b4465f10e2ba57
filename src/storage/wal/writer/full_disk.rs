//! Keeps the WAL going when its only segment is used up and the disk has no space for another (safety rule 44).
//!
//! The WAL is *blocked* if the next batch does not fit and there is no space for another segment. Checkpoints then do
//! not wait for their commit index, which could not be written. Once both meta pages contain every acknowledged entry,
//! older segments are removed. If there is still no space, the only segment is emptied in place, and keeps its name
//! (`recycle`). Its new header has the hard state and the checkpoint's snapshot record. The queued records follow,
//! including any part of an unacknowledged append that was already written.

use super::{QueuedRecord, WalWriterIoState, Writer};
use crate::wal::payload::WalRecordPayload;
use crate::wal::readback::EntryOffsetIndex;
use crate::wal::record::Snapshot;
use crate::wal::recycle::SegmentRecycling;

impl Writer {
    /// Whether the disk still holds a segment before the newest one, whose removal will free space.
    pub fn has_older_segment(&self) -> bool {
        let is_rotating = matches!(self.current, WalWriterIoState::Rotation { .. });
        is_rotating || self.segments.len() > 1 || self.housekeeping.oldest().is_some()
    }

    /// The bytes that may be appended while half of the newest segment stays free for deletions and compactions. With
    /// padded batches those get all of it, because the segment cannot be recycled.
    pub fn spare_bytes(&self) -> u64 {
        if self.options.pad_batches {
            return 0;
        }
        let (capacity, offset) = match &self.current {
            WalWriterIoState::Rotation { next, .. } => (self.next_capacity, next.offset),
            WalWriterIoState::Batch { end, .. } => (self.capacity(), end.0),
            _ => (self.capacity(), self.active.offset),
        };
        (capacity / 2).saturating_sub(offset + self.queued_bytes as u64)
    }

    /// Whether the next batch waits for a segment, or for blocks, for which the disk has no space.
    pub fn is_blocked(&self) -> bool {
        if !self.no_space() || !matches!(self.current, WalWriterIoState::Idle) || self.queue.is_empty() {
            return false;
        }
        let (_, bytes) = self.next_batch();
        let awaits_blocks = self.active.allocation_retry_at.is_some() && self.lacks_blocks(bytes);
        awaits_blocks || !(self.active.key.is_some() && self.may_fit(bytes))
    }

    /// Begins to recycle the only segment of a blocked WAL, if it holds no acknowledged entry after `checkpoint`, which
    /// both meta pages must contain. No read of the segment may be in flight. Returns whether it has begun.
    pub fn recycle(&mut self, checkpoint: &Snapshot) -> bool {
        // An append that is larger than a segment would otherwise have it recycled forever.
        let has_progressed = self.recycled_at != Some(self.durable);
        // Recycling is refused with padded batches, where a power failure could destroy the whole header, and with it
        // the term and the vote.
        let Some(key) = self.active.key.filter(|_| !self.options.pad_batches) else {
            return false;
        };
        if self.has_older_segment()
            || !has_progressed
            || self.active.allocation_retry_at.is_some()
            || !self.is_blocked()
            || self.last_acknowledged() != checkpoint.index
        {
            return false;
        }
        self.requeue(checkpoint.index);
        self.written_index = checkpoint.index;
        self.written_state.commit = checkpoint.index;
        self.positions = EntryOffsetIndex::default();
        self.recycled_at = Some(self.durable);
        let sync = !self.options.unsafe_no_fsync;
        let job = SegmentRecycling::new(
            (&self.active, key),
            &self.metadata,
            &self.written_state,
            checkpoint,
            sync,
        );
        self.current = WalWriterIoState::Recycling {
            job: Box::new(job),
            submitted: false,
        };
        true
    }

    /// The last entry that was reported as durable and that no queued entry replaces.
    fn last_acknowledged(&self) -> u64 {
        let queued = self.queue.iter().filter_map(|record| match &record.payload {
            WalRecordPayload::Entry(entry) => Some(entry),
            WalRecordPayload::State(_) | WalRecordPayload::Snapshot(_) => None,
        });
        let first = self.unacknowledged.iter().chain(queued).map(|entry| entry.index).min();
        first.map_or(self.written_index, |first| first - 1)
    }

    /// Makes the queue continue a log that ends at `index`. The written part of an incomplete append is queued again.
    /// Entries that later ones replace are dropped, because they could follow a gap.
    fn requeue(&mut self, index: u64) {
        let written = self.unacknowledged.drain(..).map(|entry| QueuedRecord {
            payload: WalRecordPayload::Entry(entry),
            ticket: None,
        });
        let records: Vec<QueuedRecord> = written.chain(self.queue.drain(..)).collect();
        let mut next_index = u64::MAX;
        let mut is_before_replacement = false;
        self.queued_bytes = 0;
        for mut record in records.into_iter().rev() {
            match &mut record.payload {
                WalRecordPayload::Entry(entry) if entry.index >= next_index => {
                    is_before_replacement = true;
                    let is_entry = |record: &QueuedRecord| matches!(record.payload, WalRecordPayload::Entry(_));
                    let between = self.queue.iter_mut().take_while(|record| !is_entry(record));
                    between.for_each(|record| record.ticket = None);
                    continue;
                }
                WalRecordPayload::Entry(entry) => next_index = entry.index,
                // Recovery ignores the header's snapshot record if the last hard state does not commit it.
                WalRecordPayload::State(state) => state.commit = state.commit.max(index),
                WalRecordPayload::Snapshot(_) => {}
            }
            // No ticket may complete the append of a dropped entry before its replacement is durable.
            record.ticket = record.ticket.filter(|_| !is_before_replacement);
            self.queued_bytes += record.payload.bytes_max();
            self.queue.push_front(record);
        }
    }
}
