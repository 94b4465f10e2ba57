//! Produces the page stream of a commit, without blocking.
//!
//! The trees follow each other. Within one, the leaves of a parent come first, then their extents, then the parent:
//! a node can be numbered and sealed only after its children, and startup reads adjacent leaves together.

use super::{GENERATION, PageStreamPosition};
use crate::limits::STREAM_READ_BYTES;
use crate::limits::pages::PAGE_BYTES;
use crate::pages::merged_read::MergedPageRead;
use crate::pages::meta::MetaPageContents;
use crate::pages::node::{self, Node, OverflowLocation};
use crate::pages::page::{ExtentRef, NodeRef, PageAddress, ReadFailure, StoredPageKind, TREE_COUNT};
use crate::pages::page_bytes::VerifiedPageBytes;
use crate::pages::root::{Root, TreeRef};
use rustc_hash::FxHashMap;
use std::collections::VecDeque;

/// Bytes of a page stream that its source produces between two yields: well under 1 ms of work.
const STREAM_PART_BYTES: usize = 256 << 10;
/// Nodes and extents that one step of a page stream's source visits at most, if it only skips them.
const STREAM_STEP_ITEMS: usize = 512;

/// The result of [`PageStreamExporter::step`].
#[derive(Debug)]
pub enum PageStreamStep {
    /// The pages before the position to resume from are being skipped.
    Skipping,
    /// The parts that follow start here: at the requested position, or at the beginning if this stream does not pass
    /// through it. Returned once.
    Starts(PageStreamPosition),
    /// The results of these reads must be passed to [`PageStreamExporter::insert`].
    Read(Vec<MergedPageRead>),
    /// The next pages.
    Part(Vec<u8>),
    End,
}

/// An inner node whose children are being copied.
struct OpenNode {
    bytes: VerifiedPageBytes,
    level: u8,
    /// The references to the copies of its first children.
    children: Vec<NodeRef>,
}

/// The source of a page stream. Holds one path of inner nodes, and at most one batch of reads.
pub struct PageStreamExporter {
    root: Root,
    format: u32,
    position: PageStreamPosition,
    /// The position to resume from, until it is reached.
    resume: Option<PageStreamPosition>,
    /// The copies of the trees that were begun; the last is complete once `path` is empty.
    trees: Vec<TreeRef>,
    path: Vec<OpenNode>,
    /// The pages to copy next: an inner node, or some leaves followed by their extents.
    queue: VecDeque<PageAddress>,
    /// The new number of the next extent that a leaf refers to.
    next_extent: u32,
    loaded: FxHashMap<PageAddress, VerifiedPageBytes>,
    has_ended: bool,
}

impl PageStreamExporter {
    /// Begins the stream of the commit `root`, which has this `format`, at `from` if possible.
    pub fn new(root: Root, format: u32, from: PageStreamPosition) -> PageStreamExporter {
        PageStreamExporter {
            root,
            format,
            position: PageStreamPosition::default(),
            resume: Some(from),
            trees: Vec::with_capacity(TREE_COUNT),
            path: Vec::new(),
            queue: VecDeque::new(),
            next_extent: 0,
            loaded: FxHashMap::default(),
            has_ended: false,
        }
    }

    /// Does a bounded amount of work. Fails only if the commit has expired.
    pub fn step(&mut self) -> Result<PageStreamStep, ReadFailure> {
        if self.root.is_expired() {
            return Err(self.root.expired());
        }
        if let Some(resume) = self.resume {
            return Ok(self.skip_to(resume));
        }
        let mut part = Vec::with_capacity(STREAM_PART_BYTES);
        while part.len() < STREAM_PART_BYTES && !self.has_ended && self.advance(&mut part).is_some() {}
        Ok(match (part.is_empty(), self.has_ended) {
            (false, _) => PageStreamStep::Part(part),
            (true, false) => PageStreamStep::Read(self.reads()),
            (true, true) => PageStreamStep::End,
        })
    }

    /// Verifies and keeps the `bytes` that `read` returned.
    pub fn insert(&mut self, read: &MergedPageRead, bytes: &[u8]) -> Result<(), ReadFailure> {
        for (address, bytes) in read.pages(bytes) {
            match VerifiedPageBytes::verified(address, bytes) {
                Ok(verified) => self.loaded.insert(*address, verified),
                // The pages of an expired commit may have been overwritten.
                Err(_) if self.root.is_expired() => return Err(self.root.expired()),
                Err(corrupt) => return Err(corrupt.into()),
            };
        }
        Ok(())
    }

    /// Copies the nodes before `resume` only for their checksums, and reads no extent.
    fn skip_to(&mut self, resume: PageStreamPosition) -> PageStreamStep {
        let mut skipped = Vec::new();
        for _ in 0..STREAM_STEP_ITEMS {
            if self.position.pages >= resume.pages || self.is_at_meta_page() {
                if self.position != resume {
                    *self = PageStreamExporter::new(self.root.clone(), self.format, PageStreamPosition::default());
                }
                self.resume = None;
                return PageStreamStep::Starts(self.position);
            }
            if self.advance(&mut skipped).is_none() {
                return PageStreamStep::Read(self.reads());
            }
            if skipped.len() >= STREAM_PART_BYTES {
                break;
            }
        }
        PageStreamStep::Skipping
    }

    fn is_at_meta_page(&self) -> bool {
        self.queue.is_empty() && self.path.is_empty() && self.trees.len() == TREE_COUNT
    }

    /// Copies one node or extent to `out`, or moves on to the next. `None` if that needs a read.
    fn advance(&mut self, out: &mut Vec<u8>) -> Option<()> {
        let Some(address) = self.queue.front().copied() else {
            self.continue_walk(out);
            return Some(());
        };
        match address.kind {
            StoredPageKind::Extent | StoredPageKind::Value { .. } => {
                if self.resume.is_none() {
                    out.extend_from_slice(self.take(&address)?.bytes());
                }
                self.position.pages += address.pages;
            }
            StoredPageKind::Node { level: 0, .. } => {
                let leaf = self.take(&address)?;
                self.copy_leaf(Node::new(leaf.bytes()), out);
            }
            StoredPageKind::Node { level, .. } => {
                let bytes = self.take(&address)?;
                let children = Vec::new();
                self.path.push(OpenNode { bytes, level, children });
            }
        }
        self.queue.pop_front();
        Some(())
    }

    /// Queues the next children of the innermost open node, or copies it, or begins the next tree, or ends the stream.
    fn continue_walk(&mut self, out: &mut Vec<u8>) {
        if let Some(open) = self.path.last() {
            let node = Node::new(open.bytes.bytes());
            let next = open.children.len();
            let tree = self.tree();
            if next == node.count() {
                return self.copy_inner(out);
            }
            let end = if open.level == 1 { node.count() } else { next + 1 };
            (self.queue).extend((next..end).map(|index| node.child(index).1.address(tree, open.level - 1)));
        } else if let Some(tree) = self.root.inner.trees.get(self.trees.len()).copied() {
            self.trees.push(TreeRef::default());
            let top = tree.root.map(|top| top.address(self.tree(), tree.height - 1));
            self.queue.extend(top);
        } else {
            return self.put_meta_page(out);
        }
        self.next_extent = self.position.page() + self.queue.len() as u32;
    }

    fn tree(&self) -> u8 {
        self.trees.len() as u8 - 1
    }

    fn copy_leaf(&mut self, leaf: Node<'_>, out: &mut Vec<u8>) {
        let mut entries = Vec::with_capacity(PAGE_BYTES);
        let mut ends = Vec::with_capacity(leaf.count());
        let mut last = None;
        let mut highest = self.position.page();
        for entry in (0..leaf.count()).map(|index| leaf.leaf_entry(index)) {
            let overflow = entry.overflow.map(|overflow| {
                // The entries of a shared extent are consecutive.
                if last.replace(overflow.extent) != Some(overflow.extent) {
                    self.queue.push_back(overflow.extent.address());
                    self.next_extent += overflow.extent.pages;
                }
                highest = self.next_extent - 1;
                let extent = ExtentRef {
                    page: self.next_extent - overflow.extent.pages,
                    generation: GENERATION,
                    ..overflow.extent
                };
                OverflowLocation { extent, ..overflow }
            });
            node::encode_leaf_entry(&mut entries, entry.key, entry.head, overflow.as_ref());
            ends.push(entries.len());
        }
        self.put_node(0, highest, &entries, &ends, out);
    }

    fn copy_inner(&mut self, out: &mut Vec<u8>) {
        let open = self.path.pop().expect("a node is open");
        let mut entries = Vec::with_capacity(PAGE_BYTES);
        let mut ends = Vec::with_capacity(open.children.len());
        for (index, child) in open.children.iter().enumerate() {
            node::encode_inner_entry(&mut entries, Node::new(open.bytes.bytes()).child(index).0, child);
            ends.push(entries.len());
        }
        self.put_node(open.level, self.position.page(), &entries, &ends, out);
    }

    /// Appends a node with the `entries` that end at `ends`, and gives its reference to its parent.
    fn put_node(&mut self, level: u8, highest: u32, entries: &[u8], ends: &[usize], out: &mut Vec<u8>) {
        let page = self.position.page();
        let tree = self.tree();
        let start = |index: usize| index.checked_sub(1).map_or(0, |before| ends[before]);
        let entries = (0..ends.len()).map(|index| &entries[start(index)..ends[index]]);
        let checksum = node::build(append_page(out), (tree, level), (page, GENERATION), entries);
        self.position.pass_node(checksum);
        let copy = NodeRef {
            page,
            highest,
            generation: GENERATION,
            checksum,
        };
        match self.path.last_mut() {
            Some(parent) => parent.children.push(copy),
            None => {
                self.trees[usize::from(tree)] = TreeRef {
                    root: Some(copy),
                    height: level + 1,
                }
            }
        }
    }

    fn put_meta_page(&mut self, out: &mut Vec<u8>) {
        let meta = MetaPageContents {
            format: self.format,
            wal_version: 1,
            generation: GENERATION,
            trees: std::array::from_fn(|tree| self.trees[tree]),
            fields: self.root.fields().clone(),
            file_pages: self.position.page(),
            free_list: None,
        };
        meta.encode(append_page(out));
        self.has_ended = true;
    }

    /// A page that was read, or is in the resident set.
    fn take(&mut self, address: &PageAddress) -> Option<VerifiedPageBytes> {
        let resident = || self.root.inner.resident.get(address, &crossbeam_epoch::pin()).cloned();
        self.loaded.remove(address).or_else(resident)
    }

    /// The reads of the next queued pages that are not in memory.
    fn reads(&self) -> Vec<MergedPageRead> {
        let mut bytes = 0;
        let is_needed = |address: &&PageAddress| self.resume.is_none() || address.kind != StoredPageKind::Extent;
        let upcoming = self.queue.iter().take_while(is_needed).take_while(|address| {
            bytes += address.length();
            bytes - address.length() < STREAM_READ_BYTES
        });
        let is_missing =
            |address: &PageAddress| !self.loaded.contains_key(address) && !self.root.inner.resident.contains(address);
        MergedPageRead::of(upcoming.copied().filter(is_missing).collect())
    }
}

/// Appends a page of zeros to `out`, and returns it.
fn append_page(out: &mut Vec<u8>) -> &mut [u8] {
    let start = out.len();
    out.resize(start + PAGE_BYTES, 0);
    &mut out[start..]
}
