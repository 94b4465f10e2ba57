//! The bump marker: the record that `snapshot restore --bump-revision` adds at the new revision.
//!
//! Its value is empty, so etcd indexes it as a put of the empty key. No client can read, watch or delete that key, and
//! compaction keeps its newest version, so the marker stays in every hash until a later restore adds another. That
//! restore also compacts at its own marker, which takes the older one out of the hashes at once. So ringd stores only
//! the newest marker, outside the history, and merges it in wherever the history is hashed or exported.
//!
//! A page file without `bumpMarker` has no marker, and none is inferred from a gap in the revisions. 0.1.0 ignores and
//! preserves the key, so it needs no new page file format.

use super::revision::Revision;

/// Whether a pair of etcd's `key` bucket is a bump marker.
pub fn is_marker(tombstone: bool, stored: &[u8]) -> bool {
    !tombstone && stored.is_empty()
}

/// A store's bump marker, if it has one, until a scan in revision order reaches it.
#[derive(Clone, Copy, Debug, Default)]
pub struct PendingMarker(pub Option<Revision>);

impl PendingMarker {
    /// Returns the marker, once, if it precedes the record at `next`.
    pub fn take_before(&mut self, next: Revision) -> Option<Revision> {
        self.0.take_if(|marker| *marker < next)
    }

    /// Returns the marker if it follows all records.
    pub fn take_at_end(&mut self) -> Option<Revision> {
        self.0.take()
    }
}
