//! The calls of `ringdpb.Admin` with which `ringctl backup run` follows leases, users, roles and quotas.

use crate::core::Context;
use crate::method::Permission;
use ringd_log_core::mailbox::rpc;
use ringd_proto::etcdserverpb::{AuthStatusRequest, InternalRaftRequest};
use ringd_proto::ringdpb::{MetadataChangesRequest, MetadataChangesResponse, MetadataExportRequest, Witness};
use ringd_rpc::grpc::Status;

pub(super) async fn changes(cx: &Context, request: MetadataChangesRequest) -> Result<MetadataChangesResponse, Status> {
    report(cx, request.after, false).await
}

pub(super) async fn export(cx: &Context, request: MetadataExportRequest) -> Result<MetadataChangesResponse, Status> {
    report(cx, request.after, true).await
}

async fn report(cx: &Context, after: Option<Witness>, with_state: bool) -> Result<MetadataChangesResponse, Status> {
    cx.confirm_permission().await?;
    let applied_index = cx.view().applied_index;
    // An idle cluster gets no entry, which every member would sync to its disk.
    if cx.query(rpc::LastWitness {}).await? < applied_index {
        let witness = InternalRaftRequest {
            auth_status: Some(AuthStatusRequest {}),
            ..Default::default()
        };
        cx.propose_confirmed(witness).await?;
    }
    let mut response = cx.query(rpc::Metadata { after, with_state }).await?;
    // The accounts may be newer than the permissions that admitted the call.
    cx.authorize(Permission::Root)?;
    response.header = Some(cx.header());
    Ok(response)
}
