//! etcd's search tree of a user's intervals, for the one question that its shape answers: whether an interval without
//! keys, whose end lies before its start, is permitted.
//!
//! Such a request does nothing by itself, but it may stand in a transaction that does. Members of etcd and of ringd
//! would hold different data if they did not refuse the same ones, so the tree is made in the same way: a red-black
//! tree, by starts and then by ends, in the order in which roles and their permissions are stored.

use std::cmp::Ordering;

/// No node.
const NIL: usize = usize::MAX;

/// A start and an end, of which an empty one lies behind all keys.
type Interval<'a> = (&'a [u8], &'a [u8]);

struct Node<'a> {
    interval: Interval<'a>,
    parent: usize,
    /// Left and right.
    children: [usize; 2],
    is_red: bool,
}

/// See the module's description.
pub(super) struct SearchTree<'a> {
    nodes: Vec<Node<'a>>,
    root: usize,
}

/// Empty keys are behind all others.
fn compare(one: &[u8], other: &[u8]) -> Ordering {
    one.is_empty().cmp(&other.is_empty()).then_with(|| one.cmp(other))
}

/// Where an interval lies of another: before it, behind it, or over it. As etcd has it, also of one without keys.
fn place(one: Interval<'_>, other: Interval<'_>) -> Ordering {
    if compare(one.0, other.0).is_lt() && compare(one.1, other.0).is_le() {
        Ordering::Less
    } else if compare(one.0, other.1).is_ge() {
        Ordering::Greater
    } else {
        Ordering::Equal
    }
}

impl<'a> SearchTree<'a> {
    /// The tree that comes of adding these in their order.
    pub fn new(intervals: impl Iterator<Item = Interval<'a>>) -> SearchTree<'a> {
        let mut tree = SearchTree {
            nodes: Vec::new(),
            root: NIL,
        };
        intervals.for_each(|interval| tree.insert(interval));
        tree
    }

    fn insert(&mut self, interval: Interval<'a>) {
        let new = self.nodes.len();
        let (mut parent, mut at, mut side) = (NIL, self.root, 0);
        while at != NIL {
            let (start, end) = self.nodes[at].interval;
            let order = compare(interval.0, start).then_with(|| compare(interval.1, end));
            side = usize::from(order.is_ge());
            (parent, at) = (at, self.nodes[at].children[side]);
        }
        self.nodes.push(Node {
            interval,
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
            let above = self.nodes[parent].parent;
            let side = usize::from(self.nodes[above].children[1] == parent);
            let uncle = self.nodes[above].children[1 - side];
            if self.is_red(uncle) {
                (self.nodes[parent].is_red, self.nodes[uncle].is_red) = (false, false);
                self.nodes[above].is_red = true;
                node = above;
                continue;
            }
            if self.nodes[parent].children[1 - side] == node {
                node = parent;
                self.rotate(node, side);
            }
            let parent = self.nodes[node].parent;
            self.nodes[parent].is_red = false;
            self.nodes[above].is_red = true;
            self.rotate(above, 1 - side);
        }
        self.nodes[self.root].is_red = false;
    }

    /// Moves a node down to a side; its child of the other side takes its place.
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

    /// The last end of a node and those below it.
    fn last_end(&self, node: usize) -> &'a [u8] {
        let Node { interval, children, .. } = &self.nodes[node];
        let below = children.iter().filter(|child| **child != NIL);
        let ends = below.map(|child| self.last_end(*child));
        ends.fold(
            interval.1,
            |last, end| if compare(end, last).is_gt() { end } else { last },
        )
    }

    /// Whether the search for what lies over an interval without keys finds anything.
    pub fn finds(&self, wanted: Interval<'_>) -> bool {
        self.finds_below(self.root, wanted)
    }

    fn finds_below(&self, node: usize, wanted: Interval<'_>) -> bool {
        if node == NIL {
            return false;
        }
        let Node { interval, children, .. } = &self.nodes[node];
        match place(wanted, *interval) {
            Ordering::Equal => true,
            Ordering::Less => self.finds_below(children[0], wanted),
            Ordering::Greater => {
                place((interval.0, self.last_end(node)), wanted).is_eq()
                    && children.iter().any(|child| self.finds_below(*child, wanted))
            }
        }
    }
}
