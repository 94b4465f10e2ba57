//! A set of watches, searched by the key of a change: exact keys by hash, ranges by the interval tree.

use super::interval_tree::{IntervalEnd, IntervalTree};
use crate::limits::WATCH_KEY_BYTES_FREE;
use hashbrown::HashMap;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The keys that a watch covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum WatchedKeyRange {
    /// One key.
    Key(Arc<[u8]>),
    /// A key range with an exclusive end.
    Range(Arc<[u8]>, IntervalEnd),
}

impl WatchedKeyRange {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match self {
            WatchedKeyRange::Key(own) => **own == *key,
            WatchedKeyRange::Range(start, end) => **start <= *key && end.as_deref().is_none_or(|end| key < end),
        }
    }

    fn bytes(&self) -> usize {
        match self {
            WatchedKeyRange::Key(key) => key.len(),
            WatchedKeyRange::Range(start, end) => start.len() + end.as_deref().map_or(0, <[u8]>::len),
        }
    }

    /// The bytes of this key range that count against the memory budget for watch keys.
    pub(super) fn charged_bytes(&self) -> usize {
        self.bytes().saturating_sub(WATCH_KEY_BYTES_FREE)
    }

    /// The other bytes, which count with the watch itself.
    pub(super) fn uncharged_bytes(&self) -> usize {
        self.bytes().min(WATCH_KEY_BYTES_FREE)
    }
}

/// Watches indexed by the key or key range that they cover. A watch is identified by its slab index.
pub(super) struct WatchSet {
    keys: HashMap<Arc<[u8]>, BTreeSet<u32>>,
    ranges: IntervalTree,
    members: BTreeSet<u32>,
}

impl WatchSet {
    pub(super) fn new() -> WatchSet {
        WatchSet {
            keys: HashMap::new(),
            ranges: IntervalTree::new(),
            members: BTreeSet::new(),
        }
    }

    /// The watches in the set, by slab index.
    pub(super) fn members(&self) -> &BTreeSet<u32> {
        &self.members
    }

    /// Adds a watch, which must not be in the set.
    pub(super) fn insert(&mut self, watch: u32, span: &WatchedKeyRange) {
        assert!(self.members.insert(watch), "watch {watch} is in the set twice");
        match span {
            WatchedKeyRange::Key(key) => {
                self.keys.entry(key.clone()).or_default().insert(watch);
            }
            WatchedKeyRange::Range(start, end) => self.ranges.insert(start, end, watch),
        }
    }

    /// Removes a watch, which must be in the set.
    pub(super) fn remove(&mut self, watch: u32, span: &WatchedKeyRange) {
        assert!(self.members.remove(&watch), "watch {watch} is not in the set");
        let removed = match span {
            WatchedKeyRange::Key(key) => {
                let watches = self.keys.get_mut(key);
                let removed = watches.is_some_and(|watches| watches.remove(&watch));
                if self.keys.get(key).is_some_and(|watches| watches.is_empty()) {
                    self.keys.remove(key);
                }
                removed
            }
            WatchedKeyRange::Range(start, end) => self.ranges.remove(start, end, watch),
        };
        assert!(removed, "watch {watch} is not indexed under its span");
    }

    /// Whether any watch covers `key`.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        let mut is_covered = self.keys.contains_key(key);
        if !is_covered {
            self.ranges.stab(key, &mut |_| is_covered = true);
        }
        is_covered
    }

    /// Calls `found` with every watch that covers `key`. Returns the number of search steps, as a measure of cost.
    pub(super) fn find(&self, key: &[u8], mut found: impl FnMut(u32)) -> usize {
        if let Some(watches) = self.keys.get(key) {
            watches.iter().for_each(|watch| found(*watch));
        }
        1 + self.ranges.stab(key, &mut found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_keys_and_ranges_until_they_are_removed() {
        let mut set = WatchSet::new();
        let spans = [
            WatchedKeyRange::Key(b"b"[..].into()),
            WatchedKeyRange::Key(b"b"[..].into()),
            WatchedKeyRange::Range(b"a"[..].into(), Some(b"c"[..].into())),
            WatchedKeyRange::Range(b"b"[..].into(), None),
        ];
        for (watch, span) in spans.iter().enumerate() {
            set.insert(watch as u32, span);
        }
        let find = |set: &WatchSet, key: &[u8]| {
            let mut found = Vec::new();
            set.find(key, |watch| found.push(watch));
            found.sort_unstable();
            found
        };
        assert_eq!(find(&set, b"b"), [0, 1, 2, 3]);
        assert_eq!(find(&set, b"a"), [2]);
        assert_eq!(find(&set, b"c"), [3]);
        for (watch, span) in spans.iter().enumerate() {
            set.remove(watch as u32, span);
        }
        assert!(find(&set, b"b").is_empty());
        assert!(set.members().is_empty() && set.keys.is_empty());
    }
}
