//! When a checkpoint is made, from what, and what follows it.
//!
//! Order (rules 5 and 12): the commit index of the cut becomes durable in the log; the page store writes data,
//! barrier, meta, barrier; the new root is published; only then the window is trimmed, a snapshot record is written and
//! the log is released. A checkpoint that finds no room is given up and tried again; nothing is lost by that.

use super::compression::Compression;
use super::conf_state;
use super::cut::Deletions;
use super::retention::Retention;
use super::views::Views;
use crate::consensus::node::Node;
use crate::consensus::position::Position;
use crate::consensus::replica::Replica;
use crate::io::disk::{Completion, Disk};
use crate::limits::pages::{INDEX_OVER_TOMBSTONE_BYTES, MIGRATION_PAUSE, RESERVE_TOMBSTONES_BYTES_MAX};
use crate::limits::{
    CHECKPOINT_GARBAGE_PERCENT, CHECKPOINT_INTERVAL, CHECKPOINT_NO_PROGRESS_MAX, CHECKPOINT_QUOTA_PAUSE,
    CHECKPOINT_REMOVED_MAX, CHECKPOINT_RETRY, CHECKPOINT_RETRY_DOUBLINGS, CHECKPOINT_SPACE_RETRY, PIN_AGE_MAX,
    PIN_BYTES_MAX, PIN_OLD_BYTES_MAX,
};
use crate::log_core::fatal::Fatal;
use crate::log_core::mailbox::replies::Waiter;
use crate::log_core::memory::Memory;
use crate::log_core::options::Options;
use crate::pages::{Aborted, Commit, Migration, PageStore, Progress, Root, StoreFailure};
use crate::state::{Changes, State};
use crate::wal::Ticket;
use bytes::Bytes;
use std::time::Duration;

/// What the member is short of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pressure {
    /// Nothing.
    None,
    /// Room by the quota. Checkpoints make the file smaller, as long as it holds what nobody needs.
    Quota,
    /// Room on the disk, or below the page file's limit. Checkpoints may use the reserve.
    Disk,
}

/// What a step of the checkpoints led to.
pub enum Event {
    /// Nothing that concerns others.
    None,
    /// More can be done at once.
    Busy,
    /// A checkpoint became durable.
    Committed(Committed),
    /// There was no room; writes ought to be refused until a later one succeeds.
    NoSpace(String),
    /// A page that the checkpoint needed is damaged.
    Corrupt(String),
    /// A page that the checkpoint needed could not be read this time.
    Unreadable(String),
}

/// A durable checkpoint.
pub struct Committed {
    /// The new root.
    pub root: Root,
    /// The last entry it contains.
    pub position: Position,
    /// Who asked for it.
    pub waiters: Vec<Waiter>,
    /// What its last write took, whose length does not depend on how much there was to store, and for how long entries
    /// waited for it.
    pub took: Duration,
}

/// A cut that has not become durable yet.
struct Pending {
    changes: Changes,
    membership: Bytes,
    /// What deleting all keys would add to the page file.
    tombstone_bytes: usize,
    /// The commit index of the cut is durable with this ticket.
    ticket: Ticket,
}

/// Makes checkpoints of one state into one page store.
pub struct Checkpoints {
    store: PageStore,
    /// What of the log stays behind them.
    retention: Retention,
    memory: Memory,
    /// Bytes of entries applied since the last checkpoint was cut, and since the one before became durable.
    dirty_bytes: u64,
    cut_bytes: u64,
    /// Since when entries wait for the next checkpoint to become durable.
    apply_blocked_since: Option<Duration>,
    /// Whether a checkpoint is wanted before it is due: a member waits for it to be sent, or there is time for it.
    is_wanted: bool,
    /// Who waits for the next checkpoint, and for the one that is under way.
    next_waiters: Vec<Waiter>,
    running_waiters: Vec<Waiter>,
    /// Whether the next one is to make the file shorter, however little that is.
    shrink: bool,
    pending: Option<Pending>,
    running: Option<Position>,
    deletions: Deletions,
    compression: Compression,
    /// A cut whose checkpoint was given up: it is part of the next one.
    uncommitted: Option<Changes>,
    last_at: Duration,
    /// When the last write of the running checkpoint was handed to the disk.
    committing_since: Option<Duration>,
    retry_at: Duration,
    /// Checkpoints given up since the last that was not.
    failures: u32,
    /// Why the last of those aborted, and whether it lacked space.
    last_failure: Option<String>,
    is_out_of_space: bool,
    /// Whether apply continues past the limit for unstored changes.
    may_overrun: bool,
    /// Whether startup is still replaying the WAL.
    pub is_replaying: bool,
    /// What there was of the file and to be deleted when the last checkpoint began.
    extent: u64,
    /// Consecutive checkpoints that were made to free space and freed none.
    fruitless: u32,
    /// A reader that keeps more than this of the file from reuse is ended, in bytes.
    pub pin_bytes_max: u64,
}

impl Checkpoints {
    /// Checkpoints into `store`.
    pub fn new(store: PageStore, options: &Options) -> Checkpoints {
        Checkpoints {
            store,
            retention: Retention::new(options.catchup_entries, options.memory.catchup_max()),
            memory: options.memory,
            dirty_bytes: 0,
            cut_bytes: 0,
            apply_blocked_since: None,
            is_wanted: false,
            next_waiters: Vec::new(),
            running_waiters: Vec::new(),
            shrink: false,
            pending: None,
            running: None,
            deletions: Deletions::default(),
            compression: Compression::default(),
            uncommitted: None,
            last_at: Duration::ZERO,
            committing_since: None,
            retry_at: Duration::ZERO,
            failures: 0,
            last_failure: None,
            is_out_of_space: false,
            may_overrun: false,
            is_replaying: false,
            extent: 0,
            fruitless: 0,
            pin_bytes_max: PIN_BYTES_MAX,
        }
    }

    /// The page store.
    pub fn store(&self) -> &PageStore {
        &self.store
    }

    /// Compression jobs and the migration to format 2.
    pub fn compression(&mut self) -> &mut Compression {
        &mut self.compression
    }

    /// Has later checkpoints compress the format-1 values that startup found.
    pub fn begin_migration(&mut self, migration: Migration) {
        self.compression.begin_migration(migration, &self.store);
    }

    /// The log core's shares of the memory budget.
    pub fn memory(&self) -> Memory {
        self.memory
    }

    /// Bytes of entries that no durable checkpoint has.
    pub fn unstored_bytes(&self) -> u64 {
        self.dirty_bytes + self.cut_bytes
    }

    /// Bytes that the page file has, and those on their way there.
    pub fn size(&self) -> u64 {
        self.store.size() + self.unstored_bytes()
    }

    /// Counts bytes of entries that were applied.
    pub fn count_applied(&mut self, bytes: u64) {
        self.dirty_bytes += bytes;
    }

    /// Whether apply must wait for a checkpoint to take what it has made (rule 19).
    pub fn is_saturated(&self) -> bool {
        self.is_over_limit() && !self.may_overrun
    }

    /// Whether unstored changes exceed their share of the memory budget.
    pub fn is_over_limit(&self) -> bool {
        self.unstored_bytes() > self.memory.unstored_max
    }

    /// Whether the last checkpoint aborted for lack of space.
    pub fn is_out_of_space(&self) -> bool {
        self.is_out_of_space
    }

    /// Why the last checkpoint aborted, if it did.
    pub fn last_failure(&self) -> Option<&str> {
        self.last_failure.as_deref()
    }

    /// Decides whether apply waits for a checkpoint that fails. On a full disk it doesn't, or it would never reach the
    /// deletion and the compaction that free space; nor at startup, which would never finish. Admission bounds a
    /// single voter's log. Any other member applies a bounded amount, since the rest of its cluster may keep writing.
    pub fn update_overrun(&mut self, node: &Node) {
        let is_bounded = || {
            let applied = node.entry_bytes() - node.unapplied_bytes();
            node.is_sole_voter() || applied <= self.memory.full_disk_admission_max() + 2 * self.memory.pending_max
        };
        self.may_overrun = self.failures > 0 && (self.is_replaying || self.is_out_of_space && is_bounded());
    }

    /// Drops stored records as new ones arrive, a few blocks at a time, so that the window can reuse their memory.
    pub fn trim_window(&self, state: &mut State) {
        state
            .window_mut()
            .trim(self.store.root().fields().revision, self.memory.window);
    }

    /// Notes that entries wait for that.
    pub fn mark_apply_blocked(&mut self, now: Duration) {
        self.apply_blocked_since.get_or_insert(now);
    }

    /// Makes one as soon as it can be, for whom it is answered.
    pub fn request(&mut self, waiter: Waiter, shrink: bool) {
        self.next_waiters.push(waiter);
        self.shrink |= shrink;
    }

    /// Takes those who wait for one: it does not come.
    pub fn take_waiters(&mut self) -> impl Iterator<Item = Waiter> {
        self.next_waiters.drain(..).chain(self.running_waiters.drain(..))
    }

    /// Has what is in memory only stored soon: there is time for it, and it need not be held any longer.
    pub fn request_checkpoint(&mut self, state: &State) {
        self.is_wanted |= !self.covers(state);
    }

    /// Whether that has been done, or given up.
    pub fn is_checkpoint_done(&self) -> bool {
        !self.is_wanted && !self.is_active()
    }

    /// Whether the last durable checkpoint has all of the state.
    pub fn covers(&self, state: &State) -> bool {
        self.store.root().fields().applied_index >= state.applied_index()
    }

    /// Whether a checkpoint is under way or waits for the log.
    pub fn is_active(&self) -> bool {
        self.pending.is_some() || self.running.is_some()
    }

    /// Whether there is room again after a checkpoint was given up for want of it: a later one is durable, and the next
    /// need not be urgent.
    pub fn has_space(&self) -> bool {
        !self.is_active() && self.uncommitted.is_none() && self.store.is_idle() && self.store.has_room()
    }

    /// Whether now is the time for one: enough in the window that the store lacks, or enough records removed, or
    /// anything new for long enough. Without room on the disk one is tried from time to time, even an empty one: it
    /// makes usable what earlier ones freed, and finds out whether the disk has room again. Without room by the quota
    /// they follow each other for as long as that gives room back.
    fn is_due(&self, now: Duration, state: &State, pressure: Pressure) -> bool {
        if self.is_active() || !self.store.is_idle() || now < self.retry_at {
            return false;
        }
        match pressure {
            _ if !self.next_waiters.is_empty() => return true,
            _ if self.migrates(pressure) && now >= self.last_at + MIGRATION_PAUSE => return true,
            Pressure::Disk if now >= self.last_at + self.quota_pause().min(CHECKPOINT_SPACE_RETRY) => return true,
            Pressure::Quota
                if now >= self.last_at + self.quota_pause() && self.has_garbage(state, self.dirty_bytes) =>
            {
                return true;
            }
            _ => {}
        }
        let due_bytes = if self.is_wanted { 0 } else { self.memory.checkpoint_at };
        (!self.covers(state) || self.has_removed(state))
            && (self.dirty_bytes >= due_bytes
                || self.deletions.queued() >= CHECKPOINT_REMOVED_MAX
                || now >= self.last_at + CHECKPOINT_INTERVAL)
    }

    /// Whether the next checkpoint continues the migration. It needs space, and must not be why checkpoints fail.
    fn migrates(&self, pressure: Pressure) -> bool {
        self.compression.is_migrating() && pressure != Pressure::Disk && self.failures == 0 && !self.is_replaying
    }

    /// Whether there will soon be more room by the quota, without anybody's doing.
    pub fn is_reclaiming_space(&self, state: &State) -> bool {
        let is_pending = |pending: &Pending| !pending.changes.removed.is_empty();
        let is_removing = self.pending.as_ref().is_some_and(is_pending) || self.deletions.is_in_flight();
        self.fruitless < CHECKPOINT_NO_PROGRESS_MAX && (is_removing || self.has_garbage(state, 0))
    }

    /// Time between checkpoints that are made to free space: longer and longer while they don't help, as when readers
    /// hold what could go.
    fn quota_pause(&self) -> Duration {
        (CHECKPOINT_QUOTA_PAUSE * (1 << self.fruitless.min(16))).min(CHECKPOINT_INTERVAL)
    }

    /// Whether records that a compaction removed are stored still.
    pub fn has_removed(&self, state: &State) -> bool {
        self.deletions.queued() > 0 || state.has_removed()
    }

    /// Whether a good part of what the quota counts may be of no use: records that compaction removed, pages that were
    /// freed, or `dirty_bytes`, of which a checkpoint finds out what they are.
    fn has_garbage(&self, state: &State, dirty_bytes: u64) -> bool {
        let (size, in_use) = (self.store.size(), self.store.size_in_use());
        let garbage = size.saturating_sub(in_use) + dirty_bytes;
        self.has_removed(state) || garbage * 100 > (size + dirty_bytes) * CHECKPOINT_GARBAGE_PERCENT
    }

    /// Cuts the state if it is time for that. `is_apply_idle`: no entry is half applied.
    pub fn cut_if_due<D: Disk>(
        &mut self,
        disk: &mut D,
        replica: &mut Replica,
        state: &mut State,
        is_apply_idle: bool,
        pressure: Pressure,
        now: Duration,
    ) {
        self.is_wanted |= replica.node_ref().take_snapshot_wanted();
        if is_apply_idle && self.is_due(now, state, pressure) {
            self.is_wanted = false;
            self.cut(replica, state);
            replica.pump(disk, now);
        }
    }

    /// Cuts the state now; what it holds is stored once the log has its commit index.
    pub fn cut(&mut self, replica: &mut Replica, state: &mut State) {
        assert!(!self.is_active());
        self.running_waiters.append(&mut self.next_waiters);
        let ticket = replica.save_commit();
        let membership = conf_state::encode(replica.node_ref().conf_state(), replica.identity());
        self.cut_bytes = std::mem::take(&mut self.dirty_bytes);
        let mut changes = state.take_changes();
        if let Some(mut earlier) = self.uncommitted.take() {
            earlier.updates.append(&mut changes.updates);
            earlier.removed.append(&mut changes.removed);
            changes.updates = earlier.updates;
            changes.removed = earlier.removed;
            changes.removed.sort_unstable();
        }
        (self.compression).cut(&changes, state.window().large_bytes(), &mut self.store);
        let index = state.keys();
        self.pending = Some(Pending {
            changes,
            membership,
            tombstone_bytes: index.bytes().saturating_sub(index.keys() * INDEX_OVER_TOMBSTONE_BYTES),
            ticket,
        });
    }

    /// Whether the token is the page store's.
    pub fn owns(&self, token: u64) -> bool {
        self.store.owns(token)
    }

    /// Takes the end of an operation of the page store's.
    pub fn completed(&mut self, completion: Completion) -> Result<(), StoreFailure> {
        self.store.completed(completion)
    }

    /// Goes on, by a bounded amount of work.
    pub fn step(
        &mut self,
        disk: &mut dyn Disk,
        durable: Ticket,
        now: Duration,
        pressure: Pressure,
    ) -> Result<Event, StoreFailure> {
        log_warnings(&mut self.store);
        if self.store.is_idle() {
            match self
                .pending
                .take_if(|pending| pending.ticket <= durable && self.compression.is_ready())
            {
                Some(pending) => self.begin(pending, now, pressure),
                None => return Ok(Event::None),
            }
        }
        let progress = self.store.step(disk)?;
        if self.store.is_committing() {
            self.committing_since.get_or_insert(now);
        }
        Ok(match progress {
            Progress::Idle | Progress::Waiting => Event::None,
            Progress::Busy => Event::Busy,
            Progress::Committed(commit) => self.committed(commit, now),
            Progress::Aborted(reason) => self.aborted(reason, now),
        })
    }

    fn begin(&mut self, pending: Pending, now: Duration, pressure: Pressure) {
        self.track_reclaimed_space(pressure);
        let (changes, stored_main) = (pending.changes, self.store.root().fields().revision);
        // Either way may be the one that fits, so they take turns.
        let omit_tombstones = self.is_out_of_space && self.failures.is_multiple_of(2);
        let mut cut = self
            .deletions
            .cut(&changes, pending.membership, stored_main, omit_tombstones);
        cut.urgent = pressure == Pressure::Disk;
        let migrates = self.migrates(pressure);
        self.compression.begin(&mut cut, migrates);
        cut.shortens = std::mem::take(&mut self.shrink);
        cut.now_ms = now.as_millis() as u64;
        self.running = Some(Position {
            index: changes.applied_index,
            term: changes.applied_term,
        });
        self.uncommitted = Some(changes);
        self.store
            .set_extra_reserve(pending.tombstone_bytes.min(RESERVE_TOMBSTONES_BYTES_MAX));
        if let Err(error) = self.store.begin(cut) {
            unreachable!("the state makes only cuts that the format holds: {error}");
        }
    }

    /// Notes whether the checkpoint before this one helped: whether the file, what of it is in use, or what is to be
    /// deleted is less than before.
    fn track_reclaimed_space(&mut self, pressure: Pressure) {
        let extent = self.store.size() + self.store.size_in_use() + self.deletions.queued() as u64;
        self.fruitless = match pressure {
            Pressure::Quota | Pressure::Disk if extent >= self.extent => self.fruitless.saturating_add(1),
            _ => 0,
        };
        self.extent = extent;
    }

    fn committed(&mut self, commit: Commit, now: Duration) -> Event {
        let since = [self.committing_since.take(), self.apply_blocked_since.take()];
        let took = since.into_iter().flatten().map(|since| now.saturating_sub(since)).sum();
        self.cut_bytes = 0;
        self.uncommitted = None;
        self.compression.committed();
        self.deletions.committed(commit.remaining_deletes);
        self.last_at = now;
        (self.failures, self.last_failure, self.is_out_of_space) = (0, None, false);
        self.expire_pins(now);
        let position = self.running.take().expect("a checkpoint was running");
        Event::Committed(Committed {
            root: commit.root,
            position,
            waiters: std::mem::take(&mut self.running_waiters),
            took,
        })
    }

    /// What follows a checkpoint that became durable, in the order of the module's description. `views` are to have its
    /// root, unless an entry is half applied: then that publishes when it is done, with the newest root.
    pub fn conclude(
        &mut self,
        committed: &Committed,
        views: Option<&mut Views>,
        replica: &mut Replica,
        state: &mut State,
        pressure: Pressure,
        now: Duration,
    ) -> Result<(), Fatal> {
        let Committed { root, position, .. } = committed;
        if let Some(views) = views {
            views.publish(state, replica.node_ref(), root.clone());
        }
        state.window_mut().trim(root.fields().revision, self.memory.window);
        let conf_state = conf_state::decode(&root.fields().membership).map_err(|error| Fatal::Entry {
            index: position.index,
            reason: format!("the membership of its checkpoint: {error}"),
        })?;
        self.is_wanted &= state.applied_index() > position.index;
        let stored_bytes = self.store.size_in_use();
        let is_full = pressure == Pressure::Disk;
        let retained = self
            .retention
            .retained_after(position.index, stored_bytes, is_full, replica, now);
        replica.checkpointed(*position, conf_state, retained);
        // The older of the two meta pages may have to be fallen back to (rule 6).
        replica
            .wal()
            .release_to(self.store.log_needed_after(), retained.on_disk_after);
        Ok(())
    }

    /// Notes whom snapshots are on their way to: they need what follows in the log.
    pub fn track_snapshots(&mut self, node: &Node, now: Duration) {
        self.retention.track_snapshots(node, now);
    }

    /// Removes what the log keeps without needing it: somebody wants the room.
    pub fn release_spare_wal(&self, replica: &mut Replica) {
        replica.wal().release_to(self.store.log_needed_after(), u64::MAX);
        replica.wal().free_space();
    }

    /// Readers that hold an old state for too long, or too much of the file by it, are ended (rule 8).
    fn expire_pins(&mut self, now: Duration) {
        for pin in self.store.pins(now.as_millis() as u64) {
            let is_old = pin.age_ms > PIN_AGE_MAX.as_millis() as u64 && pin.held_bytes > PIN_OLD_BYTES_MAX;
            if is_old || pin.held_bytes > self.pin_bytes_max {
                tracing::warn!(
                    age_ms = pin.age_ms,
                    held_bytes = pin.held_bytes,
                    "ended reads of an old state"
                );
                self.store.expire(pin.generation);
            }
        }
    }

    fn aborted(&mut self, reason: Aborted, now: Duration) -> Event {
        self.dirty_bytes += std::mem::take(&mut self.cut_bytes);
        self.running = None;
        self.next_waiters.append(&mut self.running_waiters);
        self.deletions.aborted();
        if matches!(reason, Aborted::Corrupt(_)) {
            self.compression.skip_migrating();
        }
        self.retry_at = now + (CHECKPOINT_RETRY * (1 << self.failures.min(CHECKPOINT_RETRY_DOUBLINGS)));
        self.failures += 1;
        self.last_failure = Some(format!("page file {}: {reason}", self.store.path().display()));
        self.is_out_of_space = matches!(reason, Aborted::DiskFull(_) | Aborted::Limit { .. });
        // What readers hold may be what is missing.
        self.expire_pins(now);
        match reason {
            Aborted::DiskFull(_) => {
                let path = self.store.path().display();
                Event::NoSpace(format!("the file system of {path} is full: {reason}"))
            }
            Aborted::Limit { .. } => Event::NoSpace(reason.to_string()),
            Aborted::Corrupt(_) => Event::Corrupt(format!("page file {}: {reason}", self.store.path().display())),
            // A read that failed says nothing of what is stored: the checkpoint is tried again.
            Aborted::Read(_) => Event::Unreadable(reason.to_string()),
        }
    }
}

/// Tells the log what the page store noticed and went on with.
pub fn log_warnings(store: &mut PageStore) {
    for warning in store.take_warnings() {
        tracing::warn!("{warning}");
    }
}
