//! Streams one watch's events of a revision that is too large to buffer, with constant memory.
//!
//! A gRPC message begins with its length, so the records are read twice: once to measure the message, and once to
//! encode it, a part at a time as the stream takes it. A watch with `fragment` gets several messages that way. Nothing
//! is pinned between two steps, so each step checks that no compaction has removed what it read.
//!
//! A message that has begun must reach its announced length, or the stream's other watches end with it. If a compaction
//! removes the previous records meanwhile, the remaining events go without `prev_kv`, as in etcd, and padding follows.
//! If it removes the events too, the message is padded so that clients discard it, and the watch is canceled.

use super::batch::EventBatchLimits;
use super::change::{EventKeyValue, KeyChangeEvent, PrevKvLocation};
use super::message::{WatchResponsePrefix, event_length, put_discarded_watch_id, put_event, put_padding};
use super::retries::HistoryReadRetryCounter;
use super::set::WatchedKeyRange;
use super::watch::{Watch, WatchOptions};
use super::{EventHistoryReadError, EventHistorySources, with_corruption};
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::mvcc::view::View;
use bytes::{Bytes, BytesMut};
use ringd_storage::pages::{
    KeyVersionHeader, KeyVersionScan, LeafCursor, PageAddress, ReadFailure, RecordId, TreeScanProgress,
};
use std::ops::{ControlFlow, Range};

/// Size of the parts in which a watch response is sent if its revision is too large for one batch of events.
const WATCH_TRANSFER_PART_BYTES: usize = 64 << 10;
/// When a large revision is streamed to a watch, this many bytes count as one unit of `WATCH_ADVANCE_WORK`.
const WATCH_TRANSFER_BYTES_PER_WORK: usize = 512;

/// The state of streaming one watch's events of a revision that is too large to buffer.
pub(super) struct LargeRevisionStreamer {
    span: WatchedKeyRange,
    options: WatchOptions,
    head: WatchResponsePrefix<'static>,
    /// Length from which a message is fragmented.
    fragment_bytes: usize,
    main: i64,
    /// The sub revisions that are not sent yet. The last of them is known to match the watch.
    rest: Range<u32>,
    with_previous: bool,
    /// Whether the client has been sent any part of the revision that is being streamed.
    has_begun: bool,
    phase: EventStreamingPhase,
    /// Detects page cache thrashing: counts the steps that neither sent nor measured another event.
    retries: HistoryReadRetryCounter<(u32, u32)>,
}

#[derive(Clone, Copy)]
enum EventStreamingPhase {
    Measuring(EventCountAndSize),
    /// Sends the watch events before sub revision `end`; `unsent` bytes of their message are left.
    Sending {
        end: u32,
        unsent: usize,
        /// Whether the message was measured with `prev_kv`s that have been compacted since.
        needs_padding: bool,
    },
    /// Sends the `unsent` bytes that a compaction has left to fill in a message.
    Padding {
        unsent: usize,
        /// Whether the message lacks events, so that the watch ends after it.
        is_discarded: bool,
    },
}

/// The number and encoded size of a message's events, up to the sub revision `end`.
#[derive(Clone, Copy, Default)]
struct EventCountAndSize {
    end: u32,
    events: usize,
    bytes: usize,
}

/// The result of one step of streaming a large revision to a watch.
pub(super) enum EventStreamingProgress {
    /// There is nothing to send yet; call `step` again.
    Measuring,
    /// Pages have to be loaded first.
    Blocked,
    /// A watch response of `length` bytes begins; `head` is the encoding that precedes its events.
    Begin { length: usize, events: usize, head: Bytes },
    /// The next part of the watch response whose start `Begin` reported.
    Part(Bytes),
}

/// Why streaming a large revision to a watch cannot continue.
pub(super) enum EventStreamingError {
    /// The events do not fit in one gRPC message.
    TooLarge,
    /// The events were compacted. No message is left incomplete.
    Compacted,
    Unreadable(EventHistoryReadError),
}

/// The data sources for one step of streaming a large revision, and the list that collects its missing pages.
pub(super) struct EventStreamingSources<'a, H> {
    pub view: &'a View,
    pub history: &'a mut H,
    pub bounds: EventBatchLimits,
    pub missing: &'a mut Vec<PageAddress>,
    /// The remaining work budget of the call.
    pub work: &'a mut usize,
}

/// The watch's events among a few consecutive records.
struct StreamedEventChunk {
    events: Vec<WatchEvent>,
    /// The events' encoded `KeyValue`s.
    bytes: Vec<u8>,
    /// The sub revision at which the next read of events continues.
    end: u32,
}

struct WatchEvent {
    sub: u32,
    tombstone: bool,
    kv: Range<usize>,
    /// The location of the previous record; `None` if the event is sent without `prev_kv`.
    previous: Option<PrevKvLocation>,
}

impl LargeRevisionStreamer {
    /// Starts streaming the events of `watch` among the sub revisions `subs` of `main`. As in etcd, they have no
    /// `prev_kv` if the revision before is compacted.
    pub(super) fn new(
        watch: &Watch,
        head: WatchResponsePrefix<'static>,
        fragment_bytes: usize,
        (main, subs): (i64, Range<u32>),
        compact_revision: i64,
    ) -> LargeRevisionStreamer {
        LargeRevisionStreamer {
            span: watch.span.clone(),
            options: watch.options,
            head,
            fragment_bytes,
            main,
            phase: EventStreamingPhase::measuring(subs.start),
            rest: subs,
            with_previous: watch.options.prev_kv && main > compact_revision,
            has_begun: false,
            retries: HistoryReadRetryCounter::default(),
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.has_begun
    }

    pub(super) fn is_done(&self) -> bool {
        self.rest.is_empty() && !matches!(self.phase, EventStreamingPhase::Padding { .. })
    }

    /// Encodes a bounded number of a large revision's events, or first sums their lengths for the message prefix. The
    /// stream must be able to accept part of a message.
    pub(super) fn step<H: EventHistorySources>(
        &mut self,
        source: &mut EventStreamingSources<'_, H>,
    ) -> Result<EventStreamingProgress, EventStreamingError> {
        let start = self.rest.start;
        let phase = self.phase;
        let step = match phase {
            EventStreamingPhase::Measuring(measured) => {
                source.bounds = source.bounds.reduced_if(self.retries.attempt((start, measured.end)));
                self.measure(measured, source)
            }
            EventStreamingPhase::Sending {
                end,
                unsent,
                needs_padding,
            } => {
                source.bounds = source.bounds.reduced_if(self.retries.attempt((start, end)));
                self.encode(end, unsent, needs_padding, source)
            }
            EventStreamingPhase::Padding {
                unsent: 0,
                is_discarded: true,
            } => return Err(EventStreamingError::Compacted),
            EventStreamingPhase::Padding { unsent, is_discarded } => {
                source.spend(WATCH_TRANSFER_PART_BYTES / WATCH_TRANSFER_BYTES_PER_WORK);
                return Ok(self.pad(Vec::new(), unsent, is_discarded));
            }
        };
        // Check for compaction after the read, because the index is pruned concurrently.
        let retained = source.history.retained_revision();
        let lacks_previous = self.with_previous && self.main <= retained;
        let lacks_events = self.main < retained.min(source.view.window.first_main());
        if !lacks_events && !lacks_previous {
            self.has_begun |= matches!(step, Ok(EventStreamingProgress::Begin { .. }));
            return step.map_err(EventStreamingError::Unreadable);
        }
        // Undo the step.
        self.rest.start = start;
        self.with_previous = false;
        self.phase = match phase {
            EventStreamingPhase::Sending { unsent, .. } if lacks_events => {
                let mut part = Vec::new();
                put_discarded_watch_id(&mut part);
                return Ok(self.pad(part, unsent, true));
            }
            EventStreamingPhase::Sending { end, unsent, .. } => EventStreamingPhase::Sending {
                end,
                unsent,
                needs_padding: true,
            },
            _ if lacks_events => return Err(EventStreamingError::Compacted),
            _ => EventStreamingPhase::measuring(start),
        };
        Ok(EventStreamingProgress::Measuring)
    }

    /// Fills `part` with padding. The message has `unsent` bytes left, including those that `part` has already.
    fn pad(&mut self, mut part: Vec<u8>, unsent: usize, is_discarded: bool) -> EventStreamingProgress {
        let left = unsent - part.len();
        put_padding(&mut part, left, WATCH_TRANSFER_PART_BYTES);
        self.phase = match unsent - part.len() {
            0 if !is_discarded => EventStreamingPhase::measuring(self.rest.start),
            unsent => EventStreamingPhase::Padding { unsent, is_discarded },
        };
        EventStreamingProgress::Part(part.into())
    }

    fn measure<H: EventHistorySources>(
        &mut self,
        mut so_far: EventCountAndSize,
        source: &mut EventStreamingSources<'_, H>,
    ) -> Result<EventStreamingProgress, EventHistoryReadError> {
        let Some(slice) = self.read(so_far.end..self.rest.end, source)? else {
            return Ok(EventStreamingProgress::Blocked);
        };
        let whole_head = self.encode_head(false).len();
        let fragment_head = self.encode_head(true).len();
        for (at, event) in slice.events.iter().enumerate() {
            so_far.end = event.sub;
            let previous = match self.previous_length(event, &slice, source) {
                Err(EventHistoryReadError::Read(ReadFailure::Missing(needed))) => {
                    self.phase = EventStreamingPhase::Measuring(so_far);
                    self.prefetch(&slice, at, needed, source, LargeRevisionStreamer::previous_length);
                    return Ok(EventStreamingProgress::Blocked);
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
            self.phase = EventStreamingPhase::Measuring(so_far);
            return Ok(EventStreamingProgress::Measuring);
        }
        if slice.events.last().is_none_or(|last| last.sub + 1 != self.rest.end) {
            return Err(EventHistoryReadError::MissingRecord(Revision::new(
                self.main,
                self.rest.end - 1,
            )));
        }
        Ok(self.begin(so_far))
    }

    fn begin(&mut self, EventCountAndSize { end, events, bytes }: EventCountAndSize) -> EventStreamingProgress {
        let head = self.encode_head(end < self.rest.end);
        self.phase = EventStreamingPhase::Sending {
            end,
            unsent: bytes,
            needs_padding: false,
        };
        EventStreamingProgress::Begin {
            length: head.len() + bytes,
            events,
            head: head.into(),
        }
    }

    fn encode_head(&self, fragment: bool) -> Vec<u8> {
        let mut head = Vec::new();
        WatchResponsePrefix { fragment, ..self.head }.encode(&mut head);
        head
    }

    fn encode<H: EventHistorySources>(
        &mut self,
        end: u32,
        unsent: usize,
        needs_padding: bool,
        source: &mut EventStreamingSources<'_, H>,
    ) -> Result<EventStreamingProgress, EventHistoryReadError> {
        let Some(slice) = self.read(self.rest.start..end, source)? else {
            return Ok(EventStreamingProgress::Blocked);
        };
        let mut part = BytesMut::new();
        let mut next = slice.end;
        for (at, event) in slice.events.iter().enumerate() {
            if part.len() >= WATCH_TRANSFER_PART_BYTES {
                next = event.sub;
                break;
            }
            let previous = match self.previous(event, &slice, source) {
                Err(EventHistoryReadError::Read(ReadFailure::Missing(needed))) if at == 0 => {
                    self.rest.start = event.sub;
                    self.prefetch(&slice, at, needed, source, LargeRevisionStreamer::previous);
                    return Ok(EventStreamingProgress::Blocked);
                }
                Err(EventHistoryReadError::Read(ReadFailure::Missing(_))) => {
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
        let unsent = unsent
            .checked_sub(part.len())
            .filter(|left| *left == 0 || next < end || needs_padding);
        let unsent = unsent.ok_or(EventHistoryReadError::MissingRecord(Revision::new(
            self.main,
            self.rest.start,
        )))?;
        (self.rest.start, self.phase) = match unsent {
            0 => (end, EventStreamingPhase::measuring(end)),
            _ if next == end => (
                end,
                EventStreamingPhase::Padding {
                    unsent,
                    is_discarded: false,
                },
            ),
            _ => (
                next,
                EventStreamingPhase::Sending {
                    end,
                    unsent,
                    needs_padding,
                },
            ),
        };
        Ok(EventStreamingProgress::Part(part.freeze()))
    }

    /// Reads the watch's events among the first few sub revisions of `subs`. `None` if pages must be loaded first.
    fn read<H: EventHistorySources>(
        &self,
        subs: Range<u32>,
        source: &mut EventStreamingSources<'_, H>,
    ) -> Result<Option<StreamedEventChunk>, ReadFailure> {
        let view = source.view;
        let records_max = source.bounds.transfer_records;
        let mut slice = StreamedEventChunk {
            events: Vec::new(),
            bytes: Vec::new(),
            end: subs.start,
        };
        let mut is_over = false;
        let mut visit = |change: KeyChangeEvent<'_>| {
            is_over = change.revision >= Revision::new(self.main, subs.end);
            if is_over || slice.bytes.len() >= WATCH_TRANSFER_PART_BYTES {
                return ControlFlow::Break(());
            }
            self.add(&change, &mut slice);
            ControlFlow::Continue(())
        };
        if self.main >= view.window.first_main() {
            let records = view.window.scan(Revision::new(self.main, subs.start));
            let _ = (records.take(records_max)).try_for_each(|record| visit(KeyChangeEvent::of_window(&record)));
            is_over |= slice.end == subs.start;
        } else {
            let mut scan = KeyVersionScan::new(RecordId::new(self.main, subs.start));
            let visit =
                |record: ringd_storage::pages::BorrowedKeyVersion<'_>| visit(KeyChangeEvent::of_stored(&record));
            let scanned = scan.step(&view.pages, source.history.cache(), records_max, visit);
            match scanned.map_err(|failure| with_corruption(source.history, failure)) {
                Ok(scanned) => is_over |= scanned == TreeScanProgress::End,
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

    fn add(&self, change: &KeyChangeEvent<'_>, slice: &mut StreamedEventChunk) {
        slice.end = change.revision.sub + 1;
        if self.options.filters(change.tombstone) || !self.span.contains(change.key) {
            return;
        }
        let start = slice.bytes.len();
        match &change.body {
            EventKeyValue::Encoded(bytes) => slice.bytes.extend_from_slice(bytes),
            EventKeyValue::Fields(fields) => fields.encode(&mut slice.bytes),
        }
        slice.events.push(WatchEvent {
            sub: change.revision.sub,
            tombstone: change.tombstone,
            kv: start..slice.bytes.len(),
            previous: (self.with_previous && !change.is_creation()).then_some(change.previous),
        });
    }

    /// The revision of an event's `prev_kv`.
    fn locate(
        &self,
        event: &WatchEvent,
        slice: &StreamedEventChunk,
        history: &impl EventHistorySources,
    ) -> Option<Revision> {
        match event.previous? {
            PrevKvLocation::At(revision) => Some(revision),
            PrevKvLocation::InIndex => {
                let key = KeyValueView::decode(&slice.bytes[event.kv.clone()])?.key;
                history.revision_at(key, self.main - 1)
            }
        }
    }

    /// The encoded length of an event's `prev_kv`, without reading its value.
    fn previous_length<H: EventHistorySources>(
        &self,
        event: &WatchEvent,
        slice: &StreamedEventChunk,
        source: &mut EventStreamingSources<'_, H>,
    ) -> Result<Option<usize>, EventHistoryReadError> {
        let Some(revision) = self.locate(event, slice, source.history) else {
            return Ok(None);
        };
        if let Some(bytes) = source.view.window.event(revision) {
            return Ok(Some(bytes.len()));
        }
        let id = RecordId::new(revision.main, revision.sub);
        let of = |head: KeyVersionHeader<'_>| KeyValueView::of_head(&head).encoded_length_with(head.value_length);
        let length = LeafCursor::default().head(&source.view.pages, source.history.cache(), id, of);
        let length = length.map_err(|failure| with_corruption(source.history, failure))?;
        length.ok_or(EventHistoryReadError::MissingRecord(revision)).map(Some)
    }

    /// An event's `prev_kv`, encoded.
    fn previous<H: EventHistorySources>(
        &self,
        event: &WatchEvent,
        slice: &StreamedEventChunk,
        source: &mut EventStreamingSources<'_, H>,
    ) -> Result<Option<Vec<u8>>, EventHistoryReadError> {
        let Some(revision) = self.locate(event, slice, source.history) else {
            return Ok(None);
        };
        if let Some(bytes) = source.view.window.event(revision) {
            return Ok(Some(bytes.to_vec()));
        }
        let id = RecordId::new(revision.main, revision.sub);
        let record = source.view.pages.record(source.history.cache(), id);
        let record = record.map_err(|failure| with_corruption(source.history, failure))?;
        let record = record.ok_or(EventHistoryReadError::MissingRecord(revision))?;
        let fields = KeyValueView::of_event(&record.view());
        let mut bytes = Vec::with_capacity(fields.encoded_length());
        fields.encode(&mut bytes);
        Ok(Some(bytes))
    }

    /// Requests the page that event `at` needs, and reads ahead the uncached pages of the following events.
    fn prefetch<H: EventHistorySources, T>(
        &self,
        slice: &StreamedEventChunk,
        at: usize,
        needed: PageAddress,
        source: &mut EventStreamingSources<'_, H>,
        read: impl Fn(
            &Self,
            &WatchEvent,
            &StreamedEventChunk,
            &mut EventStreamingSources<'_, H>,
        ) -> Result<T, EventHistoryReadError>,
    ) {
        for event in slice.events[at + 1..].iter().take(source.bounds.missing_pages) {
            if let Err(EventHistoryReadError::Read(ReadFailure::Missing(ahead))) = read(self, event, slice, source)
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

impl EventStreamingPhase {
    fn measuring(from: u32) -> EventStreamingPhase {
        EventStreamingPhase::Measuring(EventCountAndSize {
            end: from,
            ..EventCountAndSize::default()
        })
    }
}

impl<H> EventStreamingSources<'_, H> {
    fn spend(&mut self, work: usize) {
        *self.work = self.work.saturating_sub(work);
    }
}
