//! Authorizes calls against current users and roles, rather than those that this member has applied (safety rule 31).
//!
//! A lagging member still forwards proposals, and may not know that authentication was enabled or a password changed.
//! Apply rejects a put, deletion or transaction whose auth revision is old, but not other entries, and it cannot be
//! stricter than on etcd members. So other calls make a conditional proposal, which the leader checks
//! (`log_core::requests::conditions`), or else wait for a ReadIndex round first.
//!
//! If the leader refuses the proposal, the member runs a ReadIndex round, checks the permission again and proposes
//! without a condition. It starts with that round under a leader without the feature `conditions`, in a standby cluster
//! or a fenced one, and for a request above 32 KiB. So do a leadership transfer, a defragmentation, a downgrade, a
//! change of the cluster's role, and a promotion that a follower forwards.

use crate::core::call::caller::Caller;
use crate::core::log::submit::read_index;
use crate::core::{CallParts, CoreHandle};
use crate::error;
use crate::method::{Method, Permission};
use ringd_log_core::mailbox::messages::RequestDropReason;
use ringd_rpc::grpc::Status;
use ringd_state_machine::state_table::Operation;
use std::num::NonZeroU64;

/// What is known of the view against which a call is checked before it proposes.
#[derive(Clone, Copy)]
pub(crate) enum ViewBasis {
    /// The view is current.
    Confirmed,
    /// The view has at least this applied index, and the leader is to check whether it is current.
    Assumed(NonZeroU64),
}

impl ViewBasis {
    /// The applied index on which a proposal is conditional; `None` if the view is current.
    pub(crate) fn index(self) -> Option<NonZeroU64> {
        match self {
            ViewBasis::Confirmed => None,
            ViewBasis::Assumed(index) => Some(index),
        }
    }

    /// The status for a check that has failed with `status`. That is final only if the view is current.
    pub(crate) fn refusal(self, status: Status) -> Status {
        self.index().map_or(status, |_| error::unconfirmed())
    }
}

impl CallParts<'_> {
    /// The basis for a conditional proposal, if the newest view permits the call and the condition would save a
    /// ReadIndex round. In a standby cluster nearly every entry would fail the condition.
    pub(in crate::core) fn assumed_basis(&self, caller: Caller) -> Option<ViewBasis> {
        let permission = self.calls.get(caller)?.method.permission();
        // The index is read first, so that no check uses an older view.
        let index = NonZeroU64::new(self.reads.index.pin().view().applied_index)?;
        let is_useful = permission != Permission::Anybody
            && self.reads.is_multi_voter()
            && self.env.leader() != 0
            && self.reads.role().allows(Operation::Write);
        (is_useful && self.auth(caller).authorize(permission).is_ok()).then_some(ViewBasis::Assumed(index))
    }
}

/// Waits until this member has applied everything that was committed before the call, then checks the permission of
/// the call's method again.
pub(in crate::core) async fn confirm_permission(core: &CoreHandle, caller: Caller) -> Result<(), Status> {
    let method = core.with_calls(|parts, _| parts.calls.get(caller).map(|state| state.method));
    let method = method.ok_or_else(error::canceled)?;
    if method.permission() == Permission::Anybody {
        return Ok(());
    }
    let had_leader = core.settings(|settings| settings.member.raft_status.leader() != 0);
    let confirmed = read_index(core).await;
    core.with_calls(|parts, _| match confirmed {
        Ok(()) => parts.auth(caller).authorize(method.permission()),
        Err(status) if status == error::timed_out() && parts.env.leader() == 0 => {
            Err(leaderless_error(method, had_leader))
        }
        Err(status) => Err(status),
    })
}

/// etcd's error for a call that has waited for a leader in vain. `had_leader` is whether there was one when it arrived.
fn leaderless_error(method: Method, had_leader: bool) -> Status {
    match method {
        // etcd forwards this over HTTP, and proposes the others.
        Method::MemberPromote => error::no_leader(),
        _ if had_leader => error::timed_out(),
        _ => error::dropped(RequestDropReason::Deadline),
    }
}
