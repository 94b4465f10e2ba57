//! The second stage of building a batch of watch events: fetches the previous records for `prev_kv`.

use super::{EventBatchProgress, WatchEventBatch};
use crate::mvcc::record::KeyValueView;
use crate::mvcc::view::View;
use crate::mvcc::watch::change::PrevKvLocation;
use crate::mvcc::watch::message::{put_event_head, put_previous_head};
use crate::mvcc::watch::{EventHistoryReadError, EventHistorySources, with_corruption};
use bytes::BytesMut;
use ringd_storage::pages::prefetch::PREFETCH_BATCH;
use ringd_storage::pages::{PageAddress, PrefetchedLeafHints, ReadFailure, RecordId};

/// Prefetches the page store leaves of the first pending previous records, so that their CPU cache misses overlap.
fn prefetch(
    pending: &[(u32, PrevKvLocation)],
    view: &View,
    history: &mut impl EventHistorySources,
) -> PrefetchedLeafHints {
    let mut ids = [RecordId::ZERO; PREFETCH_BATCH];
    let mut count = 0;
    for (_, location) in pending.iter().take(PREFETCH_BATCH) {
        if let PrevKvLocation::At(revision) = location
            && revision.main < view.window.first_main()
        {
            ids[count] = RecordId::new(revision.main, revision.sub);
            count += 1;
        }
    }
    match count {
        0 | 1 => PrefetchedLeafHints::default(),
        _ => view.pages.prefetch(history.cache(), &ids[..count]),
    }
}

impl WatchEventBatch {
    /// Fetches the `prev_kv`s that the batch's events still lack. Each failure lists the watches that cannot be served.
    pub(crate) fn complete<H: EventHistorySources>(
        &mut self,
        view: &View,
        history: &mut H,
        missing: &mut Vec<PageAddress>,
        failures: &mut Vec<(EventHistoryReadError, Vec<u32>)>,
    ) -> EventBatchProgress {
        // Growing the buffer event by event would copy it several times.
        let expected = std::mem::take(&mut self.expected_bytes).min(self.bounds.bytes);
        self.bytes.reserve(expected + expected / 16);
        let progress = self.fetch_pending(view, history, missing, failures);
        self.copy_deferred(view);
        progress
    }

    fn fetch_pending<H: EventHistorySources>(
        &mut self,
        view: &View,
        history: &mut H,
        missing: &mut Vec<PageAddress>,
        failures: &mut Vec<(EventHistoryReadError, Vec<u32>)>,
    ) -> EventBatchProgress {
        let is_thrashing = self.retries.attempt((self.next, self.pending.len()));
        let bounds = self.bounds.reduced_if(is_thrashing);
        let mut pending = std::mem::take(&mut self.pending).into_iter();
        let mut leaves = PrefetchedLeafHints::default();
        let total = pending.len();
        while self.buffered_bytes() - self.dead_bytes <= self.bounds.oversized_bytes {
            if (total - pending.len()).is_multiple_of(PREFETCH_BATCH) {
                leaves = prefetch(pending.as_slice(), view, history);
            }
            let Some((event, previous)) = pending.next() else { break };
            match self.fetch_previous(event as usize, previous, view, &leaves, history) {
                Ok(()) => {}
                Err(EventHistoryReadError::Read(ReadFailure::Missing(address))) => {
                    let is_needed_now = self.pending.is_empty();
                    self.pending.push((event, previous));
                    if missing.contains(&address) {
                        continue;
                    }
                    if !is_needed_now && !bounds.may_read_ahead(&address, missing, history) {
                        break;
                    }
                    missing.push(address);
                }
                Err(EventHistoryReadError::Read(ReadFailure::Expired { .. })) => self.pending.push((event, previous)),
                Err(failure) => {
                    let wanted = self
                        .matches
                        .iter()
                        .filter(|found| found.event == event && found.with_previous);
                    failures.push((failure, wanted.map(|found| found.watch).collect()));
                }
            }
        }
        self.pending.extend(pending);
        let Some((event, _)) = self.pending.first() else {
            return EventBatchProgress::Done;
        };
        if self.buffered_bytes() - self.dead_bytes <= self.bounds.oversized_bytes {
            return EventBatchProgress::Blocked;
        }
        // Keep only the revisions whose `prev_kv`s are all fetched, but at least the batch's first revision.
        let next = self.events[*event as usize].main.max(self.events[0].main + 1);
        if self.events.last().is_some_and(|last| last.main >= next) {
            self.cut(next);
            return self.fetch_pending(view, history, missing, failures);
        }
        self.make_oversized(self.matches.len());
        EventBatchProgress::Done
    }

    /// Encodes the event again with its previous record. etcd omits `prev_kv` exactly when the revision before the
    /// event is below the compact revision.
    fn fetch_previous<H: EventHistorySources>(
        &mut self,
        event: usize,
        previous: PrevKvLocation,
        view: &View,
        leaves: &PrefetchedLeafHints,
        history: &mut H,
    ) -> Result<(), EventHistoryReadError> {
        let before = self.events[event].main - 1;
        // A view holds every record from its own compact revision on, so a newer compaction does not matter here.
        if before < view.compact_revision {
            return Ok(());
        }
        let revision = match previous {
            PrevKvLocation::At(revision) => revision,
            PrevKvLocation::InIndex => {
                let key = KeyValueView::decode(&self.bytes[self.events[event].kv.clone()])
                    .map_or(&b""[..], |fields| fields.key);
                match history.revision_at(key, before) {
                    Some(revision) => revision,
                    None => return Ok(()),
                }
            }
        };
        if let Some(record) = view.window.get(revision) {
            if !record.tombstone {
                self.add_previous(event, view, record.stored().len(), |out| {
                    out.extend_from_slice(record.stored())
                });
            }
            return Ok(());
        }
        let id = RecordId::new(revision.main, revision.sub);
        let record = view.pages.record_in(history.cache(), leaves, id);
        let record = record.map_err(|failure| with_corruption(history, failure))?;
        // Discard the previous record if a compaction passed its revision during the read.
        if before < history.compact_revision() {
            return Ok(());
        }
        let record = record.ok_or(EventHistoryReadError::MissingRecord(revision))?;
        let record = record.view();
        if !record.tombstone {
            let fields = KeyValueView::of_event(&record);
            self.add_previous(event, view, fields.encoded_length(), |out| fields.encode(out));
        }
        Ok(())
    }

    /// Appends the event's encoding with a `prev_kv` of `length` bytes, which `write` appends.
    fn add_previous(&mut self, event: usize, view: &View, length: usize, write: impl FnOnce(&mut BytesMut)) {
        let event = &mut self.events[event];
        let start = self.bytes.len();
        if event.deferred_bytes > 0 {
            self.deferred_bytes -= std::mem::take(&mut event.deferred_bytes);
            let kv = event.deferred_kv(view);
            put_event_head(&mut self.bytes, event.tombstone, kv.len(), Some(length));
            self.bytes.extend_from_slice(kv);
        } else {
            put_event_head(&mut self.bytes, event.tombstone, event.kv.len(), Some(length));
            self.bytes.extend_from_within(event.kv.clone());
        }
        put_previous_head(&mut self.bytes, length);
        write(&mut self.bytes);
        event.with_previous = start..self.bytes.len();
    }
}
