//! Watches: the streams and watches of one serve core, as cursors over the history.
//!
//! # Problem
//!
//! Each watch must get every matching event once and in order, from any revision since the last compaction. A member
//! may have very many watches, and some of their clients stop reading. A queue for each watch would let those clients
//! use unbounded memory, and a scan for each watch would make a write cost as much as there are watches.
//!
//! # Invariants
//!
//! The numbered rules are in `docs/internals/safety.md`.
//!
//! * A watch gets its events in revision order, exactly once, with no gaps unless it is canceled. It is canceled if a
//!   compaction passes its cursor (rule 12), or if a record that it needs is unreadable.
//! * The events of one main revision are in one message, or in fragments if the watch allows them.
//! * In a message with events, the header's revision is at least that of each event, and below that of the watch's next
//!   event.
//! * An event lacks its `prev_kv` in exactly the cases where it does in etcd (rule 14).
//! * A progress message with revision R follows all events up to R of its watch or, with watch ID -1, of every watch of
//!   the stream (rule 32).
//! * A progress response is never below an earlier response, event or notification on its stream, or below the start of
//!   one of its watches. It is delayed until that holds, because kube-apiserver takes each response as the revision of
//!   its whole cache, without checking whether the cache was already further.
//! * While a watch of the stream has a future start revision there is no progress response, as in etcd since 3.6.2.
//! * A slow stream costs only its cursors, never a queue of events, and does not slow writes.
//!
//! The semantics are those of etcd 3.7 (`server/etcdserver/api/v3rpc/watch.go`,
//! `server/storage/mvcc/watchable_store.go`) with the exceptions under "Watches" in `docs/reference/compatibility.md`.
//! For example, etcd drops a progress request while a watch of the stream is unsynced. ringd delays the response until
//! every watch of the stream has reached the revision that the store had when the request was processed.
//!
//! # Design
//!
//! A [`WatchHub`] takes requests and views, and sends messages to a [`WatchResponseSink`]. Watches at the same revision
//! form a *group*, which shares one cursor, one scan and one encoding of each event. A watch is in one of three states:
//!
//! * A **synced** watch is in the group that follows the newest view. That group is indexed by key, so a change costs
//!   in proportion to the watches that match it.
//! * An **unsynced** watch started in the past, or has fallen behind. Its group catches up in slices, from the event
//!   window or the page file, and merges with the groups that it meets. The watch becomes synced when its group and the
//!   synced group have both reached the newest view (`sync_caught_up` in `hub::advance`).
//! * A **parked** watch waits for its stream to become writable, or for permission, and then resumes as unsynced.
//!
//! [`WatchHub::advance`] does a bounded amount of work. It serves the synced group, then the unsynced groups, then the
//! revisions that are too large to buffer and are streamed in parts, and finally sends the progress messages. A group's
//! *batch* gathers the matching records of some revisions, fetches their `prev_kv`s, and sends the messages.
//!
//! The hub does no I/O, has no clock and pins no view between calls. Its owner, `api::core::watch`, calls `advance`
//! with the newest view after requests, after each published view, when a stream becomes writable, and when
//! [`WatchHub::next_tick`] is due. The result says which pages to load first, whether to call again immediately, and
//! whether flow control should slow writes. The owner also checks permissions and carries progress hints between cores
//! and members, since both need the connections. The log core uses [`WatchedPrefixFilter`] to decide whom a view wakes.
//!
//! # Files
//!
//! * Requests: `hub` creates and cancels, `watch` has the state of watches and streams, and `hub::access` suspends
//!   watches.
//! * Matching: `set` and `interval_tree` find the watches of a key, and `key_filter` summarizes the watched keys.
//!   `WatchOptions::filters` drops the events that a watch does not want. Both `batch` and `transfer` call it,
//!   and `api::services::watch` fills in the options from the request.
//! * Delivery: `hub::advance` drives each `batch`, which reads a `change` and encodes a `message`. `retries` detects a
//!   thrashing page cache. `hub::outbox` and `transfer` stream a large revision.
//! * Lag: `hub::waiting` picks the next unsynced group, `hub::parking` handles full streams, `hub::backlog` raises
//!   backpressure, and `hub::lagging` reports the slowest watches.
//! * Progress: `hub::progress` has the responses and periodic notifications, `hub::eager` and `hint` the eager ones.
//!   A periodic notification goes only to a synced watch without an event since the previous tick (`Watch::quiet`).
//!
//! # Tests
//!
//! `tests::checker` verifies the order of events and progress message by message, and `tests::random` runs it under
//! stalls and compactions. `tests::rules` checks etcd's semantics, `tests::progress` and `tests::eager` the progress
//! messages, and `tests::oversized` the streamed revisions. `tests::cost` bounds the work, and checks that watches
//! become synced.
//! `tests/sim/src/watchers.rs` drives a hub on a simulated member.

mod batch;
mod change;
mod hint;
mod hub;
mod interval_tree;
mod key_filter;
mod message;
mod retries;
mod set;
mod transfer;
#[expect(clippy::module_inception, reason = "the module defines `Watch`")]
mod watch;

#[cfg(test)]
mod tests;

use super::revision::Revision;
use bytes::Bytes;
pub use hint::{ProgressHint, ProgressHintMessage};
pub use hub::access::{WatchAccess, WatchVerdict};
pub use hub::lagging::WatchLag;
pub use hub::{WatchDeliveryStats, WatchHub, WatchHubConfig};
pub use key_filter::WatchedPrefixFilter;
pub use message::{DISCARDED_WATCH_ID, Message};
use ringd_flow::WatchPressure;
use ringd_storage::pages::{Corrupt, PageAddress, PageCache, ReadFailure};
pub use watch::{CreateRequest, StreamId, WatchOptions};

/// The destination of watch responses: the gRPC streams of one serve core.
pub trait WatchResponseSink {
    /// Whether the stream can accept a message. After false, the owner calls [`WatchHub::writable`] once it can.
    /// A closed stream returns true and discards what it is sent.
    fn can_send(&self, stream: StreamId) -> bool;

    /// Whether a stream has enough output that waits only for the next socket flush, not for its client. Event delivery
    /// then pauses for one loop iteration, before the stream fills up and its client is mistaken for a slow one.
    fn is_flushing(&self, _stream: StreamId) -> bool {
        false
    }

    /// Whether unread responses take much memory. A client that stops reading keeps the rest of one message buffered,
    /// so unsynced watches then get short ones.
    fn prefers_short_messages(&self) -> bool {
        false
    }

    /// Sends a watch response. Responses to requests, one per request, are sent even if the stream is full, so no
    /// requests may be read from a full stream.
    fn send(&mut self, stream: StreamId, message: Message<'_>);

    /// Like `can_send`, for a progress message: it is so short that it need not wait for other streams' data.
    fn can_send_progress(&self, stream: StreamId) -> bool {
        self.can_send(stream)
    }

    /// Begins a message of `length` bytes that follows in parts. Nothing else is sent on the stream until it is
    /// complete.
    fn begin(&mut self, stream: StreamId, length: usize);

    /// Sends the next part of the message that `begin` started.
    fn send_part(&mut self, stream: StreamId, part: Bytes);

    /// The stream is no longer [being sent a large revision](WatchHub::is_busy): its requests may be read again.
    fn resume(&mut self, _stream: StreamId) {}
}

/// The page cache, index and compact revision, which watch delivery needs in addition to the view.
pub trait EventHistorySources {
    /// The calling thread's page cache.
    fn cache(&mut self) -> &mut PageCache;

    /// The recorded failure of a page that could not be loaded or was corrupt.
    fn corruption(&self, address: &PageAddress) -> Option<Corrupt>;

    /// The compact revision that is published now, which may be newer than the view.
    fn compact_revision(&self) -> i64;

    /// The oldest main revision that can still be read. It is below the compact revision while a compaction is held
    /// back for a revision that is being streamed to a watch ([`WatchHub::oldest_read_revision`]).
    fn retained_revision(&self) -> i64 {
        self.compact_revision()
    }

    /// Looks up in the index the key's newest revision at or before main revision `main`, if the key existed then.
    fn revision_at(&self, key: &[u8], main: i64) -> Option<Revision>;
}

/// Turns a "page not cached" failure into a corruption failure if the page is known to be corrupt.
fn with_corruption(history: &impl EventHistorySources, failure: ReadFailure) -> ReadFailure {
    match failure {
        ReadFailure::Missing(address) => history.corruption(&address).map_or(failure, ReadFailure::Corrupt),
        failure => failure,
    }
}

/// The result of [`WatchHub::advance`].
#[derive(Debug, Default)]
pub struct EventDeliveryResult {
    /// Page store pages to load into the cache before the next call. There may be work without them as well.
    pub missing: Vec<PageAddress>,
    /// More watch events are ready to send; the caller yields and calls again.
    pub more: bool,
    /// Whether writes arrive faster than their watch events are delivered. The caller reports it to flow control.
    pub pressure: WatchPressure,
    /// Parts of the history that could not be read; the watches that needed them were canceled with this as the reason.
    pub failures: Vec<EventHistoryReadError>,
    /// Watch streams with a partly sent revision that has become unreadable. The caller resets and closes them; their
    /// clients resume after the last complete revision.
    pub aborted: Vec<StreamId>,
}

/// The reason why a part of the history cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum EventHistoryReadError {
    /// Reading a page failed.
    #[error(transparent)]
    Read(#[from] ReadFailure),
    /// Neither the in-memory event window nor the page store has a record that must exist.
    #[error("the key-value of revision {}.{} is missing although it was not compacted", .0.main, .0.sub)]
    MissingRecord(Revision),
}
