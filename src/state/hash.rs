//! Hashes over the stored history, equal to etcd's for equal history (rule 21).
//!
//! HashKV covers the records up to the asked revision. Of those at or below the compact revision it takes only what a
//! compaction at the *asked* revision would keep, and no tombstone at exactly the compact revision. If such a
//! compaction would keep nothing at all, it takes all that the compaction at the compact revision has kept.

use crate::mvcc::compactions::KvHash;
use crate::mvcc::index::{KeyReader, ResumeKey};
use crate::mvcc::revision::Revision;
use crate::proto::interval::RangeEnd;
use crate::state::error::StateError;
use crate::state::range::ReadableRevisions;
use crc32c::crc32c_append;
use std::ops::ControlFlow;

/// The bucket that holds the history.
pub(super) const KEY_BUCKET: &[u8] = b"key";

/// A HashKV in progress. Every call takes the index of the same view, pinned anew.
#[derive(Clone, Debug)]
pub struct KvHasher {
    crc: u32,
    revision: i64,
    compact_revision: i64,
    /// The revision whose compaction says what counts below the compact revision.
    keep_at: i64,
    probe: Option<ResumeKey>,
}

impl KvHasher {
    /// Starts at a view; `wanted` is 0 for its newest revision.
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
        })
    }

    /// Finds out which rule applies, slice by slice, until it returns true. Comes before `feed`.
    pub fn prepare(&mut self, keys: &impl KeyReader) -> bool {
        let Some(start) = self.probe.take() else {
            return true;
        };
        let mut found = false;
        let resume = keys.range(&start, RangeEnd::Unbounded, self.revision, &mut |key, newest| {
            // Of a key that the asked revision deleted etcd keeps nothing, though the same revision put it again.
            let came_again = newest.create_revision == self.revision
                && self.revision > self.compact_revision
                && keys.get(key, self.revision - 1).is_some();
            if came_again {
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

    /// Takes the next record in order of revision: its key, whether it is a tombstone, and its bytes as stored. False
    /// when it and all later ones are beyond the asked revision.
    pub fn feed(
        &mut self,
        keys: &impl KeyReader,
        revision: Revision,
        tombstone: bool,
        key: &[u8],
        stored: &[u8],
    ) -> bool {
        debug_assert!(self.probe.is_none(), "prepare comes first");
        if revision.main > self.revision {
            return false;
        }
        let counts = revision.main > self.compact_revision
            || keys
                .get(key, self.keep_at)
                .is_some_and(|kept| kept.revision == revision);
        if counts {
            let (bytes, length) = revision.to_bytes(tombstone);
            self.crc = crc32c_append(crc32c_append(self.crc, &bytes[..length]), stored);
        }
        true
    }

    /// The answer.
    pub fn finish(self) -> KvHash {
        KvHash {
            hash: self.crc,
            compact_revision: self.compact_revision,
            revision: self.revision,
        }
    }
}
