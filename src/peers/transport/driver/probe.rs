//! Probes a peer to measure its round-trip time and clock drift.

use super::clock;
use super::dial::{DialError, OutgoingConnection};
use super::peer::Peer;
use crate::limits::transport::{CONNECTION_IO_TIMEOUT, PROBE_INTERVAL, RAFT_RESPONSE_BYTES_MAX};
use ringd_reactor::serve;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A larger clock difference to a peer is logged, as in etcd.
const CLOCK_DIFFERENCE_REPORT: Duration = Duration::from_secs(1);

/// The inverse weight of a new sample in the smoothed round-trip time, as in etcd.
const SMOOTHING: u32 = 8;

/// Probes the peer until it is stopped.
pub(super) async fn run(peer: Rc<Peer>) {
    let mut idle = None;
    let mut smoothed = None;
    let mut is_healthy = true;
    let mut was_drifting = false;
    loop {
        serve::sleep(PROBE_INTERVAL).await;
        if peer.is_stopped() {
            return;
        }
        let url = peer.urls.borrow().pick();
        let started = Instant::now();
        let probed = match &url {
            Ok(url) => probe(&peer, url, &mut idle).await,
            Err(error) => Err(std::io::Error::new(error.kind(), error.to_string()).into()),
        };
        let peer_id = format!("{:x}", peer.id);
        match probed {
            Ok(theirs) => {
                let time = started.elapsed();
                let before: Duration = smoothed.unwrap_or(time);
                let round_trip = before * (SMOOTHING - 1) / SMOOTHING + time / SMOOTHING;
                smoothed = Some(round_trip);
                peer.counters().round_trips.observe(round_trip, 1);
                is_healthy = true;
                let difference = theirs.map_or(Duration::ZERO, |theirs| difference(theirs + round_trip / 2));
                let exceeds_limit = difference > CLOCK_DIFFERENCE_REPORT;
                if exceeds_limit && !was_drifting {
                    let clock_drift = format!("{difference:?}");
                    tracing::warn!("remote-peer-id" = peer_id, clock_drift, "prober found high clock drift");
                }
                was_drifting = exceeds_limit;
            }
            Err(DialError::Stopped) => return,
            Err(error) => {
                idle = None;
                if let Ok(url) = url {
                    peer.urls.borrow_mut().failed(&url);
                }
                if is_healthy {
                    let error = error.to_string();
                    tracing::warn!("remote-peer-id" = peer_id, error, "prober detected unhealthy status");
                }
                is_healthy = false;
            }
        }
    }
}

/// The absolute difference between the peer's clock (`theirs`) and the local clock.
fn difference(theirs: Duration) -> Duration {
    let ours = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    ours.abs_diff(theirs)
}

/// Sends one health probe. Returns the peer's clock, if the response includes it.
async fn probe(peer: &Peer, url: &str, idle: &mut Option<OutgoingConnection>) -> Result<Option<Duration>, DialError> {
    let mut exchange = match idle.take() {
        Some(exchange) => exchange,
        None => OutgoingConnection::connect(url, &peer.inner.local, &peer.connections, RAFT_RESPONSE_BYTES_MAX).await?,
    };
    let local = &peer.inner.local;
    exchange.send_head("GET /raft/probing", local, &[]).await?;
    let head = exchange.head(CONNECTION_IO_TIMEOUT).await?;
    if head.status != 200 {
        return Err(exchange.refusal(&head).await);
    }
    let text = exchange.text().await?;
    if head.keeps_alive {
        *idle = Some(exchange);
    }
    let response: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    if response["OK"] != true {
        let text = crate::transport::identity::truncated(&text);
        return Err(DialError::Status { status: 200, text });
    }
    Ok(response["Now"].as_str().and_then(clock::parse))
}
