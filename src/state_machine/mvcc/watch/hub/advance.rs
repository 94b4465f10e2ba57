//! Event delivery: sends new events to the synced watches, lets unsynced ones catch up, and reports progress.
//!
//! Unsynced watchers catch up in slices, between which the core polls its sockets. Within a flow, cursors take turns,
//! the oldest and the newest most often, and merge when they meet (`mvcc::watch::hub::waiting`). Events written in the
//! meantime are not sliced, so that the watchers eventually become synced. A synced watcher gets one response per
//! revision, and an unsynced watcher gets one per batch (`mvcc::watch::batch::responses`). Large events are sent in
//! rounds of about 512 KiB, between which responses and new writes go first, so that delivery fills the time in which
//! writes wait for the disk.
//!
//! A stream that only waits for the next flush pauses its batch for one loop iteration. A stream whose socket or
//! flow-control window is full makes its watchers unsynced. `mvcc::watch::hub::backlog` distinguishes the two kinds of
//! lag, and only lag that the server causes throttles writes. A stalled watcher has no time limit;
//! `grpc_server::stalled` bounds the memory of all of them.

use crate::limits::{WATCH_CONCURRENT_LOADS_CACHE_BYTES, WATCH_SHORT_BATCH_BYTES, WATCH_SLICE_BYTES};
use crate::mvcc::view::View;
use crate::mvcc::watch::batch::{EventBatchProgress, EventBatchStage, EventCollectionInputs, WatchEventBatch};
use crate::mvcc::watch::hub::{SameRevisionWatches, WatchHub};
use crate::mvcc::watch::message::{Message, WatchResponsePrefix};
use crate::mvcc::watch::set::WatchSet;
use crate::mvcc::watch::watch::{SYNCED, StreamId, WatchDeliveryState};
use crate::mvcc::watch::{EventDeliveryResult, EventHistoryReadError, EventHistorySources, WatchResponseSink};
use ringd_flow::Flow;
use ringd_storage::pages::ReadFailure;
use std::ops::Range;
use std::time::Duration;

/// The arguments and the result of one round of watch event delivery (`advance`).
pub(super) struct EventDeliveryContext<'a, H, S> {
    pub view: &'a View,
    pub history: &'a mut H,
    pub sink: &'a mut S,
    pub outcome: EventDeliveryResult,
    /// Bytes of watch events that this round of delivery may still send.
    bytes_left: usize,
}

impl<H: EventHistorySources, S> EventDeliveryContext<'_, H, S> {
    /// The newest compact revision known.
    pub(super) fn compact_revision(&self) -> i64 {
        self.view.compact_revision.max(self.history.compact_revision())
    }

    /// Runs one `stage` of event delivery. With a small page cache, the pages that it lacks are loaded only if no
    /// earlier stage lacks any: a record and its previous version must be cached at the same time, and stages that
    /// evict each other's pages would never finish.
    fn load_in_turn(&mut self, stage: impl FnOnce(&mut Self)) {
        let earlier = self.outcome.missing.len();
        stage(self);
        if earlier > 0 && self.history.cache().usage().capacity < WATCH_CONCURRENT_LOADS_CACHE_BYTES {
            self.outcome.missing.truncate(earlier);
        }
    }
}

impl WatchHub {
    /// Does a bounded amount of event delivery. Each call's view must be at least as new as the previous one.
    pub fn advance<H: EventHistorySources, S: WatchResponseSink>(
        &mut self,
        view: &View,
        history: &mut H,
        sink: &mut S,
        now: Duration,
    ) -> EventDeliveryResult {
        let mut context = EventDeliveryContext {
            view,
            history,
            sink,
            outcome: EventDeliveryResult::default(),
            bytes_left: self.bounds.round_bytes,
        };
        let is_idle = self.advance_synced(&mut context);
        context.bytes_left = self.bounds.slice_bytes;
        context.load_in_turn(|context| self.catch_up(is_idle, context));
        context.load_in_turn(|context| self.drain_outboxes(context));
        context.outcome.more |= self.resume_more(context.sink);
        context.outcome.pressure = self.pressure(view.revision, now);
        self.tick(now, &mut context);
        self.respond_to_progress_requests(&mut context);
        self.notify_awaited(&mut context);
        context.outcome
    }

    /// Sends new events to the synced watches. Returns whether they have reached the view's revision.
    fn advance_synced<H: EventHistorySources, S: WatchResponseSink>(
        &mut self,
        context: &mut EventDeliveryContext<'_, H, S>,
    ) -> bool {
        let revision = context.view.revision;
        let mut work = self.bounds.work;
        let mut batch = std::mem::replace(&mut self.synced, WatchEventBatch::new(0, self.bounds));
        let is_idle = loop {
            // Discard a batch gathered before the in-memory event window was reset: the page store may lack its
            // compacted records. The compaction of a promotion must end the synced watches too.
            let oldest = context.view.window.first_main().max(context.view.promoted_at);
            let is_overtaken = batch.stage() != EventBatchStage::Sending && batch.first() < oldest;
            if batch.is_fresh() || is_overtaken {
                if batch.first() > revision {
                    break true;
                }
                if is_overtaken {
                    self.unsync_all();
                }
                batch.restart(batch.first(), revision, self.next_serial);
            }
            if self.groups[SYNCED].set.members().is_empty() {
                self.groups[SYNCED].next = revision + 1;
                batch.restart(revision + 1, revision, self.next_serial);
                break true;
            }
            match self.process_batch(SYNCED, &mut batch, &mut work, context) {
                EventBatchProgress::Done => {
                    self.groups[SYNCED].next = batch.end();
                    let ends_round = context.bytes_left == 0 && batch.has_few_records();
                    batch.restart(batch.end(), revision, self.next_serial);
                    if ends_round && batch.first() <= revision {
                        context.outcome.more = true;
                        break false;
                    }
                }
                EventBatchProgress::Paused => {
                    context.outcome.more = true;
                    break false;
                }
                EventBatchProgress::Blocked => break false,
            }
        };
        self.synced = batch;
        is_idle
    }

    /// Turns the synced watches into an unsynced group, when a snapshot install or a promotion has moved the history
    /// past their next revision.
    fn unsync_all(&mut self) {
        let next = self.groups[SYNCED].next;
        let set = std::mem::replace(&mut self.groups[SYNCED].set, WatchSet::new());
        let group = self.groups.insert(SameRevisionWatches::new(next, set));
        for number in self.groups[group].set.members() {
            let watch = &mut self.watches[*number as usize];
            watch.state = WatchDeliveryState::Group(group);
            if let Some(stream) = self.streams.get_mut(&watch.stream) {
                self.unsynced += usize::from(stream.unsynced.insert(*number));
            }
        }
        if self.groups[group].set.members().is_empty() {
            self.groups.remove(group);
        } else {
            self.waiting.insert(Flow::default(), next, group);
        }
    }

    /// Lets the groups of unsynced watches catch up, one group at a time.
    fn catch_up<H: EventHistorySources, S: WatchResponseSink>(
        &mut self,
        is_idle: bool,
        context: &mut EventDeliveryContext<'_, H, S>,
    ) {
        let mut work = self.bounds.work;
        if is_idle {
            self.sync_caught_up(context);
        }
        loop {
            let current = self
                .catching_up
                .take()
                .or_else(|| self.next_to_catch_up(&mut work, context));
            let Some((group, mut batch)) = current else { return };
            let work_before = work;
            let bytes_before = self.groups[group].batch_bytes;
            let progress = if self.groups[group].set.members().is_empty() {
                EventBatchProgress::Done
            } else {
                self.process_batch(group, &mut batch, &mut work, context)
            };
            // Flows are charged in bytes. A round allows either a slice of bytes or its units of work, so the ratio of
            // those two limits converts work into bytes.
            let work_bytes = (work_before - work) * self.bounds.slice_bytes / self.bounds.work;
            let SameRevisionWatches { flow, batch_bytes, .. } = self.groups[group];
            (self.waiting.flows).charge(flow, (1 + work_bytes + batch_bytes - bytes_before) as u64);
            match progress {
                EventBatchProgress::Done => {
                    self.requeue(group, batch.end(), &mut work);
                    self.spare = Some(batch);
                    if is_idle {
                        self.sync_caught_up(context);
                    }
                }
                EventBatchProgress::Paused => {
                    self.catching_up = Some((group, batch));
                    context.outcome.more = true;
                    return;
                }
                EventBatchProgress::Blocked => {
                    self.catching_up = Some((group, batch));
                    return;
                }
            }
        }
    }

    /// Picks the next group of unsynced watches, and cancels its watches whose history is compacted.
    fn next_to_catch_up<H: EventHistorySources, S: WatchResponseSink>(
        &mut self,
        work: &mut usize,
        context: &mut EventDeliveryContext<'_, H, S>,
    ) -> Option<(usize, WatchEventBatch)> {
        loop {
            let group = self.waiting.pop(context.view.revision)?;
            let next = self.cancel_compacted(group, context);
            if next > context.view.revision || self.groups[group].set.members().is_empty() {
                self.requeue(group, next, work);
                continue;
            }
            self.groups[group].backlog_until.get_or_insert(context.view.revision);
            // Stop at the revision where the next watch group waits, so that the two groups can merge.
            let until = match self.waiting.first_from(self.groups[group].flow, next + 1) {
                Some((other, _)) => context.view.revision.min(other - 1),
                None => context.view.revision,
            };
            let mut batch = self
                .spare
                .take()
                .unwrap_or_else(|| WatchEventBatch::new(next, self.bounds));
            batch.set_unsynced(match context.sink.prefers_short_messages() {
                true => self.bounds.bytes.min(WATCH_SHORT_BATCH_BYTES),
                false => self.bounds.bytes,
            });
            batch.restart(next, until, self.next_serial);
            return Some((group, batch));
        }
    }

    /// Cancels the watches of a group that would have to read below the compact revision. Returns the group's cursor.
    fn cancel_compacted<H: EventHistorySources, S: WatchResponseSink>(
        &mut self,
        group: usize,
        context: &mut EventDeliveryContext<'_, H, S>,
    ) -> i64 {
        let compact = context.compact_revision();
        let next = self.groups[group].next;
        if next >= compact {
            return next;
        }
        let members: Vec<u32> = self.groups[group].set.members().iter().copied().collect();
        for number in members {
            let watch = &self.watches[number as usize];
            if watch.next >= compact {
                continue;
            }
            if self.can_send(watch.stream, context.sink) {
                self.cancel_for(number, compact, "", context.view, context.sink);
            } else {
                self.park(number, next);
            }
        }
        self.groups[group].next = compact;
        compact
    }

    /// Requeues a group of unsynced watches at revision `next`, merging it with a group that waits there.
    fn requeue(&mut self, group: usize, next: i64, work: &mut usize) {
        self.groups[group].next = next;
        let Some(member) = self.groups[group].set.members().iter().next() else {
            self.groups.remove(group);
            return;
        };
        let own = self.watches[*member as usize].flow;
        let is_light = std::mem::take(&mut self.groups[group].batch_bytes) < WATCH_SLICE_BYTES;
        let flow = match self.groups[group].flow {
            flow if self.waiting.at(flow, next).is_some() => flow,
            _ if is_light => Flow::default(),
            _ => own,
        };
        let flow = self.flow_at(next, flow);
        self.groups[group].flow = flow;
        if let Some(other) = self.waiting.at(flow, next) {
            let length = |group: usize| self.groups[group].set.members().len();
            let (small, large) = if length(group) < length(other) {
                (group, other)
            } else {
                (other, group)
            };
            if length(small) <= self.bounds.moves {
                self.waiting.remove(flow, next, other);
                *work = work.saturating_sub(self.move_members(small, large, self.bounds.moves));
                self.groups.remove(small);
                self.waiting.insert(flow, next, large);
                return;
            }
        }
        self.waiting.insert(flow, next, group);
    }

    /// Moves watches that have caught up into the synced group, which must be at the current store revision.
    fn sync_caught_up<H, S>(&mut self, context: &mut EventDeliveryContext<'_, H, S>) {
        let next = self.groups[SYNCED].next;
        let mut moves = self.bounds.moves;
        while let Some(group) = self.waiting.at(Flow::default(), next) {
            if moves == 0 {
                context.outcome.more = true;
                return;
            }
            moves -= self.move_members(group, SYNCED, moves);
            if self.groups[group].set.members().is_empty() {
                self.waiting.remove(Flow::default(), next, group);
                self.groups.remove(group);
            }
        }
    }

    /// Moves up to `count` watches from a group to another. Returns how many.
    fn move_members(&mut self, from: usize, to: usize, count: usize) -> usize {
        let moved: Vec<u32> = self.groups[from].set.members().iter().take(count).copied().collect();
        for number in &moved {
            let span = &self.watches[*number as usize].span;
            self.groups[from].set.remove(*number, span);
            self.join(*number, to);
        }
        moved.len()
    }

    /// Gathers a batch of events for a watch group, fetches their `prev_kv`s, and sends them.
    fn process_batch<H: EventHistorySources, S: WatchResponseSink>(
        &mut self,
        group: usize,
        batch: &mut WatchEventBatch,
        work: &mut usize,
        context: &mut EventDeliveryContext<'_, H, S>,
    ) -> EventBatchProgress {
        loop {
            let progress = match batch.stage() {
                EventBatchStage::Gathering => self.gather(group, batch, work, context),
                EventBatchStage::Completing => self.complete(group, batch, context),
                EventBatchStage::Sending => {
                    let progress = self.send_batch(group, batch, work, context);
                    if matches!(progress, EventBatchProgress::Done) {
                        return EventBatchProgress::Done;
                    }
                    progress
                }
            };
            if !matches!(progress, EventBatchProgress::Done) {
                return progress;
            }
        }
    }

    fn gather<H: EventHistorySources, S: WatchResponseSink>(
        &mut self,
        group: usize,
        batch: &mut WatchEventBatch,
        work: &mut usize,
        context: &mut EventDeliveryContext<'_, H, S>,
    ) -> EventBatchProgress {
        let before = batch.records();
        let result = batch.gather(&mut EventCollectionInputs {
            set: &self.groups[group].set,
            watches: &self.watches,
            view: context.view,
            history: context.history,
            missing: &mut context.outcome.missing,
            work,
            steps: &mut self.counters.search_steps,
        });
        self.counters.records += (batch.records() - before) as u64;
        match result {
            Ok(progress) => progress,
            Err(failure) => {
                let members = self.groups[group].set.members().iter().copied().collect();
                self.fail(EventHistoryReadError::Read(failure), members, context);
                EventBatchProgress::Blocked
            }
        }
    }

    fn complete<H: EventHistorySources, S: WatchResponseSink>(
        &mut self,
        group: usize,
        batch: &mut WatchEventBatch,
        context: &mut EventDeliveryContext<'_, H, S>,
    ) -> EventBatchProgress {
        let mut failures = Vec::new();
        let progress = batch.complete(
            context.view,
            context.history,
            &mut context.outcome.missing,
            &mut failures,
        );
        for (failure, watches) in failures {
            let watches = watches
                .into_iter()
                .filter(|number| self.is_member(*number, group, batch))
                .collect();
            self.fail(failure, watches, context);
        }
        if !matches!(progress, EventBatchProgress::Done) {
            return progress;
        }
        if group == SYNCED {
            batch.assemble(None);
            return EventBatchProgress::Done;
        }
        if batch.first() < context.compact_revision() {
            // A concurrent compaction may have removed records that the event batch needed, so discard the batch.
            let next = self.cancel_compacted(group, context);
            batch.restart(next, next - 1, self.next_serial);
            return EventBatchProgress::Done;
        }
        // The header has the batch's last revision, not the store's. etcd's grpc-proxy takes the header as the watch's
        // position, and would skip the rest of the backlog.
        batch.assemble(Some(batch.end() - 1));
        EventBatchProgress::Done
    }

    fn is_member(&self, number: u32, group: usize, batch: &WatchEventBatch) -> bool {
        let watch = self.watches.get(number as usize);
        watch.is_some_and(|watch| watch.state == WatchDeliveryState::Group(group) && batch.includes(watch.serial))
    }

    /// Cancels watches whose history cannot be read, unless a retry will work (an uncached page, an expired view).
    fn fail<H: EventHistorySources, S: WatchResponseSink>(
        &mut self,
        failure: EventHistoryReadError,
        watches: Vec<u32>,
        context: &mut EventDeliveryContext<'_, H, S>,
    ) {
        context.outcome.more = true;
        if let EventHistoryReadError::Read(ReadFailure::Expired { .. } | ReadFailure::Missing(_)) = failure {
            return;
        }
        let reason = failure.to_string();
        for number in watches {
            self.cancel_for(number, 0, &reason, context.view, context.sink);
        }
        context.outcome.failures.push(failure);
    }

    fn send_batch<H: EventHistorySources, S: WatchResponseSink>(
        &mut self,
        group: usize,
        batch: &mut WatchEventBatch,
        work: &mut usize,
        context: &mut EventDeliveryContext<'_, H, S>,
    ) -> EventBatchProgress {
        let is_backlog = self.groups[group]
            .backlog_until
            .is_some_and(|last| batch.first() <= last);
        while *work > 0 && (!is_backlog || context.bytes_left > 0 || batch.unsent() == 0) {
            let Some(send) = batch.next_send() else {
                return EventBatchProgress::Done;
            };
            *work -= 1;
            if !self.is_member(send.watch, group, batch) {
                continue;
            }
            let stream = self.watches[send.watch as usize].stream;
            if context.sink.is_flushing(stream) && !self.is_busy(stream) {
                batch.retry_send();
                return EventBatchProgress::Paused;
            }
            let is_writable = match send.oversized {
                None => self.can_send(stream, context.sink),
                Some(_) => self.can_defer(stream, send.first, context.sink),
            };
            if !is_writable {
                self.park(send.watch, send.first);
                continue;
            }
            let watch = &mut self.watches[send.watch as usize];
            assert!(send.first >= watch.next, "rule 12: a watch gets each event once");
            debug_assert!(send.last <= send.revision, "a header is not below its events");
            watch.next = send.last + 1;
            watch.quiet = false;
            watch.served_at = self.counters.messages;
            let head = WatchResponsePrefix {
                watch_id: watch.id,
                revision: send.revision,
                ..WatchResponsePrefix::default()
            };
            let fragment = watch.options.fragment;
            if let Some(stream) = self.streams.get_mut(&stream) {
                stream.progress_floor = stream.progress_floor.max(send.last);
            }
            if let Some(subs) = send.oversized {
                self.defer(send.watch, send.first, subs, send.revision);
                continue;
            }
            let events = batch.parts(&send);
            let bytes = events.iter().map(Range::len).sum();
            context.bytes_left = context.bytes_left.saturating_sub(bytes);
            self.groups[group].batch_bytes = self.groups[group].batch_bytes.wrapping_add(bytes);
            self.send_fragmented(stream, head, fragment, batch, events, context);
        }
        EventBatchProgress::Paused
    }

    /// Sends events as one message, or as fragments if they are too long and the watch allows it. As in etcd, each
    /// fragment is as long as possible and has at least one event.
    fn send_fragmented<H, S: WatchResponseSink>(
        &mut self,
        stream: StreamId,
        head: WatchResponsePrefix<'_>,
        fragment: bool,
        batch: &WatchEventBatch,
        events: &[Range<usize>],
        context: &mut EventDeliveryContext<'_, H, S>,
    ) {
        let bytes = batch.bytes();
        let view = context.view;
        let length = |head: WatchResponsePrefix<'_>, events: &[Range<usize>]| {
            let mut encoded = Vec::new();
            self.full_head(head, view).encode(&mut encoded);
            let message = Message {
                head: &encoded,
                batch: bytes,
                events,
            };
            message.length()
        };
        let limit = self.config.fragment_bytes;
        if !fragment || events.len() < 2 || length(head, events) < limit {
            return self.send_events(stream, head, view, bytes, events, context.sink);
        }
        let piece_head = WatchResponsePrefix { fragment: true, ..head };
        let head_length = length(piece_head, &[]);
        let mut rest = events;
        while !rest.is_empty() {
            let mut total = head_length + rest[0].len();
            let more = rest[1..].iter().take_while(|event| {
                total += event.len();
                total < limit
            });
            let (piece, remaining) = rest.split_at(1 + more.count());
            rest = remaining;
            let head = WatchResponsePrefix {
                fragment: !rest.is_empty(),
                ..head
            };
            self.send_events(stream, head, view, bytes, piece, context.sink);
        }
    }
}
