//! A walk over all keys in order, for work that concerns a large part of them.
//!
//! It visits each node once and prefetches each leaf's entries together, so a key costs a fraction of a lookup.

use crate::mvcc::index::ResumeKey;
use crate::mvcc::index::entry::Entry;
use crate::mvcc::index::list::KeyRevisions;
use crate::mvcc::index::node::{IndexTreeNode, LeafTreeNode, NodeKind};
use crate::mvcc::index::read::IndexTreeRoot;
use ringd_storage::pages::prefetch::{PREFETCH_BATCH, prefetch_all};
use std::ops::ControlFlow;

impl IndexTreeRoot<'_> {
    /// Visits up to `budget` keys from `start` on, including deleted ones. Returns the next key, if there is one.
    pub(crate) fn walk(
        self,
        start: &[u8],
        mut budget: usize,
        mut visit: impl FnMut(Entry, KeyRevisions<'_>),
    ) -> Option<ResumeKey> {
        walk_below(self.node(), Some(start), &mut budget, &mut visit).break_value()
    }
}

fn walk_below(
    node: &IndexTreeNode,
    mut start: Option<&[u8]>,
    budget: &mut usize,
    visit: &mut impl FnMut(Entry, KeyRevisions<'_>),
) -> ControlFlow<ResumeKey> {
    match &node.kind {
        NodeKind::Inner(inner) => {
            let first = start.map_or(0, |start| inner.child_for(start));
            (first..inner.len()).try_for_each(|at| walk_below(inner.child(at), start.take(), budget, visit))
        }
        NodeKind::Leaf(leaf) => {
            let first = start.map_or(0, |start| leaf.keys.search(start).unwrap_or_else(|at| at));
            let end = leaf.keys.len().min(first.saturating_add(*budget));
            *budget -= end - first;
            for entries in leaf.keys.entries()[first..end].chunks(PREFETCH_BATCH) {
                prefetch_revisions(entries);
                for entry in entries {
                    // SAFETY: an entry of a pinned root is valid while the root is.
                    visit(*entry, unsafe { entry.revisions() });
                }
            }
            match end < leaf.keys.len() {
                true => ControlFlow::Break(leaf.keys.key(end).to_vec()),
                false => ControlFlow::Continue(()),
            }
        }
    }
}

/// Like [`prefetch_revisions`], for any number of a leaf's entries.
pub(super) fn prefetch_positions(leaf: &LeafTreeNode, positions: impl Iterator<Item = usize>) {
    let mut entries = positions.map(|at| leaf.keys.entries()[at]);
    while let Some(first) = entries.next() {
        let mut batch = [first; PREFETCH_BATCH];
        let mut count = 1;
        for entry in entries.by_ref().take(PREFETCH_BATCH - 1) {
            batch[count] = entry;
            count += 1;
        }
        prefetch_revisions(&batch[..count]);
    }
}

/// Prefetches at most [`PREFETCH_BATCH`] entries of a pinned leaf, and their revision lists.
pub(super) fn prefetch_revisions(entries: &[Entry]) {
    prefetch_all(entries.iter().map(|entry| entry.address()), 1);
    // SAFETY: an entry of a pinned root is valid while the root is, and an entry of a leaf is no separator.
    let lists = entries.iter().map(|entry| unsafe { entry.list() });
    prefetch_all(lists.map(|list| list.address().cast_const()), 2);
}
