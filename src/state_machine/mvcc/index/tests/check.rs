//! Checks a tree's invariants, and compares its reads with the model.

use super::model::ReferenceKeyIndex;
use crate::mvcc::index::node::{INNER_CHILDREN, IndexTreeNode, NodeKind};
use crate::mvcc::index::{IndexWriter, KeyIndexReader, KeyIndexTree, KeyVersionMetadata};
use ringd_memory::pool::allocation_bytes as cost;
use ringd_proto::interval::RangeEnd;
use std::ops::ControlFlow;

/// Reads a whole key range by repeating bounded index reads, each from the previous one's resume key.
pub(crate) trait IndexRangeReader: KeyIndexReader {
    /// Reads a whole key range, at most `limit` keys per index read.
    fn range_all(
        &self,
        start: &[u8],
        end: RangeEnd<'_>,
        at_main: i64,
        limit: usize,
    ) -> Vec<(Vec<u8>, KeyVersionMetadata)> {
        let mut found = Vec::new();
        let mut next = Some(start.to_vec());
        while let Some(start) = next {
            let mut left = limit;
            next = self.range(&start, end, at_main, &mut |key, meta| {
                found.push((key.to_vec(), meta));
                left -= 1;
                if left == 0 {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            });
        }
        found
    }

    fn count_all(&self, start: &[u8], end: RangeEnd<'_>, at_main: i64) -> u64 {
        let (mut total, mut next) = self.count(start, end, at_main);
        while let Some(start) = next {
            let (more, resume) = self.count(&start, end, at_main);
            total += more;
            next = resume;
        }
        total
    }
}

impl<K: KeyIndexReader> IndexRangeReader for K {}

/// Compares every kind of read at one revision. `bounds` are the keys at which ranges start and end.
pub(super) fn same_at(reader: &dyn IndexRangeReader, model: &ReferenceKeyIndex, at_main: i64, bounds: &[Vec<u8>]) {
    for key in model.keys().iter().chain(bounds) {
        assert_eq!(
            reader.get(key, at_main),
            model.get(key, at_main),
            "get {key:?} at {at_main}"
        );
    }
    for start in bounds {
        let ends = bounds.iter().map(|end| RangeEnd::Before(end));
        for end in ends.chain([RangeEnd::Unbounded, RangeEnd::Single]) {
            let expected = model.range(start, end, at_main);
            let limit = 1 + start.len() % 3;
            assert_eq!(
                reader.range_all(start, end, at_main, limit),
                expected,
                "{start:?} {end:?} at {at_main}"
            );
            assert_eq!(reader.range_all(start, end, at_main, usize::MAX), expected);
            let counted = reader.count_all(start, end, at_main);
            assert_eq!(counted, expected.len() as u64, "count {start:?} {end:?} at {at_main}");
        }
    }
}

/// Checks the tree's structure and counters.
pub(super) fn check_invariants(tree: &KeyIndexTree) {
    let mut totals = IndexSizeTotals::default();
    // SAFETY: the tree is borrowed, so its root node is alive.
    node(
        unsafe { &*tree.root },
        None,
        None,
        tree.last_revision().main,
        &mut totals,
    );
    assert_eq!(totals.keys, tree.keys());
    assert_eq!(totals.live_key_bytes, tree.live_key_bytes());
    let mut value_bytes = 0;
    tree.walk_value_lengths(b"", usize::MAX, |_, length| value_bytes += length);
    assert_eq!(value_bytes, tree.live_value_bytes());
    assert_eq!(totals.revisions, tree.revisions());
    assert_eq!(totals.bytes, tree.bytes(), "byte accounting");
    let node_share = totals.nodes * totals.kept_tombstones / totals.keys.max(1) * size_of::<IndexTreeNode>();
    assert_eq!(totals.kept_tombstone_bytes + node_share, tree.kept_tombstone_bytes());
}

#[derive(Default)]
struct IndexSizeTotals {
    keys: usize,
    live_key_bytes: usize,
    revisions: usize,
    bytes: usize,
    nodes: usize,
    kept_tombstones: usize,
    kept_tombstone_bytes: usize,
}

/// Checks the subtree of a node, whose keys must lie in `low..high`, and returns its depth.
fn node(
    node_: &IndexTreeNode,
    low: Option<&[u8]>,
    high: Option<&[u8]>,
    last_main: i64,
    totals: &mut IndexSizeTotals,
) -> usize {
    totals.bytes += size_of::<IndexTreeNode>();
    totals.nodes += 1;
    assert!(node_.changed() <= last_main);
    match &node_.kind {
        NodeKind::Leaf(leaf) => {
            let keys: Vec<&[u8]> = (0..leaf.keys.len()).map(|at| leaf.keys.key(at)).collect();
            ordered(&keys, low, high);
            for (at, entry) in leaf.keys.entries().iter().enumerate() {
                // SAFETY: the tree is borrowed, so its entries and revision lists are alive.
                let (list, revisions) = unsafe { (entry.list(), entry.revisions()) };
                assert_eq!(leaf.keys.search(keys[at]), Ok(at));
                totals.live_key_bytes += usize::from(leaf.is_live(at)) * keys[at].len();
                assert_eq!(
                    leaf.is_live(at),
                    revisions.newest().is_some(),
                    "live mark of {:?}",
                    keys[at]
                );
                totals.keys += 1;
                totals.revisions += revisions.len();
                // SAFETY: the tree is borrowed, so its entries and lists are alive.
                let bytes = unsafe { cost(entry.size()) + cost(list.size()) };
                totals.bytes += bytes;
                if revisions.len() == 1 && !leaf.is_live(at) {
                    totals.kept_tombstones += 1;
                    totals.kept_tombstone_bytes += bytes;
                }
            }
            assert_eq!(
                leaf.live_between(0, 64),
                leaf.live_between(0, keys.len()),
                "marks only where keys are"
            );
            1
        }
        NodeKind::Inner(inner) => {
            let separators: Vec<&[u8]> = (0..inner.len() - 1).map(|at| inner.separators.key(at)).collect();
            ordered(&separators, low, high);
            for separator in inner.separators.entries() {
                // SAFETY: the tree is borrowed, so its separator keys are alive.
                totals.bytes += cost(unsafe { separator.size() });
            }
            assert!(inner.len() <= INNER_CHILDREN);
            let mut depths = Vec::new();
            for at in 0..inner.len() {
                let child = inner.child(at);
                assert_eq!(inner.counts[at], child.live());
                assert!(inner.changed[at] >= child.changed());
                let low = if at == 0 { low } else { Some(separators[at - 1]) };
                let high = separators.get(at).copied().or(high);
                depths.push(node(child, low, high, last_main, totals));
            }
            assert!(
                depths.iter().all(|depth| *depth == depths[0]),
                "all leaves are on one level"
            );
            depths[0] + 1
        }
    }
}

fn ordered(keys: &[&[u8]], low: Option<&[u8]>, high: Option<&[u8]>) {
    assert!(keys.is_sorted_by(|left, right| left < right), "keys in order");
    assert!(low.is_none_or(|low| keys.iter().all(|key| *key >= low)));
    assert!(high.is_none_or(|high| keys.iter().all(|key| *key < high)));
}

/// Checks that the newest published state equals the writer's tree.
pub(super) fn published_equals_own(writer: &IndexWriter<i64>) {
    let pinned = writer.index().pin();
    let own = writer.tree().range_all(b"", RangeEnd::Unbounded, i64::MAX, 100);
    assert_eq!(pinned.range_all(b"", RangeEnd::Unbounded, i64::MAX, 7), own);
    assert_eq!(*pinned.view(), writer.tree().last_revision().main);
}
