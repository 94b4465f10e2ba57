//! Rows of a long range on their way into its answer: those that are in memory, in the event window or in cached pages,
//! are taken without a wait, and several together.

use crate::api::encode::{self, row_bytes};
use crate::api::read::records::{Records, encoded_length, record_id};
use crate::mvcc::record::KeyValueView;
use crate::mvcc::view::View;
use crate::pages::prefetch::prefetch_bytes;
use crate::pages::{Near, PageCache, Record, RecordHead};
use crate::state::range::{Projection, Row};
use std::collections::VecDeque;

/// Cache lines of a record that are asked for ahead; the processor goes on with those behind by itself.
const ROW_LINES: usize = 6;

/// Rows that were found and not shown yet.
#[derive(Clone)]
pub struct RowBatch {
    /// Tag of the response's field that the rows are elements of.
    tag: u8,
    rows: VecDeque<Row>,
    /// Where the last one of the page store was.
    near: Near,
}

/// A record in memory.
enum Resident<'v> {
    /// In the window, encoded.
    Recent(&'v [u8]),
    /// In cached pages.
    Stored(Record),
}

impl Resident<'_> {
    fn length(&self) -> usize {
        match self {
            Resident::Recent(bytes) => bytes.len(),
            Resident::Stored(record) => KeyValueView::of_stored(&record.view()).encoded_length(),
        }
    }

    fn prefetch(&self) {
        match self {
            Resident::Recent(bytes) => prefetch_bytes(bytes, ROW_LINES),
            Resident::Stored(record) => prefetch_bytes(record.view().value, ROW_LINES),
        }
    }

    fn put(&self, tag: u8, part: &mut Vec<u8>) {
        match self {
            Resident::Recent(bytes) => encode::put_field(part, tag, bytes),
            Resident::Stored(record) => {
                let fields = KeyValueView::of_stored(&record.view());
                encode::put_field_head(part, tag, fields.encoded_length());
                fields.encode(part);
            }
        }
    }
}

impl RowBatch {
    /// An empty batch of rows for the field with this tag.
    pub fn new(tag: u8) -> RowBatch {
        RowBatch {
            tag,
            rows: VecDeque::new(),
            near: Near::default(),
        }
    }

    /// The tag of that field.
    pub fn tag(&self) -> u8 {
        self.tag
    }

    /// Whether all of them have been shown.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Takes more.
    pub fn refill(&mut self, rows: VecDeque<Row>) {
        self.rows = rows;
    }

    /// Lets the pages go that it still holds: for when the caller is waited for.
    pub fn release_pages(&mut self) {
        self.near = Near::default();
    }

    /// Takes the next one out.
    pub fn pop(&mut self) -> Option<Row> {
        self.rows.pop_front()
    }

    /// The encoded length of the next row if it shows a whole record that is in memory. Its value is not read.
    pub fn next_length(&mut self, view: &View, cache: &mut PageCache, projection: Projection) -> Option<usize> {
        let row = self.rows.front().filter(|_| projection == Projection::Record)?;
        if let Some(event) = view.window.event(row.revision) {
            return Some(event.len());
        }
        let id = record_id(row.revision);
        let length = |head: RecordHead<'_>| encoded_length(&head, head.value_length);
        self.near.head(&view.pages, cache, id, length).ok().flatten()
    }

    /// Appends rows to a part for as long as they are in memory and take no more than `left` bytes together: how many,
    /// at most `rows_max`.
    pub fn put(
        &mut self,
        view: &View,
        cache: &mut PageCache,
        projection: Projection,
        rows_max: usize,
        mut left: usize,
        part: &mut Vec<u8>,
    ) -> usize {
        let mut fits = |length: usize| {
            let rest = left.checked_sub(encode::kv_length(length));
            left = rest.unwrap_or(left);
            rest.is_some()
        };
        let (rows, near, tag) = (self.rows.iter().take(rows_max), &mut self.near, self.tag);
        let put = if projection == Projection::Record {
            let found = rows.map_while(|row| find(view, cache, near, row).filter(|found| fits(found.length())));
            // All are found before the first is copied, so that the memory is asked for them together.
            let found: Vec<Resident<'_>> = found.inspect(Resident::prefetch).collect();
            found.iter().for_each(|found| found.put(tag, part));
            found.len()
        } else {
            let (records, mut buffer) = (Records::resident(view), Vec::new());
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

fn find<'v>(view: &'v View, cache: &mut PageCache, near: &mut Near, row: &Row) -> Option<Resident<'v>> {
    if let Some(event) = view.window.event(row.revision) {
        return Some(Resident::Recent(event));
    }
    let record = near.record(&view.pages, cache, record_id(row.revision)).ok()??;
    Some(Resident::Stored(record))
}
