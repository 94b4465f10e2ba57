//! The one decision on a client's write: [`admit`] compares its cost with the member's [`Capacity`].
//!
//! Nothing is reserved, so an admitted write may end in any way. A member does not see what the others have in flight,
//! so together they can exceed a limit; `nospace` checks again after apply.

use crate::counters::Refusal;
use crate::limits::{LARGE_EXPANSION_BYTES, LARGE_WRITE_BYTES, UNBLOCKING_PUT_BYTES_MAX};
use crate::mailbox::profile::SpaceShortage;
use ringd_flow::{WaitReason, WriteCost};
use ringd_state_machine::state::forecast::Forecast;
use ringd_state_machine::state::quota::LEASE_BYTES;

/// No write waits for a checkpoint or a compaction that can free at most this much.
pub(super) const NEGLIGIBLE_BYTES: u64 = 64 << 10;
/// What a large write must leave free, for the rest of its checkpoint, a new reserve and the next WAL segment. A
/// write below this size must leave its own size.
const LARGE_WRITE_MARGIN_BYTES: u64 = 32 << 20;

/// The decision on a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Admit,
    Wait(WaitReason),
    Refuse(Refusal),
    /// The write is refused, and shows that the member is full. For the quota or the index, that raises NOSPACE.
    Exhausted(SpaceShortage),
}

/// A write that asks for admission.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Write {
    pub cost: WriteCost,
    pub entry_bytes: usize,
    /// Whether it bypasses flow control, and so waits neither for memory nor for the disk.
    pub is_urgent: bool,
}

impl Write {
    fn disk_bytes(&self) -> u64 {
        self.entry_bytes.max(self.cost.stored_bytes) as u64
    }

    /// Whether no space is allocated in advance for a write of this size. In the log of a quorum without space for it,
    /// it would block every later entry, including the deletions that free space (safety rule 8).
    pub(crate) fn is_large(&self) -> bool {
        self.entry_bytes > LARGE_WRITE_BYTES || self.cost.expansion(self.entry_bytes) > LARGE_EXPANSION_BYTES
    }

    /// Whether a large write fits into `free_bytes` of the volumes, after `pending_bytes` of others.
    pub(crate) fn fits_volumes(&self, pending_bytes: u64, free_bytes: u64) -> bool {
        pending_bytes + self.disk_bytes() + self.disk_bytes().min(LARGE_WRITE_MARGIN_BYTES) <= free_bytes
    }

    /// Logs the refusal of a large write, which no alarm and no shortage shows.
    pub(crate) fn log_refusal(&self, free_bytes: Option<u64>) {
        let bytes = self.disk_bytes();
        tracing::warn!(bytes, free_bytes, "refused a write that exceeds the free disk space");
    }
}

/// This member's admitted writes that are not applied yet.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InFlight {
    pub entry_bytes: u64,
    pub stored_bytes: u64,
    /// Whether they leave no memory for another write of this urgency.
    pub fill_memory: bool,
}

impl InFlight {
    pub(crate) fn disk_bytes(self) -> u64 {
        self.entry_bytes.max(self.stored_bytes)
    }
}

/// The quota or the index's share of the memory, and what counts against it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    pub max: u64,
    pub used: u64,
    /// The part of `used` that the next checkpoint may compress.
    pub unstored: u64,
    /// The most that a compaction which is running, or which may be proposed early, takes off `used`.
    pub history: u64,
}

/// How a write relates to a [`Limit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fit {
    Fits,
    /// Whether it fits is not known yet.
    Waits(WaitReason),
    Full,
}

impl Limit {
    pub(super) const NONE: Limit = Limit::new(u64::MAX, 0);

    pub(super) const fn new(max: u64, used: u64) -> Limit {
        Limit {
            max,
            used,
            unstored: 0,
            history: 0,
        }
    }

    /// Whether `bytes` fit after `in_flight` others. Those only cause a wait, since they may store nothing.
    pub(super) fn fit(self, in_flight: u64, bytes: u64) -> Fit {
        let needed = self.used + bytes;
        let fits_without = |freed: u64| needed.saturating_sub(freed) < self.max;
        if needed + in_flight < self.max {
            Fit::Fits
        } else if fits_without(0) || self.unstored > NEGLIGIBLE_BYTES && fits_without(self.unstored) {
            Fit::Waits(WaitReason::Quota)
        } else if self.history > NEGLIGIBLE_BYTES && fits_without(self.unstored + self.history) {
            Fit::Waits(WaitReason::History)
        } else {
            Fit::Full
        }
    }
}

/// What is left of the disks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskCapacity {
    /// Whether the writes in flight have taken the blocks that the page file has allocated for them.
    pub lacks_headroom: bool,
    /// Whether this member's disk is full, and its peers have yet to report theirs.
    pub awaits_peers: bool,
    /// While the WAL lacks its next segment: the bytes of writes that can do without one.
    pub bytes_without_segment: Option<u64>,
    /// Whether the removal of an older segment is about to make room for that, and so for the page file.
    pub expects_segment: bool,
    /// The free space of this member and of a quorum, if it was measured for a large write.
    pub free_bytes: Option<u64>,
    /// Whether every quorum has a member whose disk is full.
    pub is_full: bool,
    /// Whether the entries that failing checkpoints keep in memory have reached their limit.
    pub is_backlog_full: bool,
}

/// Which rules apply to the member.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Role {
    #[default]
    Voter,
    /// A voter of a standby cluster. Apply would refuse the cure for a full source under NOSPACE, so it raises none.
    Standby,
    /// A learner or a joining member, with what it lacks. It raises no alarm (safety rule 29).
    Learner(Option<SpaceShortage>),
}

/// What is left of a member's memory, disks, quota and index. A limit that concerns only this member is left out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    pub role: Role,
    /// The keys that one entry may delete before apply would pause.
    pub deletable_keys: usize,
    pub disk: DiskCapacity,
    pub quota: Limit,
    /// The part of the quota that live data may take by the creation of keys.
    pub creations: Limit,
    pub index: Limit,
    pub has_alarm: bool,
    /// Whether the store holds only the tombstones of its compact revision. Only a compaction at a later revision
    /// removes them, and with no key left to delete, only a put creates that revision.
    pub needs_revision: bool,
}

impl Capacity {
    /// Whether a write is the small put that such a store needs, and so passes a full disk and a full index.
    pub(super) fn is_unblocked_by(&self, stored_bytes: usize) -> bool {
        self.needs_revision && (LEASE_BYTES + 1..=UNBLOCKING_PUT_BYTES_MAX).contains(&stored_bytes)
    }
}

pub(crate) fn refusal_for(shortage: SpaceShortage) -> Refusal {
    match shortage {
        SpaceShortage::Disk => Refusal::Disk,
        SpaceShortage::Quota => Refusal::Quota,
        SpaceShortage::Index => Refusal::Index,
    }
}

/// Decides whether a write is proposed now, waits, or is refused. `forecast` decodes the write, and is called only at a
/// limit.
pub(crate) fn admit(
    write: &Write,
    in_flight: InFlight,
    capacity: &Capacity,
    forecast: impl FnOnce() -> Forecast,
) -> Admission {
    use Admission::{Admit, Exhausted, Refuse, Wait};
    let disk = &capacity.disk;
    let adds_data = write.cost.stored_bytes > 0;
    let disk_bytes = in_flight.disk_bytes() + write.disk_bytes();
    let lacks_segment = adds_data && disk.bytes_without_segment.is_some_and(|spare| disk_bytes >= spare);
    let awaits_segment = disk.expects_segment && (lacks_segment || adds_data && disk.is_full);
    let awaits_disk = disk.lacks_headroom || disk.awaits_peers || awaits_segment;
    let exceeds_volumes = (disk.free_bytes).is_some_and(|free| !write.fits_volumes(in_flight.disk_bytes(), free));
    match capacity.role {
        _ if in_flight.fill_memory && write.is_urgent => Refuse(Refusal::Memory),
        _ if in_flight.fill_memory => Wait(WaitReason::Memory),
        _ if awaits_disk && !write.is_urgent => Wait(WaitReason::Disk),
        _ if write.cost.deleted_keys > capacity.deletable_keys => Refuse(Refusal::Deletion),
        _ if exceeds_volumes || disk.is_backlog_full && !write.cost.is_remedy => Refuse(Refusal::Disk),
        _ if !adds_data => Admit,
        _ if lacks_segment => Exhausted(SpaceShortage::Disk),
        Role::Learner(lacks) => lacks.map_or(Admit, |shortage| Refuse(refusal_for(shortage))),
        Role::Standby if !disk.is_full && capacity.index.fit(0, 0) == Fit::Fits => Admit,
        Role::Standby => match (forecast().is_shrinking, disk.is_full) {
            (true, _) => Admit,
            (false, true) => Refuse(Refusal::Disk),
            (false, false) => Refuse(Refusal::Index),
        },
        Role::Voter if disk.is_full && !capacity.is_unblocked_by(write.cost.stored_bytes) => Refuse(Refusal::Disk),
        Role::Voter => admit_data(write, in_flight.stored_bytes, capacity, forecast),
    }
}

/// The part of [`admit`] that compares a write with the quota and the index. A write that would store nothing raises no
/// alarm (safety rule 55). It is proposed, and so gets its own result, unless the member is full already.
fn admit_data(write: &Write, in_flight: u64, capacity: &Capacity, forecast: impl FnOnce() -> Forecast) -> Admission {
    let stored_bytes = write.cost.stored_bytes;
    let index = if capacity.is_unblocked_by(stored_bytes) {
        Fit::Fits
    } else {
        capacity.index.fit(0, 0)
    };
    let fits = |limit: Limit| limit.fit(in_flight, stored_bytes as u64) == Fit::Fits;
    if index == Fit::Fits && fits(capacity.quota) && fits(capacity.creations) {
        return Admission::Admit;
    }
    let forecast = forecast();
    // A write that copies stored values may exceed the quota many times over, so it is taken to succeed. If the
    // forecast of another is unknown or wrong, the next check finds the member full.
    let copies_values = WriteCost::storing(stored_bytes).is_costly(write.entry_bytes);
    let bytes = match forecast.bytes {
        _ if capacity.has_alarm => stored_bytes,
        None if copies_values => stored_bytes,
        bytes => bytes.unwrap_or(0),
    } as u64;
    match capacity.creations.fit(in_flight, bytes) {
        Fit::Full if forecast.creates_keys => return Admission::Refuse(Refusal::Creation),
        Fit::Waits(reason) if forecast.creates_keys => return Admission::Wait(reason),
        _ => {}
    }
    let (fit, shortage) = match capacity.quota.fit(in_flight, bytes) {
        Fit::Fits => (index, SpaceShortage::Index),
        quota => (quota, SpaceShortage::Quota),
    };
    match fit {
        Fit::Fits => Admission::Admit,
        Fit::Waits(reason) if !capacity.has_alarm => Admission::Wait(reason),
        Fit::Full if capacity.has_alarm || forecast.bytes != Some(0) => Admission::Exhausted(shortage),
        Fit::Waits(_) | Fit::Full => Admission::Refuse(refusal_for(shortage)),
    }
}

#[cfg(test)]
mod tests {
    use super::Admission::*;
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The decision for a put of 1 MiB that updates a key, on a member with all the space, except as `words` say.
    fn decide(words: &str) -> Admission {
        let mut write = Write {
            cost: WriteCost::storing(MIB as usize),
            entry_bytes: MIB as usize,
            is_urgent: false,
        };
        let mut in_flight = InFlight::default();
        let mut forecast = Forecast {
            bytes: Some(MIB as usize),
            ..Forecast::default()
        };
        let mut capacity = Capacity {
            role: Role::Voter,
            deletable_keys: 1000,
            disk: DiskCapacity::default(),
            quota: Limit::new(100 * MIB, 10 * MIB),
            creations: Limit::NONE,
            index: Limit::new(100 * MIB, 10 * MIB),
            has_alarm: false,
            needs_revision: false,
        };
        for word in words.split_whitespace() {
            match word {
                "urgent" => write.is_urgent = true,
                "delete" => (write.cost, write.entry_bytes) = (WriteCost::default(), 100),
                "many-keys" => write.cost.deleted_keys = 1001,
                "remedy" => write.cost.is_remedy = true,
                "small" => (write.cost, write.entry_bytes) = (WriteCost::storing(300), 100),
                "copies" => write.entry_bytes = 100,
                "creates" => forecast.creates_keys = true,
                "fails" => forecast.bytes = Some(0),
                "unknown" => forecast.bytes = None,
                "shrinks" => forecast.is_shrinking = true,
                "in-flight" => in_flight.stored_bytes = 90 * MIB,
                "no-memory" => in_flight.fill_memory = true,
                "no-headroom" => capacity.disk.lacks_headroom = true,
                "peers-unknown" => capacity.disk.awaits_peers = true,
                "no-segment" => capacity.disk.bytes_without_segment = Some(1000),
                "segment-soon" => capacity.disk.expects_segment = true,
                "small-volume" => capacity.disk.free_bytes = Some(2 * MIB - 1),
                "disk-full" => capacity.disk.is_full = true,
                "backlog" => capacity.disk.is_backlog_full = true,
                "quota-near" => capacity.quota.used = 99 * MIB,
                "quota-over" => capacity.quota.used = 100 * MIB,
                "unstored" => capacity.quota.unstored = 2 * MIB,
                "few-unstored" => capacity.quota.unstored = NEGLIGIBLE_BYTES,
                "history" => (capacity.quota.history, capacity.index.history) = (5 * MIB, 5 * MIB),
                "live-near" => capacity.creations = Limit::new(87 * MIB, 86 * MIB),
                "index-full" => capacity.index.used = 100 * MIB,
                "tombstones" => capacity.needs_revision = true,
                "alarm" => capacity.has_alarm = true,
                "standby" => capacity.role = Role::Standby,
                "learner" => capacity.role = Role::Learner(Some(SpaceShortage::Quota)),
                _ => panic!("{word}"),
            }
        }
        admit(&write, in_flight, &capacity, || forecast)
    }

    #[test]
    fn facts_decide_the_admission() {
        let cases = [
            ("", Admit),
            ("no-memory quota-over", Wait(WaitReason::Memory)),
            ("no-memory urgent delete", Refuse(Refusal::Memory)),
            ("delete many-keys", Refuse(Refusal::Deletion)),
            ("delete many-keys urgent", Refuse(Refusal::Deletion)),
            ("no-headroom", Wait(WaitReason::Disk)),
            ("peers-unknown delete", Wait(WaitReason::Disk)),
            ("no-headroom peers-unknown urgent delete", Admit),
            ("no-segment segment-soon", Wait(WaitReason::Disk)),
            ("disk-full segment-soon", Wait(WaitReason::Disk)),
            ("no-segment", Exhausted(SpaceShortage::Disk)),
            ("no-segment small", Admit),
            ("no-segment disk-full quota-over index-full alarm delete", Admit),
            ("small-volume", Refuse(Refusal::Disk)),
            ("disk-full quota-over", Refuse(Refusal::Disk)),
            ("disk-full index-full tombstones small", Admit),
            ("disk-full tombstones", Refuse(Refusal::Disk)),
            ("backlog delete", Refuse(Refusal::Disk)),
            ("backlog delete remedy", Admit),
            ("in-flight", Wait(WaitReason::Quota)),
            ("quota-near", Exhausted(SpaceShortage::Quota)),
            ("quota-near few-unstored", Exhausted(SpaceShortage::Quota)),
            ("quota-near unstored history", Wait(WaitReason::Quota)),
            ("quota-over history", Wait(WaitReason::History)),
            ("quota-over history alarm", Refuse(Refusal::Quota)),
            ("quota-near fails", Admit),
            ("quota-over fails", Refuse(Refusal::Quota)),
            ("quota-near unknown", Admit),
            ("quota-near unknown copies", Exhausted(SpaceShortage::Quota)),
            ("quota-over unknown", Exhausted(SpaceShortage::Quota)),
            ("quota-near fails alarm", Exhausted(SpaceShortage::Quota)),
            ("live-near", Admit),
            ("live-near creates", Refuse(Refusal::Creation)),
            ("live-near quota-over creates", Refuse(Refusal::Creation)),
            ("index-full", Exhausted(SpaceShortage::Index)),
            ("index-full fails", Refuse(Refusal::Index)),
            ("index-full history", Wait(WaitReason::History)),
            ("learner", Refuse(Refusal::Quota)),
            ("standby quota-over", Admit),
            ("standby index-full", Refuse(Refusal::Index)),
            ("standby disk-full", Refuse(Refusal::Disk)),
            ("standby disk-full index-full shrinks", Admit),
        ];
        for (words, expected) in cases {
            assert_eq!(decide(words), expected, "{words}");
        }
    }
}
