//! A copy of etcd's interval tree of a user's permissions, for the one check whose result depends on the tree's shape:
//! whether an empty range, whose end precedes its start, is permitted.
//!
//! Such a request does nothing by itself, but it may be part of a transaction that does. etcd and ringd members would
//! diverge if they did not deny the same transactions, so the tree is built in the same way: a red-black tree ordered
//! by start and then by end, with insertions in the order in which roles and their permissions are stored.

use std::cmp::Ordering;

/// The node index that means "no node".
const NIL: usize = usize::MAX;

/// A start key and an end key. An empty key sorts after all others.
type KeyBounds<'a> = (&'a [u8], &'a [u8]);

/// A start key and an end key; an empty end is unbounded.
pub(super) type RawInterval = (Box<[u8]>, Box<[u8]>);

/// A node has the same index as its interval.
#[derive(Clone, Debug)]
struct IntervalTreeNode {
    /// The node of this subtree whose interval ends last.
    furthest: usize,
    parent: usize,
    /// The indexes of the left and right child nodes.
    children: [usize; 2],
    is_red: bool,
}

/// A red-black tree of intervals, with the same shape as etcd's.
#[derive(Clone, Debug)]
pub(super) struct KeyIntervalTree {
    nodes: Vec<IntervalTreeNode>,
    root: usize,
}

/// Compares keys; the empty key is the greatest.
fn compare(one: &[u8], other: &[u8]) -> Ordering {
    one.is_empty().cmp(&other.is_empty()).then_with(|| one.cmp(other))
}

/// Whether `one` is before, after or overlaps (`Equal`) `other`. Matches etcd, also for empty ranges.
fn compare_intervals(one: KeyBounds<'_>, other: KeyBounds<'_>) -> Ordering {
    if compare(one.0, other.0).is_lt() && compare(one.1, other.0).is_le() {
        Ordering::Less
    } else if compare(one.0, other.1).is_ge() {
        Ordering::Greater
    } else {
        Ordering::Equal
    }
}

impl KeyIntervalTree {
    /// Builds the tree by inserting the intervals in order.
    pub(super) fn new(intervals: &[RawInterval]) -> KeyIntervalTree {
        let mut tree = KeyIntervalTree {
            nodes: Vec::new(),
            root: NIL,
        };
        (0..intervals.len()).for_each(|new| tree.insert(intervals, new));
        if tree.root != NIL {
            tree.set_furthest(intervals, tree.root);
        }
        tree
    }

    fn insert(&mut self, intervals: &[RawInterval], new: usize) {
        let interval = &intervals[new];
        let mut parent = NIL;
        let mut at = self.root;
        let mut side = 0;
        while at != NIL {
            let (start, end) = &intervals[at];
            let order = compare(&interval.0, start).then_with(|| compare(&interval.1, end));
            side = usize::from(order.is_ge());
            (parent, at) = (at, self.nodes[at].children[side]);
        }
        self.nodes.push(IntervalTreeNode {
            furthest: new,
            parent,
            children: [NIL; 2],
            is_red: true,
        });
        match parent {
            NIL => self.root = new,
            parent => self.nodes[parent].children[side] = new,
        }
        self.balance(new);
    }

    fn is_red(&self, node: usize) -> bool {
        node != NIL && self.nodes[node].is_red
    }

    fn balance(&mut self, mut node: usize) {
        while self.is_red(self.nodes[node].parent) {
            let parent = self.nodes[node].parent;
            let grandparent = self.nodes[parent].parent;
            let side = usize::from(self.nodes[grandparent].children[1] == parent);
            let uncle = self.nodes[grandparent].children[1 - side];
            if self.is_red(uncle) {
                (self.nodes[parent].is_red, self.nodes[uncle].is_red) = (false, false);
                self.nodes[grandparent].is_red = true;
                node = grandparent;
                continue;
            }
            if self.nodes[parent].children[1 - side] == node {
                node = parent;
                self.rotate(node, side);
            }
            let parent = self.nodes[node].parent;
            self.nodes[parent].is_red = false;
            self.nodes[grandparent].is_red = true;
            self.rotate(grandparent, 1 - side);
        }
        self.nodes[self.root].is_red = false;
    }

    /// Rotates a node down to `side`; its child on the other side replaces it.
    fn rotate(&mut self, node: usize, side: usize) {
        let up = self.nodes[node].children[1 - side];
        let between = self.nodes[up].children[side];
        self.nodes[node].children[1 - side] = between;
        if between != NIL {
            self.nodes[between].parent = node;
        }
        let parent = self.nodes[node].parent;
        match parent {
            NIL => self.root = up,
            parent => {
                let its_side = usize::from(self.nodes[parent].children[1] == node);
                self.nodes[parent].children[its_side] = up;
            }
        }
        self.nodes[up].parent = parent;
        self.nodes[up].children[side] = node;
        self.nodes[node].parent = up;
    }

    /// Sets `furthest` in the subtree of `node`, and returns that of `node`.
    fn set_furthest(&mut self, intervals: &[RawInterval], node: usize) -> usize {
        for child in self.nodes[node].children.into_iter().filter(|child| *child != NIL) {
            let below = self.set_furthest(intervals, child);
            if compare(&intervals[below].1, &intervals[self.nodes[node].furthest].1).is_gt() {
                self.nodes[node].furthest = below;
            }
        }
        self.nodes[node].furthest
    }

    /// Whether etcd's search finds one of the tree's `intervals` that overlaps the empty range `wanted`.
    pub(super) fn intersects(&self, intervals: &[RawInterval], wanted: KeyBounds<'_>) -> bool {
        self.subtree_intersects(intervals, self.root, wanted)
    }

    fn subtree_intersects(&self, intervals: &[RawInterval], node: usize, wanted: KeyBounds<'_>) -> bool {
        if node == NIL {
            return false;
        }
        let IntervalTreeNode { furthest, children, .. } = self.nodes[node];
        let (start, end) = &intervals[node];
        match compare_intervals(wanted, (start, end)) {
            Ordering::Equal => true,
            Ordering::Less => self.subtree_intersects(intervals, children[0], wanted),
            Ordering::Greater => {
                compare_intervals((start, &intervals[furthest].1), wanted).is_eq()
                    && children
                        .iter()
                        .any(|child| self.subtree_intersects(intervals, *child, wanted))
            }
        }
    }
}
