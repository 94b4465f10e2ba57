//! The read interface that the writer's index tree and a reader's pinned index share.

use super::{KeyVersionMetadata, ResumeKey};
use ringd_proto::interval::RangeEnd;
use std::ops::ControlFlow;

/// Reads an index. [`PinnedIndex`](super::PinnedIndex) documents the methods.
pub trait KeyIndexReader {
    /// The version of `key` that a read at `at_main` sees.
    fn get(&self, key: &[u8], at_main: i64) -> Option<KeyVersionMetadata>;

    /// Visits a bounded number of the keys from `start` to `end`. Returns the key to resume from, if any.
    fn range(
        &self,
        start: &[u8],
        end: RangeEnd<'_>,
        at_main: i64,
        visit: &mut dyn FnMut(&[u8], KeyVersionMetadata) -> ControlFlow<()>,
    ) -> Option<ResumeKey>;

    /// Counts the keys from `start` to `end`, with bounded work. Also returns the key to resume from, if any.
    fn count(&self, start: &[u8], end: RangeEnd<'_>, at_main: i64) -> (u64, Option<ResumeKey>);

    /// The length of the last value that was written to `key`, even after this state; 0 if the key was deleted.
    fn newest_value_length(&self, key: &[u8]) -> usize;
}
