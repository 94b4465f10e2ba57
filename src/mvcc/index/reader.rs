//! The read interface that the writer's tree and a pinned root share.

use super::{KeyMeta, ResumeKey};
use crate::proto::interval::RangeEnd;
use std::ops::ControlFlow;

/// Reads an index. [`PinnedIndex`](super::Pinned) documents the methods.
pub trait KeyReader {
    /// The version of `key` that a read at `at_main` sees.
    fn get(&self, key: &[u8], at_main: i64) -> Option<KeyMeta>;

    /// Visits one slice of the keys from `start` to `end`. Returns the key to resume from, if any.
    fn range(
        &self,
        start: &[u8],
        end: RangeEnd<'_>,
        at_main: i64,
        visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) -> Option<ResumeKey>;

    /// Counts one slice of the keys from `start` to `end`. Also returns the key to resume from, if any.
    fn count(&self, start: &[u8], end: RangeEnd<'_>, at_main: i64) -> (u64, Option<ResumeKey>);
}
