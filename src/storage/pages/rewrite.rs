//! Copy-on-write: walks the changed part of a tree and builds the new tree from it.
//!
//! Unchanged subtrees are reused by reference. A sibling is rewritten too if a node would otherwise be less than half
//! full. The same walk relocates pages from the end of the file towards its start.
//!
//! An extent is *sparse* if less than half of it is live, and its values are then copied into new extents. That is
//! wasted on values that the next compaction deletes, so a sparse extent stays if many values in it or in its leaf are
//! superseded. Deleting those rewrites the leaf again, so no such extent is forgotten. It also shrinks the leaf's
//! values by a fixed part, and a nearly empty extent never stays, which bounds the unused space. A checkpoint that
//! packs tightly leaves the shared extents of each leaf in which it deletes at least three quarters full.

use super::builder::BTreeBuilder;
use super::cache::PageCache;
use super::changes::{PendingTreeChanges, TreeKeyChange};
use super::defragmentation::DefragmentationWork;
use super::free::FileSizeLimitReached;
use super::migration::{FileFormatMigration, is_unencoded};
use super::node::{CAPACITY, LeafEntry, Node, OverflowLocation};
use super::output::CheckpointPageWriter;
use super::page::{Corrupt, ExtentRef, NodeRef, PageAddress, TreeId, pages_for};
use super::page_bytes::VerifiedPageBytes;
use super::record::{KeyVersionToStore, ParsedKeyVersion, RecordId, parse};
use super::root::TreeRef;
use crate::limits::pages::{
    EXTENT_PACK_BYTES, EXTENT_TARGET_BYTES, PAGE_BYTES, SCAN_CACHE_BYTES, SCAN_READ_AHEAD_CACHE_PART,
    UNCOMPRESSED_VALUE_MAX_BYTES,
};
use ringd_disk::crc::crc32c;

/// Bytes of values that a checkpoint compresses itself in one unit of work: about 50 µs.
const COMPRESS_UNIT_BYTES: usize = 64 << 10;
/// Records that a checkpoint appends in one unit of work.
const APPEND_UNIT_RECORDS: usize = 32;
/// Leaves in which a checkpoint looks for pages to read ahead.
const READ_AHEAD_LEAVES: usize = 64;
/// A sparse extent stays if this part (1/N) of the live bytes in it, or in all extents of its leaf, is superseded.
const SUPERSEDED_PART: usize = 3;
/// An extent of which less than this part (1/N) is live is repacked even if its values are superseded.
const NEARLY_EMPTY_PART: usize = 8;

/// Why a step of a tree rewrite could not be completed.
pub(super) enum TreeRewriteInterruption {
    /// The cache lacks these pages; the first is needed now, the rest are read ahead.
    Missing(Vec<PageAddress>),
    /// The file may not grow.
    LimitReached,
    /// A value does not decode.
    Corrupt(Corrupt),
}

impl From<FileSizeLimitReached> for TreeRewriteInterruption {
    fn from(_: FileSizeLimitReached) -> TreeRewriteInterruption {
        TreeRewriteInterruption::LimitReached
    }
}

struct InnerNodeStackFrame {
    node: VerifiedPageBytes,
    level: u8,
    next: usize,
    upper: Option<Vec<u8>>,
}

impl InnerNodeStackFrame {
    /// The separator key, page reference and upper key bound of a child node.
    fn child(&self, index: usize) -> (&[u8], NodeRef, Option<&[u8]>) {
        let node = Node::new(self.node.bytes());
        let (key, child) = node.child(index);
        let upper = if index + 1 < node.count() {
            Some(node.child(index + 1).0)
        } else {
            self.upper.as_deref()
        };
        (key, child, upper)
    }
}

/// The action for an extent of overflow pages when the leaf that owns it is rewritten.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OverflowExtentAction {
    Keep,
    /// Free the overflow pages, which hold no live values.
    Drop,
    /// Copy the live values to new overflow pages: most values in the old ones are deleted, or one changes its format.
    Repack,
    /// Move the overflow pages, which are in the part of the file that is to be truncated.
    Move,
}

#[derive(Clone, Copy)]
struct OverflowExtentPlan {
    extent: ExtentRef,
    live_bytes: usize,
    live: usize,
    /// The part of `live_bytes` that a later compaction will delete. It is counted only where that matters.
    superseded_bytes: usize,
    /// The index of the extent's first entry in its leaf.
    first: usize,
    /// Whether a value changes its format, or the bytes of deleted values must go.
    must_repack: bool,
    action: OverflowExtentAction,
    moved: Option<ExtentRef>,
}

impl OverflowExtentPlan {
    /// Whether the extent can hold several values, and less than half of it is live.
    fn is_sparse(&self, tree: TreeId) -> bool {
        self.extent.may_be_shared(tree) && self.live_bytes * 2 < self.extent.pages as usize * PAGE_BYTES
    }

    /// Whether the builder would pack the extent's live values together with others.
    fn is_packable(&self, tree: TreeId) -> bool {
        self.extent.may_be_shared(tree) && (1..=self.live * (EXTENT_PACK_BYTES / 2)).contains(&self.live_bytes)
    }

    /// Whether the extent is sparse, but could wait for a later compaction.
    fn may_stay_sparse(&self, tree: TreeId) -> bool {
        self.is_sparse(tree) && self.live_bytes * NEARLY_EMPTY_PART >= self.extent.pages as usize * PAGE_BYTES
    }

    /// Whether this is an extent at the end of `leaf` that the builder would not have closed if more values had come.
    fn is_unfinished(&self, leaf: Node<'_>) -> bool {
        let entries = (self.first..leaf.count()).map(|index| leaf.leaf_entry(index).bytes.len());
        self.live_bytes < EXTENT_TARGET_BYTES
            && self.live_bytes * 8 < self.extent.pages as usize * PAGE_BYTES * 7
            && entries.sum::<usize>() < CAPACITY / 2
    }
}

/// Whether the values of a leaf fill less than three quarters of the extents that they can share, and fit fewer pages.
fn is_loose(tree: TreeId, plans: &[OverflowExtentPlan]) -> bool {
    let packable = || plans.iter().filter(|plan| plan.is_packable(tree));
    let live_bytes: usize = packable().map(|plan| plan.live_bytes).sum();
    let pages: u32 = packable().map(|plan| plan.extent.pages).sum();
    live_bytes * 4 < pages as usize * PAGE_BYTES * 3 && pages_for(live_bytes) < pages
}

/// A leaf that is being merged with its changes. The merge needs only one extent of overflow pages at a time, so it
/// makes progress with a cache of any size.
struct LeafChangeMerger {
    address: PageAddress,
    block: VerifiedPageBytes,
    upper: Option<Vec<u8>>,
    plans: Vec<OverflowExtentPlan>,
    /// The index of the leaf's next entry to merge.
    next: usize,
    /// The index in `plans` for the overflow pages of the leaf entry that is being merged.
    plan: usize,
}

impl LeafChangeMerger {
    /// Frees the extents that the merged leaf no longer uses.
    fn free_extents(&self, cache: &mut PageCache, out: &mut CheckpointPageWriter) {
        for plan in (self.plans.iter()).filter(|plan| plan.action != OverflowExtentAction::Keep) {
            out.free(plan.extent.page, plan.extent.pages, plan.extent.generation);
            cache.release(&plan.extent.address());
        }
    }
}

/// The page from the resident pages shared by all threads, or else from the checkpoint's cache.
fn load(address: &PageAddress, cache: &mut PageCache, out: &CheckpointPageWriter) -> Option<VerifiedPageBytes> {
    let resident = out.resident.get(address, &crossbeam_epoch::pin()).cloned();
    resident.or_else(|| cache.get(address).cloned())
}

/// `needed`, followed by the first of the `later` pages that are not in memory, as far as the cache can hold them.
fn with_read_ahead(
    needed: PageAddress,
    later: impl Iterator<Item = PageAddress>,
    cache: &PageCache,
    out: &CheckpointPageWriter,
) -> Vec<PageAddress> {
    let mut bytes = 0;
    let bytes_max = cache.usage().capacity.min(SCAN_CACHE_BYTES) / SCAN_READ_AHEAD_CACHE_PART;
    let missing = later.filter(|address| !out.resident.contains(address) && !cache.contains(address));
    let ahead = missing.take_while(|address| {
        bytes += address.length();
        bytes <= bytes_max
    });
    std::iter::once(needed).chain(ahead).collect()
}

/// The record of a leaf entry, if this checkpoint migrates it to the compressed format.
fn to_migrate<'a>(entry: &LeafEntry<'a>, migration: &FileFormatMigration) -> Option<ParsedKeyVersion<'a>> {
    if migration.is_empty() {
        return None;
    }
    parse(entry).filter(|parsed| is_unencoded(&parsed.head) && migration.contains(parsed.head.id))
}

enum TreeRewriteState {
    Start(TreeRef),
    Walk,
    Leaf(LeafChangeMerger),
    /// Applying the changes whose keys lie between the last entry of a leaf and the next leaf.
    Tail {
        upper: Option<Vec<u8>>,
    },
    Finish,
}

/// The state of rewriting one tree.
pub(super) struct BTreeRewriter {
    tree: TreeId,
    changes: PendingTreeChanges,
    migration: FileFormatMigration,
    frames: Vec<InnerNodeStackFrame>,
    builder: BTreeBuilder,
    state: TreeRewriteState,
    /// The checkpoint stops deleting records once it has written this many pages.
    delete_pages: u32,
    /// Record deletions that this checkpoint did not apply.
    pub remaining: Vec<RecordId>,
}

impl BTreeRewriter {
    pub(super) fn new(
        start: TreeRef,
        changes: PendingTreeChanges,
        migration: FileFormatMigration,
        delete_pages: u32,
    ) -> BTreeRewriter {
        let tree = changes.tree();
        let frames = Vec::new();
        let builder = BTreeBuilder::new(tree);
        let state = TreeRewriteState::Start(start);
        BTreeRewriter {
            tree,
            changes,
            migration,
            frames,
            builder,
            state,
            delete_pages,
            remaining: Vec::new(),
        }
    }

    pub(super) fn tree(&self) -> TreeId {
        self.tree
    }

    /// Does one unit of work, and returns the new tree when finished. After `Missing`, call again once those pages are
    /// cached.
    pub(super) fn advance(
        &mut self,
        cache: &mut PageCache,
        out: &mut CheckpointPageWriter,
    ) -> Result<Option<TreeRef>, TreeRewriteInterruption> {
        match &mut self.state {
            TreeRewriteState::Start(start) => {
                let start = *start;
                let is_unchanged = !self.changes.any_below(None)
                    && self.migration.is_empty()
                    && !out.defragmentation.visits(self.tree, &[], None);
                match start.root {
                    None => self.state = TreeRewriteState::Tail { upper: None },
                    Some(root) if is_unchanged && !out.wants_move(root.highest) => return Ok(Some(start)),
                    Some(root) => self.descend(&root, start.height - 1, None, cache, out)?,
                }
            }
            TreeRewriteState::Walk => self.walk(cache, out)?,
            TreeRewriteState::Leaf(_) => self.leaf(cache, out)?,
            TreeRewriteState::Tail { .. } => self.tail(out)?,
            TreeRewriteState::Finish => return Ok(Some(self.builder.finish(out)?)),
        }
        Ok(None)
    }

    /// Reuses the current inner node's next child unchanged, or descends into it to rewrite it.
    fn walk(&mut self, cache: &mut PageCache, out: &mut CheckpointPageWriter) -> Result<(), TreeRewriteInterruption> {
        let Some(frame) = self.frames.last_mut() else {
            self.state = TreeRewriteState::Finish;
            return Ok(());
        };
        if frame.next == Node::new(frame.node.bytes()).count() {
            self.frames.pop();
            return Ok(());
        }
        if out.pages_written >= self.delete_pages {
            self.remaining.append(&mut self.changes.stop_deletes());
        }
        let level = frame.level - 1;
        let (key, child, upper) = frame.child(frame.next);
        // The first child's separator key is not a lower bound.
        let low = if frame.next == 0 { &[] } else { key };
        if !self.changes.any_below(upper)
            && !self.migration.overlaps(low, upper)
            && !out.defragmentation.visits(self.tree, low, upper)
            && !out.wants_move(child.highest)
            && !self.builder.underfull(level)
        {
            self.builder.push_subtree(level, key, &child, out)?;
            frame.next += 1;
            return Ok(());
        }
        let upper = upper.map(<[u8]>::to_vec);
        self.descend(&child, level, upper, cache, out)
    }

    fn descend(
        &mut self,
        child: &NodeRef,
        level: u8,
        upper: Option<Vec<u8>>,
        cache: &mut PageCache,
        out: &mut CheckpointPageWriter,
    ) -> Result<(), TreeRewriteInterruption> {
        let address = child.address(self.tree as u8, level);
        let Some(block) = load(&address, cache, out) else {
            return Err(TreeRewriteInterruption::Missing(self.nodes_ahead(address, cache, out)));
        };
        out.free(child.page, 1, child.generation);
        if level == 0 && self.tree == TreeId::Records {
            out.removed.add_leaf(Node::new(block.bytes()));
        }
        if let Some(frame) = self.frames.last_mut() {
            frame.next += 1;
        }
        if level > 0 {
            self.frames.push(InnerNodeStackFrame {
                node: block,
                level,
                next: 0,
                upper,
            });
            self.state = TreeRewriteState::Walk;
        } else {
            let node = Node::new(block.bytes());
            out.defragmentation.enter_leaf(self.tree, node, upper.as_deref());
            let mut plans = self.plan(&block, out);
            // New values fill up the last extent. Otherwise each small checkpoint would leave a nearly empty page.
            if upper.is_none()
                && out.merges_extents
                && self.changes.has_new_records()
                && let Some(last) = plans.last_mut()
                && last.action != OverflowExtentAction::Drop
                && last.is_unfinished(node)
            {
                last.action = OverflowExtentAction::Repack;
            }
            self.changes.set_last_stored(node.leaf_entry(node.count() - 1).key);
            self.state = TreeRewriteState::Leaf(LeafChangeMerger {
                address,
                block,
                upper,
                plans,
                next: 0,
                plan: 0,
            });
        }
        Ok(())
    }

    /// Leaves the deletions after the current leaf to the next checkpoint.
    pub(super) fn stop_deletes(&mut self) {
        self.delete_pages = 0;
    }

    /// The next children of the current inner node that will be rewritten, from `skipped` after the next one on.
    fn changed_children(&mut self, skipped: usize, out: &CheckpointPageWriter) -> Vec<PageAddress> {
        let Some(frame) = self
            .frames
            .last()
            .filter(|_| self.delete_pages > 0 || !self.migration.is_empty())
        else {
            return Vec::new();
        };
        let children = (frame.next + skipped..Node::new(frame.node.bytes()).count()).map(|index| frame.child(index));
        let changed = children.filter(|&(key, child, upper)| {
            self.changes.any_in_range(key, upper)
                || self.migration.overlaps(key, upper)
                || out.wants_move(child.highest)
                || out.defragmentation.visits(self.tree, key, upper)
        });
        let addresses = changed.map(|(_, child, _)| child.address(self.tree as u8, frame.level - 1));
        addresses.take(READ_AHEAD_LEAVES).collect()
    }

    /// The node that the tree rewrite needs now, followed by its siblings to read ahead.
    fn nodes_ahead(&mut self, needed: PageAddress, cache: &PageCache, out: &CheckpointPageWriter) -> Vec<PageAddress> {
        with_read_ahead(needed, self.changed_children(1, out).into_iter(), cache, out)
    }

    /// The extent that the current leaf's merge needs now, followed by the later ones that will be repacked. Those of
    /// the next leaves count too, since a leaf may have only one.
    fn extents_ahead(&mut self, cache: &mut PageCache, out: &CheckpointPageWriter) -> Vec<PageAddress> {
        let siblings = self.changed_children(0, out).into_iter();
        let siblings: Vec<_> = siblings.map_while(|address| load(&address, cache, out)).collect();
        let TreeRewriteState::Leaf(leaf) = &self.state else {
            unreachable!("the rewriter must be merging a leaf");
        };
        let later = leaf.plans[leaf.plan + 1..].iter().copied();
        let later = later.chain(siblings.iter().flat_map(|sibling| self.plan(sibling, out)));
        let repacked =
            later.filter(|plan| plan.action == OverflowExtentAction::Repack || out.defragmentation.moves(&plan.extent));
        let needed = leaf.plans[leaf.plan].extent.address();
        with_read_ahead(needed, repacked.map(|plan| plan.extent.address()), cache, out)
    }

    /// Decides for each extent of overflow pages in a leaf whether to keep, free, repack or move it.
    fn plan(&self, block: &VerifiedPageBytes, out: &CheckpointPageWriter) -> Vec<OverflowExtentPlan> {
        let node = Node::new(block.bytes());
        let mut plans: Vec<OverflowExtentPlan> = Vec::new();
        let mut deleted_bytes = 0;
        let sweep = out.defragmentation.sweep();
        let swept = sweep
            .map(|sweep| sweep.entries(self.tree, node))
            .filter(|swept| !swept.is_empty());
        for index in 0..node.count() {
            let entry = node.leaf_entry(index);
            let is_live = !self.changes.contains_key(entry.key);
            deleted_bytes += if is_live { 0 } else { entry.bytes.len() };
            let Some(overflow) = entry.overflow else {
                continue;
            };
            let extent = overflow.extent;
            if plans.last().is_none_or(|plan| plan.extent != extent) {
                plans.push(OverflowExtentPlan {
                    extent,
                    live_bytes: 0,
                    live: 0,
                    superseded_bytes: 0,
                    first: index,
                    must_repack: false,
                    action: OverflowExtentAction::Keep,
                    moved: None,
                });
            }
            if let Some(plan) = plans.last_mut().filter(|_| is_live) {
                plan.live += 1;
                // An extent that only surrounds the swept entries counts too: an inline value may overflow now.
                let is_swept = swept
                    .as_ref()
                    .is_some_and(|swept| plan.first < swept.end && index >= swept.start);
                plan.must_repack |= is_swept && extent.may_be_shared(self.tree)
                    || to_migrate(&entry, &self.migration).is_some()
                    || sweep.is_some_and(|sweep| sweep.to_recompress(self.tree, &entry).is_some());
                plan.live_bytes += overflow.length as usize;
            }
        }
        // Only nearby entries can share an extent, so values between many small records get a nearly empty page each.
        // Once those records are deleted, the values can share pages with those of the next leaves.
        let can_merge = deleted_bytes * 4 >= node.used() && out.merges_extents;
        let saves_pages = |plan: &OverflowExtentPlan| can_merge || pages_for(plan.live_bytes) < plan.extent.pages;
        if (plans.iter()).any(|plan| plan.may_stay_sparse(self.tree) && saves_pages(plan)) {
            self.count_superseded(node, &mut plans, out);
        }
        let live_bytes: usize = plans.iter().map(|plan| plan.live_bytes).sum();
        let superseded_bytes: usize = plans.iter().map(|plan| plan.superseded_bytes).sum();
        let is_loose = out.packs_tightly && deleted_bytes > 0 && is_loose(self.tree, &plans);
        for plan in &mut plans {
            plan.must_repack |= is_loose && plan.is_packable(self.tree);
            let is_dying = superseded_bytes * SUPERSEDED_PART >= live_bytes
                || plan.superseded_bytes * SUPERSEDED_PART >= plan.live_bytes;
            let stays = is_dying && plan.may_stay_sparse(self.tree);
            plan.action = if plan.live == 0 {
                OverflowExtentAction::Drop
            } else if plan.must_repack || plan.is_sparse(self.tree) && saves_pages(plan) && !stays {
                OverflowExtentAction::Repack
            } else if out.wants_move(plan.extent.last()) || out.defragmentation.moves(&plan.extent) {
                OverflowExtentAction::Move
            } else {
                OverflowExtentAction::Keep
            };
        }
        plans
    }

    /// Sets the `superseded_bytes` of the `plans` for a leaf.
    fn count_superseded(&self, leaf: Node<'_>, plans: &mut [OverflowExtentPlan], out: &CheckpointPageWriter) {
        let Some(is_superseded) = out.is_superseded.as_ref().filter(|_| self.tree == TreeId::Records) else {
            return;
        };
        let mut end = leaf.count();
        for plan in plans.iter_mut().rev() {
            for entry in (plan.first..end).map(|index| leaf.leaf_entry(index)) {
                if let Some(overflow) = entry.overflow
                    && !self.changes.contains_key(entry.key)
                    && let Some(record) = parse(&entry)
                    && record.key_overflow == 0
                    && is_superseded(record.head.key, record.head.id)
                {
                    plan.superseded_bytes += overflow.length as usize;
                }
            }
            end = plan.first;
        }
    }

    /// Merges the current leaf with its changes. Pauses to load overflow pages, after moving some, or after compressing
    /// enough values for one step.
    fn leaf(&mut self, cache: &mut PageCache, out: &mut CheckpointPageWriter) -> Result<(), TreeRewriteInterruption> {
        let TreeRewriteState::Leaf(leaf) = &mut self.state else {
            unreachable!("the rewriter must be merging a leaf");
        };
        let block = leaf.block.clone();
        let node = Node::new(block.bytes());
        let compressed_before = out.values.compressed_bytes;
        while leaf.next < node.count() {
            if out.values.compressed_bytes - compressed_before >= COMPRESS_UNIT_BYTES {
                return Ok(());
            }
            let entry = node.leaf_entry(leaf.next);
            // Load the overflow pages first: once the entry's changes are consumed, this step cannot be retried.
            let mut values = None;
            if let Some(overflow) = entry.overflow {
                while leaf.plans[leaf.plan].extent != overflow.extent {
                    leaf.plan += 1;
                }
                let OverflowExtentPlan { action, moved, .. } = leaf.plans[leaf.plan];
                if action == OverflowExtentAction::Repack || action == OverflowExtentAction::Move && moved.is_none() {
                    let cached = load(&overflow.extent.address(), cache, out);
                    let Some(cached) = cached else {
                        return Err(TreeRewriteInterruption::Missing(self.extents_ahead(cache, out)));
                    };
                    values = Some(cached);
                }
                if let (OverflowExtentAction::Move, Some(values)) = (action, &values) {
                    let moved = out.extent(values.bytes())?;
                    assert_eq!(
                        (moved.pages, moved.checksum),
                        (overflow.extent.pages, overflow.extent.checksum)
                    );
                    leaf.plans[leaf.plan].moved = Some(moved);
                    cache.release(&overflow.extent.address());
                    return Ok(());
                }
            }
            leaf.next += 1;
            let mut replaced = false;
            while let Some((key, change)) = self.changes.next_to(entry.key) {
                replaced = *key == *entry.key;
                if let TreeKeyChange::Put { head, payload } = change {
                    self.builder.push_new(&key, &head, payload.as_deref(), out)?;
                }
            }
            if !replaced {
                let moved = entry.overflow.and_then(|_| leaf.plans[leaf.plan].moved);
                if !recompress(
                    self.tree,
                    &leaf.address,
                    &entry,
                    values.as_ref(),
                    &mut self.builder,
                    out,
                )? {
                    keep(&entry, values.as_ref(), moved, &self.migration, &mut self.builder, out)?;
                }
            } else if self.tree == TreeId::Records
                && let Some(deleted) = parse(&entry)
            {
                out.has_deleted_large_value |= deleted.head.value_length > UNCOMPRESSED_VALUE_MAX_BYTES;
                if let Some(dictionary) = deleted.dictionary {
                    out.values.release(dictionary);
                }
            }
        }
        leaf.free_extents(cache, out);
        let upper = leaf.upper.take();
        self.state = TreeRewriteState::Tail { upper };
        Ok(())
    }

    fn tail(&mut self, out: &mut CheckpointPageWriter) -> Result<(), TreeRewriteInterruption> {
        let TreeRewriteState::Tail { upper } = &self.state else {
            unreachable!("the rewriter must be between two leaves");
        };
        let mut head = Vec::new();
        let compressed_before = out.values.compressed_bytes;
        for _ in 0..APPEND_UNIT_RECORDS {
            let Some((key, change)) = self.changes.next_before(upper.as_deref()) else {
                self.state = TreeRewriteState::Walk;
                return Ok(());
            };
            let payload = match change {
                TreeKeyChange::Delete => continue,
                TreeKeyChange::Append(record) => out.values.encode(&record, &mut head),
                TreeKeyChange::Put { head: value, payload } => {
                    head = value;
                    payload
                }
            };
            self.builder.push_new(&key, &head, payload.as_deref(), out)?;
            let is_long = payload.is_some_and(|payload| payload.len() > EXTENT_PACK_BYTES);
            if is_long || out.values.compressed_bytes - compressed_before >= COMPRESS_UNIT_BYTES {
                return Ok(());
            }
        }
        Ok(())
    }
}

/// If a defragmentation replaces the dictionary of this entry of `leaf`, adds the entry to the new tree with its value
/// compressed again, and returns true. `extent` holds its overflow pages.
fn recompress(
    tree: TreeId,
    leaf: &PageAddress,
    entry: &LeafEntry<'_>,
    extent: Option<&VerifiedPageBytes>,
    builder: &mut BTreeBuilder,
    out: &mut CheckpointPageWriter,
) -> Result<bool, TreeRewriteInterruption> {
    let DefragmentationWork::Sweep(sweep) = &out.defragmentation else {
        return Ok(false);
    };
    let Some((parsed, dictionary)) =
        (sweep.to_recompress(tree, entry)).and_then(|parsed| Some((parsed, parsed.dictionary?)))
    else {
        return Ok(false);
    };
    let overflow = (entry.overflow).map_or(&[][..], |overflow| extent.expect("it is repacked").overflow(&overflow));
    let mut value = Vec::new();
    let mut head = Vec::new();
    let record = parsed.decode(overflow, &sweep.stored, leaf, &mut value);
    let record = KeyVersionToStore::from(record.map_err(TreeRewriteInterruption::Corrupt)?);
    // The new checksum would make a value that decoded wrongly look valid.
    if parsed.head.value_checksum != Some(crc32c(&record.value)) && !cfg!(fuzzing) {
        let reason = format!("the value of revision {} does not match its checksum", record.id.main);
        return Err(TreeRewriteInterruption::Corrupt(leaf.corrupt(reason)));
    }
    // A family or class that has earned a dictionary keeps one. Trials would miss it among many interleaved others.
    if let Some(encoder) = out.values.encoder.as_mut() {
        if sweep.retired.is_family(dictionary) {
            encoder.seed_family(&record.key, &record.value);
        } else {
            encoder.seed_class(&record.key, &record.value);
        }
    }
    out.values.release(dictionary);
    let payload = out.values.compress(&record, &mut head);
    builder.push_new(entry.key, &head, payload.as_deref(), out)?;
    Ok(true)
}

/// Adds an entry of an old leaf to the new tree. `repacked` holds its overflow pages if their values are being copied,
/// and `moved` is their new location if they were relocated.
fn keep(
    entry: &LeafEntry<'_>,
    repacked: Option<&VerifiedPageBytes>,
    moved: Option<ExtentRef>,
    migration: &FileFormatMigration,
    builder: &mut BTreeBuilder,
    out: &mut CheckpointPageWriter,
) -> Result<(), FileSizeLimitReached> {
    let Some(overflow) = entry.overflow else {
        return builder.push_kept(entry.bytes, None, out);
    };
    let Some(extent) = repacked else {
        let extent = moved.unwrap_or(overflow.extent);
        return builder.push_kept(entry.bytes, Some(OverflowLocation { extent, ..overflow }), out);
    };
    let stored = extent.overflow(&overflow);
    let Some(parsed) = to_migrate(entry, migration) else {
        return builder.push_new(entry.key, entry.head, Some(stored), out);
    };
    let mut head = Vec::new();
    let payload = out
        .values
        .compress(&KeyVersionToStore::from(parsed.stored_view(stored)), &mut head);
    builder.push_new(entry.key, &head, payload.as_deref(), out)
}
