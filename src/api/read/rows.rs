//! Encodes the key-values of a long range in batches. Key-values in the in-memory event window or the page cache are
//! copied without waiting.

use crate::encode::{self, row_bytes};
use crate::read::lengths::RecordLengths;
use crate::read::read_ahead;
use crate::read::records::{PageReader, Records, encoded_length, record_id};
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::range::{RangeResultKey, ResponseFieldSelection};
use ringd_storage::pages::prefetch::prefetch_bytes;
use ringd_storage::pages::{
    KeyVersionHeader, LeafCursor, PageCache, PrefetchedLeafHints, RecordId, UndecodedKeyVersion,
};
use std::collections::VecDeque;

/// The most read-aheads for one batch of a long range, which are enough for inner nodes, leaves and values. Without a
/// limit, a small cache would evict the pages and read them again and again.
const API_WALK_READ_AHEADS: usize = 8;

/// Cache lines to prefetch per record. The hardware prefetcher continues from there.
const ROW_LINES: usize = 6;
/// Key-values whose leaf pages are prefetched together.
const PREFETCH_ROWS: usize = 16;
/// Records whose revisions are this close are probably in the same leaf page.
const ADJACENT_REVISIONS: u64 = 16;

/// Key-values that have been found but not yet encoded.
#[derive(Clone)]
pub(crate) struct KeyValueBatch {
    /// Protobuf tag of the repeated response field that holds the key-values.
    tag: u8,
    rows: VecDeque<RangeResultKey>,
    /// No key-value has an older main revision.
    oldest_main: i64,
    /// The leaf page of the last record read from the page store.
    near: LeafCursor,
    /// How often pages were read ahead for these key-values.
    read_aheads: usize,
    /// The lengths that the index has supplied; `None` unless a measurement wants them.
    pub(super) lengths: Option<RecordLengths>,
}

/// A key version that is in memory.
enum InMemoryKeyValue<'v> {
    /// A record of the event window, or a gathered one.
    Encoded(&'v [u8]),
    /// A key version in the page cache.
    Stored(UndecodedKeyVersion<'v>),
}

impl InMemoryKeyValue<'_> {
    fn length(&self) -> usize {
        match self {
            InMemoryKeyValue::Encoded(bytes) => bytes.len(),
            InMemoryKeyValue::Stored(record) => {
                let (head, _) = record.head();
                encoded_length(&head, head.value_length)
            }
        }
    }

    fn prefetch(&self) {
        match self {
            InMemoryKeyValue::Encoded(bytes) => prefetch_bytes(bytes, ROW_LINES),
            InMemoryKeyValue::Stored(record) => prefetch_bytes(record.head().1, ROW_LINES),
        }
    }

    /// Appends nothing and returns false if the value is corrupt. Reading the record alone then reports that.
    fn put(&self, tag: u8, part: &mut Vec<u8>) -> bool {
        let record = match self {
            InMemoryKeyValue::Encoded(bytes) => {
                encode::put_field(part, tag, bytes);
                return true;
            }
            InMemoryKeyValue::Stored(record) => record,
        };
        let start = part.len();
        let (head, _) = record.head();
        let fields = KeyValueView::of_head(&head);
        encode::put_field_head(part, tag, fields.encoded_length_with(head.value_length));
        if head.value_length == 0 {
            fields.encode(part);
            return true;
        }
        fields.encode_before_value(head.value_length, part);
        if record.append_value(part).is_err() {
            part.truncate(start);
            return false;
        }
        fields.encode_after_value(part);
        true
    }
}

impl KeyValueBatch {
    /// An empty batch of key-values for the response field with this protobuf tag.
    pub(super) fn new(tag: u8) -> KeyValueBatch {
        KeyValueBatch {
            tag,
            rows: VecDeque::new(),
            oldest_main: 0,
            near: LeafCursor::default(),
            read_aheads: 0,
            lengths: None,
        }
    }

    /// The protobuf tag of the repeated response field that holds the key-values.
    pub(super) fn tag(&self) -> u8 {
        self.tag
    }

    /// Whether all key-values have been consumed.
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Number of key-values left.
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Replaces the key-values with the next batch.
    pub(super) fn refill(&mut self, rows: VecDeque<RangeResultKey>) {
        self.oldest_main = rows.iter().map(|row| row.revision.main).min().unwrap_or(0);
        (self.rows, self.read_aheads) = (rows, 0);
    }

    /// Whether all key-values are whole records of the event window.
    fn is_recent(&self, view: &View, projection: ResponseFieldSelection) -> bool {
        projection == ResponseFieldSelection::Record && self.oldest_main >= view.window.first_main()
    }

    /// If all key-values are in the event window, removes them while `take` accepts their encoded lengths. Returns
    /// whether it removed any.
    pub(super) fn pop_recent(
        &mut self,
        view: &View,
        projection: ResponseFieldSelection,
        mut take: impl FnMut(usize) -> bool,
    ) -> bool {
        if !self.is_recent(view, projection) {
            return false;
        }
        let events = view.window.events(self.rows.iter().map(|row| row.revision));
        let taken = events.take_while(|event| take(event.len())).count();
        self.rows.drain(..taken);
        taken > 0
    }

    /// If the next key-value needs the disk, reads ahead for the rest of the batch. Returns whether it did.
    pub(super) async fn read_ahead(&mut self, reader: &PageReader, view: &View, with_values: bool) -> bool {
        let has_read = self.read_aheads < API_WALK_READ_AHEADS
            && read_ahead::load_records(reader, view, self.unknown().flatten(), with_values).await > 0;
        self.read_aheads += usize::from(has_read);
        has_read
    }

    pub(super) fn revisions(&self) -> Vec<Revision> {
        self.rows.iter().map(|row| row.revision).collect()
    }

    /// The revision of each key-value, or `None` if the index has supplied its length.
    pub(super) fn unknown(&self) -> impl Iterator<Item = Option<Revision>> {
        (self.rows.iter()).map(|row| self.known_length(row).is_none().then_some(row.revision))
    }

    /// Drops the reference to the current leaf page, before waiting for the client.
    pub(super) fn release_pages(&mut self) {
        self.near = LeafCursor::default();
    }

    /// Removes the next key-value.
    pub(super) fn pop(&mut self) -> Option<RangeResultKey> {
        self.rows.pop_front()
    }

    fn known_length(&self, row: &RangeResultKey) -> Option<usize> {
        self.lengths.as_ref()?.get(&row.revision).copied()
    }

    /// The encoded length of the next key-value, if it is a whole record that is in memory. Does not read the value.
    pub(super) fn next_length(
        &mut self,
        view: &View,
        pages: &PageReader,
        projection: ResponseFieldSelection,
    ) -> Option<usize> {
        let row = self
            .rows
            .front()
            .filter(|_| projection == ResponseFieldSelection::Record)?;
        // The gathered records come first, because they must see the read pass their end.
        let gathered = (pages.gathered()).and_then(|gathered| gathered.get(row.revision).map(<[u8]>::len));
        if let Some(length) = gathered.or_else(|| self.known_length(row)) {
            return Some(length);
        }
        let cache = &mut *pages.cache();
        prefetch_leaves(&self.rows, 0, view, cache, &mut None);
        if let Some(event) = view.window.event(row.revision) {
            return Some(event.len());
        }
        let id = record_id(row.revision);
        let length = |head: KeyVersionHeader<'_>| encoded_length(&head, head.value_length);
        self.near.head(&view.pages, cache, id, length).ok().flatten()
    }

    /// Appends up to `rows_max` key-values to the response buffer `part`, while they are in memory and fit into `left`
    /// bytes. Returns their number.
    pub(super) fn put(
        &mut self,
        view: &View,
        pages: &PageReader,
        projection: ResponseFieldSelection,
        rows_max: usize,
        mut left: usize,
        part: &mut Vec<u8>,
    ) -> usize {
        let mut fits = |length: usize| {
            let rest = left.checked_sub(encode::kv_length(length));
            left = rest.unwrap_or(left);
            rest.is_some()
        };
        let is_recent = self.is_recent(view, projection);
        let rows = self.rows.iter().take(rows_max);
        let near = &mut self.near;
        let tag = self.tag;
        let put = if is_recent {
            let mut found = Vec::with_capacity(rows.len());
            let events = view.window.events(rows.map(|row| row.revision));
            for event in events.take_while(|event| fits(event.len())) {
                prefetch_bytes(event, ROW_LINES);
                found.push(event);
            }
            found.iter().for_each(|event| encode::put_field(part, tag, event));
            found.len()
        } else if projection == ResponseFieldSelection::Record {
            let gathered = pages.gathered();
            let cache = &mut *pages.cache();
            let mut leaves = None;
            let found = rows.enumerate().map_while(|(index, row)| {
                let found = match gathered.as_ref().and_then(|gathered| gathered.get(row.revision)) {
                    Some(bytes) => InMemoryKeyValue::Encoded(bytes),
                    None => {
                        prefetch_leaves(&self.rows, index, view, cache, &mut leaves);
                        find(view, cache, near, leaves.as_ref(), row)?
                    }
                };
                fits(found.length()).then_some(found)
            });
            // Find all key-values before copying the first, so that their prefetches overlap.
            let found: Vec<InMemoryKeyValue<'_>> = found.inspect(InMemoryKeyValue::prefetch).collect();
            found.iter().take_while(|found| found.put(tag, part)).count()
        } else {
            let records = Records::with_gathered(view, pages);
            let mut buffer = Vec::new();
            let put = rows.map_while(|row| {
                let row = row_bytes(row, projection, &records, &mut buffer).filter(|row| fits(row.len()))?;
                encode::put_field(part, tag, row);
                Some(())
            });
            put.count()
        };
        self.rows.drain(..put);
        put
    }
}

/// At the first row of each group, prefetches the group's leaf pages. Keys that are updated at different times have
/// their records in different leaves, and each lookup would wait for its own CPU cache misses.
#[inline]
fn prefetch_leaves(
    rows: &VecDeque<RangeResultKey>,
    index: usize,
    view: &View,
    cache: &mut PageCache,
    leaves: &mut Option<PrefetchedLeafHints>,
) {
    if (rows.len() - index).is_multiple_of(PREFETCH_ROWS) {
        *leaves = prefetch_group(rows, index, view, cache);
    }
}

#[inline(never)]
fn prefetch_group(
    rows: &VecDeque<RangeResultKey>,
    index: usize,
    view: &View,
    cache: &mut PageCache,
) -> Option<PrefetchedLeafHints> {
    let mut ids = [RecordId::ZERO; PREFETCH_ROWS];
    let mut count = 0;
    let mut previous = 0;
    for RangeResultKey { revision, .. } in rows.range(index..index + PREFETCH_ROWS) {
        let is_adjacent = revision.main.abs_diff(std::mem::replace(&mut previous, revision.main)) <= ADJACENT_REVISIONS;
        if !is_adjacent && revision.main < view.window.first_main() {
            ids[count] = record_id(*revision);
            count += 1;
        }
    }
    (count > 2).then(|| view.pages.prefetch(cache, &ids[..count]))
}

fn find<'v>(
    view: &'v View,
    cache: &mut PageCache,
    near: &mut LeafCursor,
    leaves: Option<&PrefetchedLeafHints>,
    row: &RangeResultKey,
) -> Option<InMemoryKeyValue<'v>> {
    if let Some(event) = view.window.event(row.revision) {
        return Some(InMemoryKeyValue::Encoded(event));
    }
    let record = near
        .undecoded(&view.pages, cache, leaves, record_id(row.revision))
        .ok()??;
    Some(InMemoryKeyValue::Stored(record))
}
