//! The handles to an index: [`IndexWriter`] publishes states, and readers pin them through [`SharedKeyIndex`].

use super::cell::RcuCell;
use super::garbage::RetiredAllocation;
use super::node::IndexTreeNode;
use super::read::IndexTreeRoot;
use super::shared_key::SharedKey;
use super::sync::{Guard, pin};
use super::tree::KeyIndexTree;
use super::{IndexPutResult, KeyIndexReader, KeyVersionMetadata, ResumeKey};
use crate::limits::INDEX_FREE_PIECES;
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use ringd_proto::interval::RangeEnd;
use ringd_storage::pages::prefetch::{PREFETCH_BATCH, prefetch_all};
use std::marker::PhantomData;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

/// Unused key index allocations freed on each raft tick, so that an idle member is soon rid of a mass deletion's
/// garbage.
const INDEX_IDLE_FREE_PIECES: usize = 8 * INDEX_FREE_PIECES;
/// A node of a replaced tree counts as this many allocations, because a leaf is freed together with its keys.
const INDEX_SUBTREE_PIECES: usize = 16;

/// One published state of the index: the B+tree root, and the view published with it.
#[derive(Clone)]
struct PublishedKeyIndex<V> {
    root: *mut IndexTreeNode,
    /// Main revision of the newest change under this tree root. The keys' revision lists may hold newer ones by now.
    last_main: i64,
    view: V,
}

// SAFETY: the root is only read through this type, under a guard that keeps it from being freed.
unsafe impl<V: Send> Send for PublishedKeyIndex<V> {}
// SAFETY: as for `Send`: the tree root is only read, under a guard that keeps it from being freed.
unsafe impl<V: Sync> Sync for PublishedKeyIndex<V> {}

/// The readers' handle to an index, shared by all threads.
pub struct SharedKeyIndex<V> {
    current: RcuCell<PublishedKeyIndex<V>, Vec<RetiredAllocation>>,
    /// Owns the index tree after the index writer is dropped, until the last reader is gone.
    abandoned: OnceLock<KeyIndexTree>,
}

impl<V: Send + Sync + 'static> SharedKeyIndex<V> {
    /// Pins the newest published state with one atomic load. Its memory is not freed until the pin is dropped.
    pub fn pin(&self) -> PinnedIndex<'_, V> {
        let guard = pin();
        let published: *const PublishedKeyIndex<V> = self.current.load(&guard);
        PinnedIndex {
            published,
            _guard: guard,
            index: PhantomData,
        }
    }

    /// Waits until no guard of any thread, even for another index, can hold a replaced state. For simulations, which
    /// must not depend on other threads. The calling thread must not hold a guard.
    pub fn wait_for_guards(&self) {
        let mut flushes = 0;
        while self.current.outstanding() > 0 {
            pin().flush();
            flushes += 1;
            // A few flushes suffice unless another thread holds a guard, and on a busy machine a yield takes long.
            if flushes > 4 {
                std::thread::yield_now();
            }
        }
    }
}

/// A pinned, immutable state of the key index, with the view that was published with it. Must not be held across a
/// yield or sent to another thread.
pub struct PinnedIndex<'i, V> {
    /// The pinned state, which is valid as long as `_guard` is held.
    published: *const PublishedKeyIndex<V>,
    _guard: Guard,
    index: PhantomData<&'i SharedKeyIndex<V>>,
}

impl<V> PinnedIndex<'_, V> {
    /// The view that was published with this state of the index.
    pub fn view(&self) -> &V {
        &self.published().view
    }

    /// The version of a key that a read at main revision `at_main` sees; `None` when the key did not exist then.
    ///
    /// An `at_main` above the published state, such as [`super::NEWEST`], reads that state. Below the revision at which
    /// keys were last pruned, the results of this and the following methods are meaningless, so check the view's
    /// compact revision first.
    pub fn get(&self, key: &[u8], at_main: i64) -> Option<KeyVersionMetadata> {
        self.root().get(key, self.clamp_revision(at_main))
    }

    /// The length of the value that `key` got at `revision`, which this state contains. `None` if it has changed.
    pub fn value_length(&self, key: &[u8], revision: Revision) -> Option<usize> {
        let entry = self.root().entry(key)?;
        // SAFETY: the guard keeps the entry and its lists alive. The length is loaded first: if it is that of a later
        // value, the list shows that value's revision.
        let (length, newest) = unsafe { (entry.value_length(), entry.revisions().newest()?) };
        (newest.revision == revision).then_some(length)
    }

    /// [`PinnedIndex::get`] at several revisions, with one lookup of the key.
    pub fn get_at_each<const N: usize>(&self, key: &[u8], at_mains: [i64; N]) -> [Option<KeyVersionMetadata>; N] {
        let at_mains = at_mains.map(|at_main| self.clamp_revision(at_main));
        self.root().get_at_each(key, at_mains)
    }

    /// Visits up to `budget` keys from `start` on, including deleted ones, with the revision that a read sees at each
    /// of `at_mains`. Returns the next key, if there is one.
    pub fn walk_revisions<const N: usize>(
        &self,
        start: &[u8],
        budget: usize,
        at_mains: [i64; N],
        mut visit: impl FnMut([Option<Revision>; N]),
    ) -> Option<ResumeKey> {
        let at_mains = at_mains.map(|at_main| self.clamp_revision(at_main));
        self.root().walk(start, budget, |_, revisions| {
            visit(at_mains.map(|at_main| {
                let (revision, is_tombstone) = revisions.revision(revisions.position_at(at_main)?);
                (!is_tombstone).then_some(revision)
            }));
        })
    }

    /// The version of a key that the change at `revision` replaced or deleted; `None` when the key did not exist
    /// before.
    #[cfg(test)]
    pub(super) fn get_before(&self, key: &[u8], revision: Revision) -> Option<KeyVersionMetadata> {
        let newest = Revision::new(self.published().last_main, u32::MAX);
        self.root().get_before(key, revision.min(newest))
    }

    /// Batched [`PinnedIndex::get`] for at most [`PREFETCH_BATCH`] keys, with prefetching.
    pub fn get_all(&self, keys: &[&[u8]], at_main: i64) -> [Option<KeyVersionMetadata>; PREFETCH_BATCH] {
        self.root().get_all(keys, self.clamp_revision(at_main))
    }

    /// Visits, in order, the keys from `start` to `end` that are live at `at_main`, until `visit` breaks or the slice
    /// ends ([`crate::limits::INDEX_SLICE_ENTRIES`] keys, of which deleted ones count only at an older revision).
    ///
    /// Returns `None` at the end of the range, and otherwise the start of the next slice, to be read under a new pin.
    /// The key at which `visit` broke counts as visited.
    pub fn range(
        &self,
        start: &[u8],
        end: RangeEnd<'_>,
        at_main: i64,
        visit: impl FnMut(&[u8], KeyVersionMetadata) -> ControlFlow<()>,
    ) -> Option<ResumeKey> {
        self.root().range(start, end, self.clamp_revision(at_main), visit)
    }

    /// Counts the keys from `start` to `end` that are live at `at_main`. Also returns the key to resume from if the
    /// call hit its work limit before `end`, which never happens at the newest revision.
    pub fn count(&self, start: &[u8], end: RangeEnd<'_>, at_main: i64) -> (u64, Option<ResumeKey>) {
        self.root().count(start, end, self.clamp_revision(at_main))
    }

    /// Whether HashKV at `compact_main` keeps this revision of the key, as etcd's `keyIndex.keep` does: it is the key's
    /// newest at or below `compact_main`, and not a tombstone. The kept revisions are thus those that
    /// [`PinnedIndex::range`] visits at `compact_main`. If there are none, etcd hashes all revisions.
    pub fn is_kept(&self, key: &[u8], revision: Revision, compact_main: i64) -> bool {
        self.root().is_kept(key, revision, self.clamp_revision(compact_main))
    }

    fn clamp_revision(&self, at_main: i64) -> i64 {
        at_main.min(self.published().last_main)
    }

    fn published(&self) -> &PublishedKeyIndex<V> {
        // SAFETY: the pointer was loaded under `_guard`, and the result borrows `self`, which owns the guard.
        unsafe { &*self.published }
    }

    fn root(&self) -> IndexTreeRoot<'_> {
        // SAFETY: a published root is retired only after it is replaced in the cell. The guard, which the result
        // borrows, was pinned before this root was loaded.
        IndexTreeRoot::new(unsafe { &*self.published().root })
    }
}

/// The single writer of an index. It may move between threads.
///
/// Its reads see what it has written, published or not.
pub struct IndexWriter<V: Send + Sync + 'static> {
    tree: KeyIndexTree,
    index: Arc<SharedKeyIndex<V>>,
    /// Index allocations that no reader can reach any more, freed incrementally.
    released: Vec<RetiredAllocation>,
}

impl<V: Send + Sync + 'static> IndexWriter<V> {
    /// Creates the writer of `tree`, and publishes the tree to readers together with `view`.
    pub fn new(mut tree: KeyIndexTree, view: V) -> IndexWriter<V> {
        // The tree has had no readers yet, so its garbage can be freed at once.
        drop(tree.seal());
        let current = RcuCell::new(PublishedKeyIndex {
            root: tree.root,
            last_main: tree.last_revision().main,
            view,
        });
        let index = Arc::new(SharedKeyIndex {
            current,
            abandoned: OnceLock::new(),
        });
        IndexWriter {
            tree,
            index,
            released: Vec::new(),
        }
    }

    /// The readers' handle to the index.
    pub fn index(&self) -> &Arc<SharedKeyIndex<V>> {
        &self.index
    }

    /// Makes all index changes so far and `view` visible at once. Readers that pinned earlier keep their older state.
    pub fn publish(&mut self, view: V) {
        let garbage = self.tree.seal();
        let retired = garbage.len();
        let published = PublishedKeyIndex {
            root: self.tree.root,
            last_main: self.tree.last_revision().main,
            view,
        };
        self.index.current.replace(published, garbage);
        self.free(INDEX_FREE_PIECES.max(2 * retired));
    }

    /// Frees outgrown revision lists in the middle of a long change, by publishing the visible state again.
    pub(crate) fn release_outgrown(&mut self)
    where
        V: Clone,
    {
        let retired = self.tree.outgrown.len();
        if retired >= INDEX_FREE_PIECES {
            let visible = self.index.pin().published().clone();
            self.index
                .current
                .replace(visible, std::mem::take(&mut self.tree.outgrown));
            self.free(2 * retired);
        }
    }

    /// Drops the views that readers have released and frees some of their index memory, as
    /// [`IndexWriter::publish`] does. Call it periodically while nothing is published, since old views also pin disk
    /// pages. Returns whether more is ready to be freed, not counting what readers still hold.
    pub(crate) fn collect(&mut self) -> bool {
        let guard = pin();
        guard.flush();
        drop(guard);
        self.free(INDEX_IDLE_FREE_PIECES);
        !self.released.is_empty()
    }

    fn free(&mut self, mut pieces: usize) {
        for (published, garbage) in self.index.current.released() {
            drop(published);
            self.released.extend(garbage);
        }
        for freed in 0_usize.. {
            if freed % PREFETCH_BATCH == 0 {
                // Freeing reads and writes the start of each block, which has left the CPU cache.
                prefetch_all(self.released.iter().rev().map(RetiredAllocation::address), 1);
            }
            let Some(piece) = self.released.pop_if(|_| pieces > 0) else {
                break;
            };
            let is_subtree = matches!(piece, RetiredAllocation::Subtree(_));
            pieces = pieces.saturating_sub(if is_subtree { INDEX_SUBTREE_PIECES } else { 1 });
            piece.free(&mut self.released);
        }
    }

    /// Replaces the whole tree. The new tree is visible after the next [`IndexWriter::publish`], and the old tree is
    /// freed incrementally. Only tests do this, because the installation of a snapshot creates a new writer.
    #[cfg(test)]
    pub(super) fn replace(&mut self, tree: KeyIndexTree) {
        self.tree.replace(tree);
    }

    /// See [`KeyIndexTree::resize_entry_cache`].
    pub(crate) fn resize_entry_cache(&mut self, bytes_max: usize) {
        self.tree.resize_entry_cache(bytes_max);
    }

    /// See [`KeyIndexTree::prefetch`].
    pub(crate) fn prefetch(&mut self, keys: &[&[u8]]) {
        self.tree.prefetch(keys);
    }

    /// See [`KeyIndexTree::put`].
    pub fn put(&mut self, key: &[u8], revision: Revision, lease: i64, value_length: usize) -> IndexPutResult {
        self.tree.put(key, revision, lease, value_length)
    }

    /// See [`KeyIndexTree::adopt`].
    pub(crate) fn adopt(&mut self, revision: Revision, record: &KeyValueView<'_>, tombstone: bool) {
        self.tree.adopt(revision, record, tombstone);
    }

    /// See [`KeyIndexTree::delete`].
    pub fn delete(&mut self, key: &[u8], revision: Revision) -> Option<KeyVersionMetadata> {
        self.tree.delete(key, revision)
    }

    /// See [`KeyIndexTree::prune`].
    pub(crate) fn prune(&mut self, key: &[u8], compact_main: i64, removed: &mut impl Extend<(Revision, bool)>) {
        self.tree.prune(key, compact_main, removed);
    }

    /// See [`KeyIndexTree::prune_from`].
    pub(crate) fn prune_from(
        &mut self,
        start: &[u8],
        budget: usize,
        compact_main: i64,
        removed: &mut impl Extend<(Revision, bool)>,
    ) -> Option<ResumeKey> {
        self.tree.prune_from(start, budget, compact_main, removed)
    }

    /// Takes the shared keys that pruning has moved to new entries, each with its lease ID. A lease keeps the old
    /// entry's memory alive until it gets the new key.
    pub(crate) fn take_moved_keys(&mut self) -> Vec<(i64, SharedKey)> {
        std::mem::take(&mut self.tree.moved_keys)
    }

    /// The writer's tree, for reads that include unpublished changes.
    pub(crate) fn tree(&self) -> &KeyIndexTree {
        &self.tree
    }
}

impl<V: Send + Sync + 'static> Drop for IndexWriter<V> {
    fn drop(&mut self) {
        // Readers may outlive the writer. Unpublished changes stay invisible.
        let tree = std::mem::take(&mut self.tree);
        let set = self.index.abandoned.set(tree);
        debug_assert!(set.is_ok(), "an index has one writer");
    }
}

impl<V: Send + Sync + 'static> KeyIndexReader for PinnedIndex<'_, V> {
    fn get(&self, key: &[u8], at_main: i64) -> Option<KeyVersionMetadata> {
        PinnedIndex::get(self, key, at_main)
    }

    fn range(
        &self,
        start: &[u8],
        end: RangeEnd<'_>,
        at_main: i64,
        visit: &mut dyn FnMut(&[u8], KeyVersionMetadata) -> ControlFlow<()>,
    ) -> Option<ResumeKey> {
        PinnedIndex::range(self, start, end, at_main, visit)
    }

    fn count(&self, start: &[u8], end: RangeEnd<'_>, at_main: i64) -> (u64, Option<ResumeKey>) {
        PinnedIndex::count(self, start, end, at_main)
    }

    fn newest_value_length(&self, key: &[u8]) -> usize {
        self.root().newest_value_length(key)
    }
}
