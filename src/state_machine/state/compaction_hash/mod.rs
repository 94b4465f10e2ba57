//! The hash that etcd computes during a compaction (`scheduleCompaction` in its `kvstore_compaction.go`). It covers the
//! records up to the previous compaction that this one keeps, followed by every record since the previous compaction,
//! including those about to be removed.
//!
//! etcd reads its whole store for this. ringd caches the older part as checksums of spans of revisions and combines
//! them. A compaction reads the records written since the previous one, and rereads the spans that lose a record. Only
//! the first compaction after startup reads everything.

mod kept;
mod marked;
mod source;

pub use marked::MarkedHistory;
pub use source::{CompactionHashSource, KeyValueHashInput, KeyVersionToHash};

use super::checksum::Checksum;
use super::compaction::is_walk_cheaper;
use super::hash::KEY_BUCKET;
use crate::limits::COMPACTION_SPANS_MAX;
use crate::mvcc::compactions::KvHash;
use crate::mvcc::index::ResumeKey;
use crate::mvcc::revision::Revision;
use kept::KeptRevisions;
use std::ops::Range;

/// The records that survive a compaction are summarized, for the next compaction's hash, as checksums over spans of
/// about this size. A compaction rereads each span that it removes records from.
const COMPACTION_SPAN_BYTES: u64 = 128 << 10;
/// Checksums of record ranges that one step of computing a compaction hash combines.
const COMPACTION_SPANS_SLICE: usize = 1024;

/// Computes compaction hashes incrementally, from cached checksums of the records that the last compaction kept.
#[derive(Debug)]
pub struct CompactionHasher {
    /// The revision of the last compaction, or -1 if there was none.
    through: i64,
    spans: RevisionRangeChecksums,
}

impl CompactionHasher {
    /// Creates a hasher for the compactions after the one at revision `through` (-1 for none).
    pub fn new(through: i64) -> CompactionHasher {
        CompactionHasher::with_spans(through, COMPACTION_SPAN_BYTES)
    }

    /// Like `new`, but each cached checksum covers about `span_bytes` of MVCC records.
    pub(super) fn with_spans(through: i64, span_bytes: u64) -> CompactionHasher {
        let mut spans = RevisionRangeChecksums::new(span_bytes);
        spans.list.push(ChecksummedRevisionRange {
            first: Revision::ZERO,
            kept: Checksum::default(),
            is_stale: true,
        });
        CompactionHasher { through, spans }
    }

    /// The revision of the last compaction.
    pub fn through(&self) -> i64 {
        self.through
    }

    /// Computes the hash of the next compaction, at `revision`. That compaction must not have removed any record yet.
    pub async fn hash<C: CompactionHashSource>(
        mut self,
        store: &C,
        revision: i64,
    ) -> Result<(CompactionHasher, KvHash), C::Error> {
        let previous = self.through;
        let keys = store.key_count();
        let bitmap = match is_walk_cheaper(revision - previous, keys) {
            true => Some(self.walk(store, revision, keys).await),
            false => None,
        };
        let known = |record: &KeyVersionToHash<'_>| bitmap.as_ref()?.contains(record.revision);
        let look_up =
            |record: &KeyVersionToHash<'_>, at_main| store.find(record.key, [at_main]) == [Some(record.revision)];
        let mut since = Checksum::default();
        let mut keeps_deletion = false;
        let mut added = RevisionRangeChecksums::new(self.spans.span_bytes);
        let new = first_of(previous + 1)..first_of(revision + 1);
        let is_kept = |record: &KeyVersionToHash<'_>| {
            add(&mut since, record);
            keeps_deletion |= record.tombstone && record.revision.main == revision;
            known(record).unwrap_or_else(|| {
                let [replaced, kept] = store.find(record.key, [previous, revision]);
                replaced
                    .into_iter()
                    .for_each(|replaced| self.spans.invalidate(replaced));
                kept == Some(record.revision)
            })
        };
        added.read(store, new, is_kept).await?;
        let is_kept = |record: &KeyVersionToHash<'_>| known(record).unwrap_or_else(|| look_up(record, revision));
        let mut older = self.refresh(store, is_kept).await?;
        // If a compaction keeps no record, etcd computes its hash as if it had removed no record.
        if older.bytes() == 0 && added.is_empty() && !keeps_deletion {
            let mut before = CompactionHasher::new(previous);
            older = before.refresh(store, |record| look_up(record, previous)).await?;
        }
        let mut hash = Checksum::default();
        hash.push(KEY_BUCKET);
        hash.append(older);
        hash.append(since);
        self.spans.append(added);
        self.through = revision;
        let hash = KvHash {
            hash: hash.crc(),
            compact_revision: previous,
            revision,
        };
        Ok((self, hash))
    }

    /// Walks all keys to find the records that the compaction at `revision` keeps, and invalidates the cached checksums
    /// that lose a record.
    async fn walk<C: CompactionHashSource>(&mut self, store: &C, revision: i64, keys: u64) -> KeptRevisions {
        let mut bitmap = KeptRevisions::new(self.through, revision, keys);
        let mut next = Some(ResumeKey::new());
        while let Some(start) = next {
            next = store.walk(&start, [self.through, revision], |[before, kept]| {
                if let Some(replaced) = before.filter(|_| before != kept) {
                    self.spans.invalidate(replaced);
                }
                kept.into_iter().for_each(|kept| bitmap.insert(kept));
            });
            store.pause().await;
        }
        bitmap
    }

    /// Recomputes the outdated cached checksums from the MVCC records that `is_kept` selects, and combines the
    /// checksums of all revision ranges.
    async fn refresh<C: CompactionHashSource>(
        &mut self,
        store: &C,
        is_kept: impl Fn(&KeyVersionToHash<'_>) -> bool,
    ) -> Result<Checksum, C::Error> {
        let end = first_of(self.through + 1);
        let mut spans = RevisionRangeChecksums::new(self.spans.span_bytes);
        for (nth, span) in self.spans.list.iter().enumerate() {
            if span.is_stale {
                let until = self.spans.list.get(nth + 1).map_or(end, |next| next.first);
                spans.read(store, span.first..until, &is_kept).await?;
            } else {
                spans.push(*span);
            }
        }
        self.spans = spans;
        let mut sum = Checksum::default();
        for slice in self.spans.list.chunks(COMPACTION_SPANS_SLICE) {
            slice.iter().for_each(|span| sum.append(span.kept));
            store.pause().await;
        }
        Ok(sum)
    }
}

/// A range of revisions with one cached checksum: from `first` up to the start of the next span.
#[derive(Clone, Copy, Debug)]
struct ChecksummedRevisionRange {
    first: Revision,
    /// The checksum of the records in this revision range that compaction keeps.
    kept: Checksum,
    /// Whether the cached checksum `kept` is outdated or was never computed.
    is_stale: bool,
}

/// Contiguous revision ranges in order, each with a cached checksum.
#[derive(Debug)]
struct RevisionRangeChecksums {
    list: Vec<ChecksummedRevisionRange>,
    /// The approximate bytes that one cached checksum covers, counting the MVCC records that compaction kept.
    span_bytes: u64,
}

impl RevisionRangeChecksums {
    fn new(span_bytes: u64) -> RevisionRangeChecksums {
        let list = Vec::new();
        RevisionRangeChecksums { list, span_bytes }
    }

    /// Whether compaction kept no MVCC record in any of the revision ranges.
    fn is_empty(&self) -> bool {
        self.list.iter().all(|span| span.kept.bytes() == 0)
    }

    /// Marks the cached checksum that covers `revision` as stale, because compaction no longer keeps that record.
    fn invalidate(&mut self, revision: Revision) {
        let after = self.list.partition_point(|span| span.first <= revision);
        self.list[after - 1].is_stale = true;
    }

    /// Appends a revision range, merging it into the last one if both are small, so that the number of ranges is
    /// proportional to the bytes that compaction kept.
    fn push(&mut self, span: ChecksummedRevisionRange) {
        match self.list.last_mut() {
            Some(last) if last.kept.bytes() + span.kept.bytes() <= self.span_bytes => last.kept.append(span.kept),
            _ => self.list.push(span),
        }
    }

    /// Appends the revision spans of `next`, doubling the span size while there are too many spans.
    fn append(&mut self, next: RevisionRangeChecksums) {
        next.list.into_iter().for_each(|span| self.push(span));
        while self.list.len() > COMPACTION_SPANS_MAX {
            self.span_bytes *= 2;
            let spans = std::mem::take(&mut self.list);
            spans.into_iter().for_each(|span| self.push(span));
        }
    }

    /// Reads the MVCC records at `revisions`, calls `is_kept` for each, and appends one checksum per revision range.
    async fn read<C: CompactionHashSource>(
        &mut self,
        store: &C,
        revisions: Range<Revision>,
        mut is_kept: impl FnMut(&KeyVersionToHash<'_>) -> bool,
    ) -> Result<(), C::Error> {
        let mut next = Some(revisions.start);
        while let Some(first) = next.take() {
            let mut kept = Checksum::default();
            let mut read_bytes = 0;
            let mut visit = |record: &KeyVersionToHash<'_>| {
                if record.revision >= revisions.end {
                    return false;
                }
                if read_bytes >= self.span_bytes {
                    next = Some(record.revision);
                    return false;
                }
                read_bytes += record.stored.length();
                if is_kept(record) {
                    add(&mut kept, record);
                }
                true
            };
            store.read(first, &mut visit).await?;
            let is_stale = false;
            self.push(ChecksummedRevisionRange { first, kept, is_stale });
        }
        Ok(())
    }
}

fn first_of(main: i64) -> Revision {
    Revision::new(main, 0)
}

fn add(checksum: &mut Checksum, record: &KeyVersionToHash<'_>) {
    let (revision, length) = record.revision.to_bytes(record.tombstone);
    checksum.push(&revision[..length]);
    match record.stored {
        KeyValueHashInput::Bytes(bytes) => checksum.push(bytes),
        KeyValueHashInput::Checksum(stored) => checksum.append(stored),
    }
}
