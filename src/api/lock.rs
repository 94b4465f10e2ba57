//! The Lock service: a lock is a [`Queue`], and who is first in it has the lock.

use super::core::Context;
use super::method::Method;
use super::queue::{Queue, found, refusal};
use crate::grpc::Status;
use crate::proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse, RangeRequest, RangeResponse};
use crate::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use bytes::Bytes;

pub(super) async fn lock(cx: &Context, request: LockRequest) -> Result<LockResponse, Status> {
    let queue = Queue::new(cx, request.name);
    let (place, joined) = queue.join(request.lease, Bytes::new()).await?;
    let key = place.key.clone();
    if found(&joined, 1).is_none_or(|first| first.create_revision == place.revision) {
        let header = joined.header;
        return Ok(LockResponse { header, key });
    }
    queue.wait(&place).await?;
    let own = RangeRequest {
        key: key.clone(),
        ..Default::default()
    };
    let own: RangeResponse = match queue.ask(Method::Range, &own).await {
        Ok(own) => own,
        Err(status) => {
            queue.leave(&place).await;
            return Err(status);
        }
    };
    if own.kvs.is_empty() {
        return Err(refusal("mutex: session is expired"));
    }
    queue.leave_if_canceled(&place).await?;
    let header = own.header;
    Ok(LockResponse { header, key })
}

pub(super) async fn unlock(cx: &Context, request: UnlockRequest) -> Result<UnlockResponse, Status> {
    let queue = Queue::new(cx, Bytes::new());
    let delete = DeleteRangeRequest {
        key: request.key,
        ..Default::default()
    };
    let deleted: DeleteRangeResponse = queue.ask(Method::DeleteRange, &delete).await?;
    let header = deleted.header;
    Ok(UnlockResponse { header })
}
