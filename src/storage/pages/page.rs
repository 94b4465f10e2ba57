//! Page references (number, generation, checksum) and the errors of reading a page.
//!
//! A page is 8192 bytes. A tree node takes one page, an extent a run of pages. Every reference holds the target's
//! number, generation (the commit that wrote it) and checksum, so that a stale, torn or misplaced page is detected.

use super::codec::{take_u32, take_u64};
use crate::limits::pages::{EXTENT_PACK_BYTES, PAGE_BYTES, READ_BLOCK_BYTES};
use ringd_disk::crc::crc32c;
use std::fmt;
use std::ops::Range;

/// Pages 0 and 1 are the meta pages.
pub(super) const FIRST_DATA_PAGE: u32 = 2;
/// Bytes of an encoded `NodeRef`.
pub(super) const NODE_REF_BYTES: usize = 20;
/// Bytes of an encoded `ExtentRef`.
pub(super) const EXTENT_REF_BYTES: usize = 20;

/// One of the trees of the file.
///
/// New metadata is simplest as keys of [`TreeId::Meta`]. An older release ignores unknown keys there, unless
/// `format_of_keys` in `store::checkpoint` makes the key raise the file's format.
///
/// A new tree needs a new format, because a meta page stores `TREE_COUNT` roots without a count, and the membership
/// follows the roots. `next_tree` in `store::checkpoint` expects each tree's number to be its position in
/// [`TreeId::ALL`] followed by `Dictionaries`, and stored numbers cannot change. Outside the store, `state::changes`
/// stores and restores each tree, `state::backend` converts it to and from bbolt, and `ringctl` salvages it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum TreeId {
    /// Records by revision; read through `Root::record` and `Root::scan`.
    Records = 0,
    /// Leases by id.
    Leases = 1,
    /// Users by name.
    Users = 2,
    /// Roles by name.
    Roles = 3,
    /// Members, and ids of removed ones.
    Members = 4,
    /// Raised alarms.
    Alarms = 5,
    /// Miscellaneous metadata that has no tree of its own.
    Meta = 6,
    /// The store's own compression dictionaries.
    Dictionaries = 7,
}

/// The number of tree roots in a meta page; part of the format.
pub(super) const TREE_COUNT: usize = 8;

impl TreeId {
    /// Whether values of this tree share extents of overflow pages. That is safe only if no entry with an extent is
    /// ever inserted between two others: the entries of an extent must stay consecutive.
    pub(super) fn shares_extents(self) -> bool {
        matches!(self, TreeId::Records | TreeId::Dictionaries)
    }

    /// The trees that hold the state machine's data, in the order in which a checkpoint writes them.
    pub const ALL: [TreeId; 7] = [
        TreeId::Records,
        TreeId::Leases,
        TreeId::Users,
        TreeId::Roles,
        TreeId::Members,
        TreeId::Alarms,
        TreeId::Meta,
    ];
}

/// A reference to a tree node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeRef {
    pub page: u32,
    /// The highest page number in the subtree, including overflow pages. Shrinking the file uses it to find the pages
    /// at the file's end.
    pub highest: u32,
    pub generation: u64,
    pub checksum: u32,
}

impl NodeRef {
    pub(super) fn encode(&self) -> [u8; NODE_REF_BYTES] {
        let mut out = [0; NODE_REF_BYTES];
        out[..4].copy_from_slice(&self.page.to_le_bytes());
        out[4..8].copy_from_slice(&self.highest.to_le_bytes());
        out[8..16].copy_from_slice(&self.generation.to_le_bytes());
        out[16..].copy_from_slice(&self.checksum.to_le_bytes());
        out
    }

    /// `None` if the encoding is truncated or its page numbers are invalid.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<NodeRef> {
        let node = NodeRef {
            page: take_u32(&mut bytes)?,
            highest: take_u32(&mut bytes)?,
            generation: take_u64(&mut bytes)?,
            checksum: take_u32(&mut bytes)?,
        };
        (node.page >= FIRST_DATA_PAGE && node.highest >= node.page).then_some(node)
    }

    pub(super) fn address(&self, tree: u8, level: u8) -> PageAddress {
        PageAddress {
            number: self.page,
            pages: 1,
            generation: self.generation,
            checksum: self.checksum,
            kind: StoredPageKind::Node { tree, level },
        }
    }
}

/// A reference to an extent: contiguous overflow pages that hold values too large for a leaf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ExtentRef {
    pub page: u32,
    pub pages: u32,
    pub generation: u64,
    pub checksum: u32,
}

impl ExtentRef {
    /// Whether this extent of `tree` may have been written with several values.
    pub(super) fn may_be_shared(&self, tree: TreeId) -> bool {
        tree.shares_extents() && self.pages as usize * PAGE_BYTES <= EXTENT_PACK_BYTES
    }

    pub(super) fn encode(&self) -> [u8; EXTENT_REF_BYTES] {
        let mut out = [0; EXTENT_REF_BYTES];
        out[..4].copy_from_slice(&self.page.to_le_bytes());
        out[4..8].copy_from_slice(&self.pages.to_le_bytes());
        out[8..16].copy_from_slice(&self.generation.to_le_bytes());
        out[16..].copy_from_slice(&self.checksum.to_le_bytes());
        out
    }

    /// `None` if the encoding is truncated or its page range is invalid.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<ExtentRef> {
        let extent = ExtentRef {
            page: take_u32(&mut bytes)?,
            pages: take_u32(&mut bytes)?,
            generation: take_u64(&mut bytes)?,
            checksum: take_u32(&mut bytes)?,
        };
        let ends = extent.page.checked_add(extent.pages).is_some();
        let bounded = extent.pages as usize <= crate::limits::pages::VALUE_MAX_BYTES / PAGE_BYTES + 1;
        (extent.page >= FIRST_DATA_PAGE && extent.pages > 0 && ends && bounded).then_some(extent)
    }

    pub(super) fn last(&self) -> u32 {
        self.page + self.pages - 1
    }

    pub(super) fn address(&self) -> PageAddress {
        PageAddress {
            number: self.page,
            pages: self.pages,
            generation: self.generation,
            checksum: self.checksum,
            kind: StoredPageKind::Extent,
        }
    }

    /// The address of the value at `offset`, if reading it alone saves a third of the extent.
    pub(super) fn value_address(&self, offset: u32, length: u32, checksum: u32) -> Option<PageAddress> {
        let skipped = offset / PAGE_BYTES as u32;
        let offset = offset as usize % PAGE_BYTES;
        let value = PageAddress {
            number: self.page + skipped,
            pages: pages_for(offset + length as usize),
            generation: self.generation,
            checksum,
            kind: StoredPageKind::Value {
                offset: offset as u16,
                length: length.try_into().ok()?,
            },
        };
        (length as usize >= READ_BLOCK_BYTES && 3 * value.length() <= 2 * self.address().length()).then_some(value)
    }
}

/// The kind of page at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum StoredPageKind {
    Node {
        tree: u8,
        level: u8,
    },
    Extent,
    /// One value of a shared extent, `offset` bytes into its first page. It has the value's checksum.
    Value {
        offset: u16,
        length: u16,
    },
}

/// Identifies a tree node or an extent of overflow pages, so that a reader can load and verify it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PageAddress {
    pub(super) number: u32,
    pub(super) pages: u32,
    pub(super) generation: u64,
    pub(super) checksum: u32,
    pub(super) kind: StoredPageKind,
}

impl PageAddress {
    /// The byte offset in the file; a multiple of 4096.
    pub fn offset(&self) -> u64 {
        u64::from(self.number) * PAGE_BYTES as u64 + self.blocks().start as u64
    }

    /// The length in bytes of the addressed page or pages; a multiple of 4096.
    pub fn length(&self) -> usize {
        self.blocks().len()
    }

    /// The bytes to read, from the start of the first page.
    fn blocks(&self) -> Range<usize> {
        let StoredPageKind::Value { offset, length } = self.kind else {
            return 0..self.pages as usize * PAGE_BYTES;
        };
        let start = usize::from(offset);
        let end = usize::from(offset) + usize::from(length);
        start - start % READ_BLOCK_BYTES..end.next_multiple_of(READ_BLOCK_BYTES)
    }

    /// The numbers of the addressed pages.
    pub fn page_numbers(&self) -> Range<u32> {
        self.number..self.number.saturating_add(self.pages)
    }

    /// The checksum of an extent, or of a node without its first four bytes.
    pub fn expected_checksum(&self) -> u32 {
        self.checksum
    }

    /// The commit that wrote the page.
    pub fn written_by(&self) -> u64 {
        self.generation
    }

    /// The tree and the level of a node; `None` for an extent.
    pub fn tree_and_level(&self) -> Option<(u8, u8)> {
        match self.kind {
            StoredPageKind::Node { tree, level } => Some((tree, level)),
            StoredPageKind::Extent | StoredPageKind::Value { .. } => None,
        }
    }

    /// Builds the error for a page that is unreadable or fails verification.
    pub fn corrupt(&self, reason: impl Into<String>) -> Corrupt {
        Corrupt {
            page: self.number,
            offset: self.offset(),
            generation: self.generation,
            reason: reason.into(),
        }
    }
}

/// A corrupt page: its content does not match its parent's reference to it, or is malformed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corrupt {
    /// The page's number.
    pub page: u32,
    /// The byte offset in the file.
    pub offset: u64,
    /// The generation of the commit that wrote the page.
    pub generation: u64,
    /// A description of the problem.
    pub reason: String,
}

impl fmt::Display for Corrupt {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "page {} at byte offset {} (written by commit {}) is corrupt: {}",
            self.page, self.offset, self.generation, self.reason
        )
    }
}

impl std::error::Error for Corrupt {}

/// Why a read did not finish.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadFailure {
    /// The page is not cached: read it, pass the bytes to `Root::insert`, and retry.
    #[error("page {} of the page file is not in the cache", .0.number)]
    Missing(PageAddress),
    /// The page on disk is corrupt.
    #[error(transparent)]
    Corrupt(#[from] Corrupt),
    /// The reader held its commit for too long, so that commit's pages may be reused (`PageStore::expire`).
    #[error("the read took too long: the pages of revision {revision} were released for reuse")]
    Expired {
        /// The store revision of the expired commit.
        revision: i64,
    },
}

/// The checksum of a whole page or extent. A node's own checksum field, its first four bytes, is left out.
pub(super) fn checksum(kind: StoredPageKind, bytes: &[u8]) -> u32 {
    match kind {
        StoredPageKind::Node { .. } => crc32c(&bytes[4..]),
        StoredPageKind::Extent | StoredPageKind::Value { .. } => crc32c(bytes),
    }
}

/// Pages needed for `bytes` bytes.
pub(super) fn pages_for(bytes: usize) -> u32 {
    bytes.div_ceil(PAGE_BYTES) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_round_trip_and_reject_invalid_pages() {
        let node = NodeRef {
            page: 7,
            highest: 9,
            generation: 3,
            checksum: 11,
        };
        assert_eq!(NodeRef::decode(&node.encode()), Some(node));
        assert_eq!(NodeRef::decode(&NodeRef { page: 1, ..node }.encode()), None);
        assert_eq!(NodeRef::decode(&NodeRef { highest: 6, ..node }.encode()), None);
        let extent = ExtentRef {
            page: 7,
            pages: 9,
            generation: 3,
            checksum: 11,
        };
        assert_eq!(ExtentRef::decode(&extent.encode()), Some(extent));
        assert_eq!(ExtentRef::decode(&ExtentRef { pages: 0, ..extent }.encode()), None);
        assert_eq!(
            ExtentRef::decode(
                &ExtentRef {
                    pages: u32::MAX,
                    ..extent
                }
                .encode()
            ),
            None
        );
    }
}
