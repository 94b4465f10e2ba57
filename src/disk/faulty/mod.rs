//! A simulated disk with a volatile cache, delays and fault injection, all determined by a seed.
//!
//! * **Time** is virtual, in microseconds. An operation is due between `delay_us.start` and `delay_us.end` after it was
//!   submitted; it takes effect and completes when it is polled at or after that. Operations that are due together
//!   complete in random order. [`Disk::wait`] moves the clock to the next due operation; a simulation that has a clock
//!   of its own moves it with [`FaultyDisk::set_now`] and asks for [`FaultyDisk::next_due`].
//! * **Loss.** [`FaultyDisk::power_cut`] loses unsynced data as described in `medium`. [`FaultyDisk::kill`] only kills
//!   the process: written data remains, but unsynced data can still be lost by a later power cut. In-flight operations
//!   take effect fully, partly or not at all, and never complete. [`FaultyDisk::after_power_cut`] works on a clone, to
//!   explore many outcomes of one crash point.
//! * **Faults** are rules ([`DiskFaultRule`]) and a capacity ([`FaultyDisk::set_capacity`]). A write that fails may
//!   have written part of its bytes. After a failed sync the bytes it covered are gone for good, although reads still
//!   show them and the next sync succeeds, as on Linux.
//! * **Records.** Completed operations are recorded ([`FaultyDisk::events`], the newest `EVENTS_MAX`);
//!   [`FaultyDisk::violations`] lists writes and syncs of a file one of whose writes or syncs had failed before.

use super::disk::{Disk, DiskCompletion, DiskError, DiskOpOutcome, FileId, Operation};
use super::medium::{DurabilityModel, FileContentChange, SeededRng, SimulatedDirectoryOp};
use super::volume::{InMemoryFileSystem, InodeId, SparseFileContents};
use rustix::io::Errno;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// How many completed operations the simulated disk keeps in its event history.
const EVENTS_MAX: usize = 1 << 16;

/// A rule that makes operations fail.
#[derive(Clone, Debug)]
pub struct DiskFaultRule {
    /// The operation's name as in `DiskError::operation`; empty for any.
    pub operation: &'static str,
    /// A substring of the path; empty matches any.
    pub path: String,
    /// How many operations that match this fault rule succeed before the first failure.
    pub skip: u64,
    /// How many operations that match this fault rule fail after the skipped ones.
    pub times: u64,
    /// The injected error.
    pub errno: Errno,
}

/// One completed operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompletedDiskOp {
    /// The token that the operation was submitted with.
    pub token: u64,
    /// The operation's name, as in `DiskError::operation`.
    pub operation: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The offset, for operations on a range.
    pub offset: u64,
    /// The number of bytes that the operation covers, or the file's new length.
    pub length: u64,
    /// Whether a write asked to be durable.
    pub durable: bool,
    /// The errno, if the operation failed.
    pub error: Option<Errno>,
}

#[derive(Clone)]
struct InFlightDiskOp {
    token: u64,
    operation: Operation,
    due_us: u64,
    /// A random tie-breaker for the completion order of operations that are due at the same time.
    order: u64,
    /// The number of disk changes made before this operation was submitted; a sync makes at least those durable.
    covered: u64,
}

/// The simulated disk. Clone it to take a snapshot.
#[derive(Clone)]
pub struct FaultyDisk {
    volume: InMemoryFileSystem,
    medium: DurabilityModel,
    random: SeededRng,
    in_flight: Vec<InFlightDiskOp>,
    now_us: u64,
    delay_us: Range<u64>,
    sync_delay_us: u64,
    faults: Vec<DiskFaultRule>,
    syncs_lie: bool,
    barriers_lie: bool,
    failed: BTreeSet<InodeId>,
    events: VecDeque<CompletedDiskOp>,
    violations: Vec<CompletedDiskOp>,
}

impl FaultyDisk {
    /// An empty disk with a root directory, and no faults, delays or capacity limit.
    pub fn new(seed: u64) -> FaultyDisk {
        FaultyDisk {
            volume: InMemoryFileSystem::new(),
            medium: DurabilityModel::new(),
            random: SeededRng::new(seed),
            in_flight: Vec::new(),
            now_us: 0,
            delay_us: 0..1,
            sync_delay_us: 0,
            faults: Vec::new(),
            syncs_lie: false,
            barriers_lie: false,
            failed: BTreeSet::new(),
            events: VecDeque::new(),
            violations: Vec::new(),
        }
    }

    /// Sets the latency range of future operations.
    pub fn set_delay_us(&mut self, delay_us: Range<u64>) {
        assert!(!delay_us.is_empty());
        self.delay_us = delay_us;
    }

    /// Sets how much longer than other operations future syncs and durable writes take.
    pub fn set_sync_delay_us(&mut self, sync_delay_us: u64) {
        self.sync_delay_us = sync_delay_us;
    }

    /// Moves the clock, never backwards.
    pub fn set_now(&mut self, now_us: u64) {
        self.now_us = self.now_us.max(now_us);
    }

    /// The simulated time, in microseconds.
    pub fn now(&self) -> u64 {
        self.now_us
    }

    /// When the next operation in flight is due.
    pub fn next_due(&self) -> Option<u64> {
        self.in_flight.iter().map(|operation| operation.due_us).min()
    }

    /// The number of operations in flight.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Adds a fault rule. The first matching rule applies.
    pub fn add_fault(&mut self, fault: DiskFaultRule) {
        self.faults.push(fault);
    }

    /// Removes all fault rules.
    pub fn clear_faults(&mut self) {
        self.faults.clear();
    }

    /// Sets the total capacity in bytes. `None` is unlimited.
    pub fn set_capacity(&mut self, capacity: Option<u64>) {
        self.volume.capacity = capacity;
    }

    /// Makes syncs and durable writes succeed without making anything durable, to prove that crash tests notice.
    pub fn set_syncs_lie(&mut self, lie: bool) {
        self.syncs_lie = lie;
    }

    /// Makes file syncs succeed without making anything durable, so that a later durable write can reach stable storage
    /// before earlier writes. Used to prove that crash tests notice.
    pub fn set_barriers_lie(&mut self, lie: bool) {
        self.barriers_lie = lie;
    }

    /// The simulated files as a reader sees them now, including unsynced writes.
    pub fn volume(&self) -> &InMemoryFileSystem {
        &self.volume
    }

    /// The contents of the file now at `path` that would survive the worst-case power cut.
    pub fn durable_contents(&self, path: &Path) -> Option<&SparseFileContents> {
        self.medium.durable(self.volume.resolve(path).ok()?)
    }

    /// Modifies a file directly, in the cache and on the medium, for example to simulate bit rot. All unsynced data
    /// becomes durable.
    pub fn tamper(&mut self, path: &Path, change: impl FnOnce(&mut SparseFileContents)) {
        let Ok(contents) = self
            .volume
            .resolve(path)
            .and_then(|inode| self.volume.contents_mut(inode))
        else {
            panic!("tamper: no file {}", path.display());
        };
        change(contents);
        self.medium = DurabilityModel::holding(self.volume.inodes());
    }

    /// Completed operations, oldest first, at most the newest `EVENTS_MAX`.
    pub fn events(&self) -> &VecDeque<CompletedDiskOp> {
        &self.events
    }

    /// Forgets the recorded events.
    pub fn clear_events(&mut self) {
        self.events.clear();
    }

    /// Writes and syncs submitted to a file after one of its writes or syncs had failed with anything but ENOSPC.
    pub fn violations(&self) -> &[CompletedDiskOp] {
        &self.violations
    }

    /// A copy of the disk after a power cut at this moment.
    pub fn after_power_cut(&self, seed: u64) -> FaultyDisk {
        let mut disk = self.clone();
        disk.power_cut(seed);
        disk
    }

    /// Simulates a power cut: the seed decides which unsynced sectors and directory entries survive. All files are
    /// closed and nothing is in flight. Faults, capacity, delays and recorded events are kept.
    pub fn power_cut(&mut self, seed: u64) {
        self.random = SeededRng::new(seed);
        self.abandon_in_flight();
        let inodes = self.medium.power_cut(&mut self.random);
        self.volume = InMemoryFileSystem::from_inodes(inodes, self.volume.capacity);
        self.medium = DurabilityModel::holding(self.volume.inodes());
        self.failed.clear();
    }

    /// Simulates killing the process: written data stays in the cache, and all files are closed.
    pub fn kill(&mut self, seed: u64) {
        self.random = SeededRng::new(seed);
        self.abandon_in_flight();
        self.volume.close_all();
        self.failed.clear();
    }

    /// Applies a random subset of the in-flight operations in random order, none of them durably.
    fn abandon_in_flight(&mut self) {
        let mut in_flight = std::mem::take(&mut self.in_flight);
        for operation in &mut in_flight {
            operation.order = self.random.bits();
        }
        in_flight.sort_by_key(|operation| operation.order);
        for InFlightDiskOp { mut operation, .. } in in_flight {
            match &mut operation {
                Operation::Write { durable, .. } => *durable = false,
                Operation::Sync { .. } | Operation::SyncDirectory { .. } => continue,
                _ => {}
            }
            if self.random.coin() {
                // Ignore errors: a failed operation changes nothing, and the simulated process is already dead.
                let _ = self.perform(operation, 0);
            }
        }
    }

    /// Removes the in-flight operations whose simulated latency has elapsed, and returns them in completion order.
    fn take_due(&mut self) -> Vec<InFlightDiskOp> {
        let now = self.now_us;
        let (mut due, waiting): (Vec<_>, Vec<_>) = std::mem::take(&mut self.in_flight)
            .into_iter()
            .partition(|operation| operation.due_us <= now);
        self.in_flight = waiting;
        due.sort_by_key(|operation| (operation.due_us, operation.order));
        due
    }

    fn complete(&mut self, in_flight: InFlightDiskOp) -> DiskCompletion {
        let InFlightDiskOp {
            token,
            operation,
            covered,
            ..
        } = in_flight;
        let mut event = self.event(token, &operation);
        let file = file_of(&operation).filter(|_| makes_durable(&operation));
        let inode = file.and_then(|file| self.volume.inode_of(file));
        let result = match self.injected(&event) {
            None => self.perform(operation, covered),
            Some(errno) => {
                self.perform_failing(operation, covered);
                Err(DiskError {
                    operation: event.operation,
                    path: event.path.clone(),
                    source: errno.into(),
                })
            }
        };
        if let Err(error) = &result {
            event.error = Errno::from_io_error(&error.source);
            if let Some(inode) = inode.filter(|_| !error.is_no_space()) {
                self.failed.insert(inode);
            }
        }
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back(event);
        DiskCompletion { token, result }
    }

    fn event(&self, token: u64, operation: &Operation) -> CompletedDiskOp {
        let (offset, length, durable) = match operation {
            Operation::Read { offset, buffer, .. } => (*offset, buffer.len() as u64, false),
            Operation::Write {
                offset,
                buffer,
                durable,
                ..
            } => (*offset, buffer.len() as u64, *durable),
            Operation::Allocate { offset, length, .. } | Operation::PunchHole { offset, length, .. } => {
                (*offset, *length, false)
            }
            Operation::Truncate { length, .. } | Operation::ShrinkRemoved { length, .. } => (0, *length, false),
            _ => (0, 0, false),
        };
        CompletedDiskOp {
            token,
            operation: operation.name(),
            path: self.volume.path_of(operation),
            offset,
            length,
            durable,
            error: None,
        }
    }

    /// The errno that a fault rule injects for an operation, if any.
    fn injected(&mut self, event: &CompletedDiskOp) -> Option<Errno> {
        let path = event.path.to_string_lossy();
        let matches = |fault: &&mut DiskFaultRule| {
            fault.times > 0
                && (fault.operation.is_empty() || fault.operation == event.operation)
                && path.contains(&fault.path)
        };
        let fault = self.faults.iter_mut().find(matches)?;
        if fault.skip > 0 {
            fault.skip -= 1;
            return None;
        }
        fault.times -= 1;
        Some(fault.errno)
    }

    /// Applies the partial effects of a disk operation that fails by fault injection.
    fn perform_failing(&mut self, operation: Operation, covered: u64) {
        match operation {
            Operation::Write {
                file,
                offset,
                mut buffer,
                ..
            } => {
                let written = self.random.below(buffer.len() as u64 / 4096 + 1) as usize * 4096;
                if written > 0 {
                    let mut part = super::buffer::AlignedBuffer::zeroed(written);
                    part.copy_from_slice(&buffer[..written]);
                    std::mem::swap(&mut part, &mut buffer);
                    let durable = false;
                    let _ = self.perform(
                        Operation::Write {
                            file,
                            offset,
                            buffer,
                            durable,
                        },
                        0,
                    );
                }
            }
            Operation::Sync { file } => {
                if let Some(inode) = self.volume.inode_of(file) {
                    self.medium.sync_failed(inode, covered, &mut self.random);
                }
            }
            _ => {}
        }
    }

    /// Applies an operation to the simulated page cache and records its effect in the durability model.
    fn perform(&mut self, operation: Operation, covered: u64) -> Result<DiskOpOutcome, DiskError> {
        let effect = self.effect(&operation);
        let outcome = self.volume.run(operation)?;
        match effect {
            DurabilityEffect::Nothing => {}
            DurabilityEffect::Create {
                parent,
                name,
                directory,
            } => {
                let inode = self.volume.directory(parent).map(|entries| entries[&name]);
                let inode = inode.unwrap_or_else(|error| panic!("{name} was created in no directory: {error}"));
                self.medium.create(inode, directory);
                self.medium
                    .change_name(parent, SimulatedDirectoryOp::Insert { name, inode });
            }
            DurabilityEffect::Name { parent, change } => self.medium.change_name(parent, change),
            DurabilityEffect::Move { from, to, inode } => self.medium.move_name(from, to, inode),
            DurabilityEffect::Change { inode, change, durable } => {
                self.medium.change(inode, change, durable && !self.syncs_lie);
            }
            DurabilityEffect::Sync { inode } if !self.syncs_lie && !self.barriers_lie => {
                self.medium.sync(inode, covered)
            }
            DurabilityEffect::SyncDirectory { inode } if !self.syncs_lie => {
                self.medium.sync_directory(inode, covered);
                let volume = &self.volume;
                self.medium.forget(|inode| volume.inodes().contains_key(&inode));
            }
            DurabilityEffect::Sync { .. } | DurabilityEffect::SyncDirectory { .. } => {}
        }
        Ok(outcome)
    }

    /// The change or sync that a successful disk operation records in the model of what survives a power cut.
    fn effect(&self, operation: &Operation) -> DurabilityEffect {
        let change = |file: FileId, change: FileContentChange, durable: bool| match self.volume.inode_of(file) {
            Some(inode) => DurabilityEffect::Change { inode, change, durable },
            None => DurabilityEffect::Nothing,
        };
        match operation {
            Operation::Write {
                file,
                offset,
                buffer,
                durable,
            } => change(*file, FileContentChange::write(*offset, buffer), *durable),
            Operation::Allocate { file, offset, length } => {
                let offset = *offset;
                let length = *length;
                change(*file, FileContentChange::Allocate { offset, length }, false)
            }
            Operation::PunchHole { file, offset, length } => {
                let offset = *offset;
                let length = *length;
                change(*file, FileContentChange::Punch { offset, length }, false)
            }
            Operation::Truncate { file, length } => {
                change(*file, FileContentChange::Truncate { length: *length }, false)
            }
            Operation::Sync { file } => match self.volume.inode_of(*file) {
                Some(inode) => DurabilityEffect::Sync { inode },
                None => DurabilityEffect::Nothing,
            },
            Operation::SyncDirectory { path } => match self.volume.resolve(path) {
                Ok(inode) => DurabilityEffect::SyncDirectory { inode },
                Err(_) => DurabilityEffect::Nothing,
            },
            Operation::Open { path, mode } if *mode == super::disk::OpenMode::CreateNew => self.creates(path, false),
            Operation::CreateDirectory { path } if self.volume.resolve(path).is_err() => self.creates(path, true),
            Operation::Remove { path } | Operation::RemoveDirectory { path } => match self.volume.parent(path) {
                Ok((parent, name)) => DurabilityEffect::Name {
                    parent,
                    change: SimulatedDirectoryOp::Remove { name },
                },
                Err(_) => DurabilityEffect::Nothing,
            },
            Operation::Rename { from, to } => self.renames(from, to),
            Operation::Link { from, to } => match (self.volume.resolve(from), self.volume.parent(to)) {
                (Ok(inode), Ok((parent, name))) => DurabilityEffect::Name {
                    parent,
                    change: SimulatedDirectoryOp::Insert { name, inode },
                },
                _ => DurabilityEffect::Nothing,
            },
            _ => DurabilityEffect::Nothing,
        }
    }

    fn creates(&self, path: &Path, directory: bool) -> DurabilityEffect {
        match self.volume.parent(path) {
            Ok((parent, name)) => DurabilityEffect::Create {
                parent,
                name,
                directory,
            },
            Err(_) => DurabilityEffect::Nothing,
        }
    }

    fn renames(&self, from: &Path, to: &Path) -> DurabilityEffect {
        match (
            self.volume.parent(from),
            self.volume.parent(to),
            self.volume.resolve(from),
        ) {
            (Ok(from), Ok(to), Ok(inode)) if from.0 != to.0 => DurabilityEffect::Move { from, to, inode },
            (Ok((parent, from)), Ok((_, to)), Ok(inode)) => {
                let change = SimulatedDirectoryOp::Rename { from, to, inode };
                DurabilityEffect::Name { parent, change }
            }
            _ => DurabilityEffect::Nothing,
        }
    }
}

/// The effect of a disk operation on the durability model.
enum DurabilityEffect {
    Nothing,
    Create {
        parent: InodeId,
        name: String,
        directory: bool,
    },
    Name {
        parent: InodeId,
        change: SimulatedDirectoryOp,
    },
    /// A rename between two directories, each given with the name in it.
    Move {
        from: (InodeId, String),
        to: (InodeId, String),
        inode: InodeId,
    },
    Change {
        inode: InodeId,
        change: FileContentChange,
        durable: bool,
    },
    Sync {
        inode: InodeId,
    },
    SyncDirectory {
        inode: InodeId,
    },
}

fn file_of(operation: &Operation) -> Option<FileId> {
    match operation {
        Operation::Write { file, .. } | Operation::Sync { file } => Some(*file),
        _ => None,
    }
}

/// Whether a failure of the operation leaves it unknown which data is durable.
fn makes_durable(operation: &Operation) -> bool {
    matches!(operation, Operation::Write { .. } | Operation::Sync { .. })
}

impl Disk for FaultyDisk {
    fn submit(&mut self, token: u64, operation: Operation) {
        let inode = file_of(&operation).and_then(|file| self.volume.inode_of(file));
        if inode.is_some_and(|inode| self.failed.contains(&inode)) {
            self.violations.push(self.event(token, &operation));
        }
        let span = self.delay_us.end - self.delay_us.start;
        let sync_us = match operation {
            Operation::Write { durable: true, .. } | Operation::Sync { .. } | Operation::SyncDirectory { .. } => {
                self.sync_delay_us
            }
            _ => 0,
        };
        self.in_flight.push(InFlightDiskOp {
            token,
            operation,
            due_us: self.now_us + self.delay_us.start + self.random.below(span) + sync_us,
            order: self.random.bits(),
            covered: self.medium.now(),
        });
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        for operation in self.take_due() {
            completions.push(self.complete(operation));
        }
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        if let Some(due_us) = self.next_due() {
            self.set_now(due_us);
        }
        self.poll(completions);
    }
}

mod helper;
#[cfg(test)]
mod tests;
