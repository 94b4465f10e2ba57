//! The watch hub, which holds one serve core's watches: its state and its handling of client requests. Event
//! delivery is in `advance`.

pub(super) mod access;
pub(super) mod advance;
pub(crate) mod backlog;
pub(crate) mod eager;
pub(super) mod lagging;
mod outbox;
mod parking;
mod progress;
mod waiting;

use super::WatchResponseSink;
use super::batch::{EventBatchLimits, WatchEventBatch};
use super::key_filter::{PrefixFilterUpdater, WatchedPrefixFilter};
use super::message::{Message, WatchResponsePrefix};
use super::set::WatchSet;
use super::watch::{CreateRequest, SYNCED, StreamId, Watch, WatchDeliveryState, WatchStreamState, span};
use crate::limits::{WATCH_BYTES, WATCH_PROGRESS_INTERVAL_MIN, WATCH_PROGRESS_REQUESTS, WATCH_STREAM_BYTES};
use crate::mvcc::view::View;
use bytes::Bytes;
use eager::EagerProgress;
use hashbrown::HashMap;
use outbox::Outbox;
use parking::ResumedBatch;
use ringd_flow::Flow;
use slab::Slab;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use waiting::WaitingGroups;

/// The watch id of messages that concern no single watch: rejections, and stream-wide progress.
const NO_WATCH: i64 = -1;
/// etcd's reason for a negative start revision.
const NEGATIVE_START: &str = "etcdserver: mvcc: required revision has been compacted";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const NO_MEMORY: &str = "etcdserver: too many requests: the keys of watches exceed their share of --memory-budget";

/// The fixed configuration of a watch hub.
#[derive(Clone, Copy, Debug)]
pub struct WatchHubConfig {
    /// The cluster ID for response headers.
    pub cluster_id: u64,
    /// The member ID for response headers.
    pub member_id: u64,
    /// A response to a watch with `fragment` is split from this length on: etcd's `--max-request-bytes` plus 512 KiB.
    pub fragment_bytes: usize,
    /// `--watch-progress-notify-interval`. Each stream adds up to 10% of random jitter.
    pub progress_interval: Duration,
    /// Seed for the jitter of progress notifications.
    pub seed: u64,
    /// Memory for long watch keys, in bytes. A watch that would exceed it is rejected.
    pub key_bytes_max: usize,
}

/// Counters of one thread's watch event delivery, for metrics and cost tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchDeliveryStats {
    /// History records scanned for watch events.
    pub records: u64,
    /// Steps taken to find the watches that match changed keys.
    pub search_steps: u64,
    /// How often a watch was parked.
    pub parkings: u64,
    /// Events sent, counted per watch.
    pub events: u64,
    /// Watch responses sent.
    pub messages: u64,
    /// Watch responses sent that contain events.
    pub event_messages: u64,
    /// Progress notifications sent, periodic or eager.
    pub notifications: u64,
    /// Eager progress notifications sent.
    pub eager_notifications: u64,
}

/// Watches that are at the same position in the history, and so share one scan.
pub(super) struct SameRevisionWatches {
    /// The group's cursor: all its watches have been sent the main revisions below this.
    pub next: i64,
    pub set: WatchSet,
    /// The store revision when the watch group first started catching up. Only events up to it are rate-limited: the
    /// group would never sync if new writes were sent more slowly than they arrive.
    pub backlog_until: Option<i64>,
    pub backlog: backlog::Backlog,
    /// The flow in which the group catches up, and the bytes that its current batch has sent.
    pub flow: Flow,
    pub batch_bytes: usize,
}

impl SameRevisionWatches {
    fn new(next: i64, set: WatchSet) -> SameRevisionWatches {
        SameRevisionWatches {
            next,
            set,
            backlog_until: None,
            backlog: backlog::Backlog::default(),
            flow: Flow::default(),
            batch_bytes: 0,
        }
    }
}

/// Holds the watches of one serve core's clients, and delivers their events.
pub struct WatchHub {
    pub(super) config: WatchHubConfig,
    pub(super) bounds: EventBatchLimits,
    random: u64,
    pub(super) streams: HashMap<StreamId, WatchStreamState>,
    pub(super) watches: Slab<Watch>,
    pub(super) next_serial: u64,
    /// The watch groups: `SYNCED`, which is never removed, and the groups of unsynced watches.
    pub(super) groups: Slab<SameRevisionWatches>,
    pub(super) synced: WatchEventBatch,
    /// Groups of unsynced watches that wait to catch up.
    pub(super) waiting: WaitingGroups,
    /// The group of unsynced watches that is catching up now, with its batch of events.
    pub(super) catching_up: Option<(usize, WatchEventBatch)>,
    /// An event batch kept to reuse its allocations.
    pub(super) spare: Option<WatchEventBatch>,
    pub(super) ticks: BTreeSet<(Duration, StreamId)>,
    pub(super) progress_requested: BTreeSet<StreamId>,
    /// Streams that have progress notifications due.
    notifications_due: BTreeSet<StreamId>,
    /// Writable streams that still have parked watches.
    resuming: BTreeMap<StreamId, ResumedBatch>,
    eager: EagerProgress,
    outboxes: HashMap<StreamId, Outbox>,
    /// Streams that can take more of a revision too large to buffer, in round-robin order.
    runnable: VecDeque<StreamId>,
    /// Each stream that is being sent an oversized revision from the history, with that revision.
    transferred: BTreeSet<(i64, StreamId)>,
    /// Sum of `WatchedKeyRange::charged_bytes` of all watches.
    key_bytes: usize,
    key_filter: PrefixFilterUpdater,
    pub(super) counters: WatchDeliveryStats,
    /// The number of watches that are not canceled.
    active: usize,
    /// The number of active watches that are unsynced.
    pub(super) unsynced: usize,
    head: Vec<u8>,
}

impl WatchHub {
    /// A watch hub without streams, synced to the store at `revision`.
    pub fn new(config: WatchHubConfig, revision: i64) -> WatchHub {
        WatchHub::with_bounds(config, revision, EventBatchLimits::LIMITS)
    }

    pub(super) fn with_bounds(config: WatchHubConfig, revision: i64, bounds: EventBatchLimits) -> WatchHub {
        let mut groups = Slab::new();
        let synced = groups.insert(SameRevisionWatches::new(revision + 1, WatchSet::new()));
        assert_eq!(synced, SYNCED);
        WatchHub {
            config: WatchHubConfig {
                progress_interval: config.progress_interval.max(WATCH_PROGRESS_INTERVAL_MIN),
                ..config
            },
            bounds,
            random: config.seed,
            streams: HashMap::new(),
            watches: Slab::new(),
            next_serial: 0,
            groups,
            synced: WatchEventBatch::new(revision + 1, bounds),
            waiting: WaitingGroups::default(),
            catching_up: None,
            spare: None,
            ticks: BTreeSet::new(),
            progress_requested: BTreeSet::new(),
            notifications_due: BTreeSet::new(),
            resuming: BTreeMap::new(),
            eager: EagerProgress::default(),
            outboxes: HashMap::new(),
            runnable: VecDeque::new(),
            transferred: BTreeSet::new(),
            key_bytes: 0,
            key_filter: PrefixFilterUpdater::default(),
            counters: WatchDeliveryStats::default(),
            active: 0,
            unsynced: 0,
            head: Vec::new(),
        }
    }

    /// The watch delivery counters, cumulative since the hub was created.
    pub fn counters(&self) -> WatchDeliveryStats {
        self.counters
    }

    /// The numbers of open streams, active watches and unsynced watches.
    pub fn sizes(&self) -> (usize, usize, usize) {
        (self.streams.len(), self.active, self.unsynced)
    }

    /// Recounts the open streams, active watches and unsynced watches, to check `sizes`.
    #[cfg(test)]
    pub(super) fn count_sizes(&self) -> (usize, usize, usize) {
        let states = self.watches.iter().map(|(_, watch)| watch.state);
        let active = states.filter(|state| *state != WatchDeliveryState::Canceled).count();
        let unsynced = self.streams.values().map(|stream| stream.unsynced.len()).sum();
        (self.streams.len(), active, unsynced)
    }

    /// Events in the current batches that are not yet sent.
    pub fn pending_events(&self) -> usize {
        let catching_up = self.catching_up.as_ref().map_or(0, |(_, batch)| batch.unsent());
        self.synced.unsent() + catching_up
    }

    /// A superset of the watched keys. A write that changes none of them needs no call of `advance`, unless a [client
    /// waits for progress](Self::needs_every_view).
    pub fn key_filter(&self) -> &WatchedPrefixFilter {
        self.key_filter.filter()
    }

    /// Returns whether [`WatchHub::key_filter`] has changed since the last call.
    pub fn refresh_key_filter(&mut self) -> bool {
        (self.key_filter).refresh(self.watches.iter().map(|(_, watch)| &watch.span))
    }

    /// Whether a client waits for progress, so that `advance` must be called after every write, whatever its keys.
    pub fn needs_every_view(&self) -> bool {
        !self.progress_requested.is_empty() || self.eager.is_owed()
    }

    /// When the next periodic progress notification is due: `advance` must be called then, even without a write.
    pub fn next_tick(&self) -> Option<Duration> {
        self.ticks.first().map(|(tick, _)| *tick)
    }

    /// The memory of a stream and its watches, apart from long keys. It includes the watches that have ended without
    /// their client's cancellation.
    pub fn stream_bytes(&self, id: StreamId) -> usize {
        let stream = self.streams.get(&id);
        stream.map_or(0, |stream| {
            WATCH_STREAM_BYTES + stream.watches.len() * WATCH_BYTES + stream.key_bytes
        })
    }

    /// The memory of long watch keys, in bytes.
    pub fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    /// Changes the limit on that memory. Existing watches stay, and short keys are always accepted.
    pub fn set_key_bytes_max(&mut self, bytes: usize) {
        self.config.key_bytes_max = bytes.max(self.key_bytes);
    }

    /// Opens a stream. Times are relative to any fixed point.
    ///
    /// # Panics
    /// If the id is in use.
    pub fn open(&mut self, id: StreamId, now: Duration) {
        let tenth = u64::try_from(self.config.progress_interval.as_nanos() / 10).unwrap_or(u64::MAX);
        let jitter = self.next_random() % tenth.max(1);
        let interval = self.config.progress_interval + Duration::from_nanos(jitter);
        let stream = WatchStreamState {
            interval,
            first_tick: now + interval,
            connection: id,
            ..WatchStreamState::default()
        };
        assert!(self.streams.insert(id, stream).is_none(), "stream {id} is open already");
    }

    /// Removes a stream and its watches; nothing more is sent to it.
    pub fn close(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        for watch in std::mem::take(&mut stream.watches).into_values() {
            self.remove(watch);
        }
        if let Some(tick) = self.streams.remove(&id).and_then(|stream| stream.tick) {
            self.ticks.remove(&(tick, id));
        }
        self.progress_requested.remove(&id);
        self.notifications_due.remove(&id);
        self.resuming.remove(&id);
        self.eager.close(id);
        self.remove_outbox(id);
    }

    fn remove(&mut self, number: u32) {
        self.leave(number);
        self.key_filter.watch_removed();
        let watch = &self.watches[number as usize];
        self.eager.remove(number, watch, &self.streams[&watch.stream]);
        self.key_bytes -= self.watches.remove(number as usize).span.charged_bytes();
    }

    /// Handles a `WatchCreateRequest`. Events follow with the next `advance`. Like the other request handlers, it
    /// ignores streams that are not open.
    pub fn create(
        &mut self,
        id: StreamId,
        request: CreateRequest<'_>,
        view: &View,
        now: Duration,
        sink: &mut impl WatchResponseSink,
    ) {
        if !self.streams.contains_key(&id) {
            return;
        }
        let created = match self.register(id, &request, view, now) {
            Ok(watch_id) => WatchResponsePrefix {
                watch_id,
                ..WatchResponsePrefix::default()
            },
            Err(cancel_reason) => WatchResponsePrefix {
                watch_id: NO_WATCH,
                canceled: true,
                cancel_reason,
                ..WatchResponsePrefix::default()
            },
        };
        let created = WatchResponsePrefix {
            created: true,
            revision: view.revision,
            ..created
        };
        self.send(id, created, view, sink);
    }

    /// Adds the watch, or returns the reason for rejecting it. The checks are in etcd's order.
    fn register<'a>(
        &mut self,
        id: StreamId,
        request: &CreateRequest<'a>,
        view: &View,
        now: Duration,
    ) -> Result<i64, &'a str> {
        if request.start_revision < 0 {
            return Err(NEGATIVE_START);
        }
        if let Some(reason) = request.refusal {
            return Err(reason);
        }
        let span = span(request.key, request.range_end)?;
        let key_bytes = self.key_bytes + span.charged_bytes();
        if key_bytes > self.config.key_bytes_max {
            return Err(NO_MEMORY);
        }
        let stream = self.streams.get_mut(&id).expect("looked up by the caller");
        let watch_id = match request.watch_id {
            0 => stream.choose_id(),
            known if stream.watches.contains_key(&known) => return Err(DUPLICATE_ID),
            chosen => chosen,
        };
        let start = request.start_revision;
        let begins = if start == 0 { view.revision } else { start };
        let is_unsynced = start != 0 && start <= view.revision;
        self.key_filter.watch_added(&span);
        stream.key_bytes += span.uncharged_bytes();
        let number = self.watches.insert(Watch {
            stream: id,
            id: watch_id,
            span,
            flow: request.flow,
            options: request.options,
            start,
            next: if is_unsynced {
                start
            } else {
                start.max(view.revision + 1)
            },
            serial: self.next_serial,
            state: WatchDeliveryState::Canceled,
            quiet: true,
            served_at: 0,
            suspended_at: None,
        }) as u32;
        self.next_serial += 1;
        self.key_bytes = key_bytes;
        stream.watches.insert(watch_id, number);
        stream.responded = 0;
        self.eager.add(number, &self.watches[number as usize], stream);
        if begins <= view.revision {
            stream.progress_floor = stream.progress_floor.max(begins);
        } else {
            stream.future.insert((begins, number));
        }
        if request.options.progress_notify {
            stream.notified.insert(number);
            if stream.tick.is_none() {
                let tick = stream.next_tick(now);
                stream.tick = Some(tick);
                self.ticks.insert((tick, id));
            }
        }
        if is_unsynced {
            self.join_unsynced(number);
            return Ok(watch_id);
        }
        if self.groups[SYNCED].set.members().is_empty() {
            // Skip the revisions written while there were no synced watches.
            self.groups[SYNCED].next = view.revision + 1;
            self.synced.restart(view.revision + 1, view.revision, self.next_serial);
        }
        self.join(number, SYNCED);
        Ok(watch_id)
    }

    /// Handles a `WatchCancelRequest`. An unknown id gets no response.
    pub fn cancel(&mut self, id: StreamId, watch_id: i64, view: &View, sink: &mut impl WatchResponseSink) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        let Some(number) = stream.watches.remove(&watch_id) else {
            return;
        };
        stream.key_bytes -= self.watches[number as usize].span.uncharged_bytes();
        stream.notified.remove(&number);
        stream.notifications_due.remove(&number);
        stream.awaited.remove(&number);
        stream.hinted.remove(&number);
        stream.future.remove(&(self.watches[number as usize].start, number));
        self.remove(number);
        let canceled = WatchResponsePrefix {
            watch_id,
            canceled: true,
            revision: view.revision,
            ..WatchResponsePrefix::default()
        };
        self.send(id, canceled, view, sink);
    }

    /// Handles a `WatchProgressRequest`. A later `advance` responds, after the events that are due.
    ///
    /// The response waits for watches that are behind the previous response, behind an event or notification sent to
    /// another watch of the stream, or behind another watch's start. As in etcd, there is no response while a watch of
    /// the stream has a future start revision.
    pub fn request_progress(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.pending_progress = (stream.pending_progress + 1).min(WATCH_PROGRESS_REQUESTS);
            self.progress_requested.insert(id);
        }
    }

    /// Reports that the stream can accept messages again.
    pub fn writable(&mut self, id: StreamId) {
        if self.is_busy(id) {
            return self.wake_outbox(id);
        }
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        if !stream.notifications_due.is_empty() {
            self.notifications_due.insert(id);
        }
        self.resume(id, self.bounds.resumed);
    }

    /// The main revision at which a watch continues.
    fn cursor(&self, watch: &Watch) -> i64 {
        match watch.state {
            WatchDeliveryState::Group(group) => self.groups[group].next.max(watch.next),
            WatchDeliveryState::Parked | WatchDeliveryState::Canceled => watch.next,
        }
    }

    /// Adds a watch that is in no group to `group`.
    pub(super) fn join(&mut self, number: u32, group: usize) {
        let watch = &mut self.watches[number as usize];
        self.groups[group].set.insert(number, &watch.span);
        self.active += usize::from(watch.state == WatchDeliveryState::Canceled);
        watch.state = WatchDeliveryState::Group(group);
        if let Some(stream) = self.streams.get_mut(&watch.stream) {
            if group == SYNCED {
                self.unsynced -= usize::from(stream.unsynced.remove(&number));
            } else {
                self.unsynced += usize::from(stream.unsynced.insert(number));
            }
        }
    }

    /// The flow in which a group of `flow` waits at `next`. One that has caught up waits in the default flow, from
    /// which it joins the synced watches.
    fn flow_at(&self, next: i64, flow: Flow) -> Flow {
        if next < self.groups[SYNCED].next {
            flow
        } else {
            Flow::default()
        }
    }

    /// Adds a watch that is in no group to the unsynced group at its cursor, creating one if needed.
    fn join_unsynced(&mut self, number: u32) {
        self.join_unsynced_at(number, self.watches[number as usize].next);
    }

    fn join_unsynced_at(&mut self, number: u32, next: i64) {
        let flow = self.flow_at(next, self.watches[number as usize].flow);
        let group = self.waiting.at(flow, next).unwrap_or_else(|| {
            let group = self.groups.insert(SameRevisionWatches::new(next, WatchSet::new()));
            self.groups[group].flow = flow;
            self.waiting.insert(flow, next, group);
            group
        });
        self.join(number, group);
    }

    /// Removes a watch from its group, or from the watches waiting for a writable stream. It stays registered.
    pub(super) fn leave(&mut self, number: u32) {
        let watch = &mut self.watches[number as usize];
        if let Some(stream) = self.streams.get_mut(&watch.stream) {
            self.unsynced -= usize::from(stream.unsynced.remove(&number));
            stream.parked.remove(&(watch.served_at, number));
        }
        let state = std::mem::replace(&mut watch.state, WatchDeliveryState::Canceled);
        self.active -= usize::from(state != WatchDeliveryState::Canceled);
        if let WatchDeliveryState::Group(id) = state {
            let group = &mut self.groups[id];
            group.set.remove(number, &watch.span);
            // The watch group now catching up is not in `waiting`; it is removed when its event batch is done.
            if id != SYNCED && group.set.members().is_empty() && self.waiting.remove(group.flow, group.next, id) {
                self.groups.remove(id);
            }
        }
    }

    /// Cancels a watch that cannot continue. As in etcd, its id stays in use until the client cancels it too.
    pub(super) fn cancel_for(
        &mut self,
        number: u32,
        compact_revision: i64,
        cancel_reason: &str,
        view: &View,
        sink: &mut impl WatchResponseSink,
    ) {
        self.leave(number);
        let watch = &self.watches[number as usize];
        let stream = watch.stream;
        let watch_id = watch.id;
        let start = watch.start;
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.future.remove(&(start, number));
        }
        let canceled = WatchResponsePrefix {
            watch_id,
            canceled: true,
            compact_revision,
            cancel_reason,
            ..WatchResponsePrefix::default()
        };
        self.send(stream, canceled, view, sink);
    }

    /// Sends a progress message that reports `revision`.
    pub(super) fn send_progress(
        &mut self,
        id: StreamId,
        watch: Option<u32>,
        revision: i64,
        view: &View,
        sink: &mut impl WatchResponseSink,
    ) {
        let watch_id = watch.map_or(NO_WATCH, |number| self.watches[number as usize].id);
        let progress = WatchResponsePrefix {
            watch_id,
            revision,
            ..WatchResponsePrefix::default()
        };
        assert!(
            revision <= self.synced_revision(),
            "rule 32: progress follows the events up to its revision"
        );
        if let Some(stream) = self.streams.get_mut(&id) {
            let reported_to = |number: u32| stream.reported_to(&self.watches[number as usize]);
            debug_assert!(
                revision >= watch.map_or(stream.progress_floor, reported_to),
                "progress never goes backwards"
            );
            stream.progress_floor = stream.progress_floor.max(revision);
            match watch {
                Some(number) => self.watches[number as usize].next = revision + 1,
                None => stream.responded = revision,
            }
        }
        self.send(id, progress, view, sink);
    }

    /// Sends a message without events.
    fn send(
        &mut self,
        stream: StreamId,
        head: WatchResponsePrefix<'_>,
        view: &View,
        sink: &mut impl WatchResponseSink,
    ) {
        self.send_events(stream, head, view, &Bytes::new(), &[], sink);
    }

    /// Sends a message with its events, after filling in the IDs and the term of its header.
    pub(super) fn send_events(
        &mut self,
        stream: StreamId,
        head: WatchResponsePrefix<'_>,
        view: &View,
        batch: &Bytes,
        events: &[std::ops::Range<usize>],
        sink: &mut impl WatchResponseSink,
    ) {
        self.head.clear();
        self.full_head(head, view).encode(&mut self.head);
        self.counters.messages += 1;
        self.counters.events += events.len() as u64;
        self.counters.event_messages += u64::from(!events.is_empty());
        if events.is_empty() && self.defer_response(stream) {
            return;
        }
        let message = Message {
            head: &self.head,
            batch,
            events,
        };
        sink.send(stream, message);
    }

    /// Fills in the response header fields that are the same in every watch response.
    pub(super) fn full_head<'a>(&self, head: WatchResponsePrefix<'a>, view: &View) -> WatchResponsePrefix<'a> {
        WatchResponsePrefix {
            cluster_id: self.config.cluster_id,
            member_id: self.config.member_id,
            raft_term: view.term,
            ..head
        }
    }

    /// The next pseudo-random number (splitmix64).
    fn next_random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}
