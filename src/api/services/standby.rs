//! The calls of `ringdpb.Admin` behind `ringctl replicate`, `switchover` and `promote`.

use crate::core::Context;
use crate::error;
use crate::limits::STANDBY_BATCH_OVERHEAD_BYTES;
use crate::method::Permission;
use ringd_log_core::mailbox::messages::StandbyReport;
use ringd_log_core::mailbox::rpc;
use ringd_proto::ringdpb::{
    AccountsExportRequest, AccountsExportResponse, MemberLimit, StandbyAppendRequest, StandbyAppendResponse,
    StandbyChangeRequest, StandbyChangeResponse, StandbyStatusRequest, StandbyStatusResponse,
};
use ringd_reactor::serve;
use ringd_rpc::grpc::Status;
use ringd_state_machine::limits::standby::STANDBY_BATCH_BYTES;
use ringd_state_machine::state::outcome::ApplyResponse;
use ringd_state_machine::state::standby::{self, StandbyError};
use std::cell::Cell;
use std::time::{Duration, Instant};

/// How long a replicator's batch waits for its predecessor, which HTTP/2 may deliver later.
const STANDBY_ORDER_WAIT: Duration = Duration::from_secs(2);
/// How often a waiting batch checks whether its predecessor has been proposed.
const STANDBY_ORDER_POLL: Duration = Duration::from_millis(1);
/// How long an export waits for authentication to be enabled. A replicator asks every second, so its calls overlap.
const ENABLING_WAIT: Duration = Duration::from_secs(2);
const ENABLING_POLL: Duration = Duration::from_millis(50);

thread_local! {
    /// The epoch and the number of the last batch of a replicator that this serve core has proposed.
    static LAST_BATCH: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
}

/// A linearizable read of the log core's report.
async fn report(cx: &Context, with_accounts: bool) -> Result<StandbyReport, Status> {
    cx.confirm_permission().await?;
    cx.query(rpc::Standby { with_accounts }).await
}

pub(super) async fn status(cx: &Context, _: StandbyStatusRequest) -> Result<StandbyStatusResponse, Status> {
    let report = report(cx, false).await?;
    let max_request_bytes = cx.settings(|settings| settings.requests.max_bytes);
    let fitting = max_request_bytes.saturating_sub(STANDBY_BATCH_OVERHEAD_BYTES);
    let max_txn_operations = cx.settings(|settings| settings.requests.max_txn_operations);
    let limit = |flag: &str, value: Option<u64>| MemberLimit {
        flag: flag.to_string(),
        value: value.unwrap_or(u64::MAX),
    };
    let view = cx.view();
    Ok(StandbyStatusResponse {
        header: Some(cx.header()),
        state: Some(report.state),
        unsupported_members: report.unsupported,
        max_batch_bytes: fitting.min(STANDBY_BATCH_BYTES) as u64,
        limits: vec![
            limit("--quota-backend-bytes", report.space.quota_bytes),
            limit("--memory-budget", report.space.index_bytes_max),
            limit("--max-request-bytes", Some(max_request_bytes as u64)),
            limit("--max-txn-ops", Some(max_txn_operations as u64)),
        ],
        shortage: report.space.lacks.map_or("", |lacks| lacks.cause()).to_string(),
        is_stale: cx.authenticator(|authenticator| authenticator.is_stale(&view)),
    })
}

pub(super) async fn export_accounts(
    cx: &Context,
    request: AccountsExportRequest,
) -> Result<AccountsExportResponse, Status> {
    if request.awaits_enabling && cx.permissions().is_none() {
        return export_once_enabled(cx).await;
    }
    let accounts = report(cx, true).await?.accounts;
    // The accounts may be newer than the permissions that admitted the call.
    cx.authorize(Permission::Root)?;
    let header = Some(cx.header());
    Ok(AccountsExportResponse { header, accounts })
}

/// Gives a replicator without credentials the users with which authentication is enabled, so that its standby cluster
/// is protected too. A moment earlier the caller could read them all, and make itself root.
async fn export_once_enabled(cx: &Context) -> Result<AccountsExportResponse, Status> {
    let mut response = AccountsExportResponse::default();
    cx.confirm_permission().await?;
    let started_at = Instant::now();
    while response.accounts.is_none() && started_at.elapsed() < ENABLING_WAIT && !cx.is_stopping() {
        serve::sleep(ENABLING_POLL).await;
        if cx.permissions().is_some() {
            response.accounts = cx.query(rpc::Standby { with_accounts: true }).await?.accounts;
        }
    }
    response.header = Some(cx.header());
    Ok(response)
}

pub(super) async fn change(cx: &Context, request: StandbyChangeRequest) -> Result<StandbyChangeResponse, Status> {
    let report = report(cx, false).await?;
    // Apply refuses this too, but cannot tell a member without the cluster feature from one that is down.
    if let Some(id) = report.unsupported.first().filter(|_| report.state.epoch == 0) {
        return Err(error::status(&StandbyError::Unsupported(*id).into()));
    }
    let supporters = match request.copied_fences {
        Some(_) => report.fence_copiers,
        None => report.supporters,
    };
    let entry = standby::resetting_change_entry(request, supporters, report.allowance_resetters);
    match cx.propose_confirmed(entry).await? {
        (header, ApplyResponse::Standby { epoch }) => Ok(StandbyChangeResponse {
            header: Some(header),
            epoch,
        }),
        (_, other) => unreachable!("expected an epoch, got {other:?}"),
    }
}

/// Proposes a batch. The calls of one connection may complete their requests in any order, so a batch waits for the one
/// before it. That only saves retries: apply enforces the order.
pub(super) async fn append(cx: &Context, request: StandbyAppendRequest) -> Result<StandbyAppendResponse, Status> {
    cx.confirm_permission().await?;
    let previous = (request.epoch, request.sequence.wrapping_sub(1));
    let started_at = Instant::now();
    while request.is_pipelined && LAST_BATCH.get() != previous && started_at.elapsed() < STANDBY_ORDER_WAIT {
        serve::sleep(STANDBY_ORDER_POLL).await;
    }
    LAST_BATCH.set((request.epoch, request.sequence));
    let (header, _) = cx.propose_confirmed(standby::append_entry(request)).await?;
    Ok(StandbyAppendResponse { header: Some(header) })
}
