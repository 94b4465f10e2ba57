//! Calls the peer URLs that this member has left, where a copy of its directory may run (safety rule 76).
//!
//! A call asks for a raft stream from this member to itself. No member opens that stream, but every version of ringd
//! and etcd responds with its cluster ID, and ringd with its standing too.

use super::dial::{DialError, OutgoingConnection};
use super::meetings::standing_of;
use super::{Transport, TransportState};
use crate::limits::transport::{CONNECTION_IO_TIMEOUT, RAFT_RESPONSE_BYTES_MAX, URLS_MAX};
use crate::transport::identity::field;
use ringd_log_core::lineage::Contact;
use ringd_reactor::serve;
use ringd_rpc::http::http1::client::ResponseHead;
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

/// The pause while the machine runs and nothing listens. A copy that starts there is called before it has a leader.
const REFUSED_PAUSE: Duration = Duration::from_millis(100);
/// The pause while the machine or its name is gone. It takes longer than this to boot.
const UNREACHABLE_PAUSE: Duration = Duration::from_secs(1);
/// The pause while a process listens there, which may log every call.
const TAKEN_PAUSE: Duration = Duration::from_secs(10);

impl Transport {
    /// Calls these URLs in place of the previous ones, so that a copy which runs there learns that it is outdated.
    pub(crate) fn set_former_urls(&self, mut urls: Vec<String>) {
        urls.truncate(URLS_MAX);
        let previous = self.inner.former_urls.replace(urls.clone());
        for url in urls.into_iter().filter(|url| !previous.contains(url)) {
            let is_over = |inner: &TransportState, url: &String| !inner.former_urls.borrow().contains(url);
            serve::spawn(keep_calling(self.inner.clone(), url, Contact::Peer, is_over));
        }
    }

    /// Looks for this member at the stored URLs that it has left, until it has a leader at the new ones.
    pub(crate) fn look_for_original(&self, urls: &[String]) {
        for url in urls.iter().take(URLS_MAX) {
            let is_over = |inner: &TransportState, _: &String| inner.local.standing.get().has_leader;
            serve::spawn(keep_calling(
                self.inner.clone(),
                url.clone(),
                Contact::Original,
                is_over,
            ));
        }
    }
}

async fn keep_calling(
    inner: Rc<TransportState>,
    url: String,
    contact: Contact,
    is_over: fn(&TransportState, &String) -> bool,
) {
    while !inner.fetches.is_closed() && !is_over(&inner, &url) {
        let pause = match call(&inner, &url).await {
            Ok(head) if inner.is_same_cluster(&head) == Some(true) => {
                let standing = standing_of(&head);
                // Both URLs lead to this process.
                if standing.process == inner.local.standing.get().process {
                    return;
                }
                if contact == Contact::Original || standing.member_id == inner.local.member_id {
                    inner.report(inner.local.member_id, contact, standing);
                }
                UNREACHABLE_PAUSE
            }
            Err(DialError::Io(error)) if error.kind() == ErrorKind::ConnectionRefused => REFUSED_PAUSE,
            Err(DialError::Io(error)) if !is_from_listener(error.kind()) => UNREACHABLE_PAUSE,
            _ => TAKEN_PAUSE,
        };
        serve::sleep(pause).await;
    }
}

fn is_from_listener(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof | ErrorKind::InvalidData
    )
}

async fn call(inner: &TransportState, url: &str) -> Result<ResponseHead, DialError> {
    let local = &inner.local;
    let mut exchange = OutgoingConnection::connect(url, local, &inner.fetches, RAFT_RESPONSE_BYTES_MAX).await?;
    let line = format!("GET /raft/stream/message/{:x}", local.member_id);
    let fields = [(field::RAFT_TO, format!("{:x}", local.member_id))];
    exchange.send_head(&line, local, &fields).await?;
    exchange.head(CONNECTION_IO_TIMEOUT).await
}
