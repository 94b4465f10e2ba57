//! The replicated state machine: a pure function of (state, entry).
//!
//! [`State`] is owned by the one writer. `apply` carries out a log entry: it writes the index and the event window and
//! answers in revisions ([`outcome::Outcome`]); nothing of it is seen by readers before [`State::publish`]. It reads no
//! clock (time is passed in and decides nothing that is replicated), no disk (records that decide are named by `needs`
//! and handed in), and nothing else of the member it runs on, so that equal entries make equal states everywhere.
//!
//! The rest of the module is shared with the cores that serve reads: `validate` and `depth` (requests), `range`, `plan`
//! and `compare` (evaluation on an index), `hash`, `compaction_hash`. `backend` makes etcd's database of a store, and
//! a store of that.

pub mod alarm;
pub mod apply;
pub mod authz;
pub mod backend;
mod changes;
mod checksum;
mod compaction;
pub mod compaction_hash;
pub mod compare;
pub mod depth;
pub mod error;
pub mod hash;
pub mod identity;
mod intervals;
pub mod lease;
pub mod legacy;
pub mod members;
pub mod outcome;
pub mod placeholder;
pub mod plan;
pub mod prefetch;
pub mod quota;
pub mod range;
pub mod read;
mod run;
pub mod validate;
pub mod version;

pub use apply::{Entry, Progress};
pub use changes::{Changes, Restore, RestoreError, Update};
pub use compaction::CompactionProgress;
pub use error::StateError;

use crate::access::{AccessError, Accounts};
use crate::mvcc::index::{Index, IndexWriter, Tree};
use crate::mvcc::view::View;
use crate::mvcc::window::WindowWriter;
use crate::pages::Root;
use alarm::Alarms;
use compaction::Compaction;
use lease::{Lessor, LessorConfig};
use members::Members;
use range::ReadableRevisions;
use run::Running;
use std::sync::Arc;

/// Everything that applying entries changes.
pub struct State {
    index: IndexWriter<View>,
    window: WindowWriter,
    /// The newest main revision; 1 in a new store.
    revision: i64,
    applied_index: u64,
    applied_term: u64,
    compaction: Compaction,
    lessor: Lessor,
    alarms: Alarms,
    members: Members,
    accounts: Accounts,
    /// The entry whose apply has stopped on its budget.
    running: Option<Box<Running>>,
}

impl State {
    /// A new store.
    pub fn new(config: LessorConfig) -> State {
        Restore::new(config, &Root::empty(Default::default())).finish()
    }

    /// The readers' end of the index.
    pub fn index(&self) -> &Arc<Index<View>> {
        self.index.index()
    }

    /// The keys as of the last entry, unpublished.
    pub fn keys(&self) -> &Tree {
        self.index.tree()
    }

    /// Looks up the keys of the entries that come next, together.
    pub fn prefetch(&mut self, keys: &[&[u8]]) {
        self.index.prefetch(keys);
    }

    /// The event window's writer, for trimming it.
    pub fn window_mut(&mut self) -> &mut WindowWriter {
        &mut self.window
    }

    /// The event window's writer.
    pub fn window(&self) -> &WindowWriter {
        &self.window
    }

    /// The revisions that can be read.
    pub fn readable(&self) -> ReadableRevisions {
        ReadableRevisions {
            revision: self.revision,
            compact_revision: self.compaction.compact_revision(),
        }
    }

    /// The raft index of the last entry applied.
    pub fn applied_index(&self) -> u64 {
        self.applied_index
    }

    /// The term of the last entry applied.
    pub fn applied_term(&self) -> u64 {
        self.applied_term
    }

    /// The leases.
    pub fn lessor(&self) -> &Lessor {
        &self.lessor
    }

    /// The leases, for renewals, expiry and changes of leadership, which are not replicated.
    pub fn lessor_mut(&mut self) -> &mut Lessor {
        &mut self.lessor
    }

    /// The alarms.
    pub fn alarms(&self) -> &Alarms {
        &self.alarms
    }

    /// The members.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The members, for configuration changes, which `raft` decodes.
    pub fn members_mut(&mut self) -> &mut Members {
        &mut self.members
    }

    /// Users and roles.
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Users and roles, for what is each member's own about them.
    pub fn accounts_mut(&mut self) -> &mut Accounts {
        &mut self.accounts
    }

    /// Whether a user, as of a revision of users and roles, may read or write all keys of a lease; without an id, of
    /// all leases.
    pub fn check_lease(&self, user: &str, revision: u64, id: Option<i64>, writes: bool) -> Result<(), AccessError> {
        let Some(permissions) = self.accounts.permissions() else {
            return Ok(());
        };
        authz::check_leases(permissions.asker(user, revision), id, writes, &self.lessor)
    }

    /// Notes that an entry without a request was applied: an empty one of a new leader, or a configuration change.
    pub fn skip(&mut self, index: u64, term: u64) {
        self.assert_follows(index, term);
        (self.applied_index, self.applied_term) = (index, term);
    }

    /// Frees some of what readers have let go of. True when there is more.
    pub fn collect(&mut self) -> bool {
        self.index.collect()
    }

    /// Makes everything applied so far visible to readers, together with the page store's newest root, and returns the
    /// view: a clone is what goes out with the outcomes of the batch.
    ///
    /// # Panics
    /// While an entry is half applied.
    pub fn publish(&mut self, term: u64, sole_voter: bool, pages: Root) -> View {
        assert!(
            self.running.is_none(),
            "published in the middle of entry {}",
            self.applied_index
        );
        let view = View {
            revision: self.revision,
            compact_revision: self.compaction.compact_revision(),
            applied_index: self.applied_index,
            term,
            sole_voter,
            window: self.window.view(),
            pages,
            permissions: self.accounts.permissions().cloned(),
        };
        self.index.publish(view.clone());
        view
    }

    fn assert_follows(&self, index: u64, term: u64) {
        assert!(
            self.running.is_none(),
            "entry {index} came in the middle of entry {}",
            self.applied_index
        );
        assert!(
            index > self.applied_index && term >= self.applied_term,
            "entry {index} of term {term} applied after entry {} of term {}",
            self.applied_index,
            self.applied_term
        );
    }
}

#[cfg(test)]
mod tests;
