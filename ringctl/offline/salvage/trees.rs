//! Finds the leaves of one commit's trees, also below a corrupt inner node, and the key ranges that may lack some.

use super::file::{Integrity, PageFile};
use ringd_storage::pages::raw::{RawCommit, RawNode};
use ringd_storage::pages::{PageAddress, TreeId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The keys from `low` up to, but excluding, `high`.
#[derive(Clone, Default)]
pub(crate) struct KeyRange {
    pub low: Vec<u8>,
    pub high: Option<Vec<u8>>,
}

impl KeyRange {
    fn contains(&self, key: &[u8]) -> bool {
        *self.low <= *key && self.high.as_deref().is_none_or(|high| key < high)
    }
}

struct Leaf {
    address: PageAddress,
    first: Vec<u8>,
    last: Vec<u8>,
    extents: Vec<PageAddress>,
}

impl Leaf {
    fn of(node: &RawNode) -> Option<Leaf> {
        let entries = node.entries();
        let mut extents = Vec::from_iter(entries.iter().filter_map(|entry| Some(entry.overflow()?.0)));
        extents.dedup();
        Some(Leaf {
            address: node.address(),
            first: entries.first()?.key().to_vec(),
            last: entries.last()?.key().to_vec(),
            extents,
        })
    }
}

/// The remains of one tree.
#[derive(Default)]
pub(crate) struct Tree {
    /// The last key and the address of each leaf, by its first key. They do not overlap.
    leaves: BTreeMap<Vec<u8>, (Vec<u8>, PageAddress)>,
    /// Where entries may be missing or, in the records tree, be present although they were deleted.
    pub holes: Vec<KeyRange>,
}

impl Tree {
    /// The leaves in key order.
    pub(super) fn leaves(&self) -> impl Iterator<Item = PageAddress> {
        self.leaves.values().map(|(_, address)| *address)
    }

    /// The one leaf that can hold `key`.
    pub(super) fn leaf_for(&self, key: &[u8]) -> Option<PageAddress> {
        let (_, (_, address)) = self.leaves.range(..=key.to_vec()).next_back()?;
        Some(*address)
    }

    /// Adds a leaf, unless it overlaps another.
    fn insert(&mut self, leaf: &Leaf) -> bool {
        let before = self.leaves.range(..=leaf.last.clone()).next_back();
        let fits = before.is_none_or(|(_, (last, _))| *last < leaf.first);
        if fits {
            self.leaves
                .insert(leaf.first.clone(), (leaf.last.clone(), leaf.address));
        }
        fits
    }
}

struct TreeSearch<'f> {
    file: &'f PageFile,
    trees: Vec<Tree>,
    /// For each page, whether it is known to be free or what it is used for.
    is_explained: Vec<bool>,
    corrupt_inner_nodes: Vec<(PageAddress, KeyRange)>,
}

/// The trees of `commit`, by [`TreeId`].
pub(super) fn find(file: &PageFile, commit: &RawCommit) -> Vec<Tree> {
    let mut search = TreeSearch {
        file,
        trees: commit.roots.iter().map(|_| Tree::default()).collect(),
        is_explained: (0..commit.file_pages).map(|page| page < 2).collect(),
        corrupt_inner_nodes: Vec::new(),
    };
    for root in commit.roots.iter().flatten() {
        search.descend(*root, KeyRange::default());
    }
    if !search.corrupt_inner_nodes.is_empty() {
        let knows_free_pages = search.explain_free_pages(commit);
        search.adopt_orphans(knows_free_pages);
    }
    search.trees
}

fn tree_of(node: PageAddress) -> usize {
    node.tree_and_level().map_or(0, |(tree, _)| usize::from(tree))
}

impl TreeSearch<'_> {
    fn explain(&mut self, pages: impl Iterator<Item = u32>) {
        for page in pages {
            if let Some(is_explained) = self.is_explained.get_mut(page as usize) {
                *is_explained = true;
            }
        }
    }

    fn add(&mut self, leaf: &Leaf) -> bool {
        let is_added = self.trees[tree_of(leaf.address)].insert(leaf);
        if is_added {
            self.explain(leaf.address.page_numbers());
            self.explain(leaf.extents.iter().flat_map(PageAddress::page_numbers));
        }
        is_added
    }

    fn descend(&mut self, address: PageAddress, range: KeyRange) {
        // Only an invalid tree reaches a page twice.
        let is_new = self.is_explained.get(address.page_numbers().start as usize) == Some(&false);
        self.explain(address.page_numbers());
        let Some(node) = self.file.node(address).filter(|_| is_new) else {
            match address.tree_and_level() {
                Some((_, 1..)) => self.corrupt_inner_nodes.push((address, range)),
                _ => self.trees[tree_of(address)].holes.push(range),
            }
            return;
        };
        if Leaf::of(&node).is_some_and(|leaf| !self.add(&leaf)) {
            self.trees[tree_of(address)].holes.push(range.clone());
        }
        let children = node.children();
        for (index, (separator, child)) in children.iter().enumerate() {
            let low = if index == 0 { &range.low[..] } else { separator };
            let high = children.get(index + 1).map(|(next, _)| *next).or(range.high.as_deref());
            let range = KeyRange {
                low: low.to_vec(),
                high: high.map(<[u8]>::to_vec),
            };
            self.descend(*child, range);
        }
    }

    /// Returns false if the free list is lost.
    fn explain_free_pages(&mut self, commit: &RawCommit) -> bool {
        let Some(address) = commit.free_list else {
            return commit.generation > 0;
        };
        let list = self.file.extent(address);
        let free = commit.free_pages(&list.bytes);
        let Some(free) = free.filter(|_| list.integrity == Integrity::Valid) else {
            return false;
        };
        self.explain(free.into_iter().flatten().chain(address.page_numbers()));
        true
    }

    /// Searches the unexplained pages for the leaves below the corrupt inner nodes.
    ///
    /// Every page is free or in use. So if the leaves and their extents explain all the pages that are left, none is
    /// missing. Without the free list, leaves of earlier commits are found too, and the newest of those that overlap
    /// wins. That could bring back a deleted user, so the small trees do without.
    fn adopt_orphans(&mut self, knows_free_pages: bool) {
        let mut leaves = self.unexplained_leaves();
        leaves.sort_by_key(|leaf| Reverse(leaf.address.written_by()));
        let corrupt = std::mem::take(&mut self.corrupt_inner_nodes);
        for leaf in leaves {
            let tree = tree_of(leaf.address);
            let is_parent = |(node, range): &(PageAddress, KeyRange)| {
                let covers = range.contains(&leaf.first) && range.contains(&leaf.last);
                tree_of(*node) == tree && covers && leaf.address.written_by() <= node.written_by()
            };
            let is_immutable = tree == TreeId::Records as usize || tree == TreeId::Dictionaries as usize;
            if (knows_free_pages || is_immutable) && corrupt.iter().any(is_parent) {
                self.add(&leaf);
            }
        }
        if !knows_free_pages || self.is_explained.contains(&false) {
            for (node, range) in corrupt {
                self.trees[tree_of(node)].holes.push(range);
            }
        }
    }

    fn unexplained_leaves(&mut self) -> Vec<Leaf> {
        let mut leaves = Vec::new();
        for page in 0..self.file.pages {
            if self.is_explained.get(page as usize) == Some(&false)
                && let Some(node) = self.file.node_in_page(page)
            {
                match Leaf::of(&node) {
                    Some(leaf) => leaves.push(leaf),
                    None => self.explain(page..page + 1),
                }
            }
        }
        let nodes = leaves.iter().map(|leaf| leaf.address.page_numbers().start).collect();
        let values = pages_in_extents(self.file, &leaves, &nodes);
        leaves.retain(|leaf| !values.contains(&leaf.address.page_numbers().start));
        leaves
    }
}

/// Those of the `nodes` that are really part of a value, which a client may have made to look like a node.
fn pages_in_extents(file: &PageFile, leaves: &[Leaf], nodes: &BTreeSet<u32>) -> BTreeSet<u32> {
    let extents = leaves.iter().flat_map(|leaf| &leaf.extents);
    let covering = extents.filter(|extent| nodes.range(extent.page_numbers()).next().is_some());
    let valid = covering.filter(|extent| file.has_extent(**extent));
    valid.flat_map(PageAddress::page_numbers).collect()
}

/// Stands in for the meta pages: takes the newest node of each tree that looks like a root. The result has generation
/// 0 and no fields. `None` if the file has no node.
pub(super) fn guess_commit(file: &PageFile) -> Option<RawCommit> {
    let (mut nodes, mut leaves) = (BTreeMap::new(), Vec::new());
    for node in (2..file.pages).filter_map(|page| file.node_in_page(page)) {
        nodes.insert(node.address().page_numbers().start, node.address());
        leaves.extend(Leaf::of(&node));
    }
    for page in pages_in_extents(file, &leaves, &nodes.keys().copied().collect()) {
        nodes.remove(&page);
    }
    let root = |tree| {
        let mut nodes = Vec::from_iter(nodes.values().copied().filter(|node| tree_of(*node) == tree));
        nodes.sort_by_key(|node| Reverse((node.written_by(), node.tree_and_level())));
        // A commit's root is the only node of its highest level. The last commit may have been interrupted, so the one
        // before it wins if it is higher.
        let commits = nodes.chunk_by(|one, other| one.written_by() == other.written_by());
        let has_root = |nodes: &&[PageAddress]| nodes.get(1).is_none_or(|next| level(next) < level(&nodes[0]));
        let roots = commits.filter(has_root).map(|nodes| nodes[0]).take(2);
        roots.max_by_key(|root| (level(root), root.written_by()))
    };
    (!nodes.is_empty()).then(|| RawCommit {
        roots: std::array::from_fn(root),
        file_pages: file.pages,
        ..RawCommit::default()
    })
}

fn level(node: &PageAddress) -> u8 {
    node.tree_and_level().map_or(0, |(_, level)| level)
}
