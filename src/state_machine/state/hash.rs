//! Hashes over the stored history, equal to etcd's for equal history (safety rule 21).
//!
//! HashKV covers the records up to the requested revision. At or below the compact revision it includes only the
//! records that a compaction at the *requested* revision would keep, and no tombstone at exactly the compact revision.
//! If such a compaction would keep nothing, it includes everything that the last actual compaction kept.
//! Every compaction keeps the bump marker.

use crate::mvcc::compactions::KvHash;
use crate::mvcc::index::{KeyIndexReader, ResumeKey};
use crate::mvcc::marker::PendingMarker;
use crate::mvcc::revision::Revision;
use crate::state::error::StateError;
use crate::state::range::ReadableRevisions;
use ringd_disk::crc::crc32c_append;
use ringd_proto::interval::RangeEnd;
use std::ops::ControlFlow;

/// The bucket that holds the history.
pub(super) const KEY_BUCKET: &[u8] = b"key";

/// A HashKV computation in progress. The index need not stay pinned between calls, but they must use one view.
#[derive(Clone, Debug)]
pub struct KvHasher {
    crc: u32,
    revision: i64,
    compact_revision: i64,
    /// The revision of a hypothetical compaction: at or below the compact revision, only records it keeps are hashed.
    keep_at: i64,
    probe: Option<ResumeKey>,
    marker: PendingMarker,
}

impl KvHasher {
    /// Starts a hash up to revision `wanted`; 0 means the newest revision.
    pub fn new(wanted: i64, readable: ReadableRevisions) -> Result<KvHasher, StateError> {
        if wanted > readable.revision {
            return Err(StateError::FutureRevision);
        }
        if wanted > 0 && wanted < readable.compact_revision {
            return Err(StateError::Compacted);
        }
        let revision = if wanted == 0 { readable.revision } else { wanted };
        Ok(KvHasher {
            crc: crc32c_append(0, KEY_BUCKET),
            revision,
            compact_revision: readable.compact_revision,
            keep_at: revision,
            probe: Some(b"\0".to_vec()),
            marker: PendingMarker::default(),
        })
    }

    /// Includes the store's bump marker, if it has one.
    pub fn with_marker(mut self, marker: Option<Revision>) -> KvHasher {
        if let Some(marker) = marker.filter(|marker| marker.main <= self.revision) {
            self.marker = PendingMarker(Some(marker));
            // The probe looks for a record that a compaction would keep. The marker is such a record, so no probe is
            // needed.
            self.probe = None;
        }
        self
    }

    /// Determines which compacted history to hash, with bounded work. Call it until it returns true, before `feed`.
    pub fn prepare(&mut self, keys: &impl KeyIndexReader) -> bool {
        let Some(start) = self.probe.take() else {
            return true;
        };
        let mut found = false;
        let resume = keys.range(&start, RangeEnd::Unbounded, self.revision, &mut |key, newest| {
            // etcd keeps nothing of a key that the requested revision deleted, even if that revision put it again.
            let recreated = newest.create_revision == self.revision
                && self.revision > self.compact_revision
                && keys.get(key, self.revision - 1).is_some();
            if recreated {
                return ControlFlow::Continue(());
            }
            found = true;
            ControlFlow::Break(())
        });
        if found {
            return true;
        }
        self.probe = resume;
        if self.probe.is_none() {
            self.keep_at = self.compact_revision;
        }
        self.probe.is_none()
    }

    /// Hashes the next record, in revision order. `stored` is its encoded `KeyValue`. Returns false once the records
    /// are past the requested revision.
    pub fn feed(
        &mut self,
        keys: &impl KeyIndexReader,
        revision: Revision,
        tombstone: bool,
        key: &[u8],
        stored: &[u8],
    ) -> bool {
        debug_assert!(self.probe.is_none(), "prepare must finish before feed");
        if revision.main > self.revision {
            return false;
        }
        if let Some(marker) = self.marker.take_before(revision) {
            self.add(marker, false, b"");
        }
        let counts = revision.main > self.compact_revision
            || keys
                .get(key, self.keep_at)
                .is_some_and(|kept| kept.revision == revision);
        if counts {
            self.add(revision, tombstone, stored);
        }
        true
    }

    fn add(&mut self, revision: Revision, tombstone: bool, stored: &[u8]) {
        let (bytes, length) = revision.to_bytes(tombstone);
        self.crc = crc32c_append(crc32c_append(self.crc, &bytes[..length]), stored);
    }

    pub fn finish(mut self) -> KvHash {
        if let Some(marker) = self.marker.take_at_end() {
            self.add(marker, false, b"");
        }
        KvHash {
            hash: self.crc,
            compact_revision: self.compact_revision,
            revision: self.revision,
        }
    }
}
