//! Decodes single pages without opening the store, for a tool that reads around corruption.
//!
//! Nothing here reads from a disk. `meta`, `node` and `record` have the layouts.

use super::compression::{DictionaryTable, NO_DICTIONARY, decompress};
use super::free::decode_runs;
use super::meta::{MetaPageContents, MetaPageDefect, SECTOR, SECTOR_HEADER, check_sector, is_page_file};
use super::node::{LeafEntry, Node};
use super::page::{NodeRef, PageAddress, TREE_COUNT};
use super::record::{KeyVersionHeader, ParsedKeyVersion, parse};
use super::root::StateMachineMetadata;
use ringd_disk::crc::crc32c;
use std::ops::Range;

/// The size of a meta page's sectors, each of which starts with the checksum of its other bytes.
pub const META_SECTOR_BYTES: usize = SECTOR;

/// A meta page's description of its commit.
#[derive(Clone, Debug, Default)]
pub struct RawCommit {
    pub generation: u64,
    pub fields: StateMachineMetadata,
    pub file_pages: u32,
    /// The root of each tree, by [`super::TreeId`].
    pub roots: [Option<PageAddress>; TREE_COUNT],
    /// The extent that starts with the free list.
    pub free_list: Option<PageAddress>,
}

impl RawCommit {
    /// Decodes the first sector of a meta page, which has everything but the end of a long membership. `None` if the
    /// sector is not valid, and an error if it is valid but this release cannot read it.
    pub fn decode(page: &[u8]) -> Result<Option<RawCommit>, MetaPageDefect> {
        let first = page.get(..SECTOR).filter(|first| is_page_file(first));
        let Some(Ok(generation)) = first.map(|first| check_sector(0, first)) else {
            return Ok(None);
        };
        let mut payload = Vec::with_capacity(page.len());
        for (index, sector) in page.as_chunks::<SECTOR>().0.iter().enumerate() {
            if check_sector(index, sector) == Ok(generation) {
                payload.extend_from_slice(&sector[SECTOR_HEADER..]);
            } else {
                payload.extend_from_slice(&[0; SECTOR - SECTOR_HEADER]);
            }
        }
        let meta = MetaPageContents::decode(generation, &payload)?;
        let root = |tree: usize| Some(meta.trees[tree].root?.address(tree as u8, meta.trees[tree].height - 1));
        Ok(Some(RawCommit {
            generation,
            roots: std::array::from_fn(root),
            file_pages: meta.file_pages,
            free_list: meta.free_list.map(|(extent, _)| extent.address()),
            fields: meta.fields,
        }))
    }

    /// The pages that this commit does not use, given the bytes of its free list.
    pub fn free_pages(&self, mut list: &[u8]) -> Option<Vec<Range<u32>>> {
        let available = decode_runs(&mut list, self.file_pages)?;
        let freed = decode_runs(&mut list, self.file_pages)?;
        let runs = available.iter().chain(freed.iter());
        Some(runs.map(|(start, length)| start..start + length).collect())
    }
}

/// A valid tree node.
pub struct RawNode {
    address: PageAddress,
    bytes: Vec<u8>,
}

impl RawNode {
    /// The node in `bytes`, if it is the one that `address` references.
    pub fn at(address: PageAddress, bytes: Vec<u8>) -> Option<RawNode> {
        Node::check(&address, &bytes).ok()?;
        Some(RawNode { address, bytes })
    }

    /// The node in page `number`, whichever commit it belongs to.
    pub fn in_page(number: u32, bytes: Vec<u8>) -> Option<RawNode> {
        let (tree, level) = match bytes.get(4..7)? {
            [1, tree, level] if usize::from(*tree) < TREE_COUNT => (*tree, *level),
            _ => return None,
        };
        let reference = NodeRef {
            page: number,
            highest: number,
            generation: u64::from_le_bytes(*bytes.get(16..)?.first_chunk()?),
            checksum: crc32c(&bytes[4..]),
        };
        RawNode::at(reference.address(tree, level), bytes)
    }

    pub fn address(&self) -> PageAddress {
        self.address
    }

    /// Each child with the lower bound of its keys, which means nothing for the first. A leaf has none.
    pub fn children(&self) -> Vec<(&[u8], PageAddress)> {
        let Some((tree, level @ 1..)) = self.address.tree_and_level() else {
            return Vec::new();
        };
        let node = Node::new(&self.bytes);
        let children = (0..node.count()).map(|index| node.child(index));
        Vec::from_iter(children.map(|(key, child)| (key, child.address(tree, level - 1))))
    }

    /// The entries of a leaf, in key order. An inner node has none.
    pub fn entries(&self) -> Vec<RawEntry<'_>> {
        let Some((_, 0)) = self.address.tree_and_level() else {
            return Vec::new();
        };
        let node = Node::new(&self.bytes);
        Vec::from_iter((0..node.count()).map(|index| RawEntry(node.leaf_entry(index))))
    }
}

/// An entry of a leaf.
#[derive(Clone, Copy)]
pub struct RawEntry<'a>(LeafEntry<'a>);

impl<'a> RawEntry<'a> {
    pub fn key(&self) -> &'a [u8] {
        self.0.key
    }

    /// In a small tree, the value unless it overflows.
    pub fn head(&self) -> &'a [u8] {
        self.0.head
    }

    /// The extent that has the rest of the entry, and which of its bytes.
    pub fn overflow(&self) -> Option<(PageAddress, Range<usize>)> {
        let overflow = self.0.overflow?;
        let start = overflow.offset as usize;
        Some((overflow.extent.address(), start..start + overflow.length as usize))
    }

    /// Parses an entry of the records tree.
    pub fn record(&self) -> Option<RawRecord<'a>> {
        parse(&self.0).map(RawRecord)
    }
}

/// A record whose overflow bytes were not read. The methods that take them need all, or none if there is no overflow.
#[derive(Clone, Copy)]
pub struct RawRecord<'a>(ParsedKeyVersion<'a>);

impl<'a> RawRecord<'a> {
    /// The record's header. Its key is empty if it overflows.
    pub fn head(&self) -> KeyVersionHeader<'a> {
        self.0.head
    }

    pub fn has_overflow_key(&self) -> bool {
        self.0.key_overflow > 0
    }

    pub fn is_compressed(&self) -> bool {
        self.0.dictionary.is_some()
    }

    /// The header of a record whose key overflows.
    pub fn head_with(&self, overflow: &'a [u8]) -> KeyVersionHeader<'a> {
        self.0.head_with(overflow)
    }

    /// The original value; `None` if it does not decode, or does not have the record's checksum.
    pub fn value<'d>(&self, overflow: &'a [u8], dictionary: impl FnOnce(u32) -> Option<&'d [u8]>) -> Option<Vec<u8>> {
        let stored = self.0.stored_view(overflow).value;
        let value = match self.0.dictionary {
            None => stored.to_vec(),
            Some(id) => {
                let dictionary = if id == NO_DICTIONARY { &[] } else { dictionary(id)? };
                let mut value = vec![0; self.0.head.value_length];
                decompress(stored, dictionary, &mut value).then_some(value)?
            }
        };
        let checksum = self.0.head.value_checksum;
        checksum
            .is_none_or(|checksum| checksum == crc32c(&value))
            .then_some(value)
    }
}

/// The id and content of a dictionary, if this entry of the dictionary tree holds one.
pub fn decode_dictionary(key: &[u8], value: &[u8]) -> Option<(u32, Vec<u8>)> {
    let id = u32::from_be_bytes(*key.last_chunk()?);
    let mut table = DictionaryTable::default();
    table.references.insert(id, 1);
    table.load(key, value)?;
    Some((id, table.dictionaries.content(id)?.to_vec()))
}
