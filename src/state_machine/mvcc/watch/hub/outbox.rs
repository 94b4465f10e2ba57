//! The output queue (outbox) of a watch stream that is being sent a revision too large to buffer.
//!
//! Messages cannot interleave, so such a stream counts as not writable until its outbox is empty. Only two things queue
//! behind that revision: the same revision for the stream's other watches, and responses that must be sent regardless
//! of backpressure. An entry is a position in the history or a short response, never events.

use super::WatchHub;
use super::advance::EventDeliveryContext;
use crate::mvcc::watch::message::{Message, WatchResponsePrefix};
use crate::mvcc::watch::transfer::{
    EventStreamingError, EventStreamingProgress, EventStreamingSources, LargeRevisionStreamer,
};
use crate::mvcc::watch::watch::{StreamId, Watch, WatchDeliveryState};
use crate::mvcc::watch::{EventHistoryReadError, EventHistorySources, WatchResponseSink};
use bytes::Bytes;
use ringd_storage::pages::ReadFailure;
use ringd_wire_format::GRPC_SEND_BYTES_MAX;
use std::collections::VecDeque;
use std::ops::Range;

/// The queued output of a watch stream while it is sent a revision too large to buffer.
pub(in crate::mvcc::watch) struct Outbox {
    /// The main revision that is too large to buffer and is being streamed.
    main: i64,
    queue: VecDeque<QueuedWatchOutput>,
    /// The progress of streaming the large revision at the front of the queue.
    transfer: Option<LargeRevisionStreamer>,
    state: WatchOutboxState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WatchOutboxState {
    /// The stream can take more of its queued output, and waits for its round-robin turn.
    Runnable,
    /// The stream is full; its queued output waits for [`WatchHub::writable`].
    Blocked,
    /// A partly sent message could not be finished; the stream waits for [`WatchHub::close`].
    Aborted,
}

enum QueuedWatchOutput {
    /// An encoded response without events.
    Response(Box<[u8]>),
    Events(DeferredWatchEvents),
}

/// One watch's events of a revision too large to buffer, queued for streaming from the history.
#[derive(Clone)]
struct DeferredWatchEvents {
    watch: u32,
    serial: u64,
    /// The revision for the watch response's header.
    revision: i64,
    subs: Range<u32>,
}

/// Why sending a watch stream's queued output stopped.
enum OutboxFlushResult {
    Drained,
    StreamFull,
    BudgetSpent,
    NeedsPages,
    Aborted,
}

impl WatchHub {
    /// Whether the stream is being sent a revision too large to buffer. Its requests must not be read meanwhile.
    pub fn is_busy(&self, id: StreamId) -> bool {
        !self.outboxes.is_empty() && self.outboxes.contains_key(&id)
    }

    /// The oldest main revision that is being streamed from the history. The caller should keep compactions from
    /// removing it for a while, see [`EventHistorySources::retained_revision`].
    pub fn oldest_read_revision(&self) -> Option<i64> {
        self.transferred.first().map(|(main, _)| main - 1)
    }

    /// Whether a message can be sent on the stream now.
    pub(super) fn can_send(&self, id: StreamId, sink: &impl WatchResponseSink) -> bool {
        !self.is_busy(id) && sink.can_send(id)
    }

    /// Whether events of revision `main`, which is too large to buffer, can be queued for the stream.
    pub(super) fn can_defer(&self, id: StreamId, main: i64, sink: &impl WatchResponseSink) -> bool {
        match self.outboxes.get(&id) {
            Some(outbox) => outbox.main == main,
            None => sink.can_send(id),
        }
    }

    /// Queues a watch's events of the large revision `main` (sub revisions `subs`) for streaming. They count as sent.
    pub(super) fn defer(&mut self, number: u32, main: i64, subs: Range<u32>, revision: i64) {
        let watch = &self.watches[number as usize];
        let outbox = self.outboxes.entry(watch.stream).or_insert_with(|| {
            self.runnable.push_back(watch.stream);
            self.transferred.insert((main, watch.stream));
            Outbox {
                main,
                queue: VecDeque::new(),
                transfer: None,
                state: WatchOutboxState::Runnable,
            }
        });
        outbox.queue.push_back(QueuedWatchOutput::Events(DeferredWatchEvents {
            watch: number,
            serial: watch.serial,
            revision,
            subs,
        }));
    }

    /// Queues the encoded response (`self.head`) if the stream is still being sent a revision too large to buffer.
    /// Returns whether it did.
    pub(super) fn defer_response(&mut self, id: StreamId) -> bool {
        let Some(outbox) = self.outboxes.get_mut(&id) else {
            return false;
        };
        outbox
            .queue
            .push_back(QueuedWatchOutput::Response(self.head[..].into()));
        true
    }

    pub(super) fn wake_outbox(&mut self, id: StreamId) {
        if let Some(outbox) = self.outboxes.get_mut(&id)
            && outbox.state == WatchOutboxState::Blocked
        {
            outbox.state = WatchOutboxState::Runnable;
            self.runnable.push_back(id);
        }
    }

    pub(super) fn remove_outbox(&mut self, id: StreamId) {
        if let Some(outbox) = self.outboxes.remove(&id) {
            self.transferred.remove(&(outbox.main, id));
            if outbox.state == WatchOutboxState::Runnable {
                self.runnable.retain(|other| *other != id);
            }
        }
    }

    /// Sends the streams' queued output round robin. A stream that needs pages stays first, so that other streams do
    /// not evict those pages.
    pub(super) fn drain_outboxes<H: EventHistorySources, S: WatchResponseSink>(
        &mut self,
        context: &mut EventDeliveryContext<'_, H, S>,
    ) {
        let mut work = self.bounds.work;
        while let Some(id) = self.runnable.pop_front() {
            // Take the stream's queue out of the map while draining it, so that messages are sent, not queued again.
            let mut outbox = self.outboxes.remove(&id).expect("runnable streams have outboxes");
            let result = self.drain(id, &mut outbox, &mut work, context);
            match result {
                OutboxFlushResult::Drained => {
                    self.transferred.remove(&(outbox.main, id));
                    self.writable(id);
                    context.sink.resume(id);
                    context.outcome.more = true;
                    continue;
                }
                OutboxFlushResult::StreamFull => outbox.state = WatchOutboxState::Blocked,
                OutboxFlushResult::BudgetSpent => {
                    self.runnable.push_back(id);
                    context.outcome.more = true;
                }
                OutboxFlushResult::NeedsPages => self.runnable.push_front(id),
                OutboxFlushResult::Aborted => {
                    self.transferred.remove(&(outbox.main, id));
                    (outbox.state, outbox.transfer) = (WatchOutboxState::Aborted, None);
                    context.outcome.aborted.push(id);
                }
            }
            self.outboxes.insert(id, outbox);
            if matches!(result, OutboxFlushResult::BudgetSpent | OutboxFlushResult::NeedsPages) {
                return;
            }
        }
    }

    fn drain<H: EventHistorySources, S: WatchResponseSink>(
        &mut self,
        id: StreamId,
        outbox: &mut Outbox,
        work: &mut usize,
        context: &mut EventDeliveryContext<'_, H, S>,
    ) -> OutboxFlushResult {
        while let Some(entry) = outbox.queue.front() {
            if *work == 0 {
                return OutboxFlushResult::BudgetSpent;
            }
            *work -= 1;
            match entry {
                QueuedWatchOutput::Response(head) => {
                    let message = Message {
                        head,
                        batch: &Bytes::new(),
                        events: &[],
                    };
                    context.sink.send(id, message);
                }
                QueuedWatchOutput::Events(deferred) => {
                    let deferred = deferred.clone();
                    if let Some(result) = self.transfer(id, outbox, &deferred, work, context) {
                        return result;
                    }
                    outbox.transfer = None;
                }
            }
            outbox.queue.pop_front();
        }
        OutboxFlushResult::Drained
    }

    /// Continues streaming the large revision at the front of the stream's queue. `None` when it is finished.
    fn transfer<H: EventHistorySources, S: WatchResponseSink>(
        &mut self,
        id: StreamId,
        outbox: &mut Outbox,
        deferred: &DeferredWatchEvents,
        work: &mut usize,
        context: &mut EventDeliveryContext<'_, H, S>,
    ) -> Option<OutboxFlushResult> {
        if !outbox.transfer.as_ref().is_some_and(LargeRevisionStreamer::has_begun) {
            let watch = self.active_watch(deferred)?;
            outbox.transfer.get_or_insert_with(|| {
                let head = WatchResponsePrefix {
                    watch_id: watch.id,
                    revision: deferred.revision,
                    ..WatchResponsePrefix::default()
                };
                let head = self.full_head(head, context.view);
                let events = (outbox.main, deferred.subs.clone());
                LargeRevisionStreamer::new(
                    watch,
                    head,
                    self.config.fragment_bytes,
                    events,
                    context.compact_revision(),
                )
            });
        }
        let transfer = outbox.transfer.as_mut()?;
        while !transfer.is_done() {
            if !context.sink.can_send(id) {
                return Some(OutboxFlushResult::StreamFull);
            }
            let step = transfer.step(&mut EventStreamingSources {
                view: context.view,
                history: context.history,
                bounds: self.bounds,
                missing: &mut context.outcome.missing,
                work,
            });
            match step {
                Ok(EventStreamingProgress::Measuring) => {}
                Ok(EventStreamingProgress::Blocked) => return Some(OutboxFlushResult::NeedsPages),
                Ok(EventStreamingProgress::Begin { length, .. }) if length > GRPC_SEND_BYTES_MAX => {
                    return self.interrupt(deferred, false, EventStreamingError::TooLarge, context);
                }
                Ok(EventStreamingProgress::Begin { length, events, head }) => {
                    self.counters.messages += 1;
                    self.counters.event_messages += 1;
                    self.counters.events += events as u64;
                    context.sink.begin(id, length);
                    context.sink.send_part(id, head);
                }
                Ok(EventStreamingProgress::Part(part)) if part.is_empty() => {}
                Ok(EventStreamingProgress::Part(part)) => context.sink.send_part(id, part),
                // The pages of this view were released for reuse. The next call retries with a newer view.
                Err(EventStreamingError::Unreadable(EventHistoryReadError::Read(ReadFailure::Expired { .. }))) => {
                    return Some(OutboxFlushResult::BudgetSpent);
                }
                Err(reason) => return self.interrupt(deferred, transfer.has_begun(), reason, context),
            }
            if *work == 0 && !transfer.is_done() {
                return Some(OutboxFlushResult::BudgetSpent);
            }
        }
        None
    }

    /// The watch that the events are for, unless it has been canceled since they were queued.
    fn active_watch(&self, deferred: &DeferredWatchEvents) -> Option<&Watch> {
        let watch = self.watches.get(deferred.watch as usize)?;
        (watch.serial == deferred.serial && watch.state != WatchDeliveryState::Canceled).then_some(watch)
    }

    /// Cancels a watch whose large revision cannot be streamed. If this member cannot read the rest of a partly sent
    /// revision, it aborts the stream, so that the client tries again, perhaps on another member.
    fn interrupt<H: EventHistorySources, S: WatchResponseSink>(
        &mut self,
        deferred: &DeferredWatchEvents,
        has_begun: bool,
        reason: EventStreamingError,
        context: &mut EventDeliveryContext<'_, H, S>,
    ) -> Option<OutboxFlushResult> {
        let (compact_revision, text) = match reason {
            EventStreamingError::Compacted => (context.compact_revision(), String::new()),
            EventStreamingError::TooLarge => (0, "the events of one revision exceed 2 GiB; set `fragment`".into()),
            EventStreamingError::Unreadable(failure) => {
                let text = failure.to_string();
                context.outcome.failures.push(failure);
                if has_begun {
                    return Some(OutboxFlushResult::Aborted);
                }
                (0, text)
            }
        };
        self.active_watch(deferred)?;
        self.cancel_for(deferred.watch, compact_revision, &text, context.view, context.sink);
        None
    }
}
