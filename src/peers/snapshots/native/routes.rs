//! HTTP handlers for `/raft/native` and the paths below it.

use super::messages::{
    FetchRequest, NATIVE_SNAPSHOTS, NativeMessage, OFFER_PATH, Offer, PAGES_PATH, PROBE_PATH, SNAPSHOT_FIELD,
};
use super::transfers::NativeSnapshots;
use crate::limits::transport::{RAFT_RESPONSE_BYTES_MAX, SNAPSHOT_IO_TIMEOUT};
use crate::snapshots::SnapshotSource;
use crate::transport::driver::serve::{
    admit, check_compatible, finish, header, not_allowed, read_snapshot_message, sender, validate_message,
};
use crate::transport::driver::served::{IncomingConnection, ShortHttpResponse};
use crate::transport::driver::{LocalFuture, RequestHandler, Transport, TransportState};
use crate::transport::identity::{PAGE_NOT_FOUND, field, parse_id};
use raft::eraftpb::Message;
use ringd_rpc::http::http1::Request;
use std::io;
use std::rc::Rc;

/// Makes `transport` serve `/raft/native`, and offer native snapshots to the peers that serve it too.
pub(crate) fn register(transport: &Transport, native: Rc<NativeSnapshots>) {
    transport
        .inner
        .native_routes
        .get_or_init(|| Rc::new(NativeRoutes(native)));
}

struct NativeRoutes(Rc<NativeSnapshots>);

impl RequestHandler for NativeRoutes {
    fn handle<'a>(
        &'a self,
        inner: &'a Rc<TransportState>,
        served: IncomingConnection,
        request: &'a Request,
    ) -> LocalFuture<'a, Option<IncomingConnection>> {
        Box::pin(route(&self.0, inner, served, request))
    }
}

/// Handles a request. Returns the connection if it can be reused.
async fn route(
    native: &Rc<NativeSnapshots>,
    inner: &Rc<TransportState>,
    mut served: IncomingConnection,
    request: &Request,
) -> Option<IncomingConnection> {
    let response = match request.path() {
        PROBE_PATH => match admit_get(inner, request) {
            Ok(()) => ShortHttpResponse::empty(200).with(field::ACCEPTS, NATIVE_SNAPSHOTS),
            Err(refusal) => refusal,
        },
        OFFER_PATH => match read_offer(inner, &mut served, request).await {
            Ok((message, offer)) => {
                let transport = Transport { inner: inner.clone() };
                ShortHttpResponse {
                    body: native.offered(transport, message, offer).await.encode(),
                    ..ShortHttpResponse::empty(200).with("Content-Type", "application/json")
                }
            }
            Err(refusal) => refusal,
        },
        PAGES_PATH => match pages(inner, native, &mut served, request).await {
            Ok(()) => return None,
            Err(refusal) => refusal,
        },
        _ => ShortHttpResponse::error(404, PAGE_NOT_FOUND),
    };
    finish(served, response).await
}

fn admit_get(inner: &TransportState, request: &Request) -> Result<(), ShortHttpResponse> {
    if request.method != "GET" {
        return Err(not_allowed("GET"));
    }
    check_compatible(inner, request)
}

/// Reads and validates an offer, as for any other snapshot message.
async fn read_offer(
    inner: &Rc<TransportState>,
    served: &mut IncomingConnection,
    request: &Request,
) -> Result<(Message, Offer), ShortHttpResponse> {
    admit(inner, request)?;
    served.connection.set_max_body(RAFT_RESPONSE_BYTES_MAX);
    let malformed = |error: &dyn std::fmt::Display| {
        inner.warn(&sender(request), "failed to decode the offer of a snapshot", error);
        ShortHttpResponse::error(400, &format!("failed to decode the offer ({error})"))
    };
    let read = read_snapshot_message(inner, served).await;
    let (message, _) = (read.map_err(|error| malformed(&error))?).ok_or_else(|| malformed(&"wrong message type"))?;
    while served.body().await.map_err(|error| malformed(&error))?.is_some() {}
    validate_message(inner, request, &message)?;
    let offer = Offer::decode(&message.get_snapshot().data).map_err(|error| malformed(&error))?;
    Ok((message, offer))
}

/// Sends a page stream to a member. An error is the response to a request that is refused.
async fn pages(
    inner: &TransportState,
    native: &NativeSnapshots,
    served: &mut IncomingConnection,
    request: &Request,
) -> Result<(), ShortHttpResponse> {
    admit_get(inner, request)?;
    let refuse = |status, text: &str| {
        inner.warn(&sender(request), "refused a request for a native snapshot", &text);
        ShortHttpResponse::error(status, text)
    };
    let receiver = header(request, field::FROM).and_then(parse_id).unwrap_or(0);
    if inner.is_removed(receiver) {
        return Err(refuse(410, "removed member"));
    }
    let peer = (inner.member(receiver)).ok_or_else(|| refuse(404, "error sender not found"))?;
    if header(request, field::RAFT_TO).and_then(parse_id) != Some(inner.local.member_id) {
        return Err(refuse(412, "to field mismatch"));
    }
    let fetch = FetchRequest::decode(header(request, SNAPSHOT_FIELD).unwrap_or_default().as_bytes());
    let fetch = fetch.map_err(|error| refuse(400, &error.to_string()))?;
    let opened = native.requested(receiver, fetch).await;
    let (head, mut source) = opened.map_err(|reason| refuse(503, &reason.to_string()))?;
    tracing::info!(
        "remote-peer-id" = format!("{receiver:x}"),
        "snapshot-index" = head.index,
        "total-bytes" = head.bytes,
        "resumed-at-bytes" = head.from.bytes(),
        "serving a native snapshot"
    );
    // The receiver's removal closes the connection.
    let Some(_registration) = peer.connections.register(&served.stream) else {
        return Ok(());
    };
    served.set_idle_timeout(SNAPSHOT_IO_TIMEOUT);
    // The response announces the close, so that a proxy does not reuse the connection.
    served.connection.shutdown();
    let sent = async {
        served.begin(&[(SNAPSHOT_FIELD, &head.encode())]).await?;
        send_all(served, &mut source, |bytes| {
            peer.counters().sent_bytes.add_shared(bytes)
        })
        .await
    };
    if let Err(error) = sent.await {
        inner.warn(&sender(request), "failed to serve a native snapshot", &error);
    }
    Ok(())
}

async fn send_all(
    served: &mut IncomingConnection,
    source: &mut dyn SnapshotSource,
    count: impl Fn(u64),
) -> io::Result<()> {
    while let Some(part) = source.next_part().await? {
        served.send_part(&part).await?;
        count(part.len() as u64);
    }
    served.end().await
}
