//! Asks a peer for its versions of a disputed key, on behalf of the log core.

use super::key_versions::{REQUEST_LINE, decode_reply, encode_query};
use crate::link::LogCoreLink;
use crate::transport::identity::SourceMember;
use crate::transport::{PeerClient, PeerRequest};
use ringd_log_core::peer_protocol::messages::{TransportEvent, VersionQuery};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// The timeout of a request for a peer's versions of a key, which may be two large values.
const KEY_VERSIONS_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends one request at a time to each peer, so that a peer that does not respond delays no request to another.
pub(crate) struct KeyVersionClient {
    client: PeerClient,
    link: Rc<LogCoreLink>,
    /// The peers with a request in flight.
    busy: RefCell<BTreeSet<u64>>,
}

impl KeyVersionClient {
    pub(crate) fn new(client: PeerClient, link: Rc<LogCoreLink>) -> Rc<KeyVersionClient> {
        let busy = RefCell::default();
        Rc::new(KeyVersionClient { client, link, busy })
    }

    /// Reports the peer's reply to the log core, which repeats a request that fails.
    pub(crate) async fn fetch(self: Rc<Self>, peer: SourceMember, query: VersionQuery) {
        if !self.busy.borrow_mut().insert(peer.id) {
            return;
        }
        let body = encode_query(&query);
        for url in &peer.urls {
            let request = PeerRequest {
                url,
                line: REQUEST_LINE,
                content_type: "application/octet-stream",
                body: &body,
                token: None,
            };
            let response = self.client.send(&request, KEY_VERSIONS_TIMEOUT).await;
            let response = response
                .inspect_err(|error| tracing::debug!(%error, "failed to query a peer's versions of a key; retrying"));
            if let Some(reply) = response
                .ok()
                .and_then(|response| decode_reply(&query, response.status, &response.body))
            {
                self.link.try_send(TransportEvent::Versions {
                    from: peer.id,
                    reply: Box::new(reply),
                });
                break;
            }
        }
        self.busy.borrow_mut().remove(&peer.id);
    }
}
