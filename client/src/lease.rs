//! The task that keeps a lease alive.
//!
//! Every renewal is a call of its own rather than a message on a long-lived stream, so it gets the failover and the
//! token refresh of any read.

use crate::backoff::Backoff;
use crate::call::Channel;
use crate::limits::{FIRST_RENEWAL_ATTEMPTS, RECONNECT_DELAYS};
use crate::proto::*;
use crate::task::{AbortOnDropTask, deadline_after, until};
use crate::{Error, Result};
use futures_util::{StreamExt, stream};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The latest renewal of a lease, or the error that ended its renewals.
pub(crate) type RenewalState = watch::Receiver<Result<LeaseKeepAliveResponse>>;

fn time_to_live(renewal: &LeaseKeepAliveResponse) -> Duration {
    Duration::from_secs(renewal.ttl.unsigned_abs())
}

pub(crate) async fn renew(channel: &Channel, lease: i64) -> Result<LeaseKeepAliveResponse> {
    let response = channel.call(LeaseKeepAliveRequest { id: lease }).await?;
    if response.ttl > 0 {
        Ok(response)
    } else {
        Err(Error::LeaseExpired { lease })
    }
}

pub(crate) async fn start_renewals(channel: &Channel, lease: i64) -> Result<(RenewalState, AbortOnDropTask)> {
    let (mut sent, mut response) = first_renewal(channel, lease).await?;
    let (sender, receiver) = watch::channel(Ok(response));
    // Renewals have no call timeout: each is bounded by the lease's remaining time to live.
    let channel = channel.with_timeout(None).with_require_leader(false);
    let task = AbortOnDropTask::spawn(async move {
        loop {
            let ttl = time_to_live(&response);
            let remaining = ttl.saturating_sub(sent.elapsed());
            let renewal = until(deadline_after(Some(remaining)), async {
                sleep((ttl / 3).saturating_sub(sent.elapsed())).await;
                renew_with_hedging(&channel, lease, ttl / 6).await
            });
            match renewal.await.unwrap_or(Err(Error::LeaseExpired { lease })) {
                Ok(renewed) => (sent, response) = renewed,
                Err(error) => return drop(sender.send(Err(error))),
            }
            drop(sender.send(Ok(response)));
        }
    });
    Ok((receiver, task))
}

/// Returns a lease's first renewal with the time it was sent. It is repeated if it took so long, for example
/// waiting for a connection, that little of the TTL is certain to remain. It is also repeated if the lease is not
/// found: early etcd 3.5 releases report that for a new lease until their leader has applied the grant.
async fn first_renewal(channel: &Channel, lease: i64) -> Result<(Instant, LeaseKeepAliveResponse)> {
    let (mut backoff, mut attempts) = (Backoff::new(RECONNECT_DELAYS), 0);
    loop {
        attempts += 1;
        let (sent, may_repeat) = (Instant::now(), attempts < FIRST_RENEWAL_ATTEMPTS);
        match renew(channel, lease).await {
            Ok(response) if may_repeat && sent.elapsed() > time_to_live(&response) / 3 => {}
            Err(Error::LeaseExpired { .. }) if may_repeat => backoff.wait().await,
            result => return result.map(|response| (sent, response)),
        }
    }
}

/// Starts another renewal after each `interval` until one completes, and returns it with the time it was sent. A
/// member that has just lost its leader can hold a renewal for longer than a short lease lives.
async fn renew_with_hedging(
    channel: &Channel,
    lease: i64,
    interval: Duration,
) -> Result<(Instant, LeaseKeepAliveResponse)> {
    let mut in_flight = stream::FuturesUnordered::new();
    loop {
        let sent = Instant::now();
        in_flight.push(async move { Ok((sent, renew(channel, lease).await?)) });
        if let Ok(Some(result)) = tokio::time::timeout(interval, in_flight.next()).await {
            return result;
        }
    }
}
