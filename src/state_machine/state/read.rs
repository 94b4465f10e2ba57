//! Helpers for evaluating requests: iteration over a whole key range, and access to prefetched key-values.

use crate::mvcc::index::{KeyIndexReader, KeyVersionMetadata};
use crate::mvcc::revision::Revision;
use bytes::Bytes;
use ringd_proto::interval::RangeEnd;
use std::cell::Cell;
use std::collections::HashMap;
use std::ops::ControlFlow;

/// Visits every key of a range, resuming the index scan as often as needed, until `visit` breaks.
pub fn for_each(
    keys: &impl KeyIndexReader,
    start: &[u8],
    end: &[u8],
    at_main: i64,
    mut visit: impl FnMut(&[u8], KeyVersionMetadata) -> ControlFlow<()>,
) {
    let end = RangeEnd::from_request(end);
    if end == RangeEnd::Single {
        // The writer's `get` finds a prefetched key without descending the tree.
        let _ = keys.get(start, at_main).map(|meta| visit(start, meta));
        return;
    }
    let broken = Cell::new(false);
    let mut visit = |key: &[u8], meta: KeyVersionMetadata| {
        let flow = visit(key, meta);
        broken.set(flow.is_break());
        flow
    };
    let mut resume = keys.range(start, end, at_main, &mut visit);
    while let Some(key) = resume.filter(|_| !broken.get()) {
        resume = keys.range(&key, end, at_main, &mut visit);
    }
}

/// Encoded key-values that were fetched in advance, because evaluating a request needs their values.
pub trait Records {
    /// The stored `mvccpb.KeyValue` of a revision.
    fn record(&self, revision: Revision) -> Option<&[u8]>;

    /// An owned copy of the encoded `KeyValue` at a revision. Shares the memory where possible.
    fn owned_record(&self, revision: Revision) -> Option<Bytes> {
        self.record(revision).map(Bytes::copy_from_slice)
    }
}

impl Records for HashMap<Revision, Bytes> {
    fn record(&self, revision: Revision) -> Option<&[u8]> {
        self.get(&revision).map(|bytes| &bytes[..])
    }

    fn owned_record(&self, revision: Revision) -> Option<Bytes> {
        self.get(&revision).cloned()
    }
}

/// An empty set of prefetched key-values, for requests that need none.
pub struct NoPrefetchedValues;

impl Records for NoPrefetchedValues {
    fn record(&self, _: Revision) -> Option<&[u8]> {
        None
    }
}
