//! The metadata that the index holds for each version of a key.

use crate::mvcc::revision::Revision;

/// A main revision above every other: a read at it sees the newest state of the pinned index.
pub const NEWEST: i64 = i64::MAX;

/// The metadata of one version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyVersionMetadata {
    /// The revision of the record.
    pub revision: Revision,
    /// Main revision at which the key was last created.
    pub create_revision: i64,
    /// The key's version: 1 for the first put since the key was last created.
    pub version: i64,
    /// The lease that this version was written with; 0 for none.
    pub lease: i64,
}

/// The result of a put. The key's lease changed if `previous` and `current` have different leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexPutResult {
    /// The key's version before the put, if the key existed.
    pub previous: Option<KeyVersionMetadata>,
    /// The version that the put wrote.
    pub current: KeyVersionMetadata,
}
