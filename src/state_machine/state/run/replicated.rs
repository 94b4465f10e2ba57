//! Executes a replicator's changes with bounded work per call: verifies all records, writes them, and then applies the
//! leases, the users and the compaction.

use crate::limits::APPLY_BYTES_PER_COST;
use crate::limits::standby::STANDBY_UNKNOWN_LEASE_TTL_S;
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::state::State;
use crate::state::prefix_quotas::SizedVersion;
use crate::state::run::WriteRevisionTracker;
use crate::state::standby::{ChangesCheck, StandbyError, extend_digest};
use ringd_proto::etcdserverpb::PutRequest;
use ringd_proto::ringdpb::{ReplicatedChanges, ReplicatedRecord};
use std::time::Duration;

/// The remaining work of a batch.
pub(crate) struct PendingChanges {
    changes: ReplicatedChanges,
    /// `None` once the records are verified, after which the batch cannot fail.
    check: Option<ChangesCheck>,
    /// The numbers of records and leases that are applied.
    records: usize,
    leases: usize,
    digest: u32,
    now: Duration,
}

impl PendingChanges {
    pub(in crate::state) fn new(
        changes: ReplicatedChanges,
        check: ChangesCheck,
        digest: u32,
        now: Duration,
    ) -> PendingChanges {
        PendingChanges {
            changes,
            check: Some(check),
            records: 0,
            leases: 0,
            digest,
            now,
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
        if let (Some(check), Some(source)) = (&mut pending.check, &self.standby.state().source) {
            match check.step(&pending.changes, source, self.index.tree(), &mut budget) {
                Ok(true) => pending.check = None,
                Ok(false) => return None,
                Err(error) => return Some(Err(error)),
            }
        }
        while let Some(record) = pending.changes.records.get(pending.records) {
            budget = budget.checked_sub(1)?;
            budget = budget.saturating_sub(record.value.len() / APPLY_BYTES_PER_COST);
            let written = self.run_record(record, pending.now);
            pending.digest = extend_digest(pending.digest, record.sub, &written);
            pending.records += 1;
        }
        while let Some(lease) = pending.changes.leases.get(pending.leases) {
            budget = budget.checked_sub(1)?;
            match lease.ttl {
                // The source has granted the ID again, and the records are ahead of the list of leases.
                0 if self.lessor.keys(lease.id).next().is_some() => {}
                0 => self.lessor.revoke(lease.id),
                ttl_s => self.lessor.set_ttl(lease.id, ttl_s, pending.now),
            }
            pending.leases += 1;
        }
        Some(Ok(self.conclude_changes(&pending.changes, pending.digest)))
    }

    /// Writes a verified record, and returns it as the index has it.
    fn run_record<'r>(&mut self, record: &'r ReplicatedRecord, now: Duration) -> KeyValueView<'r> {
        let (key, revision) = (&record.key[..], Revision::new(record.main, record.sub));
        let mut fields = KeyValueView {
            key,
            create_revision: record.create_revision,
            mod_revision: record.main,
            version: record.version,
            value: &record.value,
            lease: record.lease,
        };
        if record.lease != 0 && !self.lessor.contains(record.lease) {
            self.lessor.set_ttl(record.lease, STANDBY_UNKNOWN_LEASE_TTL_S, now);
        }
        let mut writing = WriteRevisionTracker::new(record.main - 1, false);
        writing.changes = record.sub;
        let is_deletion = record.version == 0;
        if record.version != 1 && !self.keys().contains(key) {
            let value_length = record.value.len();
            let new = (!is_deletion).then_some(SizedVersion { revision, value_length });
            self.count_write(key, new, &writing);
            self.index.adopt(revision, &fields, is_deletion);
            self.window.append(revision, None, is_deletion, &fields);
            self.lessor.attach(record.lease, key);
        } else if is_deletion {
            self.run_delete(&mut writing, key);
        } else {
            let put = PutRequest {
                key: record.key.clone(),
                value: record.value.clone(),
                lease: record.lease,
                ..Default::default()
            };
            self.run_put(&mut writing, &put, None);
        }
        let stored = self.keys().get(key, record.main);
        (fields.create_revision, fields.version) = stored.map_or((0, 0), |meta| (meta.create_revision, meta.version));
        fields
    }

    fn conclude_changes(&mut self, changes: &ReplicatedChanges, digest: u32) -> i64 {
        let revision = self.revision.max(changes.revision);
        if let Some(accounts) = changes.accounts.last() {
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
