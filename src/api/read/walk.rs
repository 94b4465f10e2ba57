//! Walks over the key-values of a long response, a batch at a time: once to measure them, once to send them.

use crate::core::{Context, TaskExit};
use crate::encode::{self, row_bytes};
use crate::limits::{
    API_PART_BYTES, API_SLICE_ROWS, API_STREAM_ROWS_MIN, API_VALUE_COPIES, API_VERIFIED_BYTES, API_WALK_ROWS,
};
use crate::read::gather::{Gatherer, Upcoming};
use crate::read::lengths::MeasuringIndex;
use crate::read::records::{Records, record_id};
use crate::read::rows::KeyValueBatch;
use ringd_reactor::serve;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::range::{RangeEvaluator, RangeQueryResult, RangeResultKey, ResponseFieldSelection};
use std::collections::VecDeque;
use std::rc::Rc;

/// An iterator over the key-values of a range, in response order. A clone continues from the same position.
#[derive(Clone)]
pub(super) struct RangeIterator {
    source: KeyValueSource,
    pub projection: ResponseFieldSelection,
    pub batch: KeyValueBatch,
    gatherer: Gatherer,
}

#[derive(Clone)]
enum KeyValueSource {
    /// Key-values are read from the key index on each pass over the range.
    Index { run: Box<RangeEvaluator>, done: bool },
    /// All key-values are in memory.
    SortedRows { held: Rc<SortedKeyValues>, next: usize },
}

/// Sorted key-values. If the response is built from records, only their revisions are kept.
struct SortedKeyValues {
    rows: Vec<RangeResultKey>,
    revisions: Vec<Revision>,
    more: bool,
    count: i64,
}

impl SortedKeyValues {
    fn new(found: RangeQueryResult) -> SortedKeyValues {
        let RangeQueryResult { rows, more, count, .. } = found;
        let by_record = found.projection != ResponseFieldSelection::FromIndex;
        let (rows, revisions): (Vec<RangeResultKey>, Vec<Revision>) = if by_record {
            (Vec::new(), rows.iter().map(|row| row.revision).collect())
        } else {
            (rows, Vec::new())
        };
        SortedKeyValues {
            rows,
            revisions,
            more,
            count,
        }
    }

    /// The batch of sorted key-values that starts at key-value `at`.
    fn batch(&self, at: usize) -> VecDeque<RangeResultKey> {
        let named = |revision: &Revision| RangeResultKey {
            revision: *revision,
            create_revision: 0,
            version: 0,
            key: None,
        };
        let rows = self.rows.iter().skip(at).take(API_WALK_ROWS).cloned();
        let named = self.revisions.iter().skip(at).take(API_WALK_ROWS).map(named);
        rows.chain(named).collect()
    }
}

/// The encoded size of a range's key-values, or of one chunk of them.
pub(super) struct EncodedRangeSize {
    pub rows: usize,
    /// Bytes of the key-values in a `RangeResponse`.
    pub length: usize,
    /// The range's `more` and `count`, if the measurement has reached the end of the range.
    pub end: Option<(bool, i64)>,
}

impl RangeIterator {
    /// Creates an iterator over a range in key order, whose key-values are read from the index.
    pub(super) fn of_index(run: RangeEvaluator) -> RangeIterator {
        RangeIterator {
            projection: run.projection(),
            source: KeyValueSource::Index {
                run: Box::new(run),
                done: false,
            },
            batch: KeyValueBatch::new(encode::KVS),
            gatherer: Gatherer::default(),
        }
    }

    /// Creates an iterator over key-values that are already sorted.
    pub(super) fn of_rows(found: RangeQueryResult) -> RangeIterator {
        RangeIterator::of_held(found.projection, encode::KVS, SortedKeyValues::new(found))
    }

    /// Creates an iterator over whole records, for the repeated response field with this protobuf tag.
    pub(super) fn of_records(revisions: Vec<Revision>, tag: u8) -> RangeIterator {
        let held = SortedKeyValues {
            rows: Vec::new(),
            revisions,
            more: false,
            count: 0,
        };
        RangeIterator::of_held(ResponseFieldSelection::Record, tag, held)
    }

    fn of_held(projection: ResponseFieldSelection, tag: u8, held: SortedKeyValues) -> RangeIterator {
        let held = Rc::new(held);
        RangeIterator {
            source: KeyValueSource::SortedRows { held, next: 0 },
            projection,
            batch: KeyValueBatch::new(tag),
            gatherer: Gatherer::default(),
        }
    }

    /// The memory of the key-values that the iterator holds until it is dropped.
    pub(super) fn held_bytes(&self) -> usize {
        match &self.source {
            KeyValueSource::Index { .. } => 0,
            KeyValueSource::SortedRows { held, .. } => {
                held.rows.iter().map(RangeResultKey::size).sum::<usize>() + size_of_val(&held.revisions[..])
            }
        }
    }

    /// The revisions from the iterator's position on.
    fn upcoming<'a>(&'a self, cx: &'a Context) -> Upcoming<'a> {
        let batch = self.batch.revisions();
        match &self.source {
            KeyValueSource::Index { run, .. } => Upcoming::in_index(cx, batch, run),
            KeyValueSource::SortedRows { held, next } => {
                let rest = held.revisions[*next..].chunks(API_SLICE_ROWS).map(<[Revision]>::to_vec);
                Upcoming {
                    slices: Box::new(std::iter::once(batch).chain(rest)),
                    has_later_pages: false,
                }
            }
        }
    }

    /// The range's `more` and `count`, once the iterator has reached its end.
    fn summary(self, cx: &Context) -> (bool, i64) {
        match self.source {
            KeyValueSource::Index { run, .. } => {
                if let Some(remainder) = run.remainder() {
                    cx.core.with_reads(|reads| reads.remainders.remember(remainder));
                }
                let found = run.finish(|_| &[]);
                (found.more, found.count)
            }
            KeyValueSource::SortedRows { held, .. } => (held.more, held.count),
        }
    }
}

/// Refills the iterator's key-value batch if it is empty, and yields to other tasks. Returns false at the end of the
/// range.
pub(super) async fn fill(cx: &Context, walk: &mut RangeIterator) -> Result<bool, TaskExit> {
    fill_ahead_of(cx, walk, None).await
}

/// Like [`fill`], for an iterator that `follower` will repeat. Records are then gathered from that one's position on.
async fn fill_ahead_of(
    cx: &Context,
    walk: &mut RangeIterator,
    follower: Option<&RangeIterator>,
) -> Result<bool, TaskExit> {
    while walk.batch.is_empty() {
        match &mut walk.source {
            KeyValueSource::Index { done: true, .. } => return Ok(false),
            KeyValueSource::Index { run, done } => {
                let index = cx.index().pin();
                *done = match &mut walk.batch.lengths {
                    Some(lengths) => {
                        lengths.clear();
                        let lengths = lengths.into();
                        run.step_within(&MeasuringIndex { index, lengths }, API_WALK_ROWS)
                    }
                    None => run.step_within(&index, API_WALK_ROWS),
                };
                walk.batch.refill(run.take_rows().into());
            }
            KeyValueSource::SortedRows { held, next } => {
                walk.batch.refill(held.batch(*next));
                if walk.batch.is_empty() {
                    return Ok(false);
                }
                *next += walk.batch.len();
            }
        }
        serve::yield_now().await;
        cx.check_open()?;
        if walk.projection != ResponseFieldSelection::FromIndex {
            let mut gatherer = walk.gatherer;
            let upcoming = || follower.unwrap_or(walk).upcoming(cx);
            gatherer.before_batch(cx, walk.batch.unknown(), upcoming).await?;
            walk.gatherer = gatherer;
        }
    }
    Ok(true)
}

/// Passes the encoded key-value to `take`, fetching its record if necessary.
pub(super) async fn with_row<R>(
    cx: &Context,
    view: &View,
    row: &RangeResultKey,
    projection: ResponseFieldSelection,
    buffer: &mut Vec<u8>,
    take: impl FnOnce(&[u8]) -> R,
) -> Result<R, TaskExit> {
    let mut records = Records::with_gathered(view, cx.pages());
    if projection != ResponseFieldSelection::FromIndex && records.bytes(row.revision).is_none() {
        records.fetch(cx.pages(), vec![row.revision]).await?;
    }
    let bytes = row_bytes(row, projection, &records, buffer);
    Ok(take(bytes.expect("fetched")))
}

/// Passes the value of a key-value to `take`. Yields after a large one.
pub(super) async fn with_value<R>(
    cx: &Context,
    row: &RangeResultKey,
    take: impl FnOnce(&[u8]) -> R,
) -> Result<R, TaskExit> {
    let take = |record: &[u8]| {
        let value = KeyValueView::decode(record).map_or(&[][..], |fields| fields.value);
        (take(value), value.len())
    };
    let (taken, length) = with_row(
        cx,
        &cx.view(),
        row,
        ResponseFieldSelection::Record,
        &mut Vec::new(),
        take,
    )
    .await?;
    if length > API_PART_BYTES {
        serve::yield_now().await;
    }
    Ok(taken)
}

/// Passes the value of a key-value to `take` without copying it, if it is in memory.
pub(super) fn with_cached_value<R>(cx: &Context, row: &RangeResultKey, take: impl FnOnce(&[u8]) -> R) -> Option<R> {
    let index = cx.index().pin();
    if let Some(record) = Records::with_gathered(index.view(), cx.pages()).bytes(row.revision) {
        return Some(take(KeyValueView::decode(record)?.value));
    }
    let stored = (index.view().pages).record(&mut cx.pages().cache(), record_id(row.revision));
    Some(take(stored.ok()??.view().value))
}

/// The memory to reserve before a key-value's value is compared or sorted.
pub(super) async fn value_memory(cx: &Context, row: &RangeResultKey) -> Result<usize, TaskExit> {
    let length = row_length(cx, &cx.view(), row, ResponseFieldSelection::Record, &mut Vec::new()).await?;
    Ok(API_VALUE_COPIES * length)
}

/// The encoded length of a key-value, without reading its value.
pub(super) async fn row_length(
    cx: &Context,
    view: &View,
    row: &RangeResultKey,
    projection: ResponseFieldSelection,
    buffer: &mut Vec<u8>,
) -> Result<usize, TaskExit> {
    match row_bytes(row, projection, &Records::with_gathered(view, cx.pages()), buffer) {
        Some(bytes) => Ok(bytes.len()),
        None => {
            let with_value = projection == ResponseFieldSelection::Record;
            Ok(cx.pages().record_length(view, row.revision, with_value).await?)
        }
    }
}

/// Measures the encoded size of the remaining key-values of the range. Stops early once a stream chunk has
/// `chunk_bytes` and the minimum number of key-values, if more key-values follow.
pub(super) async fn measure(
    cx: &Context,
    start: &RangeIterator,
    chunk_bytes: usize,
) -> Result<EncodedRangeSize, TaskExit> {
    let mut walk = start.clone();
    let mut rows = 0;
    let mut length = 0;
    let mut view = None;
    let mut buffer = Vec::new();
    let is_chunk_full = |rows: usize, length: usize| rows >= API_STREAM_ROWS_MIN && length >= chunk_bytes;
    loop {
        if walk.batch.is_empty() {
            view = None;
        }
        // A short response is sent from the records that were gathered to measure it.
        let follower = (length <= API_VERIFIED_BYTES).then_some(start);
        if !fill_ahead_of(cx, &mut walk, follower).await? {
            let end = Some(walk.summary(cx));
            return Ok(EncodedRangeSize { rows, length, end });
        }
        if is_chunk_full(rows, length) {
            return Ok(EncodedRangeSize {
                rows,
                length,
                end: None,
            });
        }
        let view = view.get_or_insert_with(|| cx.view());
        if length > API_VERIFIED_BYTES
            && walk.projection == ResponseFieldSelection::Record
            && !view.pages.fits_in_memory()
        {
            walk.batch.lengths.get_or_insert_default();
        }
        let add = |record_length: usize| {
            let is_taken = !is_chunk_full(rows, length);
            if is_taken {
                (rows, length) = (rows + 1, length + encode::kv_length(record_length));
            }
            is_taken
        };
        if walk.batch.pop_recent(view, walk.projection, add) {
            continue;
        }
        let at_once = walk.batch.next_length(view, cx.pages(), walk.projection);
        let reads_records = walk.projection != ResponseFieldSelection::FromIndex;
        if at_once.is_none() && reads_records && walk.batch.read_ahead(cx.pages(), view, false).await {
            continue;
        }
        let row = walk.batch.pop().expect("filled");
        length += encode::kv_length(match at_once {
            Some(length) => length,
            None => row_length(cx, view, &row, walk.projection, &mut buffer).await?,
        });
        rows += 1;
    }
}
