//! The replicated state machine, which applies committed log entries.
//!
//! # Invariants
//!
//! * Apply is a deterministic function of the state and the entry. It reads no disk and no member-local state, and the
//!   time that is passed in affects nothing replicated. So the same entries produce the same state on every member.
//! * An entry is checked completely before its first write, so a refused entry writes no record (rule 13).
//! * An entry that writes records creates one main revision, unless a replicator supplies the revisions. The revision
//!   never goes back.
//! * No view and no checkpoint contains a part of an entry (rule 7).
//!
//! # Phases
//!
//! The log core owns the [`State`]. It does all I/O, and decodes membership changes itself, because those need raft.
//!
//! 1. The caller expands a `delta` entry, decodes the request (`entry`), and fetches its [`State::required_records`].
//! 2. [`State::apply`] checks fences (`standby`), `alarm`s, permissions (`authz`) and `prefix_quotas`, and `plan`
//!    chooses the branches of a transaction. A new kind of write gets its arm in `apply`.
//! 3. `run` writes the records to the index and the event window. A large entry pauses when its budget is spent, and
//!    continues with [`State::resume`]. The [`outcome::Outcome`] refers to records by revision.
//! 4. [`State::publish`] makes the applied entries visible to readers as one view.
//! 5. [`State::take_changes`] hands the changes to a checkpoint, and [`StateRestorer`] reads them back at startup.
//!
//! # Files
//!
//! `lease`, `members`, `compaction`, `prefix_quotas` and `standby` each hold one part of the state. The serve cores
//! share the code that needs no writer: `validate` checks requests, `range`, `plan` and `compare` evaluate them on an
//! index, and `hash` and `compaction_hash` compute hashes. `backend` exports and imports etcd's database file, and
//! `replay` applies entries offline.
//!
//! # Tests
//!
//! `tests::random` compares random requests with a reference model of etcd. The other files there test one rule at a
//! time.

pub mod alarm;
pub mod apply;
mod apply_quotas;
mod apply_standby;
pub mod arrival;
pub mod authz;
pub mod backend;
mod changes;
mod checksum;
mod compaction;
pub mod compaction_hash;
pub mod compare;
pub mod cost;
pub mod delta;
pub mod entry;
mod error;
pub mod features;
pub mod forecast;
pub mod hash;
pub mod identity;
mod intervals;
pub mod lease;
pub mod legacy;
pub mod members;
mod metadata_log;
pub mod outcome;
pub mod placeholder;
pub mod plan;
pub mod prefetch;
pub mod prefix_quotas;
pub mod quota;
pub mod range;
pub mod read;
pub mod replay;
mod run;
mod secrets;
pub mod standby;
pub mod validate;
pub mod version;

pub use apply::{ApplyProgress, CommittedEntry};
pub use changes::{CheckpointChanges, MetadataTreeUpdate, RestoreError, StateRestorer};
pub use compaction::CompactionProgress;
pub use error::StateError;
pub use secrets::SKIP_SECRETS;

use crate::auth::Accounts;
use crate::mvcc::index::{IndexWriter, KeyIndexTree, SharedKeyIndex};
use crate::mvcc::revision::Revision;
use crate::mvcc::view::View;
use crate::mvcc::window::EventWindow;
use alarm::Alarms;
use compaction::Compaction;
use features::StoredFeature;
use lease::{Lessor, LessorConfig};
use members::Members;
use metadata_log::MetadataLog;
use prefix_quotas::PrefixQuotas;
use range::ReadableRevisions;
use ringd_storage::pages::Root;
use run::PartlyAppliedEntry;
use standby::StandbyTracker;
use std::sync::Arc;
use std::time::Duration;

/// The replicated state machine: all state that applying log entries changes.
pub struct State {
    index: IndexWriter<View>,
    window: EventWindow,
    /// The newest main revision; 1 in a new store.
    revision: i64,
    /// The bump marker, which an import or the changes of a standby cluster set.
    marker: Option<Revision>,
    /// Whether the marker was set since the last checkpoint.
    is_marker_new: bool,
    /// See [`View::promoted_at`].
    promoted_at: i64,
    applied_index: u64,
    applied_term: u64,
    compaction: Compaction,
    lessor: Lessor,
    alarms: Alarms,
    members: Members,
    accounts: Accounts,
    quotas: PrefixQuotas,
    standby: StandbyTracker,
    metadata_log: MetadataLog,
    /// The log entry that is partly applied because the work budget of the apply call ran out.
    running: Option<Box<PartlyAppliedEntry>>,
    /// See [`State::spent_work`].
    spent_work: usize,
    limits: apply::ApplyLimits,
}

impl State {
    /// The state of a new, empty store.
    pub fn new(config: LessorConfig) -> State {
        StateRestorer::new(config, &Root::empty(Default::default())).finish()
    }

    /// The readers' handle to the index.
    pub fn index(&self) -> &Arc<SharedKeyIndex<View>> {
        self.index.index()
    }

    /// The index as of the last applied entry, including unpublished changes.
    pub fn keys(&self) -> &KeyIndexTree {
        self.index.tree()
    }

    /// Sizes the index's entry cache within `bytes_max`, and returns its memory use.
    pub fn resize_entry_cache(&mut self, bytes_max: usize) -> usize {
        self.index.resize_entry_cache(bytes_max);
        self.keys().entry_cache_bytes()
    }

    /// Prefetches the index entries of the keys that the next log entries write.
    pub fn prefetch(&mut self, keys: &[&[u8]]) {
        self.index.prefetch(keys);
    }

    /// The in-memory event window's writer, for trimming it.
    pub fn window_mut(&mut self) -> &mut EventWindow {
        &mut self.window
    }

    /// The in-memory event window's writer.
    pub fn window(&self) -> &EventWindow {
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

    /// The lessor, which holds the leases.
    pub fn lessor(&self) -> &Lessor {
        &self.lessor
    }

    /// The lessor, for renewals, expiry and leadership changes, which are not replicated.
    pub fn lessor_mut(&mut self) -> &mut Lessor {
        &mut self.lessor
    }

    /// The raised alarms.
    pub fn alarms(&self) -> &Alarms {
        &self.alarms
    }

    /// The cluster's members, version and downgrade status.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The members, for applying configuration changes, which the caller decodes.
    pub fn members_mut(&mut self) -> &mut Members {
        &mut self.members
    }

    /// The quotas by prefix.
    pub fn quotas(&self) -> &PrefixQuotas {
        &self.quotas
    }

    /// Whether the cluster is a standby cluster, and its fences.
    pub fn standby(&self) -> &StandbyTracker {
        &self.standby
    }

    /// Records that a batch has shown this standby cluster to be close behind its source.
    pub fn confirm_following(&mut self, now: Duration) {
        self.standby.confirm_following(now);
    }

    /// Whether the state depends on a feature.
    pub fn is_using(&self, feature: StoredFeature) -> bool {
        match feature {
            StoredFeature::Quotas => !self.quotas.is_empty(),
            StoredFeature::Standby => self.standby.is_active(),
        }
    }

    /// The index of the last entry that ended a use of a feature; 0 if there was none.
    pub fn ended_at(&self, feature: StoredFeature) -> u64 {
        match feature {
            StoredFeature::Quotas => self.quotas.ended_at(),
            StoredFeature::Standby => self.standby.ended_at(),
        }
    }

    fn set_marker(&mut self, marker: Revision) {
        (self.marker, self.is_marker_new) = (Some(marker), true);
    }

    /// Users and roles.
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Users and roles, for changing their member-local state, such as the token TTL.
    pub fn accounts_mut(&mut self) -> &mut Accounts {
        &mut self.accounts
    }

    /// Advances the applied index past an entry without a request: a new leader's empty entry or a configuration
    /// change.
    pub fn skip(&mut self, index: u64, term: u64) {
        self.assert_follows(index, term);
        (self.applied_index, self.applied_term) = (index, term);
    }

    /// Frees some of the index memory that readers have released. Returns true if more remains.
    pub fn collect(&mut self) -> bool {
        self.index.collect()
    }

    /// Makes all applied entries visible to readers, together with the page store's newest checkpoint. Returns the
    /// view, which is sent along with the outcomes of the batch.
    ///
    /// # Panics
    /// While an entry is half applied.
    pub fn publish(&mut self, term: u64, sole_voter: bool, pages: Root) -> View {
        assert!(
            self.running.is_none(),
            "published in the middle of entry {}",
            self.applied_index
        );
        self.assert_index_matches_window();
        let view = View {
            revision: self.revision,
            compact_revision: self.compaction.compact_revision(),
            marker: self.marker,
            role: self.standby.role(),
            freshness: self.standby.freshness().clone(),
            promoted_at: self.promoted_at,
            applied_index: self.applied_index,
            term,
            sole_voter,
            has_alarm: self.alarms.is_any_raised(),
            window: self.window.view(),
            pages,
            permissions: self.accounts.permissions().cloned(),
        };
        self.index.publish(view.clone());
        view
    }

    /// Asserts that the index and the event window end at the same record. After startup the window is empty.
    fn assert_index_matches_window(&self) {
        assert!(
            [Revision::ZERO, self.keys().last_revision()].contains(&self.window.last()),
            "rules 7 and 12: every record of the index is in the event window or the page file"
        );
    }

    fn assert_follows(&self, index: u64, term: u64) {
        assert!(
            self.running.is_none(),
            "entry {index} applied while entry {} is in progress",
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
