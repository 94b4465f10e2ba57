//! What a core knows of compactions that are to be hashed.

use crate::state::compaction_hash::CompactionHasher;

/// Nothing, if another core hashes them.
#[derive(Debug, Default)]
pub struct CompactionHashes {
    /// The last one that need not be hashed any more.
    pub through: Option<i64>,
    /// Hashes the next one. `None` while it does.
    pub hasher: Option<CompactionHasher>,
}
