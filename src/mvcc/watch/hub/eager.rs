//! Eager progress notifications: a watch that a client waits for is told at once when it has reached the revision.
//!
//! Kubernetes requests progress when a read begins to wait, but at most every 100 ms. So a read waits long only on a
//! stream that has recently requested progress. A [`ProgressHint`] therefore goes to the watches on the connection that
//! caused it or, if there are none, to those on such streams.

use super::WatchDispatcher;
use super::advance::EventDeliveryContext;
use crate::limits::WATCH_EAGER_PROGRESS_WINDOW;
use crate::mvcc::watch::WatchResponseSink;
use crate::mvcc::watch::hint::{ProgressHint, prefix_hash};
use crate::mvcc::watch::set::WatchedKeyRange;
use crate::mvcc::watch::watch::{SYNCED, StreamId, Watch, WatchDeliveryState};
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::time::Duration;

/// The watches that can get eager progress notifications, and the streams that are owed one.
#[derive(Default)]
pub(super) struct EagerProgress {
    /// The range watches with `progress_notify`, by the hash of their start key.
    by_prefix: BTreeSet<(u32, u32)>,
    /// Streams with awaited watches.
    awaited: BTreeSet<StreamId>,
    /// The latest `eager_until` of all streams.
    until: Duration,
}

/// The prefix whose hints concern the watch, if any do.
fn hinted_prefix(watch: &Watch) -> Option<u32> {
    match &watch.span {
        WatchedKeyRange::Range(start, _) if watch.options.progress_notify => Some(prefix_hash(start)),
        _ => None,
    }
}

impl EagerProgress {
    pub fn add(&mut self, number: u32, watch: &Watch) {
        (self.by_prefix).extend(hinted_prefix(watch).map(|prefix| (prefix, number)));
    }

    pub fn remove(&mut self, number: u32, watch: &Watch) {
        if let Some(prefix) = hinted_prefix(watch) {
            self.by_prefix.remove(&(prefix, number));
        }
    }

    pub fn close(&mut self, id: StreamId) {
        self.awaited.remove(&id);
    }

    pub fn is_owed(&self) -> bool {
        !self.awaited.is_empty()
    }

    fn matching(&self, hint: ProgressHint) -> impl Iterator<Item = u32> {
        let watches = self.by_prefix.range((hint.prefix, 0)..=(hint.prefix, u32::MAX));
        watches.map(|(_, number)| *number)
    }
}

impl WatchDispatcher {
    /// Whether any watch can get eager progress notifications.
    pub fn takes_hints(&self) -> bool {
        !self.eager.by_prefix.is_empty()
    }

    /// Whether a client may be waiting for a watch, so that no delivery must be put off.
    pub fn has_waiting_clients(&self, now: Duration) -> bool {
        now < self.eager.until || self.needs_every_view()
    }

    /// Follows a progress request, after which the stream's client may wait without making another. Returns whether
    /// hints can concern the stream.
    pub fn expect_waits(&mut self, id: StreamId, now: Duration) -> bool {
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.notified.is_empty()) else {
            return false;
        };
        stream.eager_until = now + WATCH_EAGER_PROGRESS_WINDOW;
        self.eager.until = stream.eager_until;
        // If this member lags, the response to the request is below the revision that the client waits for.
        if let Some((number, revision)) = stream.last_hint.take() {
            self.await_revision(number, revision);
        }
        true
    }

    /// Applies a hint to the watches of the client that caused it, whose streams `is_own` selects. Returns whether it
    /// has any with that prefix.
    pub fn hint_own(&mut self, hint: ProgressHint, is_own: impl Fn(StreamId) -> bool) -> bool {
        let is_own = |number: &u32| {
            let watch = &self.watches[*number as usize];
            watch.state != WatchDeliveryState::Canceled && is_own(watch.stream)
        };
        let own: SmallVec<[u32; 8]> = self.eager.matching(hint).filter(is_own).collect();
        for number in &own {
            self.await_revision(*number, hint.revision);
        }
        !own.is_empty()
    }

    /// Applies a hint from an unknown client to the streams that have recently requested progress.
    pub fn hint(&mut self, hint: ProgressHint, now: Duration) {
        let matching: SmallVec<[u32; 8]> = self.eager.matching(hint).collect();
        for number in matching {
            let id = self.watches[number as usize].stream;
            let stream = self.streams.get_mut(&id).expect("a watch has a stream");
            match now < stream.eager_until {
                true => self.await_revision(number, hint.revision),
                false => stream.last_hint = Some((number, hint.revision)),
            }
        }
    }

    fn await_revision(&mut self, number: u32, revision: i64) {
        let watch = &self.watches[number as usize];
        let stream = self.streams.get_mut(&watch.stream).expect("a watch has a stream");
        if revision <= stream.reported_to(watch) {
            return;
        }
        let (first, last) = stream.awaited.entry(number).or_insert((revision, revision));
        (*first, *last) = (revision.min(*first), revision.max(*last));
        self.eager.awaited.insert(watch.stream);
    }

    /// Notifies the awaited watches that have reached their revision, unless an event or a response has told them.
    pub(super) fn notify_awaited<H, S: WatchResponseSink>(&mut self, context: &mut EventDeliveryContext<'_, H, S>) {
        let mut next = self.eager.awaited.first().copied();
        while let Some(id) = next {
            if self.notify_stream(id, context) {
                self.eager.awaited.remove(&id);
            }
            next = self.eager.awaited.range(id + 1..).next().copied();
        }
    }

    /// Returns whether no watch of the stream is awaited any more.
    fn notify_stream<H, S: WatchResponseSink>(
        &mut self,
        id: StreamId,
        context: &mut EventDeliveryContext<'_, H, S>,
    ) -> bool {
        let sent = self.synced_revision();
        let mut next = 0;
        while let Some((&number, &(first, last))) = self.streams[&id].awaited.range(next..).next() {
            next = number + 1;
            let watch = &self.watches[number as usize];
            let is_due = self.streams[&id].reported_to(watch) < first && first <= sent;
            if is_due && watch.state == WatchDeliveryState::Group(SYNCED) {
                if !self.can_send_progress(id, context.sink) {
                    return false;
                }
                self.counters.notifications += 1;
                self.counters.eager_notifications += 1;
                self.send_progress(id, Some(number), sent, context.view, context.sink);
            }
            let watch = &self.watches[number as usize];
            let stream = self.streams.get_mut(&id).expect("looked up before");
            let reported = stream.reported_to(watch);
            if last <= reported || watch.state == WatchDeliveryState::Canceled {
                stream.awaited.remove(&number);
            } else if first <= reported {
                stream.awaited.insert(number, (last, last));
            }
        }
        self.streams[&id].awaited.is_empty()
    }
}
