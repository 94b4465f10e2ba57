//! The last stage of a batch of watch events: groups the events into responses, and hands these out one by one.

use super::{EventBatchStage, EventWatchMatch, WatchEventBatch};
use bytes::Bytes;
use std::ops::Range;

/// The events that one message delivers to one watch.
#[derive(Clone)]
pub(in crate::mvcc::watch) struct PlannedWatchResponse {
    pub watch: u32,
    /// Main revisions of the message's first and last event.
    pub first: i64,
    pub last: i64,
    /// The revision in the message's header.
    pub revision: i64,
    /// For a revision too large to buffer, the sub revisions with the watch's events. `parts` is then empty.
    pub oversized: Option<Range<u32>>,
    parts: Range<usize>,
}

impl WatchEventBatch {
    /// Builds the messages. With `header_revision`, each watch gets one message; otherwise one message per main
    /// revision, with that revision in its header.
    pub(crate) fn assemble(&mut self, header_revision: Option<i64>) {
        assert!(self.stage == EventBatchStage::Completing && self.pending.is_empty());
        let events = &self.events;
        let main = |found: &EventWatchMatch| events[found.event as usize].main;
        for run in self
            .matches
            .chunk_by_mut(|one, other| header_revision.is_some() || main(one) == main(other))
        {
            // The matches are in event order, which a stable sort keeps. It is fast for few distinct watches.
            run.sort_by_key(|found| found.watch);
            for of_watch in run.chunk_by(|one, other| one.watch == other.watch) {
                let start = self.parts.len();
                self.parts
                    .extend(of_watch.iter().map(|found| events[found.event as usize].part(found)));
                let first = main(&of_watch[0]);
                let last = main(&of_watch[of_watch.len() - 1]);
                self.sends.push(PlannedWatchResponse {
                    watch: of_watch[0].watch,
                    first,
                    last,
                    revision: header_revision.unwrap_or(last),
                    oversized: None,
                    parts: start..self.parts.len(),
                });
            }
        }
        let oversized = self.oversized.take().into_iter().flatten();
        self.sends.extend(oversized.map(|(watch, subs)| PlannedWatchResponse {
            watch,
            first: self.until,
            last: self.until,
            revision: header_revision.unwrap_or(self.until),
            oversized: Some(subs),
            parts: 0..0,
        }));
        self.shared = std::mem::take(&mut self.bytes).freeze();
        self.stage = EventBatchStage::Sending;
    }

    /// Returns the next message and marks it as sent.
    pub(crate) fn next_send(&mut self) -> Option<PlannedWatchResponse> {
        let send = self.sends.get(self.sent)?.clone();
        self.sent += 1;
        Some(send)
    }

    /// Puts back the message that `next_send` returned last, so that it is sent later.
    pub(crate) fn retry_send(&mut self) {
        self.sent -= 1;
    }

    /// Events that are matched but not yet sent, counted per watch.
    pub(crate) fn unsent(&self) -> usize {
        match self.stage {
            EventBatchStage::Gathering | EventBatchStage::Completing => self.matches.len(),
            EventBatchStage::Sending => {
                let sent = self
                    .sends
                    .get(self.sent)
                    .map_or(self.parts.len(), |send| send.parts.start);
                self.parts.len() - sent
            }
        }
    }

    /// The encoded events of a message, as ranges of `bytes`.
    pub(crate) fn parts(&self, send: &PlannedWatchResponse) -> &[Range<usize>] {
        &self.parts[send.parts.clone()]
    }

    /// The buffer of encoded events that the ranges from `parts` refer to.
    pub(crate) fn bytes(&self) -> &Bytes {
        &self.shared
    }
}
