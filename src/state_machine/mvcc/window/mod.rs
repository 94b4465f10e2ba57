//! The event window: the newest part of the history, in memory, in revision order, already encoded.
//!
//! A chain of append-only blocks with one writer and any number of readers. An [`EventWindowSnapshot`] exposes the
//! records up to one revision and keeps their blocks alive; creating one increments a reference count, and reading
//! takes no lock. The window serves watches (a scan from a cursor), reads and `prev_kv` (a lookup by revision), and the
//! next checkpoint (a scan of the records not yet in the page store). Whole blocks are dropped from the old end, and
//! only once the page store has their records (safety rule 12).
//!
//! Each record takes 32 bytes plus its encoded `KeyValue`, except that the deletions of long keys can share those with
//! the index (see `block`). A lookup is O(log blocks), plus O(log n) within the block, where n counts its records that
//! share a main revision. Both usually take one step.

mod block;

use super::index::SharedKey;
use super::index::append::{AppendOnlyBlock, AppendOnlyBlockWriter};
use super::record::KeyValueView;
use super::revision::Revision;
use crate::limits::{
    WINDOW_BLOCK_BYTES, WINDOW_BLOCK_RECORDS_MIN, WINDOW_RECORD_BYTES_MIN, WINDOW_SHARED_KEY_BYTES_MIN,
};
use block::{EventBlockWriter, WindowBlock};
use bytes::Bytes;
use ringd_storage::limits::pages::UNCOMPRESSED_VALUE_MAX_BYTES;
use ringd_storage::pages::prefetch::{PREFETCH_BATCH, prefetch_all, prefetch_bytes};
use ringd_wire_format::varint::take_varint;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// The event window keeps its dropped blocks for reuse, up to 1/N of its memory limit.
const WINDOW_SPARE_PART: usize = 16;

/// Cache lines of a record to prefetch; the hardware prefetcher fetches the rest.
const PREFETCH_LINES: usize = 6;
/// How many records ahead a sequential pass prefetches.
const PREFETCH_DISTANCE: usize = 6;
/// Blocks probed around the interpolated position before falling back to binary search.
const BLOCK_STEPS: usize = 3;

/// One change, borrowed from the in-memory event window.
#[derive(Clone, Copy, Debug)]
pub struct CachedEventRef<'a> {
    /// The revision of the change.
    pub revision: Revision,
    /// The revision of the key's record that this change replaced; `None` for a creation.
    pub previous: Option<Revision>,
    /// Whether the change is a deletion.
    pub tombstone: bool,
    /// The encoded `KeyValue` as sent in events and responses. A tombstone has only the key and mod revision.
    bytes: &'a [u8],
    /// False if `bytes` is only the key of a deletion, which is shared with the index.
    is_encoded: bool,
}

impl<'a> CachedEventRef<'a> {
    /// Whether the record has an [`Self::event`]. Every put has one.
    pub fn is_encoded(&self) -> bool {
        self.is_encoded
    }

    /// The encoded `KeyValue` for an event or a response, if the record [`Self::is_encoded`].
    pub fn event(&self) -> &'a [u8] {
        assert!(self.is_encoded, "a shared key is not an encoded event");
        self.bytes
    }

    /// Like [`Self::event`], as the `key` bucket stores it: only the key for a tombstone.
    pub fn stored(&self) -> &'a [u8] {
        if self.tombstone {
            &self.event()[..self.key_range().end]
        } else {
            self.event()
        }
    }

    /// [`Self::stored`] of any record. One that is not encoded is written to `buffer`.
    pub fn stored_in<'b>(&'b self, buffer: &'b mut Vec<u8>) -> &'b [u8] {
        if self.is_encoded {
            return self.stored();
        }
        buffer.clear();
        deletion(self.bytes, 0).encode(buffer);
        buffer
    }

    /// The record's key.
    pub fn key(&self) -> &'a [u8] {
        if self.is_encoded {
            &self.bytes[self.key_range()]
        } else {
            self.bytes
        }
    }

    /// Unless it is empty, the key is the `KeyValue`'s first protobuf field: a one-byte tag, the length, then the key.
    fn key_range(&self) -> Range<usize> {
        const KEY_TAG: u8 = 0x0a;
        let Some((&KEY_TAG, mut rest)) = self.bytes.split_first() else {
            return 0..0;
        };
        let length = take_varint(&mut rest).expect("the window holds what apply encoded");
        let start = self.bytes.len() - rest.len();
        start..start + length as usize
    }

    /// The record's decoded `KeyValue` fields.
    pub fn fields(&self) -> KeyValueView<'a> {
        if !self.is_encoded {
            return deletion(self.bytes, self.revision.main);
        }
        KeyValueView::decode(self.bytes).expect("the window holds what apply encoded")
    }
}

fn deletion(key: &[u8], mod_revision: i64) -> KeyValueView<'_> {
    KeyValueView {
        key,
        mod_revision,
        ..KeyValueView::default()
    }
}

/// An immutable view of the in-memory event window, up to one revision.
#[derive(Clone)]
pub struct EventWindowSnapshot {
    /// Each block with its first revision, so that the block search does not dereference any block.
    blocks: Arc<Vec<(Revision, Arc<WindowBlock>)>>,
    /// The revision of the newest visible record; `ZERO` if there is none.
    last: Revision,
    /// The oldest main revision whose records are all in the in-memory event window.
    first_main: i64,
}

impl EventWindowSnapshot {
    /// The oldest main revision whose records are all in the event window, as are all newer records. If the window is
    /// empty, the main revision that will be written next.
    pub fn first_main(&self) -> i64 {
        self.first_main
    }

    /// The part of this window snapshot from main revision `main` on, which does not keep older blocks alive.
    pub fn since(&self, main: i64) -> EventWindowSnapshot {
        let first = self.block_of(Revision::new(main, 0));
        EventWindowSnapshot {
            blocks: Arc::new(self.blocks[first..].to_vec()),
            last: self.last,
            first_main: self.first_main.max(main),
        }
    }

    /// The revision of the newest visible record.
    pub fn last(&self) -> Revision {
        self.last
    }

    /// The record at exactly this revision.
    pub fn get(&self, revision: Revision) -> Option<CachedEventRef<'_>> {
        if revision.main < self.first_main {
            return None;
        }
        let record = self.scan(revision).next()?;
        (record.revision == revision).then_some(record)
    }

    /// A faster equivalent of [`EventWindowSnapshot::get`] followed by [`CachedEventRef::event`].
    pub fn event(&self, revision: Revision) -> Option<&[u8]> {
        if revision.main < self.first_main || revision > self.last {
            return None;
        }
        let (_, block) = self.blocks.get(self.block_of(revision))?;
        block.event(revision)
    }

    /// [`EventWindowSnapshot::event`] for each revision, up to the first that the window lacks. Faster if successive
    /// revisions are close to each other.
    pub fn events(&self, revisions: impl Iterator<Item = Revision>) -> impl Iterator<Item = &[u8]> {
        let mut previous: Option<&WindowBlock> = None;
        revisions.map_while(move |revision| {
            if revision.main < self.first_main || revision > self.last {
                return None;
            }
            previous.and_then(|block| block.guess_event(revision)).or_else(|| {
                let (_, block) = self.blocks.get(self.block_of(revision))?;
                previous = Some(block);
                block.event(revision)
            })
        })
    }

    /// [`EventWindowSnapshot::event`] for a batch of revisions, whose records it also prefetches into the CPU cache.
    pub fn prefetch(&self, revisions: &[Option<Revision>; PREFETCH_BATCH]) -> [Option<&[u8]>; PREFETCH_BATCH] {
        let blocks = revisions.map(|revision| {
            let revision = revision.filter(|revision| revision.main >= self.first_main && *revision <= self.last)?;
            Some((&*self.blocks.get(self.block_of(revision))?.1, revision))
        });
        let heads = (blocks.iter().flatten()).filter_map(|(block, revision)| block.probable(*revision));
        prefetch_all(heads.map(<[u8]>::as_ptr), 2);
        let events = blocks.map(|found| found.and_then(|(block, revision)| block.event(revision)));
        prefetch_all(events.iter().flatten().map(|event| event.as_ptr()), PREFETCH_LINES);
        events
    }

    /// The record at exactly this revision as the `key` bucket stores it. The result is zero-copy and keeps the
    /// record's block alive.
    pub(crate) fn stored_bytes(&self, revision: Revision) -> Option<Bytes> {
        let record = self.get(revision)?;
        Some(
            self.blocks[self.block_of(revision)]
                .1
                .shared()
                .slice_ref(record.stored()),
        )
    }

    /// Maps each record from `from` on. `make` also gets the bytes of the record's block, for zero-copy slices.
    pub fn map_from<T>(
        self,
        from: Revision,
        make: impl Fn(CachedEventRef<'_>, &Bytes) -> T,
    ) -> impl Iterator<Item = T> {
        let WindowIterator {
            mut block,
            mut position,
            ..
        } = self.scan(from);
        let mut shared = None;
        std::iter::from_fn(move || {
            let mut scan = WindowIterator {
                view: &self,
                block,
                position,
            };
            let record = scan.next()?;
            if scan.block != block {
                shared = None;
            }
            (block, position) = (scan.block, scan.position);
            if record.bytes.len() > UNCOMPRESSED_VALUE_MAX_BYTES {
                scan.prefetch_ahead();
            }
            Some(make(
                record,
                shared.get_or_insert_with(|| self.blocks[block].1.shared()),
            ))
        })
    }

    /// Records from `from` on, in revision order.
    pub fn scan(&self, from: Revision) -> WindowIterator<'_> {
        let block = self.block_of(from);
        let position = self.blocks.get(block).map_or(0, |(_, block)| block.position(from));
        WindowIterator {
            view: self,
            block,
            position,
        }
    }

    /// The index of the last block that begins at or before `revision`; 0 if there is none.
    ///
    /// Blocks hold similar numbers of revisions, so interpolation usually finds it.
    fn block_of(&self, revision: Revision) -> usize {
        let [(oldest, _), .., (newest, _)] = &self.blocks[..] else {
            return 0;
        };
        let last = self.blocks.len() - 1;
        let distance = revision.main.clamp(oldest.main, newest.main) - oldest.main;
        let between = (newest.main - oldest.main).max(1);
        let mut at = (distance.saturating_mul(last as i64) / between) as usize;
        for _ in 0..BLOCK_STEPS {
            if revision < self.blocks[at].0 && at > 0 {
                at -= 1;
            } else if at < last && self.blocks[at + 1].0 <= revision {
                at += 1;
            } else {
                return at;
            }
        }
        let after = self.blocks.partition_point(|(first, _)| *first <= revision);
        after.saturating_sub(1)
    }
}

impl std::fmt::Debug for EventWindowSnapshot {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            formatter,
            "EventWindowSnapshot({}..={:?}, {} blocks)",
            self.first_main,
            self.last,
            self.blocks.len()
        )
    }
}

/// An iterator over the records of an [`EventWindowSnapshot`], in revision order.
pub struct WindowIterator<'a> {
    view: &'a EventWindowSnapshot,
    block: usize,
    position: usize,
}

impl WindowIterator<'_> {
    /// Prefetches the start of a later record. Large records are too far apart for the hardware prefetcher.
    pub(super) fn prefetch_ahead(&self) {
        let ahead = self.position + PREFETCH_DISTANCE;
        if let Some((_, block)) = self.view.blocks.get(self.block)
            && ahead < block.count()
        {
            prefetch_bytes(block.record(ahead).bytes, 3);
        }
    }
}

impl<'a> Iterator for WindowIterator<'a> {
    type Item = CachedEventRef<'a>;

    fn next(&mut self) -> Option<CachedEventRef<'a>> {
        loop {
            let (_, block) = self.view.blocks.get(self.block)?;
            if self.position < block.count() {
                let record = block.record(self.position);
                // The writer may have appended to the block since this snapshot was taken.
                if record.revision > self.view.last {
                    return None;
                }
                self.position += 1;
                return Some(record);
            }
            self.block += 1;
            self.position = 0;
        }
    }
}

/// The single writer of the in-memory event window.
pub struct EventWindow {
    blocks: Arc<Vec<(Revision, Arc<WindowBlock>)>>,
    newest: Option<EventBlockWriter>,
    last: Revision,
    first_main: i64,
    bytes: usize,
    /// Total bytes of all MVCC records ever appended, including those since dropped from memory.
    appended_bytes: u64,
    /// The part of `appended_bytes` from puts.
    put_bytes: u64,
    /// The part of `appended_bytes` from records whose value is large enough for a checkpoint to compress.
    large_bytes: u64,
    /// Memory of dropped blocks, oldest first. Reusing it saves a page fault for every 4 KiB that is appended.
    spare: VecDeque<Arc<AppendOnlyBlock>>,
    /// Running average of record lengths, to size the next block's table of record headers.
    average: usize,
}

impl EventWindow {
    /// An empty in-memory event window that starts after main revision `revision`.
    pub fn new(revision: i64) -> EventWindow {
        EventWindow {
            blocks: Arc::new(Vec::new()),
            newest: None,
            last: Revision::ZERO,
            first_main: revision + 1,
            bytes: 0,
            appended_bytes: 0,
            put_bytes: 0,
            large_bytes: 0,
            spare: VecDeque::new(),
            average: WINDOW_RECORD_BYTES_MIN,
        }
    }

    /// Appends a change; revisions must increase. In `fields`, a deletion has only the key and mod revision.
    pub fn append(
        &mut self,
        revision: Revision,
        previous: Option<Revision>,
        tombstone: bool,
        fields: &KeyValueView<'_>,
    ) {
        assert!(revision > self.last, "{revision:?} does not follow {:?}", self.last);
        debug_assert_eq!(fields.mod_revision, revision.main);
        assert!(previous < Some(revision), "rule 14: a `prev_kv` precedes its event");
        let length = fields.encoded_length();
        let mut staged_bytes = self.newest.as_ref().map_or(0, |block| block.staged_bytes(fields));
        if !(self.newest.as_ref()).is_some_and(|block| block.fits(length - staged_bytes)) {
            self.start_block(revision, length);
            staged_bytes = 0;
        }
        self.newest
            .as_mut()
            .expect("just made")
            .append(revision, previous, tombstone, fields, (length, staged_bytes));
        self.appended_bytes += (block::HEAD_BYTES + length) as u64;
        if !tombstone {
            self.put_bytes += (block::HEAD_BYTES + length) as u64;
        }
        if fields.value.len() > UNCOMPRESSED_VALUE_MAX_BYTES {
            self.large_bytes += length as u64;
        }
        self.average = (self.average * 63 + length) / 64;
        self.last = revision;
    }

    /// Appends the deletion of `key`. `share` is called if the window can hold the index's key instead of a copy.
    pub(crate) fn append_deletion(
        &mut self,
        revision: Revision,
        previous: Revision,
        key: &[u8],
        share: impl FnOnce() -> SharedKey,
    ) {
        let fields = deletion(key, revision.main);
        let length = fields.encoded_length();
        let is_long = key.len() >= WINDOW_SHARED_KEY_BYTES_MIN;
        let can_share = |block: &EventBlockWriter| is_long && block.fits_shared(key.len());
        let newest = self.newest.as_ref();
        let is_full = newest.is_none_or(|block| !can_share(block) && !block.fits(length));
        // Short keys between long ones must not lead back to copies.
        if is_full && (is_long || newest.is_some_and(EventBlockWriter::has_shared_keys)) {
            self.push_block(revision, EventBlockWriter::for_deletions(key.len()));
        }
        let Some(block) = self.newest.as_mut().filter(|block| can_share(block)) else {
            return self.append(revision, Some(previous), true, &fields);
        };
        assert!(revision > self.last, "{revision:?} does not follow {:?}", self.last);
        block.append_shared(revision, previous, share());
        self.appended_bytes += (block::HEAD_BYTES + length) as u64;
        self.last = revision;
    }

    /// Lets `fill` write a value directly into the newest block, at the place where it belongs if the next record has
    /// these `fields`. The value and the lease of `fields` must be empty. [`Self::append`] then need not copy the
    /// value; if another record comes first, the space stays unused. Returns `None` if the newest block is too full.
    pub(crate) fn stage(
        &mut self,
        fields: &KeyValueView<'_>,
        value_length: usize,
        fill: impl FnOnce(&mut [u8]),
    ) -> Option<Bytes> {
        let fits =
            |block: &&mut EventBlockWriter| value_length > 0 && block.fits(fields.encoded_length_with(value_length));
        Some(self.newest.as_mut().filter(fits)?.stage(fields, value_length, fill))
    }

    fn start_block(&mut self, first: Revision, length: usize) {
        // The running average adapts slowly: after large values it alone would allow few small records per block.
        let expected = (self.average / 2).min(WINDOW_BLOCK_BYTES / WINDOW_BLOCK_RECORDS_MIN);
        let memory = self.take_spare(length);
        let memory = memory.unwrap_or_else(|| AppendOnlyBlockWriter::new(length.max(WINDOW_BLOCK_BYTES)));
        self.push_block(first, EventBlockWriter::new(memory, expected));
    }

    fn push_block(&mut self, first: Revision, writer: EventBlockWriter) {
        let block = Arc::new(writer.block(first));
        self.bytes += block.capacity();
        Arc::make_mut(&mut self.blocks).push((first, block));
        self.newest = Some(writer);
    }

    /// Reuses the oldest dropped block's memory, if a record of `length` bytes fits and no reader still holds it.
    fn take_spare(&mut self, length: usize) -> Option<AppendOnlyBlockWriter> {
        let spare = self.spare.pop_front_if(|spare| length <= spare.capacity())?;
        AppendOnlyBlockWriter::reuse(spare)
            .map_err(|held| self.spare.push_front(held))
            .ok()
    }

    /// Bytes of all puts ever appended.
    pub fn put_bytes(&self) -> u64 {
        self.put_bytes
    }

    /// Bytes of all records ever appended whose values a checkpoint would compress.
    pub fn large_bytes(&self) -> u64 {
        self.large_bytes
    }

    /// A view of the in-memory event window with all records appended so far.
    pub fn view(&self) -> EventWindowSnapshot {
        EventWindowSnapshot {
            blocks: self.blocks.clone(),
            last: self.last,
            first_main: self.first_main,
        }
    }

    /// As [`EventWindowSnapshot::first_main`].
    pub fn first_main(&self) -> i64 {
        self.first_main
    }

    /// The revision of the newest record; `ZERO` if none was appended yet.
    pub(crate) fn last(&self) -> Revision {
        self.last
    }

    /// The memory that the in-memory event window's blocks take, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes of all records ever appended, including trimmed ones. Its growth measures how much an entry wrote, however
    /// small the entry itself is.
    pub fn appended_bytes(&self) -> u64 {
        self.appended_bytes
    }

    /// Drops the oldest blocks of events while more than `bytes_max` bytes are held, but only blocks with no revision
    /// above `held_main`, up to which readers must find all records in the page store. The newest block stays.
    ///
    /// Some dropped blocks are kept for reuse: a fixed part of `bytes_max`, or `spare_bytes` if that is more.
    pub fn trim(&mut self, held_main: i64, bytes_max: usize, spare_bytes: usize) {
        let mut dropped = 0;
        while self.bytes > bytes_max && dropped + 1 < self.blocks.len() {
            let next = self.blocks[dropped + 1].0;
            // The block's last record may share a main revision with the next block's first.
            let complete_to = if next.sub == 0 { next.main - 1 } else { next.main };
            if complete_to > held_main {
                break;
            }
            self.bytes -= self.blocks[dropped].1.capacity();
            let memory = self.blocks[dropped].1.memory();
            if memory.capacity() == WINDOW_BLOCK_BYTES {
                self.spare.push_back(memory.clone());
            }
            self.first_main = complete_to + 1;
            dropped += 1;
        }
        if dropped > 0 {
            assert!(
                self.first_main - 1 <= held_main,
                "rule 12: the event window and the page file overlap"
            );
            Arc::make_mut(&mut self.blocks).drain(..dropped);
        }
        let spare_max = spare_bytes.max(bytes_max / WINDOW_SPARE_PART) / WINDOW_BLOCK_BYTES;
        self.spare.drain(..self.spare.len().saturating_sub(spare_max));
    }
}

#[cfg(test)]
mod tests;
