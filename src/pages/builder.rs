//! Builds a tree from the left to the right: entries and whole subtrees come in key order, full nodes go out.
//!
//! Each level holds up to two nodes' worth of entries, so that the last two can be of even size. Values that lie in a
//! shared extent stay in one leaf with it: an extent has exactly one owner, and is freed with it.

use super::free::LimitReached;
use super::node::{self, CAPACITY, OUTSIDE_BYTES, Outside, SLOT_BYTES, decode_leaf_entry};
use super::output::Output;
use super::page::{EXTENT_REF_BYTES, ExtentRef, Kind, NODE_REF_BYTES, NodeRef, TreeId, pages_for};
use super::root::TreeRef;
use crate::limits::pages::{EXTENT_PACK_BYTES, EXTENT_TARGET_BYTES, PAGE_BYTES};

/// What is known of an entry that waits for its node.
#[derive(Clone, Copy)]
struct Item {
    length: usize,
    extent: Option<ExtentRef>,
    /// The highest page it leads to.
    highest: u32,
}

impl Item {
    fn size(&self) -> usize {
        self.length + SLOT_BYTES
    }
}

/// Entries that wait for their node.
#[derive(Default)]
struct Entries {
    items: Vec<Item>,
    /// One after the other, as they will lie in the page.
    bytes: Vec<u8>,
}

impl Entries {
    /// What they take in nodes.
    fn size(&self) -> usize {
        self.bytes.len() + self.items.len() * SLOT_BYTES
    }

    /// Adds the entry that `write` appends.
    fn push(&mut self, extent: Option<ExtentRef>, highest: u32, write: impl FnOnce(&mut Vec<u8>)) {
        let before = self.bytes.len();
        write(&mut self.bytes);
        let length = self.bytes.len() - before;
        self.items.push(Item {
            length,
            extent,
            highest,
        });
    }

    fn iter(&self) -> impl ExactSizeIterator<Item = (&Item, &[u8])> {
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

    /// How many items go into the next node: as many as fit into `limit` bytes, but no cut within a shared extent.
    fn cut(&self, limit: usize) -> usize {
        let mut following = vec![None; self.items.len() + 1];
        for (index, item) in self.items.iter().enumerate().rev() {
            following[index] = item.extent.map(|extent| extent.page).or(following[index + 1]);
        }
        let (mut bytes, mut best, mut last) = (0, 0, None);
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

/// A tree being built.
pub(super) struct Builder {
    tree: TreeId,
    levels: Vec<Entries>,
    /// Entries whose values wait in `packed`, and entries between them.
    group: Entries,
    packed: Vec<u8>,
}

impl Builder {
    pub fn new(tree: TreeId) -> Builder {
        Builder {
            tree,
            levels: Vec::new(),
            group: Entries::default(),
            packed: Vec::new(),
        }
    }

    /// Adds an entry of an old leaf, with its extent where it is or was moved to.
    pub fn push_kept(&mut self, bytes: &[u8], outside: Option<Outside>, out: &mut Output) -> Result<(), LimitReached> {
        if outside.is_some() {
            self.close_group(out)?;
        }
        self.push_leaf_entry(outside.map(|outside| outside.extent), out, |entries| {
            let start = entries.len();
            entries.extend_from_slice(bytes);
            if let Some(outside) = outside {
                patch(&mut entries[start..], &outside);
            }
        })
    }

    /// Adds a new entry; `payload` goes into an extent.
    pub fn push_new(
        &mut self,
        key: &[u8],
        head: &[u8],
        payload: Option<&[u8]>,
        out: &mut Output,
    ) -> Result<(), LimitReached> {
        let Some(payload) = payload else {
            return self.push_leaf_entry(None, out, |entries| node::encode_leaf_entry(entries, key, head, None));
        };
        let length = payload.len() as u32;
        if !self.tree.shares_extents() || payload.len() > EXTENT_PACK_BYTES / 2 {
            self.close_group(out)?;
            let outside = Outside {
                extent: out.extent(payload)?,
                offset: 0,
                length,
            };
            return self.push_leaf_entry(Some(outside.extent), out, |entries| {
                node::encode_leaf_entry(entries, key, head, Some(&outside));
            });
        }
        let (packed, together) = (self.packed.len(), self.packed.len() + payload.len());
        let filled = packed * 8 >= pages_for(packed) as usize * PAGE_BYTES * 7;
        let full = together > EXTENT_PACK_BYTES || (together > EXTENT_TARGET_BYTES && filled);
        if full || self.group.size() > CAPACITY / 2 {
            self.close_group(out)?;
        }
        // The extent is not there yet: any reference serves until `close_group` puts the right one in its place.
        let extent = ExtentRef {
            page: u32::MAX,
            pages: 1,
            generation: 0,
            checksum: 0,
        };
        let outside = Outside {
            extent,
            offset: self.packed.len() as u32,
            length,
        };
        self.packed.extend_from_slice(payload);
        self.group.push(Some(extent), 0, |entries| {
            node::encode_leaf_entry(entries, key, head, Some(&outside));
        });
        Ok(())
    }

    /// Adds the entry that `write` appends, behind those that wait for their extent.
    fn push_leaf_entry(
        &mut self,
        extent: Option<ExtentRef>,
        out: &mut Output,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), LimitReached> {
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

    /// Writes the values that wait and lets their entries go on.
    fn close_group(&mut self, out: &mut Output) -> Result<(), LimitReached> {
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
                    let at = entries.len() - OUTSIDE_BYTES;
                    entries[at..at + EXTENT_REF_BYTES].copy_from_slice(&written.encode());
                }
            })?;
        }
        // Kept for its room.
        group.remove_first(group.items.len());
        self.group = group;
        Ok(())
    }

    /// Adds a node of `level` and all below it as it is. Everything before it is closed first.
    pub fn push_subtree(
        &mut self,
        level: u8,
        key: &[u8],
        node: &NodeRef,
        out: &mut Output,
    ) -> Result<(), LimitReached> {
        self.close_group(out)?;
        for below in 0..=usize::from(level) {
            self.close(below, true, out)?;
        }
        self.push_child(usize::from(level) + 1, key, node, out)
    }

    /// Whether closing the levels up to `level` now would leave a node less than half full.
    pub fn underfull(&self, level: u8) -> bool {
        let levels = self.levels.iter().take(usize::from(level) + 1).enumerate();
        levels.into_iter().any(|(level, pending)| {
            let bytes = pending.size() + if level == 0 { self.group.size() } else { 0 };
            bytes > 0 && bytes < CAPACITY / 2
        })
    }

    /// What waits on a level. There is always one above it.
    fn level(&mut self, level: usize) -> &mut Entries {
        while self.levels.len() <= level + 1 {
            self.levels.push(Entries::default());
        }
        &mut self.levels[level]
    }

    fn push_child(&mut self, level: usize, key: &[u8], child: &NodeRef, out: &mut Output) -> Result<(), LimitReached> {
        let write = |entries: &mut Vec<u8>| node::encode_inner_entry(entries, key, child);
        self.level(level).push(None, child.highest, write);
        self.emit_full(level, out)
    }

    fn emit_full(&mut self, level: usize, out: &mut Output) -> Result<(), LimitReached> {
        while self.levels[level].size() > 2 * CAPACITY {
            self.emit(level, CAPACITY, out)?;
        }
        Ok(())
    }

    /// Writes out what waits on a level, in nodes of even size or the first ones full.
    fn close(&mut self, level: usize, even: bool, out: &mut Output) -> Result<(), LimitReached> {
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

    /// Writes one node of a level and hands its reference to the level above.
    fn emit(&mut self, level: usize, limit: usize, out: &mut Output) -> Result<(), LimitReached> {
        let pending = &mut self.levels[level];
        let count = pending.cut(limit);
        let items = &pending.items[..count];
        let bytes: usize = items.iter().map(Item::size).sum();
        assert!(bytes <= CAPACITY, "a node of {bytes} bytes");
        let (tree, generation) = (self.tree as u8, out.generation);
        let entries = pending.iter().take(count).map(|(_, bytes)| bytes);
        let (page, checksum) = out.node(
            Kind::Node {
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

    /// Closes everything; the tree's root.
    pub fn finish(&mut self, out: &mut Output) -> Result<TreeRef, LimitReached> {
        self.close_group(out)?;
        // Records are only ever appended, so their nodes are best filled; other trees grow in the middle.
        let even = self.tree != TreeId::Records;
        let mut level = 0;
        while level < self.levels.len() {
            if self.levels[level + 1..].iter().all(|above| above.size() == 0) {
                if self.levels[level].size() == 0 {
                    break;
                }
                let Entries { items, bytes } = &self.levels[level];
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

/// Puts another extent into a leaf entry that has one.
fn patch(bytes: &mut [u8], outside: &Outside) {
    debug_assert!(decode_leaf_entry(bytes).is_some_and(|entry| entry.outside.is_some()));
    let at = bytes.len() - OUTSIDE_BYTES;
    bytes[at..].copy_from_slice(&outside.encode());
}
