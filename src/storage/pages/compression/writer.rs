//! Encodes the records of one checkpoint, with values that were compressed on another thread where there are any.

use super::encoder::{StoredLargeValue, ValueCompressor};
use super::table::{DictionaryTable, NewDictionaries, ReferenceChanges};
use crate::limits::pages::{COMPRESS_BATCH_VALUES, UNCOMPRESSED_VALUE_MAX_BYTES};
use crate::pages::changes::{Records, TreeUpdates};
use crate::pages::record::{KeyVersionToStore, RecordId, ValueStorageFormat};
use bytes::Bytes;
use ringd_disk::crc::crc32c;
use ringd_memory::tally::{COMPRESSION, Tallied};
use std::collections::VecDeque;

/// Compression of the next checkpoint's values, to be run on any thread. It holds the store's only encoder, so its
/// result must be passed to that checkpoint.
pub struct CompressionJob {
    pub(in crate::pages) encoder: Box<ValueCompressor>,
    pub(in crate::pages) records: Records,
}

/// The result of a [`CompressionJob`].
pub struct CompressedValues {
    encoder: Box<ValueCompressor>,
    values: VecDeque<(RecordId, StoredLargeValue)>,
    tallied: Tallied,
}

impl CompressionJob {
    /// Compresses all large values, and calls `progress` with the length of each.
    pub fn run(mut self, mut progress: impl FnMut(usize)) -> CompressedValues {
        let mut values = VecDeque::new();
        let mut records = self.records.filter(is_large).peekable();
        while records.peek().is_some() {
            let batch: Vec<_> = records.by_ref().take(COMPRESS_BATCH_VALUES).collect();
            let ids = batch.iter().map(|record| record.id);
            values.extend(ids.zip(self.encoder.encode_all(&batch, &mut progress)));
        }
        let encoder = self.encoder;
        let block_bytes = |(_, value): &(RecordId, StoredLargeValue)| match value {
            StoredLargeValue::Uncompressed => 0,
            StoredLargeValue::Compressed { block, .. } => block.len(),
        };
        let tallied = COMPRESSION.count(values.iter().map(block_bytes).sum());
        CompressedValues {
            encoder,
            values,
            tallied,
        }
    }
}

fn is_large(record: &KeyVersionToStore) -> bool {
    record.value.len() > UNCOMPRESSED_VALUE_MAX_BYTES
}

/// The compression state of a running checkpoint.
pub(crate) struct CheckpointValueWriter {
    /// The value encoder; `None` while compression is off.
    pub encoder: Option<Box<ValueCompressor>>,
    /// Values that are already compressed, in record order.
    ready: VecDeque<(RecordId, StoredLargeValue)>,
    _tallied: Option<Tallied>,
    references: ReferenceChanges,
    /// Whether any record was written with a value checksum or a compressed value, which needs file format 2.
    pub has_encoded: bool,
    /// Bytes of values compressed by the checkpoint itself.
    pub compressed_bytes: usize,
    /// Bytes of the values of new records.
    pub appended_bytes: usize,
}

impl CheckpointValueWriter {
    pub(crate) fn new(encoder: Option<Box<ValueCompressor>>, job: Option<CompressedValues>) -> CheckpointValueWriter {
        let (encoder, ready, tallied) = match job {
            Some(job) => (Some(job.encoder), job.values, Some(job.tallied)),
            None => (encoder, VecDeque::new(), None),
        };
        CheckpointValueWriter {
            encoder,
            ready,
            _tallied: tallied,
            references: ReferenceChanges::new(),
            has_encoded: false,
            compressed_bytes: 0,
            appended_bytes: 0,
        }
    }

    /// Encodes the inline part of a new record's leaf entry into `head`. Returns the bytes for overflow pages.
    pub(crate) fn encode(&mut self, record: &KeyVersionToStore, head: &mut Vec<u8>) -> Option<Bytes> {
        self.appended_bytes += record.value.len();
        if !is_large(record) {
            return record.encode(ValueStorageFormat::Plain, &record.value, head);
        }
        // The background compression job may have compressed records that the checkpoint omits.
        while self.ready.pop_front_if(|(id, _)| *id < record.id).is_some() {}
        match self.ready.pop_front_if(|(id, _)| *id == record.id) {
            Some((_, value)) => self.write(record, value, head),
            None => self.compress(record, head),
        }
    }

    /// Like `encode`, for a large value that was not compressed in advance by a background job.
    pub(crate) fn compress(&mut self, record: &KeyVersionToStore, head: &mut Vec<u8>) -> Option<Bytes> {
        let Some(encoder) = &mut self.encoder else {
            return record.encode(ValueStorageFormat::Plain, &record.value, head);
        };
        self.compressed_bytes += record.value.len();
        let value = encoder.encode(&record.key, &record.value);
        self.write(record, value, head)
    }

    /// Counts the deletion of a record that used this dictionary.
    pub(crate) fn release(&mut self, dictionary: u32) {
        *self.references.entry(dictionary).or_default() -= 1;
    }

    /// The updates of the dictionary tree, once all records are written.
    pub(crate) fn dictionary_updates(&self, table: &DictionaryTable) -> TreeUpdates {
        table.updates(&self.references, self.new_dictionaries())
    }

    /// Updates `table` and the encoder after this checkpoint has committed, and returns the encoder.
    pub(crate) fn committed(mut self, table: &mut DictionaryTable) -> Option<Box<ValueCompressor>> {
        let deleted = table.commit(&self.references, self.new_dictionaries());
        self.encoder.as_mut()?.committed(&table.dictionaries, deleted);
        self.encoder
    }

    fn new_dictionaries(&self) -> &NewDictionaries {
        static NONE: NewDictionaries = NewDictionaries::new();
        self.encoder
            .as_ref()
            .map_or(&NONE, |encoder| encoder.new_dictionaries())
    }

    fn write(&mut self, record: &KeyVersionToStore, value: StoredLargeValue, head: &mut Vec<u8>) -> Option<Bytes> {
        self.has_encoded = true;
        let StoredLargeValue::Compressed {
            block,
            dictionary,
            checksum,
        } = value
        else {
            let checksum = crc32c(&record.value);
            return record.encode(ValueStorageFormat::Checksummed { checksum }, &record.value, head);
        };
        *self.references.entry(dictionary).or_default() += 1;
        record.encode(ValueStorageFormat::Compressed { checksum, dictionary }, &block, head)
    }
}
