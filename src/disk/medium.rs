//! Models what survives a power cut: the storage medium behind a volatile cache.
//!
//! The medium holds the durable state and an ordered list of pending changes. A sync folds the changes that it covers
//! into the durable state. At a power cut, each 512-byte sector of each pending change is kept or lost, in one of these
//! patterns: all, none, a prefix of the changes with the last one torn, random whole changes, or random sectors.
//! Unsynced writes are thus dropped, torn and reordered, but a sector is never a mix of old and new bytes. Directory
//! entries created, renamed or removed since the last directory sync are kept or lost likewise. A rename is atomic.
//! One between two directories can be lost until both are synced, which is the least that a file system may promise.

use super::buffer::is_zero;
use super::volume::{Inode, InodeId, ROOT, SparseFileContents};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The size of a disk sector, the unit of atomic writes, in bytes.
const SECTOR: usize = 512;

/// A small seeded random number generator (splitmix64) that gives the same sequence on every machine and version.
#[derive(Clone, Debug)]
pub struct SeededRng(u64);

impl SeededRng {
    /// A generator that is determined by its seed.
    pub fn new(seed: u64) -> SeededRng {
        SeededRng(seed)
    }

    /// Returns the next 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a random number below `bound`, which must not be zero.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert_ne!(bound, 0);
        self.bits() % bound
    }

    /// True with probability one half.
    pub fn coin(&mut self) -> bool {
        self.bits() & 1 == 1
    }
}

/// A change of a file's contents.
#[derive(Clone, Debug)]
pub(crate) enum FileContentChange {
    /// A write of `bytes` at `offset`.
    Write { offset: u64, bytes: Arc<[u8]> },
    /// A write of zeros, stored without its bytes.
    Zeros { offset: u64, length: u64 },
    /// An allocation of blocks, which may grow the file.
    Allocate { offset: u64, length: u64 },
    /// A hole punch, which deallocates blocks.
    Punch { offset: u64, length: u64 },
    /// A change of the file's length.
    Truncate { length: u64 },
}

impl FileContentChange {
    /// A write of `bytes`.
    pub(super) fn write(offset: u64, bytes: &[u8]) -> FileContentChange {
        if is_zero(bytes) {
            let length = bytes.len() as u64;
            FileContentChange::Zeros { offset, length }
        } else {
            let bytes = Arc::from(bytes);
            FileContentChange::Write { offset, bytes }
        }
    }

    fn apply(&self, contents: &mut SparseFileContents) {
        match self {
            FileContentChange::Write { offset, bytes } => contents.write(*offset, bytes),
            FileContentChange::Zeros { offset, length } => contents.write_zeros(*offset, *length),
            _ => self.apply_kept(contents, &mut |_| true),
        }
    }

    /// Applies the sectors of a write for which `keep` returns true. Other changes are applied whole or not at all.
    fn apply_kept(&self, contents: &mut SparseFileContents, keep: &mut dyn FnMut(u64) -> bool) {
        match self {
            FileContentChange::Write { offset, bytes } => {
                for (number, sector) in bytes.chunks(SECTOR).enumerate() {
                    if keep(number as u64) {
                        contents.write(offset + (number * SECTOR) as u64, sector);
                    }
                }
            }
            FileContentChange::Zeros { offset, length } => {
                let zeros = [0; SECTOR];
                for number in 0..length.div_ceil(SECTOR as u64) {
                    let start = number * SECTOR as u64;
                    let piece = (length - start).min(SECTOR as u64) as usize;
                    if keep(number) {
                        contents.write(offset + start, &zeros[..piece]);
                    }
                }
            }
            FileContentChange::Allocate { offset, length } if keep(0) => contents.allocate(*offset, *length),
            FileContentChange::Punch { offset, length } if keep(0) => contents.punch(*offset, *length),
            FileContentChange::Truncate { length } if keep(0) => contents.truncate(*length),
            FileContentChange::Allocate { .. }
            | FileContentChange::Punch { .. }
            | FileContentChange::Truncate { .. } => {}
        }
    }
}

/// A change of a directory.
#[derive(Clone, Debug)]
pub(crate) enum SimulatedDirectoryOp {
    /// A file or directory created under `name`.
    Insert { name: String, inode: InodeId },
    /// The directory entry `name` was removed.
    Remove { name: String },
    /// The directory entry `from` was renamed to `to`.
    Rename { from: String, to: String, inode: InodeId },
}

impl SimulatedDirectoryOp {
    fn apply(&self, entries: &mut BTreeMap<String, InodeId>) {
        match self {
            SimulatedDirectoryOp::Insert { name, inode } => drop(entries.insert(name.clone(), *inode)),
            SimulatedDirectoryOp::Remove { name } => drop(entries.remove(name)),
            SimulatedDirectoryOp::Rename { from, to, inode } => {
                entries.remove(from);
                entries.insert(to.clone(), *inode);
            }
        }
    }
}

#[derive(Clone, Debug)]
struct UnsyncedChange<C> {
    number: u64,
    /// Whether the change is durable without a sync. It must still be applied after the earlier unsynced changes.
    durable: bool,
    change: C,
}

#[derive(Clone, Debug, Default)]
struct FileDurability {
    durable: SparseFileContents,
    pending: Vec<UnsyncedChange<FileContentChange>>,
}

#[derive(Clone, Debug, Default)]
struct DirectoryDurability {
    durable: BTreeMap<String, InodeId>,
    pending: Vec<UnsyncedChange<SimulatedDirectoryOp>>,
}

/// The durable state of a simulated disk, and the unsynced changes in its volatile cache.
#[derive(Clone, Debug)]
pub(crate) struct DurabilityModel {
    files: BTreeMap<InodeId, FileDurability>,
    directories: BTreeMap<InodeId, DirectoryDurability>,
    /// The unsynced renames between directories, by change number, with the directories that still need a sync.
    moves: BTreeMap<u64, BTreeSet<InodeId>>,
    changes: u64,
}

impl Default for DurabilityModel {
    fn default() -> DurabilityModel {
        DurabilityModel::new()
    }
}

impl DurabilityModel {
    /// Creates a model that has only an empty root directory.
    pub(super) fn new() -> DurabilityModel {
        DurabilityModel {
            files: BTreeMap::new(),
            directories: BTreeMap::from([(ROOT, DirectoryDurability::default())]),
            moves: BTreeMap::new(),
            changes: 0,
        }
    }

    /// Creates a model in which `inodes` are durable and no change is pending.
    pub(super) fn holding(inodes: &BTreeMap<InodeId, Inode>) -> DurabilityModel {
        let mut medium = DurabilityModel::new();
        for (inode, what) in inodes {
            match what {
                Inode::File(contents) => {
                    let durable = contents.clone();
                    medium.files.insert(
                        *inode,
                        FileDurability {
                            durable,
                            pending: Vec::new(),
                        },
                    );
                }
                Inode::Directory(entries) => {
                    let durable = entries.clone();
                    medium.directories.insert(
                        *inode,
                        DirectoryDurability {
                            durable,
                            pending: Vec::new(),
                        },
                    );
                }
            }
        }
        medium
    }

    /// The number of file and directory changes so far; a sync submitted now makes them durable.
    pub(super) fn now(&self) -> u64 {
        self.changes
    }

    /// Adds a new, empty file or directory to the model.
    pub(super) fn create(&mut self, inode: InodeId, directory: bool) {
        if directory {
            self.directories.insert(inode, DirectoryDurability::default());
        } else {
            self.files.insert(inode, FileDurability::default());
        }
    }

    /// Records a file change that has reached the volatile cache or, if `durable`, stable storage.
    pub(super) fn change(&mut self, inode: InodeId, change: FileContentChange, durable: bool) {
        self.changes += 1;
        let number = self.changes;
        let file = self.files.entry(inode).or_default();
        file.pending.push(UnsyncedChange {
            number,
            durable,
            change,
        });
        fold(&mut file.pending, 0, |change, _| change.apply(&mut file.durable));
    }

    /// Records a directory change that has reached the volatile cache.
    pub(super) fn change_name(&mut self, directory: InodeId, change: SimulatedDirectoryOp) {
        self.changes += 1;
        self.add_name_change(directory, change);
    }

    /// Records a rename between two directories, as a removal and an insertion that share a change number.
    pub(super) fn move_name(&mut self, from: (InodeId, String), to: (InodeId, String), inode: InodeId) {
        self.changes += 1;
        self.moves.insert(self.changes, BTreeSet::from([from.0, to.0]));
        self.add_name_change(from.0, SimulatedDirectoryOp::Remove { name: from.1 });
        self.add_name_change(to.0, SimulatedDirectoryOp::Insert { name: to.1, inode });
    }

    fn add_name_change(&mut self, directory: InodeId, change: SimulatedDirectoryOp) {
        let pending = UnsyncedChange {
            number: self.changes,
            durable: false,
            change,
        };
        self.directories.entry(directory).or_default().pending.push(pending);
    }

    /// Makes a file's changes up to number `covered` durable.
    pub(super) fn sync(&mut self, inode: InodeId, covered: u64) {
        let file = self.files.entry(inode).or_default();
        fold(&mut file.pending, covered, |change, _| change.apply(&mut file.durable));
    }

    /// Models a failed fsync: of the changes up to number `covered`, random sectors become durable, and no later sync
    /// writes the rest. A write that was durable by itself stays so.
    pub(super) fn sync_failed(&mut self, inode: InodeId, covered: u64, random: &mut SeededRng) {
        let file = self.files.entry(inode).or_default();
        fold(&mut file.pending, covered, |change, is_durable| {
            change.apply_kept(&mut file.durable, &mut |_| is_durable || random.coin());
        });
    }

    /// Makes a directory's names up to change number `covered` durable.
    pub(super) fn sync_directory(&mut self, inode: InodeId, covered: u64) {
        let is_complete = |_: &u64, unsynced: &mut BTreeSet<InodeId>| unsynced.remove(&inode) && unsynced.is_empty();
        let moved: BTreeMap<_, _> = self.moves.extract_if(..=covered, is_complete).collect();
        for (id, directory) in &mut self.directories {
            for pending in &mut directory.pending {
                let is_covered = *id == inode && pending.number <= covered;
                pending.durable |=
                    moved.contains_key(&pending.number) || is_covered && !self.moves.contains_key(&pending.number);
            }
            fold(&mut directory.pending, 0, |change, _| {
                change.apply(&mut directory.durable)
            });
        }
    }

    /// Drops the files that have no durable or pending directory entry, unless `in_use` returns true for them.
    pub(super) fn forget(&mut self, in_use: impl Fn(InodeId) -> bool) {
        let is_named = |inode: &InodeId, directory: &DirectoryDurability| {
            let is_pending = directory.pending.iter().any(|pending| match &pending.change {
                SimulatedDirectoryOp::Insert { inode: named, .. }
                | SimulatedDirectoryOp::Rename { inode: named, .. } => named == inode,
                SimulatedDirectoryOp::Remove { .. } => false,
            });
            is_pending || directory.durable.values().any(|named| named == inode)
        };
        let directories = &self.directories;
        (self.files)
            .retain(|inode, _| in_use(*inode) || directories.values().any(|directory| is_named(inode, directory)));
    }

    /// The durable contents of a file, for assertions.
    pub(super) fn durable(&self, inode: InodeId) -> Option<&SparseFileContents> {
        self.files.get(&inode).map(|file| &file.durable)
    }

    /// The files and directories that survive a power cut at this moment, as decided by `random`.
    pub(super) fn power_cut(&self, random: &mut SeededRng) -> BTreeMap<InodeId, Inode> {
        let mut inodes = BTreeMap::new();
        for (inode, file) in &self.files {
            inodes.insert(*inode, Inode::File(file.survivors(random)));
        }
        let mut is_kept = BTreeMap::new();
        for (inode, directory) in &self.directories {
            inodes.insert(*inode, Inode::Directory(directory.survivors(random, &mut is_kept)));
        }
        inodes
    }
}

/// Applies and removes the oldest pending disk changes, as long as they are durable or numbered at most `covered`.
fn fold<C>(pending: &mut Vec<UnsyncedChange<C>>, covered: u64, mut apply: impl FnMut(&C, bool)) {
    let settled = pending
        .iter()
        .take_while(|change| change.durable || change.number <= covered)
        .count();
    for change in pending.drain(..settled) {
        apply(&change.change, change.durable);
    }
}

impl FileDurability {
    fn survivors(&self, random: &mut SeededRng) -> SparseFileContents {
        let mut contents = self.durable.clone();
        let mode = random.below(5);
        let torn = random.below(self.pending.len() as u64 + 1);
        for (position, pending) in self.pending.iter().enumerate() {
            let position = position as u64;
            if pending.durable {
                pending.change.apply(&mut contents);
                continue;
            }
            match mode {
                0 => {}
                1 => pending.change.apply(&mut contents),
                2 if position < torn => pending.change.apply(&mut contents),
                2 if position == torn => {
                    let arrived = random.below(64);
                    pending.change.apply_kept(&mut contents, &mut |sector| sector < arrived);
                }
                2 => {}
                3 if random.coin() => pending.change.apply(&mut contents),
                3 => {}
                _ => pending.change.apply_kept(&mut contents, &mut |_| random.coin()),
            }
        }
        contents
    }
}

impl DirectoryDurability {
    /// `is_kept` has the fate of each change so far, by number, so that both halves of a rename share theirs.
    fn survivors(&self, random: &mut SeededRng, is_kept: &mut BTreeMap<u64, bool>) -> BTreeMap<String, InodeId> {
        let mut entries = self.durable.clone();
        let mode = random.below(4);
        let prefix = random.below(self.pending.len() as u64 + 1);
        for (position, pending) in self.pending.iter().enumerate() {
            let kept = match mode {
                0 => false,
                1 => true,
                2 => (position as u64) < prefix,
                _ => random.coin(),
            };
            if pending.durable || *is_kept.entry(pending.number).or_insert(kept) {
                pending.change.apply(&mut entries);
            }
        }
        entries
    }
}
