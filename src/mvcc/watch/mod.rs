//! Watch: the streams and watches of one serve core, as cursors over the history.
//!
//! A [`Hub`] takes requests and published views, and gives messages to a [`WatchSink`]. All watches that are in step
//! share one cursor and one set that is searched by key, so a change costs by the watches that match it. A watch that
//! starts in the past, or whose stream does not take a message, gets a cursor of its own; watches whose cursors meet
//! share one again. A slow stream costs its cursors and never a queue. A revision that is too large to hold is streamed
//! from the history in parts, as the stream takes them.
//!
//! # Promises
//!
//! Per watch: events in revision order, each once, none left out unless the watch is canceled; the events of one main
//! revision in one message, or in fragments if the watch asked for them; a message's header names a revision that is at
//! least every revision in it. A progress message with revision R comes after every event up to R that the watch (or
//! with watch id -1 every watch of the stream) has to see. Semantics are those of etcd 3.7
//! (`server/etcdserver/api/v3rpc/watch.go`, `server/storage/mvcc/watchable_store.go`) with one exception: manual
//! progress is answered although watches lag, with the lowest revision that all have been sent. No progress takes a
//! watch back: answers of a stream never go back, and none is below an event or a notification that the stream was
//! sent, or below the start of one of its watches. kube-apiserver takes each as the revision of its whole cache and
//! does not look whether it was further already. An answer that would be waits until it is not; while a watch of the
//! stream has not begun there is none, as in etcd since 3.6.2.
//!
//! # Use
//!
//! The hub does no I/O, has no clock and pins no view between calls. After requests, after each published view, when a
//! stream takes messages again and when [`Hub::next_tick`] is due, the owner calls [`Hub::advance`] with the newest
//! view; the answer says which pages to load first and whether to call again at once. A call does a bounded part.
//! [`Hub::count_others`] before it makes that part larger on a busy core.

mod batch;
mod change;
mod hub;
mod interval_tree;
mod message;
mod set;
mod share;
mod transfer;
#[expect(clippy::module_inception, reason = "a watch is what the file is about")]
mod watch;

#[cfg(test)]
mod tests;

use super::revision::Revision;
use crate::pages::{Corrupt, PageAddress, PageCache, ReadFailure};
use bytes::Bytes;
pub use hub::{Counters, Hub, HubConfig};
pub use message::Message;
pub use watch::{CreateRequest, StreamId, WatchOptions};

/// Where a hub's messages go: the streams of a serve core.
pub trait WatchSink {
    /// Whether the stream has room for a message. When it said no, the owner calls [`Hub::writable`] once it has room.
    /// A stream that is gone says yes and ignores what it gets.
    fn can_send(&self, stream: StreamId) -> bool;

    /// Whether a stream has enough output that waits only for the owner's next flush, not for its client. The hub then
    /// pauses for a turn, before the stream fills up and its client is taken for slow.
    fn is_flushing(&self, _stream: StreamId) -> bool {
        false
    }

    /// Takes a message. Answers to requests come whether or not there is room, one per request: the owner takes no
    /// requests from a stream that has none.
    fn send(&mut self, stream: StreamId, message: Message<'_>);

    /// Like `can_send`, for a progress message: it is so short that it need not wait for other streams' data.
    fn can_send_progress(&self, stream: StreamId) -> bool {
        self.can_send(stream)
    }

    /// Begins a message of `length` bytes that follows in parts. Nothing else is sent on the stream until it is whole.
    fn begin(&mut self, stream: StreamId, length: usize);

    /// Takes the next part of that message.
    fn send_part(&mut self, stream: StreamId, part: Bytes);

    /// The stream is no longer [busy](Hub::is_busy): its requests may be taken again.
    fn resume(&mut self, _stream: StreamId) {}
}

/// What a hub reads beside the view.
pub trait History {
    /// The page cache of the core.
    fn cache(&mut self) -> &mut PageCache;

    /// What is known of a page that was missing and could not be loaded, or was damaged.
    fn damage(&self, address: &PageAddress) -> Option<Corrupt>;

    /// The compact revision that is published now, which may be newer than the view.
    fn compact_revision(&self) -> i64;

    /// The oldest main revision that can still be read: below the compact revision while the owner keeps a compaction
    /// from removing what [`Hub::reads_at`] needs.
    fn retained_revision(&self) -> i64 {
        self.compact_revision()
    }

    /// The newest revision of the key at or before the main revision `main`, if the key lives there: from the index.
    fn revision_at(&self, key: &[u8], main: i64) -> Option<Revision>;
}

/// Turns a missing page that is known to be corrupt into that failure.
fn with_damage(history: &impl History, failure: ReadFailure) -> ReadFailure {
    match failure {
        ReadFailure::Missing(address) => history.damage(&address).map_or(failure, ReadFailure::Corrupt),
        failure => failure,
    }
}

/// What a call of [`Hub::advance`] left.
#[derive(Debug, Default)]
pub struct Advance {
    /// Pages of the view's root to load into the cache before the next call. There may be work without them as well.
    pub missing: Vec<PageAddress>,
    /// There is more to do at once; the owner yields and calls again.
    pub more: bool,
    /// Writes arrive faster than the hub delivers their events: the owner should apply backpressure to them.
    pub is_overloaded: bool,
    /// Parts of the history that could not be read; the watches that needed them were canceled with this as the reason.
    pub failures: Vec<HistoryFailure>,
    /// Streams on which a revision was begun and cannot be finished. The owner resets and closes them; their clients
    /// resume behind the last whole revision.
    pub aborted: Vec<StreamId>,
}

/// The history cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum HistoryFailure {
    /// A page of the page store.
    #[error(transparent)]
    Read(#[from] ReadFailure),
    /// Neither the window nor the page store has a record that must be there.
    #[error("the record of revision {}.{} is lost although it was not compacted", .0.main, .0.sub)]
    Lost(Revision),
}
