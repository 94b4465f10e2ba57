//! The copies of records that a serve core holds for a long read. `gather` makes them.

use super::memory::SpareMemory;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use std::cell::Cell;

/// A revision, and the end of its record among the bytes. The record begins where the previous one ends.
#[derive(Clone, Copy)]
pub(super) struct GatheredEntry {
    main: i64,
    sub: u32,
    end: u32,
}

impl GatheredEntry {
    pub(super) fn new(Revision { main, sub }: Revision) -> GatheredEntry {
        GatheredEntry { main, sub, end: 0 }
    }

    pub(super) fn revision(&self) -> Revision {
        Revision::new(self.main, self.sub)
    }
}

/// Encoded records by revision. Records are immutable, so any read of the same store may use them.
pub(super) struct GatheredRecords {
    /// In revision order. Only the first `filled` have an end, and a skipped record has no bytes.
    entries: Vec<GatheredEntry>,
    filled: usize,
    bytes: Vec<u8>,
    /// The record that the read needs last.
    last: Revision,
    is_finished: Cell<bool>,
    was_used: Cell<bool>,
    memory: SpareMemory,
}

impl GatheredRecords {
    /// Makes room for `bytes_max` of the records of the sorted `entries`. `memory` covers both.
    pub(super) fn new(
        entries: Vec<GatheredEntry>,
        last: Revision,
        bytes_max: usize,
        memory: SpareMemory,
    ) -> GatheredRecords {
        GatheredRecords {
            entries,
            filled: 0,
            bytes: Vec::with_capacity(bytes_max.min(u32::MAX as usize)),
            last,
            is_finished: Cell::new(false),
            was_used: Cell::new(false),
            memory,
        }
    }

    /// The revisions that have been neither copied nor skipped.
    pub(super) fn unfilled(&self) -> impl Iterator<Item = Revision> {
        self.entries[self.filled..].iter().map(GatheredEntry::revision)
    }

    /// Copies the record of the first unfilled revision, or skips it. Returns false if it does not fit.
    pub(super) fn fill(&mut self, record: Option<KeyValueView<'_>>) -> bool {
        if let Some(record) = record {
            if record.encoded_length() > self.bytes.capacity() - self.bytes.len() {
                return false;
            }
            record.encode(&mut self.bytes);
        }
        self.entries[self.filled].end = self.bytes.len() as u32;
        self.filled += 1;
        true
    }

    /// The encoded `KeyValue`, if it was copied.
    pub(super) fn get(&self, revision: Revision) -> Option<&[u8]> {
        if revision == self.last {
            self.is_finished.set(true);
        }
        let filled = &self.entries[..self.filled];
        let at = filled.binary_search_by_key(&revision, GatheredEntry::revision).ok()?;
        self.was_used.set(true);
        let start = at.checked_sub(1).map_or(0, |previous| filled[previous].end);
        Some(&self.bytes[start as usize..filled[at].end as usize]).filter(|bytes| !bytes.is_empty())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory.bytes()
    }

    /// Whether the read has reached the last of these records, so that others may replace them.
    pub(super) fn is_finished(&self) -> bool {
        self.is_finished.get()
    }

    /// Whether a record was found since the last call.
    pub(super) fn take_was_used(&self) -> bool {
        self.was_used.take()
    }
}
