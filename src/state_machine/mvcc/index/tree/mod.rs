//! The writer's side of the index: a copy-on-write B+tree of keys.
//!
//! An update of a live key is appended to its list and touches no node. Creating, deleting and pruning keys modifies
//! nodes. A published node is copied first and an unpublished one is modified in place, so a batch copies each node at
//! most once and a restore copies none. Memory that becomes unreachable is kept until the next publication, and freed
//! when the readers of the previous root are gone.

mod entry_cache;
mod restore;

use super::entry::Entry;
use super::garbage::{RetiredAllocation, free_below};
use super::list::{CompactedKeyOrigin, RevisionList};
use super::node::{INNER_CHILDREN, IndexTreeNode, InnerTreeNode, LEAF_KEYS, LeafTreeNode, NodeKind, common_prefix};
use super::read::IndexTreeRoot;
use super::read::prefetch::ALLOCATION_LINES;
use super::shared_key::SharedKey;
use super::{IndexPutResult, KeyIndexReader, KeyVersionMetadata, ResumeKey};
use crate::limits::INDEX_FREE_PIECES;
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use entry_cache::{IndexEntryCache, KeyHash};
use ringd_memory::pool::allocation_bytes as cost;
use ringd_proto::interval::RangeEnd;
use ringd_storage::pages::prefetch::{PREFETCH_BATCH, prefetch_all};
use std::ops::ControlFlow;
#[cfg(test)]
use std::ptr::null_mut;

/// The writer's tree.
///
/// Startup and snapshot installation fill a standalone tree; an [`super::IndexWriter`] shares one with readers.
pub struct KeyIndexTree {
    pub(super) root: *mut IndexTreeNode,
    /// The number of the current batch of index changes. Readers cannot see the nodes that it created yet.
    batch: u64,
    /// Whether the tree was ever published; if not, removed nodes, entries and lists are freed at once.
    shared: bool,
    garbage: Vec<RetiredAllocation>,
    /// Lists that a larger one has replaced. Unlike the other garbage, the published root does not lead to them.
    pub(super) outgrown: Vec<RetiredAllocation>,
    /// The shared keys that pruning has moved to new entries, each with its lease.
    pub(super) moved_keys: Vec<(i64, SharedKey)>,
    entry_cache: IndexEntryCache,
    bytes: usize,
    nodes: usize,
    keys: usize,
    kept_tombstones: KeptTombstones,
    live_key_bytes: usize,
    live_value_bytes: usize,
    revisions: usize,
    last: Revision,
}

// SAFETY: the tree owns everything that it points to, and its raw pointers are followed only through it.
unsafe impl Send for KeyIndexTree {}
// SAFETY: through `&KeyIndexTree` everything is only read.
unsafe impl Sync for KeyIndexTree {}

/// The result of splitting a node: its new right sibling, and the separator between the two.
struct NodeSplit {
    separator: Entry,
    right: *mut IndexTreeNode,
}

/// The keys of which only a tombstone is left, and the memory of their entries and lists.
#[derive(Default)]
struct KeptTombstones {
    keys: usize,
    bytes: usize,
}

impl KeptTombstones {
    /// Counts an entry if it has only a tombstone. If `is_added` is false, subtracts the entry from the counts instead.
    ///
    /// # Safety
    /// The entry belongs to a key of the writer's tree, and is not retired.
    unsafe fn count(&mut self, entry: Entry, is_added: bool) {
        // SAFETY: the caller guarantees that the entry and its list are alive.
        let bytes = unsafe {
            let revisions = entry.revisions();
            if revisions.len() > 1 || !revisions.revision(0).1 {
                return;
            }
            cost(entry.size()) + cost(entry.list().size())
        };
        (self.keys, self.bytes) = match is_added {
            true => (self.keys + 1, self.bytes + bytes),
            false => (self.keys - 1, self.bytes - bytes),
        };
    }
}

/// The most unused slots in a pruned revision list. More would keep a compaction from freeing memory.
const SPARE_REVISIONS_MAX: usize = 2;

const NODE_COST: usize = size_of::<IndexTreeNode>();

impl Default for KeyIndexTree {
    fn default() -> KeyIndexTree {
        KeyIndexTree::new()
    }
}

impl KeyIndexTree {
    /// A tree without keys.
    pub fn new() -> KeyIndexTree {
        KeyIndexTree {
            root: IndexTreeNode::leaf(0, LeafTreeNode::of(&[], 0)),
            batch: 0,
            shared: false,
            garbage: Vec::new(),
            outgrown: Vec::new(),
            moved_keys: Vec::new(),
            entry_cache: IndexEntryCache::new(),
            bytes: NODE_COST,
            nodes: 1,
            keys: 0,
            kept_tombstones: KeptTombstones::default(),
            live_key_bytes: 0,
            live_value_bytes: 0,
            revisions: 0,
            last: Revision::ZERO,
        }
    }

    /// Memory usage in bytes, including allocator overhead but not garbage that waits to be freed.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The part of [`KeyIndexTree::bytes`] for the keys of which a compaction has kept only the tombstone, with their
    /// share of the nodes.
    pub fn kept_tombstone_bytes(&self) -> usize {
        match self.kept_tombstones.keys {
            0 => 0,
            keys => self.kept_tombstones.bytes + self.nodes * keys / self.keys * NODE_COST,
        }
    }

    /// Keys in the tree, deleted ones that a compaction has not removed yet included.
    pub fn keys(&self) -> usize {
        self.keys
    }

    /// The keys that are not deleted.
    pub fn live_keys(&self) -> usize {
        self.root().node().live() as usize
    }

    /// Whether so much waits to be freed that it is worth a publication.
    pub fn has_much_garbage(&self) -> bool {
        self.garbage.len() >= INDEX_FREE_PIECES
    }

    /// The total length of the keys that are not deleted.
    pub fn live_key_bytes(&self) -> usize {
        self.live_key_bytes
    }

    /// The total length of the values of the keys that are not deleted.
    pub fn live_value_bytes(&self) -> usize {
        self.live_value_bytes
    }

    /// Records the length of a key's newest value, which is 0 after a deletion.
    ///
    /// # Safety
    /// The entry is not retired.
    unsafe fn set_value_length(&mut self, entry: Entry, length: usize) {
        // SAFETY: the caller guarantees that the entry is not retired.
        unsafe {
            self.live_value_bytes -= entry.value_length();
            entry.set_value_length(length);
            self.live_value_bytes += entry.value_length();
        }
    }

    /// Revisions in the tree, tombstones included.
    pub fn revisions(&self) -> usize {
        self.revisions
    }

    /// The revision of the newest change in the tree.
    pub(crate) fn last_revision(&self) -> Revision {
        self.last
    }

    pub(super) fn root(&self) -> IndexTreeRoot<'_> {
        // SAFETY: the root is valid while the tree is, and nothing is freed while the tree is borrowed.
        IndexTreeRoot::new(unsafe { &*self.root })
    }

    /// The memory of the entry cache, which [`KeyIndexTree::bytes`] does not include.
    pub fn entry_cache_bytes(&self) -> usize {
        self.entry_cache.bytes()
    }

    /// Sizes the entry cache for the number of keys, within `bytes_max`.
    pub(super) fn resize_entry_cache(&mut self, bytes_max: usize) {
        self.entry_cache.resize(self.keys, bytes_max);
    }

    /// Looks up a batch of keys that are about to be written and caches their entries. The batch limit is that of
    /// [`super::PinnedIndex::get_all`].
    pub(super) fn prefetch(&mut self, keys: &[&[u8]]) {
        let mut hashes = [KeyHash::default(); PREFETCH_BATCH];
        let cache = &self.entry_cache;
        let hashes = &mut hashes[..keys.len()];
        (hashes.iter_mut().zip(keys)).for_each(|(hash, key)| *hash = KeyHash::of(key));
        cache.prefetch_buckets(hashes.iter().copied());
        let candidates = hashes.iter().filter_map(|hash| cache.candidates(*hash).next());
        prefetch_all(candidates.map(Entry::address), ALLOCATION_LINES);
        let mut missed = [&[][..]; PREFETCH_BATCH];
        let mut misses = 0;
        let lists = hashes.iter().zip(keys).filter_map(|(hash, key)| {
            let Some(entry) = cache.get(*hash, key) else {
                missed[misses] = key;
                misses += 1;
                return None;
            };
            // SAFETY: a cached entry is in a leaf of the writer's tree.
            Some(unsafe { entry.list() }.address().cast_const())
        });
        prefetch_all(lists, ALLOCATION_LINES);
        for (key, entry) in missed.iter().zip(self.root().entries(&missed[..misses])) {
            if let Some(entry) = entry {
                self.entry_cache.insert(KeyHash::of(key), entry);
            }
        }
    }

    fn entry(&self, key: &[u8]) -> Option<Entry> {
        (self.entry_cache.get(KeyHash::of(key), key)).or_else(|| self.root().entry(key))
    }

    /// Like [`super::PinnedIndex::get`], including unpublished changes.
    pub fn get(&self, key: &[u8], at_main: i64) -> Option<KeyVersionMetadata> {
        // SAFETY: the entry was found in the writer's tree.
        unsafe { self.entry(key)?.revisions() }.meta_at(at_main)
    }

    /// Whether the tree has any revision of a key, even a deleted one.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.entry(key).is_some()
    }

    /// The tree's own bytes of `key`, or a copy if it does not have the key.
    pub(crate) fn share(&self, key: &[u8]) -> SharedKey {
        match self.entry(key) {
            // SAFETY: the entry was found in the writer's tree.
            Some(entry) => unsafe { SharedKey::of(entry) },
            None => SharedKey::copy_of(key),
        }
    }

    /// Like [`Self::share`], for the event of the key's deletion.
    pub(crate) fn share_with_event(&self, key: &[u8]) -> SharedKey {
        match self.entry(key) {
            // SAFETY: the entry was found in the writer's tree.
            Some(entry) => unsafe { SharedKey::for_event(entry) },
            None => SharedKey::copy_of(key),
        }
    }

    /// The revision of a key's newest version and the length of its value; `None` if the key does not exist.
    pub(crate) fn live_value(&self, key: &[u8]) -> Option<(Revision, usize)> {
        let entry = self.entry(key)?;
        // SAFETY: the entry was found in the writer's tree, which is not modified while it is borrowed.
        unsafe { Some((entry.revisions().newest()?.revision, entry.value_length())) }
    }

    /// Visits the live ones among `budget` keys from `start` on, each with the length of its value. Returns the next
    /// key, if there is one.
    pub(crate) fn walk_value_lengths(
        &self,
        start: &[u8],
        budget: usize,
        mut visit: impl FnMut(&[u8], usize),
    ) -> Option<ResumeKey> {
        self.root().walk(start, budget, |entry, revisions| {
            if revisions.newest().is_some() {
                // SAFETY: the entry is in the writer's tree, which is not modified while it is borrowed.
                unsafe { visit(entry.key(), entry.value_length()) };
            }
        })
    }

    /// Like [`super::PinnedIndex::range`], including unpublished changes.
    pub(crate) fn range(
        &self,
        start: &[u8],
        end: RangeEnd<'_>,
        at_main: i64,
        visit: impl FnMut(&[u8], KeyVersionMetadata) -> ControlFlow<()>,
    ) -> Option<ResumeKey> {
        self.root().range(start, end, at_main, visit)
    }

    /// Like [`super::PinnedIndex::count`], including unpublished changes.
    pub fn count(&self, start: &[u8], end: RangeEnd<'_>, at_main: i64) -> (u64, Option<ResumeKey>) {
        self.root().count(start, end, at_main)
    }

    /// Like [`super::PinnedIndex::is_kept`], including unpublished changes.
    #[cfg(test)]
    pub(super) fn is_kept(&self, key: &[u8], revision: Revision, compact_main: i64) -> bool {
        self.root().is_kept(key, revision, compact_main)
    }

    /// Records that `key` was written at `revision` with `lease` (0: none) and a value of `value_length` bytes.
    ///
    /// # Panics
    /// When `revision` is not above the newest change of the tree: revisions are made by the one writer, in order.
    pub fn put(&mut self, key: &[u8], revision: Revision, lease: i64, value_length: usize) -> IndexPutResult {
        let found = self.entry(key);
        self.advance(revision);
        let previous = match found {
            // SAFETY: the entry was found in the writer's tree.
            Some(entry) => unsafe { entry.revisions() }.newest(),
            None => None,
        };
        let entry = match found {
            None => self.create(key, revision, lease),
            Some(entry) => {
                self.append(entry, revision, false, lease);
                if previous.is_none() {
                    self.set_live(key, true, revision.main);
                }
                entry
            }
        };
        // SAFETY: the entry is in the writer's tree.
        unsafe { self.set_value_length(entry, value_length) };
        if previous.is_none() {
            self.live_key_bytes += key.len();
        }
        let (create_revision, version) = match previous {
            Some(meta) => (meta.create_revision, meta.version + 1),
            None => (revision.main, 1),
        };
        let current = KeyVersionMetadata {
            revision,
            create_revision,
            version,
            lease,
        };
        IndexPutResult { previous, current }
    }

    /// Starts a key with a record of another store, which has compacted the key's earlier ones.
    ///
    /// # Panics
    /// As [`KeyIndexTree::put`], and if the tree [contains](KeyIndexTree::contains) the key.
    pub(super) fn adopt(&mut self, revision: Revision, record: &KeyValueView<'_>, tombstone: bool) {
        self.advance(revision);
        let origin = CompactedKeyOrigin::of(record.create_revision, record.version, revision.main);
        let entry = self.new_entry(
            record.key,
            revision,
            tombstone,
            origin.filter(|_| !tombstone),
            record.lease,
        );
        // SAFETY: the entry is new.
        unsafe { self.set_value_length(entry, record.value.len()) };
        self.insert_entry(entry, !tombstone, revision.main);
        if !tombstone {
            self.live_key_bytes += record.key.len();
        }
    }

    /// Records that `key` was deleted at `revision` and returns its last version. Does nothing if the key does not
    /// exist.
    ///
    /// # Panics
    /// As [`KeyIndexTree::put`].
    pub fn delete(&mut self, key: &[u8], revision: Revision) -> Option<KeyVersionMetadata> {
        let entry = self.entry(key)?;
        // SAFETY: the entry was found in the writer's tree.
        let previous = unsafe { entry.revisions() }.newest()?;
        self.advance(revision);
        self.append(entry, revision, true, 0);
        self.set_live(key, false, revision.main);
        self.live_key_bytes -= key.len();
        // SAFETY: the entry is in the writer's tree.
        unsafe { self.set_value_length(entry, 0) };
        Some(previous)
    }

    /// Removes the revisions of `key` that a compaction at `compact_main` makes unreadable, and appends them to
    /// `removed`, oldest first, each with its tombstone flag.
    ///
    /// Keeps all revisions above `compact_main` and the newest one at or below it, unless that is a tombstone from
    /// before `compact_main`. A tombstone at exactly `compact_main` is still visible to a watch from there, and is
    /// removed by the next compaction. A key with no revision left is removed from the tree.
    pub(super) fn prune(&mut self, key: &[u8], compact_main: i64, removed: &mut impl Extend<(Revision, bool)>) {
        if let Some(entry) = self.entry(key) {
            self.prune_entry(entry, compact_main, removed);
        }
    }

    /// Prunes up to `budget` keys from `start` on, in key order. Returns the next key, if there is one.
    pub(super) fn prune_from(
        &mut self,
        start: &[u8],
        budget: usize,
        compact_main: i64,
        removed: &mut impl Extend<(Revision, bool)>,
    ) -> Option<ResumeKey> {
        let mut entries = Vec::new();
        let next = self.root().walk(start, budget, |entry, revisions| {
            if revisions.obsolete_at(compact_main) > 0 {
                entries.push(entry);
            }
        });
        // Pruning one key leaves the entries of all other keys valid.
        for entries in entries.chunks(PREFETCH_BATCH) {
            prefetch_all(entries.iter().map(|entry| entry.address()), ALLOCATION_LINES);
            // SAFETY: these entries are in the writer's tree until they are pruned.
            let hashes = entries.iter().map(|entry| KeyHash::of(unsafe { entry.key() }));
            self.entry_cache.prefetch_buckets(hashes);
            for entry in entries {
                self.prune_entry(*entry, compact_main, removed);
            }
        }
        next
    }

    fn prune_entry(&mut self, entry: Entry, compact_main: i64, removed: &mut impl Extend<(Revision, bool)>) {
        // SAFETY: the entry is in the writer's tree, and is retired only after the last use of these.
        let (key, list, revisions) = unsafe { (entry.key(), entry.list(), entry.revisions()) };
        let obsolete = revisions.obsolete_at(compact_main);
        if obsolete == 0 {
            return;
        }
        removed.extend((0..obsolete).map(|index| revisions.revision(index)));
        self.revisions -= obsolete;
        // SAFETY: the entry is not retired yet.
        unsafe { self.kept_tombstones.count(entry, false) };
        let replacement = if obsolete == revisions.len() {
            assert!(revisions.newest().is_none(), "rule 10: pruning removes no live key");
            self.remove(key);
            None
        } else {
            // A key with writes after the compact revision will probably get more, and a full list is copied to grow.
            let later_writes = revisions.len() - obsolete - 1;
            let spare = later_writes.min(obsolete).min(SPARE_REVISIONS_MAX);
            // Readers of older roots may still need the removed revisions, so they keep the old entry.
            // SAFETY: the list is in the tree, and `obsolete` is below its length.
            let kept = unsafe { list.suffix(obsolete, spare) };
            // This takes more than constant time: it searches the key's revisions twice.
            debug_assert_eq!(
                // SAFETY: the list is new.
                unsafe { kept.revisions() }.meta_at(compact_main),
                revisions.meta_at(compact_main),
                "rule 10: pruning changes no read at the compact revision"
            );
            let copy = Entry::new(key, kept);
            // SAFETY: the copy is new, and the entry is not retired yet.
            unsafe { copy.set_value_length(entry.value_length()) };
            // SAFETY: the copy is new.
            unsafe { self.kept_tombstones.count(copy, true) };
            self.account_entry(copy);
            self.account_list(kept);
            let (leaf, at) = self.writable_leaf(key, None);
            leaf.keys.replace(at, copy);
            // SAFETY: the entry is not retired yet, and the copy is in the tree.
            unsafe {
                if entry.is_shared()
                    && let Some(newest) = revisions.newest()
                    && newest.lease != 0
                {
                    self.moved_keys.push((newest.lease, SharedKey::of(copy)));
                }
            }
            Some(copy)
        };
        self.retire_key_entry(entry, replacement);
        self.retire_list(list);
    }

    fn advance(&mut self, revision: Revision) {
        assert!(
            revision > self.last,
            "change at {revision:?} is out of order: the index is at {:?}",
            self.last
        );
        self.last = revision;
    }

    /// Appends a revision to the revision list of a key that is in the tree.
    fn append(&mut self, entry: Entry, revision: Revision, tombstone: bool, lease: i64) {
        self.revisions += 1;
        // SAFETY: the entry is in the writer's tree, and this is the only thread that appends.
        unsafe {
            if self.kept_tombstones.keys > 0 {
                self.kept_tombstones.count(entry, false);
            }
            let list = entry.list();
            if list.push(revision, tombstone, lease) {
                return;
            }
            let grown = list.grown(tombstone, lease != 0);
            assert!(
                grown.push(revision, tombstone, lease),
                "a grown list has spare capacity"
            );
            self.account_list(grown);
            entry.set_list(grown);
            self.bytes -= cost(list.size());
            let retired = RetiredAllocation::List(list);
            if self.shared {
                self.outgrown.push(retired);
            }
        }
    }

    /// Inserts a key that is not in the tree.
    fn create(&mut self, key: &[u8], revision: Revision, lease: i64) -> Entry {
        let entry = self.new_entry(key, revision, false, None, lease);
        self.insert_entry(entry, true, revision.main);
        entry
    }

    /// The entry of a key with its first revision, to be put into the tree.
    fn new_entry(
        &mut self,
        key: &[u8],
        revision: Revision,
        tombstone: bool,
        origin: Option<CompactedKeyOrigin>,
        lease: i64,
    ) -> Entry {
        let list = RevisionList::new(1, origin, lease != 0);
        // SAFETY: the list is new.
        let pushed = unsafe { list.push(revision, tombstone, lease) };
        assert!(pushed, "a new list has capacity for one revision");
        let entry = Entry::new(key, list);
        self.account_list(list);
        self.account_entry(entry);
        // SAFETY: the entry is new.
        unsafe { self.kept_tombstones.count(entry, true) };
        self.keys += 1;
        self.revisions += 1;
        entry
    }

    /// Puts a new entry into its leaf.
    fn insert_entry(&mut self, entry: Entry, live: bool, main: i64) {
        let (root, split) = self.insert(self.root, entry, live, main);
        self.root = root;
        if let Some(NodeSplit { separator, right }) = split {
            self.root = self.alloc_inner(InnerTreeNode::of(&[root, right], &[separator]));
        }
    }

    /// Updates the live bit of a key that was recreated or deleted.
    fn set_live(&mut self, key: &[u8], live: bool, main: i64) {
        let (leaf, at) = self.writable_leaf(key, Some((live, main)));
        leaf.set_live(at, live);
        leaf.changed = leaf.changed.max(main);
    }

    /// Makes the path to an existing key writable and returns its leaf and position. For a creation or deletion,
    /// `created` is (whether the key is now live, main revision), and the live-key counts on the path are updated.
    fn writable_leaf(&mut self, key: &[u8], created: Option<(bool, i64)>) -> (&mut LeafTreeNode, usize) {
        self.root = self.make_writable(self.root);
        let mut node = self.root;
        loop {
            // SAFETY: a writable node is unpublished, so only the writer can reach it.
            match unsafe { &mut (*node).kind } {
                NodeKind::Inner(inner) => {
                    let at = inner.child_for(key);
                    if let Some((live, main)) = created {
                        inner.counts[at] = if live {
                            inner.counts[at] + 1
                        } else {
                            inner.counts[at] - 1
                        };
                        inner.changed[at] = inner.changed[at].max(main);
                    }
                    node = self.make_writable(inner.children[at]);
                    inner.children[at] = node;
                }
                NodeKind::Leaf(leaf) => match leaf.keys.search(key) {
                    Ok(at) => return (leaf, at),
                    Err(_) => unreachable!("the key was found in this tree before"),
                },
            }
        }
    }

    /// Inserts a new entry below `node`. Returns the writable node, and a split if it was full.
    fn insert(
        &mut self,
        node: *mut IndexTreeNode,
        entry: Entry,
        live: bool,
        main: i64,
    ) -> (*mut IndexTreeNode, Option<NodeSplit>) {
        let node = self.make_writable(node);
        // SAFETY: the entry is alive; a writable node is unpublished, so only the writer can reach it.
        let (key, kind): (&[u8], _) = unsafe { (entry.key(), &mut (*node).kind) };
        let split = match kind {
            NodeKind::Leaf(leaf) => {
                let at = leaf.keys.search(key).expect_err("a key is created once");
                leaf.changed = leaf.changed.max(main);
                self.insert_in_leaf(leaf, at, entry, live)
            }
            NodeKind::Inner(inner) => {
                let at = inner.child_for(key);
                let (child, split) = self.insert(inner.children[at], entry, live, main);
                inner.set_child(at, child);
                split.and_then(|split| self.insert_in_inner(inner, at + 1, split))
            }
        };
        (node, split)
    }

    fn insert_in_leaf(&mut self, leaf: &mut LeafTreeNode, at: usize, entry: Entry, live: bool) -> Option<NodeSplit> {
        if !leaf.keys.is_full() {
            leaf.insert(at, entry, live);
            return None;
        }
        // Split at the end for ascending inserts, which then produce full leaves.
        let cut = if at == LEAF_KEYS { LEAF_KEYS } else { LEAF_KEYS / 2 };
        let mut right = leaf.split_off(cut);
        match at < cut {
            true => leaf.insert(at, entry, live),
            false => right.insert(at - cut, entry, live),
        }
        let separator = self.alloc_separator(leaf, &right);
        let right = self.alloc_leaf(right);
        Some(NodeSplit { separator, right })
    }

    fn insert_in_inner(&mut self, inner: &mut InnerTreeNode, at: usize, split: NodeSplit) -> Option<NodeSplit> {
        if inner.len() < INNER_CHILDREN {
            inner.insert(at, split.separator, split.right);
            return None;
        }
        if at == INNER_CHILDREN {
            let right = self.alloc_inner(InnerTreeNode::of(&[split.right], &[]));
            return Some(NodeSplit { right, ..split });
        }
        let cut = INNER_CHILDREN / 2;
        let (separator, mut right) = inner.split_off(cut);
        match at <= cut {
            true => inner.insert(at, split.separator, split.right),
            false => right.insert(at - cut, split.separator, split.right),
        }
        let right = self.alloc_inner(right);
        Some(NodeSplit { separator, right })
    }

    /// Removes a deleted key from the tree. The caller retires its entry.
    fn remove(&mut self, key: &[u8]) {
        self.keys -= 1;
        self.root = self.remove_below(self.root, key);
        // SAFETY: the root is the writer's own after the removal.
        while let NodeKind::Inner(inner) = unsafe { &(*self.root).kind }
            && inner.len() == 1
        {
            let only = inner.children[0];
            self.retire_node(self.root);
            self.root = only;
        }
    }

    fn remove_below(&mut self, node: *mut IndexTreeNode, key: &[u8]) -> *mut IndexTreeNode {
        let node = self.make_writable(node);
        // SAFETY: a writable node is unpublished, so only the writer can reach it.
        match unsafe { &mut (*node).kind } {
            NodeKind::Leaf(leaf) => {
                let at = leaf.keys.search(key).expect("the key was found in this tree before");
                leaf.remove(at);
            }
            NodeKind::Inner(inner) => {
                let at = inner.child_for(key);
                let child = self.remove_below(inner.children[at], key);
                inner.set_child(at, child);
                if inner.child(at).is_sparse() && inner.len() > 1 {
                    self.merge(inner, at.max(1));
                }
            }
        }
        node
    }

    /// Merges the children `at - 1` and `at`, or rebalances them if they do not fit in one node.
    fn merge(&mut self, inner: &mut InnerTreeNode, at: usize) {
        let left = self.make_writable(inner.children[at - 1]);
        let right = self.make_writable(inner.children[at]);
        let separator = inner.remove(at);
        // SAFETY: writable nodes are unpublished, so only the writer can reach them, and the two are distinct.
        let split = match unsafe { (&mut (*left).kind, &mut (*right).kind) } {
            (NodeKind::Leaf(one), NodeKind::Leaf(two)) => {
                self.retire_entry(separator);
                merge_leaves(one, two).then(|| self.alloc_separator(one, two))
            }
            (NodeKind::Inner(one), NodeKind::Inner(two)) => merge_inners(one, separator, two),
            _ => unreachable!("neighbours are of one kind"),
        };
        inner.set_child(at - 1, left);
        match split {
            Some(separator) => inner.insert(at, separator, right),
            None => self.retire_node(right),
        }
    }

    /// Copy-on-write: returns the node itself if it is unpublished, otherwise a copy that replaces it.
    fn make_writable(&mut self, node: *mut IndexTreeNode) -> *mut IndexTreeNode {
        // SAFETY: the node is in the writer's tree.
        let published = unsafe { &*node };
        if published.batch == self.batch {
            return node;
        }
        let copy = IndexTreeNode {
            batch: self.batch,
            kind: published.kind.clone(),
        };
        self.bytes += NODE_COST;
        self.nodes += 1;
        self.retire_node(node);
        Box::into_raw(Box::new(copy))
    }

    fn alloc_leaf(&mut self, leaf: LeafTreeNode) -> *mut IndexTreeNode {
        self.bytes += NODE_COST;
        self.nodes += 1;
        IndexTreeNode::leaf(self.batch, leaf)
    }

    fn alloc_inner(&mut self, inner: InnerTreeNode) -> *mut IndexTreeNode {
        self.bytes += NODE_COST;
        self.nodes += 1;
        IndexTreeNode::inner(self.batch, inner)
    }

    fn account_entry(&mut self, entry: Entry) {
        // SAFETY: the entry is new.
        self.bytes += cost(unsafe { entry.size() });
    }

    fn account_list(&mut self, list: RevisionList) {
        // SAFETY: the revision list was just allocated, so it is alive.
        self.bytes += cost(unsafe { list.size() });
    }

    /// The shortest key that is above every key of `left` and not above any of `right`.
    fn alloc_separator(&mut self, left: &LeafTreeNode, right: &LeafTreeNode) -> Entry {
        let last = left.keys.key(left.keys.len() - 1);
        let first = right.keys.key(0);
        let separator = Entry::separator(&first[..common_prefix(last, first) + 1]);
        self.account_entry(separator);
        separator
    }

    fn retire_node(&mut self, node: *mut IndexTreeNode) {
        self.bytes -= NODE_COST;
        self.nodes -= 1;
        self.retire(RetiredAllocation::Node(node));
    }

    /// Retires the entry of a key. In the entry cache, `replacement` takes its place.
    fn retire_key_entry(&mut self, entry: Entry, replacement: Option<Entry>) {
        // SAFETY: the entry is not freed before it is retired.
        let hash = KeyHash::of(unsafe { entry.key() });
        self.entry_cache.replace(hash, entry, replacement);
        self.retire_entry(entry);
    }

    /// Retires an entry that is not in the entry cache, such as a separator.
    fn retire_entry(&mut self, entry: Entry) {
        // SAFETY: the entry is not freed before it is retired.
        self.bytes -= cost(unsafe { entry.size() });
        self.retire(RetiredAllocation::Entry(entry));
    }

    fn retire_list(&mut self, list: RevisionList) {
        // SAFETY: the list is not freed before it is retired.
        self.bytes -= cost(unsafe { list.size() });
        self.retire(RetiredAllocation::List(list));
    }

    fn retire(&mut self, garbage: RetiredAllocation) {
        if self.shared {
            self.garbage.push(garbage);
        }
    }

    /// Replaces this tree with `tree`. All of the old tree becomes garbage.
    #[cfg(test)]
    pub(super) fn replace(&mut self, tree: KeyIndexTree) {
        let mut old = std::mem::replace(self, tree);
        self.shared = true;
        self.garbage.append(&mut old.garbage);
        self.garbage.append(&mut old.outgrown);
        self.garbage
            .push(RetiredAllocation::Subtree(std::mem::replace(&mut old.root, null_mut())));
    }

    /// Ends the write batch, so that its nodes may be published, and returns the garbage retired so far.
    pub(super) fn seal(&mut self) -> Vec<RetiredAllocation> {
        self.batch += 1;
        self.shared = true;
        self.garbage.append(&mut self.outgrown);
        std::mem::take(&mut self.garbage)
    }
}

/// Merges two siblings if the result has spare capacity, otherwise rebalances them. Returns the new separator if both
/// remain.
fn merge_inners(one: &mut InnerTreeNode, separator: Entry, two: &mut InnerTreeNode) -> Option<Entry> {
    let children = [&one.children[..one.len()], &two.children[..two.len()]].concat();
    let separators = [one.separators.entries(), &[separator], two.separators.entries()].concat();
    let keep = left_share(children.len(), INNER_CHILDREN);
    *one = InnerTreeNode::of(&children[..keep], &separators[..keep - 1]);
    if keep == children.len() {
        return None;
    }
    *two = InnerTreeNode::of(&children[keep..], &separators[keep..]);
    Some(separators[keep - 1])
}

/// Merges or rebalances two sibling leaves, like `merge_inners`. Returns whether both remain.
fn merge_leaves(one: &mut LeafTreeNode, two: &mut LeafTreeNode) -> bool {
    let keys: Vec<(Entry, bool)> = one.marked_keys().chain(two.marked_keys()).collect();
    let changed = one.changed.max(two.changed);
    let keep = left_share(keys.len(), LEAF_KEYS);
    *one = LeafTreeNode::of(&keys[..keep], changed);
    *two = LeafTreeNode::of(&keys[keep..], changed);
    keep < keys.len()
}

/// How many of `total` items go to the left one of two sibling nodes: all, if that leaves it spare capacity.
fn left_share(total: usize, capacity: usize) -> usize {
    if total <= capacity * 3 / 4 { total } else { total / 2 }
}

impl Drop for KeyIndexTree {
    fn drop(&mut self) {
        // The root is null if `KeyIndexTree::replace` has retired it.
        if !self.root.is_null() {
            // SAFETY: a shared tree is dropped only when it has no readers. Each allocation is in the tree once, and
            // none is both in the tree and in the garbage.
            unsafe { free_below(self.root) };
        }
    }
}

impl KeyIndexReader for KeyIndexTree {
    fn get(&self, key: &[u8], at_main: i64) -> Option<KeyVersionMetadata> {
        KeyIndexTree::get(self, key, at_main)
    }

    fn range(
        &self,
        start: &[u8],
        end: RangeEnd<'_>,
        at_main: i64,
        visit: &mut dyn FnMut(&[u8], KeyVersionMetadata) -> ControlFlow<()>,
    ) -> Option<ResumeKey> {
        KeyIndexTree::range(self, start, end, at_main, visit)
    }

    fn count(&self, start: &[u8], end: RangeEnd<'_>, at_main: i64) -> (u64, Option<ResumeKey>) {
        KeyIndexTree::count(self, start, end, at_main)
    }

    fn newest_value_length(&self, key: &[u8]) -> usize {
        self.root().newest_value_length(key)
    }
}
