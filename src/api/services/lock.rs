//! The Lock service: a lock is a [`LockWaitQueue`], and the first entry holds it.

use super::wait_queue::{LockWaitQueue, first_kv};
use crate::core::Context;
use crate::method::Method;
use bytes::Bytes;
use ringd_proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse};
use ringd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use ringd_rpc::grpc::Status;

pub(super) async fn lock(cx: &Context, request: LockRequest) -> Result<LockResponse, Status> {
    let queue = LockWaitQueue::new(cx, request.name);
    let (entry, joined) = queue.join(request.lease, Bytes::new()).await?;
    let key = entry.key.clone();
    if first_kv(&joined, 1).is_none_or(|first| first.create_revision == entry.revision) {
        let header = joined.header;
        return Ok(LockResponse { header, key });
    }
    let header = queue.wait(&entry).await?;
    Ok(LockResponse { header, key })
}

pub(super) async fn unlock(cx: &Context, request: UnlockRequest) -> Result<UnlockResponse, Status> {
    let queue = LockWaitQueue::new(cx, Bytes::new());
    let delete = DeleteRangeRequest {
        key: request.key,
        ..Default::default()
    };
    let deleted: DeleteRangeResponse = queue.call(Method::DeleteRange, &delete).await?;
    let header = deleted.header;
    Ok(UnlockResponse { header })
}
