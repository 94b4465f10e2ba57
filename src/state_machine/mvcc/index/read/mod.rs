//! Reads the keys of one state of the index tree at a revision. Shared by readers and the writer.
//!
//! A node with no creation or deletion after the requested revision can use its counts and live bits. So a count at the
//! newest revision visits one path for each end of the range, and a count at an older revision scans only the leaves in
//! which keys were created or deleted since.

pub(super) mod prefetch;
mod walk;

use super::entry::Entry;
use super::node::{IndexTreeNode, LeafTreeNode, NodeKind};
use super::{KeyVersionMetadata, ResumeKey};
use crate::limits::INDEX_SLICE_ENTRIES;
use crate::mvcc::revision::Revision;
use ringd_proto::interval::RangeEnd;
use ringd_storage::pages::prefetch::PREFETCH_BATCH;
use std::ops::ControlFlow;

/// The root node of one immutable state of the index tree, valid as long as that state is pinned.
#[derive(Clone, Copy)]
pub(crate) struct IndexTreeRoot<'t>(&'t IndexTreeNode);

/// The part of a range that concerns a node. A bound is `None` if the range extends past that end of the node.
#[derive(Clone, Copy)]
struct KeyBounds<'a> {
    start: Option<&'a [u8]>,
    end: Option<&'a [u8]>,
}

/// A walk over the B+tree leaves of a key range, which pauses after a bounded number of keys.
struct LeafRangeTraversal<F> {
    at_main: i64,
    budget: usize,
    visit: F,
}

impl<'t> IndexTreeRoot<'t> {
    pub(super) fn new(node: &'t IndexTreeNode) -> IndexTreeRoot<'t> {
        IndexTreeRoot(node)
    }

    pub(super) fn node(self) -> &'t IndexTreeNode {
        self.0
    }

    /// The entry of a key, live or deleted.
    pub(super) fn entry(self, key: &[u8]) -> Option<Entry> {
        let mut node = self.0;
        loop {
            match &node.kind {
                NodeKind::Inner(inner) => node = inner.child(inner.child_for(key)),
                NodeKind::Leaf(leaf) => return leaf.keys.search(key).ok().map(|at| leaf.keys.entries()[at]),
            }
        }
    }

    pub(super) fn get(self, key: &[u8], at_main: i64) -> Option<KeyVersionMetadata> {
        // SAFETY: an entry of a pinned root is valid while the root is.
        unsafe { self.entry(key)?.revisions() }.meta_at(at_main)
    }

    pub(super) fn newest_value_length(self, key: &[u8]) -> usize {
        // SAFETY: an entry of a pinned root is valid while the root is.
        self.entry(key).map_or(0, |entry| unsafe { entry.value_length() })
    }

    pub(super) fn get_at_each<const N: usize>(self, key: &[u8], at_mains: [i64; N]) -> [Option<KeyVersionMetadata>; N] {
        let entry = self.entry(key);
        // SAFETY: an entry of a pinned root is valid while the root is.
        at_mains.map(|at_main| unsafe { entry?.revisions() }.meta_at(at_main))
    }

    #[cfg(test)]
    pub(super) fn get_before(self, key: &[u8], revision: Revision) -> Option<KeyVersionMetadata> {
        // SAFETY: an entry of a pinned root is valid while the root is.
        let revisions = unsafe { self.entry(key)?.revisions() };
        revisions
            .position_before(revision)
            .and_then(|index| revisions.meta(index))
    }

    pub(super) fn is_kept(self, key: &[u8], revision: Revision, compact_main: i64) -> bool {
        self.get(key, compact_main)
            .is_some_and(|meta| meta.revision == revision)
    }

    pub(super) fn range(
        self,
        start: &[u8],
        end: RangeEnd<'_>,
        at_main: i64,
        mut visit: impl FnMut(&[u8], KeyVersionMetadata) -> ControlFlow<()>,
    ) -> Option<ResumeKey> {
        let Some(bounds) = KeyBounds::new(start, end) else {
            // A single key needs no resume key, even if `visit` breaks.
            if let Some(meta) = self.get(start, at_main) {
                let _ = visit(start, meta);
            }
            return None;
        };
        let mut walk = LeafRangeTraversal {
            at_main,
            budget: INDEX_SLICE_ENTRIES,
            visit,
        };
        walk.range(self.0, bounds).break_value()
    }

    pub(super) fn count(self, start: &[u8], end: RangeEnd<'_>, at_main: i64) -> (u64, Option<ResumeKey>) {
        let Some(bounds) = KeyBounds::new(start, end) else {
            return (u64::from(self.get(start, at_main).is_some()), None);
        };
        let mut total = 0;
        let mut walk = LeafRangeTraversal {
            at_main,
            budget: INDEX_SLICE_ENTRIES,
            visit: |keys: u64| total += keys,
        };
        let resume = walk.count(self.0, bounds).break_value();
        (total, resume)
    }
}

impl<'a> KeyBounds<'a> {
    /// The bounds of the range from `start` to `end`; `None` if the range is a single key.
    fn new(start: &'a [u8], end: RangeEnd<'a>) -> Option<KeyBounds<'a>> {
        let end = match end {
            RangeEnd::Single => return None,
            RangeEnd::Before(end) => Some(end),
            RangeEnd::Unbounded => None,
        };
        let start = Some(start);
        Some(KeyBounds { start, end })
    }

    /// The children of a node that overlap the range, each with its own bounds.
    fn children<'n>(
        self,
        inner: &'n super::node::InnerTreeNode,
    ) -> impl Iterator<Item = (usize, KeyBounds<'a>)> + use<'n, 'a> {
        let first = self.start.map_or(0, |start| inner.child_for(start));
        let last = self.end.map_or(inner.len() - 1, |end| inner.child_before(end));
        (first..=last).map(move |at| {
            let start = self.start.filter(|_| at == first);
            let end = self.end.filter(|_| at == last);
            (at, KeyBounds { start, end })
        })
    }

    /// The positions of a leaf's keys that are in the interval.
    fn positions(self, leaf: &LeafTreeNode) -> std::ops::Range<usize> {
        let find = |key| leaf.keys.search(key).unwrap_or_else(|at| at);
        let from = self.start.map_or(0, find);
        from..self.end.map_or(leaf.keys.len(), find).max(from)
    }

    fn covers_all(self) -> bool {
        self.start.is_none() && self.end.is_none()
    }
}

impl<F: FnMut(&[u8], KeyVersionMetadata) -> ControlFlow<()>> LeafRangeTraversal<F> {
    /// Visits the live keys below a node. Breaks with the key to resume from.
    fn range(&mut self, node: &IndexTreeNode, bounds: KeyBounds<'_>) -> ControlFlow<ResumeKey> {
        match &node.kind {
            NodeKind::Inner(inner) => {
                for (at, bounds) in bounds.children(inner) {
                    // Subtrees without live keys are skipped. Keys that form a queue leave many tombstones before the
                    // first live one.
                    if inner.counts[at] > 0 || inner.changed[at] > self.at_main {
                        self.range(inner.child(at), bounds)?;
                    }
                }
            }
            NodeKind::Leaf(leaf) => {
                // Deleted keys cost nothing, since the limits on transactions count only the live ones.
                let positions = leaf.maybe_live(bounds.positions(leaf), self.at_main);
                // A short range may end after a few keys, so only the leaves after its first are prefetched.
                if bounds.start.is_none() {
                    walk::prefetch_positions(leaf, positions.clone());
                }
                for at in positions {
                    let key = leaf.keys.key(at);
                    self.spend(key)?;
                    if let Some(meta) = meta_at(leaf, at, self.at_main)
                        && (self.visit)(key, meta).is_break()
                    {
                        return ControlFlow::Break([key, b"\0"].concat());
                    }
                }
            }
        }
        ControlFlow::Continue(())
    }
}

impl<F: FnMut(u64)> LeafRangeTraversal<F> {
    /// Counts the live keys below a node. If the work budget runs out, breaks with the key to resume from.
    fn count(&mut self, node: &IndexTreeNode, bounds: KeyBounds<'_>) -> ControlFlow<ResumeKey> {
        match &node.kind {
            NodeKind::Inner(inner) => {
                for (at, bounds) in bounds.children(inner) {
                    match bounds.covers_all() && inner.changed[at] <= self.at_main {
                        true => (self.visit)(inner.counts[at]),
                        false => self.count(inner.child(at), bounds)?,
                    }
                }
            }
            NodeKind::Leaf(leaf) => {
                let positions = bounds.positions(leaf);
                if leaf.changed <= self.at_main {
                    (self.visit)(leaf.live_between(positions.start, positions.end));
                    return ControlFlow::Continue(());
                }
                (leaf.keys.entries()[positions.clone()].chunks(PREFETCH_BATCH)).for_each(walk::prefetch_revisions);
                for at in positions {
                    self.spend(leaf.keys.key(at))?;
                    (self.visit)(u64::from(meta_at(leaf, at, self.at_main).is_some()));
                }
            }
        }
        ControlFlow::Continue(())
    }
}

impl<F> LeafRangeTraversal<F> {
    /// Charges `key` to the walk's work budget; breaks with `key` as the resume point if the budget is exhausted.
    fn spend(&mut self, key: &[u8]) -> ControlFlow<ResumeKey> {
        match self.budget.checked_sub(1) {
            Some(left) => {
                self.budget = left;
                ControlFlow::Continue(())
            }
            None => ControlFlow::Break(key.to_vec()),
        }
    }
}

fn meta_at(leaf: &LeafTreeNode, at: usize, at_main: i64) -> Option<KeyVersionMetadata> {
    // SAFETY: an entry of a pinned root is valid while the root is.
    unsafe { leaf.keys.entries()[at].revisions() }.meta_at(at_main)
}
