//! Loads the page file into the shared in-memory pages (the resident set) after startup, with long background reads.
//!
//! The preload position is a record id, so every step may read the newest commit and no old commit stays pinned.

use super::merged_read::MergedPageRead;
use super::node::Node;
use super::page::{Corrupt, PageAddress, TreeId};
use super::page_bytes::VerifiedPageBytes;
use super::record::RecordId;
use super::root::Root;
use crate::limits::pages::{PAGE_BYTES, PRELOAD_PASSES_MAX};
use crossbeam_epoch::{self as epoch, Guard};

/// Bytes that one step of preloading pages into memory after startup covers.
const PRELOAD_STEP_BYTES: usize = 2 << 20;

const RECORDS: u8 = TreeId::Records as u8;

/// The progress of loading the page file into memory in the background after startup.
#[derive(Default)]
pub struct PagePreloadProgress {
    /// The first key of the next leaf to preload; `None` until the start is chosen.
    next: Option<Vec<u8>>,
    /// The first page that the previous step loaded. If it is missing again it did not fit in memory: preloading ends.
    last_needed: Option<PageAddress>,
    /// The number of completed passes over the newest records. Each pass starts twice as far back as the previous one.
    passes: u32,
    /// Whether the current pass started at the first record.
    covers_all_records: bool,
    is_done: bool,
}

impl PagePreloadProgress {
    /// The disk reads of the next preload step, possibly none. `None` once all pages are loaded or no more fit.
    pub fn step(&mut self, root: &Root) -> Option<Vec<MergedPageRead>> {
        if self.is_done || !root.inner.resident.admits(PAGE_BYTES) {
            return None;
        }
        // Clients list their data after a restart, so the whole store is expected to be read. The second half of the
        // capacity is for the pages that checkpoints write meanwhile.
        root.inner.resident.expect_reads(2 * root.bytes_in_use() as usize);
        let pages = self.missing_pages(root, &epoch::pin())?;
        let needed = pages.first().copied();
        if needed.is_some() && std::mem::replace(&mut self.last_needed, needed) == needed {
            return None;
        }
        Some(MergedPageRead::of(pages))
    }

    /// Makes the pages of a completed read resident. Skips corrupt pages, and returns one of them.
    pub fn insert(&mut self, root: &Root, read: &MergedPageRead, bytes: &[u8]) -> Option<Corrupt> {
        let mut corrupt = None;
        for (page, bytes) in read
            .pages(bytes)
            .filter(|(page, _)| !root.inner.resident.contains(page))
        {
            match VerifiedPageBytes::verified(page, bytes) {
                Ok(block) => self.is_done |= !root.inner.resident.insert_if_free(*page, block),
                Err(found) => corrupt = Some(found),
            }
        }
        // The pages of an expired commit may have been overwritten.
        corrupt.filter(|_| !root.is_expired())
    }

    /// The pages to preload next: an inner node that is missing on the path to the next leaf, or else that leaf, its
    /// later siblings and their overflow pages.
    fn missing_pages(&mut self, root: &Root, guard: &Guard) -> Option<Vec<PageAddress>> {
        let tree = root.inner.trees[TreeId::Records as usize];
        let mut child = tree.root?;
        let mut upper = None;
        for level in (1..tree.height).rev() {
            let address = child.address(RECORDS, level);
            let Some(block) = root.inner.resident.get(&address, guard) else {
                return Some(vec![address]);
            };
            let node = Node::new(block.bytes());
            let index = node.child_index(self.next.get_or_insert_with(|| {
                let start = start(root, node.child(0).0, self.passes);
                self.covers_all_records = start.is_empty();
                start
            }));
            if level == 1 {
                let leaves = (index..node.count()).map(|index| node.child(index));
                let leaves = leaves.map(|(key, leaf)| (key, leaf.address(RECORDS, 0)));
                return Some(self.missing_leaves(root, leaves, upper, guard));
            }
            if index + 1 < node.count() {
                upper = Some(node.child(index + 1).0);
            }
            child = node.child(index).1;
        }
        self.covers_all_records = true;
        Some(self.missing_leaves(root, [(&[][..], child.address(RECORDS, 0))].into_iter(), None, guard))
    }

    /// The pages to preload for `leaves`. If the first leaves are in memory, returns their missing overflow pages and
    /// advances past those leaves. Otherwise returns the missing leaves.
    fn missing_leaves<'a>(
        &mut self,
        root: &Root,
        leaves: impl Iterator<Item = (&'a [u8], PageAddress)>,
        upper: Option<&[u8]>,
        guard: &Guard,
    ) -> Vec<PageAddress> {
        let resident = &root.inner.resident;
        let mut pages = Vec::new();
        let mut bytes = 0;
        let mut leaves = leaves.enumerate();
        while let Some((nth, (key, address))) = leaves.next() {
            let leaf = resident.get(&address, guard).filter(|_| bytes < PRELOAD_STEP_BYTES);
            let Some(leaf) = leaf else {
                if nth > 0 {
                    self.next = Some(key.to_vec());
                    return pages;
                }
                let rest = leaves
                    .map(|(_, (_, leaf))| leaf)
                    .filter(|leaf| !resident.contains(leaf));
                let missing = std::iter::once(address).chain(rest);
                return missing.take(PRELOAD_STEP_BYTES / PAGE_BYTES).collect();
            };
            let leaf = Node::new(leaf.bytes());
            for overflow in (0..leaf.count()).filter_map(|index| leaf.leaf_entry(index).overflow) {
                let extent = overflow.extent.address();
                if pages.last() != Some(&extent) && resident.admits(extent.length()) && !resident.contains(&extent) {
                    bytes += extent.length();
                    pages.push(extent);
                }
            }
        }
        // A separator key that does not advance the preload position is corrupt.
        let upper = upper.filter(|upper| self.next.as_deref() < Some(upper));
        self.next = upper.map(<[u8]>::to_vec);
        if upper.is_none() {
            // `start` assumes that all revisions have the same size, but the newest may be mostly small or compacted.
            let usage = resident.usage();
            let is_nearly_full = usage.bytes + bytes >= usage.capacity / 4 * 3;
            self.is_done = self.covers_all_records || is_nearly_full || self.passes == PRELOAD_PASSES_MAX;
            self.passes += 1;
        }
        pages
    }
}

/// The first key to preload: the first record if the whole store fits, else roughly the newest part that does,
/// doubled for each of the earlier `passes`.
fn start(root: &Root, first_key: &[u8], passes: u32) -> Vec<u8> {
    let capacity = root.inner.resident.usage().capacity as f64;
    let fitting = capacity * f64::from(1u32 << passes) / root.bytes_in_use().max(1) as f64;
    let first = RecordId::decode(first_key).map_or(0, |id| id.main);
    let skipped = root.fields().revision.saturating_sub(first).max(0) as f64 * (1.0 - fitting);
    match skipped > 0.0 {
        true => RecordId::new(first.saturating_add(skipped as i64), 0).encode().to_vec(),
        false => Vec::new(),
    }
}
