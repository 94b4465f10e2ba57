//! The read interface that the writer's tree and a pinned root share.

use super::{KeyMeta, ResumeKey};
use crate::proto::interval::RangeEnd;
use std::ops::ControlFlow;

/// Reads an index. [`Pinned`](super::Pinned) documents the methods.
pub trait KeyReader {
    /// The version of `key` that a read at `at_main` sees.
    fn get(&self, key: &[u8], at_main: i64) -> Option<KeyMeta>;

    /// One slice of the keys of an interval.
    fn range(
        &self,
        start: &[u8],
        end: RangeEnd<'_>,
        at_main: i64,
        visit: &mut dyn FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) -> Option<ResumeKey>;

    /// One slice of counting.
    fn count(&self, start: &[u8], end: RangeEnd<'_>, at_main: i64) -> (u64, Option<ResumeKey>);
}
