//! Leases, and the task that keeps one alive.
//!
//! Every renewal is a call of its own rather than a message on a long-lived stream, so it gets the failover and the
//! token refresh of any read.

use crate::backoff::Backoff;
use crate::limits::{FIRST_RENEWAL_ATTEMPTS, RECONNECT_DELAYS};
use crate::proto::*;
use crate::task::{AbortOnDropTask, deadline_after, until};
use crate::{Client, Error, ResponseStream, Result};
use futures_util::{StreamExt, stream};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The latest renewal of a lease, or the error that ended its renewals.
pub(crate) type RenewalState = watch::Receiver<Result<LeaseKeepAliveResponse>>;

fn time_to_live(renewal: &LeaseKeepAliveResponse) -> Duration {
    Duration::from_secs(renewal.ttl.unsigned_abs())
}

impl Client {
    /// Creates a lease. The time to live is rounded up to whole seconds, and to the server's minimum.
    pub async fn grant_lease(&self, ttl: Duration) -> Result<LeaseGrantResponse> {
        let ttl = i64::try_from(ttl.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX);
        self.call(LeaseGrantRequest { ttl, id: 0 }).await
    }

    /// Revokes a lease, which deletes its keys.
    pub async fn revoke_lease(&self, lease: i64) -> Result<LeaseRevokeResponse> {
        self.call(LeaseRevokeRequest { id: lease }).await
    }

    /// Renews a lease once. Fails with [`Error::LeaseExpired`] if it no longer exists.
    pub async fn renew_lease(&self, lease: i64) -> Result<LeaseKeepAliveResponse> {
        let response = self.call(LeaseKeepAliveRequest { id: lease }).await?;
        if response.ttl > 0 {
            Ok(response)
        } else {
            Err(Error::LeaseExpired { lease })
        }
    }

    /// Returns a lease's remaining time to live, and its keys.
    pub async fn lease_status(&self, lease: i64) -> Result<LeaseTimeToLiveResponse> {
        self.call(LeaseTimeToLiveRequest { id: lease, keys: true }).await
    }

    /// Lists the IDs of all leases.
    pub async fn leases(&self) -> Result<LeaseLeasesResponse> {
        self.call(LeaseLeasesRequest {}).await
    }

    /// Renews a lease now, and then after every third of its time to live, until the returned stream is dropped.
    ///
    /// The renewals run in the background whether or not the stream is read, and it yields the latest one. It ends with
    /// [`Error::LeaseExpired`] when the lease is gone, or when no renewal has succeeded for a whole time to live. That
    /// time counts from when the last successful renewal was sent, so it ends before the server expires the lease.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # fn main() { run(async |client| {
    /// use ringd_client::proto::PutRequest;
    /// use std::time::Duration;
    ///
    /// let lease = client.grant_lease(Duration::from_secs(60)).await?.id;
    /// let mut renewals = client.keep_alive(lease).await?;
    /// client.call(PutRequest::new("services/api/1", "10.0.0.7:80").with_lease(lease)).await?;
    /// assert_eq!(renewals.next().await.unwrap()?.ttl, 60);
    /// # Ok(()) }) }
    /// ```
    pub async fn keep_alive(&self, lease: i64) -> Result<ResponseStream<LeaseKeepAliveResponse>> {
        let (mut state, task) = self.start_renewals(lease).await?;
        state.mark_changed();
        Ok(ResponseStream::new(stream::unfold(
            (state, task),
            |(mut state, task)| async move {
                state.changed().await.ok()?;
                let latest = state.borrow_and_update().clone();
                Some((latest, (state, task)))
            },
        )))
    }

    pub(crate) async fn start_renewals(&self, lease: i64) -> Result<(RenewalState, AbortOnDropTask)> {
        let (mut sent, mut response) = self.first_renewal(lease).await?;
        let (sender, receiver) = watch::channel(Ok(response));
        // Renewals have no call timeout: each is bounded by the lease's remaining time to live.
        let client = self.with_timeout(None).with_require_leader(false);
        let task = AbortOnDropTask::spawn(async move {
            loop {
                let ttl = time_to_live(&response);
                let remaining = ttl.saturating_sub(sent.elapsed());
                let renewal = until(deadline_after(Some(remaining)), async {
                    sleep((ttl / 3).saturating_sub(sent.elapsed())).await;
                    client.renew_with_hedging(lease, ttl / 6).await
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
    async fn first_renewal(&self, lease: i64) -> Result<(Instant, LeaseKeepAliveResponse)> {
        let (mut backoff, mut attempts) = (Backoff::new(RECONNECT_DELAYS), 0);
        loop {
            attempts += 1;
            let (sent, may_repeat) = (Instant::now(), attempts < FIRST_RENEWAL_ATTEMPTS);
            match self.renew_lease(lease).await {
                Ok(response) if may_repeat && sent.elapsed() > time_to_live(&response) / 3 => {}
                Err(Error::LeaseExpired { .. }) if may_repeat => backoff.wait().await,
                result => return result.map(|response| (sent, response)),
            }
        }
    }

    /// Starts another renewal after each `interval` until one completes, and returns it with the time it was sent. A
    /// member that has just lost its leader can hold a renewal for longer than a short lease lives.
    async fn renew_with_hedging(&self, lease: i64, interval: Duration) -> Result<(Instant, LeaseKeepAliveResponse)> {
        let mut in_flight = stream::FuturesUnordered::new();
        loop {
            let sent = Instant::now();
            in_flight.push(async move { Ok((sent, self.renew_lease(lease).await?)) });
            if let Ok(Some(result)) = tokio::time::timeout(interval, in_flight.next()).await {
                return result;
            }
        }
    }
}
