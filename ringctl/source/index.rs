//! The versions of a file or a backup in key order.
//!
//! Both store them in revision order, and can have more keys than fit in memory. So this is an external merge sort into
//! a spool, and memory keeps only the position of each block.

use super::limits::{BLOCK_BYTES, SORT_BYTES_MAX};
use super::spool::{self, Spool};
use prost::Message;
use ringctl_online::failure::{Failure, Result};
use ringd_client::Bytes;
use ringd_state_machine::mvcc::usage::KeyVersionSizes;
use ringd_wire_format::bounded;
use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

/// A put or a deletion.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct IndexEntry {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(int64, tag = "2")]
    pub revision: i64,
    #[prost(uint32, tag = "3")]
    pub(crate) sub: u32,
    #[prost(int64, tag = "4")]
    pub(crate) create_revision: i64,
    #[prost(int64, tag = "5")]
    pub(crate) version: i64,
    #[prost(int64, tag = "6")]
    pub(crate) lease: i64,
    #[prost(bool, tag = "7")]
    pub is_deletion: bool,
    /// Whether this is the key's current value. The index sets it.
    #[prost(bool, tag = "8")]
    pub(crate) is_live: bool,
    #[prost(uint64, tag = "9")]
    pub(crate) value_bytes: u64,
    #[prost(uint64, tag = "10")]
    pub(crate) stored_value_bytes: u64,
    /// Where a backup's value is in the spool of values, or a pair in its file.
    #[prost(uint64, tag = "11")]
    pub(crate) offset: u64,
    #[prost(int64, optional, tag = "12")]
    pub(crate) time: Option<i64>,
    /// The two halves of the value's digest, if the index has digests.
    #[prost(uint64, tag = "13")]
    pub(crate) digest_start: u64,
    #[prost(uint64, tag = "14")]
    pub(crate) digest_end: u64,
    /// The length of the pair in its file.
    #[prost(uint64, tag = "15")]
    pub(crate) pair_bytes: u64,
    /// A small value, if all values are to be read.
    #[prost(bytes = "bytes", optional, tag = "16")]
    pub(crate) value: Option<Bytes>,
}

impl IndexEntry {
    pub fn sizes(&self) -> KeyVersionSizes {
        KeyVersionSizes {
            value_bytes: self.value_bytes as usize,
            stored_value_bytes: self.stored_value_bytes as usize,
            live_version: self.is_live.then_some(self.version),
        }
    }
}

/// By key, and then the newest first.
impl Ord for IndexEntry {
    fn cmp(&self, other: &IndexEntry) -> Ordering {
        let by_age = || (other.revision, other.sub).cmp(&(self.revision, self.sub));
        self.key.cmp(&other.key).then_with(by_age)
    }
}

impl PartialOrd for IndexEntry {
    fn partial_cmp(&self, other: &IndexEntry) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

struct Block {
    offset: u64,
    length: usize,
    /// The length of the first entry, which is all that a binary search reads.
    first_length: usize,
    /// The number of live keys in the earlier blocks.
    live_before: u64,
}

pub(crate) struct IndexBuilder {
    unsorted: Vec<IndexEntry>,
    unsorted_bytes: usize,
    sort_bytes_max: usize,
    runs: Vec<Vec<Block>>,
    spool: Spool,
}

#[derive(Default)]
pub struct Index {
    blocks: Vec<Block>,
    spool: Spool,
    /// The number of live keys.
    pub keys: u64,
}

/// Iterates over sorted entries.
pub(crate) struct Entries<'a> {
    spool: &'a Spool,
    blocks: std::slice::Iter<'a, Block>,
    unread: Bytes,
}

impl Default for IndexBuilder {
    fn default() -> IndexBuilder {
        IndexBuilder {
            unsorted: Vec::new(),
            unsorted_bytes: 0,
            sort_bytes_max: SORT_BYTES_MAX,
            runs: Vec::new(),
            spool: Spool::default(),
        }
    }
}

impl IndexBuilder {
    pub(super) fn add(&mut self, entry: IndexEntry) -> Result {
        self.unsorted_bytes += size_of::<IndexEntry>() + entry.key.len() + entry.value.as_ref().map_or(0, Bytes::len);
        self.unsorted.push(entry);
        if self.unsorted_bytes >= self.sort_bytes_max {
            self.write_run()?;
        }
        Ok(())
    }

    fn write_run(&mut self) -> Result {
        self.unsorted.sort_unstable();
        let (blocks, _) = write(&mut self.spool, self.unsorted.drain(..).map(Ok))?;
        self.runs.push(blocks);
        self.unsorted_bytes = 0;
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Index> {
        let mut index = Index::default();
        if self.runs.is_empty() {
            self.unsorted.sort_unstable();
            (index.blocks, index.keys) = write(&mut index.spool, self.unsorted.into_iter().map(Ok))?;
            return Ok(index);
        }
        self.write_run()?;
        let mut runs = Vec::from_iter(self.runs.iter().map(|blocks| Entries::of(&self.spool, blocks)));
        let mut heads = BinaryHeap::new();
        for (position, run) in runs.iter_mut().enumerate() {
            heads.extend(run.next().transpose()?.map(|entry| Reverse((entry, position))));
        }
        let merged = std::iter::from_fn(|| {
            let Reverse((entry, position)) = heads.pop()?;
            Some(runs[position].next().transpose().map(|next| {
                heads.extend(next.map(|next| Reverse((next, position))));
                entry
            }))
        });
        (index.blocks, index.keys) = write(&mut index.spool, merged)?;
        Ok(index)
    }
}

/// Writes sorted entries, and returns their blocks and the number of live keys.
fn write(spool: &mut Spool, entries: impl Iterator<Item = Result<IndexEntry>>) -> Result<(Vec<Block>, u64)> {
    let mut blocks = Vec::new();
    let mut live = 0;
    let mut last_key = Vec::new();
    let mut entries = entries.peekable();
    while entries.peek().is_some() {
        let mut bytes = Vec::with_capacity(2 * BLOCK_BYTES);
        let mut first_length = None;
        let live_before = live;
        while bytes.len() < BLOCK_BYTES
            && let Some(mut entry) = entries.next().transpose()?
        {
            entry.is_live = !entry.is_deletion && entry.key != last_key;
            live += u64::from(entry.is_live);
            entry.encode_length_delimited(&mut bytes).map_err(invalid)?;
            first_length.get_or_insert(bytes.len());
            last_key = entry.key;
        }
        blocks.push(Block {
            offset: spool.append(&bytes)?,
            length: bytes.len(),
            first_length: first_length.unwrap_or(0),
            live_before,
        });
    }
    Ok((blocks, live))
}

fn invalid(error: impl ToString) -> Failure {
    spool::failure(std::io::Error::other(error.to_string()))
}

impl Index {
    pub(super) fn entries(&self) -> Entries<'_> {
        Entries::of(&self.spool, &self.blocks)
    }

    /// The entries from the newest version of `key` at `revision` on, and the number of live keys before them.
    pub fn seek(&self, key: &[u8], revision: i64) -> Result<(impl Iterator<Item = Result<IndexEntry>> + use<'_>, u64)> {
        let precedes = |entry: &IndexEntry| (&entry.key[..], revision) < (key, entry.revision);
        let mut candidates = 0..self.blocks.len();
        while candidates.len() > 1 {
            let middle = candidates.start + candidates.len() / 2;
            let first = self
                .spool
                .read(self.blocks[middle].offset, self.blocks[middle].first_length)?;
            if precedes(&bounded::decode_length_delimited::<IndexEntry>(&first[..]).map_err(invalid)?) {
                candidates.start = middle;
            } else {
                candidates.end = middle;
            }
        }
        let blocks = &self.blocks[candidates.start..];
        let mut live_before = blocks.first().map_or(0, |block| block.live_before);
        let mut entries = Entries::of(&self.spool, blocks).peekable();
        while let Some(skipped) = entries.next_if(|entry| entry.as_ref().is_ok_and(precedes)) {
            live_before += u64::from(skipped?.is_live);
        }
        Ok((entries, live_before))
    }
}

impl<'a> Entries<'a> {
    fn of(spool: &'a Spool, blocks: &'a [Block]) -> Entries<'a> {
        Entries {
            spool,
            blocks: blocks.iter(),
            unread: Bytes::new(),
        }
    }
}

impl Iterator for Entries<'_> {
    type Item = Result<IndexEntry>;

    fn next(&mut self) -> Option<Result<IndexEntry>> {
        if self.unread.is_empty() {
            let block = self.blocks.next()?;
            match self.spool.read(block.offset, block.length) {
                Ok(bytes) => self.unread = bytes.into(),
                Err(failure) => return Some(Err(failure)),
            }
        }
        Some(bounded::decode_length_delimited::<IndexEntry>(&mut self.unread).map_err(invalid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn merged_runs_answer_like_a_sorted_list() {
        let mut builder = IndexBuilder {
            sort_bytes_max: 50_000,
            ..IndexBuilder::default()
        };
        let key = |number: i64| format!("/{}", number * 7919 % 1500).into_bytes();
        let mut live = BTreeSet::new();
        for revision in 1..5000 {
            let is_deletion = revision % 7 == 0;
            live.remove(&key(revision));
            live.extend((!is_deletion).then(|| key(revision)));
            let entry = IndexEntry {
                key: key(revision),
                revision,
                is_deletion,
                ..IndexEntry::default()
            };
            builder.add(entry).unwrap();
        }
        assert!(builder.runs.len() > 3);
        let index = builder.finish().unwrap();
        let found = index.entries().map(Result::unwrap).filter(|entry| entry.is_live);
        assert!(index.blocks.len() > 3 && found.map(|entry| entry.key).eq(live.iter().cloned()));
        assert_eq!(index.keys, live.len() as u64);
        for revision in (1..5000).step_by(37) {
            let (_, before) = index.seek(&key(revision), i64::MAX).unwrap();
            assert_eq!(before, live.range(..key(revision)).count() as u64);
            let (mut entries, _) = index.seek(&key(revision), revision + 1).unwrap();
            assert_eq!(entries.next().unwrap().unwrap().revision, revision);
        }
    }
}
