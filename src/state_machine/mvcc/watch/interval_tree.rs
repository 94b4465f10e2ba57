//! An interval tree of watched key ranges: an AVL tree in which each node stores the largest end in its subtree.
//!
//! Watches on the same interval share a node. With n intervals, `insert` and `remove` take O(log n) steps, and `stab`
//! takes O(log n) plus about one step per interval found. Clients choose the keys and their order, so these bounds,
//! which also limit the recursion, must hold in the worst case.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The exclusive end of an interval; `None` if unbounded.
pub(super) type IntervalEnd = Option<Arc<[u8]>>;

type Subtree = Option<Box<IntervalTreeNode>>;

const LEFT: usize = 0;
const RIGHT: usize = 1;

struct IntervalTreeNode {
    start: Arc<[u8]>,
    end: IntervalEnd,
    /// The largest interval end in this subtree.
    furthest: IntervalEnd,
    height: u8,
    children: [Subtree; 2],
    watches: BTreeSet<u32>,
}

/// Finds the watches whose key range contains a key.
pub(super) struct IntervalTree {
    root: Subtree,
}

fn compare_ends(one: &IntervalEnd, other: &IntervalEnd) -> Ordering {
    match (one, other) {
        (None, None) => Ordering::Equal,
        (None, Some(_)) => Ordering::Greater,
        (Some(_), None) => Ordering::Less,
        (Some(one), Some(other)) => one.cmp(other),
    }
}

/// Whether an interval with this end reaches beyond `key`.
fn reaches(end: &IntervalEnd, key: &[u8]) -> bool {
    end.as_ref().is_none_or(|end| key < &**end)
}

impl IntervalTree {
    pub(super) fn new() -> IntervalTree {
        IntervalTree { root: None }
    }

    /// Adds a watch to the interval `start..end`.
    pub(super) fn insert(&mut self, start: &Arc<[u8]>, end: &IntervalEnd, watch: u32) {
        insert(&mut self.root, start, end, watch);
    }

    /// Removes a watch from the interval `start..end`. Returns whether it was present.
    pub(super) fn remove(&mut self, start: &[u8], end: &IntervalEnd, watch: u32) -> bool {
        remove(&mut self.root, start, end, watch)
    }

    /// Calls `found` for each watch whose interval contains `key`. Returns the number of nodes visited.
    pub(super) fn stab(&self, key: &[u8], found: &mut impl FnMut(u32)) -> usize {
        stab(&self.root, key, found)
    }
}

impl IntervalTreeNode {
    /// The child under which an interval belongs; `None` if it is this node's.
    fn side_of(&self, start: &[u8], end: &IntervalEnd) -> Option<usize> {
        match start.cmp(&self.start).then_with(|| compare_ends(end, &self.end)) {
            Ordering::Less => Some(LEFT),
            Ordering::Equal => None,
            Ordering::Greater => Some(RIGHT),
        }
    }

    fn height_of(&self, side: usize) -> u8 {
        self.children[side].as_ref().map_or(0, |child| child.height)
    }

    /// Derives `height` and `furthest` from the children.
    fn update(&mut self) {
        self.height = 1 + self.height_of(LEFT).max(self.height_of(RIGHT));
        let mut furthest = &self.end;
        for child in self.children.iter().flatten() {
            if compare_ends(&child.furthest, furthest).is_gt() {
                furthest = &child.furthest;
            }
        }
        self.furthest = furthest.clone();
    }

    /// Moves the child on `side` into this node's place.
    fn rotate(&mut self, side: usize) {
        let Some(mut other) = self.children[side].take() else {
            return;
        };
        self.children[side] = other.children[1 - side].take();
        self.update();
        std::mem::swap(self, &mut other);
        self.children[1 - side] = Some(other);
        self.update();
    }

    /// Restores the invariants after the height of one child has changed by at most one.
    fn rebalance(&mut self) {
        let high = if self.height_of(LEFT) > self.height_of(RIGHT) {
            LEFT
        } else {
            RIGHT
        };
        if self.height_of(high) <= self.height_of(1 - high) + 1 {
            return self.update();
        }
        if let Some(child) = &mut self.children[high]
            && child.height_of(1 - high) > child.height_of(high)
        {
            child.rotate(1 - high);
        }
        self.rotate(high);
    }
}

fn stab(tree: &Subtree, key: &[u8], found: &mut impl FnMut(u32)) -> usize {
    let Some(node) = tree else { return 0 };
    if !reaches(&node.furthest, key) {
        return 1;
    }
    let mut visited = 1 + stab(&node.children[LEFT], key, found);
    if &*node.start <= key {
        if reaches(&node.end, key) {
            node.watches.iter().for_each(|watch| found(*watch));
        }
        visited += stab(&node.children[RIGHT], key, found);
    }
    visited
}

fn insert(tree: &mut Subtree, start: &Arc<[u8]>, end: &IntervalEnd, watch: u32) {
    let node = tree.get_or_insert_with(|| {
        Box::new(IntervalTreeNode {
            start: start.clone(),
            end: end.clone(),
            furthest: end.clone(),
            height: 1,
            children: [None, None],
            watches: BTreeSet::new(),
        })
    });
    match node.side_of(start, end) {
        Some(side) => insert(&mut node.children[side], start, end, watch),
        None => _ = node.watches.insert(watch),
    }
    node.rebalance();
}

fn remove(tree: &mut Subtree, start: &[u8], end: &IntervalEnd, watch: u32) -> bool {
    let Some(node) = tree else { return false };
    let was_present = match node.side_of(start, end) {
        Some(side) => remove(&mut node.children[side], start, end, watch),
        None => node.watches.remove(&watch),
    };
    if node.watches.is_empty() {
        let Some(mut successor) = take_first(&mut node.children[RIGHT]) else {
            *tree = node.children[LEFT].take();
            return was_present;
        };
        successor.children = std::mem::take(&mut node.children);
        *node = successor;
    }
    node.rebalance();
    was_present
}

/// Detaches the node of the first interval.
fn take_first(tree: &mut Subtree) -> Subtree {
    let node = tree.as_mut()?;
    let Some(first) = take_first(&mut node.children[LEFT]) else {
        let rest = node.children[RIGHT].take();
        return std::mem::replace(tree, rest);
    };
    node.rebalance();
    Some(first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn found(tree: &IntervalTree, key: &[u8]) -> Vec<u32> {
        let mut watches = Vec::new();
        tree.stab(key, &mut |watch| watches.push(watch));
        watches.sort_unstable();
        watches
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(0u8..3, 0..4)
    }

    proptest! {
        #[test]
        fn stab_matches_a_linear_search(
            steps in prop::collection::vec(
                (key(), prop::option::of(key()), any::<bool>(), any::<prop::sample::Index>()),
                1..120,
            ),
            probes in prop::collection::vec(key(), 20),
        ) {
            let mut tree = IntervalTree::new();
            let mut list: Vec<(Arc<[u8]>, IntervalEnd, u32)> = Vec::new();
            for (number, (start, end, remove, which)) in steps.into_iter().enumerate() {
                if remove && !list.is_empty() {
                    let (start, end, watch) = list.swap_remove(which.index(list.len()));
                    prop_assert!(tree.remove(&start, &end, watch));
                    prop_assert!(!tree.remove(&start, &end, watch));
                } else {
                    let start: Arc<[u8]> = start.into();
                    let end: IntervalEnd = end.map(Into::into);
                    tree.insert(&start, &end, number as u32);
                    list.push((start, end, number as u32));
                }
                balanced_height(&tree.root);
            }
            for probe in probes {
                let mut expected: Vec<u32> = list
                    .iter()
                    .filter(|(start, end, _)| **start <= *probe && end.as_ref().is_none_or(|end| *probe < **end))
                    .map(|(_, _, watch)| *watch)
                    .collect();
                expected.sort_unstable();
                prop_assert_eq!(found(&tree, &probe), expected);
            }
            for (start, end, watch) in list {
                prop_assert!(tree.remove(&start, &end, watch));
            }
            prop_assert!(tree.root.is_none());
        }
    }

    /// Sorted insertion is the worst case for an unbalanced tree.
    #[test]
    fn stab_visits_few_nodes_in_a_large_tree() {
        let mut tree = IntervalTree::new();
        for number in 0..20_000u32 {
            let start: Arc<[u8]> = format!("/registry/{number:05}/").into_bytes().into();
            let end: IntervalEnd = Some(format!("/registry/{number:05}0").into_bytes().into());
            tree.insert(&start, &end, number);
        }
        let mut watches = 0;
        let visited = tree.stab(b"/registry/12345/pod", &mut |watch| {
            assert_eq!(watch, 12_345);
            watches += 1;
        });
        assert_eq!(watches, 1);
        assert!(visited <= 100, "{visited} nodes visited");
    }

    fn balanced_height(tree: &Subtree) -> u8 {
        let Some(node) = tree else { return 0 };
        let [left, right] = node.children.each_ref().map(balanced_height);
        assert!(left.abs_diff(right) <= 1);
        1 + left.max(right)
    }

    /// These keys sort like the outputs of a xorshift generator, so a treap with those priorities would become a list.
    #[test]
    fn chosen_keys_cannot_unbalance_the_tree() {
        let mut tree = IntervalTree::new();
        let mut random = 0x9e37_79b9_7f4a_7c15_u64;
        for watch in 0..2000 {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            tree.insert(&random.to_be_bytes().into(), &None, watch);
        }
        let visited = tree.stab(b"", &mut |_| {});
        assert!(visited <= 16, "{visited} nodes visited");
    }

    /// The budget counts only the keys of current watches.
    #[test]
    fn removed_interval_releases_its_keys() {
        let mut tree = IntervalTree::new();
        let keys = Vec::from_iter((0..20u8).map(|byte| Arc::<[u8]>::from([byte])));
        keys.chunks(2)
            .for_each(|pair| tree.insert(&pair[0], &Some(pair[1].clone()), 0));
        for pair in keys.chunks(2).rev() {
            assert!(tree.remove(&pair[0], &Some(pair[1].clone()), 0));
            assert!(pair.iter().all(|key| Arc::strong_count(key) == 1));
        }
    }
}
