//! One block of the in-memory event window: records in revision order, with their fixed-size headers ("heads") and
//! their bytes in separate buffers.
//!
//! A head is 32 bytes; a record is found by binary search over the heads. Both parts are append-only, so a block is
//! read while its last records are being written.
//!
//! One entry can delete all keys, and its events stay in memory until a checkpoint has stored them. So the deletion of
//! a long key begins a *block of deletions*, which has little room for bytes, and shares such keys with the index.

use super::CachedEventRef;
use crate::limits::WINDOW_BLOCK_BYTES;
use crate::mvcc::index::SharedKey;
use crate::mvcc::index::append::{AppendOnlyBlock, AppendOnlyBlockWriter};
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use bytes::Bytes;
use ringd_storage::pages::prefetch::prefetch_ahead_of;
use std::cmp::Ordering;
use std::sync::{Arc, OnceLock};

/// The size of an encoded record header (`CachedEventHeader`), in bytes.
pub(super) const HEAD_BYTES: usize = 32;
/// Marks a tombstone in a header's `start`. Only a block's first record can be longer than a usual block.
const TOMBSTONE: u32 = 1 << 31;
/// The records of a block of deletions.
const DELETIONS_RECORDS: usize = 1024;
/// The room that a block of deletions has for the records which share no key.
const DELETIONS_BYTES: usize = 32 << 10;

/// The shared keys of a block of deletions, each at the index of its record.
type SharedKeys = Arc<[OnceLock<SharedKey>]>;

/// The fixed-size header of a record in a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CachedEventHeader {
    revision: Revision,
    /// The revision of the key's previous record; `ZERO` for none.
    previous: Revision,
    tombstone: bool,
    /// The offset of the event's encoded `KeyValue` in the block's bytes, and its length; 0 for a shared key.
    start: u32,
    length: u32,
}

impl CachedEventHeader {
    fn encode(&self, out: &mut [u8]) {
        out[0..8].copy_from_slice(&self.revision.main.to_le_bytes());
        out[8..16].copy_from_slice(&self.previous.main.to_le_bytes());
        let words = [
            self.revision.sub,
            self.previous.sub,
            self.start | if self.tombstone { TOMBSTONE } else { 0 },
            self.length,
        ];
        for (at, word) in words.into_iter().enumerate() {
            out[16 + 4 * at..20 + 4 * at].copy_from_slice(&word.to_le_bytes());
        }
    }

    fn decode(bytes: &[u8]) -> CachedEventHeader {
        let long = |at: usize| i64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        let word = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
        CachedEventHeader {
            revision: Revision::new(long(0), word(16)),
            previous: Revision::new(long(8), word(20)),
            tombstone: word(24) & TOMBSTONE != 0,
            start: word(24) & !TOMBSTONE,
            length: word(28),
        }
    }
}

/// The revision in record header number `at`.
fn revision_of(heads: &[u8], at: usize) -> Revision {
    let head = &heads[at * HEAD_BYTES..][..HEAD_BYTES];
    let main = i64::from_le_bytes(head[0..8].try_into().expect("eight bytes"));
    let sub = u32::from_le_bytes(head[16..20].try_into().expect("four bytes"));
    Revision::new(main, sub)
}

/// Exponential search: the index range of the first record at or after `revision`. The record at `from` precedes it.
fn widen(heads: &[u8], from: usize, count: usize, revision: Revision) -> (usize, usize) {
    let mut low = from + 1;
    let mut step = 1;
    while low + step < count && revision_of(heads, low + step) < revision {
        low += step + 1;
        step *= 2;
    }
    (low, (low + step).min(count))
}

/// The readers' side of a block of the in-memory event window.
pub(crate) struct WindowBlock {
    /// Revision of the first record.
    pub first: Revision,
    heads: Arc<AppendOnlyBlock>,
    bytes: Arc<AppendOnlyBlock>,
    keys: Option<SharedKeys>,
    /// The most bytes that the shared keys can have.
    key_bytes_max: usize,
}

impl WindowBlock {
    /// Records in the block that are readable now.
    pub(super) fn count(&self) -> usize {
        self.heads.filled().len() / HEAD_BYTES
    }

    /// The record at index `at`.
    pub(super) fn record(&self, at: usize) -> CachedEventRef<'_> {
        let heads = self.heads.filled();
        let head = CachedEventHeader::decode(&heads[at * HEAD_BYTES..(at + 1) * HEAD_BYTES]);
        let start = head.start as usize;
        let length = head.length as usize;
        let key = self.keys.as_ref().and_then(|keys| keys[at].get());
        CachedEventRef {
            revision: head.revision,
            previous: (head.previous != Revision::ZERO).then_some(head.previous),
            tombstone: head.tombstone,
            bytes: key.map_or_else(|| &self.bytes.filled()[start..start + length], |key| &key[..]),
            is_encoded: key.is_none(),
        }
    }

    /// Index of the first record at or after `revision`; `count` if there is none.
    ///
    /// A main revision has at least one record and usually exactly one, so the search starts at the index that this
    /// implies and widens from there.
    pub(super) fn position(&self, revision: Revision) -> usize {
        let heads = self.heads.filled();
        let count = heads.len() / HEAD_BYTES;
        let distance = revision.main.saturating_sub(self.first.main);
        let guess = usize::try_from(distance).unwrap_or(0).min(count);
        let mut low = 0;
        let mut high = guess;
        if guess < count {
            match revision_of(heads, guess).cmp(&revision) {
                Ordering::Equal => return guess,
                Ordering::Greater => {}
                Ordering::Less => (low, high) = widen(heads, guess, count, revision),
            }
        }
        while low < high {
            let middle = (low + high) / 2;
            if revision_of(heads, middle) < revision {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// The encoded `KeyValue` of the record at exactly this revision, as a watch event carries it. A deletion with a
    /// shared key has none.
    #[inline]
    pub(super) fn event(&self, revision: Revision) -> Option<&[u8]> {
        (self.guess_event(revision)).or_else(|| self.event_at(self.position(revision), revision))
    }

    /// Like [`WindowBlock::event`], without a search: finds the record only if each earlier main revision of the
    /// block has exactly one.
    #[inline]
    pub(super) fn guess_event(&self, revision: Revision) -> Option<&[u8]> {
        self.event_at(
            usize::try_from(revision.main.checked_sub(self.first.main)?).ok()?,
            revision,
        )
    }

    #[inline]
    fn event_at(&self, index: usize, revision: Revision) -> Option<&[u8]> {
        let head = self
            .heads
            .filled()
            .get(index.checked_mul(HEAD_BYTES)?..)?
            .get(..HEAD_BYTES)?;
        if revision_of(head, 0) != revision {
            return None;
        }
        let CachedEventHeader { start, length, .. } = CachedEventHeader::decode(head);
        (length > 0).then(|| &self.bytes.filled()[start as usize..][..length as usize])
    }

    /// The record header that [`WindowBlock::position`] probes first, for prefetching.
    pub(super) fn probable(&self, revision: Revision) -> Option<&[u8]> {
        let heads = self.heads.filled();
        let distance = revision.main.saturating_sub(self.first.main);
        let guess = usize::try_from(distance).unwrap_or(0).saturating_mul(HEAD_BYTES);
        heads.get(guess..)
    }

    /// The bytes of all records that are readable now, without a copy.
    pub(super) fn shared(&self) -> Bytes {
        Bytes::from_owner(EventBlockBytes(self.bytes.clone()))
    }

    /// The memory that holds the records' bytes.
    pub(super) fn memory(&self) -> &Arc<AppendOnlyBlock> {
        &self.bytes
    }

    /// Memory the block takes when full, in bytes. That includes the shared keys, which a compaction may leave to it.
    pub(super) fn capacity(&self) -> usize {
        self.heads.capacity() + self.bytes.capacity() + self.key_bytes_max
    }
}

struct EventBlockBytes(Arc<AppendOnlyBlock>);

impl AsRef<[u8]> for EventBlockBytes {
    fn as_ref(&self) -> &[u8] {
        self.0.filled()
    }
}

/// The writer's side of the newest block.
pub(crate) struct EventBlockWriter {
    heads: AppendOnlyBlockWriter,
    bytes: AppendOnlyBlockWriter,
    /// The offset of the bytes at the end that [`Self::stage`] has written, and no header refers to.
    staged: Option<usize>,
    keys: Option<SharedKeys>,
    key_bytes: usize,
    key_bytes_max: usize,
}

impl EventBlockWriter {
    /// An empty block in `bytes`, with a table of record headers sized for records of `average` length.
    pub(super) fn new(bytes: AppendOnlyBlockWriter, average: usize) -> EventBlockWriter {
        let records = (bytes.free() / average.max(16)).max(1) + 1;
        let heads = AppendOnlyBlockWriter::new(records * HEAD_BYTES);
        EventBlockWriter {
            heads,
            bytes,
            staged: None,
            keys: None,
            key_bytes: 0,
            key_bytes_max: 0,
        }
    }

    /// An empty block of deletions, in which a key of `length` bytes can be shared.
    pub(super) fn for_deletions(length: usize) -> EventBlockWriter {
        EventBlockWriter {
            heads: AppendOnlyBlockWriter::new(DELETIONS_RECORDS * HEAD_BYTES),
            bytes: AppendOnlyBlockWriter::new(DELETIONS_BYTES),
            staged: None,
            keys: Some((0..DELETIONS_RECORDS).map(|_| OnceLock::new()).collect()),
            key_bytes: 0,
            key_bytes_max: length.max(WINDOW_BLOCK_BYTES),
        }
    }

    pub(super) fn has_shared_keys(&self) -> bool {
        self.key_bytes > 0
    }

    /// Whether a deletion that shares a key of `length` bytes fits.
    pub(super) fn fits_shared(&self, length: usize) -> bool {
        self.key_bytes + length <= self.key_bytes_max && self.heads.free() >= HEAD_BYTES
    }

    /// Appends a deletion for which [`Self::fits_shared`] holds.
    pub(super) fn append_shared(&mut self, revision: Revision, previous: Revision, key: SharedKey) {
        self.key_bytes += key.len();
        self.staged = None;
        let keys = self.keys.as_ref().expect("only a block of deletions has room for keys");
        keys[self.heads.length() / HEAD_BYTES].get_or_init(|| key);
        let head = CachedEventHeader {
            revision,
            previous,
            tombstone: true,
            start: 0,
            length: 0,
        };
        self.heads.append(HEAD_BYTES, |out| head.encode(out));
    }

    /// Whether a record of `length` bytes fits.
    pub(super) fn fits(&self, length: usize) -> bool {
        self.bytes.free() >= length && self.heads.free() >= HEAD_BYTES
    }

    /// A read-only handle to this block, whose first record has revision `first`.
    pub(super) fn block(&self, first: Revision) -> WindowBlock {
        WindowBlock {
            first,
            heads: self.heads.block().clone(),
            bytes: self.bytes.block().clone(),
            keys: self.keys.clone(),
            key_bytes_max: self.key_bytes_max,
        }
    }

    /// Writes the encoding of `view` up to the end of a value that `fill` writes, and returns that value.
    pub(super) fn stage(
        &mut self,
        view: &KeyValueView<'_>,
        value_length: usize,
        fill: impl FnOnce(&mut [u8]),
    ) -> Bytes {
        self.staged = Some(self.bytes.length());
        self.bytes.append(view.encoded_length_with(value_length), |mut out| {
            prefetch_ahead_of(out);
            view.encode_before_value(value_length, &mut out);
            fill(out);
        });
        let all = Bytes::from_owner(EventBlockBytes(self.bytes.block().clone()));
        all.slice(all.len() - value_length..)
    }

    /// The number of bytes at the end that are the start of the encoding of `view`.
    pub(super) fn staged_bytes(&self, view: &KeyValueView<'_>) -> usize {
        let staged = self.staged.map(|start| &self.bytes.block().filled()[start..]);
        let is_start = |staged: &&[u8]| {
            KeyValueView::decode(staged).is_some_and(|found| {
                let fields = |of: &KeyValueView<'_>| (of.create_revision, of.mod_revision, of.version);
                std::ptr::eq(found.value, view.value) && found.key == view.key && fields(&found) == fields(view)
            })
        };
        staged.filter(is_start).map_or(0, <[u8]>::len)
    }

    /// Appends a record; `view` is its `KeyValue` as a watch event carries it, which encodes to `length` bytes.
    /// The first `staged_bytes` of those are written already.
    pub(super) fn append(
        &mut self,
        revision: Revision,
        previous: Option<Revision>,
        tombstone: bool,
        view: &KeyValueView<'_>,
        (length, staged_bytes): (usize, usize),
    ) {
        let start = self.bytes.length() - staged_bytes;
        self.staged = None;
        self.bytes.append(length - staged_bytes, |mut out| {
            if staged_bytes > 0 {
                return view.encode_after_value(&mut out);
            }
            prefetch_ahead_of(out);
            view.encode(&mut out);
        });
        let head = CachedEventHeader {
            revision,
            previous: previous.unwrap_or(Revision::ZERO),
            tombstone,
            start: start as u32,
            length: length as u32,
        };
        self.heads.append(HEAD_BYTES, |out| head.encode(out));
    }
}
