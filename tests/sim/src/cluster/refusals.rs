//! Judges each refusal of a write, and each write that a quota should have refused.
//!
//! The facts are the model, the simulated volume and the simulation's own clients. None is a figure that the server
//! computes to admit writes, since a check would follow its error.
//!
//! 1. **Quota.** A member raises NOSPACE for its quota only if the model's uncompacted records and the write reach the
//!    quota, beside [`EMPTY_STORE_BYTES`] and [`UNSETTLED_BYTES`]. `alarms` has the rule for the index.
//! 2. **NoSpace.** A write that adds data may be refused while NOSPACE is raised or may be raised. Any write may be
//!    refused while the member's volume is short, or the volumes of so many peers that the others are no quorum. A
//!    volume is short from an operation that it fails with ENOSPC until the member has had time to try again.
//! 3. **Waiting for space.** A refusal for a volume was wrong if the member's checkpoints and removals of segments
//!    then make room for its next WAL segment within [`SEGMENT_WAIT`] of the first failure to allocate it.
//! 4. **TooManyRequests** needs a load or a stall. Under a load, the member's unanswered writes exceed its memory for
//!    them. In a stall, the write has used up half of its time, and still waits for an earlier write or for the disk.
//! 5. **Above the quota.** No write that adds data succeeds if, all the time since it was sent, the model's uncompacted
//!    records have filled the quota.

use crate::load::is_noise;
use crate::model::{ModelKeyVersion, Op, ReferenceKvStore};
use ringd_disk::faulty::{CompletedDiskOp, FaultyDisk};
use ringd_storage::limits::pages::{KEY_MAX_BYTES, UNCOMPRESSED_VALUE_MAX_BYTES};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::time::Duration;

/// The fewest and the most bytes that a stored record takes beside its key and its value.
const RECORD_BYTES_MIN: u64 = 16;
const RECORD_BYTES_MAX: u64 = 64;
/// What etcd charges a put for its metadata before it is applied.
const PUT_BYTES: u64 = 256;
/// What a store counts without records, with its leases.
const EMPTY_STORE_BYTES: u64 = 32 << 10;
/// The uncheckpointed and the compacted records that are too few for a write to wait for.
const UNSETTLED_BYTES: u64 = 128 << 10;
/// The time in which a member tries a short volume again. Its longest pause is eight seconds, on a clock that drifts.
const RETRY_TIME: Duration = Duration::from_secs(10);
/// A member's loop runs at least this often, so a longer gap is a pause or a leap of time, in which it retries nothing.
const TICK: Duration = Duration::from_millis(100);
/// How long a write waits for the WAL's next segment.
const SEGMENT_WAIT: Duration = Duration::from_millis(500);
/// The time that a write has if it names no deadline.
const WRITE_TIMEOUT: Duration = Duration::from_secs(7);
/// A write still counts as stalled this long after the cause has ended.
const STALL_GAP: Duration = Duration::from_secs(1);

/// The most that a write adds to the store; 0 if it adds no data.
fn added_bytes_max(op: &Op) -> u64 {
    match op {
        Op::Put(put) => PUT_BYTES + (put.key.len() + put.value.len()) as u64,
        Op::Grant { .. } => PUT_BYTES,
        Op::Txn { then, otherwise, .. } => {
            let branch = |ops: &[Op]| ops.iter().map(added_bytes_max).sum::<u64>();
            branch(then).max(branch(otherwise))
        }
        _ => 0,
    }
}

/// Bounds for the stored size of records, in bytes.
#[derive(Clone, Copy, Default)]
struct StoredSize {
    min: u64,
    max: u64,
}

impl StoredSize {
    fn of(record: &ModelKeyVersion, may_compress: bool) -> StoredSize {
        let key = record.key.len();
        let value = record.value.len();
        let is_whole = !may_compress || value <= UNCOMPRESSED_VALUE_MAX_BYTES || is_noise(&record.value);
        let key_min = if key <= KEY_MAX_BYTES || !may_compress { key } else { 0 };
        let value_min = if is_whole { value } else { 0 };
        StoredSize {
            min: RECORD_BYTES_MIN + (key_min + value_min) as u64,
            max: RECORD_BYTES_MAX + (key + value) as u64,
        }
    }

    fn add(&mut self, other: StoredSize) {
        self.min += other.min;
        self.max += other.max;
    }
}

/// Compares the model with a member's quota, across its lifetimes.
pub struct QuotaAudit {
    quota_bytes: u64,
    may_compress: bool,
    /// The size of each record in the model's history.
    records: Vec<StoredSize>,
    compact_revision: i64,
    uncompacted: StoredSize,
    /// The most that the uncompacted records have taken in the last loop iteration.
    highest: u64,
    /// Whether the quota may have had room after the previous loop iteration.
    had_room: bool,
}

impl QuotaAudit {
    pub fn new(quota_bytes: u64, may_compress: bool) -> QuotaAudit {
        QuotaAudit {
            quota_bytes,
            may_compress,
            records: Vec::new(),
            compact_revision: -1,
            uncompacted: StoredSize::default(),
            highest: 0,
            had_room: true,
        }
    }

    /// Adds the records that the model has got in a loop iteration, and then removes those that it has compacted.
    pub fn follow_model(&mut self, model: &ReferenceKvStore) {
        for record in &model.history()[self.records.len()..] {
            let size = StoredSize::of(record, self.may_compress);
            self.records.push(size);
            self.uncompacted.add(size);
        }
        self.highest = self.uncompacted.max;
        if std::mem::replace(&mut self.compact_revision, model.compact_revision()) != model.compact_revision() {
            self.uncompacted = StoredSize::default();
            for (record, size) in model.history().iter().zip(&self.records) {
                if model.is_uncompacted(record) {
                    self.uncompacted.add(*size);
                }
            }
        }
    }

    /// Whether the quota may have had room now or at the last call (rule 5).
    pub fn has_had_room(&mut self) -> bool {
        let has_room = self.uncompacted.min < self.quota_bytes;
        std::mem::replace(&mut self.had_room, has_room) || has_room
    }

    /// Whether the quota may have no room for a write of `bytes` (rule 1).
    pub fn may_be_full(&self, bytes: u64) -> bool {
        EMPTY_STORE_BYTES + UNSETTLED_BYTES + self.highest + bytes >= self.quota_bytes
    }
}

/// A write that has had no reply.
struct UnansweredWrite {
    entry_bytes: usize,
    added_bytes_max: u64,
    sent_at: Duration,
    deadline: Duration,
    /// When it last had an earlier write or the disk to wait for.
    stalled_at: Option<Duration>,
    /// Whether the quota may have had room since it was sent.
    had_room: bool,
}

/// A time in which the volume has no space for the WAL's next segment.
struct SegmentShortage {
    since: Duration,
    /// The volume's capacity, unless that has changed since.
    capacity: Option<u64>,
    /// The first write that was refused for it.
    refused: Option<u64>,
}

/// What the simulation knows of one process's writes and volume. Times are on the member's clock.
#[derive(Default)]
pub struct RefusalAudit {
    writes: BTreeMap<u64, UnansweredWrite>,
    now: Duration,
    is_disk_busy: bool,
    /// For how long the member has run with an idle disk. Only in that time can it be expected to try again.
    idle_time: Duration,
    /// The `idle_time` until which the volume is short, and until which that of each peer is known to be.
    short_until: Duration,
    peers_short_until: BTreeMap<u64, Duration>,
    segment_shortage: Option<SegmentShortage>,
}

impl RefusalAudit {
    pub fn on_write(&mut self, token: u64, op: &Op, entry_bytes: usize, now: Duration, deadline: Option<Duration>) {
        let write = UnansweredWrite {
            entry_bytes,
            added_bytes_max: added_bytes_max(op),
            sent_at: now,
            deadline: deadline.unwrap_or(now + WRITE_TIMEOUT),
            stalled_at: None,
            had_room: false,
        };
        self.writes.insert(token, write);
    }

    pub fn on_reply(&mut self, token: u64) {
        self.writes.remove(&token);
    }

    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// The most that one of the unanswered writes adds to the store.
    pub fn largest_write_bytes(&self) -> u64 {
        self.writes
            .values()
            .map(|write| write.added_bytes_max)
            .max()
            .unwrap_or(0)
    }

    /// Records that the quota may have room now.
    pub fn on_room(&mut self) {
        self.writes.values_mut().for_each(|write| write.had_room = true);
    }

    /// Records that the member has polled a peer whose volume is short.
    pub fn on_short_peer(&mut self, peer: u64) {
        self.peers_short_until.insert(peer, self.idle_time + RETRY_TIME);
    }

    pub fn is_volume_short(&self) -> bool {
        self.idle_time < self.short_until
    }

    /// Takes the operations that the disk has completed in a loop iteration, and checks rule 3. `is_busy` is whether
    /// the member still waits for any.
    pub fn follow_disk(&mut self, disk: &mut FaultyDisk, is_busy: bool, now: Duration) -> Result<(), String> {
        if !self.is_disk_busy {
            self.idle_time += now.saturating_sub(self.now).min(TICK);
        }
        self.now = now;
        let capacity = disk.volume().capacity;
        if let Some(shortage) = &mut self.segment_shortage {
            shortage.capacity.take_if(|before| Some(*before) != capacity);
        }
        (disk.events().iter()).try_for_each(|operation| self.on_disk_operation(operation, capacity))?;
        disk.clear_events();
        let was_disk_busy = std::mem::replace(&mut self.is_disk_busy, is_busy);
        let is_disk_stalling = was_disk_busy || self.is_disk_busy || self.is_volume_short();
        // Each write but the oldest has an earlier one to wait for.
        for write in self.writes.values_mut().skip(usize::from(!is_disk_stalling)) {
            write.stalled_at = Some(now);
        }
        Ok(())
    }

    fn on_disk_operation(&mut self, operation: &CompletedDiskOp, capacity: Option<u64>) -> Result<(), String> {
        let is_next_segment = || {
            let path = &operation.path;
            path.file_name().is_some_and(|name| name == "0.tmp" || name == "1.tmp")
        };
        if operation.error == Some(Errno::NOSPC) {
            self.short_until = self.idle_time + RETRY_TIME;
            if is_next_segment() {
                self.segment_shortage.get_or_insert(SegmentShortage {
                    since: self.now,
                    capacity,
                    refused: None,
                });
            }
        } else if operation.operation == "sync"
            && is_next_segment()
            && let Some(shortage) = self.segment_shortage.take()
            && let Some(token) = shortage.refused.filter(|_| shortage.capacity.is_some())
            && self.now < shortage.since + SEGMENT_WAIT
        {
            let lasted = self.now - shortage.since;
            return Err(format!(
                "refused request {token} for its volume, which lacked space for a WAL segment for only {lasted:?}"
            ));
        }
        Ok(())
    }

    /// Checks a refusal with `NoSpace` (rule 2). `is_full` is whether NOSPACE is raised or may be raised.
    pub fn check_no_space(&mut self, token: u64, is_full: bool, voters: usize) -> Result<(), String> {
        let adds_data = self.writes.get(&token).is_some_and(|write| write.added_bytes_max > 0);
        let short_peers = self.peers_short_until.values().filter(|until| self.idle_time < **until);
        if is_full && adds_data || short_peers.count() >= voters.div_ceil(2).max(1) {
            return Ok(());
        }
        if !self.is_volume_short() {
            return Err(format!("refused request {token} with NoSpace although it has space"));
        }
        if let Some(shortage) = &mut self.segment_shortage {
            shortage.refused.get_or_insert(token);
        }
        Ok(())
    }

    /// Checks a refusal with `TooManyRequests` (rule 4). `bytes_max` is the member's memory for pending proposals.
    pub fn check_too_many_requests(&self, token: u64, bytes_max: usize) -> Result<(), String> {
        let bytes: usize = self.writes.values().map(|write| write.entry_bytes).sum();
        let is_loaded = self.writes.len() > 1 && bytes > bytes_max;
        let is_stalled = self.writes.get(&token).is_some_and(|write| {
            self.now >= (write.sent_at + write.deadline) / 2
                && write.stalled_at.is_some_and(|at| self.now <= at + STALL_GAP)
        });
        if !is_loaded && !is_stalled {
            let count = self.writes.len();
            return Err(format!(
                "refused request {token} with TooManyRequests without a stall, for {count} writes of {bytes} bytes"
            ));
        }
        Ok(())
    }

    /// Checks a write that has succeeded (rule 5).
    pub fn check_success(&self, token: u64) -> Result<(), String> {
        match self.writes.get(&token) {
            Some(write) if write.added_bytes_max > 0 && !write.had_room => {
                Err(format!("accepted request {token} although the quota was exhausted"))
            }
            _ => Ok(()),
        }
    }
}
