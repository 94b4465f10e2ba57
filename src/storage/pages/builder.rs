//! Builds a tree from left to right: it takes entries and whole subtrees in key order, and writes full nodes.
//!
//! Each level buffers up to two nodes' worth of entries, so that the last two nodes can be balanced. All entries that
//! share an extent stay in one leaf: an extent has exactly one owner, and is freed with it.

use super::free::FileSizeLimitReached;
use super::node::{self, CAPACITY, OVERFLOW_REF_BYTES, OverflowLocation, SLOT_BYTES, decode_leaf_entry};
use super::output::CheckpointPageWriter;
use super::page::{EXTENT_REF_BYTES, ExtentRef, NODE_REF_BYTES, NodeRef, StoredPageKind, TreeId, pages_for};
use super::root::TreeRef;
use crate::limits::pages::{EXTENT_PACK_BYTES, EXTENT_TARGET_BYTES, PAGE_BYTES};

/// Metadata of a tree entry that is buffered until its node is written.
#[derive(Clone, Copy)]
struct BufferedTreeEntry {
    length: usize,
    extent: Option<ExtentRef>,
    /// The highest page number reachable from this entry.
    highest: u32,
}

impl BufferedTreeEntry {
    fn size(&self) -> usize {
        self.length + SLOT_BYTES
    }
}

/// Buffered B+tree entries that are not yet written to a node.
#[derive(Default)]
struct TreeEntryBuffer {
    items: Vec<BufferedTreeEntry>,
    /// The encoded entries, concatenated as in a page.
    bytes: Vec<u8>,
}

impl TreeEntryBuffer {
    /// The bytes that the buffered entries need in nodes, including their slots.
    fn size(&self) -> usize {
        self.bytes.len() + self.items.len() * SLOT_BYTES
    }

    /// Buffers a B+tree entry, whose encoding `write` appends.
    fn push(&mut self, extent: Option<ExtentRef>, highest: u32, write: impl FnOnce(&mut Vec<u8>)) {
        let before = self.bytes.len();
        write(&mut self.bytes);
        let length = self.bytes.len() - before;
        self.items.push(BufferedTreeEntry {
            length,
            extent,
            highest,
        });
    }

    fn iter(&self) -> impl ExactSizeIterator<Item = (&BufferedTreeEntry, &[u8])> {
        let mut at = 0;
        self.items.iter().map(move |item| {
            at += item.length;
            (item, &self.bytes[at - item.length..at])
        })
    }

    fn remove_first(&mut self, count: usize) {
        let length: usize = self.items.drain(..count).map(|item| item.length).sum();
        self.bytes.drain(..length);
    }

    /// How many entries go into the next node: as many as fit in `limit` bytes without separating entries whose values
    /// share an extent of overflow pages.
    fn cut(&self, limit: usize) -> usize {
        let mut following = vec![None; self.items.len() + 1];
        for (index, item) in self.items.iter().enumerate().rev() {
            following[index] = item.extent.map(|extent| extent.page).or(following[index + 1]);
        }
        let mut bytes = 0;
        let mut best = 0;
        let mut last = None;
        for (index, item) in self.items.iter().enumerate() {
            bytes += item.size();
            last = item.extent.map(|extent| extent.page).or(last);
            if bytes > limit && best > 0 {
                break;
            }
            if last.is_none() || following[index + 1] != last {
                best = index + 1;
            }
        }
        assert!(best > 0, "an extent's values fit into a leaf");
        best
    }
}

/// Builds a B+tree from left to right, from entries and unchanged subtrees in key order.
pub(super) struct BTreeBuilder {
    tree: TreeId,
    levels: Vec<TreeEntryBuffer>,
    /// Leaf entries held back until the overflow pages that their values share (`packed`) are written, and the entries
    /// between them.
    group: TreeEntryBuffer,
    packed: Vec<u8>,
}

impl BTreeBuilder {
    pub(super) fn new(tree: TreeId) -> BTreeBuilder {
        BTreeBuilder {
            tree,
            levels: Vec::new(),
            group: TreeEntryBuffer::default(),
            packed: Vec::new(),
        }
    }

    /// Adds an entry of an old leaf. `overflow` is the current location of its overflow bytes, which may have moved.
    pub(super) fn push_kept(
        &mut self,
        bytes: &[u8],
        overflow: Option<OverflowLocation>,
        out: &mut CheckpointPageWriter,
    ) -> Result<(), FileSizeLimitReached> {
        if overflow.is_some() {
            self.close_group(out)?;
        }
        self.push_leaf_entry(overflow.map(|overflow| overflow.extent), out, |entries| {
            let start = entries.len();
            entries.extend_from_slice(bytes);
            if let Some(overflow) = overflow {
                patch(&mut entries[start..], &overflow);
            }
        })
    }

    /// Adds a new leaf entry; `payload` goes into an extent of overflow pages.
    pub(super) fn push_new(
        &mut self,
        key: &[u8],
        head: &[u8],
        payload: Option<&[u8]>,
        out: &mut CheckpointPageWriter,
    ) -> Result<(), FileSizeLimitReached> {
        let Some(payload) = payload else {
            return self.push_leaf_entry(None, out, |entries| node::encode_leaf_entry(entries, key, head, None));
        };
        let length = payload.len() as u32;
        if !self.tree.shares_extents() || payload.len() > EXTENT_PACK_BYTES / 2 {
            self.close_group(out)?;
            let overflow = OverflowLocation {
                extent: out.extent(payload)?,
                offset: 0,
                length,
            };
            return self.push_leaf_entry(Some(overflow.extent), out, |entries| {
                node::encode_leaf_entry(entries, key, head, Some(&overflow));
            });
        }
        let packed = self.packed.len();
        let together = self.packed.len() + payload.len();
        let filled = packed * 8 >= pages_for(packed) as usize * PAGE_BYTES * 7;
        let full = together > EXTENT_PACK_BYTES || (together > EXTENT_TARGET_BYTES && filled);
        if full || self.group.size() > CAPACITY / 2 {
            self.close_group(out)?;
        }
        // A placeholder: `close_group` patches in the real reference once the overflow pages are written.
        let extent = ExtentRef {
            page: u32::MAX,
            pages: 1,
            generation: 0,
            checksum: 0,
        };
        let overflow = OverflowLocation {
            extent,
            offset: self.packed.len() as u32,
            length,
        };
        self.packed.extend_from_slice(payload);
        self.group.push(Some(extent), 0, |entries| {
            node::encode_leaf_entry(entries, key, head, Some(&overflow));
        });
        Ok(())
    }

    /// Adds the leaf entry that `write` appends, after any entries whose overflow pages are not written yet.
    fn push_leaf_entry(
        &mut self,
        extent: Option<ExtentRef>,
        out: &mut CheckpointPageWriter,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), FileSizeLimitReached> {
        let highest = extent.map_or(0, |extent| extent.last());
        if self.packed.is_empty() {
            self.level(0).push(extent, highest, write);
            return self.emit_full(0, out);
        }
        self.group.push(extent, highest, write);
        if self.group.size() > CAPACITY / 2 {
            self.close_group(out)
        } else {
            Ok(())
        }
    }

    /// Writes the buffered values as one extent of overflow pages and moves their entries to the leaf level.
    fn close_group(&mut self, out: &mut CheckpointPageWriter) -> Result<(), FileSizeLimitReached> {
        if self.packed.is_empty() {
            return Ok(());
        }
        let written = out.extent(&self.packed)?;
        self.packed.clear();
        let mut group = std::mem::take(&mut self.group);
        for (item, bytes) in group.iter() {
            let extent = item.extent.and(Some(written));
            self.push_leaf_entry(extent, out, |entries| {
                entries.extend_from_slice(bytes);
                if extent.is_some() {
                    let at = entries.len() - OVERFLOW_REF_BYTES;
                    entries[at..at + EXTENT_REF_BYTES].copy_from_slice(&written.encode());
                }
            })?;
        }
        // Empty the group of buffered entries in place, to reuse its allocation.
        group.remove_first(group.items.len());
        self.group = group;
        Ok(())
    }

    /// Adds an unchanged subtree whose root is at `level`, after writing out the buffered entries that precede it.
    pub(super) fn push_subtree(
        &mut self,
        level: u8,
        key: &[u8],
        node: &NodeRef,
        out: &mut CheckpointPageWriter,
    ) -> Result<(), FileSizeLimitReached> {
        self.close_group(out)?;
        for below in 0..=usize::from(level) {
            self.close(below, true, out)?;
        }
        self.push_child(usize::from(level) + 1, key, node, out)
    }

    /// Whether writing out the buffered entries of the levels up to `level` now would leave a node less than half full.
    pub(super) fn underfull(&self, level: u8) -> bool {
        let levels = self.levels.iter().take(usize::from(level) + 1).enumerate();
        levels.into_iter().any(|(level, pending)| {
            let bytes = pending.size() + if level == 0 { self.group.size() } else { 0 };
            bytes > 0 && bytes < CAPACITY / 2
        })
    }

    /// The buffered entries of a tree level. Ensures that the level above exists too.
    fn level(&mut self, level: usize) -> &mut TreeEntryBuffer {
        while self.levels.len() <= level + 1 {
            self.levels.push(TreeEntryBuffer::default());
        }
        &mut self.levels[level]
    }

    fn push_child(
        &mut self,
        level: usize,
        key: &[u8],
        child: &NodeRef,
        out: &mut CheckpointPageWriter,
    ) -> Result<(), FileSizeLimitReached> {
        let write = |entries: &mut Vec<u8>| node::encode_inner_entry(entries, key, child);
        self.level(level).push(None, child.highest, write);
        self.emit_full(level, out)
    }

    fn emit_full(&mut self, level: usize, out: &mut CheckpointPageWriter) -> Result<(), FileSizeLimitReached> {
        while self.levels[level].size() > 2 * CAPACITY {
            self.emit(level, CAPACITY, out)?;
        }
        Ok(())
    }

    /// Writes all buffered entries of a level: in balanced nodes if `even`, otherwise filling the first ones.
    fn close(&mut self, level: usize, even: bool, out: &mut CheckpointPageWriter) -> Result<(), FileSizeLimitReached> {
        while self.levels.get(level).is_some_and(|pending| pending.size() > 0) {
            let bytes = self.levels[level].size();
            let limit = if even && bytes > CAPACITY {
                (bytes / 2 + CAPACITY / 16).min(CAPACITY)
            } else {
                CAPACITY
            };
            self.emit(level, limit, out)?;
        }
        Ok(())
    }

    /// Writes one node of a level and adds its reference to the level above.
    fn emit(&mut self, level: usize, limit: usize, out: &mut CheckpointPageWriter) -> Result<(), FileSizeLimitReached> {
        let pending = &mut self.levels[level];
        let count = pending.cut(limit);
        let items = &pending.items[..count];
        let bytes: usize = items.iter().map(BufferedTreeEntry::size).sum();
        assert!(bytes <= CAPACITY, "a node of {bytes} bytes");
        let tree = self.tree as u8;
        let generation = out.generation;
        let entries = pending.iter().take(count).map(|(_, bytes)| bytes);
        let (page, checksum) = out.node(
            StoredPageKind::Node {
                tree,
                level: level as u8,
            },
            |page, bytes| node::build(bytes, (tree, level as u8), (page, generation), entries),
        )?;
        let node = NodeRef {
            page,
            highest: items.iter().map(|item| item.highest).fold(page, u32::max),
            generation,
            checksum,
        };
        let first = &pending.bytes;
        let at = if level == 0 { 4 } else { 2 };
        let key = first[at..at + usize::from(u16::from_le_bytes([first[0], first[1]]))].to_vec();
        pending.remove_first(count);
        self.push_child(level + 1, &key, &node, out)
    }

    /// Writes the remaining nodes of all levels and returns the tree's root.
    pub(super) fn finish(&mut self, out: &mut CheckpointPageWriter) -> Result<TreeRef, FileSizeLimitReached> {
        self.close_group(out)?;
        // The MVCC tree only grows at its end, so its nodes are best left full; other trees grow in the middle.
        let even = self.tree != TreeId::Records;
        let mut level = 0;
        while level < self.levels.len() {
            if self.levels[level + 1..].iter().all(|above| above.size() == 0) {
                if self.levels[level].size() == 0 {
                    break;
                }
                let TreeEntryBuffer { items, bytes } = &self.levels[level];
                if level > 0 && items.len() == 1 {
                    let at = bytes.len() - NODE_REF_BYTES;
                    let root = Some(NodeRef::decode(&bytes[at..]).expect("encoded by this builder"));
                    return Ok(TreeRef {
                        root,
                        height: level as u8,
                    });
                }
            }
            self.close(level, even, out)?;
            level += 1;
        }
        Ok(TreeRef::default())
    }
}

/// Replaces an encoded leaf entry's reference to its overflow pages.
fn patch(bytes: &mut [u8], overflow: &OverflowLocation) {
    debug_assert!(decode_leaf_entry(bytes).is_some_and(|entry| entry.overflow.is_some()));
    let at = bytes.len() - OVERFLOW_REF_BYTES;
    bytes[at..].copy_from_slice(&overflow.encode());
}
