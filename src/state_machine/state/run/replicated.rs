//! Executes a replicator's changes with bounded work per call: verifies all records, writes them, and then applies the
//! leases, the users and the compaction. Each of these passes reads the encoded changes, which are never decoded whole.

use crate::auth::AccountsReplacement;
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::state::State;
use crate::state::prefix_quotas::SizedVersion;
use crate::state::run::WriteRevisionTracker;
use crate::state::standby::encoded::{ChangesCursor, ChangesSummary, LEASES, RECORDS, parse_lease, parse_record};
use crate::state::standby::{ChangesCheck, StandbyError, extend_digest};
use bytes::Bytes;
use ringd_proto::etcdserverpb::PutRequest;
use std::time::Duration;

/// The remaining work of a batch.
#[derive(Default)]
pub(crate) struct PendingChanges {
    changes: Bytes,
    summary: ChangesSummary,
    stage: Stage,
    /// How far the records and the leases are applied.
    records: ChangesCursor,
    leases: ChangesCursor,
    accounts: Option<AccountsReplacement>,
    digest: u32,
    now: Duration,
}

#[derive(Default)]
enum Stage {
    #[default]
    Reading,
    Checking(ChangesCheck),
    /// From here on the batch cannot fail.
    Writing,
}

impl PendingChanges {
    pub(in crate::state) fn new(changes: Bytes, digest: u32, now: Duration) -> PendingChanges {
        PendingChanges {
            changes,
            digest,
            now,
            ..Default::default()
        }
    }
}

impl State {
    /// Returns the store's new revision, or `None` if the budget has run out.
    pub(super) fn run_changes(
        &mut self,
        pending: &mut PendingChanges,
        mut budget: usize,
    ) -> Option<Result<i64, StandbyError>> {
        let checked = self.check_changes(pending, &mut budget);
        checked
            .and_then(|()| self.write_changes(pending, &mut budget))
            .transpose()
    }

    fn check_changes(&self, pending: &mut PendingChanges, budget: &mut usize) -> Result<(), StandbyError> {
        let PendingChanges {
            changes,
            summary,
            stage,
            ..
        } = pending;
        let source = self.standby.state().source.as_ref().ok_or(StandbyError::Epoch)?;
        if matches!(stage, Stage::Reading) && summary.step(changes, budget)? {
            *stage = Stage::Checking(ChangesCheck::new(summary, source, self.marker.is_some())?);
        }
        if let Stage::Checking(check) = stage
            && check.step(changes, summary, source, self.index.tree(), budget)?
        {
            *stage = Stage::Writing;
        }
        Ok(())
    }

    fn write_changes(&mut self, pending: &mut PendingChanges, budget: &mut usize) -> Result<Option<i64>, StandbyError> {
        if !matches!(pending.stage, Stage::Writing) {
            return Ok(None);
        }
        let changes = &pending.changes;
        while let Some(record) = pending.records.next_of(RECORDS, changes, budget)? {
            let (revision, record) = parse_record(record)?;
            let written = self.run_record(changes, revision, record, pending.now);
            pending.digest = extend_digest(pending.digest, revision.sub, &written);
        }
        // Any budget that is left means that all records are written.
        while let Some(lease) = pending.leases.next_of(LEASES, changes, budget)? {
            self.lessor.apply_replicated(&parse_lease(lease)?, pending.now);
        }
        if let Some(set) = pending.summary.accounts.take() {
            pending.accounts = Some(AccountsReplacement::new(set, &self.accounts));
        }
        let is_done = pending.leases.is_at_end(changes)
            && (pending.accounts.as_mut()).is_none_or(|accounts| accounts.step(&self.accounts, budget));
        Ok(is_done.then(|| self.conclude_changes(pending)))
    }

    /// Writes a verified record of `changes`, and returns it as the index has it.
    fn run_record<'r>(
        &mut self,
        changes: &Bytes,
        revision: Revision,
        mut record: KeyValueView<'r>,
        now: Duration,
    ) -> KeyValueView<'r> {
        let key = record.key;
        self.lessor.grant_if_unknown(record.lease, now);
        let mut writing = WriteRevisionTracker::new(revision.main - 1, false);
        writing.changes = revision.sub;
        let is_deletion = record.version == 0;
        if record.version != 1 && !self.keys().contains(key) {
            let value_length = record.value.len();
            let new = (!is_deletion).then_some(SizedVersion { revision, value_length });
            self.count_write(key, new, &writing);
            self.index.adopt(revision, &record, is_deletion);
            self.window.append(revision, None, is_deletion, &record);
            if !is_deletion {
                self.attach_key(record.lease, key);
            }
        } else if is_deletion {
            self.run_delete(&mut writing, key);
        } else {
            let put = PutRequest {
                key: changes.slice_ref(key),
                value: changes.slice_ref(record.value),
                lease: record.lease,
                ..Default::default()
            };
            self.run_put(&mut writing, &put, None);
        }
        let stored = self.keys().get(key, revision.main);
        (record.create_revision, record.version) = stored.map_or((0, 0), |meta| (meta.create_revision, meta.version));
        record
    }

    fn conclude_changes(&mut self, pending: &mut PendingChanges) -> i64 {
        let changes = &pending.summary;
        let digest = pending.digest;
        let revision = self.revision.max(changes.revision);
        if let Some(accounts) = pending.accounts.take() {
            self.accounts.replace(accounts);
        }
        if changes.bump_marker != 0 {
            self.set_marker(Revision::new(changes.bump_marker, 0));
        }
        if changes.compact_revision > 0 {
            // This fails only for a revision that is already compacted.
            let _ = self.compaction.schedule(changes.compact_revision, revision);
        }
        self.standby.clear_parts();
        if let Some(source) = self.standby.source_mut() {
            (source.revision, source.digest, source.sequence) = (revision, digest, source.sequence + 1);
            source.copy_compact_revision = source.copy_compact_revision.max(changes.copy_compact_revision);
            source.is_copying &= !changes.completes_copy;
        }
        revision
    }
}
