//! The known faults with which etcd 3.5 and 3.6 apply a request that ringd and etcd 3.7 reject.
//!
//! A difference is attributed to a fault only if the member's version has it, and a second replay that imitates it
//! leaves no difference at all. So a fault of etcd cannot hide one of ringd's.

use ringd_proto::etcdserverpb::request_op::Request;
use ringd_proto::etcdserverpb::{AlarmType, InternalRaftRequest, RequestOp};
use ringd_state_machine::auth::{AuthError, ROOT};
use ringd_state_machine::state::version::MinorVersion;
use ringd_state_machine::state::{State, StateError};
use std::fmt;

/// A request's ID begins with the last two bytes of its proposer's ID.
const PROPOSER_SHIFT: u32 = 48;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EtcdFault {
    /// A member without a waiting client removes the outermost ranges of a transaction before it checks them.
    UncheckedRanges,
    /// When an alarm is raised, the applier that enforces it replaces the one that checks permissions.
    UncheckedPermissions,
}

impl EtcdFault {
    /// The fault's name in JSON.
    pub(super) fn name(self) -> &'static str {
        match self {
            EtcdFault::UncheckedRanges => "unchecked_ranges",
            EtcdFault::UncheckedPermissions => "unchecked_permissions",
        }
    }

    /// Whether the fault can make a member apply a request that ringd has rejected with `error`.
    pub(super) fn skips(self, error: &StateError) -> bool {
        match error {
            StateError::Compacted | StateError::FutureRevision => self == EtcdFault::UncheckedRanges,
            StateError::Access(AuthError::PermissionDenied) => true,
            StateError::Access(AuthError::UserEmpty | AuthError::UserNotFound | AuthError::OldRevision) => {
                self == EtcdFault::UncheckedPermissions
            }
            _ => false,
        }
    }

    /// Changes a request that the fault affects, so that ringd applies it as that etcd does.
    pub(super) fn imitate(self, request: &mut InternalRaftRequest, state: &State) {
        match self {
            EtcdFault::UncheckedRanges => {
                if let Some(txn) = &mut request.txn {
                    txn.success.retain(|operation| !is_range(operation));
                    txn.failure.retain(|operation| !is_range(operation));
                }
            }
            EtcdFault::UncheckedPermissions => {
                if let Some(permissions) = state.accounts().permissions() {
                    let header = request.header.get_or_insert_default();
                    header.username = ROOT.into();
                    header.auth_revision = permissions.revision();
                }
            }
        }
    }
}

impl fmt::Display for EtcdFault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            EtcdFault::UncheckedRanges => {
                "etcd 3.5 and 3.6 apply a transaction that another member has received, even if it reads a compacted \
                 or future revision or a forbidden key"
            }
            EtcdFault::UncheckedPermissions => "etcd 3.5 checks no permissions after an alarm is raised",
        })
    }
}

fn is_range(operation: &RequestOp) -> bool {
    matches!(operation.request, Some(Request::RequestRange(_)))
}

/// The member whose log is replayed.
#[derive(Clone, Copy)]
pub(crate) struct EtcdMember {
    id: u64,
    version: Option<MinorVersion>,
}

impl EtcdMember {
    /// `version` may lack the patch number.
    pub(super) fn new(id: u64, version: &str) -> EtcdMember {
        let version = MinorVersion::parse_short(version);
        EtcdMember { id, version }
    }

    /// The faults of this member that affect the next request.
    pub(super) fn faults(self, request: &InternalRaftRequest, state: &State) -> Vec<EtcdFault> {
        let runs = |minor| self.version == MinorVersion::parse(minor);
        let is_own = (request.header.as_ref()).is_some_and(|header| header.id >> PROPOSER_SHIFT == self.id & 0xffff);
        let has_range = (request.txn.iter()).any(|txn| txn.success.iter().chain(&txn.failure).any(is_range));
        let has_alarm = state.alarms().is_raised(AlarmType::Nospace) || state.alarms().is_raised(AlarmType::Corrupt);
        let mut faults = Vec::new();
        if has_range && !is_own && (runs("3.5.0") || runs("3.6.0")) {
            faults.push(EtcdFault::UncheckedRanges);
        }
        let ignores_permissions = self.version.is_some_and(MinorVersion::ignores_permissions_under_alarm);
        if has_alarm && ignores_permissions && state.accounts().permissions().is_some() {
            faults.push(EtcdFault::UncheckedPermissions);
        }
        faults
    }
}
