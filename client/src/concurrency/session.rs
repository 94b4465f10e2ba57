//! A lease that is kept alive for as long as its locks and elections need it.

use super::queue::LockWaiterKey;
use super::{Leadership, LockGuard, SessionState};
use crate::Result;
use bytes::Bytes;
use std::{fmt, sync::Arc};

/// A lease that represents this process in [locks](Session::lock) and [elections](Session::campaign).
///
/// Clones share the lease. When the last clone, [`LockGuard`] and [`Leadership`] are dropped, the lease is revoked in
/// the background. Call [`Session::close`] before the runtime shuts down, or other processes wait for the lease to
/// expire.
#[derive(Clone)]
pub struct Session(pub(crate) Arc<SessionState>);

impl Session {
    /// The ID of the lease. Keys that are attached to it are deleted when the session ends.
    pub fn lease(&self) -> i64 {
        self.0.lease
    }

    /// Completes when the session has ended: it was closed, or its lease was revoked or could not be renewed in time.
    /// Cancel safe.
    pub async fn expired(&self) {
        self.0.expired().await;
    }

    /// Revokes the lease, which releases all locks and leaderships of the session and its clones.
    pub async fn close(self) -> Result<()> {
        self.0.close().await
    }

    /// Stops the renewals without revoking the lease, for example to [resume](crate::Client::resume_session) it in
    /// another process. The session's keys stay until then, even if their guards are dropped.
    pub fn orphan(self) {
        self.0.orphan();
    }

    /// Waits for the lock `name`, without a timeout. Waiters acquire it in the order in which they arrived.
    ///
    /// The lock excludes other sessions, other tasks of this session, `etcdctl lock` and clientv3's `Mutex`. It is not
    /// reentrant. Its keys are below `name/`, so no other key or lock name may begin with that.
    ///
    /// A process can lose a lock without noticing in time, for example while it is paused. Make writes conditional on
    /// [`LockGuard::is_owner`], or pass [`LockGuard::revision`] to other systems as a fencing token.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # fn main() { run(async |client| {
    /// use ringd_client::proto::{PutRequest, TxnRequest};
    /// use std::time::Duration;
    ///
    /// let session = client.session(Duration::from_secs(60)).await?;
    /// let guard = session.lock("locks/report").await?;
    /// let write = TxnRequest::new().when(guard.is_owner()).then(PutRequest::new("report", "done"));
    /// assert!(client.txn(write).await?.succeeded);
    /// guard.unlock().await?;
    /// session.close().await?;
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// Dropping the future gives up the place in the queue, and deletes the session's key in the background.
    pub async fn lock(&self, name: impl AsRef<[u8]>) -> Result<LockGuard> {
        LockWaiterKey::acquire(&self.0, name.as_ref(), Bytes::new())
            .await
            .map(LockGuard)
    }

    /// Like [`Session::lock`], but returns `None` if the lock is held, or is still being released by this session.
    pub async fn try_lock(&self, name: impl AsRef<[u8]>) -> Result<Option<LockGuard>> {
        Ok(LockWaiterKey::try_acquire(&self.0, name.as_ref()).await?.map(LockGuard))
    }

    /// Waits, without a timeout, to become the leader of the election `name`, and publishes `value` as the leader.
    ///
    /// Candidates lead in the order in which they arrived. The election is shared with `etcdctl elect` and clientv3's
    /// `Election`. What [`Session::lock`] says about names and fencing applies here too.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # fn main() { run(async |client| {
    /// # async fn schedule_jobs() {}
    /// let session = client.session(std::time::Duration::from_secs(60)).await?;
    /// let leadership = session.campaign("elections/scheduler", "node-1").await?;
    /// assert_eq!(client.leader("elections/scheduler").await?.unwrap().kv.unwrap().value, "node-1");
    ///
    /// tokio::select! {
    ///     () = schedule_jobs() => leadership.resign().await?,
    ///     () = leadership.lost() => eprintln!("no longer the leader"),
    /// }
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the candidacy, and deletes the session's key in the background.
    pub async fn campaign(&self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Leadership> {
        let value = Bytes::copy_from_slice(value.as_ref());
        LockWaiterKey::acquire(&self.0, name.as_ref(), value)
            .await
            .map(Leadership)
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}
