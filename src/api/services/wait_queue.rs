//! The wait queue behind locks and elections, compatible with etcd's `concurrency` package.
//!
//! Each waiter creates a key under the queue's name, and is at the front once all keys with a lower create revision are
//! gone. Callers of the Lock and Election services and users of the client library therefore exclude each other.
//!
//! The queue uses nested calls with the caller's identity ([`Context::client`]), so with authentication the caller
//! needs permission for the keys under the name.

use crate::core::{Context, InProcessClient, InProcessStream};
use crate::error;
use crate::method::Method;
use bytes::Bytes;
use prost::Message;
use ringd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ringd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringd_proto::etcdserverpb::request_op::Request;
use ringd_proto::etcdserverpb::response_op::Response;
use ringd_proto::etcdserverpb::watch_request::RequestUnion;
use ringd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest, LeaseGrantResponse, PutRequest, RangeRequest,
    RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use ringd_proto::mvccpb::{KeyValue, event::EventType};
use ringd_rpc::grpc::{Code, Status};
use ringd_state_machine::state::StateError;

/// TTL of the lease that is granted for a caller without one. It is never renewed.
const LEASE_TTL_S: i64 = 60;

/// One caller's access to the wait queue of a named lock or election.
pub(crate) struct LockWaitQueue<'a> {
    cx: &'a Context,
    client: InProcessClient,
    /// The caller's user name, for cleanup after the call has been canceled.
    user: String,
    name: Bytes,
}

/// A waiter's key in the queue of a lock or election.
#[derive(Clone, Debug)]
pub(crate) struct LockWaiterKey {
    pub key: Bytes,
    /// The key's create revision.
    pub revision: i64,
    pub lease: i64,
}

impl<'a> LockWaitQueue<'a> {
    pub(super) fn new(cx: &'a Context, name: Bytes) -> LockWaitQueue<'a> {
        LockWaitQueue {
            cx,
            client: cx.client(),
            user: cx.auth(|auth| auth.user_name()),
            name,
        }
    }

    /// Makes a nested, in-process gRPC call with the caller's identity.
    pub(super) async fn call<A: Message + Default>(&self, method: Method, request: &impl Message) -> Result<A, Status> {
        let is_stopping = || self.cx.is_stopping();
        match self.client.unary(method.path(), request).await {
            // A stop also shows as a change of leader or a timeout.
            Err(status) if status.code == Code::Unavailable && is_stopping() => Err(error::stopped()),
            result => result.map_err(as_client_error),
        }
    }

    /// Returns the lease `id`, or grants a new lease if `id` is 0.
    pub(super) async fn lease(&self, id: i64) -> Result<i64, Status> {
        if id != 0 {
            return Ok(id);
        }
        let request = LeaseGrantRequest { id, ttl: LEASE_TTL_S };
        let granted: LeaseGrantResponse = self.call(Method::LeaseGrant, &request).await?;
        Ok(granted.id)
    }

    /// Joins the wait queue, or finds the entry that the lease already has. The first response of the returned
    /// transaction has the existing key, if any; the second has the first key of the queue.
    ///
    /// As in etcd, a call that is canceled while its key is being written leaves that key: a retry with the same lease
    /// may have got the lock by it through another member.
    pub(super) async fn join(&self, lease: i64, value: Bytes) -> Result<(LockWaiterKey, TxnResponse), Status> {
        let lease = self.lease(lease).await?;
        let joined = self.create_or_find(lease, value).await?;
        self.check_caller().map(|()| joined)
    }

    fn check_caller(&self) -> Result<(), Status> {
        if self.cx.core.with_net(|net| self.cx.caller.is_abandoned(net)) {
            Err(Status::new(Code::Canceled, "context canceled"))
        } else {
            Ok(())
        }
    }

    async fn create_or_find(&self, lease: i64, value: Bytes) -> Result<(LockWaiterKey, TxnResponse), Status> {
        let sign = if lease < 0 { "-" } else { "" };
        let key = Bytes::from([&self.name[..], format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat());
        let first = || Request::RequestRange(self.first());
        let put = PutRequest {
            key: key.clone(),
            value,
            lease,
            ..Default::default()
        };
        let get = RangeRequest {
            key: key.clone(),
            ..Default::default()
        };
        let txn = TxnRequest {
            compare: vec![is_created_at(&key, 0)],
            success: operations([Request::RequestPut(put), first()]),
            failure: operations([Request::RequestRange(get), first()]),
        };
        let response: TxnResponse = self.call(Method::Txn, &txn).await?;
        let revision = match first_kv(&response, 0) {
            Some(own) => own.create_revision,
            None => revision(&response.header),
        };
        Ok((LockWaiterKey { key, revision, lease }, response))
    }

    /// Waits until `entry` is at the front of the wait queue, and returns the header of the read that found it there.
    /// On failure the entry is removed. That includes cancellation, since the client would hold the lock unknowingly.
    pub(super) async fn wait(&self, entry: &LockWaiterKey) -> Result<Option<ResponseHeader>, Status> {
        let waited = async {
            self.wait_for_turn(entry).await?;
            let own = RangeRequest {
                key: entry.key.clone(),
                ..Default::default()
            };
            let own: RangeResponse = self.call(Method::Range, &own).await?;
            self.check_caller().map(|()| own)
        };
        match waited.await {
            // A key that was deleted and created again is at the back of the queue, and belongs to another call.
            Ok(own) if own.kvs.iter().any(|kv| kv.create_revision == entry.revision) => Ok(own.header),
            Ok(_) => Err(unknown_error("mutex: session is expired")),
            Err(status) => {
                self.leave(entry).await;
                Err(status)
            }
        }
    }

    async fn wait_for_turn(&self, entry: &LockWaiterKey) -> Result<(), Status> {
        let before = RangeRequest {
            sort_order: SortOrder::Descend as i32,
            max_create_revision: entry.revision - 1,
            ..self.first()
        };
        loop {
            let before: RangeResponse = self.call(Method::Range, &before).await?;
            let Some(last) = before.kvs.first() else { return Ok(()) };
            match self.wait_for_deletion(&last.key, revision(&before.header)).await {
                // The watch's start revision was compacted before the watch began; read the wait queue again.
                Err(status) if status == compacted() => {}
                waited => waited?,
            }
        }
    }

    async fn wait_for_deletion(&self, key: &Bytes, revision: i64) -> Result<(), Status> {
        let mut events = self.watch(key.clone(), Bytes::new(), revision).await?;
        loop {
            let mut received = events.next().await?.events.into_iter();
            if received.any(|event| event.r#type == EventType::Delete as i32) {
                return Ok(());
            }
        }
    }

    /// Deletes the waiter's key, even if the call was canceled. If that fails, the key disappears when its lease
    /// expires.
    pub(super) async fn leave(&self, entry: &LockWaiterKey) {
        let request = InternalRaftRequest {
            txn: Some(entry.end()),
            ..Default::default()
        };
        if let Err(status) = self.cx.propose_for(&self.user, request).await {
            tracing::debug!(
                "failed to delete the key of a canceled lock or campaign; it expires with its lease: {status}"
            );
        }
    }

    /// The range request for the first key in the wait queue.
    pub(super) fn first(&self) -> RangeRequest {
        let (key, range_end) = self.range();
        RangeRequest {
            key,
            range_end,
            limit: 1,
            sort_order: SortOrder::Ascend as i32,
            sort_target: SortTarget::Create as i32,
            ..Default::default()
        }
    }

    /// The key range of the queue: the prefix `name/`.
    pub(super) fn range(&self) -> (Bytes, Bytes) {
        let with = |last: u8| Bytes::from([&self.name[..], &[last]].concat());
        (with(b'/'), with(b'/' + 1))
    }

    /// Starts a nested watch on a key range, with the caller's identity.
    pub(super) async fn watch(
        &self,
        key: Bytes,
        range_end: Bytes,
        start_revision: i64,
    ) -> Result<WatchEventStream, Status> {
        let mut stream = self.client.stream(Method::Watch.path()).map_err(as_client_error)?;
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..Default::default()
        };
        let request_union = Some(RequestUnion::CreateRequest(create));
        stream.send(&WatchRequest { request_union }).await;
        Ok(WatchEventStream(stream))
    }
}

impl LockWaiterKey {
    /// A transaction that sets the value of the waiter's key, if that key still exists with the same create revision.
    pub(super) fn put(&self, value: Bytes) -> TxnRequest {
        let put = PutRequest {
            key: self.key.clone(),
            value,
            lease: self.lease,
            ..Default::default()
        };
        self.if_still_owned(Request::RequestPut(put))
    }

    /// A transaction that deletes the waiter's key, if that key still exists with the same create revision.
    pub(super) fn end(&self) -> TxnRequest {
        let delete = DeleteRangeRequest {
            key: self.key.clone(),
            ..Default::default()
        };
        self.if_still_owned(Request::RequestDeleteRange(delete))
    }

    fn if_still_owned(&self, request: Request) -> TxnRequest {
        TxnRequest {
            compare: vec![is_created_at(&self.key, self.revision)],
            success: operations([request]),
            failure: Vec::new(),
        }
    }
}

/// The events of an in-process watch that a lock or election has started.
pub(crate) struct WatchEventStream(InProcessStream<WatchResponse>);

impl WatchEventStream {
    /// Waits for the next response that has events.
    pub(super) async fn next(&mut self) -> Result<WatchResponse, Status> {
        loop {
            let response = self.0.next().await.map_err(as_client_error)?;
            let response = response.ok_or_else(|| unknown_error("lost watcher waiting for delete"))?;
            if response.compact_revision != 0 {
                return Err(compacted());
            }
            if response.canceled {
                return Err(Status::new(Code::FailedPrecondition, response.cancel_reason));
            }
            if !response.events.is_empty() {
                return Ok(response);
            }
        }
    }
}

/// An error with the code Unknown. In etcd these services return plain Go errors, and they call the server through the
/// client library, which strips the code from etcd's own errors too.
pub(super) fn unknown_error(text: &'static str) -> Status {
    Status::new(Code::Unknown, text)
}

/// The status of a nested call as etcd reports it. A stopping etcd closes the connection instead, which its clients see
/// as Unavailable and retry elsewhere, so that status keeps its code, like the one that asks for a login.
fn as_client_error(status: Status) -> Status {
    if status.message.starts_with(error::ETCD_PREFIX) && ![error::stopped(), error::login_required()].contains(&status)
    {
        Status::new(Code::Unknown, status.message)
    } else {
        status
    }
}

fn compacted() -> Status {
    as_client_error(error::status(&StateError::Compacted))
}

/// The revision in a header.
pub(super) fn revision(header: &Option<ResponseHeader>) -> i64 {
    header.as_ref().map_or(0, |header| header.revision)
}

/// The first key returned by an operation of a transaction, if that operation is a range.
pub(super) fn first_kv(response: &TxnResponse, operation: usize) -> Option<&KeyValue> {
    match response.responses.get(operation)?.response.as_ref()? {
        Response::ResponseRange(range) => range.kvs.first(),
        _ => None,
    }
}

fn operations<const N: usize>(requests: [Request; N]) -> Vec<RequestOp> {
    let operations = requests.map(|request| RequestOp { request: Some(request) });
    operations.into()
}

fn is_created_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}
