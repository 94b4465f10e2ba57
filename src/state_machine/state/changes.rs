//! Connects the state to the page store: the changes that a checkpoint writes, and restoring the state at startup.
//!
//! The trees hold etcd's keys and values: leases, alarms, members and removed member IDs. The `Meta` tree holds what
//! etcd keeps in its `cluster` and `meta` buckets, under the same keys, the bump marker, the quotas, the last
//! witness, and the state of a standby cluster. The revision, applied index and term are in the page store's own commit
//! fields.

use crate::auth::{AccountChange, Accounts, stored_key};
use crate::limits::RESTORE_REVISION_MAX;
use crate::mvcc::index::{self, IndexRebuildBatch, IndexWriter, KeyIndexTree};
use crate::mvcc::removed::{RemovedRecords, RemovedRecordsBuilder};
use crate::mvcc::revision::Revision;
use crate::mvcc::view::View;
use crate::mvcc::window::{EventWindow, EventWindowSnapshot};
use crate::state::State;
use crate::state::alarm::Alarms;
use crate::state::backend::decode_marker;
use crate::state::backend::names::{
    AUTH_ENABLED, AUTH_REVISION, BUMP_MARKER, CLUSTER_VERSION, DOWNGRADE, FINISHED_COMPACTION, SCHEDULED_COMPACTION,
    STANDBY, WITNESS,
};
use crate::state::compaction::Compaction;
use crate::state::lease::{self, Lessor, LessorConfig};
use crate::state::members::Members;
use crate::state::metadata_log::MetadataLog;
use crate::state::prefix_quotas::PrefixQuotas;
use crate::state::standby::StandbyTracker;
use ringd_proto::etcdserverpb::AlarmMember;
use ringd_storage::pages::{Root, TreeId};
use ringd_storage::remedy::REMEDY;
use ringd_wire_format::bounded;

/// A put or delete of one key in a metadata tree of the page store, such as the leases or members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetadataTreeUpdate {
    pub tree: TreeId,
    /// The key, in etcd's encoding.
    pub key: Vec<u8>,
    /// The value, in etcd's encoding; `None` deletes the key.
    pub value: Option<Vec<u8>>,
}

/// An immutable snapshot of the state as of one entry, with everything that a checkpoint needs.
#[derive(Clone, Debug)]
pub struct CheckpointChanges {
    /// The store's revision.
    pub revision: i64,
    /// The compact revision; -1 before the first compaction.
    pub compact_revision: i64,
    /// The index of the last applied entry.
    pub applied_index: u64,
    /// The term of the last applied entry.
    pub applied_term: u64,
    /// The in-memory event window. Its records after the last checkpoint are new.
    pub window: EventWindowSnapshot,
    /// Changes to the metadata trees (leases, members and so on) since the last [`State::take_changes`].
    pub updates: Vec<MetadataTreeUpdate>,
    /// Records that compaction removed since the last [`State::take_changes`].
    /// Some may exist only in the in-memory event window; those must not be written at all.
    pub removed: RemovedRecords,
}

impl State {
    /// Takes the changes for a checkpoint. They are returned only once, so the caller must make them durable or exit.
    ///
    /// # Panics
    /// While an entry is half applied.
    pub fn take_changes(&mut self) -> CheckpointChanges {
        assert!(
            self.running.is_none(),
            "checkpoint in the middle of entry {}",
            self.applied_index
        );
        self.assert_index_matches_window();
        let mut updates = Vec::new();
        let mut add = |tree, key, value| updates.push(MetadataTreeUpdate { tree, key, value });
        for (key, value) in self.lessor.take_changes() {
            add(TreeId::Leases, key, value);
        }
        for (key, value) in self.members.take_changes() {
            add(TreeId::Members, key, value);
        }
        for (key, value) in self.alarms.take_changes() {
            add(TreeId::Alarms, key, value);
        }
        if let Some(version) = self.members.take_version_change() {
            add(TreeId::Meta, CLUSTER_VERSION.to_vec(), Some(version));
        }
        if let Some(downgrade) = self.members.take_downgrade_change() {
            add(TreeId::Meta, DOWNGRADE.to_vec(), Some(downgrade));
        }
        for change in self.accounts.take_changes() {
            let (tree, key, value) = match change {
                AccountChange::User(name, value) => (TreeId::Users, stored_key(name.as_bytes()), value),
                AccountChange::Role(name, value) => (TreeId::Roles, stored_key(name.as_bytes()), value),
                AccountChange::Enabled(enabled) => (TreeId::Meta, AUTH_ENABLED.to_vec(), Some(vec![u8::from(enabled)])),
                AccountChange::Revision(revision) => {
                    let value = revision.to_be_bytes().to_vec();
                    (TreeId::Meta, AUTH_REVISION.to_vec(), Some(value))
                }
            };
            add(tree, key, value);
        }
        for (key, value) in self
            .quotas
            .take_changes()
            .into_iter()
            .chain(self.standby.take_changes())
        {
            add(TreeId::Meta, key, value);
        }
        if let Some(witness) = self.metadata_log.take_change() {
            add(TreeId::Meta, WITNESS.to_vec(), Some(witness));
        }
        if let Some(marker) = self.marker.filter(|_| std::mem::take(&mut self.is_marker_new)) {
            add(TreeId::Meta, BUMP_MARKER.to_vec(), encode_revision(marker.main));
        }
        if let Some((scheduled, finished)) = self.compaction.take_marks() {
            add(TreeId::Meta, SCHEDULED_COMPACTION.to_vec(), encode_revision(scheduled));
            add(TreeId::Meta, FINISHED_COMPACTION.to_vec(), encode_revision(finished));
        }
        CheckpointChanges {
            revision: self.revision,
            compact_revision: self.compaction.compact_revision(),
            applied_index: self.applied_index,
            applied_term: self.applied_term,
            window: self.window.view(),
            updates,
            removed: self.compaction.take_removed(),
        }
    }
}

/// Encodes a compaction revision as etcd stores it. `None` if there was no compaction.
fn encode_revision(main: i64) -> Option<Vec<u8>> {
    let (bytes, length) = Revision::new(main, 0).to_bytes(false);
    (main >= 0).then(|| bytes[..length].to_vec())
}

/// Why the stored state cannot be restored. The store is corrupt, or was written by another version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// An invalid MVCC record.
    #[error(transparent)]
    Record(#[from] index::RestoreError),
    /// An invalid key-value pair.
    #[error("B+tree {tree:?} of the page file has {reason} under key {}; {}", key.escape_ascii(), REMEDY)]
    Pair {
        tree: TreeId,
        key: Vec<u8>,
        reason: &'static str,
    },
    /// A revision outside the valid range.
    #[error("the key-value at {0:?} in the page file has an out-of-range revision; {remedy}", remedy = REMEDY)]
    Revision(Revision),
}

/// Rebuilds a [`State`] from the page store. Takes the key-value pairs of the trees in any order, then the records in
/// revision order.
pub struct StateRestorer {
    root: Root,
    keys: KeyIndexTree,
    /// Whether any restored key-value is attached to a lease.
    has_leases: bool,
    lessor: Lessor,
    alarms: Alarms,
    members: Members,
    accounts: Accounts,
    quotas: PrefixQuotas,
    standby: StandbyTracker,
    metadata_log: MetadataLog,
    scheduled: i64,
    finished: i64,
    marker: Option<Revision>,
    /// Records that a compaction removed but that are still in the page store.
    removed: RemovedRecordsBuilder,
}

impl StateRestorer {
    /// Starts restoring the state machine from the page store's checkpoint `root`.
    pub fn new(config: LessorConfig, root: &Root) -> StateRestorer {
        StateRestorer {
            root: root.clone(),
            keys: KeyIndexTree::new(),
            has_leases: false,
            lessor: Lessor::new(config),
            alarms: Alarms::default(),
            members: Members::default(),
            accounts: Accounts::default(),
            quotas: PrefixQuotas::default(),
            standby: StandbyTracker::default(),
            metadata_log: MetadataLog::default(),
            scheduled: -1,
            finished: -1,
            marker: None,
            removed: RemovedRecordsBuilder::default(),
        }
    }

    /// Restores one key-value pair of a metadata tree, such as the leases or members.
    pub fn pair(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        let result = match tree {
            TreeId::Leases => lease::decode_stored(key, value).map(|lease| self.lessor.restore(&lease)),
            TreeId::Members => self.members.restore_member(key, value),
            TreeId::Alarms => bounded::decode::<AlarmMember>(key)
                .map(|alarm| self.alarms.restore(&alarm))
                .map_err(|_| "an invalid AlarmMember"),
            TreeId::Meta => self.meta(key, value),
            TreeId::Users => self.accounts.restore_user(key, value),
            TreeId::Roles => self.accounts.restore_role(key, value),
            TreeId::Records | TreeId::Dictionaries => Err("an unexpected record"),
        };
        result.map_err(|reason| RestoreError::Pair {
            tree,
            key: key.to_vec(),
            reason,
        })
    }

    fn meta(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let revision = || match Revision::from_bytes(value) {
            Some((revision, false)) if revision.main <= RESTORE_REVISION_MAX => Ok(revision.main),
            _ => Err("an invalid compaction revision"),
        };
        match key {
            CLUSTER_VERSION => self.members.restore_version(value)?,
            DOWNGRADE => self.members.restore_downgrade(value)?,
            AUTH_ENABLED => self.accounts.restore_enabled(value),
            AUTH_REVISION => self.accounts.restore_revision(value)?,
            SCHEDULED_COMPACTION => self.scheduled = revision()?,
            FINISHED_COMPACTION => self.finished = revision()?,
            BUMP_MARKER => self.marker = Some(decode_marker(value)?),
            WITNESS => self.metadata_log.restore(value, self.root.fields().applied_index)?,
            _ if key.starts_with(STANDBY) => self.standby.restore(key, value)?,
            _ => self.quotas.restore(key, value)?,
        }
        Ok(())
    }

    /// Restores the next sorted batch of MVCC records. The metadata trees must have been restored first.
    pub fn records(&mut self, batch: &IndexRebuildBatch) -> Result<(), RestoreError> {
        if let Some((first, last)) = batch.span() {
            let possible = 1..=RESTORE_REVISION_MAX;
            if let Some(revision) = [first, last].iter().find(|revision| !possible.contains(&revision.main)) {
                return Err(RestoreError::Revision(*revision));
            }
        }
        self.has_leases |= batch.has_leases();
        let compact_main = self.scheduled.max(self.finished);
        Ok(self.keys.restore(batch, compact_main, &mut self.removed)?)
    }

    /// Returns the restored state, already published. No lease expires before [`Lessor::promote`].
    pub fn finish(mut self) -> State {
        self.accounts.restored();
        self.quotas.restored(&self.keys);
        self.standby.restored();
        if self.has_leases {
            self.lessor.attach_restored_keys(&self.keys);
        }
        let compaction = Compaction::restored(self.scheduled, self.finished, self.removed.build());
        let fields = self.root.fields();
        let stored = fields.revision.max(self.keys.last_revision().main);
        let revision = stored.max(compaction.compact_revision()).max(1);
        let applied_index = fields.applied_index;
        let applied_term = fields.term;
        let window = EventWindow::new(revision);
        let view = View {
            sole_voter: false,
            has_alarm: self.alarms.is_any_raised(),
            revision,
            compact_revision: compaction.compact_revision(),
            marker: self.marker,
            role: self.standby.role(),
            freshness: self.standby.freshness().clone(),
            promoted_at: 0,
            applied_index,
            term: applied_term,
            window: window.view(),
            pages: self.root,
            permissions: self.accounts.permissions().cloned(),
        };
        State {
            index: IndexWriter::new(self.keys, view),
            window,
            revision,
            marker: self.marker,
            is_marker_new: false,
            promoted_at: 0,
            applied_index,
            applied_term,
            compaction,
            lessor: self.lessor,
            alarms: self.alarms,
            members: self.members,
            accounts: self.accounts,
            quotas: self.quotas,
            standby: self.standby,
            metadata_log: self.metadata_log,
            running: None,
            spent_work: 0,
            limits: Default::default(),
        }
    }
}
