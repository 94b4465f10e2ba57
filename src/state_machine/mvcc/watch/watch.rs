//! The state of each watch and each watch stream.

use super::set::WatchedKeyRange;
use ringd_flow::Flow;
use ringd_proto::interval::RangeEnd;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A Watch stream of a client; the caller chooses the number, unique per watch hub.
pub type StreamId = u64;

/// The options of a watch, as in `WatchCreateRequest`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchOptions {
    /// Filters out put events.
    pub no_put: bool,
    /// Filters out delete events.
    pub no_delete: bool,
    /// Events carry the record that they replaced.
    pub prev_kv: bool,
    /// Large responses may be split into fragments.
    pub fragment: bool,
    /// Sends progress notifications: periodic ones while there are no events, and eager ones.
    pub progress_notify: bool,
}

impl WatchOptions {
    /// Whether events of this kind are filtered out.
    pub(super) fn filters(self, tombstone: bool) -> bool {
        if tombstone { self.no_delete } else { self.no_put }
    }
}

/// A `WatchCreateRequest`.
#[derive(Clone, Copy, Debug, Default)]
pub struct CreateRequest<'a> {
    /// The key as on the wire; empty means `"\0"`.
    pub key: &'a [u8],
    /// The range end as on the wire: empty for the single key, `"\0"` for every key from `key` on.
    pub range_end: &'a [u8],
    /// The first revision wanted; 0 for future events only.
    pub start_revision: i64,
    /// The requested watch ID; 0 lets the server choose.
    pub watch_id: i64,
    /// The watch's filters and flags.
    pub options: WatchOptions,
    /// The caller's reason to reject the watch (permission, token), checked on the raw `range_end`.
    pub refusal: Option<&'a str>,
    /// The flow whose share the watch uses to catch up.
    pub flow: Flow,
}

/// The slab index of the group of synced watches.
pub(super) const SYNCED: usize = 0;

pub(super) struct Watch {
    pub stream: StreamId,
    pub id: i64,
    pub span: WatchedKeyRange,
    pub flow: Flow,
    pub options: WatchOptions,
    /// `start_revision` of the request.
    pub start: i64,
    /// The watch's cursor: main revisions below it were sent, or are not wanted.
    pub next: i64,
    /// The watch's creation number, which increases with every watch that is created.
    pub serial: u64,
    pub state: WatchDeliveryState,
    /// Whether the watch is due a progress notification at the next timer tick: it got no event since the last tick.
    pub quiet: bool,
    /// The number of messages that the hub had sent before the last events of this watch.
    pub served_at: u64,
    /// Since when the watch lacks permission. It stays parked meanwhile.
    pub suspended_at: Option<Duration>,
}

/// A watch's delivery state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatchDeliveryState {
    /// The watch is in the watch group with this index, and shares that group's position in the history.
    Group(usize),
    /// The watch waits for its stream to become writable, or for permission; `next` is its cursor.
    Parked,
    /// The watch gets no events. If the server canceled it, it stays registered until the client cancels it too.
    Canceled,
}

impl Watch {
    /// Whether a change of a watched key at revision `main` is to be sent to this watch.
    pub(super) fn wants(&self, main: i64, tombstone: bool) -> bool {
        main >= self.next && !self.options.filters(tombstone)
    }
}

#[derive(Default)]
pub(super) struct WatchStreamState {
    /// All watches by id, including those that the server canceled.
    pub watches: BTreeMap<i64, u32>,
    /// The sum of their `WatchedKeyRange::uncharged_bytes`.
    pub key_bytes: usize,
    /// The ID at which the search for a free watch ID resumes.
    pub next_id: i64,
    /// Unsynced watches.
    pub unsynced: BTreeSet<u32>,
    /// Unsynced watches that wait for the stream to become writable, as (`served_at`, watch), so that the least
    /// recently served one resumes first.
    pub parked: BTreeSet<(u64, u32)>,
    /// Watches that want progress notifications.
    pub notified: BTreeSet<u32>,
    /// Watches whose notification is due and not yet sent.
    pub notifications_due: BTreeSet<u32>,
    /// Watches that a client waits for, each with the lowest and the highest awaited revision.
    pub awaited: BTreeMap<u32, (i64, i64)>,
    /// The stream's connection.
    pub connection: u64,
    /// Until this time, the client may be waiting without a progress request; `None` if it has never made one.
    pub eager_until: Option<Duration>,
    /// By watch, the highest revision of the progress hints that arrived after `eager_until`.
    pub hinted: BTreeMap<u32, i64>,
    /// The revision of the last response to a progress request, if no watch was created since.
    pub responded: i64,
    /// Pending progress requests.
    pub pending_progress: u32,
    /// The store revision when the first pending progress request was processed: events up to it precede the response.
    pub due: Option<i64>,
    /// No progress response may be below this revision: the highest in any event, notification or response sent on the
    /// stream, or at which one of its watches has started.
    pub progress_floor: i64,
    /// Watches with a future start revision, ordered by it. While there are any, progress requests get no response.
    pub future: BTreeSet<(i64, u32)>,
    /// The time between two progress notification ticks.
    pub interval: Duration,
    /// The time of the stream's first progress notification tick.
    pub first_tick: Duration,
    /// The time of the next progress notification tick, if one is scheduled.
    pub tick: Option<Duration>,
}

impl WatchStreamState {
    /// Picks the next free watch id, as etcd does.
    pub(super) fn choose_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Marks watches whose start revision is at most `sent` as started. Returns whether no future watch is left.
    pub(super) fn begin(&mut self, sent: i64) -> bool {
        while let Some((start, number)) = self.future.first().copied().filter(|(start, _)| *start <= sent) {
            self.future.remove(&(start, number));
            self.progress_floor = self.progress_floor.max(start);
        }
        self.future.is_empty()
    }

    /// The revision that the client knows the watch to have reached, or will know from an event that is queued.
    pub(super) fn reported_to(&self, watch: &Watch) -> i64 {
        self.responded.max(watch.next - 1)
    }

    /// Whether a progress request is pending and `revision` is a valid response.
    pub(super) fn can_report_progress(&self, revision: i64) -> bool {
        self.pending_progress > 0 && revision >= self.progress_floor
    }

    /// The time of the first progress notification tick after `now`.
    pub(super) fn next_tick(&self, now: Duration) -> Duration {
        let passed = now.saturating_sub(self.first_tick).as_nanos();
        let interval = self.interval.as_nanos().max(1);
        let ticks = if now < self.first_tick {
            0
        } else {
            passed / interval + 1
        };
        self.first_tick + self.interval.saturating_mul(u32::try_from(ticks).unwrap_or(u32::MAX))
    }
}

/// The key or key range of a watch request, or etcd's reason to reject the request.
pub(super) fn span(key: &[u8], range_end: &[u8]) -> Result<WatchedKeyRange, &'static str> {
    let key = if key.is_empty() { b"\0" } else { key };
    let end = RangeEnd::from_request(range_end);
    if end.is_empty(key) {
        return Err("mvcc: watcher range is empty");
    }
    let start: Arc<[u8]> = key.into();
    Ok(match end {
        RangeEnd::Single => WatchedKeyRange::Key(start),
        RangeEnd::Before(end) => WatchedKeyRange::Range(start, Some(end.into())),
        RangeEnd::Unbounded => WatchedKeyRange::Range(start, None),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_spans_as_etcd_does() {
        assert_eq!(span(b"", b""), Ok(WatchedKeyRange::Key(b"\0"[..].into())));
        assert_eq!(span(b"a", b"\0"), Ok(WatchedKeyRange::Range(b"a"[..].into(), None)));
        assert_eq!(
            span(b"a", b"b"),
            Ok(WatchedKeyRange::Range(b"a"[..].into(), Some(b"b"[..].into())))
        );
        assert!(span(b"b", b"b").is_err() && span(b"b", b"a").is_err());
    }

    #[test]
    fn ticks_are_evenly_spaced() {
        let stream = WatchStreamState {
            interval: Duration::from_secs(10),
            first_tick: Duration::from_secs(13),
            ..WatchStreamState::default()
        };
        for (now, tick) in [(0, 13), (12, 13), (13, 23), (22, 23), (23, 33), (100, 103)] {
            assert_eq!(
                stream.next_tick(Duration::from_secs(now)),
                Duration::from_secs(tick),
                "at {now}"
            );
        }
    }
}
