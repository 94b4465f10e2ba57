//! Distributed locks.

use super::{Session, queue::LockWaiterKey};
use crate::Result;
use crate::proto::{Compare, ResponseHeader};
use bytes::Bytes;

impl Session {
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
        LockWaiterKey::acquire(self, name.as_ref(), Bytes::new())
            .await
            .map(LockGuard)
    }

    /// Like [`Session::lock`], but returns `None` if the lock is held, or is still being released by this session.
    pub async fn try_lock(&self, name: impl AsRef<[u8]>) -> Result<Option<LockGuard>> {
        Ok(LockWaiterKey::try_acquire(self, name.as_ref()).await?.map(LockGuard))
    }
}

/// A held lock. Dropping it releases the lock in the background.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard(LockWaiterKey);

impl LockGuard {
    /// The key that holds the lock.
    pub fn key(&self) -> &[u8] {
        &self.0.key
    }

    /// The create revision of the key. It is greater for each successive holder of the lock.
    pub fn revision(&self) -> i64 {
        self.0.revision
    }

    /// The header of the response that confirmed the acquisition.
    pub fn header(&self) -> &ResponseHeader {
        &self.0.header
    }

    /// A transaction condition that holds for as long as the lock does.
    pub fn is_owner(&self) -> Compare {
        self.0.is_present()
    }

    /// Completes when the lock is lost, because its key was deleted or the session ended. Cancel safe.
    pub async fn lost(&self) {
        self.0.lost().await;
    }

    /// Releases the lock, retrying until the session ends. The release continues if the future is dropped.
    pub async fn unlock(self) -> Result<()> {
        self.0.release().await
    }
}
