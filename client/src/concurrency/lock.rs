//! Distributed locks.

use super::queue::LockWaiterKey;
use crate::Result;
use crate::proto::{Compare, ResponseHeader};

/// A held lock. Dropping it releases the lock in the background.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard(pub(super) LockWaiterKey);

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
