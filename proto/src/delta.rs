//! The layout of a delta entry: a log entry whose one large value is compressed against the key's previous value.
//!
//! `docs/internals/wal.md` describes the format, and `state::delta` compresses and expands the value.

use crate::limits::DELTA_EXPANDED_BYTES_MAX;
use bytes::BufMut;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use ringd_wire_format::DELTA_TAG;
use ringd_wire_format::protobuf::take_bytes;
use ringd_wire_format::varint::{put_varint, take_varint};
use std::ops::Range;

/// The most bytes of the tag, five sizes, the revision and the checksum.
const NUMBERS_BYTES_MAX: usize = 1 + 5 * 3 + 10 + 4;

/// Whether the data of a normal entry is a delta entry.
#[inline]
pub fn is_delta(data: &[u8]) -> bool {
    data.first() == Some(&DELTA_TAG)
}

/// Whether a raft entry is a delta entry.
#[inline]
pub fn is_delta_entry(entry: &Entry) -> bool {
    is_delta(&entry.data) && entry.entry_type == EntryType::EntryNormal as i32
}

/// Whether a message appends or proposes a delta entry. The entry of a ReadIndex message holds arbitrary bytes.
pub fn has_delta_entry(message: &Message) -> bool {
    let has_log_entries = matches!(message.get_msg_type(), MessageType::MsgAppend | MessageType::MsgPropose);
    has_log_entries && message.entries.iter().any(is_delta_entry)
}

/// The length of an entry's data when it is applied. All bounds on memory and on bytes in flight count this.
#[inline]
pub fn expanded_length(data: &[u8]) -> usize {
    let [DELTA_TAG, rest @ ..] = data else {
        return data.len();
    };
    let claimed = take_varint(&mut { rest }).unwrap_or(0);
    data.len().max(claimed.min(DELTA_EXPANDED_BYTES_MAX as u64) as usize)
}

/// A parsed delta entry. The original entry is `before`, the value, and `after`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeltaEntry<'a> {
    /// The mod revision of the base, the version of the key that the blocks refer to; 0 if they refer to none.
    pub base_revision: i64,
    /// The CRC-32C of the value.
    pub checksum: u32,
    pub value_length: usize,
    /// The position of the key in `before`.
    pub key: Range<usize>,
    pub before: &'a [u8],
    pub after: &'a [u8],
    /// The value as LZ4 blocks, each after its length.
    pub blocks: &'a [u8],
}

impl<'a> DeltaEntry<'a> {
    /// `None` unless `data` is a well-formed delta entry that expands to at most [`DELTA_EXPANDED_BYTES_MAX`].
    pub fn parse(data: &'a [u8]) -> Option<DeltaEntry<'a>> {
        let rest = &mut data.strip_prefix(&[DELTA_TAG])?;
        let mut size = || usize::try_from(take_varint(rest)?).ok();
        let length = size().filter(|length| *length <= DELTA_EXPANDED_BYTES_MAX)?;
        let key_start = size()?;
        let key = key_start..key_start.checked_add(size()?)?;
        let base_revision = i64::try_from(take_varint(rest)?).ok()?;
        let checksum = u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?);
        let before = take_bytes(rest).filter(|before| key.end <= before.len())?;
        let after = take_bytes(rest)?;
        Some(DeltaEntry {
            base_revision,
            checksum,
            value_length: length.checked_sub(before.len() + after.len())?,
            key,
            before,
            after,
            blocks: rest,
        })
    }

    /// An upper bound on the bytes that `encode` writes.
    pub fn encoded_length_max(&self) -> usize {
        NUMBERS_BYTES_MAX + self.before.len() + self.after.len() + self.blocks.len()
    }

    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(DELTA_TAG);
        for size in [self.expanded_length(), self.key.start, self.key.len()] {
            put_varint(out, size as u64);
        }
        put_varint(out, self.base_revision as u64);
        out.put_u32_le(self.checksum);
        for part in [self.before, self.after] {
            put_varint(out, part.len() as u64);
            out.put_slice(part);
        }
        out.put_slice(self.blocks);
    }

    pub fn key(&self) -> &'a [u8] {
        &self.before[self.key.clone()]
    }

    /// The position of the value in the original entry.
    pub fn value(&self) -> Range<usize> {
        self.before.len()..self.before.len() + self.value_length
    }

    /// The length of the original entry.
    pub fn expanded_length(&self) -> usize {
        self.value().end + self.after.len()
    }
}
