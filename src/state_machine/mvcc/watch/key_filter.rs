//! A small superset of the keys that one serve core's clients watch. A write to other keys need not wake that
//! thread.

use super::set::WatchedKeyRange;
use crate::limits::{WATCH_FILTER_KEY_BYTES, WATCH_FILTER_RANGES};

/// Sorted, disjoint ranges of key prefixes. A key matches if its first [`WATCH_FILTER_KEY_BYTES`] bytes lie in one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchedPrefixFilter(Vec<KeyPrefixRange>);

/// A range of key prefixes; both bounds are inclusive.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPrefixRange {
    first: Box<[u8]>,
    last: Box<[u8]>,
}

fn truncated(key: &[u8]) -> &[u8] {
    &key[..key.len().min(WATCH_FILTER_KEY_BYTES)]
}

impl WatchedPrefixFilter {
    /// Whether the filter matches no key.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `key` may be watched.
    pub fn matches(&self, key: &[u8]) -> bool {
        let key = truncated(key);
        let next = self.0.partition_point(|range| *range.last < *key);
        self.0.get(next).is_some_and(|range| *range.first <= *key)
    }

    /// Extends the filter to a watch's key or key range. Returns whether it changed.
    pub(super) fn insert(&mut self, span: &WatchedKeyRange) -> bool {
        let (first, last) = match span {
            WatchedKeyRange::Key(key) => (truncated(key), truncated(key)),
            WatchedKeyRange::Range(start, Some(end)) => (truncated(start), truncated(end)),
            WatchedKeyRange::Range(start, None) => (truncated(start), &[0xff; WATCH_FILTER_KEY_BYTES][..]),
        };
        let from = self.0.partition_point(|range| *range.last < *first);
        let until = self.0.partition_point(|range| *range.first <= *last).max(from);
        let merged = match &self.0[from..until] {
            [only] if *only.first <= *first && *last <= *only.last => return false,
            overlapping => KeyPrefixRange {
                first: (overlapping.first().map_or(first, |range| first.min(&range.first))).into(),
                last: (overlapping.last().map_or(last, |range| last.max(&range.last))).into(),
            },
        };
        self.0.splice(from..until, [merged]);
        if self.0.len() > WATCH_FILTER_RANGES {
            self.merge_nearest();
        }
        true
    }

    /// Merges the two closest prefix ranges: those whose facing bounds share the longest prefix.
    fn merge_nearest(&mut self) {
        let shared_bytes = |left: &usize| {
            let bytes = self.0[*left].last.iter().zip(&self.0[left + 1].first);
            bytes.take_while(|(one, other)| one == other).count()
        };
        if let Some(left) = (0..self.0.len() - 1).max_by_key(shared_bytes) {
            self.0[left].last = self.0.remove(left + 1).last;
        }
    }
}

/// Keeps a [`WatchedPrefixFilter`] up to date as watches are added and removed.
#[derive(Default)]
pub(super) struct PrefixFilterUpdater {
    filter: WatchedPrefixFilter,
    /// The number of watches removed since the key filter was last rebuilt.
    removed: usize,
    has_changed: bool,
}

impl PrefixFilterUpdater {
    pub(super) fn filter(&self) -> &WatchedPrefixFilter {
        &self.filter
    }

    pub(super) fn watch_added(&mut self, span: &WatchedKeyRange) {
        self.has_changed |= self.filter.insert(span);
    }

    pub(super) fn watch_removed(&mut self) {
        self.removed += 1;
    }

    /// Returns whether the filter has changed since the last call. Rebuilds it from the `remaining` watches once as
    /// many have been removed, which keeps the cost per removal constant.
    pub(super) fn refresh<'a>(&mut self, remaining: impl ExactSizeIterator<Item = &'a WatchedKeyRange>) -> bool {
        if self.removed >= remaining.len().max(1) {
            let before = std::mem::take(self);
            remaining.for_each(|span| self.watch_added(span));
            self.has_changed = before.has_changed || before.filter != self.filter;
        }
        std::mem::take(&mut self.has_changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn prefix(start: &str, end: &str) -> WatchedKeyRange {
        WatchedKeyRange::Range(start.as_bytes().into(), Some(end.as_bytes().into()))
    }

    /// Keys that differ before, at and after the length to which the filter truncates keys.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let padding = prop::sample::select(vec![0, WATCH_FILTER_KEY_BYTES - 2]);
        let bytes = || prop::sample::select(vec![0, 1, 2, 0xfe, 0xff]);
        (bytes(), padding, prop::collection::vec(bytes(), 1..5))
            .prop_map(|(byte, padding, rest)| [vec![byte; padding], rest].concat())
    }

    fn span() -> impl Strategy<Value = WatchedKeyRange> {
        prop_oneof![
            60 => key().prop_map(|key| WatchedKeyRange::Key(key.into())),
            4 => (key(), key()).prop_map(|(start, rest)| {
                let end = [&start[..], &rest[..]].concat();
                WatchedKeyRange::Range(start.into(), Some(end.into()))
            }),
            1 => key().prop_map(|start| WatchedKeyRange::Range(start.into(), None)),
        ]
    }

    proptest! {
        #[test]
        fn every_watched_key_matches(
            spans in prop::collection::vec(span(), 0..200),
            keys in prop::collection::vec(key(), 200),
        ) {
            let mut filter = WatchedPrefixFilter::default();
            for span in &spans {
                let before = filter.clone();
                let has_changed = filter.insert(span);
                prop_assert!(has_changed || filter == before);
                prop_assert!(filter.0.len() <= WATCH_FILTER_RANGES);
            }
            for key in keys.iter().filter(|key| spans.iter().any(|span| span.contains(key))) {
                prop_assert!(filter.matches(key), "{key:?}");
            }
        }
    }

    #[test]
    fn many_single_keys_do_not_widen_the_filter_to_other_prefixes() {
        let mut filter = WatchedPrefixFilter::default();
        filter.insert(&prefix("/registry/pods/", "/registry/pods0"));
        for number in 0..1000 {
            filter.insert(&WatchedKeyRange::Key(
                format!("/registry/leases/{number}").as_bytes().into(),
            ));
        }
        assert!(filter.matches(b"/registry/pods/a") && filter.matches(b"/registry/leases/77"));
        assert!(!filter.matches(b"/registry/minions/a") && !filter.matches(b"/registry/secrets/a"));
    }

    #[test]
    fn the_filter_shrinks_when_watches_are_removed() {
        let kept = prefix("a", "b");
        let removed = prefix("x", "y");
        let mut tracker = PrefixFilterUpdater::default();
        [&kept, &removed].into_iter().for_each(|span| tracker.watch_added(span));
        assert!(tracker.refresh([&kept, &removed].into_iter()));
        assert!(!tracker.refresh([&kept, &removed].into_iter()));
        tracker.watch_removed();
        assert!(tracker.refresh([&kept].into_iter()));
        assert!(tracker.filter().matches(b"a1") && !tracker.filter().matches(b"x1"));
        tracker.watch_removed();
        assert!(tracker.refresh([].into_iter()) && tracker.filter().is_empty());
    }
}
