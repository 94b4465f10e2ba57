//! Splits the time of the last minute's writes into parts, without any work for each write.
//!
//! Between two loop iterations, the log's indexes show how many entries wait for the disk, for the peers and for apply.
//! Each such count times the length of that interval is the time that its entries have waited. Dividing the sum by the
//! number of entries gives their mean wait (Little's law).
//!
//! A thread that waits for a CPU notices every sync and every response late, which looks like a slow disk or link. So
//! that wait is taken out of the other parts. It costs a system call, and is read only after a stall or a slice.

use std::time::Duration;

/// The last minute is kept in periods of this length.
const PERIOD: Duration = Duration::from_secs(5);
const PERIODS: usize = 12;
/// Short waits for a CPU are spread evenly over a slice of this length.
const SLICE: Duration = Duration::from_millis(100);
/// A wait for a CPU of this length is a *stall*. Threads that merely share a busy CPU wait for less.
const STALL: Duration = Duration::from_millis(20);

/// The most that one stall counts for, so that a single pause of a member is no lasting lack of CPU time.
const STALL_COUNTED_MAX: Duration = Duration::from_secs(1);

/// What a write has waited for, as far as its own member can tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WritePart {
    /// Flow control held it.
    Admission,
    OwnDisk,
    /// The network, and the other members' disks and CPUs.
    #[default]
    Peers,
    Cpu,
    /// The log core was working, on this write or on others.
    Apply,
}

impl WritePart {
    pub const ALL: [WritePart; 5] = [Self::Admission, Self::OwnDisk, Self::Peers, Self::Cpu, Self::Apply];
    /// The parts that the entries of the other members' clients have here too.
    pub const OF_ENTRIES: [WritePart; 3] = [Self::OwnDisk, Self::Cpu, Self::Apply];

    /// The part's name in logs and metrics.
    pub fn name(self) -> &'static str {
        ["admission", "own-disk", "peers", "cpu", "apply"][self as usize]
    }
}

/// The times of the last minute, in seconds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RecentWriteTime {
    /// The number of writes of this member's clients.
    pub writes: f64,
    /// The mean time of such a write, indexed by [`WritePart`].
    pub of_write: [f64; 5],
    /// The mean time of any entry on this member, for each of [`WritePart::OF_ENTRIES`].
    pub of_entry: [f64; 3],
    /// The length of all stalls.
    pub stalled: f64,
}

/// Where the writes and entries are at the beginning of a loop iteration.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    /// The writes of this member's clients: before and after admission, and those that have ended since startup.
    pub queued: usize,
    pub in_flight: usize,
    pub ended: u64,
    pub last_index: u64,
    pub persisted_index: u64,
    pub commit_index: u64,
    pub applied_index: u64,
    pub has_peers: bool,
}

/// Counts, and times in seconds that are summed over all writes or all entries.
#[derive(Clone, Copy, Default)]
struct Sums {
    writes: f64,
    admission: f64,
    /// From admission to the reply, without `write_cpu`.
    in_flight: f64,
    write_cpu: f64,
    entries: f64,
    /// From the append to the end of apply, without `entry_cpu`. It includes `disk` and `apply`.
    unapplied: f64,
    disk: f64,
    apply: f64,
    entry_cpu: f64,
    stalled: f64,
}

impl Sums {
    /// Adds `other`, in which the part `cpu_share` of the time was a wait for a CPU.
    fn add(&mut self, other: &Sums, cpu_share: f64) {
        let rest = 1.0 - cpu_share;
        self.writes += other.writes;
        self.admission += other.admission;
        self.in_flight += other.in_flight * rest;
        self.write_cpu += other.write_cpu + other.in_flight * cpu_share;
        self.entries += other.entries;
        self.unapplied += other.unapplied * rest;
        self.disk += other.disk * rest;
        self.apply += other.apply * rest;
        self.entry_cpu += other.entry_cpu + other.unapplied * cpu_share;
        self.stalled += other.stalled;
    }

    /// The means, including the writes and entries that still wait at `progress`.
    fn means(&self, progress: &Progress) -> RecentWriteTime {
        let writes = self.writes + (progress.queued + progress.in_flight) as f64;
        let entries = self.entries + progress.last_index.saturating_sub(progress.applied_index) as f64;
        let of_entry = [self.disk, self.entry_cpu, self.apply].map(|sum| sum / entries.max(1.0));
        let [admission, in_flight, cpu] =
            [self.admission, self.in_flight, self.write_cpu].map(|sum| sum / writes.max(1.0));
        let [disk, _, apply] = of_entry;
        let disk = disk.min(in_flight);
        let rest = in_flight - disk;
        let apply = if progress.has_peers { apply.min(rest) } else { rest };
        RecentWriteTime {
            writes,
            of_write: [admission, disk, rest - apply, cpu, apply],
            of_entry,
            stalled: self.stalled,
        }
    }
}

/// The intervals since the wait for a CPU was last read.
#[derive(Default)]
struct Slice {
    sums: Sums,
    length: Duration,
    /// The part of `length` in which anything was waiting.
    busy: Duration,
    longest_interval: Duration,
}

#[derive(Default)]
pub(crate) struct WriteTimeMeter {
    /// The beginning of the previous loop iteration, and the progress at that time.
    previous: Option<(Duration, Progress)>,
    /// The waits for the disk and for the peers while the log core was working in the previous interval. If the next
    /// iteration finds them over, the log core may have been the cause.
    undecided: [f64; 2],
    slice: Slice,
    /// Each period's number and sums.
    periods: [(u64, Sums); PERIODS],
}

impl WriteTimeMeter {
    /// Accounts for the interval since the previous call, in which the log core has worked until `worked_until`.
    /// `cpu_wait` gives the wait for a CPU since it was last called. Returns the largest part of a slice that ends.
    pub(crate) fn advance(
        &mut self,
        progress: Progress,
        worked_until: Duration,
        now: Duration,
        cpu_wait: impl FnOnce() -> Duration,
    ) -> Option<WritePart> {
        let (began, previous) = self.previous.replace((now, progress))?;
        let length = now.saturating_sub(began);
        let worked = worked_until.saturating_sub(began).min(length);
        let [for_disk, for_peers] = self.undecided;
        if progress.persisted_index > previous.persisted_index {
            self.slice.sums.apply += for_disk;
        } else {
            self.slice.sums.disk += for_disk;
        }
        if progress.commit_index > previous.commit_index {
            self.slice.sums.apply += for_peers;
        }
        let interval = self.measure(&previous, &progress, length.as_secs_f64(), worked.as_secs_f64());
        // Only the wait of a stalled thread is read at once, and so taken out of the interval that has it.
        let is_busy = interval.in_flight + interval.unapplied > 0.0;
        let may_be_stalled = length >= STALL && (progress.in_flight > 0 || worked >= STALL)
            || length >= STALL && progress.last_index > progress.applied_index;
        self.slice.length += length;
        self.slice.longest_interval = self.slice.longest_interval.max(length);
        if !may_be_stalled {
            let waits = progress.in_flight > 0 || progress.last_index > progress.applied_index;
            self.slice.busy += if waits { length } else { worked * u32::from(is_busy) };
            self.slice.sums.add(&interval, 0.0);
            if self.slice.length < SLICE {
                return None;
            }
        }
        let slice = std::mem::take(&mut self.slice);
        let mut waited = cpu_wait();
        let mut sums = Sums::default();
        let stall = waited.min(slice.longest_interval);
        if stall >= STALL {
            sums.stalled = stall.min(STALL_COUNTED_MAX).as_secs_f64();
        }
        if may_be_stalled {
            let share = waited.min(length).div_duration_f64(length);
            sums.add(&interval, share);
            self.undecided = self.undecided.map(|wait| wait * (1.0 - share));
            waited = waited.saturating_sub(length);
        }
        let busy = slice.busy.max(Duration::from_nanos(1));
        sums.add(&slice.sums, waited.min(busy).div_duration_f64(busy));
        let number = now.as_secs() / PERIOD.as_secs();
        let period = &mut self.periods[number as usize % PERIODS];
        if period.0 != number {
            *period = (number, Sums::default());
        }
        period.1.add(&sums, 0.0);
        let of_write = sums.means(&progress).of_write;
        let largest =
            (WritePart::ALL.into_iter()).max_by(|a, b| of_write[*a as usize].total_cmp(&of_write[*b as usize]));
        largest.filter(|part| of_write[*part as usize] > 0.0)
    }

    /// The sums of an interval of `length` seconds. What has ended in it has waited only while the log core `worked`.
    fn measure(&mut self, previous: &Progress, progress: &Progress, length: f64, worked: f64) -> Sums {
        let between = |first: u64, last: u64| last.saturating_sub(first) as f64;
        let writes = between(previous.ended, progress.ended);
        let entries = between(previous.applied_index, progress.applied_index);
        let durable_index = progress.persisted_index.max(progress.applied_index);
        let unsynced = between(durable_index, progress.last_index);
        let uncommitted = between(progress.commit_index, durable_index);
        let ready = between(progress.applied_index, durable_index.min(progress.commit_index));
        self.undecided = [unsynced * worked, uncommitted * worked];
        Sums {
            writes,
            admission: progress.queued as f64 * length,
            in_flight: progress.in_flight as f64 * length + writes * worked,
            entries,
            unapplied: (unsynced + uncommitted + ready) * length + entries * worked,
            disk: unsynced * (length - worked),
            apply: ready * length + entries * worked,
            ..Sums::default()
        }
    }

    pub(crate) fn recent(&self, now: Duration) -> RecentWriteTime {
        let number = now.as_secs() / PERIOD.as_secs();
        let mut sums = self.slice.sums;
        for (_, period) in self.periods.iter().filter(|(own, _)| own + PERIODS as u64 > number) {
            sums.add(period, 0.0);
        }
        sums.means(&self.previous.unwrap_or_default().1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader with one client.
    #[derive(Default)]
    struct Leader {
        meter: WriteTimeMeter,
        progress: Progress,
        now: Duration,
        cpu_wait: Duration,
        largest: Option<WritePart>,
    }

    impl Leader {
        /// An iteration that works, sleeps and waits for a CPU for these milliseconds.
        fn pass(&mut self, worked: u64, slept: u64, waited: u64) {
            let [worked, slept, waited] = [worked, slept, waited].map(Duration::from_millis);
            let worked_until = self.now + worked;
            self.now = worked_until + slept + waited;
            self.cpu_wait += waited;
            let cpu_wait = || std::mem::take(&mut self.cpu_wait);
            let largest = self.meter.advance(self.progress, worked_until, self.now, cpu_wait);
            self.largest = largest.or(self.largest);
        }

        /// Writes that wait for each part for these milliseconds. The wait for a CPU comes during the sync.
        fn write(&mut self, count: usize, [admission, disk, peers, cpu, apply]: [u64; 5]) {
            self.progress.has_peers = true;
            self.pass(0, 0, 0);
            for _ in 0..count {
                self.progress.queued = 1;
                self.pass(0, admission, 0);
                self.progress.queued = 0;
                self.progress.in_flight = 1;
                self.progress.last_index += 1;
                self.pass(0, disk, cpu);
                self.progress.persisted_index += 1;
                self.pass(0, peers, 0);
                self.progress.commit_index += 1;
                self.progress.applied_index += 1;
                self.progress.in_flight = 0;
                self.progress.ended += 1;
                self.pass(apply, 0, 0);
            }
        }

        fn milliseconds(&self) -> [u64; 5] {
            (self.meter.recent(self.now).of_write).map(|seconds| (seconds * 1e3).round() as u64)
        }
    }

    #[test]
    fn each_wait_is_counted_in_its_own_part() {
        for part in WritePart::ALL {
            let mut waits = [1, 1, 1, 0, 1];
            waits[part as usize] = 60;
            let mut leader = Leader::default();
            leader.write(100, waits);
            assert_eq!((leader.milliseconds(), leader.largest), (waits, Some(part)));
            let stalled = leader.meter.recent(leader.now).stalled.round();
            assert_eq!(stalled, if part == WritePart::Cpu { 6.0 } else { 0.0 });
        }
    }

    #[test]
    fn short_waits_for_a_cpu_are_no_slow_disk_and_no_stall() {
        let mut leader = Leader::default();
        leader.write(1000, [0, 1, 0, 9, 0]);
        assert_eq!(leader.milliseconds(), [0, 1, 0, 9, 0]);
        assert_eq!(leader.meter.recent(leader.now).stalled, 0.0);
    }

    #[test]
    fn sync_that_ends_while_the_log_core_works_is_no_slow_disk() {
        let mut leader = Leader::default();
        leader.pass(0, 0, 0);
        leader.progress.in_flight = 1;
        leader.progress.last_index = 1;
        leader.pass(10, 0, 0);
        leader.pass(50, 0, 0);
        leader.progress.persisted_index = 1;
        leader.pass(0, 0, 0);
        assert_eq!(leader.milliseconds(), [0, 10, 0, 0, 50]);
    }

    #[test]
    fn only_the_last_minute_counts() {
        let mut leader = Leader::default();
        leader.write(100, [0, 500, 0, 0, 0]);
        leader.write(1500, [0, 1, 40, 0, 0]);
        assert_eq!(leader.milliseconds(), [0, 1, 40, 0, 0]);
        leader.pass(0, 1000, 0);
        leader.pass(0, 61_000, 0);
        assert_eq!(leader.meter.recent(leader.now), RecentWriteTime::default());
    }
}
