//! The calls of `ringdpb.Admin` that set, delete and list the quotas by prefix.

use crate::core::{Context, ViewBasis};
use crate::error;
use crate::limits::QUOTA_LIST_PREFIXES_MAX;
use crate::method::Method;
use bytes::Bytes;
use ringd_keys::printable;
use ringd_log_core::mailbox::messages::QuotaQuery;
use ringd_log_core::mailbox::rpc;
use ringd_proto::etcdserverpb::ResponseHeader;
use ringd_proto::ringdpb::{
    Quota, QuotaDeleteRequest, QuotaDeleteResponse, QuotaListRequest, QuotaListResponse, QuotaSetRequest,
    QuotaSetResponse,
};
use ringd_rpc::grpc::{Code, Status};
use ringd_state_machine::state::prefix_quotas::{self, Pattern, QuotaChangeError};

fn refusal(error: impl Into<QuotaChangeError>) -> Status {
    error::status(&error.into().into())
}

/// Proposes a quota, or its deletion if it has no limit.
async fn change(cx: &Context, quota: Quota) -> Result<Option<ResponseHeader>, Status> {
    Pattern::parse(&quota.prefix).map_err(refusal)?;
    cx.with_permission(async |basis| propose(cx, basis, quota.clone()).await)
        .await
}

async fn propose(cx: &Context, basis: ViewBasis, quota: Quota) -> Result<Option<ResponseHeader>, Status> {
    let within = Bytes::new();
    let query = QuotaQuery::List { within, limit: 0 };
    let report = cx.query(rpc::Quotas { query }).await?;
    // Apply makes the same checks. Making them here saves a log entry, and the error can say more about the member at
    // fault.
    if report.quotas.is_empty() {
        if quota.max_bytes == 0 && quota.max_keys == 0 {
            return Err(basis.refusal(refusal(QuotaChangeError::NotFound(printable(&quota.prefix)))));
        }
        if let Some(id) = report.unsupported.first() {
            return Err(basis.refusal(refusal(QuotaChangeError::Unsupported(*id))));
        }
    }
    let (header, _) = cx
        .propose_on(basis, prefix_quotas::entry(Some(quota), report.supporters))
        .await?;
    Ok(Some(header))
}

pub(super) async fn set(cx: &Context, request: QuotaSetRequest) -> Result<QuotaSetResponse, Status> {
    let quota = request.quota.filter(|quota| quota.max_bytes > 0 || quota.max_keys > 0);
    let no_limit = || Status::new(Code::InvalidArgument, "a quota must limit the bytes, the keys or both");
    let header = change(cx, quota.ok_or_else(no_limit)?).await?;
    Ok(QuotaSetResponse { header })
}

pub(super) async fn delete(cx: &Context, request: QuotaDeleteRequest) -> Result<QuotaDeleteResponse, Status> {
    let quota = Quota {
        prefix: request.prefix,
        ..Quota::default()
    };
    let header = change(cx, quota).await?;
    Ok(QuotaDeleteResponse { header })
}

pub(super) async fn list(cx: &Context, request: QuotaListRequest) -> Result<QuotaListResponse, Status> {
    if request.linearizable {
        cx.read_index().await?;
        cx.authorize(Method::QuotaList.permission())?;
    }
    let limit = match request.limit as usize {
        0 => QUOTA_LIST_PREFIXES_MAX,
        limit => limit.min(QUOTA_LIST_PREFIXES_MAX),
    };
    let within = request.prefix;
    let query = QuotaQuery::List { within, limit };
    let report = cx.query(rpc::Quotas { query }).await?;
    Ok(QuotaListResponse {
        header: Some(cx.header()),
        quotas: report.quotas,
        unsupported_members: report.unsupported,
    })
}
