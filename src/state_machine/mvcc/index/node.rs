//! The nodes of the tree. Both kinds hold sorted keys; a leaf adds a live bit per key, an inner node children and their
//! counts of live keys.
//!
//! A node is immutable once published; the writer only modifies nodes that it created after the last publication.
//! Counts and live bits describe the root that the node belongs to. `changed` is the revision since which they hold, so
//! a read at that revision or later can use them instead of checking each key.
//!
//! **Pointer validity.** A `&IndexTreeNode` derives from a pinned root or from the writer's own root. Its entries and
//! children are retired only after that root is replaced, so they are valid as long as the reference. Every `unsafe`
//! below relies on this and on nothing else.
//!
//! A search compares data stored in the node itself: the common prefix of its keys and, for each key, a fragment of the
//! next eight bytes. A descent therefore stalls on memory, which is most of its cost, once per node instead of once per
//! comparison. Sibling keys, such as the pods of a ReplicaSet, have equal fragments and differ at the end. So each key
//! also has a tag, a one-byte hash of its last bytes, which usually picks the right one without dereferencing another.

use super::entry::Entry;
use std::cmp::Ordering;
use std::mem::offset_of;
use std::ops::Range;

/// Keys in a leaf: one for each bit of `LeafTreeNode::live`.
pub(super) const LEAF_KEYS: usize = 64;
/// Children of an inner node; chosen so that both kinds of node are of one size.
pub(super) const INNER_CHILDREN: usize = 26;
/// Bytes of the common prefix stored in the node. A longer prefix is compared against one of the keys.
const PREFIX_BYTES: usize = 56;
/// The number of eight-byte key fragments in a cache line.
const LINE: usize = 8;
/// A search only reads this many bytes at the start of a node. The `repr(C)` field order ensures this.
pub(super) const SEARCHED_BYTES: usize = 2 * size_of::<u64>() + offset_of!(LeafTreeNode, keys.entries);
const _: () = assert!(offset_of!(InnerTreeNode, separators.entries) <= offset_of!(LeafTreeNode, keys.entries));

/// A node, and the number of the write batch that created it.
#[derive(Clone)]
#[repr(C)]
pub(crate) struct IndexTreeNode {
    pub batch: u64,
    pub kind: NodeKind,
}

#[derive(Clone)]
#[repr(u8)]
pub(crate) enum NodeKind {
    Leaf(LeafTreeNode),
    Inner(InnerTreeNode),
}

#[derive(Clone)]
#[repr(C)]
pub(crate) struct LeafTreeNode {
    pub keys: NodeKeys<LEAF_KEYS>,
    /// Bit `i` is set if key `i` is live (not deleted) at revision `changed` and ever since.
    pub live: u64,
    /// Main revision of the newest creation or deletion of a key in this leaf.
    pub changed: i64,
}

#[derive(Clone)]
#[repr(C)]
pub(crate) struct InnerTreeNode {
    pub children: [*mut IndexTreeNode; INNER_CHILDREN],
    /// Separator `i` is above every key of child `i` and not above any key of child `i + 1`.
    pub separators: NodeKeys<{ INNER_CHILDREN - 1 }>,
    /// Live keys below each child.
    pub counts: [u64; INNER_CHILDREN],
    /// Main revision of the newest creation or deletion below each child.
    pub changed: [i64; INNER_CHILDREN],
}

/// Up to `N` sorted keys of a node.
#[derive(Clone)]
#[repr(C)]
pub(crate) struct NodeKeys<const N: usize> {
    length: u32,
    /// The length of the common prefix of all keys.
    prefix: u32,
    /// The first bytes of the keys' common prefix.
    prefix_bytes: [u8; PREFIX_BYTES],
    fragments: [u64; N],
    tags: [u8; N],
    entries: [Entry; N],
}

impl IndexTreeNode {
    pub(super) fn leaf(batch: u64, leaf: LeafTreeNode) -> *mut IndexTreeNode {
        Box::into_raw(Box::new(IndexTreeNode {
            batch,
            kind: NodeKind::Leaf(leaf),
        }))
    }

    pub(super) fn inner(batch: u64, inner: InnerTreeNode) -> *mut IndexTreeNode {
        Box::into_raw(Box::new(IndexTreeNode {
            batch,
            kind: NodeKind::Inner(inner),
        }))
    }

    /// Live keys below this node, for a read at [`IndexTreeNode::changed`] or later.
    pub(super) fn live(&self) -> u64 {
        match &self.kind {
            NodeKind::Leaf(leaf) => u64::from(leaf.live.count_ones()),
            NodeKind::Inner(inner) => inner.counts[..inner.len()].iter().sum(),
        }
    }

    /// Main revision of the newest creation or deletion of a key in this subtree; 0 when there is none.
    pub(super) fn changed(&self) -> i64 {
        match &self.kind {
            NodeKind::Leaf(leaf) => leaf.changed,
            NodeKind::Inner(inner) => inner.changed[..inner.len()].iter().copied().max().unwrap_or(0),
        }
    }

    /// Whether the node is underfull and should be merged with a sibling.
    pub(super) fn is_sparse(&self) -> bool {
        match &self.kind {
            NodeKind::Leaf(leaf) => leaf.keys.len() < LEAF_KEYS / 4,
            NodeKind::Inner(inner) => inner.len() < INNER_CHILDREN / 4,
        }
    }
}

impl LeafTreeNode {
    /// Builds a leaf from keys, each with a flag for whether it is live (not deleted).
    pub(super) fn of(marked_keys: &[(Entry, bool)], changed: i64) -> LeafTreeNode {
        let entries: Vec<Entry> = marked_keys.iter().map(|(entry, _)| *entry).collect();
        let live = marked_keys
            .iter()
            .enumerate()
            .map(|(at, (_, live))| u64::from(*live) << at);
        LeafTreeNode {
            keys: NodeKeys::of(&entries),
            live: live.sum(),
            changed,
        }
    }

    pub(super) fn marked_keys(&self) -> impl Iterator<Item = (Entry, bool)> {
        self.keys
            .entries()
            .iter()
            .enumerate()
            .map(|(at, entry)| (*entry, self.is_live(at)))
    }

    pub(super) fn is_live(&self, at: usize) -> bool {
        self.live >> at & 1 == 1
    }

    pub(super) fn set_live(&mut self, at: usize, live: bool) {
        self.live = self.live & !(1 << at) | u64::from(live) << at;
    }

    pub(super) fn insert(&mut self, at: usize, entry: Entry, live: bool) {
        self.keys.insert(at, entry);
        let low = self.live & below(at);
        self.live = low | u64::from(live) << at | (self.live & !below(at)) << 1;
    }

    pub(super) fn remove(&mut self, at: usize) -> Entry {
        let low = self.live & below(at);
        self.live = low | self.live >> 1 & !below(at);
        self.keys.remove(at)
    }

    /// Moves the keys from `at` on into a new leaf.
    pub(super) fn split_off(&mut self, at: usize) -> LeafTreeNode {
        let right = LeafTreeNode {
            keys: NodeKeys::of(&self.keys.entries()[at..]),
            live: if at < LEAF_KEYS { self.live >> at } else { 0 },
            changed: self.changed,
        };
        self.keys.truncate(at);
        self.live &= below(at);
        right
    }

    /// Live keys at positions `from..to`.
    pub(super) fn live_between(&self, from: usize, to: usize) -> u64 {
        u64::from((self.live & below(to) & !below(from)).count_ones())
    }

    /// Those of the `positions` whose keys may be live at a revision.
    pub(super) fn maybe_live(&self, positions: Range<usize>, at_main: i64) -> impl Iterator<Item = usize> + Clone {
        let live = if self.changed <= at_main { self.live } else { u64::MAX };
        let mut bits = live & below(positions.end) & !below(positions.start);
        std::iter::from_fn(move || {
            let at = bits.lowest_one()?;
            bits &= bits - 1;
            Some(at as usize)
        })
    }
}

/// A mask of the bits below `at`.
fn below(at: usize) -> u64 {
    if at < 64 { (1 << at) - 1 } else { u64::MAX }
}

impl InnerTreeNode {
    /// Builds an inner node from one or more `children`, with a separator key between every two.
    pub(super) fn of(children: &[*mut IndexTreeNode], separators: &[Entry]) -> InnerTreeNode {
        assert_eq!(
            children.len(),
            separators.len() + 1,
            "a separator between every two children"
        );
        let mut inner = InnerTreeNode {
            separators: NodeKeys::of(separators),
            children: [std::ptr::null_mut(); INNER_CHILDREN],
            counts: [0; INNER_CHILDREN],
            changed: [0; INNER_CHILDREN],
        };
        children
            .iter()
            .enumerate()
            .for_each(|(at, child)| inner.set_child(at, *child));
        inner
    }

    /// Number of children.
    pub(super) fn len(&self) -> usize {
        self.separators.len() + 1
    }

    /// The position of the child whose key range contains `key`.
    pub(super) fn child_for(&self, key: &[u8]) -> usize {
        match self.separators.search(key) {
            Ok(at) => at + 1,
            Err(at) => at,
        }
    }

    /// The last child that can hold a key below `end`.
    pub(super) fn child_before(&self, end: &[u8]) -> usize {
        match self.separators.search(end) {
            Ok(at) | Err(at) => at,
        }
    }

    pub(super) fn child(&self, at: usize) -> &IndexTreeNode {
        assert!(at < self.len(), "child {at} of {}", self.len());
        // SAFETY: children of a reachable node are valid (see the module documentation).
        unsafe { &*self.children[at] }
    }

    /// Sets a child and caches its live count and `changed` revision.
    pub(super) fn set_child(&mut self, at: usize, child: *mut IndexTreeNode) {
        self.children[at] = child;
        // SAFETY: the writer has just made or found the child in its own tree.
        let child = unsafe { &*child };
        self.counts[at] = child.live();
        self.changed[at] = child.changed();
    }

    /// Inserts `child` at position `at`, with `separator` between it and its left sibling.
    pub(super) fn insert(&mut self, at: usize, separator: Entry, child: *mut IndexTreeNode) {
        let length = self.len();
        self.separators.insert(at - 1, separator);
        self.children.copy_within(at..length, at + 1);
        self.counts.copy_within(at..length, at + 1);
        self.changed.copy_within(at..length, at + 1);
        self.set_child(at, child);
    }

    /// Removes child `at`, which must not be the first, and returns the separator to its left.
    pub(super) fn remove(&mut self, at: usize) -> Entry {
        let length = self.len();
        self.children.copy_within(at + 1..length, at);
        self.counts.copy_within(at + 1..length, at);
        self.changed.copy_within(at + 1..length, at);
        self.separators.remove(at - 1)
    }

    /// Moves the children from `at` on into a new node. Also returns the separator between the two nodes.
    pub(super) fn split_off(&mut self, at: usize) -> (Entry, InnerTreeNode) {
        let right = InnerTreeNode::of(&self.children[at..self.len()], &self.separators.entries()[at..]);
        let separator = self.separators.entries()[at - 1];
        self.separators.truncate(at - 1);
        (separator, right)
    }
}

impl<const N: usize> NodeKeys<N> {
    /// Builds the keys of a node from at most `N` sorted entries.
    pub(super) fn of(entries: &[Entry]) -> NodeKeys<N> {
        let mut keys = NodeKeys {
            length: entries.len() as u32,
            prefix: 0,
            prefix_bytes: [0; PREFIX_BYTES],
            fragments: [0; N],
            tags: [0; N],
            entries: [Entry::NONE; N],
        };
        keys.entries[..entries.len()].copy_from_slice(entries);
        keys.refresh();
        keys
    }

    pub(super) fn len(&self) -> usize {
        self.length as usize
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() == N
    }

    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries[..self.len()]
    }

    /// The key at a position.
    pub(super) fn key(&self, at: usize) -> &[u8] {
        // SAFETY: entries of a reachable node are valid (see the module documentation).
        unsafe { self.entries()[at].key() }
    }

    /// The position of `key`, or as `Err` its insertion point.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        match self.compare_prefix(key) {
            Ordering::Less => return Err(0),
            Ordering::Greater => return Err(self.len()),
            Ordering::Equal => {}
        }
        let prefix = self.prefix as usize;
        let equal = self.equal_fragments(key);
        let rest = &key[prefix..];
        if let Some(at) = self
            .tagged(equal.clone(), key)
            .filter(|at| &self.key(*at)[prefix..] == rest)
        {
            return Ok(at);
        }
        let low = equal.start;
        let run = &self.entries[equal];
        // SAFETY: entries of a reachable node are valid (see the module documentation).
        let found = run.binary_search_by(|entry| unsafe { entry.key() }[prefix..].cmp(rest));
        found.map(|at| low + at).map_err(|at| low + at)
    }

    /// The insertion point of `key` if the data in the node decides it, or else the entries that [`Self::search`] has
    /// to compare it with.
    pub(super) fn search_inline(&self, key: &[u8]) -> Result<usize, &[Entry]> {
        match self.compare_prefix(key) {
            Ordering::Less => Ok(0),
            Ordering::Greater => Ok(self.len()),
            Ordering::Equal => match self.equal_fragments(key) {
                equal if equal.is_empty() => Ok(equal.start),
                equal => Err(&self.entries[equal]),
            },
        }
    }

    /// The most likely entry for `key`, found from the eight bytes of each key that the node stores inline.
    pub(super) fn near(&self, key: &[u8]) -> Option<&Entry> {
        let equal = self.equal_fragments(key);
        let position = self.tagged(equal.clone(), key).unwrap_or(equal.start);
        self.entries().get(position).or(self.entries().last())
    }

    /// The positions of the keys whose eight bytes after the common prefix equal those of `key`.
    fn equal_fragments(&self, key: &[u8]) -> Range<usize> {
        let fragments = &self.fragments[..self.len()];
        let wanted = fragment(key, self.prefix as usize);
        let low = rank(fragments, wanted);
        let equal = fragments[low..].iter().take_while(|fragment| **fragment == wanted);
        low..low + equal.count()
    }

    /// The first of several positions whose key has the same one-byte hash (tag) as `key`.
    fn tagged(&self, mut positions: Range<usize>, key: &[u8]) -> Option<usize> {
        let wanted = (positions.len() > 1).then(|| tag(key))?;
        positions.find(|at| self.tags[*at] == wanted)
    }

    /// Compares `key` with the prefix that all keys of the node share. `Equal` if it starts with that prefix.
    fn compare_prefix(&self, key: &[u8]) -> Ordering {
        let prefix = self.prefix as usize;
        let kept = prefix.min(PREFIX_BYTES);
        let order = key[..key.len().min(kept)].cmp(&self.prefix_bytes[..kept]);
        if order.is_eq() && prefix > kept {
            return key[..key.len().min(prefix)].cmp(&self.key(0)[..prefix]);
        }
        order
    }

    fn insert(&mut self, at: usize, entry: Entry) {
        assert!(
            !self.is_full() && at <= self.len(),
            "cannot insert at position {at} among {} keys",
            self.len()
        );
        let length = self.len();
        // SAFETY: the writer has just made the entry.
        let key: &[u8] = unsafe { entry.key() };
        let prefix = self.prefix as usize;
        let fits = length > 0 && self.compare_prefix(key).is_eq();
        self.entries.copy_within(at..length, at + 1);
        self.fragments.copy_within(at..length, at + 1);
        self.tags.copy_within(at..length, at + 1);
        self.entries[at] = entry;
        self.fragments[at] = fragment(key, prefix);
        self.tags[at] = tag(key);
        self.length += 1;
        if !fits {
            self.refresh();
        }
    }

    pub(super) fn remove(&mut self, at: usize) -> Entry {
        let length = self.len();
        let entry = self.entries()[at];
        self.entries.copy_within(at + 1..length, at);
        self.fragments.copy_within(at + 1..length, at);
        self.tags.copy_within(at + 1..length, at);
        self.length -= 1;
        self.entries[length - 1] = Entry::NONE;
        if length == 1 {
            // The node has no key left to compare a long common prefix against, so recompute the prefix.
            self.refresh();
        }
        entry
    }

    /// Replaces an entry with another one for the same key.
    pub(super) fn replace(&mut self, at: usize, entry: Entry) -> Entry {
        assert!(at < self.len(), "key {at} of {}", self.len());
        std::mem::replace(&mut self.entries[at], entry)
    }

    fn truncate(&mut self, length: usize) {
        self.entries[length..].fill(Entry::NONE);
        self.length = length as u32;
        self.refresh();
    }

    /// Recomputes the common prefix of the node's keys, and each key's eight-byte fragment after that prefix.
    fn refresh(&mut self) {
        let Some(last) = self.len().checked_sub(1) else {
            self.prefix = 0;
            return;
        };
        let prefix = common_prefix(self.key(0), self.key(last));
        self.prefix = prefix as u32;
        let kept = prefix.min(PREFIX_BYTES);
        // SAFETY: entries of a reachable node are valid (see the module documentation).
        let first: &[u8] = unsafe { self.entries[0].key() };
        self.prefix_bytes[..kept].copy_from_slice(&first[..kept]);
        for at in 0..self.len() {
            self.fragments[at] = fragment(self.key(at), prefix);
            self.tags[at] = tag(self.key(at));
        }
    }
}

/// The key's eight bytes after `prefix`, padded with zeroes, as a big-endian integer that preserves key order.
fn fragment(key: &[u8], prefix: usize) -> u64 {
    let rest = key.get(prefix..).unwrap_or_default();
    match (rest.first_chunk(), key.last_chunk()) {
        (Some(bytes), _) => u64::from_be_bytes(*bytes),
        // Load the key's last eight bytes at once: copying fewer would call `memcpy`.
        (None, Some(last)) => u64::from_be_bytes(*last).unbounded_shl(8 * (8 - rest.len() as u32)),
        (None, None) => {
            let mut bytes = [0; 8];
            bytes[..rest.len()].copy_from_slice(rest);
            u64::from_be_bytes(bytes)
        }
    }
}

/// A one-byte hash of a key's last eight bytes.
fn tag(key: &[u8]) -> u8 {
    let last = fragment(key, key.len().saturating_sub(8));
    ((last ^ last >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8
}

/// The number of sorted eight-byte key fragments below `wanted`. Probes each cache line once, with independent loads
/// that can overlap, and then scans one line.
fn rank(fragments: &[u64], wanted: u64) -> usize {
    let lines = fragments.as_chunks::<LINE>().0.iter();
    let before = LINE * lines.filter(|line| line[LINE - 1] < wanted).count();
    before
        + fragments[before..]
            .iter()
            .take(LINE)
            .filter(|fragment| **fragment < wanted)
            .count()
}

/// The length of the common prefix of two keys.
pub(super) fn common_prefix(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}
