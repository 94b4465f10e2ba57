//! Sets of pages stored as runs of contiguous pages, indexed by length to find a run near the start of the file.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Candidates tried in a search for contiguous pages, among runs of about the requested length that may be too short.
const FIT_TRIES: usize = 64;

/// A set of page numbers, stored as maximal runs of contiguous pages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PageRangeSet {
    /// Maps the first page of each contiguous run to its length in pages. Runs are never adjacent and never overlap.
    runs: BTreeMap<u32, u32>,
    /// The first pages of the contiguous runs, grouped by `ilog2` of the run's length.
    classes: [BTreeSet<u32>; 32],
    pages: u32,
}

impl PageRangeSet {
    /// The number of pages in the set.
    pub(super) fn pages(&self) -> u32 {
        self.pages
    }

    /// The runs of contiguous pages as (first page, length), ascending.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (u32, u32)> + '_ {
        self.runs.iter().map(|(&start, &length)| (start, length))
    }

    /// The run of contiguous pages with the highest page numbers.
    pub(super) fn last(&self) -> Option<(u32, u32)> {
        self.iter().next_back()
    }

    /// The runs of at least `length` contiguous pages, in no particular order.
    pub(super) fn at_least(&self, length: u32) -> impl Iterator<Item = (u32, u32)> + '_ {
        let classes = &self.classes[class(length)..];
        let runs = classes.iter().flatten().map(|&start| (start, self.runs[&start]));
        runs.filter(move |&(_, found)| found >= length)
    }

    /// Whether all of these pages are in the set.
    pub(super) fn contains(&self, start: u32, length: u32) -> bool {
        self.run_before(start)
            .is_some_and(|(found, run)| found + run >= start + length)
    }

    /// Whether none of these pages is in the set.
    pub(super) fn disjoint(&self, start: u32, length: u32) -> bool {
        let inside = self.runs.range(start..start + length).next().is_some();
        !inside && self.run_before(start).is_none_or(|(found, run)| found + run <= start)
    }

    /// How many of these pages are in the set.
    pub(super) fn count_in(&self, pages: Range<u32>) -> u32 {
        self.within(pages).map(|overlap| overlap.end - overlap.start).sum()
    }

    /// The parts of this range that are in the set, ascending.
    pub(super) fn within(&self, pages: Range<u32>) -> impl Iterator<Item = Range<u32>> + '_ {
        let from = self.run_before(pages.start).map_or(pages.start, |(start, _)| start);
        let runs = self.runs.range(from..pages.end);
        runs.map(move |(&start, &length)| start.max(pages.start)..(start + length).min(pages.end))
            .filter(|overlap| !overlap.is_empty())
    }

    /// The last run of contiguous pages that starts at or before page `start`.
    fn run_before(&self, start: u32) -> Option<(u32, u32)> {
        self.runs
            .range(..=start)
            .next_back()
            .map(|(&start, &length)| (start, length))
    }

    fn add(&mut self, start: u32, length: u32) {
        self.runs.insert(start, length);
        self.classes[class(length)].insert(start);
        self.pages += length;
    }

    fn take(&mut self, start: u32) -> u32 {
        let length = self.runs.remove(&start).expect("a run starts here");
        self.classes[class(length)].remove(&start);
        self.pages -= length;
        length
    }

    /// The highest run of contiguous pages below `end` that are in this set and not in `other`.
    pub(super) fn last_without(&self, other: &PageRangeSet, mut end: u32) -> Option<Range<u32>> {
        loop {
            let (start, length) = self.run_before(end.checked_sub(1)?)?;
            end = end.min(start + length);
            match other.run_before(end - 1) {
                Some((covered, length)) if covered + length >= end => end = covered,
                Some((covered, length)) => return Some(start.max(covered + length)..end),
                None => return Some(start..end),
            }
        }
    }

    /// Adds a range of pages, none of which may be in the set already.
    pub(super) fn insert(&mut self, mut start: u32, mut length: u32) {
        assert!(
            length > 0 && self.disjoint(start, length),
            "pages {start}+{length} are in the set already"
        );
        if let Some((before, run)) = self.run_before(start)
            && before + run == start
        {
            length += self.take(before);
            start = before;
        }
        if self.runs.contains_key(&(start + length)) {
            length += self.take(start + length);
        }
        self.add(start, length);
    }

    /// Removes a range of pages, all of which must be in the set.
    pub(super) fn remove(&mut self, start: u32, length: u32) {
        assert!(
            length > 0 && self.contains(start, length),
            "pages {start}+{length} are not in the set"
        );
        let (run_start, _) = self.run_before(start).expect("contains");
        let run = self.take(run_start);
        if run_start < start {
            self.add(run_start, start - run_start);
        }
        let end = start + length;
        let run_end = run_start + run;
        if end < run_end {
            self.add(end, run_end - end);
        }
    }

    /// Removes these pages, whether or not they are in the set.
    pub(super) fn subtract(&mut self, pages: Range<u32>) {
        let from = self.run_before(pages.start).map_or(pages.start, |(start, _)| start);
        let runs: Vec<(u32, u32)> = self
            .runs
            .range(from..pages.end)
            .map(|(&start, &length)| (start, length))
            .collect();
        for (start, length) in runs {
            let low = start.max(pages.start);
            let high = (start + length).min(pages.end);
            if low < high {
                self.remove(low, high - low);
            }
        }
    }

    /// Adds these pages, whether or not they are in the set.
    pub(super) fn unite(&mut self, pages: Range<u32>) {
        self.subtract(pages.clone());
        self.insert(pages.start, pages.end - pages.start);
    }

    /// Finds at least `length` contiguous pages near the start of the file, and returns the first. Not always the
    /// lowest such run: only the first run of each size class is considered.
    pub(super) fn fit(&self, length: u32) -> Option<u32> {
        self.sure_fit(length).or_else(|| self.close_fit(length))
    }

    /// Like `fit`, but also takes a run that is barely long enough if it comes first.
    pub(super) fn lowest_fit(&self, length: u32) -> Option<u32> {
        self.sure_fit(length).into_iter().chain(self.close_fit(length)).min()
    }

    fn sure_fit(&self, length: u32) -> Option<u32> {
        let sure = class(length) + usize::from(!length.is_power_of_two());
        let firsts = self
            .classes
            .iter()
            .skip(sure)
            .filter_map(|class| class.first().copied());
        firsts.min()
    }

    fn close_fit(&self, length: u32) -> Option<u32> {
        let close = self.classes[class(length)].iter().take(FIT_TRIES);
        close.copied().find(|start| self.runs[start] >= length)
    }
}

/// The size class of a run of `length` pages: the position of the highest set bit.
fn class(length: u32) -> usize {
    assert!(length > 0);
    length.ilog2() as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn finds_low_runs_that_fit() {
        let mut set = PageRangeSet::default();
        for (start, length) in [(2, 1), (10, 3), (20, 5), (40, 4), (100, 64)] {
            set.insert(start, length);
        }
        assert_eq!(set.fit(1), Some(2));
        assert_eq!(set.fit(2), Some(10));
        assert_eq!(set.fit(4), Some(20));
        assert_eq!(set.fit(5), Some(100), "from a class that always fits");
        assert_eq!(set.fit(64), Some(100));
        assert_eq!(set.fit(65), None);
        assert_eq!(set.at_least(4).count(), 3);
        set.remove(100, 64);
        assert_eq!(set.fit(5), Some(20));
    }

    proptest! {
        #[test]
        fn last_without_finds_the_highest_run_of_the_difference(
            pages in prop::collection::vec(0u8..4, 1..40),
            end in 0u32..42,
        ) {
            let mut set = PageRangeSet::default();
            let mut other = PageRangeSet::default();
            for (page, bits) in (0..).zip(&pages) {
                if bits & 1 != 0 { set.insert(page, 1); }
                if bits & 2 != 0 { other.insert(page, 1); }
            }
            let is_wanted = |page: &u32| pages.get(*page as usize) == Some(&1);
            let expected = (0..end).rfind(is_wanted).map(|last| {
                (0..=last).rev().take_while(is_wanted).last().unwrap_or(last)..last + 1
            });
            prop_assert_eq!(set.last_without(&other, end), expected);
        }

        #[test]
        fn behaves_as_a_set_of_pages(steps in prop::collection::vec((0u8..4, 0u32..120, 1u32..12), 1..60)) {
            let mut set = PageRangeSet::default();
            let mut model = BTreeSet::new();
            for (what, start, length) in steps {
                let pages = start..start + length;
                prop_assert_eq!(set.contains(start, length), pages.clone().all(|page| model.contains(&page)));
                prop_assert_eq!(set.disjoint(start, length), pages.clone().all(|page| !model.contains(&page)));
                let inside = pages.clone().filter(|page| model.contains(page)).count();
                prop_assert_eq!(set.count_in(pages.clone()) as usize, inside);
                match what {
                    0 if set.disjoint(start, length) => set.insert(start, length),
                    1 if set.contains(start, length) => set.remove(start, length),
                    2 => set.unite(pages.clone()),
                    3 => set.subtract(pages.clone()),
                    _ => continue,
                }
                for page in pages {
                    if what % 2 == 0 { model.insert(page); } else { model.remove(&page); }
                }
                let pages: Vec<u32> = set.iter().flat_map(|(start, length)| start..start + length).collect();
                prop_assert_eq!(&pages, &model.iter().copied().collect::<Vec<_>>());
                prop_assert_eq!(set.pages() as usize, pages.len());
                let runs: Vec<_> = set.iter().collect();
                prop_assert!(runs.windows(2).all(|pair| pair[0].0 + pair[0].1 < pair[1].0));
                prop_assert_eq!(set.classes.iter().map(BTreeSet::len).sum::<usize>(), set.runs.len());
            }
        }
    }
}
