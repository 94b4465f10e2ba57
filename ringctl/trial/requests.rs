//! Counts the replayed entries by kind.

use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use ringd_state_machine::auth::{self, AuthError};
use ringd_state_machine::state::StateError;
use ringd_state_machine::state::outcome::{ApplyResponse, Outcome};
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Put,
    Delete,
    Txn,
    Compaction,
    LeaseGrant,
    /// Also an expiry.
    LeaseRevoke,
    AuthChange,
    AlarmChange,
    /// Skipped, because it needs raft.
    Membership,
    /// Changes nothing that is compared: a login, a query, a lease checkpoint or a new leader's first entry.
    Other,
}

impl Kind {
    /// The kinds that a trial can prove something about.
    pub(super) const COMPARED: [Kind; 8] = [
        Kind::Put,
        Kind::Delete,
        Kind::Txn,
        Kind::Compaction,
        Kind::LeaseGrant,
        Kind::LeaseRevoke,
        Kind::AuthChange,
        Kind::AlarmChange,
    ];

    pub(super) fn of(request: &InternalRaftRequest) -> Kind {
        let changes_alarm = (request.alarm.as_ref()).is_some_and(|alarm| alarm.action != AlarmAction::Get as i32);
        let kinds = [
            (request.put.is_some(), Kind::Put),
            (request.delete_range.is_some(), Kind::Delete),
            (request.txn.is_some(), Kind::Txn),
            (request.compaction.is_some(), Kind::Compaction),
            (request.lease_grant.is_some(), Kind::LeaseGrant),
            (request.lease_revoke.is_some(), Kind::LeaseRevoke),
            (auth::is_change(request), Kind::AuthChange),
            (changes_alarm, Kind::AlarmChange),
        ];
        (kinds.into_iter().find(|(is_kind, _)| *is_kind)).map_or(Kind::Other, |(_, kind)| kind)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Put => "put",
            Kind::Delete => "delete",
            Kind::Txn => "txn",
            Kind::Compaction => "compaction",
            Kind::LeaseGrant => "lease_grant",
            Kind::LeaseRevoke => "lease_revoke",
            Kind::AuthChange => "auth_change",
            Kind::AlarmChange => "alarm_change",
            Kind::Membership => "membership",
            Kind::Other => "other",
        }
    }
}

#[derive(Default)]
pub(crate) struct Count {
    pub total: u64,
    /// The requests that ringd answered with an error.
    pub rejected: u64,
    /// Those of them that lacked a permission.
    pub denied: u64,
    /// The transactions that took their failure branch.
    pub failed_compares: u64,
}

#[derive(Default)]
pub(crate) struct RequestCounts(pub BTreeMap<Kind, Count>);

impl RequestCounts {
    pub(super) fn add(&mut self, kind: Kind, outcome: Option<&Outcome>) {
        let count = self.0.entry(kind).or_default();
        count.total += 1;
        match outcome.filter(|_| kind != Kind::Other).map(|outcome| &outcome.result) {
            Some(Err(error)) => {
                count.rejected += 1;
                count.denied += u64::from(matches!(error, StateError::Access(AuthError::PermissionDenied)));
            }
            Some(Ok(ApplyResponse::Txn(txn))) if !txn.succeeded => count.failed_compares += 1,
            _ => {}
        }
    }
}
