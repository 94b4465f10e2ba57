//! The watches of one serve core: its watch hub, and their gRPC streams.

use super::sink::GrpcWatchSink;
use super::staleness::StaleWatchTimer;
use crate::core::ApiSettings;
use crate::core::call::caller::Caller;
use crate::core::call::table::Calls;
use crate::core::reads::pins::ReadPins;
use crate::counters::CoreMetrics;
use crate::limits::auth::WATCH_SUSPENSION_MAX;
use crate::read::records::PageReader;
use ringd_flow::WatchPressure;
use ringd_grpc_server::Net;
use ringd_log_core::limits::GRPC_OVERHEAD_BYTES;
use ringd_log_core::mailbox::messages::StoreUpdateSubscription;
use ringd_memory::pool::{Account, Class};
use ringd_state_machine::mvcc::index::SharedKeyIndex;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::mvcc::watch::{
    CreateRequest, EventDeliveryResult, EventHistorySources, ProgressHint, StreamId, WatchAccess, WatchDeliveryStats,
    WatchHub, WatchHubConfig, WatchLag, WatchVerdict,
};
use ringd_storage::pages::{Corrupt, PageAddress, PageCache};
use std::cell::RefMut;
use std::time::{Duration, Instant};

/// One serve core's watch hub, with its streams and scheduling state.
pub(crate) struct Watches {
    hub: WatchHub,
    /// The memory of the hub's long keys.
    keys: Account,
    /// The gRPC call of each watch stream, indexed by the call's key in the call table.
    callers: Vec<Option<Caller>>,
    /// The bytes that each watch stream has sent since load accounting last collected them, indexed like `callers`.
    sent_bytes: Vec<u64>,
    streams: usize,
    /// Whether watch event delivery must run at the end of this loop iteration.
    is_due: bool,
    /// Pages that were found corrupt while loading for unsynced watches, to be passed to the next event delivery.
    corrupt_pages: Vec<(PageAddress, Corrupt)>,
    /// Whether a task is in flight that loads pages for unsynced watches and then resumes event delivery.
    pub(crate) has_task: bool,
    /// The auth revision at which the watches were last authorized; `None` while authentication is disabled.
    permitted_at: Option<u64>,
    /// When the watches are authorized again, even if that revision stays.
    authorize_at: Duration,
    /// The main revision that is pinned against compaction while watches send very large revisions in parts.
    reads_at: Option<i64>,
    /// Compaction keeps all records that are visible from this main revision on, because the watches have pinned a
    /// revision (`reads_at`).
    protected_from: i64,
    /// The lag of the watches.
    pressure: WatchPressure,
    /// The lag that was last reported to the log core.
    reported_pressure: WatchPressure,
    /// Whether this thread has asked the log core to notify it of every new view; `None` if it has sent no
    /// such subscription yet.
    is_subscribed_to_all: Option<bool>,
    /// Whether the log core has yet to respond with `Published` to a subscription to new views. No other
    /// subscription is sent meanwhile, so that they cannot pile up in that thread's mailbox while it is stalled.
    is_subscribing: bool,
    stale_cluster: StaleWatchTimer,
    stale_prefixes: StaleWatchTimer,
    /// The number of fenced prefixes that `stale_prefixes` times.
    fenced_prefixes: usize,
}

/// A client's request on a watch stream.
pub(crate) enum Request<'a> {
    /// Creates a watch.
    Create(CreateRequest<'a>),
    /// Cancels the watch with this id.
    Cancel(i64),
    /// Requests a progress notification.
    Progress,
}

/// Gives unsynced watches access to the page cache and the key index, for reading past events.
struct WatchHistoryReader<'a> {
    cache: RefMut<'a, PageCache>,
    index: &'a SharedKeyIndex<View>,
    corrupt_pages: Vec<(PageAddress, Corrupt)>,
    protected_from: i64,
}

impl EventHistorySources for WatchHistoryReader<'_> {
    fn cache(&mut self) -> &mut PageCache {
        &mut self.cache
    }

    fn corruption(&self, address: &PageAddress) -> Option<Corrupt> {
        let found = self
            .corrupt_pages
            .iter()
            .find(|(corrupt_pages, _)| corrupt_pages == address);
        found.map(|(_, corrupt)| corrupt.clone())
    }

    fn compact_revision(&self) -> i64 {
        self.index.pin().view().compact_revision
    }

    fn retained_revision(&self) -> i64 {
        self.compact_revision().min(self.protected_from)
    }

    fn revision_at(&self, key: &[u8], main: i64) -> Option<Revision> {
        self.index.pin().get(key, main).map(|meta| meta.revision)
    }
}

impl Watches {
    /// The watches of serve core `number`, with the store at `revision`.
    pub(in crate::core) fn new(settings: &ApiSettings, number: usize, revision: i64) -> Watches {
        let keys = settings
            .memory
            .budget
            .pool()
            .account(Class::WatchKeys, settings.requests.max_bytes);
        let config = WatchHubConfig {
            cluster_id: settings.member.identity.cluster_id,
            member_id: settings.member.identity.member_id,
            fragment_bytes: settings.requests.max_bytes + GRPC_OVERHEAD_BYTES,
            progress_interval: settings.watch.progress_interval,
            seed: settings.member.identity.member_id ^ number as u64,
            key_bytes_max: keys.limit(),
        };
        Watches {
            hub: WatchHub::new(config, revision),
            keys,
            callers: Vec::new(),
            sent_bytes: Vec::new(),
            streams: 0,
            is_due: false,
            corrupt_pages: Vec::new(),
            has_task: false,
            permitted_at: None,
            authorize_at: Duration::MAX,
            reads_at: None,
            protected_from: i64::MAX,
            pressure: WatchPressure::None,
            reported_pressure: WatchPressure::None,
            is_subscribed_to_all: None,
            is_subscribing: false,
            stale_cluster: StaleWatchTimer::default(),
            stale_prefixes: StaleWatchTimer::default(),
            fenced_prefixes: 0,
        }
    }

    /// Registers a new watch stream.
    pub(in crate::core) fn open(&mut self, caller: Caller, now: Duration, metrics: &CoreMetrics) {
        self.hub.open(caller.tag, now);
        self.hub
            .set_connection(caller.tag, caller.call.connection.slot() as u64);
        let slot = caller.tag as usize;
        if slot >= self.callers.len() {
            self.callers.resize(slot + 1, None);
            self.sent_bytes.resize(slot + 1, 0);
        }
        self.callers[slot] = Some(caller);
        self.streams += 1;
        self.count(metrics);
    }

    /// Removes a stream and its watches.
    pub(in crate::core) fn close(&mut self, caller: Caller, metrics: &CoreMetrics) {
        self.callers[caller.tag as usize] = None;
        self.sent_bytes[caller.tag as usize] = 0;
        self.hub.close(caller.tag);
        self.streams -= 1;
        self.count(metrics);
        // Otherwise the pressure would last once no stream is left.
        if self.streams == 0 {
            self.pressure = WatchPressure::None;
        }
    }

    /// Returns and resets the count of bytes that a watch stream has sent.
    pub(in crate::core) fn take_sent_bytes(&mut self, stream: StreamId) -> u64 {
        self.sent_bytes.get_mut(stream as usize).map_or(0, std::mem::take)
    }

    /// [`Self::take_sent_bytes`] for all streams that have sent any.
    pub(in crate::core) fn take_all_sent_bytes(&mut self) -> impl Iterator<Item = (StreamId, u64)> {
        let all = (0..).zip(self.sent_bytes.iter_mut().map(std::mem::take));
        all.filter(|(_, bytes)| *bytes > 0)
    }

    /// The `limit` watches that are furthest behind `revision`.
    pub(in crate::core) fn lagging(&self, revision: i64, limit: usize) -> Vec<WatchLag<'_>> {
        self.hub.lagging(revision, limit)
    }

    /// The lag of the watches, if it has changed since the last call.
    pub(in crate::core) fn changed_pressure(&mut self) -> Option<WatchPressure> {
        (std::mem::replace(&mut self.reported_pressure, self.pressure) != self.pressure).then_some(self.pressure)
    }

    /// Records that a watch stream has send capacity again.
    pub(crate) fn writable(&mut self, caller: Caller) {
        self.hub.writable(caller.tag);
        self.is_due = true;
    }

    /// Whether the watch stream is in the middle of sending one very large revision. Responses to its create or cancel
    /// requests would queue behind that.
    pub(crate) fn is_busy(&self, caller: Caller) -> bool {
        self.hub.is_busy(caller.tag)
    }

    /// Charges a stream's connection for the stream and its watches.
    pub(crate) fn charge(&self, calls: &mut Calls, caller: Caller) {
        if let Some(state) = calls.get_mut(caller) {
            state.charge.set(self.hub.stream_bytes(caller.tag));
        }
    }

    /// The gRPC call of an open watch stream.
    pub(crate) fn caller(&self, stream: StreamId) -> Option<Caller> {
        *self.callers.get(stream as usize)?
    }

    /// Called when a raft snapshot has replaced the store. The new store was compacted without regard to the revisions
    /// that this thread has pinned.
    pub(in crate::core) fn store_replaced(&mut self) {
        self.protected_from = i64::MAX;
        self.is_subscribed_to_all = None;
        self.is_due |= self.streams > 0;
        self.is_subscribing = false;
    }

    /// The subscription to new views to send to the log core, if it has changed. `has_other_waiters` says
    /// whether anything else on this thread waits for the next view.
    pub(in crate::core) fn changed_subscription(&mut self, has_other_waiters: bool) -> Option<StoreUpdateSubscription> {
        if self.is_subscribing {
            return None;
        }
        let needs_all = has_other_waiters || self.hub.needs_every_view();
        let has_new_keys = self.hub.refresh_key_filter();
        let before = self.is_subscribed_to_all.replace(needs_all);
        self.is_subscribing = before != Some(needs_all) || has_new_keys && !needs_all;
        self.is_subscribing.then(|| {
            if needs_all {
                StoreUpdateSubscription::EveryView
            } else {
                StoreUpdateSubscription::Keys(self.hub.key_filter().clone())
            }
        })
    }

    /// Notifies the watches that a new view has been published.
    pub(crate) fn published(&mut self) {
        self.is_subscribing = false;
        self.is_due = true;
    }

    /// Whether any watch can get eager progress notifications.
    pub(in crate::core) fn takes_hints(&self) -> bool {
        self.hub.takes_hints()
    }

    /// Records a progress request on the stream. Returns whether progress hints can concern it.
    pub(in crate::core) fn expect_waits(&mut self, caller: Caller, now: Duration) -> bool {
        self.hub.expect_waits(caller.tag, now)
    }

    /// Applies progress hints to the watches on the caller's connection. Returns whether they concern any.
    pub(in crate::core) fn hint_own(&mut self, caller: Caller, hints: impl Iterator<Item = ProgressHint>) -> bool {
        let connection = caller.call.connection.slot() as u64;
        let concerned = hints.filter(|hint| self.hub.hint_own(*hint, connection)).count();
        self.is_due |= concerned > 0 && self.hub.needs_every_view();
        concerned > 0
    }

    /// Applies progress hints that an unknown client has caused.
    pub(crate) fn hint(&mut self, hints: impl Iterator<Item = ProgressHint>, now: Duration) {
        hints.for_each(|hint| self.hub.hint(hint, now));
        self.is_due |= self.hub.needs_every_view();
    }

    /// When the next timer of this thread's watches is due.
    pub(crate) fn next_tick(&self) -> Option<Duration> {
        self.hub.next_tick()
    }

    /// Schedules watch event delivery if the watch timer has expired.
    pub(crate) fn tick(&mut self, now: Duration) {
        self.is_due |= self.authorize_at <= now;
        // Reported lag must end even if no write follows.
        self.is_due |= self.pressure != WatchPressure::None || self.hub.next_tick().is_some_and(|tick| tick <= now);
    }

    /// Has the watches authorized again once the whole cluster, or some of its prefixes, have been stale for too long.
    pub(crate) fn time_staleness(&mut self, is_stale: bool, fenced_prefixes: usize, now: Duration) {
        let is_same = std::mem::replace(&mut self.fenced_prefixes, fenced_prefixes) == fenced_prefixes;
        if self.stale_cluster.poll(is_stale, now) | self.stale_prefixes.poll(is_same && fenced_prefixes > 0, now) {
            self.authorize_at = Duration::ZERO;
        }
    }

    /// Whether the grace period has ended for all watches.
    pub(crate) fn ends_stale_streams(&self) -> bool {
        self.stale_cluster.has_expired()
    }

    /// Whether the grace period has ended for the watches of fenced prefixes.
    pub(crate) fn ends_fenced_watches(&self) -> bool {
        self.stale_prefixes.has_expired()
    }

    /// Called when the task that loads pages for unsynced watches has finished; `corrupt_pages` failed to load.
    pub(crate) fn loaded(&mut self, corrupt_pages: Vec<(PageAddress, Corrupt)>) {
        self.has_task = false;
        self.corrupt_pages = corrupt_pages;
        self.is_due = true;
    }

    /// Handles a client's request on a watch stream.
    pub(crate) fn request(
        &mut self,
        net: &mut Net,
        caller: Caller,
        request: Request<'_>,
        view: &View,
        metrics: &CoreMetrics,
    ) {
        let now = net.now();
        let started_at = Instant::now();
        let before = self.hub.counters();
        let mut sink = GrpcWatchSink::new(net, &self.callers, &mut self.sent_bytes, metrics);
        self.hub.set_key_bytes_max(self.keys.limit());
        match request {
            Request::Create(create) => self.hub.create(caller.tag, create, view, now, &mut sink),
            Request::Cancel(id) => self.hub.cancel(caller.tag, id, view, &mut sink),
            Request::Progress => self.hub.request_progress(caller.tag),
        }
        self.keys.set(self.hub.key_bytes());
        self.count_sends(metrics, before, started_at.elapsed());
        self.is_due = true;
    }

    /// Whether watch event delivery must run. Called once per loop iteration.
    pub(crate) fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.is_due) && self.streams > 0
    }

    /// Applies the verdict of `check` to each watch, and schedules another check for when a suspension ends.
    pub(crate) fn authorize(
        &mut self,
        net: &mut Net,
        view: &View,
        metrics: &CoreMetrics,
        mut check: impl FnMut(WatchAccess<'_>) -> WatchVerdict,
    ) {
        self.permitted_at = view.permissions.as_ref().map(|permissions| permissions.revision());
        self.authorize_at = Duration::MAX;
        let check = |watch: WatchAccess<'_>| {
            let verdict = check(watch);
            if let WatchVerdict::Suspend(since) = verdict {
                self.authorize_at = self.authorize_at.min(since + WATCH_SUSPENSION_MAX);
            }
            verdict
        };
        let mut sink = GrpcWatchSink::new(net, &self.callers, &mut self.sent_bytes, metrics);
        self.hub.authorize(check, view, &mut sink);
    }

    /// Sends published events to the watch streams, as far as they have send capacity.
    pub(crate) fn advance(
        &mut self,
        net: &mut Net,
        view: &View,
        index: &SharedKeyIndex<View>,
        pages: &PageReader,
        metrics: &CoreMetrics,
    ) -> EventDeliveryResult {
        let now = net.now();
        let mut reads = WatchHistoryReader {
            cache: pages.cache(),
            index,
            corrupt_pages: std::mem::take(&mut self.corrupt_pages),
            protected_from: self.protected_from,
        };
        let started_at = Instant::now();
        let before = self.hub.counters();
        let mut sink = GrpcWatchSink::new(net, &self.callers, &mut self.sent_bytes, metrics);
        let advance = self.hub.advance(view, &mut reads, &mut sink, now);
        sink.request_writable();
        self.count_sends(metrics, before, started_at.elapsed());
        self.pressure = advance.pressure;
        advance
    }

    /// Updates the watch gauges.
    fn count(&mut self, metrics: &CoreMetrics) {
        self.keys.set(self.hub.key_bytes());
        let (streams, watches, unsynced) = self.hub.sizes();
        metrics.watch_streams.set(streams as u64);
        metrics.watches.set(watches as u64);
        metrics.slow_watches.set(unsynced as u64);
        metrics.events.set(self.hub.counters().events);
        metrics.eager_progress.set(self.hub.counters().eager_notifications);
        metrics.pending_events.set(self.hub.pending_events() as u64);
    }

    /// Records the send latencies of the watch responses sent since the counters were `before`. Reading the clock per
    /// response would cost more than most responses do, so each is attributed an equal part of `time`.
    fn count_sends(&mut self, metrics: &CoreMetrics, before: WatchDeliveryStats, time: Duration) {
        self.count(metrics);
        let after = self.hub.counters();
        let messages = after.messages - before.messages;
        if messages == 0 {
            return;
        }
        let sends = &metrics.watch_sends;
        let share = |count: u64| u32::try_from(count).map_or(Duration::ZERO, |count| time / count);
        let with_events = after.event_messages - before.event_messages;
        let notifications = after.notifications - before.notifications;
        let each = share(messages);
        sends.control.observe(each, messages - with_events - notifications);
        sends.progress.observe(each, notifications);
        if with_events > 0 {
            sends.events.observe(each, with_events);
            let events = after.events - before.events;
            let per_event = each.mul_f64(with_events as f64 / events as f64);
            sends.per_event.observe(per_event, with_events);
        }
    }

    /// Whether the watches must be authorized again before they get the events of `view`.
    pub(crate) fn needs_authorization(&self, view: &View, now: Duration) -> bool {
        let revision = view.permissions.as_ref().map(|permissions| permissions.revision());
        self.permitted_at != revision || self.authorize_at <= now
    }

    /// Pins the oversized revisions that watches are streaming against compaction, under the same deadline as other
    /// reads. Returns whether the pinned revision has changed.
    pub(crate) fn pin_streamed_revisions(&mut self, pins: &mut ReadPins, index: &SharedKeyIndex<View>) -> bool {
        let wanted = self
            .hub
            .oldest_read_revision()
            .map(|at_main| at_main.max(pins.overdue().get()));
        let before = std::mem::replace(&mut self.reads_at, wanted);
        if before == wanted {
            return false;
        }
        wanted.into_iter().for_each(|at_main| pins.pin(at_main));
        // A compaction that was published before this revision was pinned may already be removing records.
        let removed = index.pin().view().compact_revision.min(self.protected_from);
        self.protected_from = wanted.map_or(i64::MAX, |at_main| at_main.max(removed));
        before.into_iter().for_each(|at_main| pins.unpin(at_main));
        true
    }
}
