//! Fills the tree at startup from sorted batches of the store's records.
//!
//! Records with adjacent keys mostly go to the same leaf. So the loader descends once, works within that leaf, and
//! updates the counts of its ancestors only when it moves on to the next leaf.

use super::super::entry::Entry;
use super::super::list::CompactedKeyOrigin;
use super::super::node::{IndexTreeNode, LeafTreeNode, NodeKind};
use super::super::restore::IndexRebuildBatch;
use super::super::{KeyVersionMetadata, RestoreError};
use super::KeyIndexTree;
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;

impl KeyIndexTree {
    /// Restores a sorted batch. Batches must come in revision order; the older records of a key may be missing. Version
    /// and create revision come from the records and are checked against the key's earlier records. After an error the
    /// tree is unusable.
    ///
    /// The store may still hold any of the records that a compaction at or before `compact_main` removed, not only a
    /// key's newest ones. These are skipped and appended to `removed`, each with its tombstone flag.
    ///
    /// # Panics
    /// When the tree was published before.
    pub fn restore(
        &mut self,
        batch: &IndexRebuildBatch,
        compact_main: i64,
        removed: &mut impl Extend<(Revision, bool)>,
    ) -> Result<(), RestoreError> {
        assert!(!self.shared, "cannot restore into a published tree");
        let Some((first, last)) = batch.span() else {
            return Ok(());
        };
        if first <= self.last {
            let revision = first;
            let last = self.last;
            return Err(RestoreError::OutOfOrder { revision, last });
        }
        let mut loader = IndexBatchLoader {
            tree: self,
            cursor: None,
        };
        for (revision, record, value_length, tombstone) in batch.sorted() {
            if revision.main <= compact_main {
                loader.discard_key(record.key, removed);
                if tombstone && revision.main < compact_main {
                    removed.extend([(revision, true)]);
                    continue;
                }
            }
            let entry = loader.restore_record(revision, &record, tombstone)?;
            // SAFETY: the entry is in the writer's tree.
            unsafe { loader.tree.set_value_length(entry, value_length) };
        }
        loader.leave_leaf();
        self.last = last;
        Ok(())
    }
}

/// Loads one batch into an unpublished tree.
struct IndexBatchLoader<'t> {
    tree: &'t mut KeyIndexTree,
    cursor: Option<LeafInsertCursor>,
}

/// The index leaf into which restored records are currently inserted.
#[derive(Clone, Copy)]
struct LeafInsertCursor {
    leaf: *mut LeafTreeNode,
    /// The first key of the next leaf; `None` in the last one. Keys ascend, so no lower bound is needed.
    end: Option<Entry>,
    /// Whether the live-key counts in the leaf's ancestors are up to date.
    counted: bool,
}

impl IndexBatchLoader<'_> {
    /// The leaf that `key` belongs in.
    fn leaf(&mut self, key: &[u8]) -> &mut LeafTreeNode {
        // SAFETY: separator keys are freed only when inner nodes change, and the cursor is cleared before that.
        let is_here = |cursor: &LeafInsertCursor| cursor.end.is_none_or(|end| key < unsafe { end.key() });
        let cursor = match self.cursor.filter(is_here) {
            Some(cursor) => cursor,
            None => {
                self.leave_leaf();
                *self.cursor.insert(seek_leaf(self.tree.root, key))
            }
        };
        // SAFETY: the tree is unpublished, so nothing else sees its nodes, and `self` is borrowed.
        unsafe { &mut *cursor.leaf }
    }

    /// The leaf that `key` belongs in, to be changed: marks its ancestors' live-key counts as outdated.
    fn changed_leaf(&mut self, key: &[u8], main: i64) -> &mut LeafTreeNode {
        let leaf: *mut LeafTreeNode = self.leaf(key);
        if let Some(cursor) = &mut self.cursor {
            cursor.counted = false;
        }
        // SAFETY: the tree is unpublished, so nothing else sees its nodes.
        let leaf = unsafe { &mut *leaf };
        leaf.changed = leaf.changed.max(main);
        leaf
    }

    /// Leaves the current index leaf and updates the live-key counts of its ancestors.
    fn leave_leaf(&mut self) {
        if let Some(cursor) = self.cursor.take()
            && !cursor.counted
        {
            // SAFETY: the tree is unpublished, so its nodes are ours. A leaf with outdated counts has a key.
            let leaf = unsafe { &*cursor.leaf };
            recount(self.tree.root, leaf.keys.key(0));
        }
    }

    /// Removes a key from the index being restored, because a compaction had removed all of its records so far.
    fn discard_key(&mut self, key: &[u8], removed: &mut impl Extend<(Revision, bool)>) {
        let keys = &self.leaf(key).keys;
        let Ok(at) = keys.search(key) else {
            return;
        };
        let entry = keys.entries()[at];
        self.leave_leaf();
        // SAFETY: the entry was found in the writer's tree.
        let (list, revisions) = unsafe { (entry.list(), entry.revisions()) };
        removed.extend((0..revisions.len()).map(|index| revisions.revision(index)));
        self.tree.revisions -= revisions.len();
        if revisions.newest().is_some() {
            self.tree.live_key_bytes -= key.len();
            // SAFETY: the entry is not retired yet.
            unsafe { self.tree.set_value_length(entry, 0) };
        }
        // SAFETY: the entry is not retired yet.
        unsafe { self.tree.kept_tombstones.count(entry, false) };
        self.tree.remove(key);
        self.tree.retire_key_entry(entry, None);
        self.tree.retire_list(list);
    }

    /// Restores a record that is newer than all other records of its key, and returns the key's entry.
    fn restore_record(
        &mut self,
        revision: Revision,
        record: &KeyValueView<'_>,
        tombstone: bool,
    ) -> Result<Entry, RestoreError> {
        let keys = &self.leaf(record.key).keys;
        let position = keys.search(record.key);
        let found = position.map(|at| keys.entries()[at]);
        // SAFETY: the entry was found in the writer's tree.
        let previous = found.ok().and_then(|entry| unsafe { entry.revisions() }.newest());
        if !tombstone {
            check_record(revision, record, found.is_ok(), previous)?;
        }
        match (previous.is_some(), tombstone) {
            (false, false) => self.tree.live_key_bytes += record.key.len(),
            (true, true) => self.tree.live_key_bytes -= record.key.len(),
            _ => {}
        }
        let lease = if tombstone { 0 } else { record.lease };
        match (position, found) {
            (Ok(at), Ok(entry)) => {
                self.tree.append(entry, revision, tombstone, lease);
                if previous.is_none() != tombstone {
                    self.changed_leaf(record.key, revision.main).set_live(at, !tombstone);
                }
                Ok(entry)
            }
            (Err(at), _) | (_, Err(at)) => {
                let origin = match tombstone {
                    true => None,
                    false => CompactedKeyOrigin::of(record.create_revision, record.version, revision.main),
                };
                let entry = self.tree.new_entry(record.key, revision, tombstone, origin, lease);
                if self.leaf(record.key).keys.is_full() {
                    self.leave_leaf();
                    self.tree.insert_entry(entry, !tombstone, revision.main);
                } else {
                    self.changed_leaf(record.key, revision.main)
                        .insert(at, entry, !tombstone);
                }
                Ok(entry)
            }
        }
    }
}

/// The leaf below `node` that `key` belongs in.
fn seek_leaf(mut node: *mut IndexTreeNode, key: &[u8]) -> LeafInsertCursor {
    let mut end = None;
    loop {
        // SAFETY: the tree is unpublished and mutably borrowed.
        match unsafe { &mut (*node).kind } {
            NodeKind::Inner(inner) => {
                let at = inner.child_for(key);
                end = inner.separators.entries().get(at).copied().or(end);
                node = inner.children[at];
            }
            NodeKind::Leaf(leaf) => {
                return LeafInsertCursor {
                    leaf,
                    end,
                    counted: true,
                };
            }
        }
    }
}

/// Recomputes the cached live-key counts on the path from `node` to `key`.
fn recount(node: *mut IndexTreeNode, key: &[u8]) {
    // SAFETY: the tree is unpublished and mutably borrowed.
    if let NodeKind::Inner(inner) = unsafe { &mut (*node).kind } {
        let at = inner.child_for(key);
        let child = inner.children[at];
        recount(child, key);
        inner.set_child(at, child);
    }
}

/// Checks a restored record. A key's first record may have any valid version; a later one must have exactly the next.
fn check_record(
    revision: Revision,
    record: &KeyValueView<'_>,
    known: bool,
    previous: Option<KeyVersionMetadata>,
) -> Result<(), RestoreError> {
    let found = (record.create_revision, record.version);
    if !known {
        let (create_revision, version) = found;
        let is_valid = version >= 1
            && (1..=revision.main).contains(&create_revision)
            && (version > 1 || create_revision == revision.main);
        return match is_valid {
            true => Ok(()),
            false => Err(RestoreError::InvalidVersion { revision, found }),
        };
    }
    let expected = previous.map_or((revision.main, 1), |meta| (meta.create_revision, meta.version + 1));
    match found == expected {
        true => Ok(()),
        false => Err(RestoreError::VersionMismatch {
            revision,
            found,
            expected,
        }),
    }
}
