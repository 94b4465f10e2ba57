//! A checkpoint: the state machine at one raft index becomes the file's newest commit.
//!
//! The order is data, barrier, meta page, barrier. Nothing of the newest commit is modified before the meta page is
//! written, so a checkpoint that runs out of space aborts and leaves the store unchanged. From the meta write on there
//! is no rollback: a failure is fatal.
//!
//! Sizes and budgets are in `limits::pages`. A step of a checkpoint does a bounded number of leaf merges or appends,
//! and needs one page or extent in its cache at a time, so it makes progress with any memory budget. Four pieces of
//! work are not sliced: encoding the free list and planning which blocks to return (about a millisecond for 15 000
//! runs), checking that a checkpoint's deletes ascend, and removing freed pages from the resident set. Neither is the
//! upkeep of a defragmentation's map.
//!
//! New records wait for a checkpoint's deletions, so a large compaction is spread over many checkpoints. Each deletes
//! at most 65 536 records plus twice as many as it adds, and stops deleting after 512 to 4096 pages written or 512 disk
//! reads. On a full disk only the limit on pages applies. The limit on reads is also lifted while an earlier compaction
//! is still being deleted. The log core decides how far apart these checkpoints are.

use crate::limits::pages::{
    CATCH_UP_WRITING_BYTES, IN_FLIGHT_BYTES, KEY_MAX_BYTES, MEMBERSHIP_MAX_BYTES, PAGE_BYTES, RECLAIM_UNIT_RUNS,
    RELOCATE_DEFERRED_FREE_PERCENT, RELOCATE_FREE_PERCENT, STEP_UNITS, WRITING_BYTES,
};
use crate::pages::cache::PageCache;
use crate::pages::changes::{IsSuperseded, PendingTreeChanges, Records, TreeUpdates};
use crate::pages::compression::{CheckpointValueWriter, CompressedValues, DictionaryTable};
use crate::pages::failure::{CheckpointAbortReason, CheckpointInputError, FatalStoreError};
use crate::pages::free::{FreeSpace, PageReclaimCursor, PagesFreedByCommit};
use crate::pages::merged_read::MergedPageRead;
use crate::pages::meta::{
    FORMAT_3_KEY, FORMAT_4_KEY, FORMAT_COMPRESSED, FORMAT_QUOTAS, FORMAT_STANDBY, MetaPageContents,
};
use crate::pages::migration::FileFormatMigration;
use crate::pages::output::{CheckpointPageWriter, QueuedPageWrite};
use crate::pages::page::{Corrupt, ExtentRef, PageAddress, TREE_COUNT, TreeId};
use crate::pages::record::RecordId;
use crate::pages::rewrite::{BTreeRewriter, TreeRewriteInterruption};
use crate::pages::root::{Root, StateMachineMetadata, TreeRef};
use crate::pages::store::{InFlightDiskOperation, PageStore, StoreActivity, read_outcome};
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{Disk, DiskCompletion, DiskError, DiskOpOutcome, Operation};
use std::collections::BTreeMap;

/// The most pages that deletes may write in one checkpoint; the remaining deletes are returned to the caller.
const DELETE_PAGES: u32 = 4096;
/// Deletes that are in no hurry write at most this part (1/N) of the used pages, since the pages that they replace stay
/// for two more commits.
const DELETE_PAGES_PART: u32 = 16;
/// Pages relocated towards the start of the file by one checkpoint.
pub(crate) const RELOCATE_PAGES: u32 = 512;

/// The changes that a checkpoint stores, up to one raft index.
pub struct CheckpointInput {
    /// New records in ascending revision order, all newer than those that the store holds.
    pub records: Records,
    /// The result of [`PageStore::compression_job`], if one was taken. The checkpoint compresses all other values.
    pub compressed: Option<CompressedValues>,
    /// Stored records to rewrite in the compressed file format 2.
    pub migration: FileFormatMigration,
    /// Records to delete, ascending; absent ones are ignored. They must come from compactions at or below the
    /// checkpoint's raft index. Deletes that exceed one checkpoint's budget are returned in the commit.
    pub deletes: Vec<RecordId>,
    /// Whether all deletes must be applied, however many pages that writes.
    pub deletes_all: bool,
    /// The number of disk reads after which no more deletes are applied.
    pub delete_reads_max: Option<usize>,
    /// Lets the deletes leave values in sparse extents if a later compaction will delete them too. That saves copying
    /// them, and takes more space until then.
    pub is_superseded: Option<IsSuperseded>,
    /// Whether the deletes repack the values of each leaf that fill less than three quarters of their extents.
    pub packs_tightly: bool,
    /// Changes to the metadata trees (leases, users, ...).
    pub trees: BTreeMap<TreeId, TreeUpdates>,
    /// The revisions, applied index and membership as of the checkpoint's raft index.
    pub fields: StateMachineMetadata,
    /// Whether the checkpoint may use the pages reserved for a full disk. Freed pages become usable two commits later,
    /// so after a compaction on a full disk it takes one or two urgent checkpoints, even empty ones, before normal ones
    /// succeed again.
    pub urgent: bool,
    /// Whether this checkpoint only frees space so that an aborted one can be retried, and leaves out that one's
    /// changes. The freed space is not returned to the file system.
    pub reclaims_only: bool,
    /// Whether new records will soon fill the free pages. Punching holes is then wasted, and costly: it locks the file
    /// against reads, and the discards that follow can stall the whole disk.
    pub keeps_free_pages: bool,
    /// Whether pages are moved into the holes only if most of the file is free. Under heavy writes, new records fill
    /// the holes without a copy, and the moved ones would soon be deleted.
    pub defers_relocation: bool,
    /// The current time in milliseconds of any monotonic clock, used to tell how long readers hold old commits.
    pub now_ms: u64,
}

impl CheckpointInput {
    /// A checkpoint that changes no tree, only `fields`: the revisions, applied index and membership.
    pub fn new(fields: StateMachineMetadata, now_ms: u64) -> CheckpointInput {
        CheckpointInput {
            records: Box::new(std::iter::empty()),
            compressed: None,
            migration: FileFormatMigration::default(),
            deletes: Vec::new(),
            deletes_all: false,
            delete_reads_max: None,
            is_superseded: None,
            packs_tightly: false,
            trees: BTreeMap::new(),
            fields,
            urgent: false,
            reclaims_only: false,
            keeps_free_pages: false,
            defers_relocation: false,
            now_ms,
        }
    }

    fn check(&self) -> Result<(), CheckpointInputError> {
        if self.fields.membership.len() > MEMBERSHIP_MAX_BYTES {
            return Err(CheckpointInputError::Membership {
                length: self.fields.membership.len(),
            });
        }
        for (&tree, updates) in &self.trees {
            if matches!(tree, TreeId::Records | TreeId::Dictionaries) {
                return Err(CheckpointInputError::Records);
            }
            if let Some(key) = updates.keys().find(|key| key.len() > KEY_MAX_BYTES) {
                return Err(CheckpointInputError::Key {
                    tree,
                    length: key.len(),
                });
            }
        }
        if !self.deletes.is_sorted_by(|left, right| left < right) {
            return Err(CheckpointInputError::Order);
        }
        Ok(())
    }
}

/// A checkpoint that became durable.
#[derive(Debug)]
pub struct DurableCheckpoint {
    /// The new state of the file.
    pub root: Root,
    /// Record deletions that were not applied; the caller must pass them to the next checkpoint.
    pub remaining_deletes: Vec<RecordId>,
    /// Whether it has deleted a value of which a dictionary may have a sample.
    pub has_deleted_large_value: bool,
    /// The bytes that the checkpoint wrote.
    pub written_bytes: u64,
}

/// The result of [`PageStore::step`].
#[derive(Debug)]
pub enum CheckpointProgress {
    /// The store has no checkpoint or space management to run.
    Idle,
    /// The store can do more work immediately.
    Busy,
    /// The store is waiting for a disk operation to complete.
    Waiting,
    /// The checkpoint is durable. A few steps of space management follow.
    Committed(DurableCheckpoint),
    /// The checkpoint was aborted; the store is unchanged.
    Aborted(CheckpointAbortReason),
}

/// The phases of a checkpoint, in order.
enum CheckpointPhase {
    /// The first checkpoint phase: freed pages that no commit references any more become reusable.
    Reclaim {
        live: Vec<u64>,
        cursor: PageReclaimCursor,
    },
    Trees,
    FreeList,
    /// The phase in which all data pages of the checkpoint are queued for writing.
    Data {
        free_list: (ExtentRef, u32),
    },
    Sync {
        free_list: (ExtentRef, u32),
    },
    Meta {
        free_list: (ExtentRef, u32),
    },
    Durable {
        free_list: (ExtentRef, u32),
    },
}

/// The lowest format that has these keys of the `Meta` tree; 0 if every format does.
fn format_of_keys(meta: &TreeUpdates) -> u32 {
    let formats = [(FORMAT_4_KEY, FORMAT_STANDBY), (FORMAT_3_KEY, FORMAT_QUOTAS)];
    let newest = formats.into_iter().find(|(key, _)| meta.contains_key(*key));
    newest.map_or(0, |(_, format)| format)
}

/// The result of a unit of work on a tree: its new root once it is finished.
pub(super) type RewriteStep = Result<Option<TreeRef>, TreeRewriteInterruption>;

/// A running checkpoint.
pub(in crate::pages) struct Checkpoint {
    pub(super) out: CheckpointPageWriter,
    phase: CheckpointPhase,
    trees: [TreeRef; TREE_COUNT],
    rewriter: BTreeRewriter,
    updates: BTreeMap<TreeId, TreeUpdates>,
    /// The lowest format that has the keys which the checkpoint stores or deletes.
    format_min: u32,
    fields: StateMachineMetadata,
    now_ms: u64,
    reclaims_only: bool,
    keeps_free_pages: bool,
    /// Reads that are not yet submitted, the number in flight, and how many more may begin before deletes stop.
    wanted: Vec<MergedPageRead>,
    reads: usize,
    delete_reads_left: usize,
    /// The page that the tree rewrite is blocked on. It enters the cache last, so that read-ahead can't evict it.
    needed: Option<PageAddress>,
    /// Completed reads, each with its buffer and length. The thread that continues the rewrite verifies them.
    arrived: Vec<(MergedPageRead, AlignedBuffer, usize)>,
    /// The buffers of the previous reads. Reusing them saves zeroing memory.
    spare_reads: Vec<AlignedBuffer>,
    remaining_deletes: Vec<RecordId>,
    aborted: Option<CheckpointAbortReason>,
    /// Pages whose write failed with ENOSPC.
    unbacked: Vec<(u32, u32)>,
    /// Whether the most recently submitted write makes the file system allocate blocks.
    is_allocating: bool,
    /// Whether the file's first page is yet to be checked with `Options::is_foreign`.
    awaits_first_page: bool,
}

impl Checkpoint {
    pub(super) fn space(&self) -> &FreeSpace {
        &self.out.space
    }

    fn abort(&mut self, reason: CheckpointAbortReason) {
        self.aborted.get_or_insert(reason);
    }

    fn read_completed(&mut self, read: MergedPageRead, result: Result<DiskOpOutcome, DiskError>) {
        self.reads -= 1;
        match result.map(read_outcome) {
            Ok((buffer, length)) => self.arrived.push((read, buffer, length)),
            Err(error) => match read.split() {
                // The bad sector may be in a gap between the pages.
                Some(single_reads) => self.wanted.extend(single_reads),
                None => self.abort(CheckpointAbortReason::Read(error)),
            },
        }
    }

    /// Verifies the pages that were read, and adds them to the cache.
    fn cache_arrived(&mut self, cache: &mut PageCache) -> Result<(), Corrupt> {
        let needed = self.needed.take();
        for is_needed in [false, true] {
            let pages = (self.arrived.iter()).flat_map(|(read, buffer, length)| read.pages(&buffer[..*length]));
            for (address, bytes) in pages.filter(|(address, _)| (Some(**address) == needed) == is_needed) {
                cache.insert(address, bytes)?;
            }
        }
        self.spare_reads.clear();
        (self.spare_reads).extend(self.arrived.drain(..).map(|(_, buffer, _)| buffer));
        Ok(())
    }

    /// A buffer for a read. A much larger one is not reused, so that the buffers take little more memory than new ones.
    fn read_buffer(&mut self, length: usize) -> AlignedBuffer {
        let fits = |spare: &AlignedBuffer| (length..=2 * length).contains(&spare.capacity());
        match self.spare_reads.iter().position(fits) {
            Some(at) => self.spare_reads.swap_remove(at).with_length(length),
            None => AlignedBuffer::zeroed(length),
        }
    }

    /// The next write, if it may join the `in_flight` bytes. A write that allocates blocks goes alone: it takes the
    /// inode's lock exclusively, and kernel workers would burn a third of a CPU spinning on that lock.
    fn next_write(&mut self, in_flight: usize) -> Option<QueuedPageWrite> {
        let allocates = self.out.next_allocates();
        let bytes_max = match self.out.is_catching_up {
            true => CATCH_UP_WRITING_BYTES,
            false => WRITING_BYTES,
        };
        if in_flight >= bytes_max || in_flight > 0 && (allocates || self.is_allocating) {
            return None;
        }
        self.is_allocating = allocates;
        self.out.pop()
    }

    /// Whether the next unit of work rewrites the tree of records.
    fn is_at_records(&self) -> bool {
        matches!(self.phase, CheckpointPhase::Trees)
            && self.rewriter.tree() == TreeId::Records
            && self.reads == 0
            && self.wanted.is_empty()
    }

    /// Does one bounded unit of work on the trees. Unless the result is `Ok(None)`, it needs [`Self::follow`].
    pub(super) fn rewrite(&mut self, cache: &mut PageCache) -> RewriteStep {
        if !self.arrived.is_empty() {
            self.cache_arrived(cache).map_err(TreeRewriteInterruption::Corrupt)?;
        }
        self.rewriter.advance(cache, &mut self.out)
    }

    /// Acts on the result of [`Self::rewrite`]: goes on to the next tree, requests the missing pages, or aborts.
    pub(super) fn follow(&mut self, step: RewriteStep, stored: &DictionaryTable) {
        let limit_bytes = u64::from(self.out.space.limit) * PAGE_BYTES as u64;
        match step {
            Ok(None) => {}
            Ok(Some(root)) => {
                self.remaining_deletes.append(&mut self.rewriter.remaining);
                self.trees[self.rewriter.tree() as usize] = root;
                if self.rewriter.tree() == TreeId::Records {
                    let updates = self.out.values.dictionary_updates(stored);
                    self.updates.insert(TreeId::Dictionaries, updates);
                }
                match next_tree(&self.rewriter, &mut self.updates, &self.trees) {
                    Some(rewriter) => self.rewriter = rewriter,
                    None => self.phase = CheckpointPhase::FreeList,
                }
            }
            Err(TreeRewriteInterruption::Missing(addresses)) => {
                self.needed = addresses.first().copied();
                self.wanted = MergedPageRead::of(addresses);
                if self.delete_reads_left == 0 {
                    self.rewriter.stop_deletes();
                }
                self.delete_reads_left = self.delete_reads_left.saturating_sub(self.wanted.len());
            }
            Err(TreeRewriteInterruption::LimitReached) => self.abort(CheckpointAbortReason::Limit { limit_bytes }),
            Err(TreeRewriteInterruption::Corrupt(corrupt)) => self.abort(CheckpointAbortReason::Corrupt(corrupt)),
        }
    }
}

/// The rewriter for the next B+tree of a checkpoint, once the rewriter `done` has finished its own.
fn next_tree(
    done: &BTreeRewriter,
    updates: &mut BTreeMap<TreeId, TreeUpdates>,
    trees: &[TreeRef; TREE_COUNT],
) -> Option<BTreeRewriter> {
    let tree = TreeId::ALL
        .into_iter()
        .chain([TreeId::Dictionaries])
        .nth(done.tree() as usize + 1)?;
    let updates = updates.remove(&tree).unwrap_or_default();
    Some(BTreeRewriter::new(
        trees[tree as usize],
        PendingTreeChanges::Tree { tree, updates },
        FileFormatMigration::default(),
        u32::MAX,
    ))
}

impl PageStore {
    /// Whether a checkpoint can begin.
    pub fn is_idle(&self) -> bool {
        matches!(self.activity, StoreActivity::Idle)
    }

    /// Whether a checkpoint is writing its meta page, which is the commit point.
    pub fn is_committing(&self) -> bool {
        matches!(&self.activity, StoreActivity::Checkpoint(active)
            if matches!(active.phase, CheckpointPhase::Meta { .. }))
    }

    /// Begins a checkpoint. The store must be idle.
    pub fn begin(&mut self, cut: CheckpointInput) -> Result<(), CheckpointInputError> {
        assert!(self.is_idle(), "one checkpoint at a time");
        assert!(
            self.older_generation < self.root.generation(),
            "rule 6: pages are reclaimed by the older meta page"
        );
        cut.check()?;
        let live = self.live();
        let cursor = PageReclaimCursor::default();
        // On a full disk, pages are relocated to shrink the file only when nothing else needs the space.
        let below = if cut.urgent && (self.has_aborted || !cut.deletes.is_empty()) {
            None
        } else {
            self.relocation_start(cut.defers_relocation)
        };
        let delete_pages = match (cut.deletes_all, cut.urgent) {
            (true, _) => u32::MAX,
            (false, true) => (self.options.reserve_pages / 8)
                .min(self.space.usable_pages() / 4)
                .clamp(8, DELETE_PAGES),
            (false, false) if cut.delete_reads_max.is_none() => DELETE_PAGES,
            (false, false) => (self.space.used_pages() / DELETE_PAGES_PART).clamp(RELOCATE_PAGES, DELETE_PAGES),
        };
        (self.was_urgent, self.unplaced_pages) = (cut.urgent, 0);
        let journal = self.space.journal(cut.urgent, below);
        let values = CheckpointValueWriter::new(self.encoder.take(), cut.compressed);
        let space = std::mem::take(&mut self.space);
        let resident = self.root.inner.resident.clone();
        let mut out = CheckpointPageWriter::new(self.next_generation, space, journal, values, resident);
        // The page that made the last checkpoint abort may be one that only merging reads.
        out.merges_extents = !cut.urgent && !self.has_aborted;
        out.is_superseded = cut.is_superseded;
        out.packs_tightly = cut.packs_tightly;
        out.owners = self.defragmentation.is_some().then(Vec::new);
        if let Some(below) = below {
            (out.relocate_from, out.relocate_budget) = (below, RELOCATE_PAGES);
        }
        self.next_generation += 1;
        let trees = self.root.inner.trees;
        let changes = PendingTreeChanges::records(cut.deletes, cut.records);
        let meta = cut.trees.get(&TreeId::Meta);
        self.activity = StoreActivity::Checkpoint(Box::new(Checkpoint {
            format_min: meta.map_or(0, format_of_keys),
            out,
            phase: CheckpointPhase::Reclaim { live, cursor },
            trees,
            rewriter: BTreeRewriter::new(trees[TreeId::Records as usize], changes, cut.migration, delete_pages),
            updates: cut.trees,
            fields: cut.fields,
            now_ms: cut.now_ms,
            reclaims_only: cut.reclaims_only,
            keeps_free_pages: cut.keeps_free_pages,
            wanted: Vec::new(),
            reads: 0,
            delete_reads_left: cut.delete_reads_max.unwrap_or(usize::MAX),
            needed: None,
            arrived: Vec::new(),
            spare_reads: Vec::new(),
            remaining_deletes: Vec::new(),
            aborted: None,
            unbacked: Vec::new(),
            is_allocating: false,
            awaits_first_page: self.options.is_foreign.is_some(),
        }));
        Ok(())
    }

    /// The page from which to relocate, if many pages below the highest used page are free. The disk space reserve
    /// counts as free here, because it belongs after the used pages.
    fn relocation_start(&self, is_deferred: bool) -> Option<u32> {
        if self.space_return_off || self.defragmentation.is_some() {
            return None;
        }
        let roots = self.root.inner.trees.iter().filter_map(|tree| tree.root);
        let highest = roots.map(|root| root.highest).max()?;
        let holes = self.space.available.count_in(0..highest);
        let percent = if is_deferred {
            RELOCATE_DEFERRED_FREE_PERCENT
        } else {
            RELOCATE_FREE_PERCENT
        };
        if u64::from(holes) * 100 < u64::from(highest) * u64::from(percent) {
            return None;
        }
        // A relocated page takes twice its space until the old copy is free, and must not use the full-disk reserve.
        let spare = self.space.usable_pages().saturating_sub(self.space.reserve);
        let (lowest_hole, _) = self.space.available.iter().next()?;
        // In a short file, the range to relocate covers every page after the lowest free one.
        let start = (highest + 1)
            .saturating_sub(RELOCATE_PAGES.min(spare / 2))
            .max(lowest_hole + 1);
        (start <= highest).then_some(start)
    }

    /// Lets the running checkpoint keep more and longer writes in flight, at the cost of the WAL's latency.
    pub fn speed_up_checkpoint(&mut self) {
        if let StoreActivity::Checkpoint(checkpoint) = &mut self.activity {
            checkpoint.out.is_catching_up = true;
        }
    }

    /// Whether a disk completion with this token belongs to the store.
    pub fn owns(&self, token: u64) -> bool {
        self.options.tokens.contains(&token)
    }

    /// Does a bounded amount of work and submits the resulting disk operations.
    pub fn step(&mut self, disk: &mut dyn Disk) -> Result<CheckpointProgress, FatalStoreError> {
        if self.dead {
            return Err(FatalStoreError::Dead);
        }
        match &self.activity {
            StoreActivity::Idle => Ok(CheckpointProgress::Idle),
            StoreActivity::SpaceManagement(_) => Ok(self.step_space_return(disk)),
            StoreActivity::Building(_) => Ok(CheckpointProgress::Waiting),
            StoreActivity::Erasure(_) => Ok(self.step_erasure(disk)),
            StoreActivity::Checkpoint(checkpoint) if checkpoint.aborted.is_some() => Ok(self.step_abort()),
            StoreActivity::Checkpoint(checkpoint) if checkpoint.awaits_first_page => Ok(self.read_first_page(disk)),
            StoreActivity::Checkpoint(_) => Ok(self.step_checkpoint(disk)),
        }
    }

    fn read_first_page(&mut self, disk: &mut dyn Disk) -> CheckpointProgress {
        if self.in_flight == 0 {
            let file = self.file;
            let offset = 0;
            let buffer = AlignedBuffer::zeroed(PAGE_BYTES);
            self.submit(
                disk,
                InFlightDiskOperation::FirstPage,
                Operation::Read { file, offset, buffer },
            );
        }
        CheckpointProgress::Waiting
    }

    /// An unreadable or corrupt meta page is no reason to stop, because commits replace it.
    fn check_first_page(&mut self, read: Result<DiskOpOutcome, DiskError>) -> Result<(), FatalStoreError> {
        if let (Some(is_foreign), Ok((buffer, length))) = (self.options.is_foreign, read.map(read_outcome))
            && is_foreign(&buffer[..length])
        {
            self.dead = true;
            return Err(FatalStoreError::Overwritten(self.path.clone()));
        }
        Ok(())
    }

    fn step_checkpoint(&mut self, disk: &mut dyn Disk) -> CheckpointProgress {
        self.work();
        self.submit_waiting(disk);
        let idle = self.in_flight == 0;
        let free = self.in_flight < self.slots.len();
        let StoreActivity::Checkpoint(checkpoint) = &mut self.activity else {
            unreachable!("a checkpoint must be running");
        };
        if checkpoint.aborted.is_some() {
            return CheckpointProgress::Busy;
        }
        if self.offloads_builds && checkpoint.is_at_records() {
            self.lend_checkpoint();
            return CheckpointProgress::Waiting;
        }
        match checkpoint.phase {
            CheckpointPhase::Reclaim { .. } => CheckpointProgress::Busy,
            CheckpointPhase::Trees if checkpoint.reads > 0 || !checkpoint.wanted.is_empty() => {
                CheckpointProgress::Waiting
            }
            CheckpointPhase::Trees | CheckpointPhase::FreeList if !free => CheckpointProgress::Waiting,
            CheckpointPhase::Trees | CheckpointPhase::FreeList
                if self.in_flight_bytes + checkpoint.out.queued_bytes() >= IN_FLIGHT_BYTES =>
            {
                CheckpointProgress::Waiting
            }
            CheckpointPhase::Trees | CheckpointPhase::FreeList => CheckpointProgress::Busy,
            CheckpointPhase::Data { free_list } if idle && checkpoint.out.queued_bytes() == 0 => {
                checkpoint.phase = CheckpointPhase::Sync { free_list };
                self.submit(disk, InFlightDiskOperation::Sync, Operation::Sync { file: self.file });
                CheckpointProgress::Waiting
            }
            CheckpointPhase::Sync { free_list } if idle => {
                checkpoint.phase = CheckpointPhase::Meta { free_list };
                let operation = self.meta_write(free_list);
                self.submit(disk, InFlightDiskOperation::Meta, operation);
                CheckpointProgress::Waiting
            }
            CheckpointPhase::Durable { free_list } => self.commit(free_list),
            CheckpointPhase::Data { .. } | CheckpointPhase::Sync { .. } | CheckpointPhase::Meta { .. } => {
                CheckpointProgress::Waiting
            }
        }
    }

    /// Rewrites B+trees until the checkpoint step's work budget is spent, a page is missing or too much I/O is pending.
    fn work(&mut self) {
        let StoreActivity::Checkpoint(checkpoint) = &mut self.activity else {
            unreachable!("a checkpoint must be running");
        };
        for _ in 0..STEP_UNITS {
            let pending = self.in_flight_bytes + checkpoint.out.queued_bytes();
            if checkpoint.aborted.is_some() || pending >= IN_FLIGHT_BYTES {
                return;
            }
            match &mut checkpoint.phase {
                CheckpointPhase::Reclaim { live, cursor } => {
                    let space = &mut checkpoint.out.space;
                    if space.reclaim(cursor, self.older_generation, live, RECLAIM_UNIT_RUNS) {
                        checkpoint.phase = CheckpointPhase::Trees;
                    }
                }
                CheckpointPhase::Trees if self.offloads_builds && checkpoint.rewriter.tree() == TreeId::Records => {
                    return;
                }
                CheckpointPhase::Trees if checkpoint.reads == 0 && checkpoint.wanted.is_empty() => {
                    let step = checkpoint.rewrite(&mut self.cache);
                    checkpoint.follow(step, &self.dictionaries);
                }
                CheckpointPhase::FreeList => {
                    let limit_bytes = u64::from(checkpoint.out.space.limit) * PAGE_BYTES as u64;
                    match checkpoint.out.free_list(self.free_list.map(|(extent, _)| extent)) {
                        Ok(free_list) => checkpoint.phase = CheckpointPhase::Data { free_list },
                        Err(_) => checkpoint.abort(CheckpointAbortReason::Limit { limit_bytes }),
                    }
                }
                _ => return,
            }
        }
    }

    /// Submits queued writes and reads, up to the limit of disk operations in flight.
    fn submit_waiting(&mut self, disk: &mut dyn Disk) {
        while self.in_flight < self.slots.len() {
            let StoreActivity::Checkpoint(checkpoint) = &mut self.activity else {
                return;
            };
            if checkpoint.aborted.is_some() {
                return;
            }
            if let Some(read) = checkpoint.wanted.pop() {
                checkpoint.reads += 1;
                let buffer = checkpoint.read_buffer(read.length());
                let operation = Operation::Read {
                    file: self.file,
                    offset: read.offset(),
                    buffer,
                };
                self.submit(disk, InFlightDiskOperation::Read(read), operation);
            } else if let Some(write) = checkpoint.next_write(self.in_flight_bytes) {
                let bytes = write.buffer.len();
                self.in_flight_bytes += bytes;
                let file = self.file;
                let offset = write.offset;
                let buffer = write.buffer;
                let operation = Operation::Write {
                    file,
                    offset,
                    buffer,
                    durable: false,
                };
                let page = (offset / PAGE_BYTES as u64) as u32;
                self.submit(disk, InFlightDiskOperation::Write { page, bytes }, operation);
            } else {
                return;
            }
        }
    }

    fn format_after(&self, checkpoint: &Checkpoint) -> u32 {
        let format = self.format.max(checkpoint.format_min);
        match checkpoint.out.values.has_encoded {
            true => format.max(FORMAT_COMPRESSED),
            false => format,
        }
    }

    fn meta_write(&self, free_list: (ExtentRef, u32)) -> Operation {
        let StoreActivity::Checkpoint(checkpoint) = &self.activity else {
            unreachable!("a checkpoint must be running");
        };
        assert!(
            self.in_flight == 0 && checkpoint.out.queued_bytes() == 0 && checkpoint.aborted.is_none(),
            "rule 6: the meta page follows the sync of all data pages"
        );
        let meta = MetaPageContents {
            format: self.format_after(checkpoint),
            wal_version: self.wal_version,
            generation: checkpoint.out.generation,
            trees: checkpoint.trees,
            fields: checkpoint.fields.clone(),
            file_pages: checkpoint.out.space.file_pages,
            free_list: Some(free_list),
        };
        assert!(meta.generation > self.root.generation(), "commit numbers must increase");
        let mut buffer = AlignedBuffer::zeroed(PAGE_BYTES);
        meta.encode(&mut buffer);
        let offset = (1 - self.meta_slot) as u64 * PAGE_BYTES as u64;
        Operation::Write {
            file: self.file,
            offset,
            buffer,
            durable: true,
        }
    }

    pub(in crate::pages) fn submit(&mut self, disk: &mut dyn Disk, what: InFlightDiskOperation, operation: Operation) {
        let slot = self
            .slots
            .iter()
            .position(Option::is_none)
            .expect("fewer in flight than slots");
        self.slots[slot] = Some(what);
        self.in_flight += 1;
        disk.submit(self.options.tokens.start + slot as u64, operation);
    }

    /// Handles the completion of one of the store's operations.
    pub fn completed(&mut self, completion: DiskCompletion) -> Result<(), FatalStoreError> {
        assert!(self.owns(completion.token), "not a token of the store");
        if let StoreActivity::Building(lent) = &mut self.activity {
            lent.completions.push(completion);
            return Ok(());
        }
        let slot = (completion.token - self.options.tokens.start) as usize;
        let what = self.slots[slot].take().expect("the operation was in flight");
        self.in_flight -= 1;
        if let InFlightDiskOperation::Write { bytes, .. } = what {
            self.in_flight_bytes -= bytes;
        }
        let doing = match (what, &mut self.activity) {
            (InFlightDiskOperation::Space, _) => {
                self.space_returned(completion.result);
                return Ok(());
            }
            (InFlightDiskOperation::FirstPage, StoreActivity::Checkpoint(checkpoint)) => {
                checkpoint.awaits_first_page = false;
                return self.check_first_page(completion.result);
            }
            (InFlightDiskOperation::Read(read), StoreActivity::Checkpoint(checkpoint)) => {
                checkpoint.read_completed(read, completion.result);
                return Ok(());
            }
            (InFlightDiskOperation::Write { page, bytes }, StoreActivity::Checkpoint(checkpoint)) => {
                match completion.result {
                    Ok(outcome) => {
                        if let DiskOpOutcome::Written { buffer } = outcome {
                            checkpoint.out.recycle(buffer);
                        }
                        return Ok(());
                    }
                    Err(error) if error.is_no_space() => {
                        checkpoint.out.space.full = true;
                        checkpoint.unbacked.push((page, (bytes / PAGE_BYTES) as u32));
                        checkpoint.abort(CheckpointAbortReason::DiskFull(error));
                        return Ok(());
                    }
                    Err(error) => ("writing pages", error),
                }
            }
            (InFlightDiskOperation::Erase(pages), StoreActivity::Erasure(erasure)) => {
                match erasure.completed(pages, completion.result) {
                    Ok(()) => return Ok(()),
                    Err(error) => ("erasing free pages", error),
                }
            }
            (InFlightDiskOperation::Sync, _) => match completion.result {
                Ok(_) => return Ok(()),
                Err(error) => ("syncing pages", error),
            },
            (InFlightDiskOperation::Meta, StoreActivity::Checkpoint(checkpoint)) => match completion.result {
                Ok(DiskOpOutcome::Written { .. }) => {
                    if let CheckpointPhase::Meta { free_list } = checkpoint.phase {
                        checkpoint.phase = CheckpointPhase::Durable { free_list };
                    }
                    return Ok(());
                }
                Ok(other) => unreachable!("a write completed with {other:?}"),
                Err(error) => ("writing a meta page", error),
            },
            (what, _) => unreachable!("{what:?} without a checkpoint"),
        };
        self.dead = true;
        Err(FatalStoreError::Disk {
            doing: doing.0,
            source: doing.1,
        })
    }

    /// Waits for operations in flight, then rolls the checkpoint back.
    fn step_abort(&mut self) -> CheckpointProgress {
        if self.in_flight > 0 {
            return CheckpointProgress::Waiting;
        }
        let StoreActivity::Checkpoint(checkpoint) = std::mem::replace(&mut self.activity, StoreActivity::Idle) else {
            unreachable!("a checkpoint must be running");
        };
        let CheckpointPageWriter {
            mut space,
            journal,
            values,
            resident,
            generation,
            ..
        } = checkpoint.out;
        self.encoder = values.encoder;
        resident.remove_generation(generation);
        self.unplaced_pages = if space.full { journal.unplaced_pages } else { 0 };
        let grown = space.undo(journal);
        for (start, length) in checkpoint.unbacked {
            space.mark_unbacked(start, length);
        }
        self.space = space;
        self.has_aborted = true;
        let reason = checkpoint.aborted.expect("called when aborted");
        self.defragmentation_aborted(&reason);
        self.update_sizes();
        self.begin_space_return(grown);
        CheckpointProgress::Aborted(reason)
    }

    /// Installs the new state once its meta page is durable.
    fn commit(&mut self, free_list: (ExtentRef, u32)) -> CheckpointProgress {
        let StoreActivity::Checkpoint(checkpoint) = std::mem::replace(&mut self.activity, StoreActivity::Idle) else {
            unreachable!("a checkpoint must be running");
        };
        assert!(
            matches!(checkpoint.phase, CheckpointPhase::Durable { .. }),
            "rule 6: a commit is published only after its meta page is durable"
        );
        self.format = self.format_after(&checkpoint);
        let Checkpoint {
            out,
            trees,
            fields,
            now_ms,
            reclaims_only,
            keeps_free_pages,
            remaining_deletes,
            ..
        } = *checkpoint;
        self.older_generation = self.root.generation();
        self.older_applied_index = self.root.fields().applied_index;
        self.keeps_free_pages = keeps_free_pages;
        self.encoder = out.values.committed(&mut self.dictionaries);
        let dictionaries = self.dictionaries.dictionaries.clone();
        out.resident.set_generation(out.generation);
        out.freed
            .iter()
            .for_each(|freed| out.resident.remove(freed.start, freed.length));
        self.totals.add(out.added);
        self.totals.subtract(out.removed);
        self.space = out.space;
        self.has_aborted = reclaims_only;
        self.space.pending.push(PagesFreedByCommit {
            generation: out.generation,
            runs: out.freed,
        });
        self.root = Root::new(
            out.generation,
            trees,
            fields,
            self.space.used_bytes(),
            dictionaries,
            out.resident,
        );
        self.meta_slot = 1 - self.meta_slot;
        self.free_list = Some(free_list);
        self.publish(now_ms);
        self.defragmentation_committed(out.defragmentation, out.owners.unwrap_or_default());
        self.update_sizes();
        self.begin_space_return(false);
        let written_bytes = (u64::from(out.pages_written) + 1) * PAGE_BYTES as u64;
        CheckpointProgress::Committed(DurableCheckpoint {
            root: self.root.clone(),
            remaining_deletes,
            has_deleted_large_value: out.has_deleted_large_value,
            written_bytes,
        })
    }
}
