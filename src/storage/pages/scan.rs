//! Incremental scans of a tree in key order.
//!
//! A scan is only a position. A step visits entries until its budget is spent, a page is missing or the visitor breaks.
//! The position advances past each visited entry, so the scan can resume in the same root or in a newer one.

use super::cache::PageCache;
use super::node::{Node, OverflowLocation};
use super::page::{PageAddress, ReadFailure, TreeId};
use super::record::{BorrowedKeyVersion, KeyVersionHeader, ParsedKeyVersion, RecordId, not_a_record, parse};
use super::root::Root;
use std::ops::ControlFlow;

/// Bytes of values after which one step of a page store scan ends.
const SCAN_STEP_BYTES: usize = 1 << 20;

/// The outcome of a successful scan step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TreeScanProgress {
    /// The scan is complete: the tree has no more entries.
    End,
    /// The scan can continue: the step reached its entry limit, or the visitor stopped it.
    More,
}

/// A resumable scan of the records in revision order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyVersionScan {
    next: RecordId,
}

impl KeyVersionScan {
    /// A scan of the records at and after `from`.
    pub fn new(from: RecordId) -> KeyVersionScan {
        KeyVersionScan { next: from }
    }

    /// The record id at which the scan resumes.
    pub fn position(&self) -> RecordId {
        self.next
    }

    /// Visits up to `budget` records in order. Large values end the step earlier. After `Missing` the
    /// position is after the last record visited.
    pub fn step(
        &mut self,
        root: &Root,
        cache: &mut PageCache,
        budget: usize,
        mut visit: impl FnMut(BorrowedKeyVersion<'_>) -> ControlFlow<()>,
    ) -> Result<TreeScanProgress, ReadFailure> {
        let visit =
            |head: KeyVersionHeader<'_>, value: Option<&[u8]>| visit(head.with_value(value.unwrap_or_default()));
        self.step_with(root, cache, budget, |_| true, visit)
    }

    /// Like `step`, but visits only keys and metadata, without reading values.
    pub fn step_heads(
        &mut self,
        root: &Root,
        cache: &mut PageCache,
        budget: usize,
        mut visit: impl FnMut(KeyVersionHeader<'_>) -> ControlFlow<()>,
    ) -> Result<TreeScanProgress, ReadFailure> {
        self.step_with(root, cache, budget, |_| false, |head, _| visit(head))
    }

    /// Like `step`, but reads only the values that `needs_value` selects. It is not given keys kept in overflow pages.
    pub fn step_with(
        &mut self,
        root: &Root,
        cache: &mut PageCache,
        budget: usize,
        needs_value: impl Fn(&KeyVersionHeader<'_>) -> bool,
        mut visit: impl FnMut(KeyVersionHeader<'_>, Option<&[u8]>) -> ControlFlow<()>,
    ) -> Result<TreeScanProgress, ReadFailure> {
        let mut buffer = Vec::new();
        let mut value_bytes = 0;
        self.walk(root, cache, budget, |parsed, overflow, leaf, cache| {
            let needs_value = needs_value(&parsed.head);
            let overflow = overflow.filter(|_| needs_value || parsed.key_overflow > 0);
            let extent = overflow.map(|overflow| root.load(cache, &overflow.extent.address()));
            let extent = extent.transpose()?.zip(overflow);
            let bytes = extent
                .as_ref()
                .map_or(&[][..], |(extent, overflow)| extent.overflow(overflow));
            let head = if parsed.key_overflow > 0 {
                parsed.head_with(bytes)
            } else {
                parsed.head
            };
            if !needs_value {
                return Ok(visit(head, None));
            }
            let record = parsed.decode(bytes, &root.inner.dictionaries, leaf, &mut buffer)?;
            let flow = visit(head, Some(record.value));
            value_bytes += record.value.len();
            Ok(if value_bytes < SCAN_STEP_BYTES {
                flow
            } else {
                ControlFlow::Break(())
            })
        })
    }

    fn walk(
        &mut self,
        root: &Root,
        cache: &mut PageCache,
        budget: usize,
        mut visit: impl FnMut(
            &ParsedKeyVersion<'_>,
            Option<OverflowLocation>,
            &PageAddress,
            &mut PageCache,
        ) -> Result<ControlFlow<()>, ReadFailure>,
    ) -> Result<TreeScanProgress, ReadFailure> {
        let mut left = budget;
        while left > 0 {
            let Some(found) = root.seek(cache, TreeId::Records, &self.next.encode())? else {
                return Ok(TreeScanProgress::End);
            };
            let node = Node::new(found.leaf.bytes());
            for index in found.index..node.count() {
                let entry = node.leaf_entry(index);
                let parsed = parse(&entry).ok_or_else(|| not_a_record(&found.address))?;
                let flow = visit(&parsed, entry.overflow, &found.address, cache)?;
                self.next = parsed.head.id.next();
                left -= 1;
                if left == 0 || flow.is_break() {
                    return Ok(TreeScanProgress::More);
                }
            }
            match found.upper.as_deref().map(RecordId::decode) {
                None => return Ok(TreeScanProgress::End),
                Some(Some(upper)) if upper >= self.next => self.next = upper,
                Some(_) => return Err(out_of_bounds(&found.address)),
            }
        }
        Ok(TreeScanProgress::More)
    }

    /// Up to `count` uncached pages that the scan will need next, in order, for read-ahead. Considers the leaves of one
    /// parent and, with `values`, the overflow pages of the leaves that are cached.
    pub fn ahead(&self, root: &Root, cache: &mut PageCache, count: usize, values: bool) -> Vec<PageAddress> {
        let key = self.next.encode();
        let start = root.inner.trees[TreeId::Records as usize];
        let mut missing = Vec::new();
        let Some(mut child) = start.root else {
            return missing;
        };
        for level in (0..start.height).rev() {
            let address = child.address(TreeId::Records as u8, level);
            let Ok(block) = root.load(cache, &address) else {
                missing.push(address);
                break;
            };
            let node = Node::new(block.bytes());
            if level == 0 {
                if values {
                    add_extents(root, &node, node.lower_bound(&key), cache, &mut missing);
                }
                break;
            }
            let index = node.child_index(&key);
            child = node.child(index).1;
            if level > 1 {
                continue;
            }
            for child_index in index..node.count() {
                let leaf = node.child(child_index).1.address(TreeId::Records as u8, 0);
                match root.load(cache, &leaf).ok() {
                    None => missing.push(leaf),
                    Some(block) if values => {
                        let leaf = Node::new(block.bytes());
                        let first = if child_index == index {
                            leaf.lower_bound(&key)
                        } else {
                            0
                        };
                        add_extents(root, &leaf, first, cache, &mut missing);
                    }
                    Some(_) => {}
                }
                if missing.len() >= count {
                    break;
                }
            }
            break;
        }
        missing.truncate(count);
        missing
    }
}

/// Adds the uncached overflow pages of a leaf's entries from `first` on.
fn add_extents(root: &Root, leaf: &Node<'_>, first: usize, cache: &PageCache, missing: &mut Vec<PageAddress>) {
    for overflow in (first..leaf.count()).filter_map(|index| leaf.leaf_entry(index).overflow) {
        let address = overflow.extent.address();
        if missing.last() != Some(&address) && !root.is_loaded(cache, &address) {
            missing.push(address);
        }
    }
}

/// A resumable scan of a metadata tree (leases, users, ...) in key order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetadataTreeScan {
    tree: TreeId,
    next: Vec<u8>,
}

impl MetadataTreeScan {
    /// A scan of the keys at and after `from`.
    pub fn new(tree: TreeId, from: &[u8]) -> MetadataTreeScan {
        assert_ne!(tree, TreeId::Records, "records are read by `KeyVersionScan`");
        MetadataTreeScan {
            tree,
            next: from.to_vec(),
        }
    }

    /// Visits up to `budget` keys and values in order. After `Missing` the position is after the last one visited.
    pub fn step(
        &mut self,
        root: &Root,
        cache: &mut PageCache,
        budget: usize,
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<TreeScanProgress, ReadFailure> {
        let mut left = budget;
        while left > 0 {
            let Some(found) = root.seek(cache, self.tree, &self.next)? else {
                return Ok(TreeScanProgress::End);
            };
            let node = Node::new(found.leaf.bytes());
            for index in found.index..node.count() {
                let entry = node.leaf_entry(index);
                let flow = match entry.overflow {
                    None => visit(entry.key, entry.head),
                    Some(overflow) => {
                        let extent = root.load(cache, &overflow.extent.address())?;
                        visit(entry.key, extent.overflow(&overflow))
                    }
                };
                // Resume at the smallest key above the one just visited.
                self.next.clear();
                self.next.extend_from_slice(entry.key);
                self.next.push(0);
                left -= 1;
                if left == 0 || flow.is_break() {
                    return Ok(TreeScanProgress::More);
                }
            }
            match found.upper {
                None => return Ok(TreeScanProgress::End),
                Some(upper) if upper >= self.next => self.next = upper,
                Some(_) => return Err(out_of_bounds(&found.address)),
            }
        }
        Ok(TreeScanProgress::More)
    }
}

fn out_of_bounds(address: &PageAddress) -> ReadFailure {
    address.corrupt("its keys exceed its parent's upper bound").into()
}
