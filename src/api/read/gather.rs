//! Read-ahead for a long read of small records that are scattered over more leaves than memory holds.
//!
//! The page file is in revision order and a list in key order, so a cache of pages would load a leaf for each key, and
//! evict it before the next of its records is due. Instead the read looks as far ahead in the index as memory allows,
//! reads those records in revision order, and keeps only their copies. Each leaf is then read once for all of them.
//!
//! The copies take only spare read memory, and are never necessary: whatever they lack is read from its page, which
//! also reports any error. A serve core holds one set of them, which outlives the call so that the next page of a list
//! finds it. It is replaced when its read has reached its end, and freed when nothing has used it for a while.

use super::gathered::{GatheredEntry, GatheredRecords};
use super::read_ahead::{load_missing, load_records, missing_page};
use super::records::{PageReader, encoded_length, record_id};
use crate::core::{Context, TaskExit};
use crate::limits::{API_SLICE_ROWS, API_WALK_ROWS};
use ringd_reactor::serve;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::range::RangeEvaluator;
use ringd_storage::pages::{KeyVersionHeader, LeafCursor, PageAddress, ReadFailure};

/// The key-values at the start of a batch from which their lengths and their rate of cache misses are estimated.
const SAMPLE_ROWS: usize = 16;
/// The distinct leaves that a sample must miss. Keys that were written in order miss one or two.
const SAMPLE_MISSES_MIN: usize = 4;
/// Longer records are not gathered, because too few of them share a page.
const RECORD_BYTES_MAX: usize = 2 << 10;
/// The most records that are gathered at once. Sorting them takes a few milliseconds.
const ROWS_MAX: usize = 256 << 10;
/// The most that one page of a list reads for the pages after it, because each call has its own timeout.
const LATER_PAGES_READ_BYTES: usize = 128 << 20;
/// The records in which one load looks for missing pages.
const LOAD_ROWS: usize = 2048;
/// The loads after which a record that is still missing ends the gathering. They cover inner nodes, leaf and value.
const RECORD_LOADS_MAX: usize = 8;
/// The batches that pass before a read tries again to gather.
const RETRY_BATCHES: usize = 16;

/// The revisions that a read needs next, in its order.
pub(super) struct Upcoming<'a> {
    /// Each slice is a bounded amount of work, and may be empty.
    pub slices: Box<dyn Iterator<Item = Vec<Revision>> + 'a>,
    pub has_later_pages: bool,
}

impl<'a> Upcoming<'a> {
    /// The revisions of `batch`, and then those that `run` has yet to find.
    pub(super) fn in_index(cx: &'a Context, batch: Vec<Revision>, run: &RangeEvaluator) -> Upcoming<'a> {
        let mut ahead = run.with_later_pages();
        let slices = std::iter::from_fn(move || {
            ahead.has_rows_left().then(|| {
                ahead.step_within(&cx.index().pin(), API_SLICE_ROWS);
                ahead.take_unsorted_rows().iter().map(|row| row.revision).collect()
            })
        });
        Upcoming {
            slices: Box::new(std::iter::once(batch).chain(slices)),
            has_later_pages: run.is_later_page(),
        }
    }
}

/// Decides for the batches of one read when to gather.
#[derive(Clone, Copy, Default)]
pub(super) struct Gatherer {
    batches_to_skip: usize,
}

impl Gatherer {
    /// Gathers the `upcoming` records if that saves reads. `batch` has the revision of each key-value that is due now,
    /// or `None` if its record is not needed. The caller should hold no view, because this can take long.
    pub(super) async fn before_batch<'a>(
        &mut self,
        cx: &Context,
        batch: impl Iterator<Item = Option<Revision>>,
        upcoming: impl FnOnce() -> Upcoming<'a>,
    ) -> Result<(), TaskExit> {
        if self.batches_to_skip > 0 {
            self.batches_to_skip -= 1;
        } else if let Some(missed) = scattered_misses(cx, batch) {
            // Boxed, so that the tasks of all other reads stay small.
            self.batches_to_skip = Box::pin(gather(cx, &missed, upcoming())).await?;
        }
        Ok(())
    }
}

/// Whether a read still needs the gathered records. Two reads that replaced each other's would both gain nothing.
fn is_occupied(pages: &PageReader) -> bool {
    pages.gathered().is_some_and(|gathered| !gathered.is_finished())
}

/// The revisions of a sample of `batch` that each miss another leaf, if there are enough of them and this serve core
/// is free to gather.
fn scattered_misses(cx: &Context, batch: impl Iterator<Item = Option<Revision>>) -> Option<Vec<Revision>> {
    let index = cx.index().pin();
    let view = index.view();
    let pages = cx.pages();
    if view.pages.fits_in_memory() || is_occupied(pages) {
        return None;
    }
    let mut leaves = [None; SAMPLE_ROWS];
    let mut missed = [Revision::ZERO; SAMPLE_ROWS];
    let mut count = 0;
    for revision in batch.take(SAMPLE_ROWS).flatten() {
        let page = missing_page(pages, view, revision, false);
        if page.is_some() && !leaves[..count].contains(&page) {
            leaves[count] = page;
            missed[count] = revision;
            count += 1;
        }
    }
    (count >= SAMPLE_MISSES_MIN).then(|| missed[..count].to_vec())
}

/// Returns the number of batches for which another attempt would be futile.
async fn gather(cx: &Context, missed: &[Revision], upcoming: Upcoming<'_>) -> Result<usize, TaskExit> {
    let Some(record_bytes) = record_bytes(cx, missed).await else {
        return Ok(RETRY_BATCHES);
    };
    let budget = cx.settings(|settings| settings.memory.reads.clone());
    let replaced_bytes = cx.pages().gathered().map_or(0, |gathered| gathered.memory_bytes());
    let row_bytes = size_of::<GatheredEntry>() + record_bytes;
    let rows_max = (budget.spare_bytes(replaced_bytes) / row_bytes).min(ROWS_MAX);
    let saves_reads = |rows: usize, leaves: usize| rows * missed.len() / SAMPLE_ROWS >= leaves;
    if !saves_reads(rows_max, leaves_spanned(cx, missed.iter().copied()).await) || is_occupied(cx.pages()) {
        return Ok(RETRY_BATCHES);
    }
    cx.pages().drop_gathered();
    let mut memory = budget.spare();
    if !memory.grow(rows_max * size_of::<GatheredEntry>()) {
        return Ok(RETRY_BATCHES);
    }
    let mut entries = collect(cx, upcoming.slices, rows_max).await?;
    let leaves = leaves_spanned(cx, entries.iter().map(GatheredEntry::revision)).await;
    let Some(last) = entries.last().filter(|_| saves_reads(entries.len(), leaves)) else {
        return Ok(RETRY_BATCHES + entries.len() / API_WALK_ROWS);
    };
    let last = last.revision();
    let bytes_max = entries.len() * record_bytes;
    if !memory.grow(bytes_max) {
        // The caches now give way, which takes a moment.
        return Ok(RETRY_BATCHES);
    }
    entries.sort_unstable_by_key(GatheredEntry::revision);
    let mut gathered = GatheredRecords::new(entries, last, bytes_max, memory);
    let read_bytes_max = if upcoming.has_later_pages {
        LATER_PAGES_READ_BYTES
    } else {
        usize::MAX
    };
    copy(cx, &mut gathered, read_bytes_max).await?;
    cx.pages().keep_gathered(gathered);
    Ok(0)
}

/// The bytes to allow for each record, from a sample. `None` if most of its records are too long.
async fn record_bytes(cx: &Context, sample: &[Revision]) -> Option<usize> {
    let view = cx.view();
    load_records(cx.pages(), &view, sample.iter().copied(), false).await;
    let mut cursor = LeafCursor::default();
    let mut known = 0;
    let mut short = 0;
    let mut bytes = 0;
    for revision in sample {
        if let Ok(Some(length)) = length(cx.pages(), &view, &mut cursor, *revision) {
            known += 1;
            if length <= RECORD_BYTES_MAX {
                short += 1;
                bytes += length;
            }
        }
    }
    // The margin is for records that are longer than the sample's.
    (2 * short > known).then(|| (bytes + bytes / 8).div_ceil(short))
}

fn length(
    pages: &PageReader,
    view: &View,
    cursor: &mut LeafCursor,
    revision: Revision,
) -> Result<Option<usize>, ReadFailure> {
    let of = |head: KeyVersionHeader<'_>| encoded_length(&head, head.value_length);
    cursor.head(&view.pages, &mut pages.cache(), record_id(revision), of)
}

/// An estimate of the leaves from the oldest of these records to the newest; `usize::MAX` if a node is unreadable.
async fn leaves_spanned(cx: &Context, revisions: impl Iterator<Item = Revision> + Clone) -> usize {
    let first = record_id(revisions.clone().min().unwrap_or_default());
    let last = record_id(revisions.max().unwrap_or_default());
    let view = cx.view();
    let leaves = (cx.pages()).retry(&view, |cache| view.pages.leaves_between(cache, first, last));
    leaves.await.unwrap_or(usize::MAX)
}

/// The first `rows_max` of these revisions that have left the event window.
async fn collect(
    cx: &Context,
    slices: impl Iterator<Item = Vec<Revision>>,
    rows_max: usize,
) -> Result<Vec<GatheredEntry>, TaskExit> {
    let first_recent = cx.index().pin().view().window.first_main();
    let mut entries = Vec::with_capacity(rows_max);
    for slice in slices {
        let stored = slice.into_iter().filter(|revision| revision.main < first_recent);
        entries.extend(stored.take(rows_max - entries.len()).map(GatheredEntry::new));
        if entries.len() == rows_max {
            break;
        }
        serve::yield_now().await;
        cx.check_open()?;
    }
    Ok(entries)
}

/// Fills `gathered` in revision order, until it is full, a record is unreadable or `read_bytes_max` were read.
async fn copy(cx: &Context, gathered: &mut GatheredRecords, read_bytes_max: usize) -> Result<(), TaskExit> {
    let pages = cx.pages();
    let mut read_bytes = 0;
    let mut loads = 0;
    while read_bytes < read_bytes_max && loads < RECORD_LOADS_MAX && !cx.is_overdue() {
        let view = cx.view();
        let before = gathered.unfilled().next();
        match copy_slice(pages, &view, gathered) {
            Ok(true) => serve::yield_now().await,
            Err(ReadFailure::Missing(_)) => {
                let missing = gathered.unfilled().take(LOAD_ROWS);
                let missing = missing.filter_map(|revision| missing_page_of_short(pages, &view, revision));
                read_bytes += load_missing(pages, &view, missing).await;
            }
            Ok(false) | Err(_) => break,
        }
        loads = if gathered.unfilled().next() == before {
            loads + 1
        } else {
            0
        };
        cx.check_open()?;
    }
    Ok(())
}

/// Copies a bounded number of records from pages that are in memory. Returns whether more can follow.
fn copy_slice(pages: &PageReader, view: &View, gathered: &mut GatheredRecords) -> Result<bool, ReadFailure> {
    let mut cursor = LeafCursor::default();
    for _ in 0..API_SLICE_ROWS {
        let Some(revision) = gathered.unfilled().next() else {
            return Ok(false);
        };
        let record = match length(pages, view, &mut cursor, revision)? {
            Some(..=RECORD_BYTES_MAX) => cursor.record(&view.pages, &mut pages.cache(), record_id(revision))?,
            _ => None,
        };
        let record = record.as_ref().map(|record| record.view());
        if !gathered.fill(record.as_ref().map(KeyValueView::of_stored)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The first page that copying this record would miss. The value of a long record is not needed.
fn missing_page_of_short(pages: &PageReader, view: &View, revision: Revision) -> Option<PageAddress> {
    match length(pages, view, &mut LeafCursor::default(), revision) {
        Err(ReadFailure::Missing(address)) => Some(address),
        Ok(Some(..=RECORD_BYTES_MAX)) => missing_page(pages, view, revision, true),
        Ok(_) | Err(_) => None,
    }
}
