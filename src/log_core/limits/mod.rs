//! The bounds of raft, the log core and the memory budget.

pub mod assembly;
pub mod pages;
pub mod repair;
pub mod snapshots;

use ringd_storage::limits::WAL_READ_BACK_BYTES;
use std::time::Duration;

/// Election timeouts after which a corrupt member proposes its alarm again, or tries another leadership transfer.
pub(crate) const CORRUPT_ALARM_RETRY_ELECTIONS: u32 = 2;

/// The most load measurements that may run at once.
pub const LOAD_MEASUREMENTS_MAX: usize = 8;
/// The shortest duration that a client may request for a load measurement.
pub const LOAD_DURATION_MIN: Duration = Duration::from_millis(100);
/// The longest duration that a client may request for a load measurement.
pub const LOAD_DURATION_MAX: Duration = Duration::from_secs(60);
/// The most leader changes that `ringd_recent_leader_changes` counts.
pub(crate) const LEADER_CHANGES_KEPT: usize = 16;
/// For how long `ringd_recent_leader_changes` counts a leader change.
pub const LEADER_CHANGES_WINDOW: Duration = Duration::from_secs(15 * 60);

/// The most prefixes that have series in `/metrics`, apart from the fullest of each quota.
pub(crate) const QUOTA_METRICS_PREFIXES_MAX: usize = 100;

/// A member of a standby cluster proposes puts until its index takes this percentage of its share of the memory budget.
/// It is above 100 because a source with the same budget exceeds that share by the writes that were in flight.
pub(crate) const STANDBY_INDEX_REFUSAL_PERCENT: usize = 112;
/// A member of a standby cluster raises NOSPACE if it applies a put while its index takes this percentage of its share.
/// Only a member with a larger budget proposes such a put.
pub(crate) const STANDBY_INDEX_ALARM_PERCENT: usize = 140;

// Limits of raft message batching, with etcd's values.

/// Bytes of entries in one append message.
pub const RAFT_MESSAGE_BYTES_MAX: u64 = 1 << 20;
const _: () = assert!(WAL_READ_BACK_BYTES == RAFT_MESSAGE_BYTES_MAX);
/// The longest spacing of raft rounds while CPU time is short.
pub const ROUND_SPACING_MAX: Duration = Duration::from_millis(4);
/// The shortest spacing of raft rounds that is worth a timer.
pub(crate) const ROUND_SPACING_MIN: Duration = Duration::from_micros(500);
/// A round that has this many bytes of entries is not held back.
pub(crate) const ROUND_HELD_BYTES_MAX: usize = 256 << 10;
/// In-flight append messages per follower.
pub(crate) const RAFT_INFLIGHT_MESSAGES_MAX: usize = 512;
/// In-flight entry bytes per follower. Limits how much a leader sends at once to a lagging follower while it also
/// serves clients.
pub const RAFT_INFLIGHT_BYTES_MAX: usize = 8 << 20;
/// In-flight entry bytes for a follower that has all committed entries. The limit is higher because clients wait for
/// that follower's next sync, which may be slow.
pub const RAFT_INFLIGHT_UNCOMMITTED_BYTES_MAX: usize = 30 << 20;
/// Bytes of committed entries returned by one Ready.
pub(crate) const RAFT_COMMITTED_BYTES_PER_READY_MAX: u64 = 16 << 20;

/// Forwarded membership changes that the leader queues while another is pending. Further ones are dropped.
pub(crate) const FORWARDED_CHANGES_MAX: usize = 64;
/// Maximum size of a forwarded membership change that the leader queues.
pub(crate) const FORWARDED_CHANGE_BYTES_MAX: usize = 64 << 10;
/// The number of members at which additions are refused. Their IDs, and those of the additions that the leader has
/// queued, must fit a meta page at 21 bytes each, or else no checkpoint could be written.
pub(crate) const MEMBERS_MAX: usize = 120;
const _: () =
    assert!(21 * (MEMBERS_MAX + FORWARDED_CHANGES_MAX) + 200 <= ringd_storage::limits::pages::MEMBERSHIP_MAX_BYTES);
/// The warnings and errors of raft-rs that are logged in each period of `RAFT_WARNING_TICKS`.
pub(crate) const RAFT_WARNINGS_MAX: u64 = 5;

/// Bytes of checkpointed entries kept in memory for lagging followers. Older entries are read back from the WAL.
pub(crate) const RAFT_CATCHUP_BYTES_MAX: usize = 64 << 20;
/// WAL bytes retained for a follower that is receiving a snapshot: 90 s of writes at 100 MB/s.
pub(crate) const SNAPSHOT_CATCHUP_BYTES_MAX: u64 = 8 << 30;
/// How long a follower may take to load a received snapshot and resume replication.
pub const SNAPSHOT_CATCHUP_TIME: Duration = Duration::from_secs(300);
/// Uncommitted entry bytes above which the leader drops proposals. Exceeds what the clients of five members can have in
/// flight; the limit is needed because, without a quorum, forwarded proposals time out and are retried.
pub(crate) const RAFT_UNCOMMITTED_BYTES_MAX: u64 = 512 << 20;
/// Unapplied entry bytes above which a follower accepts no more entries.
pub(crate) const RAFT_UNAPPLIED_BYTES_MAX: usize = 128 << 20;
/// The most ReadIndex rounds that one core has in flight. A retry beyond that replaces the oldest.
pub(crate) const READ_ROUNDS_MAX: usize = 32;
/// The least time between the starts of overlapping ReadIndex rounds. Rounds overlap only if they take twice as long.
pub(crate) const READ_ROUND_SPACING_MIN: Duration = Duration::from_millis(2);
/// The most bytes of unapplied entries that a leader decodes to check one conditional proposal. Beyond that it refuses.
pub(crate) const CONDITION_SCAN_BYTES_MAX: usize = 4 << 20;
/// The most unapplied entries that a leader decodes to check one conditional proposal.
pub(crate) const CONDITION_SCAN_ENTRIES_MAX: u64 = 4096;
/// A peer counts as connected once it has been active for this long. Same as etcd.
pub(crate) const MEMBER_CONNECTED_MIN: Duration = Duration::from_secs(5);
/// How often the wait before an automatic leadership transfer doubles if the transferee keeps losing leadership.
pub(crate) const LEADER_BACKOFF_DOUBLINGS_MAX: u32 = 6;
/// The most requests to join that a leader remembers.
pub(crate) const APPLICANTS_MAX: usize = 16;
/// How long a member that learned of its removal from a peer waits, at most, for a quorum to learn of it too.
pub(crate) const REMOVED_MEMBER_LINGER_MAX: Duration = Duration::from_secs(60);
/// How long a proposal waits for a leader, or for its entry to come back from the leader, in addition to two election
/// timeouts. The sum is etcd's request timeout, after which the caller gets an error.
pub(crate) const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

// Limits of the log core, the thread that runs raft, applies entries and writes checkpoints.

/// Size of the page cache for the stored values that applying entries needs. A small memory budget lowers it.
pub const LOG_CORE_CACHE_BYTES: usize = 8 << 20;
/// Key-value pairs of a metadata tree (leases, users, ...) restored per step, between loads of missing pages.
pub const RESTORE_SLICE: usize = 4096;
/// Bytes of entries applied since the last checkpoint that trigger the next. A small memory budget lowers it.
pub(crate) const CHECKPOINT_DIRTY_BYTES: u64 = 32 << 20;
/// Queued record deletions, left over from earlier checkpoints, that trigger a checkpoint.
pub(crate) const CHECKPOINT_REMOVED_MAX: usize = 10_000;
/// Records that one checkpoint deletes, in addition to twice as many as it has new revisions.
pub(crate) const CHECKPOINT_DELETES_MAX: usize = 64 << 10;
/// The quota, the index or the disk is near its limit once less than 1/N of that is left.
pub(crate) const SPACE_MARGIN_PART: u64 = 8;
/// After this many consecutive checkpoints that reclaim no disk space, further ones are not expected to reclaim any.
pub(crate) const CHECKPOINT_NO_PROGRESS_MAX: u32 = 5;
/// Bytes of entries applied but not checkpointed at which apply pauses. A small memory budget lowers it.
pub(crate) const UNSTORED_BYTES_MAX: u64 = 8 * CHECKPOINT_DIRTY_BYTES;
/// Approximate memory use of a lease, excluding its attached keys.
pub(crate) const LEASE_BYTES: usize = 256;
/// Concurrent page reads that load the stored values needed to apply a raft entry.
pub const LOADER_READS: u64 = 64;
/// MVCC records scanned ahead while values are loaded to apply a raft entry, so that page reads can be batched.
pub(crate) const LOADER_AHEAD_RECORDS: usize = 256;
/// Record bytes written or fetched after which one step of applying entries ends.
pub(crate) const APPLY_SLICE_BYTES: u64 = 4 << 20;
/// Maximum raft entries applied before their changes are made visible to readers.
pub(crate) const APPLY_BATCH_ENTRIES: usize = 1024;
/// The work after which a batch of applied entries ends, in units of about a microsecond. The other limits do not bound
/// it, because a small entry can ask for much work.
pub(crate) const APPLY_BATCH_WORK: usize = 10_000;
/// Entry capacity that the in-memory raft log retains when it shrinks, at about 100 bytes per entry.
pub(crate) const LOG_ENTRIES_CAPACITY: usize = 8192;
/// Bytes of proposals that may wait to be applied. A small memory budget lowers it.
pub(crate) const PROPOSALS_PENDING_BYTES_MAX: usize = 64 << 20;
const _: () = assert!(RAFT_UNCOMMITTED_BYTES_MAX > 5 * PROPOSALS_PENDING_BYTES_MAX as u64);
/// The response to a batch of TTL requests ends once its keys take this much memory. The remaining requests are
/// retried.
pub(crate) const LEASE_ANSWER_KEY_BYTES: usize = 512 << 10;
/// Maximum leases whose remaining TTL one lease checkpoint proposal records.
pub(crate) const LEASE_CHECKPOINTS_PER_ITERATION: usize = 1000;

const _: () = assert!(UNSTORED_BYTES_MAX > CHECKPOINT_DIRTY_BYTES);

// Limits of the server's mailboxes, snapshots, memory budget and shutdown.

/// Bound proposals of one sender that a leader accepts beyond a missing one. Later ones must be sent again.
pub(crate) const BOUND_PROPOSAL_GAPS_MAX: usize = 1 << 16;
/// Processes of one member whose bound proposals a leader remembers.
pub(crate) const BOUND_PROPOSAL_SENDERS_MAX: usize = 16;
/// How long a voter that has found the leader's process gone grants pre-votes before it follows that leader again. It
/// is also how long any member may be without a leader before it refuses the calls that require one.
pub(crate) const LEADER_LOSS_WINDOW: Duration = Duration::from_millis(200);
/// The most election timeouts that a member adds to its own while it waits for votes from slow disks. The wait doubles
/// if a better candidate has asked for its vote.
pub(crate) const VOTE_GRACE_ELECTIONS_MAX: usize = 3;
/// The most election timeouts that a leader with a stalled WAL assumes each sync of a change of leader to take.
pub(crate) const HANDOVER_SYNC_ELECTIONS_MAX: u32 = 2;
/// Entries that a member with a stalled WAL write receives and applies beyond its last durable one.
pub(crate) const STALLED_WAL_ENTRIES_MAX: u64 = 1 << 16;
/// How long the peer transport waits for the log core to accept or reject a received snapshot.
pub const SNAPSHOT_ACCEPT_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the peer transport polls for the log core's decision on a snapshot.
pub const SNAPSHOT_ACCEPT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The size that the event window keeps at low write rates, if the memory pool has room.
pub(crate) const WINDOW_BYTES_MIN: usize = 2 << 20;
/// The largest size to which the event window is trimmed. A small memory budget lowers it.
pub(crate) const WINDOW_BYTES_MAX: usize = 96 << 20;
/// The size that the resident set keeps without reads, however little data there is.
pub(crate) const RESIDENT_BYTES_MIN: usize = 4 << 20;
/// Maximum size of a serve core's page cache.
pub(crate) const SERVE_CORE_CACHE_BYTES: usize = 32 << 20;
/// Bytes by which a gRPC message may exceed `--max-request-bytes`.
pub const GRPC_OVERHEAD_BYTES: usize = 512 << 10;
/// The least time allowed at shutdown for pending proposals to commit.
pub(crate) const SHUTDOWN_COMMIT: Duration = Duration::from_secs(1);
/// The most time allowed at shutdown for pending proposals to commit. Calls must fail before their connections are
/// closed.
const SHUTDOWN_COMMIT_MAX: Duration = Duration::from_secs(4);

/// The time allowed at shutdown for pending proposals to commit. It includes the leadership transfer, so it grows with
/// the delays that the election timeout is set for.
pub fn shutdown_commit_time(election_timeout: Duration) -> Duration {
    election_timeout.clamp(SHUTDOWN_COMMIT, SHUTDOWN_COMMIT_MAX)
}

/// A read that pins an old page store commit for longer is aborted, if it also holds over [`PIN_OLD_BYTES_MAX`].
pub const PIN_AGE_MAX: Duration = Duration::from_secs(600);
/// Readers that together block reuse of more than this many bytes of the page file are aborted.
pub const PIN_BYTES_MAX: u64 = 4 << 30;
/// Replaces [`PIN_BYTES_MAX`] for readers older than [`PIN_AGE_MAX`]. Age alone is no reason to abort, since backups
/// can be slow.
pub(crate) const PIN_OLD_BYTES_MAX: u64 = 1 << 30;

// How the log core's background work follows the load that flow control measures.

const _: () = assert!(2 * ringd_flow::limits::WINDOW_BYTES_MAX <= PROPOSALS_PENDING_BYTES_MAX as u64);

// Hard bounds for a member that is stalled or full.

/// The largest put that an empty store accepts despite NOSPACE. A compaction keeps the tombstones of its own revision,
/// so they can be freed only after one more write.
pub(crate) const UNBLOCKING_PUT_BYTES_MAX: usize = 1024;
/// A write above this size is compared with the volumes' free space. A smaller one fits into the preallocated WAL
/// segment, and leaves about half of it for deletions.
pub const LARGE_WRITE_BYTES: usize = 32 << 20;
/// So is a write that stores this much more than its entry. A smaller one fits into the page file's smallest reserve.
pub(crate) const LARGE_EXPANSION_BYTES: usize = 4 << 20;
/// The longest entry whose cost the log core estimates again when it leaves the queue.
pub(crate) const ESTIMATED_ENTRY_BYTES_MAX: usize = 64 << 10;
/// The tombstones that a compaction keeps count as 1/N of the index's memory share less than they take, and never as
/// more than the rest of it. The index can exceed its share by that much until the next compaction.
pub(crate) const KEPT_TOMBSTONES_INDEX_MARGIN: usize = 4;
// Otherwise they could keep NOSPACE from being disarmed.
const _: () = assert!((KEPT_TOMBSTONES_INDEX_MARGIN as u64) < SPACE_MARGIN_PART);

// Limits for the peer transport.

/// Largest message on a member's message stream. Same as etcd.
pub const MESSAGE_BYTES_MAX: usize = 512 << 20;
/// Largest append on a member's msgapp stream. It exceeds the largest gRPC message, because a follower that refused an
/// entry could never pass it, and the leader's `--max-request-bytes` may be higher than its own.
pub(crate) const APPEND_MESSAGE_BYTES_MAX: usize = u32::MAX as usize + (1 << 20);
/// Maximum entries per message. Exceeds the number of minimal entries that fit in a 1 MiB append.
pub(crate) const MESSAGE_ENTRIES_MAX: usize = 1 << 18;
/// Maximum size of a message or ReadIndex context. etcd uses 8-byte IDs and strings of up to 16 bytes.
pub(crate) const CONTEXT_BYTES_MAX: usize = 1024;
/// Maximum members in a raft configuration.
pub(crate) const CONFIGURATION_MEMBERS_MAX: usize = 1024;
/// Highest accepted term or index. Far from overflow, and unreachable by counting.
pub const POSITION_MAX: u64 = 1 << 62;

const _: () = assert!(RAFT_MESSAGE_BYTES_MAX < MESSAGE_BYTES_MAX as u64);

// Limits for waking the serve cores that have watches, and for progress hints.

/// Applying more key changes than this at once wakes every thread that has watches, whatever the keys.
pub(crate) const WATCH_FILTERED_RECORDS_MAX: usize = 32;
/// Bytes of changes to unwatched keys after which a thread with watches is woken to move their cursor past them.
pub(crate) const WATCH_SKIPPED_BYTES_MAX: u64 = 1 << 20;
/// Progress hints in one message between cores or members.
pub const PROGRESS_HINTS_PER_MESSAGE: usize = 128;
