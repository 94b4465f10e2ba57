//! The index: user key → its revisions, with one writer and any number of readers that take no lock.
//!
//! # Problem
//!
//! The page file and the event window hold records by revision, but clients ask by key, at any revision since the last
//! compaction. Every serve core needs that lookup while the log core applies writes, and neither may wait for the
//! other. Most writes update an existing key, so an update should not copy a path of the tree.
//!
//! # Invariants
//!
//! * A pinned state never changes, and belongs to the view that was published with it. The exception is
//!   [`PinnedIndex::value_length`], because an entry holds only the length of its key's newest value.
//! * Changes arrive in revision order. The writer panics otherwise, and startup returns a [`RestoreError`].
//! * Revision, create revision, version and lease of a [`KeyVersionMetadata`] are exact at every revision that no
//!   pruning has passed.
//! * Pruning follows etcd's `keyIndex` (`server/storage/mvcc/key_index.go`, 3.7) for every history that etcd can
//!   produce. A key that is deleted and written again under one main revision, which etcd's transactions forbid, keeps
//!   its newest.
//! * Memory that a reader may have seen is freed only by the writer, after all pins from before have been dropped.
//!
//! # Design
//!
//! A B+tree of entries; an entry is a key and an append-only list of its revisions, tombstones among them (see `list`).
//! The writer appends to the list of a live key in place, and copies the path for a creation, a deletion or a pruning
//! (see `tree`). Nothing of it is visible before [`IndexWriter::publish`], which puts a new root and the caller's view
//! into a cell as one immutable object (see `cell`). A reader pins it with [`SharedKeyIndex::pin`], and ignores
//! revisions in the lists that are newer than the root it holds. So a pinned state is exact and unchanging, prunings
//! included.
//!
//! A [`PinnedIndex`] keeps the epoch from advancing, and so keeps memory from being freed: it must not live across a
//! yield (rule 11). A long read stops after a slice, keeps the key to resume from, and seeks again in a new pin at its
//! own revision.
//!
//! The index is never stored. `log_core::boot::restore` rebuilds it from the records of the page file (rule 24), at
//! startup and after a snapshot is installed. So every field of the index must follow from those records.
//!
//! The index does not interpret views, so `V` is any value that is published together with the root. `state::run` makes
//! the changes, and `state::compaction` the prunings. The index does not know which revisions long reads still need.
//! `mvcc::readers` tracks those, and the log core delays a pruning for them (rule 10).
//!
//! # Cost
//!
//! With n keys: `get`, `put`, `delete`, `prune` O(log n); `range` O(log n) and a step per key; `count` O(log n) at the
//! newest revision, at older ones O(log n) and a step per key in leaves where keys were created or deleted since.
//! A key with one revision takes about 95 bytes plus its own length, measured at a million keys: 16 for the entry, 24
//! for the list, 18 to 26 in its leaf, and the rest is allocator rounding. Each further revision takes 16 bytes, or 24
//! if the key ever had a lease, and a full list grows by half, or by at least two revisions.
//!
//! [`KeyIndexTree::bytes`] counts against the index's share of the memory budget (`log_core::space::index`, rule 19).
//! So with a larger layout, a store that fitted before an upgrade may raise NOSPACE after the upgrade.
//!
//! Retired memory and views return to the writer when their readers are gone. `IndexWriter::free` drops the views at
//! once, because they pin disk pages, and frees the memory in steps. A publication frees up to `INDEX_FREE_PIECES`
//! allocations, or twice as many as it retired if that is more. The log core also calls `IndexWriter::collect` on each
//! raft tick. `bytes` excludes retired memory, so only this pace keeps that memory from piling up.
//!
//! # Files
//!
//! * `handles` has the writer, the pins and the pace of freeing. `reader` is the trait through which a pin and the
//!   writer's tree are read.
//! * `tree` changes the tree. `tree::entry_cache` saves the descent for an update, and `tree::restore` loads the
//!   batches that `restore` has sorted at startup.
//! * `read` has the lookups, ranges and counts, which return a `meta`.
//! * `node`, `entry` and `list` are the memory layout. `shared_key` lets a lease use an entry's key without a copy.
//! * `cell` publishes states, `garbage` frees one allocation, and `sync` has the primitives that loom replaces.
//! * `append` is the event window's byte block. It lies here because no other module of the crate may use `unsafe`.
//!
//! # Tests
//!
//! `tests::properties` compares random histories with `tests::model`, through the reads in `tests::check`.
//! `tests::rules` has examples, such as corrupt records at startup. `tests::concurrent` checks every state that readers
//! pin beside a writer, and that memory is freed in steps. `models` runs the cell and the lists, but not the tree,
//! under loom (`scripts/loom`).

pub(crate) mod append;
mod cell;
mod entry;
mod garbage;
mod handles;
mod list;
mod meta;
mod node;
mod read;
mod reader;
mod restore;
mod shared_key;
mod sync;
mod tree;

use super::revision::Revision;
pub use handles::{IndexWriter, PinnedIndex, SharedKeyIndex};
pub use meta::{IndexPutResult, KeyVersionMetadata, NEWEST};
pub use reader::KeyIndexReader;
pub use restore::IndexRebuildBatch;
use ringd_storage::remedy::REMEDY;
pub(crate) use shared_key::SharedKey;
pub use tree::KeyIndexTree;

/// The first key that a paused index scan has not visited, where the next call resumes.
pub type ResumeKey = Vec<u8>;

/// A record that is inconsistent with the history restored so far. The store is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The records are not in revision order.
    #[error(
        "store is corrupt: the key-value at {revision:?} is out of order after the one at {last:?}; {}",
        REMEDY
    )]
    OutOfOrder { revision: Revision, last: Revision },
    /// No valid history produces this create revision and version.
    #[error(
        "store is corrupt: the key-value at {revision:?} has an invalid (create revision, version) of {found:?}; {}",
        REMEDY
    )]
    InvalidVersion { revision: Revision, found: (i64, i64) },
    /// The record does not follow from the key's previous record.
    #[error(
        "store is corrupt: the key-value at {revision:?} has (create revision, version) {found:?}, but the key's \
        earlier revisions require {expected:?}, so a revision is missing or corrupt; {}",
        REMEDY
    )]
    VersionMismatch {
        revision: Revision,
        found: (i64, i64),
        expected: (i64, i64),
    },
}

#[cfg(test)]
mod tests;
