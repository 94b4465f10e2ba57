//! Read-ahead for scans and lists. Without it, they read one page for each iteration of a busy event loop.

use super::records::{KeyValueReadError, PageReader, Records, record_id};
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use ringd_storage::limits::pages::{SCAN_CACHE_BYTES, SCAN_READ_AHEAD_CACHE_PART, SCAN_READ_AHEAD_PAGES};
use ringd_storage::pages::{KeyVersionScan, PageAddress, RecordId};
use std::cell::Cell;

/// The read-ahead state of successive scans. The window doubles while they continue where the last read-ahead ended,
/// and halves when they skip, so that scans of a few scattered records read little else.
#[derive(Default)]
pub(crate) struct ScanReadAhead {
    pages: Cell<usize>,
    /// The first missing page beyond the last read-ahead, if it is known.
    expected: Cell<Option<PageAddress>>,
    /// The scan position of the last read-ahead.
    position: Cell<Option<RecordId>>,
}

impl ScanReadAhead {
    /// Loads the page `needed` that `scan` has missed, and the pages that follow; with `values`, overflow pages too.
    pub(crate) async fn load(
        &self,
        reader: &PageReader,
        view: &View,
        scan: &KeyVersionScan,
        needed: &PageAddress,
        values: bool,
    ) -> Result<(), KeyValueReadError> {
        // Without progress since the last read-ahead, another one could evict the pages that the scan is waiting for.
        if self.position.replace(Some(scan.position())) != Some(scan.position()) {
            let window = self.window(reader, view, scan, needed, values);
            if window.len() > 1 {
                reader.prefetch(view, window).await;
                return Ok(());
            }
        }
        reader.load(view, needed).await
    }

    fn window(
        &self,
        reader: &PageReader,
        view: &View,
        scan: &KeyVersionScan,
        needed: &PageAddress,
        values: bool,
    ) -> Vec<PageAddress> {
        let pages = match self.expected.get() {
            Some(expected) if expected == *needed => 2 * self.pages.get(),
            Some(_) if !values => self.pages.get() / 2,
            _ => self.pages.get() + 1,
        };
        self.pages.set(pages.clamp(1, SCAN_READ_AHEAD_PAGES));
        let mut window = scan.ahead(&view.pages, &mut reader.cache(), self.pages.get() + 1, values);
        let count = fitting(reader, &window).min(self.pages.get());
        self.expected.set(window.get(count).copied());
        window.truncate(count);
        window
    }
}

/// The bytes that may be read ahead. More pages could evict each other from the cache before they are used.
fn bytes_max(reader: &PageReader) -> usize {
    reader.cache().usage().capacity.min(SCAN_CACHE_BYTES) / SCAN_READ_AHEAD_CACHE_PART
}

/// How many of these pages may be read ahead.
fn fitting(reader: &PageReader, pages: &[PageAddress]) -> usize {
    let mut bytes = 0;
    let bytes_max = bytes_max(reader);
    let fits = |page: &&PageAddress| {
        bytes += page.length();
        bytes <= bytes_max
    };
    pages.iter().take_while(fits).count()
}

/// The first page that a read of this record would have to load; overflow pages count only `with_value`.
pub(super) fn missing_page(
    reader: &PageReader,
    view: &View,
    revision: Revision,
    with_value: bool,
) -> Option<PageAddress> {
    if Records::with_gathered(view, reader).bytes(revision).is_some() {
        return None;
    }
    (view.pages).missing_page(&mut reader.cache(), record_id(revision), with_value)
}

/// If the first of these records needs the disk, loads one missing page for each of as many as fit. Returns the bytes
/// of the pages requested.
pub(super) async fn load_records(
    reader: &PageReader,
    view: &View,
    revisions: impl Iterator<Item = Revision>,
    with_values: bool,
) -> usize {
    let mut missing = revisions.map(|revision| missing_page(reader, view, revision, with_values));
    let Some(first) = missing.next().flatten() else {
        return 0;
    };
    load_missing(reader, view, std::iter::once(first).chain(missing.flatten())).await
}

/// Loads as many of these pages as fit, each once. Returns the bytes of the pages requested.
pub(super) async fn load_missing(
    reader: &PageReader,
    view: &View,
    missing: impl Iterator<Item = PageAddress>,
) -> usize {
    let bytes_max = bytes_max(reader);
    let mut bytes = 0;
    let mut pages = Vec::new();
    for page in missing {
        if pages.iter().rev().any(|earlier| *earlier == page) {
            continue;
        }
        if bytes + page.length() > bytes_max {
            break;
        }
        bytes += page.length();
        pages.push(page);
    }
    reader.prefetch(view, pages).await;
    bytes
}
