//! A tree node: one page of sorted entries.
//!
//! A node is checked as a whole when it is loaded (`Node::check`); after that its accessors rely on the structure.
//!
//! # Layout
//!
//! A leaf has level 0.
//!
//! ```text
//! offset size
//! 0      4     checksum of bytes 4..8192
//! 4      1     1: a node
//! 5      1     tree: 0 records, 1 leases, 2 users, 3 roles, 4 members, 5 alarms, 6 metadata, 7 dictionaries
//! 6      1     level
//! 7      1     0
//! 8      8     page number
//! 16     8     generation
//! 24     2     count of entries, at least 1
//! 26     2     end of the last entry
//! 28     4     0
//! 32     2 x count   offset of each entry
//! ...          entries, without gaps, keys strictly ascending; zeros to the end of the page
//! ```
//!
//! Leaf entry: `key length u16, head length u16 (bit 15: has an overflow part), key, head, [overflow]`. The overflow
//! part has 28 bytes: `extent page u32, extent pages u32, extent generation u64, extent checksum u32, offset u32,
//! length u32`. It locates the rest of the entry's value in an extent.
//!
//! Inner entry: `key length u16, key, child page u32, highest page u32, child generation u64, child checksum u32`. The
//! key is a lower bound of the child's keys, except in the first entry, where it is ignored. *Highest* is the highest
//! page number in the subtree, extents included.
//!
//! Keys have at most 1024 bytes.
//!
//! # Extents
//!
//! An extent is a run of pages that holds only values, padded with zeros. It has no header: its number, generation and
//! checksum (over all of its pages) are in the leaf. Stored values of up to 16 KiB share extents of up to 32 KiB. An
//! extent belongs to exactly one leaf. When a leaf is rewritten and less than half of a shared extent is live, the live
//! values are repacked. For an extent of one page, that happens only if the leaf loses a quarter of its bytes, so that
//! the values can join those of the next leaves.

use super::codec::{take_u16, take_u32, take_u64};
use super::page::{EXTENT_REF_BYTES, ExtentRef, NODE_REF_BYTES, NodeRef, PageAddress, StoredPageKind, checksum};
use crate::limits::pages::{HEIGHT_MAX, KEY_MAX_BYTES, PAGE_BYTES};
use std::cmp::Ordering;
use std::ops::Range;

/// Size of a node's header, which precedes its array of entry offsets (slots).
pub(super) const HEADER_BYTES: usize = 32;
/// Bytes of a node that are available for entries and their offsets (slots).
pub(super) const CAPACITY: usize = PAGE_BYTES - HEADER_BYTES;
/// Size of a slot, which holds the offset of one entry in its node.
pub(super) const SLOT_BYTES: usize = 2;
/// Size of a leaf entry's reference to its overflow bytes: their pages, offset and length.
pub(super) const OVERFLOW_REF_BYTES: usize = EXTENT_REF_BYTES + 8;
/// Flag in a leaf entry's inline length field: the entry has further bytes in overflow pages.
const OVERFLOW: u16 = 0x8000;

/// The location of the bytes of a leaf entry that are stored in overflow pages (an extent).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OverflowLocation {
    pub extent: ExtentRef,
    pub offset: u32,
    pub length: u32,
}

impl OverflowLocation {
    pub(super) fn encode(&self) -> [u8; OVERFLOW_REF_BYTES] {
        let mut out = [0; OVERFLOW_REF_BYTES];
        out[..EXTENT_REF_BYTES].copy_from_slice(&self.extent.encode());
        out[EXTENT_REF_BYTES..EXTENT_REF_BYTES + 4].copy_from_slice(&self.offset.to_le_bytes());
        out[EXTENT_REF_BYTES + 4..].copy_from_slice(&self.length.to_le_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Option<OverflowLocation> {
        let extent = ExtentRef::decode(bytes.get(..EXTENT_REF_BYTES)?)?;
        let mut rest = &bytes[EXTENT_REF_BYTES..];
        let offset = take_u32(&mut rest)?;
        let length = take_u32(&mut rest)?;
        let end = u64::from(offset) + u64::from(length);
        (end <= u64::from(extent.pages) * PAGE_BYTES as u64).then_some(OverflowLocation { extent, offset, length })
    }
}

/// An entry of a leaf.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeafEntry<'a> {
    pub key: &'a [u8],
    pub head: &'a [u8],
    pub overflow: Option<OverflowLocation>,
    /// The whole encoded entry.
    pub bytes: &'a [u8],
}

/// Appends a leaf entry. Its `OverflowLocation` reference, if any, is the last `OVERFLOW_REF_BYTES`.
pub(super) fn encode_leaf_entry(out: &mut Vec<u8>, key: &[u8], head: &[u8], overflow: Option<&OverflowLocation>) {
    assert!(key.len() <= KEY_MAX_BYTES && head.len() < usize::from(OVERFLOW));
    let mark = if overflow.is_some() { OVERFLOW } else { 0 };
    out.extend_from_slice(&(key.len() as u16).to_le_bytes());
    out.extend_from_slice(&(head.len() as u16 | mark).to_le_bytes());
    out.extend_from_slice(key);
    out.extend_from_slice(head);
    if let Some(overflow) = overflow {
        out.extend_from_slice(&overflow.encode());
    }
}

/// Reads the leaf entry at the front of `bytes`; `None` when it does not fit.
pub(super) fn decode_leaf_entry(bytes: &[u8]) -> Option<LeafEntry<'_>> {
    let mut lengths = bytes;
    let key_length = usize::from(take_u16(&mut lengths)?);
    let head_field = take_u16(&mut lengths)?;
    let key_end = 4 + key_length;
    let head_end = key_end + usize::from(head_field & !OVERFLOW);
    let (overflow, end) = if head_field & OVERFLOW == 0 {
        (None, head_end)
    } else {
        let end = head_end + OVERFLOW_REF_BYTES;
        (Some(OverflowLocation::decode(bytes.get(head_end..end)?)?), end)
    };
    Some(LeafEntry {
        key: bytes.get(4..key_end)?,
        head: bytes.get(key_end..head_end)?,
        overflow,
        bytes: bytes.get(..end)?,
    })
}

/// Appends an entry of an inner node.
pub(super) fn encode_inner_entry(out: &mut Vec<u8>, key: &[u8], child: &NodeRef) {
    out.extend_from_slice(&(key.len() as u16).to_le_bytes());
    out.extend_from_slice(key);
    out.extend_from_slice(&child.encode());
}

fn decode_inner_entry(bytes: &[u8]) -> Option<(&[u8], NodeRef, usize)> {
    let key_length = usize::from(take_u16(&mut &bytes[..])?);
    let key_end = 2 + key_length;
    let end = key_end + NODE_REF_BYTES;
    let child = NodeRef::decode(bytes.get(key_end..end)?)?;
    Some((bytes.get(2..key_end)?, child, end))
}

/// Why a page is not the node that its reference describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeDefect {
    #[error("the reference is not to a tree node")]
    NotANode,
    #[error("short read: got {0} of {PAGE_BYTES} bytes")]
    ShortRead(usize),
    #[error("checksum mismatch: computed {computed:#010x}, stored {stored:#010x}, parent expects {expected:#010x}")]
    Checksum { computed: u32, stored: u32, expected: u32 },
    #[error("not a node of tree {tree}, level {level}")]
    WrongPlace { tree: u8, level: u8 },
    #[error("its header has the wrong page number {0}")]
    PageNumber(u64),
    #[error("its header has the wrong commit number {0}")]
    Generation(u64),
    #[error("its entries are malformed or out of order")]
    Entries,
}

/// A B+tree node, borrowed from the bytes of its page.
#[derive(Clone, Copy)]
pub(super) struct Node<'a> {
    bytes: &'a [u8],
}

impl<'a> Node<'a> {
    /// Wraps bytes that `check` accepted.
    pub(super) fn new(bytes: &'a [u8]) -> Node<'a> {
        debug_assert!(bytes.len() <= PAGE_BYTES);
        Node { bytes }
    }

    /// The number of entries in the node; at least one.
    pub(super) fn count(&self) -> usize {
        usize::from(self.u16_at(24))
    }

    /// The end of the last entry.
    pub(super) fn used(&self) -> usize {
        usize::from(self.u16_at(26))
    }

    fn u16_at(&self, at: usize) -> u16 {
        u16::from_le_bytes([self.bytes[at], self.bytes[at + 1]])
    }

    fn entry_bytes(&self, index: usize) -> &'a [u8] {
        let start = usize::from(self.u16_at(HEADER_BYTES + SLOT_BYTES * index));
        let end = if index + 1 == self.count() {
            self.used()
        } else {
            usize::from(self.u16_at(HEADER_BYTES + SLOT_BYTES * (index + 1)))
        };
        &self.bytes[start..end]
    }

    /// The leaf's entry at `index`.
    pub(super) fn leaf_entry(&self, index: usize) -> LeafEntry<'a> {
        decode_leaf_entry(self.entry_bytes(index)).expect("a checked leaf")
    }

    /// The separator key and page reference of a child. The first child's separator is not a lower bound.
    pub(super) fn child(&self, index: usize) -> (&'a [u8], NodeRef) {
        let (key, child, _) = decode_inner_entry(self.entry_bytes(index)).expect("a checked inner node");
        (key, child)
    }

    fn leaf_key(&self, index: usize) -> &'a [u8] {
        let bytes = self.entry_bytes(index);
        &bytes[4..4 + usize::from(u16::from_le_bytes([bytes[0], bytes[1]]))]
    }

    fn inner_key(&self, index: usize) -> &'a [u8] {
        let bytes = self.entry_bytes(index);
        &bytes[2..2 + usize::from(u16::from_le_bytes([bytes[0], bytes[1]]))]
    }

    /// Index of the first entry of a leaf at or above `key`; `count` if there is none.
    pub(super) fn lower_bound(&self, key: &[u8]) -> usize {
        match narrow(0..self.count(), key, |index| self.leaf_key(index)) {
            Ok(index) => index,
            Err(indices) => partition(indices, |index| self.leaf_key(index) < key),
        }
    }

    /// Index of the entry of a leaf that has this key.
    pub(super) fn position(&self, key: &[u8]) -> Option<usize> {
        Some(self.lower_bound(key)).filter(|index| *index < self.count() && self.leaf_key(*index) == key)
    }

    /// Index of the child whose range holds `key`.
    pub(super) fn child_index(&self, key: &[u8]) -> usize {
        match narrow(1..self.count(), key, |index| self.inner_key(index)) {
            Ok(index) => index,
            Err(indices) => partition(indices, |index| self.inner_key(index) <= key) - 1,
        }
    }

    /// The node's last entry. A search reads it and the first entry before any other.
    pub(super) fn last(&self) -> &'a [u8] {
        self.entry_bytes(self.count() - 1)
    }

    /// The entry where a search for `key` will probably end. `level` is this node's level.
    pub(super) fn probable(&self, key: &[u8], level: u8) -> Option<&'a [u8]> {
        let index = match level {
            0 => guess(0..self.count(), leading_number(key)?, &|index| self.leaf_key(index))?,
            _ => guess(1..self.count(), leading_number(key)?, &|index| self.inner_key(index))?,
        };
        Some(self.entry_bytes(index))
    }

    /// Verifies that the untrusted `bytes` are the node that `address` references.
    pub(super) fn check(address: &PageAddress, bytes: &[u8]) -> Result<(), NodeDefect> {
        let StoredPageKind::Node { tree, level } = address.kind else {
            return Err(NodeDefect::NotANode);
        };
        if bytes.len() != PAGE_BYTES {
            return Err(NodeDefect::ShortRead(bytes.len()));
        }
        let stored = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
        let computed = checksum(address.kind, bytes);
        if (stored != computed || stored != address.checksum) && !cfg!(fuzzing) {
            return Err(NodeDefect::Checksum {
                computed,
                stored,
                expected: address.checksum,
            });
        }
        let mut header = &bytes[4..HEADER_BYTES];
        let kind = (take_u16(&mut header), take_u16(&mut header));
        if kind
            != (
                Some(u16::from_le_bytes([1, tree])),
                Some(u16::from_le_bytes([level, 0])),
            )
        {
            return Err(NodeDefect::WrongPlace { tree, level });
        }
        let number = take_u64(&mut header);
        let generation = take_u64(&mut header);
        if number != Some(u64::from(address.number)) {
            return Err(NodeDefect::PageNumber(number.unwrap_or(0)));
        }
        if generation != Some(address.generation) {
            return Err(NodeDefect::Generation(generation.unwrap_or(0)));
        }
        Node { bytes }
            .check_entries(level, address.generation)
            .ok_or(NodeDefect::Entries)
    }

    fn check_entries(&self, level: u8, generation: u64) -> Option<()> {
        let count = self.count();
        let used = self.used();
        let mut at = HEADER_BYTES + SLOT_BYTES * count;
        if count == 0 || used > PAGE_BYTES || at > used || level >= HEIGHT_MAX {
            return None;
        }
        let mut last: Option<&[u8]> = None;
        for index in 0..count {
            if usize::from(self.u16_at(HEADER_BYTES + SLOT_BYTES * index)) != at {
                return None;
            }
            let rest = self.bytes.get(at..used)?;
            let (key, length) = if level == 0 {
                let entry = decode_leaf_entry(rest)?;
                if entry
                    .overflow
                    .is_some_and(|overflow| overflow.extent.generation > generation)
                {
                    return None;
                }
                (entry.key, entry.bytes.len())
            } else {
                let (key, child, length) = decode_inner_entry(rest)?;
                if child.generation > generation {
                    return None;
                }
                (key, length)
            };
            if key.len() > KEY_MAX_BYTES || last.is_some_and(|last| last >= key) {
                return None;
            }
            last = Some(key);
            at += length;
        }
        (at == used).then_some(())
    }
}

/// Interpolation steps before falling back to binary search.
const GUESSES: usize = 2;

/// The first eight bytes of a key as a number, which preserves key order.
fn leading_number(key: &[u8]) -> Option<u64> {
    key.first_chunk().map(|bytes| u64::from_be_bytes(*bytes))
}

/// Interpolation search among sorted keys. Returns the index of `key` if found, otherwise the range left to search.
///
/// Record keys are revisions and thus nearly uniform, so a guess is close. That matters because each probe is a CPU
/// cache miss.
fn narrow<'k>(indices: Range<usize>, key: &[u8], key_at: impl Fn(usize) -> &'k [u8]) -> Result<usize, Range<usize>> {
    let Range {
        start: mut low,
        end: mut high,
    } = indices;
    let Some(wanted) = leading_number(key) else {
        return Err(low..high);
    };
    for _ in 0..GUESSES {
        let Some(guess) = guess(low..high, wanted, &key_at) else {
            break;
        };
        // In an inner node, a key rarely equals a separator; it usually falls between the guess and its neighbour.
        let mut at = guess;
        for _ in 0..2 {
            let probed = key_at(at);
            let by_number = leading_number(probed).map_or(Ordering::Equal, |number| number.cmp(&wanted));
            match by_number.then_with(|| probed.cmp(key)) {
                Ordering::Equal => return Ok(at),
                Ordering::Less => low = at + 1,
                Ordering::Greater => high = at,
            }
            if low == high {
                return Err(low..high);
            }
            at = at.clamp(low, high - 1);
        }
    }
    Err(low..high)
}

/// Estimates by interpolation the index of a key whose first eight bytes are `wanted`. `None` if it is out of range, or
/// the keys are too far apart to be revisions.
fn guess<'k>(indices: Range<usize>, wanted: u64, key_at: &impl Fn(usize) -> &'k [u8]) -> Option<usize> {
    let last_index = indices.end.checked_sub(1).filter(|last| *last > indices.start)?;
    let first = leading_number(key_at(indices.start))?;
    let last = leading_number(key_at(last_index))?;
    let span = last.checked_sub(first).filter(|span| *span > 0)?;
    let into = wanted.checked_sub(first).filter(|into| *into <= span)?;
    let steps = (last_index - indices.start) as u64;
    Some(indices.start + (into.checked_mul(steps)? / span) as usize)
}

/// Binary search: the first of `indices` for which `before` is false.
fn partition(indices: Range<usize>, before: impl Fn(usize) -> bool) -> usize {
    let mut low = indices.start;
    let mut high = indices.end;
    while low < high {
        let middle = low + (high - low) / 2;
        if before(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

/// Writes a node into a zeroed page and returns its checksum.
pub(super) fn build<'a>(
    page: &mut [u8],
    (tree, level): (u8, u8),
    (number, generation): (u32, u64),
    entries: impl ExactSizeIterator<Item = &'a [u8]>,
) -> u32 {
    assert_eq!(page.len(), PAGE_BYTES);
    page[4..8].copy_from_slice(&[1, tree, level, 0]);
    page[8..16].copy_from_slice(&u64::from(number).to_le_bytes());
    page[16..24].copy_from_slice(&generation.to_le_bytes());
    put_entries(page, entries);
    let checksum = checksum(StoredPageKind::Node { tree, level }, page);
    page[..4].copy_from_slice(&checksum.to_le_bytes());
    checksum
}

fn put_entries<'a>(page: &mut [u8], entries: impl ExactSizeIterator<Item = &'a [u8]>) {
    let count = entries.len();
    assert!(count > 0, "a node has an entry");
    page[24..26].copy_from_slice(&(count as u16).to_le_bytes());
    let mut at = HEADER_BYTES + SLOT_BYTES * count;
    for (index, entry) in entries.enumerate() {
        let slot = HEADER_BYTES + SLOT_BYTES * index;
        page[slot..slot + SLOT_BYTES].copy_from_slice(&(at as u16).to_le_bytes());
        page[at..at + entry.len()].copy_from_slice(entry);
        at += entry.len();
    }
    page[26..28].copy_from_slice(&(at as u16).to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use std::collections::BTreeSet;

    fn leaf(keys: &[&[u8]]) -> (Vec<u8>, PageAddress) {
        let entries: Vec<Vec<u8>> = keys
            .iter()
            .map(|key| {
                let mut out = Vec::new();
                encode_leaf_entry(&mut out, key, b"head", None);
                out
            })
            .collect();
        let mut page = vec![0; PAGE_BYTES];
        let checksum = build(&mut page, (2, 0), (9, 5), entries.iter().map(Vec::as_slice));
        let node = NodeRef {
            page: 9,
            highest: 9,
            generation: 5,
            checksum,
        };
        (page, node.address(2, 0))
    }

    fn inner(keys: &[Vec<u8>]) -> Vec<u8> {
        let child = NodeRef {
            page: 9,
            highest: 9,
            generation: 5,
            checksum: 0,
        };
        let entries = keys.iter().map(|key| {
            let mut out = Vec::new();
            encode_inner_entry(&mut out, key, &child);
            out
        });
        let entries: Vec<Vec<u8>> = entries.collect();
        let mut page = vec![0; PAGE_BYTES];
        build(&mut page, (2, 1), (9, 5), entries.iter().map(Vec::as_slice));
        page
    }

    #[test]
    fn interpolation_search_matches_binary_search() {
        let mut rng = StdRng::seed_from_u64(11);
        for round in 0..300 {
            let mut keys = BTreeSet::new();
            for _ in 0..rng.random_range(1..60) {
                let main: u64 = match round % 4 {
                    0 => rng.random_range(0..20),
                    1 => rng.random_range(1 << 40..(1 << 40) + 100),
                    2 => rng.random(),
                    _ => 1 << rng.random_range(0..64),
                };
                let mut key = main.to_be_bytes().to_vec();
                key.extend([0, 0, 0, rng.random_range(0..3)]);
                key.truncate(if rng.random_bool(0.1) {
                    rng.random_range(0..9)
                } else {
                    12
                });
                keys.insert(key);
            }
            let keys: Vec<Vec<u8>> = keys.into_iter().collect();
            let (page, _) = leaf(&keys.iter().map(Vec::as_slice).collect::<Vec<_>>());
            let parent = inner(&keys);
            for key in &keys {
                for last in [0, 1, 255] {
                    let wanted = [&key[..], &[last]].concat();
                    for wanted in [&key[..], &key[..key.len().saturating_sub(1)], &wanted] {
                        let expected = keys.partition_point(|key| &key[..] < wanted);
                        assert_eq!(Node::new(&page).lower_bound(wanted), expected, "{wanted:?} in {keys:?}");
                        let expected = keys.partition_point(|key| &key[..] <= wanted).saturating_sub(1);
                        assert_eq!(
                            Node::new(&parent).child_index(wanted),
                            expected,
                            "{wanted:?} in {keys:?}"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn unsorted_entries_and_bit_flips_are_rejected() {
        let (page, address) = leaf(&[b"c", b"a"]);
        assert_eq!(
            Node::check(&address, &page).map_err(|defect| defect.to_string()),
            Err("its entries are malformed or out of order".into())
        );
        let (mut page, address) = leaf(&[b"a", b"c"]);
        for byte in 0..PAGE_BYTES {
            page[byte] ^= 1 << (byte % 8);
            assert!(Node::check(&address, &page).is_err(), "byte {byte}");
            page[byte] ^= 1 << (byte % 8);
        }
        assert_eq!(Node::check(&address, &page), Ok(()));
    }
}
