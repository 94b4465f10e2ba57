//! Turns the entry of a guarded put into a delta entry, and back (safety rule 45).
//!
//! A guarded put is the transaction "if the key's mod revision is N, put it". Its value is compressed against the base,
//! the key's value at N. If the compare holds at apply, the base is the key's live version, which every member has and
//! no compaction removes. If it does not, the value is never used, and zeros take its place. Either way the state
//! machine gets an ordinary entry of the original length, so permissions, quotas and alarms see no difference.
//!
//! Bounds on memory and on bytes in flight count the expanded size. The receiving member applies `--max-request-bytes`
//! to the request, and no member expands an entry past 1.5 MiB, whatever its flags.
//!
//! # Layout
//!
//! Members send each other the same bytes. Numbers are varints unless noted.
//!
//! * the byte 0: No protobuf message starts with it, so a program that does not know the format fails, and skips
//!   nothing.
//! * length: of the request; at most 1 572 864
//! * key offset, key length: the key's position in `before`
//! * base revision: the mod revision of the *base*, the version of the key that the blocks refer to; 0 for none
//! * checksum: CRC-32C of the value, 4 bytes, little-endian
//! * length, `before`: the request's bytes before the value
//! * length, `after`: its bytes after the value
//! * length, block; repeated: 32 KiB of the value each, as an LZ4 block. The dictionary of block `n`, counted from 0,
//!   is the last 64 KiB of the base's first 32 `n` + 48 KiB.

use crate::limits::deltas::{
    DELTA_BLOCK_BYTES, DELTA_BUFFER_BYTES, DELTA_SHIFT_BYTES_MAX, DELTA_SIZE_PERCENT_MAX, DELTA_VALUE_BYTES_MIN,
};
use crate::mvcc::index::{KeyIndexReader, KeyVersionMetadata};
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::state::State;
use crate::state::entry::decode_entry;
use bytes::{Bytes, BytesMut};
use ringd_disk::crc::crc32c;
use ringd_proto::delta::DeltaEntry;
use ringd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ringd_proto::etcdserverpb::request_op::Request;
use ringd_proto::etcdserverpb::{Compare, InternalRaftRequest, RequestOp, TxnRequest};
use ringd_proto::limits::DELTA_EXPANDED_BYTES_MAX;
use ringd_storage::limits::pages::DECODE_PREFETCH_LINES;
use ringd_storage::pages::looks_random;
use ringd_storage::pages::lz4::{Compressor, Lz4DictionarySource, decompress};
use ringd_storage::pages::prefetch::prefetch_bytes;
use ringd_wire_format::protobuf::take_bytes;
use ringd_wire_format::varint::put_varint;
use std::ops::Range;

/// The position of a guarded put's key and value in its encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuardedPut {
    pub key: Range<usize>,
    pub value: Range<usize>,
    /// The mod revision that the compare requires; 0 for a creation.
    pub revision: i64,
}

impl GuardedPut {
    /// The guarded put of a transaction that shares the memory of `encoded`, if its value may be worth compressing.
    #[inline]
    pub fn find_compressible(txn: &TxnRequest, encoded: &[u8]) -> Option<GuardedPut> {
        let put = GuardedPut::find(txn, encoded, DELTA_VALUE_BYTES_MIN)?;
        (!looks_random(&encoded[put.value.clone()])).then_some(put)
    }

    #[inline]
    fn find(txn: &TxnRequest, encoded: &[u8], value_bytes_min: usize) -> Option<GuardedPut> {
        let put = match &txn.success[..] {
            [
                RequestOp {
                    request: Some(Request::RequestPut(put)),
                },
            ] => put,
            _ => return None,
        };
        if put.value.len() < value_bytes_min {
            return None;
        }
        let mut compares = txn.compare.iter().filter(|compare| compare.key == put.key);
        let (key, revision) = compares.find_map(|compare| Some((&compare.key, required_revision(compare)?)))?;
        let key = position_in(encoded, key)?;
        let value = position_in(encoded, &put.value)?;
        (key.end <= value.start).then_some(GuardedPut { key, value, revision })
    }

    /// The same put in an encoding that has `bytes` more in front.
    pub fn shifted(&self, bytes: usize) -> GuardedPut {
        GuardedPut {
            key: self.key.start + bytes..self.key.end + bytes,
            value: self.value.start + bytes..self.value.end + bytes,
            revision: self.revision,
        }
    }
}

/// The mod revision that a compare requires of a single key.
fn required_revision(compare: &Compare) -> Option<i64> {
    let is_equality = compare.target == CompareTarget::Mod as i32 && compare.result == CompareResult::Equal as i32;
    match compare.target_union {
        Some(TargetUnion::ModRevision(revision @ 0..)) if is_equality && compare.range_end.is_empty() => Some(revision),
        _ => None,
    }
}

/// The position of `part` in `whole`; `None` if it is in other memory.
fn position_in(whole: &[u8], part: &[u8]) -> Option<Range<usize>> {
    let start = part.as_ptr().addr().checked_sub(whole.as_ptr().addr())?;
    (start + part.len() <= whole.len()).then_some(start..start + part.len())
}

/// The record of the key's version as of `at_main`, if that has the mod revision `revision`.
pub fn find_base(keys: &impl KeyIndexReader, key: &[u8], revision: i64, at_main: i64) -> Option<Revision> {
    if revision == 0 {
        return None;
    }
    Some(keys.get(key, at_main)?.revision).filter(|found| found.main == revision)
}

/// The record of the key's version with the mod revision `revision`, whether or not it is live.
pub fn find_version(keys: &impl KeyIndexReader, key: &[u8], revision: i64) -> Option<Revision> {
    find_base(keys, key, revision, revision)
}

/// The original entry, if `value` is the one that the delta entry was made from.
pub fn with_value(delta: &DeltaEntry<'_>, value: &[u8]) -> Option<Bytes> {
    let fits = value.len() == delta.value_length && crc32c(value) == delta.checksum;
    fits.then(|| [delta.before, value, delta.after].concat().into())
}

/// The part of the base that the value's block number `block` may refer to.
fn dictionary(base: &[u8], block: usize) -> &[u8] {
    let end = base.len().min((block + 1) * DELTA_BLOCK_BYTES + DELTA_SHIFT_BYTES_MAX);
    &base[end.saturating_sub(DELTA_BLOCK_BYTES + 2 * DELTA_SHIFT_BYTES_MAX)..end]
}

/// Makes delta entries.
#[derive(Default)]
pub struct DeltaEncoder {
    compressor: Compressor,
    block: Vec<u8>,
    blocks: Vec<u8>,
    /// Delta entries are split off this buffer, to avoid an allocation for each.
    buffer: BytesMut,
}

impl DeltaEncoder {
    /// The delta entry for `entry`, unless it saves too little. `base` is the key's value at the put's revision;
    /// without it the value is compressed by itself.
    pub fn encode(&mut self, entry: &[u8], put: &GuardedPut, base: Option<&[u8]>) -> Option<Bytes> {
        if entry.len() > DELTA_EXPANDED_BYTES_MAX {
            return None;
        }
        let value = &entry[put.value.clone()];
        let frame_bytes = entry.len() - value.len();
        let blocks_max = (entry.len() * DELTA_SIZE_PERCENT_MAX / 100).checked_sub(frame_bytes)?;
        prefetch_bytes(base.unwrap_or_default(), DECODE_PREFETCH_LINES);
        self.blocks.clear();
        self.blocks.shrink_to(DELTA_BLOCK_BYTES);
        for (number, part) in value.chunks(DELTA_BLOCK_BYTES).enumerate() {
            let source = base.map_or(Lz4DictionarySource::None, |base| {
                Lz4DictionarySource::Content(dictionary(base, number))
            });
            let is_valid = self.compressor.compress(part, source, &mut self.block);
            if !is_valid || self.blocks.len() + self.block.len() > blocks_max {
                return None;
            }
            put_varint(&mut self.blocks, self.block.len() as u64);
            self.blocks.extend_from_slice(&self.block);
        }
        let delta = DeltaEntry {
            base_revision: base.map_or(0, |_| put.revision),
            checksum: crc32c(value),
            value_length: value.len(),
            key: put.key.clone(),
            before: &entry[..put.value.start],
            after: &entry[put.value.end..],
            blocks: &self.blocks,
        };
        let length_max = delta.encoded_length_max();
        if !self.buffer.try_reclaim(length_max) {
            self.buffer = BytesMut::with_capacity(length_max.max(DELTA_BUFFER_BYTES));
        }
        delta.encode(&mut self.buffer);
        Some(self.buffer.split().freeze())
    }
}

/// Why a delta entry cannot be expanded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeltaError {
    #[error("the delta entry is malformed")]
    Malformed,
    /// The value is not the proposer's. If the entry has a base, the two members have different values for it.
    #[error("the value of the delta entry does not match its checksum")]
    Mismatch,
    /// Without the base the value is unknown, and the transaction might store it all the same.
    #[error("the delta entry has no compare on its base")]
    Unguarded,
}

/// Expands delta entries.
#[derive(Default)]
pub struct DeltaDecoder {
    /// Its memory is reused once the previous entry is dropped.
    buffer: BytesMut,
    /// The last entry whose value went into the event window, without that value.
    frame: Bytes,
}

impl DeltaDecoder {
    /// The original entry. `base` is the key's value at the entry's base revision. Pass `None` if the entry has no
    /// base, or if that will not be the key's live version at apply; in that case the value is zeros.
    pub fn expand(&mut self, delta: &DeltaEntry<'_>, base: Option<&[u8]>) -> Result<Bytes, DeltaError> {
        prefetch_bytes(base.unwrap_or_default(), DECODE_PREFETCH_LINES);
        self.buffer.clear();
        if !self.buffer.try_reclaim(delta.expanded_length()) {
            self.buffer = BytesMut::with_capacity(delta.expanded_length());
        }
        self.buffer.extend_from_slice(delta.before);
        self.buffer.resize(delta.value().end, 0);
        self.buffer.extend_from_slice(delta.after);
        if base.is_none() && delta.base_revision != 0 {
            let entry = self.buffer.split().freeze();
            return check_guard(delta, &entry).map(|()| entry);
        }
        decode_value(delta, base.unwrap_or_default(), &mut self.buffer[delta.value()])?;
        Ok(self.buffer.split().freeze())
    }

    /// Decodes the original entry into `request`, with its value expanded straight into the event window, where apply
    /// would copy it. `base` is the key's live version, or empty if the entry has none. Returns false if the entry is
    /// unusual in any way; [`Self::expand`] then gives the entry or the error.
    pub fn expand_in_window(
        &mut self,
        delta: &DeltaEntry<'_>,
        (base, live): (&[u8], Option<KeyVersionMetadata>),
        state: &mut State,
        request: &mut InternalRaftRequest,
    ) -> bool {
        prefetch_bytes(base, DECODE_PREFETCH_LINES);
        // Decoding does not look at the value, so whatever the buffer held last can stand in for it.
        // A buffer that was split keeps its reference count, so freezing it again allocates nothing.
        let new = |_| BytesMut::zeroed(delta.expanded_length()).split();
        let mut frame = std::mem::take(&mut self.frame).try_into_mut().unwrap_or_else(new);
        frame.resize(frame.len().max(delta.expanded_length()), 0);
        frame[..delta.before.len()].copy_from_slice(delta.before);
        frame[delta.value().end..delta.expanded_length()].copy_from_slice(delta.after);
        self.frame = frame.freeze();
        let entry = self.frame.slice(..delta.expanded_length());
        if decode_entry(&entry, request).is_err() {
            return false;
        }
        let is_as_claimed = |txn: &&mut TxnRequest| GuardedPut::find(txn, &entry, 1) == Some(claimed_put(delta));
        let success = request
            .txn
            .as_mut()
            .filter(is_as_claimed)
            .map(|txn| &mut txn.success[0]);
        let Some(Request::RequestPut(put)) = success.and_then(|only| only.request.as_mut()) else {
            return false;
        };
        let revision = state.readable().revision + 1;
        let record = KeyValueView {
            key: delta.key(),
            create_revision: live.map_or(revision, |live| live.create_revision),
            mod_revision: revision,
            version: live.map_or(1, |live| live.version + 1),
            ..KeyValueView::default()
        };
        let mut is_valid = false;
        let fill = |value: &mut [u8]| is_valid = decode_value(delta, base, value).is_ok();
        put.value = (state.window_mut().stage(&record, delta.value_length, fill)).unwrap_or_default();
        is_valid
    }
}

fn decode_value(delta: &DeltaEntry<'_>, base: &[u8], value: &mut [u8]) -> Result<(), DeltaError> {
    let mut blocks = delta.blocks;
    for (number, part) in value.chunks_mut(DELTA_BLOCK_BYTES).enumerate() {
        let block = take_bytes(&mut blocks).ok_or(DeltaError::Malformed)?;
        if !decompress(block, dictionary(base, number), part) {
            return Err(DeltaError::Mismatch);
        }
    }
    if !blocks.is_empty() {
        return Err(DeltaError::Malformed);
    }
    if crc32c(value) != delta.checksum {
        return Err(DeltaError::Mismatch);
    }
    Ok(())
}

/// The guarded put that a delta entry says it is.
fn claimed_put(delta: &DeltaEntry<'_>) -> GuardedPut {
    GuardedPut {
        key: delta.key.clone(),
        value: delta.value(),
        revision: delta.base_revision,
    }
}

/// Checks that only a put which requires the base uses the value of `entry`.
fn check_guard(delta: &DeltaEntry<'_>, entry: &Bytes) -> Result<(), DeltaError> {
    let mut request = InternalRaftRequest::default();
    decode_entry(entry, &mut request).map_err(|_| DeltaError::Malformed)?;
    match request.txn.and_then(|txn| GuardedPut::find(&txn, entry, 0)) {
        Some(found) if found == claimed_put(delta) => Ok(()),
        _ => Err(DeltaError::Unguarded),
    }
}

/// Fuzz target. The input is a length byte, a base of eight times that length, and an entry.
#[cfg(any(test, feature = "testing"))]
pub fn fuzz(input: &[u8]) {
    let Some((base, data)) =
        (input.split_first()).and_then(|(length, rest)| rest.split_at_checked(8 * *length as usize))
    else {
        return;
    };
    let mut decoder = DeltaDecoder::default();
    if let Some(delta) = DeltaEntry::parse(data) {
        for base in [None, Some(base)] {
            let Ok(entry) = decoder.expand(&delta, base) else {
                continue;
            };
            assert!(entry.len() <= ringd_proto::delta::expanded_length(data));
            let is_unused = base.is_none() && delta.base_revision != 0;
            assert!(is_unused || crc32c(&entry[delta.value()]) == delta.checksum);
        }
    }
    let put = GuardedPut {
        key: 0..0,
        value: 0..data.len(),
        revision: 1,
    };
    if let Some(encoded) = DeltaEncoder::default().encode(data, &put, Some(base)) {
        let delta = DeltaEntry::parse(&encoded).expect("the encoder's own entry");
        assert_eq!(decoder.expand(&delta, Some(base)).as_deref(), Ok(data));
    }
}

#[cfg(any(test, feature = "testing"))]
pub mod fixtures;
#[cfg(test)]
mod tests;
