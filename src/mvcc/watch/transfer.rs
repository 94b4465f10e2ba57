//! Streams one watch's events of a revision that is too large to buffer, with constant memory.
//!
//! A gRPC message begins with its length, so the records are read twice: once to measure the message, and once to
//! encode it, a part at a time as the stream takes it. A watch with `fragment` gets several messages that way. Nothing
//! is pinned between two steps, so each step checks that no compaction has removed what it read.

use super::batch::BatchLimits;
use super::change::{Change, EventBody, PrevKvLocation};
use super::message::{ResponseHead, event_length, put_event};
use super::retries::RetryCounter;
use super::set::KeySpan;
use super::watch::{Watch, WatchOptions};
use super::{History, HistoryFailure, with_corruption};
use crate::limits::{WATCH_TRANSFER_BYTES_PER_WORK, WATCH_TRANSFER_PART_BYTES};
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::mvcc::view::View;
use crate::pages::{LeafCursor, PageAddress, ReadFailure, RecordHead, RecordId, RecordScan, ScanProgress};
use bytes::{Bytes, BytesMut};
use std::ops::{ControlFlow, Range};

/// The state of streaming one watch's events of a revision that is too large to buffer.
pub(super) struct RevisionStreamer {
    span: KeySpan,
    options: WatchOptions,
    head: ResponseHead<'static>,
    /// Length from which a message is fragmented.
    fragment_bytes: usize,
    main: i64,
    /// The sub revisions that are not sent yet. The last of them is known to match the watch.
    rest: Range<u32>,
    with_previous: bool,
    /// Whether the client has been sent any part of the revision that is being streamed.
    has_begun: bool,
    phase: StreamingPhase,
    /// Detects page cache thrashing: counts steps at the same first unsent and first unmeasured sub revision.
    retries: RetryCounter<(u32, u32)>,
}

enum StreamingPhase {
    Measuring(MeasuredEvents),
    /// Sends the watch events before sub revision `end`; `unsent` bytes of their message are left.
    Sending {
        end: u32,
        unsent: usize,
    },
}

/// The number and encoded size of a message's events, up to the sub revision `end`.
#[derive(Clone, Copy, Default)]
struct MeasuredEvents {
    end: u32,
    events: usize,
    bytes: usize,
}

/// The result of one step of streaming a large revision to a watch.
pub(super) enum StreamingProgress {
    /// The length of the watch response is still being computed; call `step` again.
    Measuring,
    /// Pages have to be loaded first.
    Blocked,
    /// A watch response of `length` bytes begins; `head` is the encoding that precedes its events.
    Begin { length: usize, events: usize, head: Bytes },
    /// The next part of the message that `Begin` started.
    Part(Bytes),
}

/// Why streaming a large revision to a watch cannot continue.
pub(super) enum StreamingError {
    Compacted,
    Unreadable(HistoryFailure),
}

/// The data sources for one step of streaming a large revision, and the list that collects its missing pages.
pub(super) struct StreamingContext<'a, H> {
    pub view: &'a View,
    pub history: &'a mut H,
    pub bounds: BatchLimits,
    pub missing: &'a mut Vec<PageAddress>,
    /// The remaining work budget of the call.
    pub work: &'a mut usize,
}

/// The watch's events among a few consecutive records.
struct StreamedEvents {
    events: Vec<WatchEvent>,
    /// The events' encoded `KeyValue`s.
    bytes: Vec<u8>,
    /// The first sub revision that was not read.
    end: u32,
}

struct WatchEvent {
    sub: u32,
    tombstone: bool,
    kv: Range<usize>,
    /// The location of the previous record; `None` if the event is sent without `prev_kv`.
    previous: Option<PrevKvLocation>,
}

impl RevisionStreamer {
    /// Starts streaming the events of `watch` among the sub revisions `subs` of `main`. As in etcd, they have no
    /// `prev_kv` if the revision before is compacted.
    pub fn new(
        watch: &Watch,
        head: ResponseHead<'static>,
        fragment_bytes: usize,
        (main, subs): (i64, Range<u32>),
        compact_revision: i64,
    ) -> RevisionStreamer {
        RevisionStreamer {
            span: watch.span.clone(),
            options: watch.options,
            head,
            fragment_bytes,
            main,
            phase: StreamingPhase::measuring(subs.start),
            rest: subs,
            with_previous: watch.options.prev_kv && main > compact_revision,
            has_begun: false,
            retries: RetryCounter::default(),
        }
    }

    pub fn has_begun(&self) -> bool {
        self.has_begun
    }

    pub fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

    /// Measures or encodes a bounded number of events. The stream must be able to accept part of a message.
    pub fn step<H: History>(
        &mut self,
        source: &mut StreamingContext<'_, H>,
    ) -> Result<StreamingProgress, StreamingError> {
        let (StreamingPhase::Measuring(MeasuredEvents { end, .. }) | StreamingPhase::Sending { end, .. }) = self.phase;
        source.bounds = source.bounds.reduced_if(self.retries.attempt((self.rest.start, end)));
        let step = match self.phase {
            StreamingPhase::Measuring(measured) => self.measure(measured, source),
            StreamingPhase::Sending { end, unsent } => self.encode(end, unsent, source),
        };
        // Check for compaction after the read, because the index is pruned concurrently.
        let retained = source.history.retained_revision();
        let lacks_previous = self.with_previous && self.main <= retained;
        let lacks_events = self.main < retained.min(source.view.window.first_main());
        if lacks_events || (lacks_previous && self.has_begun) {
            return Err(StreamingError::Compacted);
        }
        if lacks_previous {
            self.with_previous = false;
            self.phase = StreamingPhase::measuring(self.rest.start);
            return Ok(StreamingProgress::Measuring);
        }
        self.has_begun |= matches!(step, Ok(StreamingProgress::Begin { .. }));
        step.map_err(StreamingError::Unreadable)
    }

    fn measure<H: History>(
        &mut self,
        mut so_far: MeasuredEvents,
        source: &mut StreamingContext<'_, H>,
    ) -> Result<StreamingProgress, HistoryFailure> {
        let Some(slice) = self.read(so_far.end..self.rest.end, source)? else {
            return Ok(StreamingProgress::Blocked);
        };
        let (whole_head, fragment_head) = (self.encode_head(false).len(), self.encode_head(true).len());
        for (at, event) in slice.events.iter().enumerate() {
            so_far.end = event.sub;
            let previous = match self.previous_length(event, &slice, source) {
                Err(HistoryFailure::Read(ReadFailure::Missing(needed))) => {
                    self.phase = StreamingPhase::Measuring(so_far);
                    self.prefetch(&slice, at, needed, source, RevisionStreamer::previous_length);
                    return Ok(StreamingProgress::Blocked);
                }
                length => length?,
            };
            let length = event_length(event.tombstone, event.kv.len(), previous);
            // etcd fragments only a response that is too long as a whole, then counts the `fragment` flag in each.
            let is_whole = !self.has_begun && event.sub + 1 == self.rest.end;
            let head = if is_whole { whole_head } else { fragment_head };
            if self.options.fragment && so_far.events > 0 && head + so_far.bytes + length >= self.fragment_bytes {
                return Ok(self.begin(so_far));
            }
            so_far.events += 1;
            so_far.bytes += length;
        }
        so_far.end = slice.end;
        if so_far.end < self.rest.end {
            self.phase = StreamingPhase::Measuring(so_far);
            return Ok(StreamingProgress::Measuring);
        }
        if slice.events.last().is_none_or(|last| last.sub + 1 != self.rest.end) {
            return Err(HistoryFailure::MissingRecord(Revision::new(
                self.main,
                self.rest.end - 1,
            )));
        }
        Ok(self.begin(so_far))
    }

    fn begin(&mut self, MeasuredEvents { end, events, bytes }: MeasuredEvents) -> StreamingProgress {
        let head = self.encode_head(end < self.rest.end);
        self.phase = StreamingPhase::Sending { end, unsent: bytes };
        StreamingProgress::Begin {
            length: head.len() + bytes,
            events,
            head: head.into(),
        }
    }

    fn encode_head(&self, fragment: bool) -> Vec<u8> {
        let mut head = Vec::new();
        ResponseHead { fragment, ..self.head }.encode(&mut head);
        head
    }

    fn encode<H: History>(
        &mut self,
        end: u32,
        unsent: usize,
        source: &mut StreamingContext<'_, H>,
    ) -> Result<StreamingProgress, HistoryFailure> {
        let Some(slice) = self.read(self.rest.start..end, source)? else {
            return Ok(StreamingProgress::Blocked);
        };
        let (mut part, mut next) = (BytesMut::new(), slice.end);
        for (at, event) in slice.events.iter().enumerate() {
            if part.len() >= WATCH_TRANSFER_PART_BYTES {
                next = event.sub;
                break;
            }
            let previous = match self.previous(event, &slice, source) {
                Err(HistoryFailure::Read(ReadFailure::Missing(needed))) if at == 0 => {
                    self.rest.start = event.sub;
                    self.prefetch(&slice, at, needed, source, RevisionStreamer::previous);
                    return Ok(StreamingProgress::Blocked);
                }
                Err(HistoryFailure::Read(ReadFailure::Missing(_))) => {
                    next = event.sub;
                    break;
                }
                previous => previous?,
            };
            let kv = &slice.bytes[event.kv.clone()];
            put_event(&mut part, event.tombstone, kv, previous.as_deref());
        }
        source.spend(part.len() / WATCH_TRANSFER_BYTES_PER_WORK);
        // Sending more or fewer bytes than the announced message length would break gRPC framing.
        let unsent = unsent.checked_sub(part.len()).filter(|left| *left == 0 || next < end);
        let unsent = unsent.ok_or(HistoryFailure::MissingRecord(Revision::new(self.main, self.rest.start)))?;
        (self.rest.start, self.phase) = match unsent {
            0 => (end, StreamingPhase::measuring(end)),
            _ => (next, StreamingPhase::Sending { end, unsent }),
        };
        Ok(StreamingProgress::Part(part.freeze()))
    }

    /// Reads the watch's events among the first few sub revisions of `subs`. `None` if pages must be loaded first.
    fn read<H: History>(
        &self,
        subs: Range<u32>,
        source: &mut StreamingContext<'_, H>,
    ) -> Result<Option<StreamedEvents>, ReadFailure> {
        let (view, records_max) = (source.view, source.bounds.transfer_records);
        let mut slice = StreamedEvents {
            events: Vec::new(),
            bytes: Vec::new(),
            end: subs.start,
        };
        let mut is_over = false;
        let mut visit = |change: Change<'_>| {
            is_over = change.revision >= Revision::new(self.main, subs.end);
            if is_over || slice.bytes.len() >= WATCH_TRANSFER_PART_BYTES {
                return ControlFlow::Break(());
            }
            self.add(&change, &mut slice);
            ControlFlow::Continue(())
        };
        if self.main >= view.window.first_main() {
            let records = view.window.scan(Revision::new(self.main, subs.start));
            let _ = (records.take(records_max)).try_for_each(|record| visit(Change::of_window(&record)));
            is_over |= slice.end == subs.start;
        } else {
            let mut scan = RecordScan::new(RecordId::new(self.main, subs.start));
            let visit = |record: crate::pages::RecordView<'_>| visit(Change::of_stored(&record));
            let scanned = scan.step(&view.pages, source.history.cache(), records_max, visit);
            match scanned.map_err(|failure| with_corruption(source.history, failure)) {
                Ok(scanned) => is_over |= scanned == ScanProgress::End,
                Err(ReadFailure::Missing(needed)) if slice.end == subs.start => {
                    let pages = source.bounds.pages_of_scan(&scan, view, source.history, needed);
                    source.missing.extend(pages);
                    return Ok(None);
                }
                Err(ReadFailure::Missing(_)) => {}
                Err(failure) => return Err(failure),
            }
        }
        source.spend(1 + (slice.end - subs.start) as usize + slice.bytes.len() / WATCH_TRANSFER_BYTES_PER_WORK);
        if is_over {
            slice.end = subs.end;
        }
        Ok(Some(slice))
    }

    fn add(&self, change: &Change<'_>, slice: &mut StreamedEvents) {
        slice.end = change.revision.sub + 1;
        if self.options.filters(change.tombstone) || !self.span.contains(change.key) {
            return;
        }
        let start = slice.bytes.len();
        match &change.body {
            EventBody::Encoded(bytes) => slice.bytes.extend_from_slice(bytes),
            EventBody::Fields(fields) => fields.encode(&mut slice.bytes),
        }
        slice.events.push(WatchEvent {
            sub: change.revision.sub,
            tombstone: change.tombstone,
            kv: start..slice.bytes.len(),
            previous: (self.with_previous && !change.is_creation()).then_some(change.previous),
        });
    }

    /// The revision of an event's `prev_kv`.
    fn locate(&self, event: &WatchEvent, slice: &StreamedEvents, history: &impl History) -> Option<Revision> {
        match event.previous? {
            PrevKvLocation::At(revision) => Some(revision),
            PrevKvLocation::InIndex => {
                let key = KeyValueView::decode(&slice.bytes[event.kv.clone()])?.key;
                history.revision_at(key, self.main - 1)
            }
        }
    }

    /// The encoded length of an event's `prev_kv`, without reading its value.
    fn previous_length<H: History>(
        &self,
        event: &WatchEvent,
        slice: &StreamedEvents,
        source: &mut StreamingContext<'_, H>,
    ) -> Result<Option<usize>, HistoryFailure> {
        let Some(revision) = self.locate(event, slice, source.history) else {
            return Ok(None);
        };
        if let Some(bytes) = source.view.window.event(revision) {
            return Ok(Some(bytes.len()));
        }
        let id = RecordId::new(revision.main, revision.sub);
        let of = |head: RecordHead<'_>| KeyValueView::of_head(&head).encoded_length_with(head.value_length);
        let length = LeafCursor::default().head(&source.view.pages, source.history.cache(), id, of);
        let length = length.map_err(|failure| with_corruption(source.history, failure))?;
        length.ok_or(HistoryFailure::MissingRecord(revision)).map(Some)
    }

    /// An event's `prev_kv`, encoded.
    fn previous<H: History>(
        &self,
        event: &WatchEvent,
        slice: &StreamedEvents,
        source: &mut StreamingContext<'_, H>,
    ) -> Result<Option<Vec<u8>>, HistoryFailure> {
        let Some(revision) = self.locate(event, slice, source.history) else {
            return Ok(None);
        };
        if let Some(bytes) = source.view.window.event(revision) {
            return Ok(Some(bytes.to_vec()));
        }
        let id = RecordId::new(revision.main, revision.sub);
        let record = source.view.pages.record(source.history.cache(), id);
        let record = record.map_err(|failure| with_corruption(source.history, failure))?;
        let record = record.ok_or(HistoryFailure::MissingRecord(revision))?;
        let fields = KeyValueView::of_event(&record.view());
        let mut bytes = Vec::with_capacity(fields.encoded_length());
        fields.encode(&mut bytes);
        Ok(Some(bytes))
    }

    /// Requests the page that event `at` needs, and reads ahead the uncached pages of the following events.
    fn prefetch<H: History, T>(
        &self,
        slice: &StreamedEvents,
        at: usize,
        needed: PageAddress,
        source: &mut StreamingContext<'_, H>,
        read: impl Fn(&Self, &WatchEvent, &StreamedEvents, &mut StreamingContext<'_, H>) -> Result<T, HistoryFailure>,
    ) {
        for event in slice.events[at + 1..].iter().take(source.bounds.missing_pages) {
            if let Err(HistoryFailure::Read(ReadFailure::Missing(ahead))) = read(self, event, slice, source)
                && ahead != needed
                && !source.missing.contains(&ahead)
            {
                if !source.bounds.may_read_ahead(&ahead, source.missing, source.history) {
                    break;
                }
                source.missing.push(ahead);
            }
        }
        // Request the needed page last, so that a small cache still has it at the next step.
        source.missing.push(needed);
    }
}

impl StreamingPhase {
    fn measuring(from: u32) -> StreamingPhase {
        StreamingPhase::Measuring(MeasuredEvents {
            end: from,
            ..MeasuredEvents::default()
        })
    }
}

impl<H> StreamingContext<'_, H> {
    fn spend(&mut self, work: usize) {
        *self.work = self.work.saturating_sub(work);
    }
}
