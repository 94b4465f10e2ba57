//! Rejects calls because of this member's raft state: most methods on a learner, and calls with `hasleader: true` in
//! their metadata while there is no leader. The checks run in the order of etcd's `v3rpc/interceptor.go`.

use crate::api::error;
use crate::api::method::Method;
use crate::grpc::Status;
use crate::limits::LEADERLESS_ELECTIONS;
use crate::log_core::mailbox::raft_status::SharedRaftStatus;
use crate::proto::etcdserverpb::RangeRequest;
use crate::state::depth::decode;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// The learner and leader checks on calls, and the timer that closes streams that require a leader.
pub(super) struct CallAdmission {
    raft_status: Arc<SharedRaftStatus>,
    /// How long streams that require a leader stay open without one.
    grace: Duration,
    leaderless_since: Option<Duration>,
    /// Whether `grace` has expired since the leader was lost.
    has_expired: bool,
}

impl CallAdmission {
    pub fn new(raft_status: Arc<SharedRaftStatus>, election_timeout: Duration) -> CallAdmission {
        CallAdmission {
            raft_status,
            grace: LEADERLESS_ELECTIONS * election_timeout,
            leaderless_since: None,
            has_expired: false,
        }
    }

    /// Fails if this member is a learner and learners do not serve the call. `message` is a unary call's request.
    pub fn check_learner(&self, method: Method, message: Option<&Bytes>) -> Result<(), Status> {
        if !self.raft_status.is_learner() {
            return Ok(());
        }
        let is_allowed = match (method, message) {
            (Method::Status | Method::Snapshot, _) => true,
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

    /// Fails if the call requires a leader and there is none.
    pub fn check_leader(&self, wants_leader: bool) -> Result<(), Status> {
        if wants_leader && self.raft_status.leader() == 0 {
            return Err(error::no_leader());
        }
        Ok(())
    }

    /// Returns true once per outage, when streams that require a leader are to be closed. Like etcd, it waits before
    /// that, because streams are expensive to re-establish.
    pub fn poll_leaderless(&mut self, now: Duration) -> bool {
        if self.raft_status.leader() != 0 {
            (self.leaderless_since, self.has_expired) = (None, false);
            return false;
        }
        let since = *self.leaderless_since.get_or_insert(now);
        now >= since + self.grace && !std::mem::replace(&mut self.has_expired, true)
    }
}
