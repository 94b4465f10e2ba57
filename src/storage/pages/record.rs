//! A record (one version of one key) and its encoding in a leaf.
//!
//! The head of a leaf entry holds what the index needs: the user key and metadata. A short value follows inline; a long
//! one overflows into an extent. A user key that is too long for a leaf also goes into the extent, before the value.
//!
//! A record's key is its revision: `main u64, sub u32`, both big-endian, so that byte order is revision order. Its
//! head:
//!
//! ```text
//! flags u8          1 tombstone, 2 has a lease, 4 user key overflows, 8 value overflows,
//!                   16 has a value checksum (format 2), 32 value is compressed (format 2; requires 16)
//! varint            create revision
//! varint            version
//! u64               lease, if flag 2 is set
//! u32               checksum of the original value, if flag 16 is set
//! varint, varint    length of the original value, and dictionary id (0: none), if flag 32 is set
//! varint            length of the user key
//! bytes             the user key, unless flag 4 is set
//! bytes             the stored value, unless flag 8 is set
//! ```
//!
//! The mod revision is the key's `main`. A stored value of more than 512 bytes overflows. A user key of more than 1024
//! bytes overflows too, in front of the value. All fields of etcd's `mvccpb.KeyValue` are present, so its exact
//! encoding can be rebuilt. Small trees map keys to values; a value of up to 512 bytes is the head, and a longer one
//! overflows.

use super::codec::{take, take_u8, take_u32, take_u64};
use super::compression::dictionaries::{Dictionaries, NO_DICTIONARY};
use super::compression::lz4::{EXPANSION_MAX, decompress};
use super::node::{LeafEntry, Node};
use super::page::{Corrupt, PageAddress};
use super::page_bytes::VerifiedPageBytes;
use super::prefetch::prefetch_bytes;
use crate::limits::pages::{
    DECODE_PREFETCH_LINES, DECODE_SPARE_BUFFERS, INLINE_VALUE_MAX_BYTES, KEY_MAX_BYTES, VALUE_MAX_BYTES,
};
use bytes::Bytes;
use ringd_wire_format::varint::{put_varint, take_varint};
use std::cell::RefCell;

/// The largest buffer for a decompressed value that a thread keeps for reuse.
const DECODE_SPARE_BYTES: usize = 64 << 10;

/// Bytes of an encoded `RecordId`.
pub(super) const ID_BYTES: usize = 12;
const TOMBSTONE: u8 = 1;
const LEASE: u8 = 2;
const KEY_OVERFLOW: u8 = 4;
const VALUE_OVERFLOW: u8 = 8;
const CHECKSUM: u8 = 16;
const COMPRESSED: u8 = 32;
const FLAGS: u8 = TOMBSTONE | LEASE | KEY_OVERFLOW | VALUE_OVERFLOW | CHECKSUM | COMPRESSED;

/// How a record stores its value. Checksums are of the original value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueStorageFormat {
    /// Stored uncompressed and without a checksum: small values, and all values in file format 1.
    Plain,
    /// Stored uncompressed with a checksum, because the value does not compress.
    Checksummed { checksum: u32 },
    /// Compressed as an LZ4 block.
    Compressed { checksum: u32, dictionary: u32 },
}

/// The revision of a record: position in the history of the store. Ordered by `main`, then `sub`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordId {
    /// The store revision; never negative.
    pub main: i64,
    /// The ordinal of the key within the transaction, from 0.
    pub sub: u32,
}

impl RecordId {
    /// Sorts before every record.
    pub const ZERO: RecordId = RecordId { main: 0, sub: 0 };

    /// Creates a record id from its main and sub revision.
    pub const fn new(main: i64, sub: u32) -> RecordId {
        RecordId { main, sub }
    }

    /// The smallest record id after this one.
    pub fn next(self) -> RecordId {
        match self.sub.checked_add(1) {
            Some(sub) => RecordId { sub, ..self },
            None => RecordId {
                main: self.main.saturating_add(1),
                sub: 0,
            },
        }
    }

    pub(super) fn encode(self) -> [u8; ID_BYTES] {
        let mut out = [0; ID_BYTES];
        out[..8].copy_from_slice(&(self.main as u64).to_be_bytes());
        out[8..].copy_from_slice(&self.sub.to_be_bytes());
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<RecordId> {
        let (main, sub) = bytes.split_at_checked(8)?;
        let main = i64::try_from(u64::from_be_bytes(main.try_into().ok()?)).ok()?;
        Some(RecordId {
            main,
            sub: u32::from_be_bytes(sub.try_into().ok()?),
        })
    }
}

/// A record to be stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyVersionToStore {
    /// The record's revision.
    pub id: RecordId,
    /// Whether the record marks the deletion of its key.
    pub tombstone: bool,
    /// The user key.
    pub key: Bytes,
    /// Main revision of the key's creation; 0 in a tombstone.
    pub create_revision: i64,
    /// The key's version: 1 when the key is created or recreated; 0 in a tombstone.
    pub version: i64,
    /// The ID of the attached lease; 0 for none.
    pub lease: i64,
    /// The key's value at this revision.
    pub value: Bytes,
}

impl KeyVersionToStore {
    /// Borrows the record as a [`BorrowedKeyVersion`].
    #[cfg(test)]
    pub(super) fn view(&self) -> BorrowedKeyVersion<'_> {
        BorrowedKeyVersion {
            id: self.id,
            tombstone: self.tombstone,
            key: &self.key,
            create_revision: self.create_revision,
            version: self.version,
            lease: self.lease,
            value: &self.value,
        }
    }

    /// Encodes the inline part of the record's leaf entry into `head`, and returns the bytes that go into overflow
    /// pages. `stored` is the value in the given form.
    pub(super) fn encode(&self, form: ValueStorageFormat, stored: &Bytes, head: &mut Vec<u8>) -> Option<Bytes> {
        let key_overflow = self.key.len() > KEY_MAX_BYTES;
        let value_overflow = key_overflow || stored.len() > INLINE_VALUE_MAX_BYTES;
        head.clear();
        head.push(
            if self.tombstone { TOMBSTONE } else { 0 }
                | if self.lease != 0 { LEASE } else { 0 }
                | if key_overflow { KEY_OVERFLOW } else { 0 }
                | if value_overflow { VALUE_OVERFLOW } else { 0 },
        );
        put_varint(head, self.create_revision as u64);
        put_varint(head, self.version as u64);
        if self.lease != 0 {
            head.extend_from_slice(&self.lease.to_le_bytes());
        }
        if let ValueStorageFormat::Checksummed { checksum } | ValueStorageFormat::Compressed { checksum, .. } = form {
            head[0] |= CHECKSUM;
            head.extend_from_slice(&checksum.to_le_bytes());
        }
        if let ValueStorageFormat::Compressed { dictionary, .. } = form {
            head[0] |= COMPRESSED;
            put_varint(head, self.value.len() as u64);
            put_varint(head, u64::from(dictionary));
        }
        put_varint(head, self.key.len() as u64);
        if key_overflow {
            return Some([&self.key[..], stored].concat().into());
        }
        head.extend_from_slice(&self.key);
        if value_overflow {
            return Some(stored.clone());
        }
        head.extend_from_slice(stored);
        None
    }
}

impl From<BorrowedKeyVersion<'_>> for KeyVersionToStore {
    fn from(view: BorrowedKeyVersion<'_>) -> KeyVersionToStore {
        KeyVersionToStore {
            id: view.id,
            tombstone: view.tombstone,
            key: Bytes::copy_from_slice(view.key),
            create_revision: view.create_revision,
            version: view.version,
            lease: view.lease,
            value: Bytes::copy_from_slice(view.value),
        }
    }
}

/// A stored record, borrowed from its pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BorrowedKeyVersion<'a> {
    /// The record's revision.
    pub id: RecordId,
    /// Whether the record marks the deletion of its key.
    pub tombstone: bool,
    /// The user key.
    pub key: &'a [u8],
    /// Main revision of the key's creation; 0 in a tombstone.
    pub create_revision: i64,
    /// The key's version: 1 when the key is created or recreated; 0 in a tombstone.
    pub version: i64,
    /// The ID of the attached lease; 0 for none.
    pub lease: i64,
    /// The key's value at this revision.
    pub value: &'a [u8],
}

/// A record without its value, which is enough to rebuild the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyVersionHeader<'a> {
    /// The record's revision.
    pub id: RecordId,
    /// Whether the record marks the deletion of its key.
    pub tombstone: bool,
    /// The user key.
    pub key: &'a [u8],
    /// Main revision of the key's creation; 0 in a tombstone.
    pub create_revision: i64,
    /// The key's version: 1 when the key is created or recreated; 0 in a tombstone.
    pub version: i64,
    /// The ID of the attached lease; 0 for none.
    pub lease: i64,
    /// Length of the value in bytes.
    pub value_length: usize,
    /// Length of the value in the file, after any compression.
    pub stored_length: usize,
    /// CRC-32C of the value, if the record stores it: a hash can then skip reading the value.
    pub value_checksum: Option<u32>,
}

impl<'a> KeyVersionHeader<'a> {
    /// Combines this key and metadata with the record's value into a whole record.
    pub fn with_value(self, value: &'a [u8]) -> BorrowedKeyVersion<'a> {
        BorrowedKeyVersion {
            id: self.id,
            tombstone: self.tombstone,
            key: self.key,
            create_revision: self.create_revision,
            version: self.version,
            lease: self.lease,
            value,
        }
    }
}

/// A leaf entry parsed as a record. Of a key or value in overflow pages, it has only the length.
#[derive(Clone, Copy)]
pub(super) struct ParsedKeyVersion<'a> {
    pub head: KeyVersionHeader<'a>,
    /// Length of the key at the start of the overflow bytes; 0 if the key is inline.
    pub key_overflow: usize,
    /// The dictionary of a compressed value; `None` if the value is not compressed.
    pub dictionary: Option<u32>,
    /// The stored value, if it is inline.
    inline: &'a [u8],
}

/// Parses a leaf entry; `None` if it is not a valid record.
pub(super) fn parse<'a>(entry: &LeafEntry<'a>) -> Option<ParsedKeyVersion<'a>> {
    let mut head = entry.head;
    let flags = take_u8(&mut head)?;
    if flags & !FLAGS != 0 || (flags & VALUE_OVERFLOW != 0) != entry.overflow.is_some() {
        return None;
    }
    if flags & KEY_OVERFLOW != 0 && entry.overflow.is_none() {
        return None;
    }
    let create_revision = take_varint(&mut head)? as i64;
    let version = take_varint(&mut head)? as i64;
    let lease = if flags & LEASE == 0 {
        0
    } else {
        take_u64(&mut head)? as i64
    };
    let value_checksum = match flags & CHECKSUM {
        0 => None,
        _ => Some(take_u32(&mut head)?),
    };
    let compressed = match flags & COMPRESSED {
        0 => None,
        _ if value_checksum.is_none() => return None,
        _ => Some((take_varint(&mut head)?, u32::try_from(take_varint(&mut head)?).ok()?)),
    };
    let key_length = usize::try_from(take_varint(&mut head)?).ok()?;
    let key_overflow = if flags & KEY_OVERFLOW == 0 { 0 } else { key_length };
    let key = if key_overflow == 0 {
        take(&mut head, key_length)?
    } else {
        &[]
    };
    let stored_length = match entry.overflow {
        None => head.len(),
        Some(overflow) if head.is_empty() => (overflow.length as usize).checked_sub(key_overflow)?,
        Some(_) => return None,
    };
    let value_length = match compressed {
        None => stored_length,
        // The bound keeps a corrupt length from causing a huge allocation.
        Some((length, _)) => usize::try_from(length)
            .ok()
            .filter(|length| *length <= stored_length.saturating_mul(EXPANSION_MAX).min(VALUE_MAX_BYTES))?,
    };
    Some(ParsedKeyVersion {
        head: KeyVersionHeader {
            id: RecordId::decode(entry.key)?,
            tombstone: flags & TOMBSTONE != 0,
            key,
            create_revision,
            version,
            lease,
            value_length,
            stored_length,
            value_checksum,
        },
        key_overflow,
        dictionary: compressed.map(|(_, dictionary)| dictionary),
        inline: head,
    })
}

impl<'a> ParsedKeyVersion<'a> {
    /// The record with its value as stored, given its overflow bytes (empty if it has none).
    pub(super) fn stored_view(&self, overflow: &'a [u8]) -> BorrowedKeyVersion<'a> {
        let (key, value) = overflow.split_at(self.key_overflow);
        let key = if self.key_overflow == 0 { self.head.key } else { key };
        KeyVersionHeader { key, ..self.head }.with_value(if overflow.is_empty() { self.inline } else { value })
    }

    /// The record with its original value. A compressed value is decoded into `buffer`; errors name `leaf`.
    pub(super) fn decode<'b>(
        &self,
        overflow: &'a [u8],
        dictionaries: &Dictionaries,
        leaf: &PageAddress,
        buffer: &'b mut Vec<u8>,
    ) -> Result<BorrowedKeyVersion<'b>, Corrupt>
    where
        'a: 'b,
    {
        let stored = self.stored_view(overflow);
        if self.dictionary.is_none() {
            return Ok(stored);
        }
        buffer.resize(self.head.value_length, 0);
        self.decompress(stored.value, dictionaries, leaf, buffer)?;
        Ok(BorrowedKeyVersion {
            value: buffer,
            ..stored
        })
    }

    /// Decodes the `block` of a compressed value into `value`, which has the original's length.
    fn decompress(
        &self,
        block: &[u8],
        dictionaries: &Dictionaries,
        leaf: &PageAddress,
        value: &mut [u8],
    ) -> Result<(), Corrupt> {
        let corrupt = |problem: String| leaf.corrupt(format!("the value of revision {} {problem}", self.head.id.main));
        let id = self.dictionary.unwrap_or(NO_DICTIONARY);
        let dictionary = dictionaries.content(id);
        let dictionary = dictionary.ok_or_else(|| corrupt(format!("needs dictionary {id}, which does not exist")))?;
        // Prefetch, or the LZ4 decoder would miss the CPU cache once for each match, one after the other.
        prefetch_bytes(block, DECODE_PREFETCH_LINES);
        prefetch_bytes(dictionary, DECODE_PREFETCH_LINES.min(value.len() / 32));
        if !decompress(block, dictionary, value) {
            return Err(corrupt(format!("is not an LZ4 block of {} bytes", value.len())));
        }
        Ok(())
    }

    /// The record's key and metadata, for a key that is stored at the start of the `overflow` bytes.
    pub(super) fn head_with(&self, overflow: &'a [u8]) -> KeyVersionHeader<'a> {
        KeyVersionHeader {
            key: &overflow[..self.key_overflow],
            ..self.head
        }
    }
}

/// A record's pages, which it keeps alive even if the cache evicts them.
#[derive(Clone)]
pub(super) struct RecordPages {
    pub leaf: VerifiedPageBytes,
    pub index: usize,
    pub extent: Option<VerifiedPageBytes>,
}

impl RecordPages {
    fn parse(&self) -> Option<(ParsedKeyVersion<'_>, &[u8])> {
        let entry = Node::new(self.leaf.bytes()).leaf_entry(self.index);
        let overflow = match (&self.extent, entry.overflow) {
            (Some(extent), Some(overflow)) => extent.overflow(&overflow),
            _ => &[],
        };
        Some((parse(&entry)?, overflow))
    }
}

/// A stored record whose value is decompressed only on request, into the caller's buffer.
pub struct UndecodedKeyVersion<'a> {
    pub(super) pages: RecordPages,
    pub(super) address: PageAddress,
    pub(super) dictionaries: &'a Dictionaries,
}

impl UndecodedKeyVersion<'_> {
    /// The record's key and metadata, and its value as it is stored.
    pub fn head(&self) -> (KeyVersionHeader<'_>, &[u8]) {
        let (parsed, overflow) = self.pages.parse().expect("checked when it was found");
        let BorrowedKeyVersion { key, value, .. } = parsed.stored_view(overflow);
        (KeyVersionHeader { key, ..parsed.head }, value)
    }

    /// Appends the original value. After an error, `out` ends with unspecified bytes.
    pub fn append_value(&self, out: &mut Vec<u8>) -> Result<(), Corrupt> {
        let (parsed, overflow) = self.pages.parse().expect("checked when it was found");
        let stored = parsed.stored_view(overflow).value;
        if parsed.dictionary.is_none() {
            out.extend_from_slice(stored);
            return Ok(());
        }
        let start = out.len();
        out.resize(start + parsed.head.value_length, 0);
        parsed.decompress(stored, self.dictionaries, &self.address, &mut out[start..])
    }
}

/// A stored record with its original value.
#[derive(Clone)]
pub struct StoredKeyVersion {
    pages: RecordPages,
    /// The decompressed value, if the record stores it compressed.
    value: Option<DecompressedValueBuffer>,
}

thread_local! {
    /// Buffers kept for decompressed values: allocating and zeroing one costs about as much as decompressing into it.
    static SPARE_BUFFERS: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// A buffer with a decompressed record value. When dropped, it returns to a thread-local pool for reuse.
#[derive(Clone)]
struct DecompressedValueBuffer(Vec<u8>);

impl Drop for DecompressedValueBuffer {
    fn drop(&mut self) {
        // Access to the thread-local fails only while the thread exits.
        let _ = SPARE_BUFFERS.try_with(|spare| {
            let mut spare = spare.borrow_mut();
            if spare.len() < DECODE_SPARE_BUFFERS && self.0.capacity() <= DECODE_SPARE_BYTES {
                spare.push(std::mem::take(&mut self.0));
            }
        });
    }
}

impl StoredKeyVersion {
    /// Creates the record for entry `index` of the leaf at `address`, with its overflow pages if it has any.
    pub(super) fn new(
        (leaf, index): (VerifiedPageBytes, usize),
        address: &PageAddress,
        extent: Option<VerifiedPageBytes>,
        dictionaries: &Dictionaries,
    ) -> Result<StoredKeyVersion, Corrupt> {
        let mut record = StoredKeyVersion {
            pages: RecordPages { leaf, index, extent },
            value: None,
        };
        let (parsed, overflow) = record.pages.parse().ok_or_else(|| not_a_record(address))?;
        if parsed.dictionary.is_some() {
            let mut value = DecompressedValueBuffer(SPARE_BUFFERS.with_borrow_mut(Vec::pop).unwrap_or_default());
            parsed.decode(overflow, dictionaries, address, &mut value.0)?;
            record.value = Some(value);
        }
        Ok(record)
    }

    /// Borrows the record's key, value and metadata.
    pub fn view(&self) -> BorrowedKeyVersion<'_> {
        let (parsed, overflow) = self.pages.parse().expect("checked when it was found");
        let stored = parsed.stored_view(overflow);
        let value = self.value.as_ref().map_or(stored.value, |value| &value.0);
        BorrowedKeyVersion { value, ..stored }
    }
}

pub(super) fn not_a_record(address: &PageAddress) -> Corrupt {
    address.corrupt("a leaf entry is not a valid record")
}

impl std::fmt::Debug for StoredKeyVersion {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.view().fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::super::node::{decode_leaf_entry, encode_leaf_entry};
    use super::*;

    #[test]
    fn ids_order_as_their_bytes() {
        let ids = [
            RecordId::ZERO,
            RecordId::new(1, 0),
            RecordId::new(1, 256),
            RecordId::new(300, 0),
        ];
        assert!(ids.windows(2).all(|pair| pair[0].encode() < pair[1].encode()));
        assert!(ids.iter().all(|id| RecordId::decode(&id.encode()) == Some(*id)));
        assert_eq!(RecordId::new(1, u32::MAX).next(), RecordId::new(2, 0));
        assert_eq!(RecordId::decode(&[0xff; 12]), None);
    }

    #[test]
    fn short_record_is_stored_inline() {
        let record = KeyVersionToStore {
            id: RecordId::new(7, 1),
            tombstone: false,
            key: "key".into(),
            create_revision: 5,
            version: 2,
            lease: -3,
            value: "value".into(),
        };
        let mut head = Vec::new();
        let overflow = record.encode(ValueStorageFormat::Plain, &record.value, &mut head);
        assert_eq!(overflow, None);
        let mut bytes = Vec::new();
        encode_leaf_entry(&mut bytes, &record.id.encode(), &head, None);
        let entry = decode_leaf_entry(&bytes).unwrap();
        assert_eq!(parse(&entry).unwrap().stored_view(&[]), record.view());
        for length in 0..head.len() - 5 {
            let truncated = LeafEntry {
                head: &head[..length],
                ..entry
            };
            assert!(parse(&truncated).is_none(), "{length}");
        }
    }
}
