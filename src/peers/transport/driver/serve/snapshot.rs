//! The handler of etcd's `/raft/snapshot`: reads and validates the `MsgSnap`, and passes the database that follows it
//! to the [`PeerMessageSink`](crate::transport::PeerMessageSink).

use super::{BodyMemoryReservation, admit, finish, sender, validate_message, with_cluster_id};
use crate::limits::transport::SNAPSHOT_MESSAGE_BYTES_MAX;
use crate::transport::driver::TransportState;
use crate::transport::driver::served::{IncomingConnection, ShortHttpResponse, SnapshotBody};
use raft::eraftpb::{Message, MessageType};
use ringd_log_core::peer_protocol::codec::{MessageDecoder, PeerStreamMessage};
use ringd_rpc::http::http1::Request;
use std::io;
use std::rc::Rc;
use std::time::Instant;

pub(super) async fn receive(
    inner: &Rc<TransportState>,
    mut served: IncomingConnection,
    request: &Request,
) -> Option<IncomingConnection> {
    if let Err(response) = admit(inner, request) {
        let response = if response.status == 405 {
            response
        } else {
            with_cluster_id(inner, response)
        };
        return finish(served, response).await;
    }
    served.connection.set_max_body(u64::MAX);
    let (message, rest) = match read_snapshot_message(inner, &mut served).await {
        Ok(Some(read)) => read,
        Ok(None) => {
            let response = ShortHttpResponse::error(400, "wrong raft message type");
            served.respond(with_cluster_id(inner, response)).await.ok()?;
            return None;
        }
        Err(error) => {
            let text = format!("failed to decode raft message ({error})");
            inner.warn(&sender(request), "failed to decode Raft message", &text);
            served
                .respond(with_cluster_id(inner, ShortHttpResponse::error(400, &text)))
                .await
                .ok()?;
            return None;
        }
    };
    if let Err(response) = validate_message(inner, request, &message) {
        served.respond(with_cluster_id(inner, response)).await.ok()?;
        return None;
    }
    let counters = &inner.counters.of(message.from).snapshots_received;
    let started = Instant::now();
    let from = format!("{:x}", message.from);
    let index = message.get_snapshot().get_metadata().index;
    tracing::info!(
        "remote-snapshot-sender-id" = from,
        "incoming-snapshot-index" = index,
        "receiving database snapshot"
    );
    let in_flight = counters.begin();
    let bytes = &inner.counters.of(message.from).received_bytes;
    let (body, slot) = SnapshotBody::new(served, rest);
    let received = inner.sink.receive_snapshot(message, body).await;
    drop(in_flight);
    let mut served = slot.take()?;
    let response = match received {
        Ok(length) => {
            bytes.add_shared(length);
            counters.succeeded.add(1);
            counters.times.observe(started.elapsed(), 1);
            ShortHttpResponse::empty(204)
        }
        Err(error) => {
            counters.failed.add(1);
            inner.warn(&from, "failed to save incoming database snapshot", &error);
            ShortHttpResponse::error(500, &format!("failed to save KV snapshot ({error})"))
        }
    };
    // The response announces the close, so that a proxy does not reuse the connection.
    served.connection.shutdown();
    finish(served, with_cluster_id(inner, response)).await
}

/// Reads the `MsgSnap` at the start of a snapshot body, and the bytes after it. `None` if it is another message type.
pub(crate) async fn read_snapshot_message(
    inner: &TransportState,
    served: &mut IncomingConnection,
) -> io::Result<Option<(Message, bytes::Bytes)>> {
    let mut bytes = BodyMemoryReservation::new(inner);
    let mut decoder = MessageDecoder::new(SNAPSHOT_MESSAGE_BYTES_MAX);
    while let Some(part) = served.body().await? {
        if !bytes.reserve(part.len()) {
            return Err(io::Error::other("memory limit for incoming raft messages exceeded"));
        }
        decoder.receive(part);
        match decoder.next_item().map_err(io::Error::other)? {
            Some(PeerStreamMessage::Message(message)) if message.msg_type() == MessageType::MsgSnapshot => {
                return Ok(Some((*message, decoder.into_rest())));
            }
            Some(_) => return Ok(None),
            None => {}
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}
