//! Measures key-values from the index, so that a list which exceeds the caches reads its pages only to send them.

use ringd_proto::interval::RangeEnd;
use ringd_state_machine::mvcc::index::{KeyIndexReader, KeyVersionMetadata, PinnedIndex, ResumeKey};
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use rustc_hash::FxHashMap;
use std::cell::RefCell;
use std::ops::ControlFlow;

/// The encoded lengths of records.
pub(super) type RecordLengths = FxHashMap<Revision, usize>;

/// An index that notes the length of each record which a range visits, unless its key has changed since.
pub(super) struct MeasuringIndex<'a> {
    pub index: PinnedIndex<'a, View>,
    pub lengths: RefCell<&'a mut RecordLengths>,
}

impl KeyIndexReader for MeasuringIndex<'_> {
    fn get(&self, key: &[u8], at_main: i64) -> Option<KeyVersionMetadata> {
        self.index.get(key, at_main)
    }

    fn range(
        &self,
        start: &[u8],
        end: RangeEnd<'_>,
        at_main: i64,
        visit: &mut dyn FnMut(&[u8], KeyVersionMetadata) -> ControlFlow<()>,
    ) -> Option<ResumeKey> {
        self.index.range(start, end, at_main, |key, meta| {
            if let Some(value_length) = self.index.value_length(key, meta.revision) {
                let record = KeyValueView {
                    key,
                    create_revision: meta.create_revision,
                    mod_revision: meta.revision.main,
                    version: meta.version,
                    value: &[],
                    lease: meta.lease,
                };
                self.lengths
                    .borrow_mut()
                    .insert(meta.revision, record.encoded_length_with(value_length));
            }
            visit(key, meta)
        })
    }

    fn count(&self, start: &[u8], end: RangeEnd<'_>, at_main: i64) -> (u64, Option<ResumeKey>) {
        self.index.count(start, end, at_main)
    }

    fn newest_value_length(&self, key: &[u8]) -> usize {
        self.index.newest_value_length(key)
    }
}
