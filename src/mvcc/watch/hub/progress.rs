//! Progress: periodic notifications, and the responses to progress requests.

use super::Hub;
use super::advance::Context;
use crate::mvcc::watch::WatchSink;
use crate::mvcc::watch::watch::{IN_STEP, Place, StreamId};
use std::time::Duration;

impl Hub {
    /// Tells progress to the watches of the streams whose time has come.
    pub(super) fn tick<H, S: WatchSink>(&mut self, now: Duration, context: &mut Context<'_, H, S>) {
        while let Some((due, id)) = self.ticks.first().copied().filter(|(due, _)| *due <= now) {
            self.ticks.remove(&(due, id));
            let stream = self.streams.get_mut(&id).expect("ticks are of open streams");
            stream.tick = None;
            if stream.notified.is_empty() {
                continue;
            }
            let next = stream.next_tick(now);
            stream.tick = Some(next);
            self.ticks.insert((next, id));
            let is_quiet = |number: &u32| std::mem::replace(&mut self.watches[*number as usize].quiet, true);
            stream.owed = stream.notified.iter().copied().filter(is_quiet).collect();
            self.owing.insert(id);
        }
        while let Some(id) = self.owing.pop_first() {
            self.notify(id, context);
        }
    }

    /// Sends the notifications that are due on a stream. Those it has no room for wait for [`Hub::writable`].
    fn notify<H, S: WatchSink>(&mut self, id: StreamId, context: &mut Context<'_, H, S>) {
        let sent = self.sent_in_step();
        while let Some(number) = self.streams[&id].owed.first().copied() {
            let watch = &self.watches[number as usize];
            // One that was made, or was sent an event, behind what all in step have been sent would go back.
            let is_there = watch.start <= sent && watch.next <= sent + 1;
            if watch.quiet && is_there && watch.place == Place::Group(IN_STEP) {
                if !self.can_send_progress(id, context.sink) {
                    return;
                }
                self.counters.notifications += 1;
                self.send_progress(id, Some(number), sent, context.view, context.sink);
            }
            self.streams
                .get_mut(&id)
                .expect("looked up before")
                .owed
                .remove(&number);
        }
    }

    fn can_send_progress(&self, id: StreamId, sink: &impl WatchSink) -> bool {
        !self.is_busy(id) && sink.can_send_progress(id)
    }

    /// Answers the streams that asked for progress.
    pub(super) fn answer_progress<H, S: WatchSink>(&mut self, context: &mut Context<'_, H, S>) {
        let in_step = self.sent_in_step();
        for id in self.asking.clone() {
            let stream = self.streams.get_mut(&id).expect("only open streams ask");
            if in_step < *stream.due.get_or_insert(context.view.revision) {
                continue;
            }
            let has_begun = stream.begin(in_step);
            let Some(lowest) = self.sent_to_all(id).filter(|_| has_begun) else {
                // No watch, or one that has not begun: etcd stays silent, too.
                self.stop_asking(id);
                continue;
            };
            // A watch that lags behind what the stream was told holds the answer back: to Kubernetes it would go back
            // in time.
            while self.streams[&id].is_asking_behind(lowest) && self.can_send_progress(id, context.sink) {
                self.send_progress(id, None, lowest, context.view, context.sink);
                let stream = self.streams.get_mut(&id).expect("looked up before");
                stream.asked -= 1;
            }
            if self.streams[&id].asked == 0 {
                self.stop_asking(id);
            }
        }
    }

    fn stop_asking(&mut self, id: StreamId) {
        let stream = self.streams.get_mut(&id).expect("only open streams ask");
        (stream.asked, stream.due) = (0, None);
        self.asking.remove(&id);
    }

    /// The revision up to which all watches in step have been sent everything.
    pub(super) fn sent_in_step(&self) -> i64 {
        self.groups[IN_STEP].next - 1
    }

    /// The lowest revision up to which every watch of the stream has been sent everything; `None` when it has none.
    /// Never above what the watches in step have been sent, even if those of the stream are all further.
    fn sent_to_all(&self, id: StreamId) -> Option<i64> {
        let stream = self.streams.get(&id)?;
        let mut watches = stream.watches.values().map(|number| &self.watches[*number as usize]);
        if !watches.any(|watch| watch.place != Place::Canceled) {
            return None;
        }
        let lagging = stream.lagging.iter().map(|number| {
            let watch = &self.watches[*number as usize];
            match watch.place {
                Place::Group(group) => self.groups[group].next.max(watch.next) - 1,
                Place::Parked | Place::Canceled => watch.next - 1,
            }
        });
        Some(lagging.fold(self.sent_in_step(), i64::min))
    }
}
