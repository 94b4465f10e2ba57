//! An integrity check of the newest commit: every page is valid, referenced once and not free, and no page is leaked.
//!
//! It verifies these invariants:
//!
//! * Every page is a meta page, in use exactly once, pending or free.
//! * A meta's generation is below 2^63, and its file has at least the two meta pages.
//! * A child's generation is at most its parent's; a key is within the bounds of all its ancestors; levels descend by
//!   one.
//! * An extent belongs to one leaf, and its entries are consecutive among those that have an overflow part.
//! * *Highest* is exact.
//! * All leaves of a tree are at level 0; an empty tree has no node.
//! * Every value decodes to its recorded length and checksum, and every dictionary's count is exact.

use crate::pages::compression::NO_DICTIONARY;
use crate::pages::failure::FatalStoreError;
use crate::pages::node::{LeafEntry, Node};
use crate::pages::page::{Corrupt, ExtentRef, FIRST_DATA_PAGE, NodeRef, PageAddress, TreeId};
use crate::pages::page_bytes::VerifiedPageBytes;
use crate::pages::record::{not_a_record, parse};
use crate::pages::runs::PageRangeSet;
use crate::pages::store::{PageStore, read_outcome};
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::crc::crc32c;
use ringd_disk::disk::{Disk, Operation};
use std::collections::BTreeMap;

/// The counts from an integrity check of the page file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IntegrityReport {
    /// The number of nodes in all trees.
    pub nodes: u64,
    /// The number of extents (runs of overflow pages) in all trees.
    pub extents: u64,
    /// The number of records.
    pub records: u64,
    /// The number of records whose values are compressed.
    pub compressed: u64,
    /// The number of compression dictionaries.
    pub dictionaries: u64,
    /// The number of entries in the metadata trees (leases, users, ...).
    pub entries: u64,
    /// Leaked pages: neither in use nor free.
    pub lost_pages: u64,
}

struct IntegrityChecker<'a> {
    disk: &'a mut dyn Disk,
    store: &'a PageStore,
    seen: PageRangeSet,
    report: IntegrityReport,
    /// The number of records that use each dictionary.
    references: BTreeMap<u32, u64>,
    value: Vec<u8>,
}

impl PageStore {
    /// Reads and verifies every page of the newest commit. Call it between checkpoints, with nothing else in flight on
    /// the disk.
    pub fn check(&self, disk: &mut dyn Disk) -> Result<IntegrityReport, FatalStoreError> {
        assert!(self.is_idle(), "a check runs between checkpoints");
        let mut walk = IntegrityChecker {
            disk,
            store: self,
            seen: PageRangeSet::default(),
            report: IntegrityReport::default(),
            references: BTreeMap::new(),
            value: Vec::new(),
        };
        for (index, tree) in self.root.inner.trees.iter().enumerate() {
            let Some(root) = tree.root else {
                continue;
            };
            walk.subtree(index as u8, tree.height - 1, &root, &[], None)?;
        }
        walk.check_references()?;
        if let Some((extent, _)) = self.free_list {
            walk.mark(&extent.address())?;
        }
        let pending = self
            .space
            .pending
            .iter()
            .flat_map(|batch| &batch.runs)
            .map(|freed| (freed.start, freed.length));
        let free: Vec<(u32, u32)> = self.space.available.iter().chain(pending).collect();
        for (start, length) in free {
            if !walk.seen.disjoint(start, length) {
                let extent = ExtentRef {
                    page: start,
                    pages: length,
                    generation: 0,
                    checksum: 0,
                };
                return Err(walk.failure(extent.address().corrupt("it is both in use and free")));
            }
            walk.seen.insert(start, length);
        }
        let all = self.space.file_pages - FIRST_DATA_PAGE;
        walk.report.lost_pages = u64::from(all - walk.seen.pages());
        Ok(walk.report)
    }
}

impl IntegrityChecker<'_> {
    fn failure(&self, source: Corrupt) -> FatalStoreError {
        FatalStoreError::Corrupt {
            path: self.store.path().to_path_buf(),
            source,
        }
    }

    fn mark(&mut self, address: &PageAddress) -> Result<(), FatalStoreError> {
        if address.number.saturating_add(address.pages) > self.store.space.file_pages {
            return Err(self.failure(address.corrupt("it is beyond the end of the file")));
        }
        if !self.seen.disjoint(address.number, address.pages) {
            return Err(self.failure(address.corrupt("it is referenced twice")));
        }
        self.seen.insert(address.number, address.pages);
        Ok(())
    }

    fn read(&mut self, address: &PageAddress) -> Result<VerifiedPageBytes, FatalStoreError> {
        self.mark(address)?;
        let buffer = AlignedBuffer::zeroed(address.length());
        let operation = Operation::Read {
            file: self.store.file,
            offset: address.offset(),
            buffer,
        };
        let outcome = self.disk.call(operation).map_err(|source| FatalStoreError::Disk {
            doing: "checking it",
            source,
        })?;
        let (buffer, length) = read_outcome(outcome);
        VerifiedPageBytes::verified(address, &buffer[..length]).map_err(|corrupt| self.failure(corrupt))
    }

    /// A reference count that is too low would delete a dictionary that records still need.
    fn check_references(&mut self) -> Result<(), FatalStoreError> {
        let tree = self.store.root.inner.trees[TreeId::Dictionaries as usize];
        self.references.remove(&NO_DICTIONARY);
        self.report.dictionaries = self.references.len() as u64;
        match tree.root {
            Some(root) if self.references != self.store.dictionaries.references => {
                let address = root.address(TreeId::Dictionaries as u8, tree.height - 1);
                Err(self.failure(address.corrupt("the dictionaries' reference counts differ from the records")))
            }
            _ => Ok(()),
        }
    }

    /// Decodes a record and compares its value with its checksum.
    fn record(&mut self, entry: &LeafEntry<'_>, overflow: &[u8], leaf: &PageAddress) -> Result<(), Corrupt> {
        let parsed = parse(entry).ok_or_else(|| not_a_record(leaf))?;
        let record = parsed.decode(overflow, &self.store.root.inner.dictionaries, leaf, &mut self.value)?;
        let is_wrong = |checksum| checksum != crc32c(record.value) && !cfg!(fuzzing);
        if parsed.head.value_checksum.is_some_and(is_wrong) {
            return Err(leaf.corrupt(format!("the value of revision {} has a wrong checksum", record.id.main)));
        }
        self.report.records += 1;
        if let Some(dictionary) = parsed.dictionary {
            self.report.compressed += 1;
            *self.references.entry(dictionary).or_default() += 1;
        }
        Ok(())
    }

    /// Checks a subtree whose keys are in `low..upper`. Returns its highest page.
    fn subtree(
        &mut self,
        tree: u8,
        level: u8,
        node: &NodeRef,
        low: &[u8],
        upper: Option<&[u8]>,
    ) -> Result<u32, FatalStoreError> {
        let address = node.address(tree, level);
        let block = self.read(&address)?;
        self.report.nodes += 1;
        let page = Node::new(block.bytes());
        let mut highest = node.page;
        let mut extent: Option<(ExtentRef, VerifiedPageBytes)> = None;
        for index in 0..page.count() {
            let key = if level == 0 {
                let entry = page.leaf_entry(index);
                if let Some(overflow) = entry.overflow {
                    if extent.as_ref().is_none_or(|(last, _)| *last != overflow.extent) {
                        extent = Some((overflow.extent, self.read(&overflow.extent.address())?));
                        self.report.extents += 1;
                    }
                    highest = highest.max(overflow.extent.last());
                }
                if tree == TreeId::Records as u8 {
                    let overflow = entry.overflow.zip(extent.as_ref());
                    let overflow = overflow.map_or(&[][..], |(overflow, (_, block))| block.overflow(&overflow));
                    self.record(&entry, overflow, &address)
                        .map_err(|corrupt| self.failure(corrupt))?;
                } else if tree != TreeId::Dictionaries as u8 {
                    self.report.entries += 1;
                }
                entry.key
            } else {
                let (key, child) = page.child(index);
                // The first child's separator key is not a lower bound.
                let low = if index == 0 { low } else { key };
                let next = if index + 1 < page.count() {
                    Some(page.child(index + 1).0)
                } else {
                    upper
                };
                highest = highest.max(self.subtree(tree, level - 1, &child, low, next)?);
                if index == 0 {
                    continue;
                }
                key
            };
            if key < low || upper.is_some_and(|upper| key >= upper) {
                return Err(self.failure(address.corrupt("a key is out of its parent's bounds")));
            }
        }
        if highest != node.highest {
            let reason = format!(
                "its parent records {} as the highest page of its subtree, but that is {highest}",
                node.highest
            );
            return Err(self.failure(address.corrupt(reason)));
        }
        Ok(highest)
    }
}
