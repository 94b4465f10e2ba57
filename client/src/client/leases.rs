//! Leases, and the sessions and elections that are built on them.

use super::Client;
use crate::concurrency::{ElectionObserver, SessionState, owner_request, prefix_of};
use crate::lease::{renew, start_renewals};
use crate::proto::*;
use crate::{ResponseStream, Result, Session};
use futures_util::stream;
use std::time::Duration;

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
    ///
    /// [`Error::LeaseExpired`]: crate::Error::LeaseExpired
    pub async fn renew_lease(&self, lease: i64) -> Result<LeaseKeepAliveResponse> {
        renew(&self.channel, lease).await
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
    /// [`Error::LeaseExpired`]: crate::Error::LeaseExpired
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
        let (mut state, task) = start_renewals(&self.channel, lease).await?;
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

    /// Grants a lease and keeps it alive. If this process dies, the session's locks are released after `ttl`.
    pub async fn session(&self, ttl: Duration) -> Result<Session> {
        self.resume_session(self.grant_lease(ttl).await?.id).await
    }

    /// Starts a session on an existing lease, which no other session may be using. Locking or campaigning again
    /// under a name that the lease already has a key for takes over that key and its place in the queue.
    pub async fn resume_session(&self, lease: i64) -> Result<Session> {
        SessionState::start(&self.channel, lease).await.map(Session)
    }

    /// Reads the current leader of the election `name`, if there is one.
    pub async fn leader(&self, name: impl AsRef<[u8]>) -> Result<Option<LeaderResponse>> {
        let mut response = self.get(owner_request(&prefix_of(name.as_ref()))).await?;
        Ok(response.kvs.pop().map(|pair| LeaderResponse {
            header: response.header,
            kv: Some(pair),
        }))
    }

    /// Follows the election `name`: yields the current leader, and then each new leader and proclaimed value. It waits
    /// while there is no leader or no connection. A leader that has already resigned again can be skipped.
    pub fn observe(&self, name: impl AsRef<[u8]>) -> ResponseStream<LeaderResponse> {
        ElectionObserver::start(&self.channel, name.as_ref())
    }
}
