//! The Election service: candidates wait in a [`LockWaitQueue`], and the first one is the leader.

use super::wait_queue::{LockWaitQueue, LockWaiterKey, first_kv, revision, unknown_error};
use crate::core::{CallParts, Caller, Context, TaskExit, TaskPriority};
use crate::error;
use crate::method::Method;
use bytes::Bytes;
use ringd_grpc_server::Net;
use ringd_proto::depth::decode;
use ringd_proto::etcdserverpb::{RangeResponse, ResponseHeader, TxnResponse};
use ringd_proto::mvccpb::{KeyValue, event::EventType};
use ringd_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use ringd_rpc::grpc::Status;
use std::convert::Infallible;

pub(super) async fn campaign(cx: &Context, request: CampaignRequest) -> Result<CampaignResponse, Status> {
    let CampaignRequest { name, lease, value } = request;
    let queue = LockWaitQueue::new(cx, name.clone());
    let (entry, joined) = queue.join(lease, value.clone()).await?;
    if first_kv(&joined, 0).is_some_and(|own| own.value != value)
        && let Err(status) = put(&queue, &entry, value).await
    {
        queue.leave(&entry).await;
        return Err(status);
    }
    queue.wait(&entry).await?;
    let LockWaiterKey { key, revision, lease } = entry;
    let leader = LeaderKey {
        name,
        key,
        rev: revision,
        lease,
    };
    Ok(CampaignResponse {
        header: joined.header,
        leader: Some(leader),
    })
}

pub(super) async fn proclaim(cx: &Context, request: ProclaimRequest) -> Result<ProclaimResponse, Status> {
    let mut entry = entry_of(request.leader)?;
    let queue = LockWaitQueue::new(cx, Bytes::new());
    entry.lease = queue.lease(entry.lease).await?;
    let header = put(&queue, &entry, request.value).await?;
    Ok(ProclaimResponse { header })
}

pub(super) async fn resign(cx: &Context, request: ResignRequest) -> Result<ResignResponse, Status> {
    let entry = entry_of(request.leader)?;
    let ended: TxnResponse = LockWaitQueue::new(cx, Bytes::new())
        .call(Method::Txn, &entry.end())
        .await?;
    let header = ended.header;
    Ok(ResignResponse { header })
}

pub(super) async fn leader(cx: &Context, request: LeaderRequest) -> Result<LeaderResponse, Status> {
    let queue = LockWaitQueue::new(cx, request.name);
    let response: RangeResponse = queue.call(Method::Range, &queue.first()).await?;
    let leader = response.kvs.into_iter().next();
    match leader {
        None => Err(unknown_error("election: no leader")),
        kv => Ok(LeaderResponse {
            header: response.header,
            kv,
        }),
    }
}

pub(super) fn observe(parts: &mut CallParts<'_>, _: &mut Net, caller: Caller, message: Bytes) -> Result<(), Status> {
    let held = parts.calls.hold_request(caller, &message)?;
    // Copied, because the message may be a slice of a much larger buffer.
    let request: LeaderRequest =
        decode(Bytes::copy_from_slice(&message)).map_err(|error| error::stream_status(&error.into()))?;
    parts.spawn_task(caller, TaskPriority::Foreground, None, |mut cx| async move {
        let _held = held;
        cx.release_store();
        let Err(ended) = stream_leaders(&cx, &LockWaitQueue::new(&cx, request.name)).await;
        match ended {
            // etcd ends a failed `Observe` stream with OK, without reporting the error.
            TaskExit::Failed(status) if status != error::login_required() => cx.finish(),
            ended => Err(ended),
        }
    });
    Ok(())
}

/// Streams each successive leader and the values that it proclaims.
async fn stream_leaders(cx: &Context, queue: &LockWaitQueue<'_>) -> Result<Infallible, TaskExit> {
    loop {
        let (header, kv) = next_leader(queue).await?;
        let key = kv.key.clone();
        let since = revision(&header);
        send_leader(cx, header, kv).await?;
        let mut events = queue.watch(key, Bytes::new(), since + 1).await?;
        'leads: loop {
            let response = events.next().await?;
            for event in response.events {
                match event.kv {
                    Some(kv) if event.r#type == EventType::Put as i32 => send_leader(cx, response.header, kv).await?,
                    _ => break 'leads,
                }
            }
        }
    }
}

async fn send_leader(cx: &Context, header: Option<ResponseHeader>, kv: KeyValue) -> Result<(), TaskExit> {
    let kv = Some(kv);
    cx.send_next(Method::Observe, &LeaderResponse { header, kv }).await
}

/// Returns the election's current leader, or waits for the next one.
async fn next_leader(queue: &LockWaitQueue<'_>) -> Result<(Option<ResponseHeader>, KeyValue), Status> {
    let response: RangeResponse = queue.call(Method::Range, &queue.first()).await?;
    if let Some(kv) = response.kvs.into_iter().next() {
        return Ok((response.header, kv));
    }
    let (key, range_end) = queue.range();
    let mut events = queue.watch(key, range_end, revision(&response.header)).await?;
    loop {
        let response = events.next().await?;
        let mut puts = response.events.into_iter();
        let put = puts.find(|event| event.r#type == EventType::Put as i32);
        if let Some(kv) = put.and_then(|put| put.kv) {
            let revision = kv.mod_revision;
            let header = response.header.map(|header| ResponseHeader { revision, ..header });
            return Ok((header, kv));
        }
    }
}

/// Proclaims a value. Fails if the leader's key no longer exists.
async fn put(queue: &LockWaitQueue<'_>, entry: &LockWaiterKey, value: Bytes) -> Result<Option<ResponseHeader>, Status> {
    let response: TxnResponse = queue.call(Method::Txn, &entry.put(value)).await?;
    if response.succeeded {
        Ok(response.header)
    } else {
        Err(unknown_error("election: not leader"))
    }
}

/// The queue entry that a `LeaderKey` refers to.
fn entry_of(leader: Option<LeaderKey>) -> Result<LockWaiterKey, Status> {
    let leader = leader.ok_or_else(|| unknown_error("\"leader\" field must be provided"))?;
    Ok(LockWaiterKey {
        key: leader.key,
        revision: leader.rev,
        lease: leader.lease,
    })
}
