//! Requests the page stream of a native snapshot from a source.

use super::messages::{CORRUPT_SOURCE, FetchRequest, NativeMessage, PAGES_PATH, PageStreamHead, SNAPSHOT_FIELD};
use super::offer;
use crate::limits::transport::SNAPSHOT_IO_TIMEOUT;
use crate::transport::Transport;
use crate::transport::driver::TransportState;
use crate::transport::driver::dial::{DialError, OutgoingConnection};
use crate::transport::identity::{SourceMember, field, truncated};
use bytes::Bytes;
use ringd_reactor::serve;
use ringd_rpc::http::http1::client::ResponseEvent;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

/// The dial timeout for a source from which the receiver has no raft stream. It allows for a TLS handshake between
/// regions.
const STREAMLESS_DIAL_TIMEOUT: Duration = Duration::from_millis(400);
/// The slowest expected rate at which a source skips the pages that a resuming receiver has already. The source must
/// read the tree nodes among those pages, so the receiver extends its timeout accordingly.
const SKIP_BYTES_PER_SECOND: u64 = 64 << 20;

/// Why a source did not deliver its page stream.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PageRequestError {
    /// The connection failed; another attempt may succeed.
    #[error("{0}")]
    Broken(String),
    /// The source cannot send this snapshot, or this member is stopping.
    #[error("{0}")]
    Refused(String),
    /// The source refuses because its own data is corrupt.
    #[error("{0}")]
    CorruptSource(String),
}

impl From<DialError> for PageRequestError {
    fn from(error: DialError) -> PageRequestError {
        let text = error.to_string();
        match error {
            DialError::Status { text: body, .. } if body.contains(CORRUPT_SOURCE) => {
                PageRequestError::CorruptSource(text)
            }
            DialError::Stopped => PageRequestError::Refused(text),
            error if error.is_rejection() => PageRequestError::Refused(text),
            _ => PageRequestError::Broken(text),
        }
    }
}

/// A page stream, as it arrives.
pub(crate) struct IncomingPageStream {
    inner: Rc<TransportState>,
    source: u64,
    exchange: OutgoingConnection,
}

impl IncomingPageStream {
    /// The next bytes; `None` at the end.
    pub(super) async fn next_part(&mut self) -> Result<Option<Bytes>, PageRequestError> {
        let ResponseEvent::Body(part) = self.exchange.event(SNAPSHOT_IO_TIMEOUT).await? else {
            return Ok(None);
        };
        (self.inner.counters.of(self.source).received_bytes).add_shared(part.len() as u64);
        Ok(Some(part))
    }
}

/// Connects to a source. Gives up early if the raft streams that this member dials to the source are down too, because
/// a firewall then probably drops the attempt. Writes may be waiting for this snapshot, and the leader can deliver a
/// bbolt snapshot over a connection that it opens itself.
async fn connect(inner: &TransportState, source: u64, url: &str) -> Result<OutgoingConnection, DialError> {
    let mut connecting = pin!(OutgoingConnection::connect(url, &inner.local, &inner.fetches, u64::MAX));
    if let Some(connected) = serve::timeout(STREAMLESS_DIAL_TIMEOUT, connecting.as_mut()).await {
        return connected;
    }
    if inner.member(source).is_some_and(|peer| peer.dialed_streams.get() == 0) {
        let text = format!("failed to connect to {}: no response", truncated(url));
        return Err(io::Error::new(io::ErrorKind::TimedOut, text).into());
    }
    connecting.await
}

/// Whether a peer knows native snapshots, according to the first of its URLs that responds.
pub(crate) async fn is_supported(transport: &Transport, source: &SourceMember) -> Result<bool, PageRequestError> {
    let mut failure = PageRequestError::Refused("the peer is no longer known".to_string());
    for url in &source.urls {
        let Some(peer) = transport.find(source.id) else { break };
        match offer::is_accepted(&peer, url).await {
            Ok(is_accepted) => return Ok(is_accepted),
            Err(error) => failure = error.into(),
        }
    }
    Err(failure)
}

/// Requests a page stream from `source`. Each `attempt` takes the next of the source's URLs.
pub(super) async fn send(
    transport: &Transport,
    source: &SourceMember,
    attempt: usize,
    request: &FetchRequest,
) -> Result<(PageStreamHead, IncomingPageStream), PageRequestError> {
    let inner = &transport.inner;
    let url = source.urls.iter().cycle().nth(attempt);
    let url = url.ok_or_else(|| PageRequestError::Refused("the source has no URL".to_string()))?;
    let mut exchange = connect(inner, source.id, url).await?;
    let fields = [
        (field::RAFT_TO, format!("{:x}", source.id)),
        (SNAPSHOT_FIELD, request.encode()),
    ];
    (exchange.send_head(&format!("GET {PAGES_PATH}"), &inner.local, &fields)).await?;
    let skipping = Duration::from_secs(request.from.bytes() / SKIP_BYTES_PER_SECOND);
    let response = exchange.head(SNAPSHOT_IO_TIMEOUT + skipping).await?;
    if response.status != 200 {
        return Err(exchange.refusal(&response).await.into());
    }
    let head = response.get(&SNAPSHOT_FIELD.to_ascii_lowercase()).unwrap_or_default();
    let head = PageStreamHead::decode(head.as_bytes()).map_err(|error| PageRequestError::Refused(error.to_string()))?;
    let stream = IncomingPageStream {
        inner: inner.clone(),
        source: source.id,
        exchange,
    };
    Ok((head, stream))
}
