//! The bytes of a bbolt file's pages: headers, elements, meta pages. All integers are little endian.
//!
//! A file is a sequence of equal-sized pages; the meta pages give the size. ringd writes 4096-byte pages, and reads
//! page sizes from 1024 to 65 536 bytes. A page whose contents do not fit is followed by *overflow* pages.
//!
//! ```text
//! offset size   page header
//! 0      8      page number
//! 8      2      type: 1 branch, 2 leaf, 4 meta, 16 free list
//! 10     2      number of elements
//! 12     4      number of overflow pages
//! ```
//!
//! * **Meta** (pages 0 and 1). The header is followed by `magic u32 (0xed0cdaed)`, `version u32 (2)`, `page size u32`,
//!   `flags u32 (0)`, `root u64`, `sequence u64`, `free list u64`, `pages u64`, `transaction u64` and `checksum u64`.
//!   *Root* is the root page of the root bucket, *pages* is the first unused page number, and *free list* is the free
//!   list's page or 2^64-1. The checksum is the FNV-1a of the preceding 56 bytes. The valid meta page with the higher
//!   transaction ID is current.
//! * **Leaf**: 16-byte elements, `flags u32 (1: a bucket), position u32, key length u32, value length u32`, followed by
//!   the keys and values. A position is relative to its element, and the value follows the key.
//! * **Branch**: 16-byte elements, `position u32, key length u32, page u64`. The key is the child's first key.
//! * **Free list**: 8-byte page numbers in ascending order.
//!
//! Keys are 1 to 32 768 bytes long and sorted bytewise. A bucket's value is `root u64, sequence u64`. Root 0 means an
//! inline bucket: a small leaf, including its header, follows in the value itself.

pub(super) use crate::limits::bbolt::{LEAF_BYTES, PAGE_BYTES};

/// The page sizes of the platforms on which bbolt runs.
pub(super) const PAGE_BYTES_RANGE: std::ops::RangeInclusive<usize> = 1024..=65_536;
/// Length of a page's header.
pub(super) const PAGE_HEADER: usize = 16;
/// Length of a leaf or branch element header, without its key and value.
pub(super) const ELEMENT: usize = 16;
/// Length of a bucket's value, without an inline page.
pub(super) const BUCKET_HEADER: usize = 16;
/// Length of a meta page's fields, which follow its page header.
pub(super) const META: usize = 64;
/// A leaf element with this flag is a bucket.
pub(super) const BUCKET_FLAG: u32 = 0x01;
/// The fixed pages at the start of a file: the two meta pages, then the free list.
pub(super) const META_PAGES: u64 = 2;
pub(super) const FREE_LIST_PAGE: u64 = 2;
pub(super) const FIRST_DATA_PAGE: u64 = 3;

/// The error text for a meta page without bbolt's magic number.
pub(super) const NOT_A_META: &str = "not a bbolt meta page";

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageKind {
    Branch,
    Leaf,
    Meta,
    FreeList,
}

impl PageKind {
    fn flags(self) -> u16 {
        match self {
            PageKind::Branch => 0x01,
            PageKind::Leaf => 0x02,
            PageKind::Meta => 0x04,
            PageKind::FreeList => 0x10,
        }
    }

    fn of(flags: u16) -> Option<PageKind> {
        let kinds = [PageKind::Branch, PageKind::Leaf, PageKind::Meta, PageKind::FreeList];
        kinds.into_iter().find(|kind| kind.flags() == flags)
    }
}

/// The header of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PageHeader {
    pub id: u64,
    pub kind: PageKind,
    /// The number of elements in the page.
    pub count: u16,
    /// The number of overflow pages that follow.
    pub overflow: u32,
}

impl PageHeader {
    pub(super) fn encode(&self) -> [u8; PAGE_HEADER] {
        let mut out = [0; PAGE_HEADER];
        out[..8].copy_from_slice(&self.id.to_le_bytes());
        out[8..10].copy_from_slice(&self.kind.flags().to_le_bytes());
        out[10..12].copy_from_slice(&self.count.to_le_bytes());
        out[12..].copy_from_slice(&self.overflow.to_le_bytes());
        out
    }

    /// `None` if the flags are not a known page type.
    pub(super) fn decode(bytes: &[u8; PAGE_HEADER]) -> Option<PageHeader> {
        Some(PageHeader {
            id: u64_at(bytes, 0),
            kind: PageKind::of(u16::from_le_bytes([bytes[8], bytes[9]]))?,
            count: u16::from_le_bytes([bytes[10], bytes[11]]),
            overflow: u32_at(bytes, 12),
        })
    }
}

/// An element of a leaf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeafElement {
    pub flags: u32,
    /// The offset of the key, relative to this element. The value follows the key.
    pub position: u32,
    pub key_length: u32,
    pub value_length: u32,
}

impl LeafElement {
    pub(super) fn encode(&self) -> [u8; ELEMENT] {
        let mut out = [0; ELEMENT];
        for (at, field) in [self.flags, self.position, self.key_length, self.value_length]
            .into_iter()
            .enumerate()
        {
            out[at * 4..at * 4 + 4].copy_from_slice(&field.to_le_bytes());
        }
        out
    }

    pub(super) fn decode(bytes: &[u8; ELEMENT]) -> LeafElement {
        LeafElement {
            flags: u32_at(bytes, 0),
            position: u32_at(bytes, 4),
            key_length: u32_at(bytes, 8),
            value_length: u32_at(bytes, 12),
        }
    }
}

/// An element of a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BranchElement {
    /// The offset of the key, relative to this element.
    pub position: u32,
    pub key_length: u32,
    /// The child's page.
    pub page: u64,
}

impl BranchElement {
    pub(super) fn encode(&self) -> [u8; ELEMENT] {
        let mut out = [0; ELEMENT];
        out[..4].copy_from_slice(&self.position.to_le_bytes());
        out[4..8].copy_from_slice(&self.key_length.to_le_bytes());
        out[8..].copy_from_slice(&self.page.to_le_bytes());
        out
    }

    pub(super) fn decode(bytes: &[u8; ELEMENT]) -> BranchElement {
        BranchElement {
            position: u32_at(bytes, 0),
            key_length: u32_at(bytes, 4),
            page: u64_at(bytes, 8),
        }
    }
}

/// The contents of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    pub page_bytes: u32,
    /// The root page of the root bucket, which holds all top-level buckets, and that bucket's sequence number.
    pub root: u64,
    pub sequence: u64,
    /// The free list's page; `u64::MAX` if it was not written.
    pub free_list: u64,
    /// The high-water mark: all pages in use have lower IDs.
    pub pages: u64,
    /// The ID of the transaction that wrote this meta page.
    pub transaction: u64,
}

impl Meta {
    pub(super) fn encode(&self) -> [u8; META] {
        let mut out = [0; META];
        out[..4].copy_from_slice(&MAGIC.to_le_bytes());
        out[4..8].copy_from_slice(&VERSION.to_le_bytes());
        out[8..12].copy_from_slice(&self.page_bytes.to_le_bytes());
        let fields = [self.root, self.sequence, self.free_list, self.pages, self.transaction];
        for (at, field) in fields.into_iter().enumerate() {
            out[16 + at * 8..24 + at * 8].copy_from_slice(&field.to_le_bytes());
        }
        Meta::seal(&mut out);
        out
    }

    /// Sets the checksum of an encoded meta page.
    pub(super) fn seal(bytes: &mut [u8; META]) {
        let sum = checksum(&bytes[..56]);
        bytes[56..].copy_from_slice(&sum.to_le_bytes());
    }

    /// Validates the magic number, version and checksum.
    pub(super) fn decode(bytes: &[u8; META]) -> Result<Meta, &'static str> {
        if u32_at(bytes, 0) != MAGIC {
            return Err(NOT_A_META);
        }
        if u32_at(bytes, 4) != VERSION {
            return Err("unsupported format version, expected 2");
        }
        if u64_at(bytes, 56) != checksum(&bytes[..56]) {
            return Err("checksum mismatch");
        }
        Ok(Meta {
            page_bytes: u32_at(bytes, 8),
            root: u64_at(bytes, 16),
            sequence: u64_at(bytes, 24),
            free_list: u64_at(bytes, 32),
            pages: u64_at(bytes, 40),
            transaction: u64_at(bytes, 48),
        })
    }
}

/// The 64-bit FNV-1a hash, which bbolt uses as the checksum of a meta page.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// Whether a file that begins with `start` is a bbolt database. One of its two meta pages may be corrupt.
pub fn is_database(start: &[u8]) -> bool {
    let has_magic =
        |page: usize| start.get(page + PAGE_HEADER..page + PAGE_HEADER + 4) == Some(&MAGIC.to_le_bytes()[..]);
    has_magic(0) || has_magic(PAGE_BYTES)
}

/// The least length of a database that begins with `start`, if its first meta page is valid.
pub fn announced_length(start: &[u8]) -> Option<u64> {
    let meta = Meta::decode(start.get(PAGE_HEADER..)?.first_chunk()?).ok()?;
    Some(meta.pages.saturating_mul(meta.page_bytes.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_are_fnv_1a() {
        // Test vectors of draft-eastlake-fnv.
        assert_eq!(checksum(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(checksum(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(checksum(b"foobar"), 0x8594_4171_f739_67e8);
    }

    #[test]
    fn meta_and_page_header_round_trip() {
        let meta = Meta {
            page_bytes: 4096,
            root: 7,
            sequence: 1,
            free_list: u64::MAX,
            pages: 8,
            transaction: 9,
        };
        assert_eq!(Meta::decode(&meta.encode()), Ok(meta));
        for at in 0..META {
            let mut changed = meta.encode();
            changed[at] ^= 0x10;
            assert!(Meta::decode(&changed).is_err(), "byte {at}");
        }
        let header = PageHeader {
            id: 5,
            kind: PageKind::Leaf,
            count: 3,
            overflow: 2,
        };
        assert_eq!(PageHeader::decode(&header.encode()), Some(header));
        assert_eq!(PageHeader::decode(&[0; 16]), None);
    }
}
