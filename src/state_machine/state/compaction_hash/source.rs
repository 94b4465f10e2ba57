//! The input of the compaction hash: a store's records and its key index.

use crate::mvcc::index::ResumeKey;
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::state::checksum::Checksum;
use ringd_storage::pages::KeyVersionHeader;

/// A record in its stored encoding.
#[derive(Clone, Copy, Debug)]
pub struct KeyVersionToHash<'a> {
    pub revision: Revision,
    /// Whether the MVCC record is a deletion.
    pub tombstone: bool,
    pub key: &'a [u8],
    /// The encoded `mvccpb.KeyValue`.
    pub stored: KeyValueHashInput<'a>,
}

/// The input for hashing one record: its encoded `KeyValue`, or only the checksum of that.
#[derive(Clone, Copy, Debug)]
pub enum KeyValueHashInput<'a> {
    /// The record's encoded `KeyValue`.
    Bytes(&'a [u8]),
    /// The checksum of the encoded `KeyValue`, if its value was not read.
    Checksum(Checksum),
}

impl KeyValueHashInput<'_> {
    /// Computes a stored put's checksum from its metadata (`head`) and the CRC-32C of its value, without reading the
    /// value. `buffer` is scratch space.
    pub fn of_head(
        head: &KeyVersionHeader<'_>,
        value_checksum: u32,
        buffer: &mut Vec<u8>,
    ) -> KeyValueHashInput<'static> {
        let mut checksum = Checksum::default();
        let lease = head.lease;
        buffer.clear();
        KeyValueView::of_head(head).encode_before_value(head.value_length, buffer);
        checksum.push(buffer);
        checksum.append(Checksum::new(value_checksum, head.value_length as u64));
        buffer.clear();
        KeyValueView {
            lease,
            ..KeyValueView::default()
        }
        .encode(buffer);
        checksum.push(buffer);
        KeyValueHashInput::Checksum(checksum)
    }

    pub(super) fn length(&self) -> u64 {
        match self {
            KeyValueHashInput::Bytes(bytes) => bytes.len() as u64,
            KeyValueHashInput::Checksum(checksum) => checksum.bytes(),
        }
    }
}

/// The store to hash. It must still hold every record that the last hashed compaction kept.
pub trait CompactionHashSource {
    /// A read error.
    type Error;

    /// Visits the MVCC records in revision order, starting at `from`, until `visit` returns false.
    fn read(
        &self,
        from: Revision,
        visit: &mut dyn FnMut(&KeyVersionToHash<'_>) -> bool,
    ) -> impl Future<Output = Result<(), Self::Error>>;

    /// The revision of the version of `key` that a read returns at each of these main revisions.
    fn find<const N: usize>(&self, key: &[u8], at_mains: [i64; N]) -> [Option<Revision>; N];

    /// Visits a bounded number of keys from `start` on, with what [`Self::find`] would return for each. Returns the
    /// next key, if there is one.
    fn walk(&self, start: &[u8], at_mains: [i64; 2], visit: impl FnMut([Option<Revision>; 2])) -> Option<ResumeKey>;

    /// The number of keys that are not deleted.
    fn key_count(&self) -> u64;

    /// Yields to other tasks.
    fn pause(&self) -> impl Future<Output = ()>;
}
