//! Suspends, resumes and cancels watches as their permissions change.
//!
//! A suspended watch keeps its cursor, and catches up like a slow one when it resumes.

use super::WatchHub;
use crate::mvcc::view::View;
use crate::mvcc::watch::WatchResponseSink;
use crate::mvcc::watch::set::WatchedKeyRange;
use crate::mvcc::watch::watch::{StreamId, WatchDeliveryState};
use std::time::Duration;

/// A watch whose permission is to be checked. The keys are in wire form.
pub struct WatchAccess<'a> {
    pub stream: StreamId,
    pub key: &'a [u8],
    pub range_end: &'a [u8],
    pub suspended_at: Option<Duration>,
}

/// The result of a watch's permission check.
pub enum WatchVerdict {
    Deliver,
    /// The watch gets no events until another verdict. It has lacked permission since this time.
    Suspend(Duration),
    Cancel {
        reason: String,
        /// Whether the cancellation reports the watch's cursor as its compact revision.
        as_compacted: bool,
    },
}

impl WatchHub {
    /// Applies the verdict of `check` to each active watch.
    pub fn authorize(
        &mut self,
        mut check: impl FnMut(WatchAccess<'_>) -> WatchVerdict,
        view: &View,
        sink: &mut impl WatchResponseSink,
    ) {
        let active = (self.watches.iter()).filter(|(_, watch)| watch.state != WatchDeliveryState::Canceled);
        let changes = active.filter_map(|(number, watch)| {
            let (key, range_end): (&[u8], &[u8]) = match &watch.span {
                WatchedKeyRange::Key(key) => (key, b""),
                WatchedKeyRange::Range(start, end) => (start, end.as_deref().unwrap_or(b"\0")),
            };
            let stream = watch.stream;
            let suspended_at = watch.suspended_at;
            match check(WatchAccess {
                stream,
                key,
                range_end,
                suspended_at,
            }) {
                WatchVerdict::Deliver if suspended_at.is_none() => None,
                verdict => Some((number as u32, self.cursor(watch), verdict)),
            }
        });
        for (number, cursor, verdict) in changes.collect::<Vec<_>>() {
            let watch = &mut self.watches[number as usize];
            watch.suspended_at = None;
            match verdict {
                WatchVerdict::Deliver => {
                    let stream = self.streams.get_mut(&watch.stream).expect("a watch has a stream");
                    self.eager.writable(watch.stream, stream);
                    // A watch that starts in the future becomes synced at once.
                    self.join_unsynced_at(number, cursor.min(view.revision + 1));
                }
                WatchVerdict::Suspend(since) => {
                    watch.suspended_at = Some(since);
                    self.park(number, cursor);
                }
                WatchVerdict::Cancel { reason, as_compacted } => {
                    self.cancel_for(number, if as_compacted { cursor } else { 0 }, &reason, view, sink);
                }
            }
        }
    }
}
