//! Remembers how many keys follow the latest pages of paginated lists.
//!
//! Every page reports the number of keys up to the end of its range. Counting them again for each page would make a
//! list quadratic in its length.

use crate::limits::{API_LIST_REMAINDER_KEY_BYTES, API_LIST_REMAINDERS};
use ringd_state_machine::mvcc::index::KeyIndexReader;
use ringd_state_machine::state::range::{RangeEvaluator, RangeRemainder};
use std::collections::VecDeque;

/// One serve core's remainders, oldest first. They never become wrong, because a revision is immutable.
#[derive(Default)]
pub(crate) struct ListRemainders(VecDeque<RangeRemainder>);

impl ListRemainders {
    /// Gives `run` its count if it is the next page of a remembered list.
    pub(super) fn continue_list(&mut self, run: &mut RangeEvaluator, keys: &impl KeyIndexReader) {
        if let Some(used) = self.0.iter().position(|remainder| run.continue_list(remainder, keys)) {
            self.0.remove(used);
        }
    }

    pub(super) fn remember(&mut self, remainder: RangeRemainder) {
        if remainder.bytes() <= API_LIST_REMAINDER_KEY_BYTES {
            self.0.drain(..(self.0.len() + 1).saturating_sub(API_LIST_REMAINDERS));
            self.0.push_back(remainder);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_proto::etcdserverpb::RangeRequest;
    use ringd_state_machine::mvcc::index::{IndexWriter, KeyIndexTree};
    use ringd_state_machine::mvcc::revision::Revision;
    use ringd_state_machine::state::range::RangeQueryResult;

    const KEYS: i64 = 20_000;

    fn key(number: i64) -> String {
        format!("k{number:05}")
    }

    /// Returns a page of 100 keys, and the number of steps that it took.
    fn page(
        remainders: &mut ListRemainders,
        keys: &impl KeyIndexReader,
        (start, end): (i64, &'static str),
        at_main: i64,
    ) -> (RangeQueryResult, usize) {
        let request = RangeRequest {
            key: key(start).into(),
            range_end: end.into(),
            limit: 100,
            ..Default::default()
        };
        let mut run = RangeEvaluator::resolved(&request, at_main, at_main);
        remainders.continue_list(&mut run, keys);
        let steps = 1 + std::iter::repeat_with(|| run.step(keys))
            .take_while(|done| !done)
            .count();
        run.remainder()
            .into_iter()
            .for_each(|remainder| remainders.remember(remainder));
        (run.finish(|_| &[]), steps)
    }

    #[test]
    fn later_pages_have_exact_counts_without_counting_again() {
        let mut writer = IndexWriter::new(KeyIndexTree::new(), ());
        for number in 0..KEYS {
            writer.put(key(number).as_bytes(), Revision::new(2, number as u32), 0, 0);
        }
        for number in (0..KEYS).step_by(10) {
            writer.delete(key(number).as_bytes(), Revision::new(3, number as u32));
        }
        writer.publish(());
        let index = writer.index().clone();
        let mut remainders = ListRemainders::default();
        let keys = index.pin();
        for start in (0..KEYS).step_by(100) {
            let (found, steps) = page(&mut remainders, &keys, (start, "l"), 2);
            assert_eq!((found.count, found.more), (KEYS - start, start + 100 < KEYS));
            assert_eq!(steps > 1, start == 0);
        }
        // Another revision, another end, and starts around the expected one.
        let others = [
            (100, "l", 3),
            (100, "k10000", 2),
            (0, "l", 2),
            (99, "l", 2),
            (101, "l", 2),
            (200, "l", 2),
        ];
        for (start, end, at_main) in others {
            page(&mut remainders, &keys, (0, "l"), 2);
            let expected = page(&mut ListRemainders::default(), &keys, (start, end), at_main).0;
            assert_eq!(page(&mut remainders, &keys, (start, end), at_main).0, expected);
        }
    }
}
