//! Authorizes calls against current users and roles, rather than those that this member has applied (safety rule 31).
//!
//! A lagging member still forwards proposals, and may not know that authentication was enabled or a password changed.
//! Apply rejects a put, deletion or transaction whose auth revision is old, but not other entries, and it cannot be
//! stricter than on etcd members. So other calls that reach the cluster wait for a ReadIndex round first.

use crate::api::core::ApiCore;
use crate::api::core::call::caller::Caller;
use crate::api::core::log::submit::read_index;
use crate::api::error;
use crate::api::method::{Method, Permission};
use ringd_engine::log_core::mailbox::messages::RequestDropReason;
use ringd_rpc::grpc::Status;
use ringd_runtime::net::Connections;

/// Waits until this member has applied everything that was committed before the call, then checks the permission of
/// the call's method again.
pub(in crate::api::core) async fn confirm_permission(
    connections: &Connections<ApiCore>,
    caller: Caller,
) -> Result<(), Status> {
    let method = connections.with(|core, _| core.calls.get(caller).map(|state| state.method));
    let method = method.ok_or_else(error::canceled)?;
    if method.permission() == Permission::Anybody {
        return Ok(());
    }
    let had_leader = connections.with(|core, _| core.settings.raft_status.leader() != 0);
    let confirmed = read_index(connections).await;
    connections.with(|core, _| match confirmed {
        Ok(()) => core.auth(caller).authorize(method.permission()),
        Err(status) if status == error::timed_out() && core.settings.raft_status.leader() == 0 => {
            Err(leaderless_error(method, had_leader))
        }
        Err(status) => Err(status),
    })
}

/// etcd's error for a call that has waited for a leader in vain. `had_leader` is whether there was one when it arrived.
fn leaderless_error(method: Method, had_leader: bool) -> Status {
    match method {
        // etcd forwards these over HTTP, and proposes the others.
        Method::LeaseTimeToLive | Method::MemberPromote => error::no_leader(),
        _ if had_leader => error::timed_out(),
        _ => error::dropped(RequestDropReason::Deadline),
    }
}
