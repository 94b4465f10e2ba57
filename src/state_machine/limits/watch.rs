//! Limits of `mvcc::watch`: the work of one round of event delivery, and the size of a batch of events. A batch ends at
//! a main revision boundary; a revision too large for a batch is streamed in parts instead.

use std::time::Duration;

/// Records scanned for one batch of watch events.
pub(crate) const WATCH_BATCH_RECORDS: usize = 2048;
/// Maximum events in a batch, counted once per receiving watch.
pub(crate) const WATCH_BATCH_EVENTS: usize = 4096;
/// Maximum bytes of encoded events in a batch, each event counted once.
pub(crate) const WATCH_BATCH_BYTES: usize = 1 << 20;
/// Replaces [`WATCH_BATCH_BYTES`] for unsynced watches while unread responses take much memory.
pub(crate) const WATCH_SHORT_BATCH_BYTES: usize = 48 << 10;
/// A batch of watch events with `prev_kv` ends at 1/N of [`WATCH_BATCH_BYTES`], counting both encodings of an event
/// (with and without `prev_kv`), so that it stays in the CPU cache.
pub(crate) const WATCH_BATCH_PREVIOUS_PART: usize = 2;
/// A batch of watch events with `prev_kv` ends at half of its usual size if it has at most this many records, that is,
/// if its events are large.
pub(crate) const WATCH_LARGE_BATCH_RECORDS: usize = 32;
/// A smaller `KeyValue` is copied into a batch of watch events at once: looking it up again would cost more.
pub(crate) const WATCH_DEFERRED_BYTES_MIN: usize = 384;
/// Main revisions in a batch: etcd's limit for one message to an unsynced watch.
pub(crate) const WATCH_BATCH_REVISIONS: usize = 1000;
/// Size of the encoded watch events, including `prev_kv`, above which a batch accepts no more. A revision that does not
/// fit is streamed in parts.
pub(crate) const WATCH_OVERSIZED_BYTES: usize = 2 << 20;
/// The event count (once per watch) above which a batch of watch events accepts no more, in addition to an allowance
/// for each watch that receives the batch.
pub(crate) const WATCH_OVERSIZED_EVENTS: usize = 32_768;
/// Each watch raises a batch's [`WATCH_OVERSIZED_EVENTS`] limit by this many events (28 bytes each), so that the events
/// of a full transaction fit one batch, and are encoded once, for any number of watches.
pub(crate) const WATCH_OVERSIZED_EVENTS_PER_WATCH: usize = 128;
/// Bytes of a watch's key and range end that do not count against the memory budget.
pub(crate) const WATCH_KEY_BYTES_FREE: usize = 1024;
/// The memory of a watch, apart from its key.
pub const WATCH_BYTES: usize = 448;
/// The memory of a watch stream, beside that of its call.
pub const WATCH_STREAM_BYTES: usize = 1024;
/// Records, events and messages that one round of watch event delivery processes for the synced watches, and again for
/// the unsynced ones.
pub(crate) const WATCH_ADVANCE_WORK: usize = 4096;
/// Bytes of past events that one round sends to unsynced watches, in about 0.1 ms. Messages are never split to fit.
pub(crate) const WATCH_SLICE_BYTES: usize = 256 << 10;
/// Watches that one round of event delivery moves between groups, such as from unsynced to synced.
pub(crate) const WATCH_MOVES: usize = 1024;
/// Parked watches that resume as soon as their stream is writable.
pub(crate) const WATCH_RESUMED_MIN: usize = 16;
/// A write wakes a serve core only if it matches a filter of that thread's watched keys. The filter has at most this
/// many key ranges.
pub(crate) const WATCH_FILTER_RANGES: usize = 64;
/// The leading bytes of a key that the filter of a serve core's watched keys compares.
pub(crate) const WATCH_FILTER_KEY_BYTES: usize = 64;
/// Uncached pages that a batch of watch events requests from the disk at once.
pub(crate) const WATCH_MISSING_PAGES: usize = 32;
/// Bytes of uncached pages that a batch of watch events reads ahead.
pub(crate) const WATCH_MISSING_BYTES: usize = 1 << 20;
/// With a smaller page cache, only one read of watch events loads pages at a time: several could evict each other's.
pub(crate) const WATCH_CONCURRENT_LOADS_CACHE_BYTES: usize = 32 << 20;
/// Writes are slowed when the lag of the synced watches has grown by more than this many revisions.
pub(crate) const WATCH_BACKLOG_SYNCED: i64 = 16;
/// Writes are slowed when the lag of a group of unsynced watches has grown by more than this many revisions.
pub(crate) const WATCH_BACKLOG_UNSYNCED: i64 = 256;
/// Groups of unsynced watches whose lag is sampled: the oldest ones, which a compaction would reach first.
pub(crate) const WATCH_BACKLOG_GROUPS: usize = 64;
/// Progress requests of one stream that wait for a response; more are dropped, as etcd's full channel does.
pub(crate) const WATCH_PROGRESS_REQUESTS: u32 = 128;
/// Shortest interval of progress notifications; a shorter one is raised to it, as in etcd.
pub(crate) const WATCH_PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Prefixes of its key, from the longest, for which a failed transaction causes a progress hint.
pub(crate) const PROGRESS_HINT_PARENTS: usize = 6;
/// Bytes of a key that a progress hint is computed from.
pub(crate) const PROGRESS_HINT_KEY_BYTES: usize = 1024;
/// Events of at least this many bytes in one message are shared between messages instead of copied.
pub(crate) const WATCH_SHARED_BYTES_MIN: usize = 4096;

const _: () = assert!(WATCH_BATCH_RECORDS <= WATCH_ADVANCE_WORK);
