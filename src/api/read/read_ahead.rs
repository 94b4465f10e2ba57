//! Read-ahead for scans of the page store. Without it, a scan reads one page for each iteration of a busy event loop.

use super::records::{KeyValueReadError, PageReader};
use crate::limits::pages::{SCAN_READ_AHEAD_CACHE_PART, SCAN_READ_AHEAD_PAGES};
use crate::mvcc::view::View;
use crate::pages::{KeyVersionScan, PageAddress, RecordId};
use std::cell::Cell;

/// The read-ahead state of successive scans. The window doubles while they continue where the last read-ahead ended,
/// and halves when they skip, so that scans of a few scattered records read little else.
#[derive(Default)]
pub struct ScanReadAhead {
    pages: Cell<usize>,
    /// The first missing page beyond the last read-ahead, if it is known.
    expected: Cell<Option<PageAddress>>,
    /// The scan position of the last read-ahead.
    position: Cell<Option<RecordId>>,
}

impl ScanReadAhead {
    /// Loads the page `needed` that `scan` has missed, and the pages that follow; with `values`, overflow pages too.
    pub async fn load(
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
        let mut cache = reader.cache();
        let mut window = scan.ahead(&view.pages, &mut cache, self.pages.get() + 1, values);
        let mut bytes_left = cache.usage().capacity / SCAN_READ_AHEAD_CACHE_PART;
        let fits = |page: &&PageAddress| {
            bytes_left
                .checked_sub(page.length())
                .map(|left| bytes_left = left)
                .is_some()
        };
        let count = window.iter().take(self.pages.get()).take_while(fits).count();
        self.expected.set(window.get(count).copied());
        window.truncate(count);
        window
    }
}
