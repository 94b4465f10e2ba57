//! Rejects calls because of this member's raft state: most methods on a learner, writes on a read-only replica, and
//! calls with `hasleader: true` in their metadata while there is no leader. The checks run in the order of etcd's
//! `v3rpc/interceptor.go`. Also applies the table of states to calls (safety rules 30 and 52).

use crate::core::call::table::CallState;
use crate::error;
use crate::limits::LEADERLESS_ELECTIONS;
use crate::method::Method;
use bytes::Bytes;
use ringd_grpc_server::Gate;
use ringd_log_core::mailbox::raft_status::SharedRaftStatus;
use ringd_proto::depth::{decode, decode_txn};
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use ringd_proto::etcdserverpb::{AlarmRequest, RangeRequest};
use ringd_rpc::grpc::{Code, Status};
use ringd_state_machine::state::validate;
use ringd_state_machine::state_table::{MemberState, MemberStates, Operation, Permit};
use std::sync::Arc;
use std::time::Duration;

/// All endless streams are closed after this many election timeouts out of service.
const OUT_OF_SERVICE_ELECTIONS: u32 = 3;
/// How long a call or a connection waits for a member that is out of service. It is below a lease's lowest TTL.
const OUT_OF_SERVICE_WAIT: Duration = Duration::from_secs(1);
/// How long a call or a connection waits for a member that has been out of service for `OUT_OF_SERVICE_WAIT`. It leaves
/// a probe the time to send its request.
const LONG_ABSENCE_WAIT: Duration = Duration::from_millis(100);

/// The learner and leader checks on calls, and the timer that closes streams that require a leader.
pub(in crate::core) struct CallAdmission {
    raft_status: Arc<SharedRaftStatus>,
    /// The member's states when this serve core last dispatched its delayed calls.
    states: MemberStates,
    has_been_ready: bool,
    /// When the member was last seen in service.
    in_service_at: Duration,
    /// How long clients may wait for the member to return to service.
    return_wait: Duration,
    election_timeout: Duration,
    leaderless_since: Option<Duration>,
    /// Whether the member has had no leader for so long that the streams that require one were closed.
    has_expired: bool,
    /// `--max-txn-ops`.
    max_txn_operations: usize,
}

impl CallAdmission {
    pub(crate) fn new(
        raft_status: Arc<SharedRaftStatus>,
        election_timeout: Duration,
        max_txn_operations: usize,
    ) -> CallAdmission {
        CallAdmission {
            raft_status,
            states: MemberState::Joining.into(),
            has_been_ready: false,
            in_service_at: Duration::ZERO,
            return_wait: OUT_OF_SERVICE_WAIT,
            election_timeout,
            leaderless_since: None,
            has_expired: false,
            max_txn_operations,
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.states.allows(Operation::Read)
    }

    pub(crate) fn is_out_of_service(&self) -> bool {
        self.states.is_out_of_service()
    }

    /// The status that tells a client why this member does not serve it.
    pub(crate) fn unavailability(&self) -> Status {
        let refusal = self.states.check(Operation::Connect);
        refusal.map_or_else(error::out_of_service, |()| error::not_ready())
    }

    /// Whether the member's states have changed since [`Self::update_states`].
    #[inline]
    pub(crate) fn is_outdated(&self) -> bool {
        self.states != self.raft_status.states()
    }

    /// Reads the member's states. The caller must then dispatch the delayed calls before any other.
    pub(crate) fn update_states(&mut self, now: Duration) {
        if !self.is_out_of_service() {
            self.in_service_at = now;
        }
        let is_long_absence = now >= self.in_service_at + OUT_OF_SERVICE_WAIT;
        self.return_wait = if is_long_absence {
            LONG_ABSENCE_WAIT
        } else {
            OUT_OF_SERVICE_WAIT
        };
        let was_ready = self.is_ready();
        self.states = self.raft_status.states();
        // Leaving service also ends the streams that a leader outage has left open.
        self.has_expired &= was_ready == self.is_ready();
        self.has_been_ready |= self.is_ready();
    }

    /// Whether the table of states allows, delays or refuses a call. `now` is the time since this serve core started.
    #[inline]
    pub(crate) fn permit(&self, call: &CallState, now: Duration) -> Permit {
        self.states.permit(self.operation(call, now))
    }

    #[inline]
    fn operation(&self, call: &CallState, now: Duration) -> Operation {
        match call.method.operation() {
            // A member with a quorum would have found its leader by now.
            Operation::Backup
                if call.allows_stale && self.raft_status.leader() == 0 && now >= self.election_timeout =>
            {
                Operation::StaleBackup
            }
            operation => operation,
        }
    }

    /// Fails if a state refuses the call. Clients do not retry after this status, which names the state.
    #[inline]
    pub(crate) fn check_states(&self, call: &CallState, now: Duration) -> Result<Permit, Status> {
        let permit = self.permit(call, now);
        if permit == Permit::Refused {
            let refusal = self.states.check(self.operation(call, now));
            refusal.map_err(|state| Status::new(Code::FailedPrecondition, format!("etcdserver: {state}")))?;
        }
        Ok(permit)
    }

    /// Whether a stopping member still accepts the call. Clients may have sent it before they received the GOAWAY.
    pub(crate) fn accepts_while_stopping(&self, method: Method) -> bool {
        let states = self.states.with(MemberState::Stopping);
        states.allows(method.operation()) && (!method.is_endless() || states.allows(Operation::OpenStream))
    }

    /// Whether clients' balancers may use this member, and how long its clients wait otherwise.
    ///
    /// A starting etcd lets its clients wait without limit. An etcd that is corrupt or out of space is down, so the
    /// clients of such a member must not wait long.
    #[inline]
    pub(crate) fn gate(&self) -> Gate {
        let timeout = match self.states.permit(Operation::Connect) {
            Permit::Refused => self.return_wait,
            Permit::Delayed => Duration::MAX,
            Permit::Allowed => return Gate::Open,
        };
        Gate::Closed { timeout }
    }

    /// Fails if this member is a learner and learners do not serve the call. `message` is a unary call's request.
    pub(crate) fn check_learner(&self, method: Method, message: Option<&Bytes>) -> Result<(), Status> {
        if !self.raft_status.is_learner() {
            return Ok(());
        }
        let is_allowed = match (method, message) {
            (Method::Usage | Method::Load | Method::Settings | Method::Clients | Method::QuotaList, _) => true,
            (Method::Status | Method::Snapshot | Method::MemberRoles, _) => true,
            _ if self.raft_status.is_read_only() => self.is_read(method, message),
            // A malformed request passes, so that it fails with its decoding error.
            (Method::Range, Some(message)) => {
                decode::<RangeRequest>(message.clone()).map_or(true, |range| range.serializable)
            }
            _ => false,
        };
        if is_allowed {
            Ok(())
        } else {
            Err(error::not_for_learners())
        }
    }

    /// Whether a read-only replica serves the call. A lease renewal counts as a write. A login does not, because no
    /// client could read without one. A malformed request passes, so that it fails with its decoding error.
    fn is_read(&self, method: Method, message: Option<&Bytes>) -> bool {
        use Method::*;
        match (method, message) {
            (Txn, Some(message)) => decode_txn(message.clone(), self.max_txn_operations).map_or(true, |txn| {
                validate::check_txn(&txn, self.max_txn_operations).is_err() || validate::is_read_only(&txn)
            }),
            (Alarm, Some(message)) => {
                decode::<AlarmRequest>(message.clone()).map_or(true, |alarm| alarm.action == AlarmAction::Get as i32)
            }
            (Range | RangeStream | Watch | LeaseTimeToLive | LeaseLeases | Leader | Observe, _) => true,
            (MemberList | Hash | HashKv | Defragment, _) => true,
            (Authenticate | AuthStatus | UserGet | UserList | RoleGet | RoleList, _) => true,
            (HealthCheck | HealthWatch | HealthList | Reflection | OldReflection, _) => true,
            _ => false,
        }
    }

    /// Fails if the call requires a leader and there is none.
    pub(crate) fn check_leader(&self, wants_leader: bool) -> Result<(), Status> {
        if wants_leader && self.raft_status.leader() == 0 {
            return Err(error::no_leader());
        }
        Ok(())
    }

    /// Returns true when streams are to be closed, once in each period without a leader or out of service. Like etcd,
    /// it waits for a grace period first, because streams are expensive to re-establish.
    pub(crate) fn poll_leaderless(&mut self, now: Duration) -> bool {
        // The streams of a member that is out of service stall as if it had no leader.
        if self.raft_status.leader() != 0 && self.is_ready() || !self.has_been_ready {
            (self.leaderless_since, self.has_expired) = (None, false);
            return false;
        }
        let since = *self.leaderless_since.get_or_insert(now);
        let elections = if self.is_ready() {
            LEADERLESS_ELECTIONS
        } else {
            OUT_OF_SERVICE_ELECTIONS
        };
        now >= since + elections * self.election_timeout && !std::mem::replace(&mut self.has_expired, true)
    }
}
