//! Eager progress notifications: sent as soon as a watch reaches the revision that its client may be waiting for.
//!
//! Kubernetes requests progress when a read begins to wait, but at most every 100 ms. So a read waits long only on a
//! stream that has recently requested progress. A [`ProgressHint`] therefore goes to the watches on the connection that
//! caused it or, if there are none, to those on such streams.

use super::WatchHub;
use super::advance::EventDeliveryContext;
use crate::mvcc::watch::WatchResponseSink;
use crate::mvcc::watch::hint::{ProgressHint, prefix_hash};
use crate::mvcc::watch::set::WatchedKeyRange;
use crate::mvcc::watch::watch::{SYNCED, StreamId, Watch, WatchDeliveryState, WatchStreamState};
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long after a progress request a stream gets eager progress notifications for other connections' hints.
/// Kubernetes makes no further request for 100 ms; the rest allows for a late timer.
pub(crate) const WATCH_EAGER_PROGRESS_WINDOW: Duration = Duration::from_millis(120);

/// The origin of the progress hints that apply to a watch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum HintSource {
    Connection(u64),
    /// The hint may come from any client. Only streams that have requested progress take such hints, so that other
    /// watches add nothing to a hint's cost.
    Unknown,
}

/// The watches that can get eager progress notifications, and the streams that are owed one.
#[derive(Default)]
pub(super) struct EagerProgress {
    /// The prefix watches with `progress_notify`, by the hash of their prefix.
    by_prefix: BTreeSet<(u32, HintSource, u32)>,
    /// Streams with awaited watches, except those that must become writable first.
    awaited: BTreeSet<StreamId>,
}

/// The prefix whose hints concern the watch, if any do. A narrower range must not learn of conflicts outside it.
fn hinted_prefix(watch: &Watch) -> Option<u32> {
    let WatchedKeyRange::Range(start, Some(end)) = &watch.span else {
        return None;
    };
    let (last, head) = start.split_last()?;
    let (end_last, end_head) = end.split_last()?;
    let is_prefix = head == end_head && last.checked_add(1) == Some(*end_last);
    (is_prefix && watch.options.progress_notify).then(|| prefix_hash(start))
}

impl EagerProgress {
    pub(super) fn add(&mut self, number: u32, watch: &Watch, stream: &WatchStreamState) {
        let Some(prefix) = hinted_prefix(watch) else { return };
        self.by_prefix
            .insert((prefix, HintSource::Connection(stream.connection), number));
        if stream.eager_until.is_some() {
            self.by_prefix.insert((prefix, HintSource::Unknown, number));
        }
    }

    pub(super) fn remove(&mut self, number: u32, watch: &Watch, stream: &WatchStreamState) {
        let Some(prefix) = hinted_prefix(watch) else { return };
        for source in [HintSource::Connection(stream.connection), HintSource::Unknown] {
            self.by_prefix.remove(&(prefix, source, number));
        }
    }

    pub(super) fn writable(&mut self, id: StreamId, stream: &WatchStreamState) {
        if !stream.awaited.is_empty() {
            self.awaited.insert(id);
        }
    }

    pub(super) fn close(&mut self, id: StreamId) {
        self.awaited.remove(&id);
    }

    pub(super) fn is_owed(&self) -> bool {
        !self.awaited.is_empty()
    }

    fn matching(&self, hint: ProgressHint, source: HintSource) -> SmallVec<u32, 8> {
        let watches = self
            .by_prefix
            .range((hint.prefix, source, 0)..=(hint.prefix, source, u32::MAX));
        watches.map(|(_, _, number)| *number).collect()
    }
}

impl WatchHub {
    /// Names the connection of a stream that has no watch yet. By default, that is the stream's own ID.
    pub fn set_connection(&mut self, id: StreamId, connection: u64) {
        if let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.watches.is_empty()) {
            stream.connection = connection;
        }
    }

    /// Whether any watch can get eager progress notifications.
    pub fn takes_hints(&self) -> bool {
        !self.eager.by_prefix.is_empty()
    }

    /// Records a progress request, after which the stream's client may wait without making another one. Returns whether
    /// hints can concern the stream.
    pub fn expect_waits(&mut self, id: StreamId, now: Duration) -> bool {
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.notified.is_empty()) else {
            return false;
        };
        if stream.eager_until.replace(now + WATCH_EAGER_PROGRESS_WINDOW).is_none() {
            for number in &stream.notified {
                self.eager.add(*number, &self.watches[*number as usize], stream);
            }
        }
        // If this member lags, the response to the request is below the revision that the client waits for.
        while let Some((number, revision)) = self.streams.get_mut(&id).and_then(|stream| stream.hinted.pop_first()) {
            self.await_revision(number, revision);
        }
        true
    }

    /// Applies a hint to the watches on the connection that caused it. Returns whether it has any with that prefix.
    pub fn hint_own(&mut self, hint: ProgressHint, connection: u64) -> bool {
        let mut own = self.eager.matching(hint, HintSource::Connection(connection));
        own.retain(|number| self.watches[*number as usize].state != WatchDeliveryState::Canceled);
        for number in &own {
            self.await_revision(*number, hint.revision);
        }
        !own.is_empty()
    }

    /// Applies a hint from an unknown client to the streams that have recently requested progress.
    pub fn hint(&mut self, hint: ProgressHint, now: Duration) {
        for number in self.eager.matching(hint, HintSource::Unknown) {
            let id = self.watches[number as usize].stream;
            let stream = self.streams.get_mut(&id).expect("a watch has a stream");
            if Some(now) < stream.eager_until {
                self.await_revision(number, hint.revision);
            } else {
                let hinted = stream.hinted.entry(number).or_default();
                *hinted = hint.revision.max(*hinted);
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

    /// Returns whether the stream is owed nothing more until it becomes writable or gets a hint.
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
                    return true;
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
        let mut awaited = self.streams[&id].awaited.keys();
        awaited.all(|number| self.watches[*number as usize].state == WatchDeliveryState::Parked)
    }
}
