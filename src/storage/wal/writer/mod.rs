//! The WAL writer: group commit, segment rotation and purging.
//!
//! Appends are queued. When no batch is in flight, [`Writer::submit`] writes everything queued, up to a limit, so
//! batches grow with the device's latency and a single append never waits. A batch is one durable, block-aligned write
//! that starts at the block in which the WAL ended and opens with a marker.
//!
//! When a batch does not fit, the writer rotates to the preallocated segment: it writes the head durably, renames the
//! file, syncs the directory and updates the [`NewestSegmentFile`]. Only then is the batch written; by that time the
//! whole previous segment is durable.
//!
//! The caller routes completions by token to [`Writer::completed`], and calls `submit` after each one and at
//! [`Writer::deadline`]. An error from `completed` is fatal: it is unknown what is durable, nothing is retried, and the
//! member must stop.
//!
//! A batch collects up to 1 MiB, or more if the previous one took 100 ms or more. An append is acknowledged when the
//! batch with its last record is durable (`PersistedBatch::through`).
//!
//! Running out of space for the next segment is not an error. Meanwhile records fill the current segment, and then wait
//! until there is space or the segment is recycled. A batch that exceeds a whole segment waits for space too.

mod extension;
mod full_disk;
mod large_batch;
mod purge;
mod retire;
mod rotation;

use super::capacity::RecentWrites;
use super::frame::{BatchMarkerSecret, DELTAS_VERSION, FRAME_OVERHEAD_MAX, FrameWriter};
use super::housekeeping::SegmentCleanupQueue;
use super::payload::WalRecordPayload;
use super::preallocate::Preallocator;
use super::readback::{AsyncWalEntryReader, EntryOffsetIndex};
use super::record::{Entry, HardState, Metadata, Snapshot};
use super::recycle::SegmentRecycling;
use super::segment::{ActiveSegment, FramePosition, SegmentName};
use super::term_file::TermFileWriter;
use super::{DurableEnd, Error, NewestSegmentFile, Options, TOKENS};
use crate::limits::WAL_BATCH_BYTES_MAX;
use crate::limits::{WAL_SLOW_WRITE_TIME, WAL_SPARE_BUFFER_BYTES_MAX};
use retire::Retirement;
use ringd_disk::buffer::{ALIGNMENT, AlignedBuffer};
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome, Operation};
use ringd_injected_bugs::is_injected;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use retire::RetirementProgress;

/// Identifies an append. Appends become durable in ticket order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AppendDurabilityTicket(pub u64);

/// Describes a batch that has become durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PersistedBatch {
    /// Every WAL append with this sequence number (ticket) or a lower one is durable.
    pub through: AppendDurabilityTicket,
    /// The highest index of the durable log.
    pub last_index: u64,
    /// Entries in the batch.
    pub entries: usize,
    /// Bytes of the batch's records.
    pub bytes: usize,
}

/// The durable part of a WAL at one moment.
#[derive(Clone, Debug)]
pub struct DurableSegments {
    /// The WAL directory.
    pub directory: PathBuf,
    /// The segments, oldest first; the last is the active one. None while that is being recycled.
    pub(super) names: Vec<SegmentName>,
    /// The offset at which the durable records of the active segment end.
    pub(super) active_end: u64,
    /// Changes whenever the active segment is recycled.
    pub(super) recycled_at: Option<u64>,
}

/// A queued record.
struct QueuedRecord {
    payload: WalRecordPayload,
    /// The ticket that becomes durable with this record; set only on the last record of an append.
    ticket: Option<AppendDurabilityTicket>,
}

/// The WAL writer's in-flight operation, apart from the term file, and preallocating, closing and removing segments.
enum WalWriterIoState {
    Idle,
    Batch {
        /// The active segment's state once the batch is durable: end offset, bytes of its last block, running checksum.
        end: (u64, Vec<u8>, u32),
        persisted: PersistedBatch,
        raises_version: bool,
    },
    Rotation {
        step: SegmentRotationStep,
        submitted: bool,
        /// The next segment's name until it is renamed.
        temporary: PathBuf,
        next: Box<ActiveSegment>,
    },
    Recycling {
        job: Box<SegmentRecycling>,
        submitted: bool,
    },
    /// An allocation that raises the capacity of the active segment.
    Extending {
        capacity: u64,
    },
    /// An allocation of the blocks up to `end`, for a first batch that exceeds the capacity.
    Allocating {
        end: u64,
    },
    /// A truncation that frees the blocks which a failed allocation has left.
    Releasing {
        submitted: bool,
    },
    /// A step that makes the active segment's file long enough for its first batch: setting the length, or its sync.
    Lengthening {
        length: u64,
        is_sync: bool,
    },
    /// An update of the file that records the newest WAL segment.
    Tracking,
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SegmentRotationStep {
    Head,
    Rename,
    SyncDirectory,
}

/// Appends to a WAL.
pub struct Writer {
    options: Options,
    directory: PathBuf,
    metadata: Metadata,
    /// All segments, oldest first; the last is the active one.
    segments: VecDeque<SegmentName>,
    /// The capacity of each segment, and of the one that a rotation in progress will add.
    capacities: VecDeque<u64>,
    next_capacity: u64,
    /// False once an extension of the active segment has failed.
    may_extend: bool,
    recent: RecentWrites,
    active: ActiveSegment,
    current: WalWriterIoState,
    /// When the last batch was submitted, and whether it was seen in flight for long.
    batch_began_at: Duration,
    is_slow: bool,
    /// How long the last batch took; `None` from its completion until the next `submit`.
    batch_took: Option<Duration>,
    queue: VecDeque<QueuedRecord>,
    queued_bytes: usize,
    /// The ticket of the newest append, and that of the newest durable append.
    last_ticket: AppendDurabilityTicket,
    durable: AppendDurabilityTicket,
    durable_end: Option<DurableEnd>,
    /// The raft index of the last entry appended, which may still be queued.
    last_index: u64,
    /// The raft index of the last entry that was put into a WAL batch.
    written_index: u64,
    written_state: HardState,
    /// The highest term appended, which may still be queued.
    term: u64,
    written_bytes: u64,
    /// Entries below index `released` are not needed for recovery; followers do not need those below `wanted` either.
    released: u64,
    wanted: u64,
    positions: EntryOffsetIndex,
    spare: Option<AlignedBuffer>,
    /// The buffer that held the previous partial last block of the segment, kept for reuse.
    spare_tail: Vec<u8>,
    preallocator: Preallocator,
    housekeeping: SegmentCleanupQueue,
    tracker: Option<NewestSegmentFile>,
    /// The written entries of an append whose rest is still queued.
    unacknowledged: Vec<Entry>,
    /// The newest durable append when the active segment was last recycled.
    recycled_at: Option<AppendDurabilityTicket>,
    /// Whether recovery has read a delta entry, or a version record was written since.
    pub(super) has_deltas: bool,
    retirement: Option<Retirement>,
}

impl Writer {
    pub(super) fn new(
        options: Options,
        directory: &Path,
        metadata: Metadata,
        hard_state: HardState,
        segments: Vec<SegmentName>,
        active: ActiveSegment,
        last_index: u64,
    ) -> Writer {
        assert!(options.tokens.end - options.tokens.start >= TOKENS);
        assert_eq!(options.segment_bytes % ALIGNMENT as u64, 0);
        assert_eq!(segments.last(), Some(&active.name));
        let token = options.tokens.start;
        let mut capacities = VecDeque::from(vec![options.segment_bytes; segments.len() - 1]);
        // The capacity of a recovered segment is not stored, but it covers at least the segment's batches.
        capacities.push_back(if active.used {
            options.capacity_for(active.offset)
        } else {
            options.capacity_near(0)
        });
        Writer {
            preallocator: Preallocator::new(directory, &options, token + 1),
            housekeeping: SegmentCleanupQueue::new(directory, !options.unsafe_no_fsync, token + 2),
            options,
            directory: directory.to_path_buf(),
            metadata,
            segments: segments.into(),
            capacities,
            next_capacity: 0,
            may_extend: true,
            recent: RecentWrites::default(),
            active,
            current: WalWriterIoState::Idle,
            batch_began_at: Duration::ZERO,
            is_slow: false,
            batch_took: Some(Duration::ZERO),
            queue: VecDeque::new(),
            queued_bytes: 0,
            last_ticket: AppendDurabilityTicket(0),
            durable: AppendDurabilityTicket(0),
            durable_end: None,
            last_index,
            written_index: last_index,
            written_state: hard_state,
            term: hard_state.term,
            written_bytes: 0,
            released: 0,
            wanted: 0,
            positions: EntryOffsetIndex::default(),
            spare: None,
            spare_tail: Vec::new(),
            tracker: None,
            unacknowledged: Vec::new(),
            recycled_at: None,
            has_deltas: false,
            retirement: None,
        }
    }

    /// Sets the tracker of the newest WAL segment. No batch is written to a segment before the tracker has recorded it.
    pub fn track(&mut self, tracker: NewestSegmentFile) {
        self.tracker = Some(tracker);
    }

    /// Updates [`StoredTerm::can_be_spared`](super::StoredTerm::can_be_spared) in the term file.
    pub fn set_can_be_spared(&mut self, can_be_spared: bool) {
        self.tracker
            .iter_mut()
            .for_each(|tracker| tracker.term_file.can_be_spared = can_be_spared);
    }

    fn term_file(&self) -> Option<&TermFileWriter> {
        self.tracker.as_ref().map(|tracker| &tracker.term_file)
    }

    /// Whether a repair after any crash would know that this member has reached `term`, or be refused. Until then,
    /// nothing of that term may be promised to a peer, even if its append is durable (safety rule 40).
    pub fn has_recorded_term(&self, term: u64) -> bool {
        self.term_file().is_none_or(|file| file.durable_term() >= term)
    }

    /// Makes `buffer` the one that batches are written from. A batch that does not fit gets a new buffer.
    pub fn set_batch_buffer(&mut self, buffer: AlignedBuffer) {
        self.spare = Some(buffer);
    }

    /// Queues entries, followed by a hard state. The entries must be consecutive; if the first is at or below the last
    /// index, it truncates the log there. Returns the ticket with which all of it is durable, or the last ticket issued
    /// if there is nothing to write.
    pub fn append(
        &mut self,
        entries: impl IntoIterator<Item = Entry>,
        hard_state: Option<&HardState>,
    ) -> AppendDurabilityTicket {
        for entry in entries {
            assert!(
                entry.index > 0 && entry.index <= self.last_index + 1,
                "a gap before entry {}",
                entry.index
            );
            self.last_index = entry.index;
            self.push(WalRecordPayload::Entry(entry));
        }
        if let Some(state) = hard_state.filter(|state| !state.is_empty()) {
            self.term = self.term.max(state.term);
            self.push(WalRecordPayload::State(*state));
        }
        self.close_append()
    }

    /// Queues a snapshot record: everything up to its index is, or is about to be, in the page store.
    pub fn save_snapshot(&mut self, snapshot: &Snapshot) -> AppendDurabilityTicket {
        assert!(
            snapshot.index == 0 || snapshot.conf_state.is_some(),
            "etcd starts from a snapshot's conf state"
        );
        self.last_index = self.last_index.max(snapshot.index);
        self.push(WalRecordPayload::Snapshot(snapshot.clone()));
        self.close_append()
    }

    /// Queues the snapshot record of this member's own checkpoint. A hard state that commits it goes first if there is
    /// none, as after a checkpoint ahead of a blocked WAL: recovery would take the record for another member's
    /// snapshot, and discard the entries after it.
    pub fn save_checkpoint(&mut self, checkpoint: &Snapshot) -> AppendDurabilityTicket {
        let queued = self.queue.iter().rev().find_map(|record| match record.payload {
            WalRecordPayload::State(state) => Some(state),
            WalRecordPayload::Entry(_) | WalRecordPayload::Snapshot(_) => None,
        });
        let state = queued.unwrap_or(self.written_state);
        if state.commit < checkpoint.index {
            let commit = checkpoint.index;
            self.push(WalRecordPayload::State(HardState { commit, ..state }));
        }
        self.save_snapshot(checkpoint)
    }

    fn push(&mut self, payload: WalRecordPayload) {
        self.queued_bytes += payload.bytes_max();
        self.queue.push_back(QueuedRecord { payload, ticket: None });
    }

    fn close_append(&mut self) -> AppendDurabilityTicket {
        if let Some(item) = self.queue.back_mut().filter(|item| item.ticket.is_none()) {
            self.last_ticket.0 += 1;
            item.ticket = Some(self.last_ticket);
        }
        self.last_ticket
    }

    /// Submits the disk operations that are ready: a batch or rotation step if none is in flight, the next
    /// preallocation step, and the next removal. `now` must be monotonic.
    pub fn submit<D: Disk + ?Sized>(&mut self, disk: &mut D, now: Duration) {
        if self.has_failed() {
            return;
        }
        match self.current {
            WalWriterIoState::Batch { .. } => self.is_slow = now >= self.batch_began_at + WAL_SLOW_WRITE_TIME,
            _ => {
                self.batch_took.get_or_insert(now.saturating_sub(self.batch_began_at));
                self.batch_began_at = now;
            }
        }
        self.preallocator
            .set_wanted_capacity(self.recent.capacity(&self.options, now));
        if let Some(tracker) = &mut self.tracker
            && let Some(operation) = tracker.term_file.next_operation(self.metadata, self.term)
        {
            disk.submit(self.options.tokens.start + 3, operation);
        }
        if !is_injected!(SlowVotes) || self.has_recorded_term(self.term) {
            self.pump_log(disk, now);
        }
        self.preallocator.pump(disk, now);
        self.housekeeping.pump(disk, now);
    }

    /// Whether a completion with this token is the writer's.
    pub fn owns(&self, token: u64) -> bool {
        (self.options.tokens.start..self.options.tokens.start + TOKENS).contains(&token)
    }

    /// Whether the operation with this token is a batch, or a step that batches wait for, such as a rotation's.
    pub fn is_log_operation(&self, token: u64) -> bool {
        token == self.options.tokens.start
    }

    /// Handles the completion of one of the writer's operations.
    pub fn completed(
        &mut self,
        token: u64,
        result: Result<DiskOpOutcome, DiskError>,
    ) -> Result<Option<PersistedBatch>, Error> {
        let outcome = match token - self.options.tokens.start {
            0 => self.log_completed(result),
            1 => self.preallocator.completed(result).map(|()| None),
            2 => {
                let result = self.housekeeping.completed(result);
                // A retry that starts too early would still be failing when the space becomes free, and miss it.
                if !self.housekeeping.holds_space() {
                    self.preallocator.on_space_freed();
                }
                result.map(|()| None)
            }
            3 if let Some(tracker) = &mut self.tracker => {
                (tracker.term_file.completed(result).map(|()| None)).map_err(Error::from)
            }
            _ => unreachable!("token {token} is not the writer's"),
        };
        match &outcome {
            Ok(_) => self.trim(),
            Err(_) => self.current = WalWriterIoState::Failed,
        }
        outcome
    }

    /// The time at which `submit` must be called even without a completion or an append.
    pub fn deadline(&self) -> Option<Duration> {
        let deadlines = [
            self.preallocator.deadline(),
            self.housekeeping.deadline(),
            self.allocation_deadline(),
        ];
        deadlines.into_iter().flatten().min().filter(|_| !self.has_failed())
    }

    /// Whether the last allocation for the next segment or for a large batch failed for lack of space. Writes beyond
    /// [`Writer::spare_bytes`] should be refused meanwhile: the rest of the current segment is needed for the requests
    /// that free space.
    pub fn no_space(&self) -> bool {
        self.preallocator.no_space() || self.active.allocation_retry_at.is_some()
    }

    /// Whether an operation has failed fatally.
    pub(super) fn has_failed(&self) -> bool {
        matches!(self.current, WalWriterIoState::Failed)
    }

    /// Whether all appended records are durable, and the term file is.
    pub fn is_idle(&self) -> bool {
        let is_updating = self.term_file().is_some_and(TermFileWriter::is_updating);
        self.queue.is_empty() && (matches!(self.current, WalWriterIoState::Idle) && !is_updating || self.has_failed())
    }

    /// The number of operations in flight.
    pub fn in_flight(&self) -> usize {
        let log = !matches!(self.current, WalWriterIoState::Idle | WalWriterIoState::Failed);
        let term = self.term_file().is_some_and(TermFileWriter::is_in_flight);
        let all = [log, term, self.preallocator.in_flight(), self.housekeeping.in_flight()];
        all.into_iter().map(usize::from).sum()
    }

    /// The WAL directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Whether a batch is in flight.
    pub fn is_writing(&self) -> bool {
        matches!(self.current, WalWriterIoState::Batch { .. })
    }

    /// Bytes written in batches since the WAL was opened.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// An upper bound on the bytes of the records that are queued for writing.
    #[cfg(test)]
    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// The newest durable ticket: every append with this ticket or a lower one is durable.
    pub fn durable(&self) -> AppendDurabilityTicket {
        self.durable
    }

    /// The WAL's state after the last batch of this writer that completed an append.
    pub fn durable_end(&self) -> Option<DurableEnd> {
        self.durable_end
    }

    /// The highest index appended.
    pub fn last_index(&self) -> u64 {
        self.last_index
    }

    /// The segments, oldest first.
    pub fn segments(&self) -> impl ExactSizeIterator<Item = SegmentName> + '_ {
        self.segments.iter().copied()
    }

    /// The highest version among the segments that this process has read or written.
    pub fn version(&self) -> u8 {
        if self.has_deltas { DELTAS_VERSION } else { 1 }
    }

    /// The segments that the scrubber may read.
    pub fn durable_segments(&self) -> DurableSegments {
        let is_recycling = matches!(self.current, WalWriterIoState::Recycling { .. });
        DurableSegments {
            directory: self.directory.clone(),
            names: self.segments().filter(|_| !is_recycling).collect(),
            active_end: self.active.offset,
            recycled_at: self.recycled_at.map(|ticket| ticket.0),
        }
    }

    /// Plans a read of the entries `low..high` from the WAL; `None` if `low` is not known to be in its durable part.
    /// One read returns at least one entry and at most about 1 MiB; call again for the rest.
    pub fn read_back(&self, low: u64, high: u64) -> Option<AsyncWalEntryReader> {
        let mut reader =
            (self.positions).read_back(&self.directory, low, high, self.active.name, self.active.offset)?;
        // A segment that was just closed still has its hole, which the read buffer must not cover.
        let capacity = self.capacities[self.segments.binary_search(&reader.segment()).ok()?];
        if capacity < self.options.segment_bytes {
            reader.capacity = capacity;
        }
        Some(reader)
    }

    pub(super) fn reuse_preallocated(&mut self, name: Option<&str>) {
        self.preallocator.reuse(name);
    }

    pub(super) fn set_positions(&mut self, positions: EntryOffsetIndex) {
        self.positions = positions;
    }

    fn pump_log<D: Disk + ?Sized>(&mut self, disk: &mut D, now: Duration) {
        if let (WalWriterIoState::Idle, Some(tracker)) = (&self.current, &mut self.tracker)
            && let Some(operation) = tracker.next_operation(&self.active)
        {
            self.current = WalWriterIoState::Tracking;
            return disk.submit(self.options.tokens.start, operation);
        }
        // Until the next segment is ready, batches still go to the retired one: a full disk needs its deletions.
        if matches!(self.current, WalWriterIoState::Idle) && self.is_retired(self.active.name) {
            self.rotate(disk);
        }
        match &mut self.current {
            WalWriterIoState::Recycling { job, submitted } => {
                if !std::mem::replace(submitted, true) {
                    disk.submit(self.options.tokens.start, job.operation());
                }
            }
            WalWriterIoState::Idle if self.queue.is_empty() => {}
            WalWriterIoState::Idle => {
                let (count, bytes) = self.next_batch();
                match (self.active.key, self.extension_for(bytes)) {
                    (Some(_), Some(capacity)) => self.extend(disk, capacity),
                    (Some(_), None) if self.lacks_blocks(bytes) => self.allocate(disk, bytes, now),
                    (Some(_), None) if self.outgrows_file(bytes) => self.lengthen(disk, bytes),
                    (Some(key), None) if self.fits(bytes) && !self.is_oversized() => {
                        self.submit_batch(disk, key, count, bytes)
                    }
                    _ => self.rotate(disk),
                }
            }
            &mut WalWriterIoState::Rotation {
                step, submitted: false, ..
            } => self.submit_rotation_step(disk, step),
            WalWriterIoState::Releasing { submitted: false } => self.release_blocks(disk, now),
            WalWriterIoState::Rotation { .. }
            | WalWriterIoState::Batch { .. }
            | WalWriterIoState::Extending { .. }
            | WalWriterIoState::Allocating { .. }
            | WalWriterIoState::Releasing { .. }
            | WalWriterIoState::Lengthening { .. }
            | WalWriterIoState::Tracking
            | WalWriterIoState::Failed => {}
        }
    }

    /// The number of queued records for the next batch, and an upper bound on its size.
    ///
    /// A batch without records raises the segment's version (safety rule 48). That needs a batch of its own, because an
    /// older release could take an unknown record in the last batch for a torn write, and discard the entries after it.
    fn next_batch(&self) -> (usize, usize) {
        let mut count = 0;
        let mut bytes = MARK_BYTES_MAX;
        let bytes_max = if self.is_slow {
            self.slow_batch_bytes().max(WAL_BATCH_BYTES_MAX)
        } else {
            WAL_BATCH_BYTES_MAX
        };
        for item in &self.queue {
            let more = item.payload.bytes_max();
            if count > 0 && bytes + more > bytes_max {
                break;
            }
            (count, bytes) = (count + 1, bytes + more);
        }
        if self.options.pad_batches {
            bytes += 2 * ALIGNMENT;
        }
        let mut batch = self.queue.iter().take(count);
        match !self.active.allows_deltas && batch.any(|item| item.payload.is_delta_entry()) {
            true => (0, bytes),
            false => (count, bytes),
        }
    }

    /// Asserts the conditions under which a batch of the first `count` queued records may be written.
    fn assert_ready_for_batch(&self, count: usize) {
        let active = &self.active;
        assert!(
            matches!(self.current, WalWriterIoState::Idle),
            "rule 2: a batch starts only after the previous one is durable"
        );
        assert_eq!(
            active.tail.len() as u64,
            active.offset % ALIGNMENT as u64,
            "rule 3: a batch repeats the existing bytes of its first block"
        );
        assert_eq!(
            self.segments.back(),
            Some(&active.name),
            "rule 4: a segment has its durable name before its first batch"
        );
        // This takes more than constant time: it visits every record of the batch.
        debug_assert!(
            active.allows_deltas || !self.queue.iter().take(count).any(|item| item.payload.is_delta_entry()),
            "rule 48: a version record precedes the first delta entry"
        );
    }

    fn submit_batch<D: Disk + ?Sized>(&mut self, disk: &mut D, key: BatchMarkerSecret, count: usize, bytes: usize) {
        self.assert_ready_for_batch(count);
        let active = &self.active;
        let offset = active.offset;
        let crc = active.crc;
        let place = FramePosition { offset, crc };
        let start = active.tail.len();
        let mut buffer = match self.spare.take_if(|spare| spare.capacity() >= start + bytes) {
            Some(spare) => {
                let capacity = spare.capacity();
                spare.with_length(capacity)
            }
            None => AlignedBuffer::zeroed(start + bytes),
        };
        buffer[..start].copy_from_slice(&active.tail);
        let mut frames = FrameWriter::new(&mut buffer, start, active.crc);
        frames.put_mark(key, active.name.sequence, active.offset);
        if count == 0 {
            frames.put_version(DELTAS_VERSION);
        }
        let mut through = self.durable;
        let mut entries = 0;
        let mut scratch = Vec::new();
        for item in self.queue.drain(..count) {
            self.queued_bytes -= item.payload.bytes_max();
            entries += usize::from(matches!(item.payload, WalRecordPayload::Entry(_)));
            through = item.ticket.unwrap_or(through);
            item.payload.write(&mut frames, &mut scratch);
            match item.payload {
                WalRecordPayload::Entry(entry) => {
                    self.positions.note(entry.index, active.name, place);
                    self.written_index = entry.index;
                    self.unacknowledged.push(entry);
                }
                WalRecordPayload::State(state) => self.written_state = state,
                WalRecordPayload::Snapshot(snapshot) => self.written_index = self.written_index.max(snapshot.index),
            }
            if item.ticket.is_some() {
                self.unacknowledged.clear();
            }
        }
        if self.options.pad_batches {
            frames.pad_to(ALIGNMENT);
        }
        let position = frames.position();
        let crc = frames.crc();
        assert!(position <= start + bytes, "a batch is longer than was planned");
        let length = position.next_multiple_of(ALIGNMENT);
        buffer[position..length].fill(0);
        let mut tail = std::mem::take(&mut self.spare_tail);
        tail.clear();
        tail.extend_from_slice(&buffer[position / ALIGNMENT * ALIGNMENT..position]);
        let written = position - start;
        self.written_bytes += written as u64;
        self.preallocator.count_batch(written as u64, entries as u64);
        self.current = WalWriterIoState::Batch {
            end: (active.offset + written as u64, tail, crc),
            persisted: PersistedBatch {
                through,
                last_index: self.written_index,
                entries,
                bytes: written,
            },
            raises_version: count == 0,
        };
        let operation = Operation::Write {
            file: active.file,
            offset: active.offset - start as u64,
            buffer: buffer.with_length(length),
            durable: !self.options.unsafe_no_fsync,
        };
        disk.submit(self.options.tokens.start, operation);
    }

    fn note_durable_end(&mut self) {
        // Recycling may drop the first part of an append, which nobody was told about.
        if let Some(key) = self.active.key.filter(|_| self.unacknowledged.is_empty()) {
            self.durable_end = Some(DurableEnd {
                key,
                sequence: self.active.name.sequence,
                offset: self.active.offset,
                state: self.written_state,
                last_index: self.written_index,
            });
        }
    }

    fn log_completed(&mut self, result: Result<DiskOpOutcome, DiskError>) -> Result<Option<PersistedBatch>, Error> {
        match std::mem::replace(&mut self.current, WalWriterIoState::Failed) {
            WalWriterIoState::Batch {
                end,
                persisted,
                raises_version,
            } => {
                if let DiskOpOutcome::Written { buffer } = result?
                    && buffer.capacity() <= WAL_SPARE_BUFFER_BYTES_MAX
                {
                    self.spare = Some(buffer);
                }
                assert!(persisted.through >= self.durable, "appends become durable in order");
                self.spare_tail = std::mem::take(&mut self.active.tail);
                (self.active.offset, self.active.tail, self.active.crc) = end;
                self.active.used |= !raises_version;
                self.active.allocation_retry_at = None;
                self.active.allows_deltas |= raises_version;
                self.has_deltas |= raises_version;
                self.durable = persisted.through;
                self.note_durable_end();
                self.recent.count(persisted.bytes as u64);
                self.batch_took = None;
                self.current = WalWriterIoState::Idle;
                Ok(Some(persisted))
            }
            WalWriterIoState::Rotation {
                step,
                submitted,
                temporary,
                next,
            } => {
                assert!(submitted);
                result?;
                self.current = self.after_rotation_step(step, temporary, next);
                Ok(None)
            }
            WalWriterIoState::Recycling { mut job, .. } => {
                self.current = if job.completed(result?) {
                    assert_eq!(self.segments.len(), 1, "rule 44: a recycled segment is the only one");
                    self.active = job.finish();
                    // No byte of a corrupt segment is left.
                    self.retirement = None;
                    WalWriterIoState::Idle
                } else {
                    WalWriterIoState::Recycling { job, submitted: false }
                };
                Ok(None)
            }
            WalWriterIoState::Extending { capacity } => self.extended(capacity, result).map(|()| None),
            WalWriterIoState::Allocating { end } => self.allocated(end, result).map(|()| None),
            WalWriterIoState::Releasing { .. } => self.released_blocks(result).map(|()| None),
            WalWriterIoState::Lengthening { length, is_sync } => {
                self.lengthened(length, is_sync, result).map(|()| None)
            }
            WalWriterIoState::Tracking => {
                if let Some(tracker) = &mut self.tracker {
                    tracker.completed(result)?;
                }
                self.current = WalWriterIoState::Idle;
                Ok(None)
            }
            WalWriterIoState::Failed => Ok(None),
            WalWriterIoState::Idle => unreachable!("a completion although nothing was in flight"),
        }
    }
}

/// The maximum size of the frame of the marker that opens a batch.
const MARK_BYTES_MAX: usize = FRAME_OVERHEAD_MAX + 5;
