//! A root: one committed state of the file, readable from any thread.
//!
//! Clones are cheap and act as pins: while one exists, the pages of its state are not reused. A reader therefore keeps
//! its root while a read of one of its pages is in flight. Reads never block: they use the caller's cache, and return
//! `ReadFailure::Missing` for a page that is not in memory. The caller then reads it, passes it to `Root::insert` and
//! retries.

pub(super) mod prefetch;

use super::cache::PageCache;
use super::compression::Dictionaries;
use super::node::{LeafEntry, Node};
use super::page::{NodeRef, PageAddress, ReadFailure, TREE_COUNT, TreeId};
use super::page_bytes::VerifiedPageBytes;
use super::record::{RecordId, StoredKeyVersion, parse};
use super::resident::SharedResidentPages;
use crate::limits::pages::HEIGHT_MAX;
use bytes::Bytes;
use crossbeam_epoch::{self as epoch, Guard};
use prefetch::PrefetchedLeafHints;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// State machine fields that are committed atomically with the trees.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateMachineMetadata {
    /// The store revision.
    pub revision: i64,
    /// The compact revision: history below it may be compacted.
    pub compact_revision: i64,
    /// The raft index of the last applied entry.
    pub applied_index: u64,
    /// The raft term of the last applied entry.
    pub term: u64,
    /// The encoded raft conf state and membership, opaque to the store; up to `limits::pages::MEMBERSHIP_MAX_BYTES`.
    pub membership: Bytes,
}

/// The root and height of a tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TreeRef {
    /// `None` when the tree is empty.
    pub root: Option<NodeRef>,
    /// The number of levels: 0 if the tree is empty, 1 if the root is a leaf.
    pub height: u8,
}

pub(super) struct CommittedRootData {
    pub generation: u64,
    pub trees: [TreeRef; TREE_COUNT],
    pub fields: StateMachineMetadata,
    /// Bytes of the page file that this commit uses.
    pub bytes_in_use: u64,
    /// Set when a reader has held this commit for too long, just before the commit's pages are released for reuse.
    pub expired: AtomicBool,
    pub dictionaries: Dictionaries,
    /// The pages kept in memory, shared by all threads and all commits of the file.
    pub resident: Arc<SharedResidentPages>,
}

/// One committed state of the page file.
#[derive(Clone)]
pub struct Root {
    pub(super) inner: Arc<CommittedRootData>,
}

/// A value of a metadata tree (leases, users, ...). It keeps its pages alive.
#[derive(Clone)]
pub struct MetadataTreeValue {
    leaf: VerifiedPageBytes,
    index: usize,
    extent: Option<VerifiedPageBytes>,
}

impl std::ops::Deref for MetadataTreeValue {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        let entry = Node::new(self.leaf.bytes()).leaf_entry(self.index);
        match (&self.extent, entry.overflow) {
            (Some(extent), Some(overflow)) => extent.overflow(&overflow),
            _ => entry.head,
        }
    }
}

impl std::fmt::Debug for MetadataTreeValue {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "MetadataTreeValue({} bytes)", self.len())
    }
}

/// The result of a seek: a leaf, the first entry at or above the key, and where the next leaf starts.
pub(super) struct TreeSeekPosition {
    pub leaf: VerifiedPageBytes,
    pub address: PageAddress,
    pub index: usize,
    /// The next leaf's lower bound; `None` in the last leaf.
    pub upper: Option<Vec<u8>>,
}

impl Root {
    pub(super) fn new(
        generation: u64,
        trees: [TreeRef; TREE_COUNT],
        fields: StateMachineMetadata,
        bytes_in_use: u64,
        dictionaries: Dictionaries,
        resident: Arc<SharedResidentPages>,
    ) -> Root {
        let expired = AtomicBool::new(false);
        Root {
            inner: Arc::new(CommittedRootData {
                generation,
                trees,
                fields,
                bytes_in_use,
                expired,
                dictionaries,
                resident,
            }),
        }
    }

    /// An empty root without a file: the state of a new store.
    pub fn empty(fields: StateMachineMetadata) -> Root {
        let trees = [TreeRef::default(); TREE_COUNT];
        let resident = Arc::new(SharedResidentPages::new(0));
        Root::new(0, trees, fields, 0, Dictionaries::default(), resident)
    }

    /// The commit number, which increases with every checkpoint.
    pub fn generation(&self) -> u64 {
        self.inner.generation
    }

    /// Revision, applied index, membership and so on as of this commit.
    pub fn fields(&self) -> &StateMachineMetadata {
        &self.inner.fields
    }

    /// Bytes of the page file that were in use at this commit.
    pub fn bytes_in_use(&self) -> u64 {
        self.inner.bytes_in_use
    }

    /// The memory that this commit's compression dictionaries take.
    pub fn dictionary_bytes(&self) -> usize {
        self.inner.dictionaries.bytes()
    }

    /// Whether the resident set can grow to hold all of this commit.
    pub fn fits_in_memory(&self) -> bool {
        self.bytes_in_use() <= self.inner.resident.usage().capacity as u64
    }

    /// Verifies and caches the bytes of a page that a read reported as missing.
    pub fn insert(&self, cache: &mut PageCache, address: &PageAddress, bytes: &[u8]) -> Result<(), ReadFailure> {
        match VerifiedPageBytes::verified(address, bytes) {
            Ok(block) => {
                if cache.is_for_requests() {
                    self.inner.resident.offer(self.generation(), address, &block);
                }
                cache.insert_block(address, block);
                Ok(())
            }
            // Pages of an expired commit may have been overwritten, so report expiry rather than corruption.
            Err(_) if self.is_expired() => Err(self.expired()),
            Err(corrupt) => Err(corrupt.into()),
        }
    }

    /// Whether the store has released this state (`PageStore::expire`). Reads of uncached pages then fail.
    pub fn is_expired(&self) -> bool {
        self.inner.expired.load(Ordering::SeqCst)
    }

    pub(super) fn expired(&self) -> ReadFailure {
        ReadFailure::Expired {
            revision: self.inner.fields.revision,
        }
    }

    /// Reads the MVCC record with exactly this revision.
    pub fn record(&self, cache: &mut PageCache, id: RecordId) -> Result<Option<StoredKeyVersion>, ReadFailure> {
        match self.descend(cache, TreeId::Records, &id.encode(), |_, _| ())? {
            Some(leaf) => self.record_of_leaf(cache, &leaf, id),
            None => Ok(None),
        }
    }

    /// The first page that a read of this record would have to load; overflow pages count only `with_value`.
    pub fn missing_page(&self, cache: &mut PageCache, id: RecordId, with_value: bool) -> Option<PageAddress> {
        let key = id.encode();
        let found = self
            .descend(cache, TreeId::Records, &key, |_, _| ())
            .and_then(|leaf| match leaf {
                Some(leaf) if with_value => self.search(cache, &leaf, &key).map(drop),
                Some(leaf) => self.entry(cache, &leaf, &key).map(drop),
                None => Ok(()),
            });
        match found {
            Err(ReadFailure::Missing(address)) => Some(address),
            Ok(()) | Err(_) => None,
        }
    }

    /// Like [`Root::record`], but skips the descent if `leaves` has the record's leaf.
    pub fn record_in(
        &self,
        cache: &mut PageCache,
        leaves: &PrefetchedLeafHints,
        id: RecordId,
    ) -> Result<Option<StoredKeyVersion>, ReadFailure> {
        let Some((address, next_dictionary)) = leaves.of(id) else {
            return self.record(cache, id);
        };
        let record = self.record_of_leaf(cache, address, id);
        // The next record's dictionary reaches the CPU cache while the caller encodes this record.
        if let Some(dictionary) = next_dictionary {
            self.prefetch_dictionary(dictionary);
        }
        record
    }

    fn record_of_leaf(
        &self,
        cache: &mut PageCache,
        address: &PageAddress,
        id: RecordId,
    ) -> Result<Option<StoredKeyVersion>, ReadFailure> {
        let Some((leaf, index, extent)) = self.search(cache, address, &id.encode())? else {
            return Ok(None);
        };
        Ok(Some(StoredKeyVersion::new(
            (leaf, index),
            address,
            extent,
            &self.inner.dictionaries,
        )?))
    }

    /// The leaf of a record and its uncached neighbours that one read of `count` pages covers, in file order.
    /// Neighbours form fixed groups, so that random reads leave no small uncached gaps. Empty if the path to the leaf
    /// is not cached.
    pub fn leaves_around(&self, cache: &PageCache, id: RecordId, count: usize) -> Vec<PageAddress> {
        let guard = &epoch::pin();
        let Some((parent, index)) = self.parent_of(cache, &id.encode(), guard) else {
            return Vec::new();
        };
        let leaf = |index| parent.child(index).1.address(TreeId::Records as u8, 0);
        let can_read_along = |other: &usize| {
            let is_contiguous = leaf(*other).number as usize + index == leaf(index).number as usize + other;
            let is_loaded = self.is_loaded(cache, &leaf(*other));
            other / count == index / count && is_contiguous && !is_loaded
        };
        let first = (0..index).rev().take_while(can_read_along).last();
        let last = (index + 1..parent.count()).take_while(can_read_along).last();
        (first.unwrap_or(index)..=last.unwrap_or(index)).map(leaf).collect()
    }

    /// An estimate of the leaves from that of `first` to that of `last`, from the inner nodes above those two.
    pub fn leaves_between(&self, cache: &mut PageCache, first: RecordId, last: RecordId) -> Result<usize, ReadFailure> {
        let mut paths = [[(0, 0); HEIGHT_MAX as usize]; 2];
        for (path, id) in paths.iter_mut().zip([first, last]) {
            let mut steps = path.iter_mut();
            self.descend(cache, TreeId::Records, &id.encode(), |node, index| {
                if let Some(step) = steps.next() {
                    *step = (index, node.count());
                }
            })?;
        }
        // The nodes between the two paths are taken to be as full as the fuller of theirs.
        let mut distance = 0usize;
        for ((from, from_count), (to, to_count)) in paths[0].into_iter().zip(paths[1]) {
            let children = from_count.max(to_count).max(1);
            distance = distance
                .saturating_mul(children)
                .saturating_add(to)
                .saturating_sub(from);
        }
        Ok(distance.saturating_add(1))
    }

    /// The parent of the leaf for `key`, and the leaf's index in it.
    fn parent_of<'c>(&'c self, cache: &'c PageCache, key: &[u8], guard: &'c Guard) -> Option<(Node<'c>, usize)> {
        let start = self.inner.trees[TreeId::Records as usize];
        let mut child = start.root?;
        let mut found = None;
        for level in (1..start.height).rev() {
            let address = child.address(TreeId::Records as u8, level);
            let block = self.inner.resident.get(&address, guard);
            let node = Node::new(block.or_else(|| cache.peek(&address))?.bytes());
            let index = node.child_index(key);
            (child, found) = (node.child(index).1, Some((node, index)));
        }
        found
    }

    /// Reads the value of a key in a metadata tree (leases, users, ...).
    pub fn get(
        &self,
        cache: &mut PageCache,
        tree: TreeId,
        key: &[u8],
    ) -> Result<Option<MetadataTreeValue>, ReadFailure> {
        assert_ne!(tree, TreeId::Records, "records are read by `record`");
        let found = self.lookup(cache, tree, key)?;
        Ok(found.map(|(leaf, index, extent)| MetadataTreeValue { leaf, index, extent }))
    }

    #[allow(clippy::type_complexity)]
    fn lookup(
        &self,
        cache: &mut PageCache,
        tree: TreeId,
        key: &[u8],
    ) -> Result<Option<(VerifiedPageBytes, usize, Option<VerifiedPageBytes>)>, ReadFailure> {
        match self.descend(cache, tree, key, |_, _| ())? {
            Some(leaf) => self.search(cache, &leaf, key),
            None => Ok(None),
        }
    }

    /// Finds `key` in a leaf. Returns the leaf, the entry's index and its overflow pages.
    #[allow(clippy::type_complexity)]
    fn search(
        &self,
        cache: &mut PageCache,
        address: &PageAddress,
        key: &[u8],
    ) -> Result<Option<(VerifiedPageBytes, usize, Option<VerifiedPageBytes>)>, ReadFailure> {
        let Some((leaf, index)) = self.entry(cache, address, key)? else {
            return Ok(None);
        };
        let entry = Node::new(leaf.bytes()).leaf_entry(index);
        let extent = match self.overflow_address(cache, address, &entry) {
            None => None,
            Some(address) => Some(self.load(cache, &address)?),
        };
        Ok(Some((leaf, index, extent)))
    }

    /// The address from which to read an entry's overflow bytes. In a store that exceeds the memory, the extent's other
    /// values would be evicted unread, so a request reads only its own if the record has a checksum of those bytes.
    pub(super) fn overflow_address(
        &self,
        cache: &PageCache,
        leaf: &PageAddress,
        entry: &LeafEntry<'_>,
    ) -> Option<PageAddress> {
        let overflow = entry.overflow?;
        let extent = overflow.extent.address();
        let is_record = leaf.tree_and_level() == Some((TreeId::Records as u8, 0));
        if !is_record || !cache.is_for_requests() || self.fits_in_memory() {
            return Some(extent);
        }
        let plain = parse(entry).filter(|record| record.dictionary.is_none() && record.key_overflow == 0);
        let value = plain.and_then(|record| {
            (overflow.extent).value_address(overflow.offset, overflow.length, record.head.value_checksum?)
        });
        Some(value.filter(|_| !self.is_loaded(cache, &extent)).unwrap_or(extent))
    }

    /// The leaf at `address` and the index of `key` in it.
    pub(super) fn entry(
        &self,
        cache: &mut PageCache,
        address: &PageAddress,
        key: &[u8],
    ) -> Result<Option<(VerifiedPageBytes, usize)>, ReadFailure> {
        let guard = &epoch::pin();
        let leaf = self.get_page(cache, address, guard)?;
        Ok(Node::new(leaf.bytes()).position(key).map(|index| (leaf.clone(), index)))
    }

    /// Like `get_page`, but returns an owned reference.
    pub(super) fn load(&self, cache: &mut PageCache, address: &PageAddress) -> Result<VerifiedPageBytes, ReadFailure> {
        self.get_page(cache, address, &epoch::pin()).cloned()
    }

    /// Whether the page is in memory: among the pages shared by all threads, or in `cache`.
    pub(super) fn is_loaded(&self, cache: &PageCache, address: &PageAddress) -> bool {
        self.inner.resident.contains(address) || cache.contains(address)
    }

    /// The page from the resident pages shared by all threads, or else from the caller's cache.
    fn get_page<'c>(
        &'c self,
        cache: &'c mut PageCache,
        address: &PageAddress,
        guard: &'c Guard,
    ) -> Result<&'c VerifiedPageBytes, ReadFailure> {
        if let Some(block) = self.inner.resident.get(address, guard) {
            cache.count_resident_hit();
            return Ok(block);
        }
        match cache.get(address) {
            Some(block) => Ok(block),
            None if self.is_expired() => Err(self.expired()),
            None => Err(ReadFailure::Missing(*address)),
        }
    }

    /// The leaf where `key` is or would be; `None` in an empty tree.
    pub(super) fn seek(
        &self,
        cache: &mut PageCache,
        tree: TreeId,
        key: &[u8],
    ) -> Result<Option<TreeSeekPosition>, ReadFailure> {
        let mut upper = None;
        let leaf = self.descend(cache, tree, key, |node, index| {
            if index + 1 < node.count() {
                upper = Some(node.child(index + 1).0.to_vec());
            }
        })?;
        let Some(address) = leaf else { return Ok(None) };
        let leaf = self.load(cache, &address)?;
        Ok(Some(TreeSeekPosition {
            index: Node::new(leaf.bytes()).lower_bound(key),
            leaf,
            address,
            upper,
        }))
    }

    /// Returns the address of the leaf for `key`. Calls `taken` with each inner node and the index of the chosen child.
    pub(super) fn descend(
        &self,
        cache: &mut PageCache,
        tree: TreeId,
        key: &[u8],
        mut taken: impl FnMut(Node<'_>, usize),
    ) -> Result<Option<PageAddress>, ReadFailure> {
        let start = self.inner.trees[tree as usize];
        let Some(mut child) = start.root else {
            return Ok(None);
        };
        let guard = &epoch::pin();
        for level in (1..start.height).rev() {
            let node = Node::new(self.get_page(cache, &child.address(tree as u8, level), guard)?.bytes());
            let index = node.child_index(key);
            taken(node, index);
            child = node.child(index).1;
        }
        Ok(Some(child.address(tree as u8, 0)))
    }
}

impl std::fmt::Debug for Root {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            formatter,
            "Root(commit {}, revision {})",
            self.inner.generation, self.inner.fields.revision
        )
    }
}
