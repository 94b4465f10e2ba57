//! The pipeline: sends each message as its own HTTP request while no stream is open.

use super::dial::{DialError, OutgoingConnection};
use super::peer::Peer;
use crate::limits::transport::{CONNECTION_IO_TIMEOUT, PIPELINE_CONNECTIONS, RAFT_RESPONSE_BYTES_MAX};
use crate::transport::identity::DELTAS_PIPELINE_PATH;
use crate::transport::outbox::PeerChannelKind;
use raft::eraftpb::Message;
use ringd_log_core::peer_protocol::wire;
use ringd_proto::delta::has_delta_entry;
use ringd_reactor::serve;
use std::rc::Rc;

/// Starts another worker to POST the peer's queued messages, unless the limit on workers is reached.
pub(super) fn wake(peer: &Rc<Peer>) {
    if peer.workers.get() < PIPELINE_CONNECTIONS && !peer.is_stopped() {
        peer.workers.set(peer.workers.get() + 1);
        serve::spawn(work(peer.clone()));
    }
}

/// Sends queued messages and exits when the queue is empty.
async fn work(peer: Rc<Peer>) {
    let mut idle = None;
    while let Some((message, length)) = peer.pop() {
        let url = peer.urls.borrow().pick();
        let posted = match &url {
            Ok(url) => post(&peer, url, &mut idle, &message).await,
            Err(error) => Err(std::io::Error::new(error.kind(), error.to_string()).into()),
        };
        match posted {
            Ok(()) => {
                peer.activate();
                peer.counters().sent_bytes.add_shared(length as u64);
            }
            Err(DialError::Stopped) => break,
            Err(error) => {
                idle = None;
                if let Ok(url) = url {
                    peer.urls.borrow_mut().failed(&url);
                }
                peer.counters().sent_failures.add_shared(1);
                peer.dial_failed(PeerChannelKind::Pipeline.name(), "write", &error);
                peer.unreachable();
                if matches!(error, DialError::Removed) {
                    peer.inner.report_removed(peer.id);
                }
            }
        }
        if peer.is_stopped() {
            break;
        }
    }
    peer.workers.set(peer.workers.get() - 1);
}

async fn post(
    peer: &Peer,
    url: &str,
    idle: &mut Option<OutgoingConnection>,
    message: &Message,
) -> Result<(), DialError> {
    let mut body = Vec::new();
    if let Err(error) = wire::encode(message, &mut body) {
        tracing::error!(
            "peer-id" = format!("{:x}", peer.id),
            "failed to encode Raft message: {error}"
        );
        return Ok(());
    }
    let mut exchange = match idle.take() {
        Some(exchange) => exchange,
        None => OutgoingConnection::connect(url, &peer.inner.local, &peer.connections, RAFT_RESPONSE_BYTES_MAX).await?,
    };
    let fields = [
        ("Content-Type", "application/protobuf".to_string()),
        ("Content-Length", body.len().to_string()),
    ];
    // Unlike a stream, a request does not show which program receives it (safety rule 46).
    let path = if has_delta_entry(message) {
        DELTAS_PIPELINE_PATH
    } else {
        "/raft"
    };
    exchange
        .send_head(&format!("POST {path}"), &peer.inner.local, &fields)
        .await?;
    exchange.send(&body).await?;
    let head = exchange.head(CONNECTION_IO_TIMEOUT).await?;
    if head.status != 204 {
        return Err(exchange.refusal(&head).await);
    }
    exchange.text().await?;
    if head.keeps_alive {
        *idle = Some(exchange);
    }
    Ok(())
}
