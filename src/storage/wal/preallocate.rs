//! WAL segment preallocation: prepares the next segment in the background before it is needed.
//!
//! A temporary file is created, allocated with `fallocate` (so that a full disk shows while the current segment still
//! has space), zeroed by real writes in chunks, and synced. Overwriting written blocks costs the device half as much as
//! writing to blocks that are only allocated. Zeroing shares the device with the WAL, so it is paced by time and by the
//! WAL's progress; it runs at full speed only when the WAL waits for the segment or space had run out. On a full disk
//! the file is removed, and the smallest capacity is tried. If that fails too, the shortage is reported, and
//! preallocation is retried shortly after.
//!
//! A restart keeps the temporary file and zeroes it again. On a full disk, its space might not come back.
//!
//! Large batches are bound by the device's bandwidth, of which zeroing would take as much again. While they fill the
//! WAL, the rest of the segment is only allocated, which also reads as zeros.
//!
//! Zeroing stops early while the WAL is being filled by large batches (192 KiB, or entries of 2 KiB on average), and is
//! skipped if such batches filled half of the previous segment at 1 MB/s or more.

use super::{Error, Options};
use crate::limits::{WAL_LARGE_BATCH_BYTES, WAL_PIECE_BYTES};
use ringd_disk::buffer::{ALIGNMENT, AlignedBuffer};
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome, FileId, OpenMode, Operation};
use rustix::io::Errno;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Rate at which the next segment is preallocated (zeroed) while it is not needed yet.
const WAL_ZERO_BYTES_PER_SECOND: u64 = 16 << 20;
/// The next WAL segment is preallocated (zeroed) at least this many times as fast as the current one fills.
const WAL_ZERO_BYTES_PER_BYTE: u64 = 4;
/// A batch whose entries average this size also counts as large: zeroing in advance would double the bytes written.
const WAL_LARGE_ENTRY_BYTES: u64 = 2 << 10;
/// The next WAL segment is not zeroed in advance if large batches filled half of the previous one within this time, or
/// its share for a smaller capacity. A slower WAL leaves the disk idle time for zeroing, which lowers sync latency.
const WAL_FAST_SEGMENT_TIME: Duration = Duration::from_secs(30);
/// Retry delay for an allocation after the disk was full.
pub(super) const WAL_SPACE_RETRY: Duration = Duration::from_secs(1);

/// etcd's temporary names. They alternate because the next preallocation starts while the previous file is still being
/// renamed.
pub(super) const TEMPORARY: [&str; 2] = ["0.tmp", "1.tmp"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PreallocationStep {
    /// No temporary file exists; preallocation starts at this time.
    Wait(Duration),
    Open,
    /// Freeing the blocks after the capacity, which was larger before.
    Trim(FileId),
    Allocate(FileId),
    Zero(FileId),
    /// Giving the file its full length.
    Lengthen(FileId),
    Sync(FileId),
    Ready(FileId),
    /// Closing the temporary segment file after the disk ran out of space.
    Close(FileId),
    Remove,
}

/// The result of the attempts to preallocate this segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DiskSpace {
    Enough,
    /// The wanted capacity did not fit, so the segment gets the smallest.
    Short,
    /// The last attempt failed, and no smaller capacity is left to try.
    Full,
}

/// How the temporary file gets its blocks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Allocation {
    /// `fallocate` has not succeeded, so only zeroing gives the file its length and space.
    ByZeroing,
    Reserved,
    /// Zeroing is skipped, because large batches filled the previous segment quickly.
    ReservedOnly,
}

/// Preallocates one segment at a time.
pub(crate) struct Preallocator {
    directory: PathBuf,
    /// Which of the two temporary file names (`0.tmp`, `1.tmp`) is in use.
    name_index: usize,
    segment_bytes: u64,
    /// The capacity of the temporary file, the one that suits the load, and the smallest.
    capacity: u64,
    wanted_capacity: u64,
    capacity_min: u64,
    space: DiskSpace,
    sync: bool,
    token: u64,
    step: PreallocationStep,
    in_flight: bool,
    now: Duration,
    zeroed: u64,
    allocation: Allocation,
    /// When zeroing the next segment began.
    began: Duration,
    /// Bytes appended to the WAL since the zeroing of the next segment began, in small batches and in large ones.
    small_bytes: u64,
    large_bytes: u64,
    /// Whether the temporary file is from an earlier process, so that its contents are unknown.
    is_reused: bool,
    /// Whether the WAL waits for the segment.
    urgent: bool,
    chunk: Option<AlignedBuffer>,
}

/// Ignores `EOPNOTSUPP` from `fallocate`: zeroing allocates the blocks as well.
pub(super) fn tolerate_unsupported(result: Result<(), DiskError>) -> Result<(), DiskError> {
    match result {
        Err(error) if Errno::from_io_error(&error.source) == Some(Errno::OPNOTSUPP) => Ok(()),
        other => other,
    }
}

/// Finds a leftover temporary file that can become the next WAL segment: one that is not too long and has no header.
pub(super) fn find_reusable<D: Disk + ?Sized>(
    disk: &mut D,
    directory: &Path,
    options: &Options,
) -> Result<Option<&'static str>, Error> {
    for name in TEMPORARY {
        let Ok((file, length)) = disk.open(&directory.join(name), OpenMode::Existing) else {
            continue;
        };
        let head = disk.read(file, 0, ALIGNMENT);
        disk.call(Operation::Close { file })?;
        let is_blank = head.is_ok_and(|(block, read)| block[..read].iter().all(|&byte| byte == 0));
        if is_blank && length <= options.segment_bytes {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

impl Preallocator {
    /// Creates a preallocator that starts at the first `pump`.
    pub(super) fn new(directory: &Path, options: &Options, token: u64) -> Preallocator {
        Preallocator {
            directory: directory.to_path_buf(),
            name_index: 0,
            segment_bytes: options.segment_bytes,
            capacity: 0,
            wanted_capacity: options.capacity_near(0),
            capacity_min: options.capacity_min(),
            space: DiskSpace::Enough,
            sync: !options.unsafe_no_fsync,
            token,
            step: PreallocationStep::Wait(Duration::ZERO),
            in_flight: false,
            now: Duration::ZERO,
            zeroed: 0,
            allocation: Allocation::ByZeroing,
            began: Duration::ZERO,
            small_bytes: 0,
            large_bytes: 0,
            is_reused: false,
            urgent: false,
            chunk: None,
        }
    }

    /// Continues preallocating the leftover file that [`find_reusable`] returned, if any. Call it before `pump`.
    pub(super) fn reuse(&mut self, name: Option<&str>) {
        if let Some(index) = TEMPORARY.iter().position(|&temporary| Some(temporary) == name) {
            (self.name_index, self.is_reused) = (index, true);
        }
    }

    fn path(&self) -> PathBuf {
        self.directory.join(TEMPORARY[self.name_index])
    }

    /// Whether the last attempt to preallocate a segment failed for lack of disk space.
    pub(super) fn no_space(&self) -> bool {
        self.space == DiskSpace::Full
    }

    /// Reports that disk space was freed, so that the next preallocation attempt need not wait.
    pub(super) fn on_space_freed(&mut self) {
        if let PreallocationStep::Wait(until) = &mut self.step
            && self.space == DiskSpace::Full
        {
            *until = Duration::ZERO;
        }
    }

    /// Whether an operation is in flight.
    pub(super) fn in_flight(&self) -> bool {
        self.in_flight
    }

    /// Whether [`Preallocator::take`] would return a file.
    pub(super) fn is_ready(&self) -> bool {
        matches!(self.step, PreallocationStep::Ready(_))
    }

    /// The capacity that suits the load.
    pub(super) fn wanted_capacity(&self) -> u64 {
        self.wanted_capacity
    }

    /// Sets the capacity of later segments. A file that is ready shrinks if it has more than twice as much.
    pub(super) fn set_wanted_capacity(&mut self, capacity: u64) {
        self.wanted_capacity = capacity;
        if let PreallocationStep::Ready(file) = self.step
            && self.capacity > 2 * capacity
            && !self.urgent
        {
            self.capacity = capacity;
            self.step = PreallocationStep::Trim(file);
        }
    }

    /// Takes the preallocated file, its temporary name and its capacity if it is ready, and starts on the next one.
    pub(super) fn take(&mut self) -> Option<(FileId, PathBuf, u64)> {
        let PreallocationStep::Ready(file) = self.step else {
            self.urgent = true;
            return None;
        };
        self.step = PreallocationStep::Wait(Duration::ZERO);
        self.urgent = false;
        self.space = DiskSpace::Enough;
        let path = self.path();
        self.name_index = 1 - self.name_index;
        Some((file, path, self.capacity))
    }

    /// The time at which `pump` must be called even if no disk operation completes.
    pub(super) fn deadline(&self) -> Option<Duration> {
        match self.step {
            _ if self.in_flight => None,
            PreallocationStep::Wait(until) => Some(until),
            PreallocationStep::Zero(_) => {
                let missing = self.zeroed.saturating_sub(self.allowance());
                Some(self.now + Duration::from_micros(missing.saturating_mul(1_000_000) / WAL_ZERO_BYTES_PER_SECOND))
            }
            _ => None,
        }
    }

    /// How many bytes of the next segment the rate limit allows to be zeroed by now. The caller may add one chunk.
    fn allowance(&self) -> u64 {
        if self.urgent || self.no_space() || self.ends_early() {
            return u64::MAX;
        }
        let elapsed = self.now.saturating_sub(self.began).as_micros().min(1 << 40) as u64;
        let by_progress = self.small_bytes.saturating_mul(WAL_ZERO_BYTES_PER_BYTE);
        by_progress.saturating_add(elapsed * (WAL_ZERO_BYTES_PER_SECOND >> 10) / (1_000_000 >> 10))
    }

    /// Records that the WAL writes a batch of `bytes` bytes.
    pub(super) fn count_batch(&mut self, bytes: u64, entries: u64) {
        let is_large = bytes >= WAL_LARGE_BATCH_BYTES.min(entries.max(1) * WAL_LARGE_ENTRY_BYTES);
        match self.allocation != Allocation::ByZeroing && is_large {
            true => self.large_bytes += bytes,
            false => self.small_bytes += bytes,
        }
    }

    /// Submits the next operation if it is due. `now` must be monotonic.
    pub(super) fn pump<D: Disk + ?Sized>(&mut self, disk: &mut D, now: Duration) {
        self.now = now;
        if self.in_flight {
            return;
        }
        if matches!(self.step, PreallocationStep::Wait(until) if until <= now) {
            self.step = PreallocationStep::Open;
            // A reused file may have no more than the smallest capacity, and a failed allocation would remove it.
            self.capacity = if self.space != DiskSpace::Enough || self.is_reused {
                self.capacity_min
            } else {
                self.wanted_capacity
            };
        }
        let operation = match self.step {
            PreallocationStep::Wait(_) | PreallocationStep::Ready(_) => return,
            PreallocationStep::Zero(_) if self.zeroed > self.allowance() => return,
            PreallocationStep::Open => Operation::Open {
                path: self.path(),
                mode: if self.is_reused {
                    OpenMode::Existing
                } else {
                    OpenMode::CreateNew
                },
            },
            PreallocationStep::Allocate(file) => Operation::Allocate {
                file,
                offset: 0,
                length: self.capacity,
            },
            PreallocationStep::Trim(file) => Operation::Truncate {
                file,
                length: self.capacity,
            },
            PreallocationStep::Zero(file) => self.next_chunk(file),
            PreallocationStep::Lengthen(file) => Operation::Truncate {
                file,
                length: self.segment_bytes,
            },
            PreallocationStep::Sync(file) => Operation::Sync { file },
            PreallocationStep::Close(file) => Operation::Close { file },
            PreallocationStep::Remove => Operation::Remove { path: self.path() },
        };
        self.in_flight = true;
        disk.submit(self.token, operation);
    }

    /// Whether to stop zeroing the next WAL segment after one more write. Never after the disk was full: only writes
    /// prove that there is space again.
    fn ends_early(&self) -> bool {
        let has_large_batches = self.allocation == Allocation::ReservedOnly || self.large_bytes >= self.capacity / 4;
        has_large_batches && !self.no_space() && !self.is_reused
    }

    fn next_chunk(&mut self, file: FileId) -> Operation {
        let length = (self.capacity - self.zeroed).min(WAL_PIECE_BYTES as u64) as usize;
        assert!(length > 0);
        let buffer = match self.chunk.take() {
            Some(buffer) if buffer.len() == length => buffer,
            _ => AlignedBuffer::zeroed(length),
        };
        Operation::Write {
            file,
            offset: self.zeroed,
            buffer,
            durable: false,
        }
    }

    /// Handles the completion of the in-flight operation. Any error except a full disk is fatal.
    pub(super) fn completed(&mut self, result: Result<DiskOpOutcome, DiskError>) -> Result<(), Error> {
        assert!(self.in_flight, "a completion although nothing was in flight");
        self.in_flight = false;
        let result = match self.step {
            PreallocationStep::Allocate(_) => {
                self.allocation = result.as_ref().map_or(Allocation::ByZeroing, |_| Allocation::Reserved);
                tolerate_unsupported(result.map(|_| ())).map(|()| DiskOpOutcome::Done)
            }
            _ => result,
        };
        match result {
            Ok(outcome) => self.advance(outcome),
            Err(error) if error.is_no_space() => self.abort_for_no_space(),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn advance(&mut self, outcome: DiskOpOutcome) {
        self.step = match (self.step, outcome) {
            (PreallocationStep::Open, DiskOpOutcome::Opened { file, length }) if length > self.capacity => {
                PreallocationStep::Trim(file)
            }
            (PreallocationStep::Open, DiskOpOutcome::Opened { file, .. }) | (PreallocationStep::Trim(file), _) => {
                PreallocationStep::Allocate(file)
            }
            (PreallocationStep::Allocate(file), _) => {
                let share = self.capacity as f64 / self.segment_bytes as f64;
                let is_fast = self.now <= self.began + WAL_FAST_SEGMENT_TIME.mul_f64(share);
                if self.allocation == Allocation::Reserved && is_fast && self.large_bytes >= self.capacity / 2 {
                    self.allocation = Allocation::ReservedOnly;
                }
                (self.zeroed, self.small_bytes, self.large_bytes) = (0, 0, 0);
                self.began = self.now;
                PreallocationStep::Zero(file)
            }
            (PreallocationStep::Zero(file), DiskOpOutcome::Written { buffer }) => {
                self.zeroed += buffer.len() as u64;
                self.chunk = Some(buffer);
                match self.zeroed >= self.capacity || self.ends_early() {
                    true if self.capacity < self.segment_bytes => PreallocationStep::Lengthen(file),
                    true if self.sync => PreallocationStep::Sync(file),
                    true => PreallocationStep::Ready(file),
                    false => PreallocationStep::Zero(file),
                }
            }
            (PreallocationStep::Lengthen(file), _) if self.sync => PreallocationStep::Sync(file),
            (PreallocationStep::Lengthen(file) | PreallocationStep::Sync(file), _) => PreallocationStep::Ready(file),
            (PreallocationStep::Close(_), _) => PreallocationStep::Remove,
            (PreallocationStep::Remove, _) if !self.no_space() => PreallocationStep::Wait(self.now),
            (PreallocationStep::Remove, _) => PreallocationStep::Wait(self.now + WAL_SPACE_RETRY),
            (step, outcome) => unreachable!("segment preallocation: {step:?} completed with {outcome:?}"),
        };
        self.is_reused &= !matches!(self.step, PreallocationStep::Ready(_) | PreallocationStep::Wait(_));
        if matches!(self.step, PreallocationStep::Ready(_)) {
            assert!(self.allocation != Allocation::ByZeroing || self.zeroed == self.capacity);
            self.space = self.space.min(DiskSpace::Short);
            self.chunk = None;
        }
    }

    fn abort_for_no_space(&mut self) {
        let is_full = self.capacity == self.capacity_min || self.step == PreallocationStep::Open;
        self.space = if is_full { DiskSpace::Full } else { DiskSpace::Short };
        self.chunk = None;
        self.step = match self.step {
            PreallocationStep::Trim(file)
            | PreallocationStep::Allocate(file)
            | PreallocationStep::Zero(file)
            | PreallocationStep::Lengthen(file)
            | PreallocationStep::Sync(file) => PreallocationStep::Close(file),
            _ => PreallocationStep::Wait(self.now + WAL_SPACE_RETRY),
        };
    }
}
