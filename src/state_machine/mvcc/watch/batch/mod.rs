//! A batch turns the records of some complete main revisions into messages for the watches of one group.
//!
//! It has three stages, each of which can pause and resume in a later call:
//!
//! 1. gathering: scan records from a position, and encode those that match a watch;
//! 2. completing: fetch the previous records for `prev_kv`;
//! 3. sending: send the messages one by one.
//!
//! The batch holds copies, so no view is pinned between calls. Each record is encoded once, and a second time with its
//! previous record if any watch wants that. If all watches do, the first encoding is deferred, and is made only if the
//! call ends before the previous record is found.
//!
//! A revision whose events do not fit is oversized. It gets a batch of its own, which holds no events and only records
//! each watch's range of sub revisions; `transfer` streams the events from the history.

mod previous;
mod responses;

use self::responses::PlannedWatchResponse;
use super::EventHistorySources;
use super::change::{EventKeyValue, KeyChangeEvent, PrevKvLocation};
use super::message::put_event_head;
use super::retries::HistoryReadRetryCounter;
use super::set::WatchSet;
use super::watch::Watch;
use crate::limits::{
    WATCH_ADVANCE_WORK, WATCH_BATCH_BYTES, WATCH_BATCH_EVENTS, WATCH_BATCH_PREVIOUS_PART, WATCH_BATCH_RECORDS,
    WATCH_BATCH_REVISIONS, WATCH_DEFERRED_BYTES_MIN, WATCH_LARGE_BATCH_RECORDS, WATCH_MISSING_BYTES,
    WATCH_MISSING_PAGES, WATCH_MOVES, WATCH_OVERSIZED_BYTES, WATCH_OVERSIZED_EVENTS, WATCH_OVERSIZED_EVENTS_PER_WATCH,
    WATCH_RESUMED_MIN, WATCH_SLICE_BYTES,
};
use crate::mvcc::revision::Revision;
use crate::mvcc::view::View;
use bytes::{Bytes, BytesMut};
use ringd_storage::limits::pages::UNCOMPRESSED_VALUE_MAX_BYTES;
use ringd_storage::pages::{KeyVersionHeader, KeyVersionScan, PageAddress, ReadFailure, RecordId, TreeScanProgress};
use slab::Slab;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

/// A batch with events for unsynced watches scans up to this many times [`WATCH_BATCH_RECORDS`]. Some clients resume
/// from the last header, so that should have the store's revision even if their last event is old.
const WATCH_LOOKAHEAD_BATCHES: usize = 64;
/// Records read in one step of streaming a revision that is too large for one batch of watch events.
const WATCH_TRANSFER_RECORDS: usize = 256;
/// A round of delivery to the synced watches ends after a batch of large events once it has sent this many bytes.
/// Responses and new writes then go first, and the remaining events are sent while those writes wait for the disk.
const WATCH_ROUND_BYTES: usize = 512 << 10;
/// The part (1/N) of the page cache that the read-ahead of a batch of watch events may take.
const WATCH_MISSING_CACHE_PART: usize = 4;
/// Bytes of a stored value that count as one unit of watch delivery work, since it may have to be decompressed.
const WATCH_STORED_BYTES_PER_WORK: usize = 1024;

/// Limits on the size of a batch of watch events and on the work per call. Tests use small values.
#[derive(Clone, Copy)]
pub(super) struct EventBatchLimits {
    pub records: usize,
    pub events: usize,
    pub bytes: usize,
    pub revisions: usize,
    pub deferred_bytes_min: usize,
    pub oversized_bytes: usize,
    pub oversized_events: usize,
    pub oversized_events_per_watch: usize,
    pub transfer_records: usize,
    pub missing_pages: usize,
    pub work: usize,
    pub round_bytes: usize,
    pub slice_bytes: usize,
    pub moves: usize,
    pub resumed: usize,
}

impl EventBatchLimits {
    pub(super) const LIMITS: EventBatchLimits = EventBatchLimits {
        records: WATCH_BATCH_RECORDS,
        events: WATCH_BATCH_EVENTS,
        bytes: WATCH_BATCH_BYTES,
        revisions: WATCH_BATCH_REVISIONS,
        deferred_bytes_min: WATCH_DEFERRED_BYTES_MIN,
        oversized_bytes: WATCH_OVERSIZED_BYTES,
        oversized_events: WATCH_OVERSIZED_EVENTS,
        oversized_events_per_watch: WATCH_OVERSIZED_EVENTS_PER_WATCH,
        transfer_records: WATCH_TRANSFER_RECORDS,
        missing_pages: WATCH_MISSING_PAGES,
        work: WATCH_ADVANCE_WORK,
        round_bytes: WATCH_ROUND_BYTES,
        slice_bytes: WATCH_SLICE_BYTES,
        moves: WATCH_MOVES,
        resumed: WATCH_RESUMED_MIN,
    };

    /// The limits for a reader that may be thrashing the page cache: then one record at a time, without read-ahead.
    pub(super) fn reduced_if(self, is_thrashing: bool) -> EventBatchLimits {
        match is_thrashing {
            true => EventBatchLimits {
                missing_pages: 0,
                transfer_records: 1,
                ..self
            },
            false => self,
        }
    }

    /// Whether `page` may be read ahead together with `missing`. Read-ahead stays within a fraction of the cache: more
    /// could evict the pages that lead to the needed record, and then the same reads would repeat forever.
    pub(super) fn may_read_ahead(
        &self,
        page: &PageAddress,
        missing: &[PageAddress],
        history: &mut impl EventHistorySources,
    ) -> bool {
        let bytes_max = history.cache().usage().capacity / WATCH_MISSING_CACHE_PART;
        let bytes: usize = missing.iter().chain([page]).map(PageAddress::length).sum();
        missing.len() < self.missing_pages && bytes <= bytes_max.min(WATCH_MISSING_BYTES)
    }

    /// The pages to load for a history scan that lacks the page `needed`: some read-ahead pages, and `needed` last, so
    /// that a small cache still has it when the scan resumes.
    pub(super) fn pages_of_scan(
        &self,
        scan: &KeyVersionScan,
        view: &View,
        history: &mut impl EventHistorySources,
        needed: PageAddress,
    ) -> Vec<PageAddress> {
        let mut missing = Vec::new();
        for ahead in scan.ahead(&view.pages, history.cache(), self.missing_pages, true) {
            if ahead == needed {
                continue;
            }
            if !self.may_read_ahead(&ahead, &missing, history) {
                break;
            }
            missing.push(ahead);
        }
        missing.push(needed);
        missing
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EventBatchStage {
    Gathering,
    Completing,
    Sending,
}

/// The result of running one stage (gathering, completing or sending) of a batch of watch events.
pub(super) enum EventBatchProgress {
    /// This stage of the event batch is finished; the next can begin.
    Done,
    /// The work budget of this call is spent.
    Paused,
    /// The event batch cannot continue until pages are loaded, or a newer view is published.
    Blocked,
}

/// A record in a batch of watch events, which matches at least one watch.
struct BatchedEvent {
    main: i64,
    sub: u32,
    tombstone: bool,
    /// The length of the event's `KeyValue` while it has not been copied from the in-memory event window; otherwise 0.
    deferred_bytes: usize,
    /// The byte ranges of the encoded event without `prev_kv`, and of the `KeyValue` in it. Empty if not encoded.
    plain: Range<usize>,
    kv: Range<usize>,
    /// The event's encoding with `prev_kv`; empty when there is none.
    with_previous: Range<usize>,
}

impl BatchedEvent {
    /// Appends the encoding without `prev_kv` to `out`.
    fn encode_plain(&mut self, body: &EventKeyValue<'_>, out: &mut BytesMut) {
        let start = out.len();
        let length = body.encoded_length();
        put_event_head(out, self.tombstone, length, None);
        match body {
            EventKeyValue::Encoded(bytes) => out.extend_from_slice(bytes),
            EventKeyValue::Fields(fields) => fields.encode(out),
        }
        (self.deferred_bytes, self.plain, self.kv) = (0, start..out.len(), out.len() - length..out.len());
    }

    /// The encoded `KeyValue` of a deferred event, in the view from which it was gathered.
    fn deferred_kv<'v>(&self, view: &'v View) -> &'v [u8] {
        let event = view.window.event(Revision::new(self.main, self.sub));
        event.expect("an event is deferred only within one call")
    }

    /// The byte range of the encoded event to send to the matched watch: with or without `prev_kv`.
    fn part(&self, found: &EventWatchMatch) -> Range<usize> {
        if found.with_previous && !self.with_previous.is_empty() {
            self.with_previous.clone()
        } else {
            self.plain.clone()
        }
    }
}

/// A pairing of an event with a watch that wants it.
#[derive(Clone, Copy)]
struct EventWatchMatch {
    watch: u32,
    event: u32,
    with_previous: bool,
}

/// The events of consecutive main revisions for one group of watches.
pub(super) struct WatchEventBatch {
    bounds: EventBatchLimits,
    stage: EventBatchStage,
    /// The first main revision to scan.
    first: i64,
    /// The last main revision to scan.
    until: i64,
    /// The next record to scan.
    next: Revision,
    /// Watches with this creation number or higher are newer than the event batch, and get none of its events.
    serial_limit: u64,
    records: usize,
    /// The main revisions that have an event.
    revisions: usize,
    is_unsynced: bool,
    events: Vec<BatchedEvent>,
    matches: Vec<EventWatchMatch>,
    pending: Vec<(u32, PrevKvLocation)>,
    bytes: BytesMut,
    /// Estimate of the bytes that the `prev_kv`s still to be fetched will add to the encoded events.
    expected_bytes: usize,
    /// The size of the `KeyValue`s that are still to be copied from the in-memory event window.
    deferred_bytes: usize,
    /// The size of the events that were dropped from the batch but are still in the `bytes` buffer.
    dead_bytes: usize,
    /// If revision `until` is too large to buffer: the range of its sub revisions that each watch needs.
    oversized: Option<BTreeMap<u32, Range<u32>>>,
    sends: Vec<PlannedWatchResponse>,
    parts: Vec<Range<usize>>,
    sent: usize,
    /// The encoded events (`bytes`), frozen so that messages can share them while they are sent.
    shared: Bytes,
    /// Detects page cache thrashing: counts page store reads without progress in scanning or in fetching `prev_kv`s.
    retries: HistoryReadRetryCounter<(Revision, usize)>,
    /// Fault injection: drops the event with this number.
    #[cfg(test)]
    pub lose: Option<usize>,
}

/// Clears a list, keeping its allocation unless a huge revision inflated it.
fn clear<T>(list: &mut Vec<T>) {
    list.clear();
    if list.capacity() * size_of::<T>() > WATCH_BATCH_BYTES {
        list.shrink_to(0);
    }
}

/// Records that a watch needs the event at `sub`. Calls are in ascending order.
fn extend_range(needed: &mut BTreeMap<u32, Range<u32>>, watch: u32, sub: u32) {
    needed.entry(watch).or_insert(sub..sub).end = sub + 1;
}

/// The inputs for gathering a batch of watch events: the history to scan and the watches to match.
pub(super) struct EventCollectionInputs<'a, H> {
    pub set: &'a WatchSet,
    pub watches: &'a Slab<Watch>,
    pub view: &'a View,
    pub history: &'a mut H,
    pub missing: &'a mut Vec<PageAddress>,
    /// The remaining work budget, in records and events.
    pub work: &'a mut usize,
    /// Counts the steps taken to find matching watches in `set`.
    pub steps: &'a mut u64,
}

impl WatchEventBatch {
    /// An empty batch that starts at main revision `first`.
    pub(super) fn new(first: i64, bounds: EventBatchLimits) -> WatchEventBatch {
        WatchEventBatch {
            bounds,
            stage: EventBatchStage::Gathering,
            first,
            until: first - 1,
            next: Revision::new(first, 0),
            serial_limit: 0,
            records: 0,
            revisions: 0,
            is_unsynced: false,
            events: Vec::new(),
            matches: Vec::new(),
            pending: Vec::new(),
            bytes: BytesMut::new(),
            expected_bytes: 0,
            deferred_bytes: 0,
            dead_bytes: 0,
            oversized: None,
            sends: Vec::new(),
            parts: Vec::new(),
            sent: 0,
            shared: Bytes::new(),
            retries: HistoryReadRetryCounter::default(),
            #[cfg(test)]
            lose: None,
        }
    }

    pub(super) fn stage(&self) -> EventBatchStage {
        self.stage
    }

    pub(super) fn first(&self) -> i64 {
        self.first
    }

    /// The first main revision after the batch, once it is gathered.
    pub(super) fn end(&self) -> i64 {
        self.next.main
    }

    /// Whether the batch has not scanned any record yet.
    pub(super) fn is_fresh(&self) -> bool {
        self.stage == EventBatchStage::Gathering && self.next == Revision::new(self.first, 0)
    }

    /// The memory that the batch holds, in bytes.
    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.bytes.capacity()
            + self.shared.len()
            + self.events.capacity() * size_of::<BatchedEvent>()
            + self.matches.capacity() * size_of::<EventWatchMatch>()
            + self.sends.capacity() * size_of::<PlannedWatchResponse>()
            + self.parts.capacity() * size_of::<Range<usize>>()
    }

    /// Whether the watch existed when the batch began.
    pub(super) fn includes(&self, serial: u64) -> bool {
        serial < self.serial_limit
    }

    pub(super) fn records(&self) -> usize {
        self.records
    }

    /// Resets the batch to scan main revisions `first..=until` for the watches created before `serial_limit`.
    pub(super) fn restart(&mut self, first: i64, until: i64, serial_limit: u64) {
        self.stage = EventBatchStage::Gathering;
        self.first = first;
        self.until = until;
        self.next = Revision::new(first, 0);
        self.serial_limit = serial_limit;
        (self.records, self.revisions, self.sent) = (0, 0, 0);
        (
            self.expected_bytes,
            self.deferred_bytes,
            self.dead_bytes,
            self.oversized,
        ) = (0, 0, 0, None);
        clear(&mut self.events);
        clear(&mut self.matches);
        clear(&mut self.pending);
        clear(&mut self.sends);
        clear(&mut self.parts);
        // Reuse the buffer, unless a message shares it or a huge revision inflated it.
        match std::mem::take(&mut self.shared).try_into_mut() {
            Ok(bytes) if bytes.capacity() > self.bytes.capacity() && bytes.capacity() <= 2 * self.bounds.bytes => {
                self.bytes = bytes;
            }
            Ok(_) => {}
            // Size the new buffer like the previous one, so that it is not copied while it grows.
            Err(shared) if !shared.is_empty() => {
                self.bytes = BytesMut::with_capacity(shared.len().min(self.bounds.bytes) / 4 * 5);
            }
            Err(_) => {}
        }
        self.bytes.clear();
    }

    /// Scans records until the batch is full, ending at a main revision boundary. After `Done`, `complete` must be
    /// called with the same view.
    pub(super) fn gather<H: EventHistorySources>(
        &mut self,
        search: &mut EventCollectionInputs<'_, H>,
    ) -> Result<EventBatchProgress, ReadFailure> {
        let progress = self.scan(search);
        if !matches!(progress, Ok(EventBatchProgress::Done)) {
            self.copy_deferred(search.view);
        }
        progress
    }

    fn scan<H: EventHistorySources>(
        &mut self,
        search: &mut EventCollectionInputs<'_, H>,
    ) -> Result<EventBatchProgress, ReadFailure> {
        while self.stage == EventBatchStage::Gathering {
            if self.next.main > self.until {
                self.close(self.until + 1);
            } else if *search.work == 0 {
                return Ok(EventBatchProgress::Paused);
            } else if self.next.main >= search.view.window.first_main() {
                self.gather_window(search);
            } else if let Some(missing) = self.gather_pages(search)? {
                search.missing.extend(missing);
                return Ok(EventBatchProgress::Blocked);
            }
        }
        Ok(EventBatchProgress::Done)
    }

    fn gather_window<H: EventHistorySources>(&mut self, search: &mut EventCollectionInputs<'_, H>) {
        let mut records = search.view.window.scan(self.next);
        while let Some(record) = records.next() {
            records.prefetch_ahead();
            let change = KeyChangeEvent::of_window(&record);
            if self
                .scan_record(&change, search.set, search.watches, search.work, search.steps)
                .is_break()
            {
                return;
            }
        }
        self.next = Revision::new(self.until + 1, 0);
    }

    /// Gathers records from the page store. Returns the pages to load when some are missing.
    fn gather_pages<H: EventHistorySources>(
        &mut self,
        search: &mut EventCollectionInputs<'_, H>,
    ) -> Result<Option<Vec<PageAddress>>, ReadFailure> {
        let root = &search.view.pages;
        let window = search.view.window.first_main();
        let mut scan = KeyVersionScan::new(RecordId::new(self.next.main, self.next.sub));
        let mut reached_window = false;
        let budget = *search.work;
        // Most values belong to other resources than the watched ones, and need not be read or decompressed. A key that
        // is too long for the leaf is empty here.
        let needs_value = |head: &KeyVersionHeader<'_>| {
            head.value_length <= UNCOMPRESSED_VALUE_MAX_BYTES || head.key.is_empty() || search.set.covers(head.key)
        };
        let result = scan.step_with(root, search.history.cache(), budget, needs_value, |head, value| {
            let record = head.with_value(value.unwrap_or_default());
            if record.id.main >= window {
                reached_window = true;
                return ControlFlow::Break(());
            }
            let change = KeyChangeEvent::of_stored(&record);
            let flow = self.scan_record(&change, search.set, search.watches, search.work, search.steps);
            *search.work = (search.work).saturating_sub(record.value.len() / WATCH_STORED_BYTES_PER_WORK);
            flow
        });
        match result {
            Ok(TreeScanProgress::End) => reached_window = true,
            Ok(TreeScanProgress::More) => {}
            Err(ReadFailure::Missing(address)) => {
                if let Some(corrupt) = search.history.corruption(&address) {
                    return Err(ReadFailure::Corrupt(corrupt));
                }
                let bounds = self.bounds.reduced_if(self.retries.attempt((self.next, 0)));
                return Ok(Some(bounds.pages_of_scan(&scan, search.view, search.history, address)));
            }
            Err(failure) => return Err(failure),
        }
        if reached_window && self.stage == EventBatchStage::Gathering {
            self.next = self.next.max(Revision::new(window, 0));
        }
        Ok(None)
    }

    /// Adds the next scanned record to the batch if it is watched. Breaks if the batch ends or the work budget is
    /// spent.
    fn scan_record(
        &mut self,
        change: &KeyChangeEvent<'_>,
        set: &WatchSet,
        watches: &Slab<Watch>,
        work: &mut usize,
        steps: &mut u64,
    ) -> ControlFlow<()> {
        let main = change.revision.main;
        let is_new_main = self.next.sub == 0 || main > self.next.main;
        if main > self.until || (is_new_main && self.is_full()) {
            self.close(main.min(self.until + 1));
            return ControlFlow::Break(());
        }
        if *work == 0 {
            return ControlFlow::Break(());
        }
        self.records += 1;
        let matched = self.matches.len();
        *steps += self.find(change, set, watches) as u64;
        *work = work.saturating_sub(1 + self.matches.len() - matched);
        if self.matches.len() > matched {
            self.revisions += usize::from(self.events.last().is_none_or(|event| event.main < main));
            if self.is_overfull(matched, set) {
                if self.events[0].main < main {
                    self.cut(main);
                    return ControlFlow::Break(());
                }
                self.make_oversized(matched);
            }
            match &mut self.oversized {
                None => self.add_event(change, matched),
                Some(needed) => {
                    let sub = change.revision.sub;
                    self.matches
                        .drain(..)
                        .for_each(|found| extend_range(needed, found.watch, sub));
                }
            }
        }
        self.next = Revision::new(main, change.revision.sub + 1);
        ControlFlow::Continue(())
    }

    /// The size of the encoded events, including those whose copying is deferred.
    fn buffered_bytes(&self) -> usize {
        self.bytes.len() + self.deferred_bytes
    }

    fn is_full(&self) -> bool {
        let total = self.buffered_bytes() + self.expected_bytes;
        let part = WATCH_BATCH_PREVIOUS_PART * if self.has_few_records() { 2 } else { 1 };
        let looks_ahead = self.is_unsynced && !self.events.is_empty();
        self.records >= self.bounds.records * if looks_ahead { WATCH_LOOKAHEAD_BATCHES } else { 1 }
            || self.revisions >= self.bounds.revisions
            || self.matches.len() >= self.bounds.events
            || self.buffered_bytes() >= self.bounds.bytes
            || total >= self.bounds.oversized_bytes
            || self.expected_bytes > 0 && total >= self.bounds.bytes / part
    }

    /// Makes this batch and later ones serve unsynced watches, and end at this size.
    pub(super) fn set_unsynced(&mut self, bytes: usize) {
        self.is_unsynced = true;
        self.bounds.bytes = bytes;
    }

    /// Whether the batch has few records. If it is full nevertheless, they are large.
    pub(super) fn has_few_records(&self) -> bool {
        self.records <= WATCH_LARGE_BATCH_RECORDS
    }

    /// Whether the batch accepts no more events, not even to finish a revision.
    fn is_overfull(&self, matches: usize, set: &WatchSet) -> bool {
        let beyond = matches.saturating_sub(set.members().len() * self.bounds.oversized_events_per_watch);
        beyond > self.bounds.oversized_events || self.buffered_bytes() > self.bounds.oversized_bytes
    }

    /// Ends the batch before main revision `next`, and drops any later events.
    fn cut(&mut self, next: i64) {
        let kept = self.events.partition_point(|event| event.main < next);
        for event in self.events.drain(kept..) {
            self.dead_bytes += event.plain.len() + event.with_previous.len();
            self.deferred_bytes -= event.deferred_bytes;
        }
        self.matches.retain(|found| (found.event as usize) < kept);
        self.pending.retain(|(event, _)| (*event as usize) < kept);
        self.close(next);
    }

    /// Marks the batch's single revision as too large to buffer: drops its events, and keeps only the sub revisions of
    /// the first `matches` event-watch matches.
    fn make_oversized(&mut self, matches: usize) {
        let mut needed = BTreeMap::new();
        for found in self.matches.drain(..matches) {
            extend_range(&mut needed, found.watch, self.events[found.event as usize].sub);
        }
        self.until = self.events[0].main;
        self.oversized = Some(needed);
        (self.bytes, self.dead_bytes, self.deferred_bytes) = (BytesMut::new(), 0, 0);
        clear(&mut self.events);
        clear(&mut self.pending);
    }

    /// Stops adding events to the batch; it ends before main revision `next`.
    fn close(&mut self, next: i64) {
        self.next = Revision::new(next, 0);
        self.stage = EventBatchStage::Completing;
    }

    /// Records a match for every watch that wants the change. Returns the number of search steps, as a cost.
    fn find(&mut self, change: &KeyChangeEvent<'_>, set: &WatchSet, watches: &Slab<Watch>) -> usize {
        let event = self.events.len() as u32;
        let matches = &mut self.matches;
        set.find(change.key, |number| {
            let watch = &watches[number as usize];
            if watch.wants(change.revision.main, change.tombstone) {
                matches.push(EventWatchMatch {
                    watch: number,
                    event,
                    with_previous: watch.options.prev_kv,
                });
            }
        })
    }

    /// Encodes the change as an event for its watches: the event-watch matches from index `matched` on.
    fn add_event(&mut self, change: &KeyChangeEvent<'_>, matched: usize) {
        #[cfg(test)]
        if let Some(left) = &mut self.lose {
            if *left == 0 {
                self.matches.truncate(matched);
                self.lose = None;
                return;
            }
            *left -= 1;
        }
        let mut event = BatchedEvent {
            main: change.revision.main,
            sub: change.revision.sub,
            tombstone: change.tombstone,
            deferred_bytes: 0,
            plain: 0..0,
            kv: 0..0,
            with_previous: 0..0,
        };
        let length = change.body.encoded_length();
        let matches = &self.matches[matched..];
        if matches.iter().any(|found| found.with_previous) && !change.is_creation() {
            self.pending.push((self.events.len() as u32, change.previous));
            self.expected_bytes += 2 * length;
            // Only records of the event window know their previous revision.
            if matches!(change.previous, PrevKvLocation::At(_))
                && matches!(change.body, EventKeyValue::Encoded(_))
                && length >= self.bounds.deferred_bytes_min
                && matches.iter().all(|found| found.with_previous)
            {
                event.deferred_bytes = length;
            }
        }
        match event.deferred_bytes {
            0 => event.encode_plain(&change.body, &mut self.bytes),
            length => self.deferred_bytes += length,
        }
        self.events.push(event);
    }

    /// Encodes the events that are still deferred without `prev_kv`, since the next call may have another view.
    fn copy_deferred(&mut self, view: &View) {
        if std::mem::take(&mut self.deferred_bytes) == 0 {
            return;
        }
        for event in self.events.iter_mut().filter(|event| event.deferred_bytes > 0) {
            event.encode_plain(&EventKeyValue::Encoded(event.deferred_kv(view)), &mut self.bytes);
        }
    }
}
