//! Sizes that are sums over the leaves of the records tree.
//!
//! They are not stored. The startup scan adds up all leaves, and a checkpoint adds those that it writes and subtracts
//! those that it replaces. A leaf's part depends on nothing but its bytes, so the sums never drift.

use super::node::Node;
use super::record::{ParsedKeyVersion, parse};
use crate::limits::bbolt::{LEAF_BYTES, PAGE_BYTES as BBOLT_PAGE_BYTES};
use ringd_wire_format::varint::varint_length;

/// The header of a bbolt page.
const PAGE_HEADER_BYTES: usize = 16;
/// The header of a bbolt element, and the revision that is its key.
const ELEMENT_BYTES: usize = 16 + 18;

/// The sums for some leaves, or for all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordTotals {
    /// The keys and the values as they are stored, plus [`Self::RECORD_BYTES`] for each record.
    pub stored_bytes: u64,
    /// The same with uncompressed values.
    pub plain_bytes: u64,
    /// An estimate of the leaves that the records fill in etcd's database format.
    pub exported_bytes: u64,
}

impl RecordTotals {
    /// What a record counts beside its key and its value: the least that it takes in a leaf. So the data is never
    /// larger than this file or than etcd's, and an alert on the file's size fires before the quota is reached.
    pub const RECORD_BYTES: u64 = 22;

    pub(super) fn add_leaf(&mut self, leaf: Node<'_>) {
        let records = (0..leaf.count()).filter_map(|index| parse(&leaf.leaf_entry(index)));
        let exported = exported_bytes(records.inspect(|record| {
            let head_bytes = Self::RECORD_BYTES + (record.head.key.len() + record.key_overflow) as u64;
            self.stored_bytes += head_bytes + record.head.stored_length as u64;
            self.plain_bytes += head_bytes + record.head.value_length as u64;
        }));
        self.exported_bytes += exported as u64;
    }

    pub(super) fn add(&mut self, other: RecordTotals) {
        self.stored_bytes += other.stored_bytes;
        self.plain_bytes += other.plain_bytes;
        self.exported_bytes += other.exported_bytes;
    }

    /// Saturates, because offline tools change a store without having scanned it.
    pub(super) fn subtract(&mut self, other: RecordTotals) {
        self.stored_bytes = self.stored_bytes.saturating_sub(other.stored_bytes);
        self.plain_bytes = self.plain_bytes.saturating_sub(other.plain_bytes);
        self.exported_bytes = self.exported_bytes.saturating_sub(other.exported_bytes);
    }
}

/// Packs a leaf's records as an export does, because the padding to whole pages depends on their sizes and order.
fn exported_bytes<'a>(records: impl Iterator<Item = ParsedKeyVersion<'a>>) -> usize {
    let mut closed = 0;
    let mut open = 0;
    let mut largest = 0;
    for record in records {
        let length = element_bytes(&record);
        if open > 0 && PAGE_HEADER_BYTES + open + length > LEAF_BYTES {
            closed += (PAGE_HEADER_BYTES + open).next_multiple_of(BBOLT_PAGE_BYTES);
            open = 0;
        }
        open += length;
        largest = largest.max(length);
    }
    // The last records share their bbolt leaf with later ones, so they bear a share of its padding. That padding is
    // less than a page and less than the next record, and a leaf is about half full at the least.
    closed + open + largest.min(BBOLT_PAGE_BYTES) * open.min(LEAF_BYTES) / (LEAF_BYTES / 2)
}

/// The record as an element whose value is an `mvccpb.KeyValue`.
fn element_bytes(record: &ParsedKeyVersion<'_>) -> usize {
    let head = &record.head;
    let key = head.key.len() + record.key_overflow;
    let field = |number: u64| if number == 0 { 0 } else { 1 + varint_length(number) };
    let lengths = field(key as u64) + key + field(head.value_length as u64) + head.value_length;
    let mod_revision = if head.tombstone { 0 } else { head.id.main };
    let numbers = [head.create_revision, mod_revision, head.version, head.lease];
    ELEMENT_BYTES + lengths + numbers.into_iter().map(|number| field(number as u64)).sum::<usize>()
}
