//! Tracks where a replayed state may differ from the member's, and which requests that can affect.

use super::writes::PossibleWrites;
use ringd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use ringd_proto::etcdserverpb::{Compare, InternalRaftRequest};
use ringd_state_machine::mvcc::index::NEWEST;
use ringd_state_machine::state::State;
use ringd_state_machine::state::read::for_each;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// Why a key may not be as the member had it.
#[derive(Clone, Copy)]
pub(crate) enum KeyDoubt {
    /// One bit was corrected in a long value.
    Corrected,
    /// The entry with this index was applied, but may have had another outcome on the member.
    Applied(u64),
    /// The entry with this index needs a lost value, and was not applied.
    Skipped(u64),
}

#[derive(Default)]
pub(crate) struct Doubts {
    pub keys: BTreeMap<Vec<u8>, KeyDoubt>,
    /// Writes to unknown keys are missing up to this revision, so any key without a later write is in doubt.
    unknown_through: Option<i64>,
    /// Later revisions may be numbered differently than on the member.
    pub exact_through: Option<i64>,
    /// Whether the permissions, alarms or quotas that admit a write are in doubt.
    pub admission: bool,
    /// Whether leases may be missing.
    pub leases: bool,
    /// The missing leases that were granted again.
    pub regranted: BTreeSet<i64>,
}

impl Doubts {
    /// Notes that writes to unknown keys are missing up to revision `through`. The state is at `revision`.
    pub(super) fn miss_writes(&mut self, through: i64, revision: i64) {
        self.unknown_through = self.unknown_through.max(Some(through));
        self.exact_through.get_or_insert(revision);
    }

    /// Whether the request may have had another outcome on the member than it will have on `state`.
    pub(super) fn affect(&self, state: &State, request: &InternalRaftRequest, writes: &PossibleWrites<'_>) -> bool {
        let changes_lease = request.lease_grant.is_some() || request.lease_revoke.is_some();
        if writes.is_empty() && !changes_lease {
            return false;
        }
        let has_diverged = self.exact_through.is_some();
        // Quotas depend on all keys of a prefix, and the permission to use a lease on all keys of that lease.
        let permissions = state.accounts().permissions();
        let is_restricted = permissions.is_some_and(|all| all.proposer(request).may_administer().is_err());
        let uses_lease = request.lease_revoke.is_some() || writes.puts.iter().any(|put| put.lease != 0);
        let has_quotas = !writes.puts.is_empty() && !state.quotas().is_empty();
        self.admission
            || has_diverged && (writes.reads_revision || has_quotas || is_restricted && uses_lease)
            || writes
                .compares
                .iter()
                .any(|compare| self.affect_compare(state, compare))
            || writes.puts.iter().any(|put| {
                let inherits = put.ignore_value || put.ignore_lease;
                self.regranted.contains(&put.lease) || inherits && self.affect_key(state, &put.key)
            })
    }

    fn affect_key(&self, state: &State, key: &[u8]) -> bool {
        let written = state.keys().get(key, NEWEST).map_or(0, |meta| meta.revision.main);
        self.keys.contains_key(key) || self.unknown_through.is_some_and(|through| written <= through)
    }

    fn affect_compare(&self, state: &State, compare: &Compare) -> bool {
        if !compare.range_end.is_empty() {
            return self.exact_through.is_some() || !self.keys.is_empty();
        }
        let written = state
            .keys()
            .get(&compare.key, NEWEST)
            .map_or(0, |meta| meta.revision.main);
        let is_renumbered = self.exact_through.is_some_and(|through| written > through);
        let needs_numbers = match compare.target_union {
            _ if compare.target == CompareTarget::Value as i32 => false,
            // A comparison with 0 only tests whether the key exists.
            Some(
                TargetUnion::Version(wanted) | TargetUnion::CreateRevision(wanted) | TargetUnion::ModRevision(wanted),
            ) => wanted != 0,
            _ => false,
        };
        self.affect_key(state, &compare.key) || is_renumbered && needs_numbers
    }

    /// Puts everything in doubt that the request may write. Call it before the request is applied.
    pub(super) fn spread(
        &mut self,
        state: &State,
        request: &InternalRaftRequest,
        writes: &PossibleWrites<'_>,
        why: KeyDoubt,
    ) {
        let changes_lease = request.lease_grant.is_some() || request.lease_revoke.is_some();
        if writes.is_empty() && !changes_lease {
            return;
        }
        self.leases |= changes_lease;
        self.exact_through.get_or_insert(state.readable().revision);
        self.keys.extend(writes.puts.iter().map(|put| (put.key.to_vec(), why)));
        for delete in &writes.deletes {
            for_each(state.keys(), &delete.key, &delete.range_end, NEWEST, |key, _| {
                self.keys.insert(key.to_vec(), why);
                ControlFlow::Continue(())
            });
        }
        if let Some(revoke) = &request.lease_revoke {
            (self.keys).extend(state.lessor().keys(revoke.id).map(|key| (key.to_vec(), why)));
        }
    }
}
