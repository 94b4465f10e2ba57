//! A lease that is kept alive for as long as its locks and elections need it.

use crate::lease::RenewalState;
use crate::{Client, Error, Reason, Result, task::AbortOnDropTask};
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::{fmt, time::Duration};
use tokio::runtime::Handle;

impl Client {
    /// Grants a lease and keeps it alive. If this process dies, the session's locks are released after `ttl`.
    pub async fn session(&self, ttl: Duration) -> Result<Session> {
        self.resume_session(self.grant_lease(ttl).await?.id).await
    }

    /// Starts a session on an existing lease, which no other session may be using. Locking or campaigning again
    /// under a name that the lease already has a key for takes over that key and its place in the queue.
    pub async fn resume_session(&self, lease: i64) -> Result<Session> {
        let (renewals, renewer) = self.start_renewals(lease).await?;
        Ok(Session(Arc::new(SessionState {
            client: self.clone(),
            lease,
            renewals,
            renewer,
            is_ended: AtomicBool::new(false),
            turns: Mutex::default(),
            runtime: Handle::current(),
        })))
    }
}

/// A lease that represents this process in [locks](Session::lock) and [elections](Session::campaign).
///
/// Clones share the lease. When the last clone, [`LockGuard`](crate::LockGuard) and [`Leadership`](crate::Leadership)
/// are dropped, the lease is revoked in the background. Call [`Session::close`] before the runtime shuts down, or other
/// processes wait for the lease to expire.
#[derive(Clone)]
pub struct Session(Arc<SessionState>);

struct SessionState {
    client: Client,
    lease: i64,
    renewals: RenewalState,
    renewer: AbortOnDropTask,
    /// Whether the session was closed or orphaned, so that dropping it has nothing to revoke.
    is_ended: AtomicBool,
    /// One mutex per lock or election key: a session has one key for each name, so its tasks must use it in turn.
    turns: Mutex<HashMap<Bytes, Weak<tokio::sync::Mutex<()>>>>,
    /// Runs the cleanup of dropped sessions and lock guards, also when they are dropped outside the runtime.
    runtime: Handle,
}

impl Session {
    /// The ID of the lease. Keys that are attached to it are deleted when the session ends.
    pub fn lease(&self) -> i64 {
        self.0.lease
    }

    /// Completes when the session has ended: it was closed, or its lease was revoked or could not be renewed in time.
    /// Cancel safe.
    pub async fn expired(&self) {
        // The wait also ends, with an error, if the lease renewal task was stopped.
        let _ = self.0.renewals.clone().wait_for(Result::is_err).await;
    }

    /// Revokes the lease, which releases all locks and leaderships of the session and its clones.
    pub async fn close(self) -> Result<()> {
        self.0.renewer.abort();
        let result = self.0.client.revoke_lease(self.lease()).await;
        self.0.is_ended.store(true, Ordering::Relaxed);
        match result {
            Err(error) if error.reason() != Some(Reason::LeaseNotFound) => Err(error),
            _ => Ok(()),
        }
    }

    /// Stops the renewals without revoking the lease, for example to [resume](Client::resume_session) it in another
    /// process. The session's keys stay until then, even if their guards are dropped.
    pub fn orphan(self) {
        self.0.is_ended.store(true, Ordering::Relaxed);
        self.0.renewer.abort();
    }

    pub(super) fn client(&self) -> &Client {
        &self.0.client
    }

    pub(super) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    /// Runs `work` unless or until the session ends.
    pub(super) async fn while_alive<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let expired = Error::LeaseExpired { lease: self.lease() };
        if self.0.is_ended.load(Ordering::Relaxed) {
            return Err(expired);
        }
        tokio::select! {
            biased;
            () = self.expired() => Err(expired),
            result = work => result,
        }
    }

    /// Returns the mutex that lets only one task of this session use the lock or election key `key` at a time.
    pub(super) fn turn(&self, key: &Bytes) -> Arc<tokio::sync::Mutex<()>> {
        let mut turns = self.0.turns.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(turn) = turns.get(key).and_then(Weak::upgrade) {
            return turn;
        }
        // Pruning unused mutexes only when the map would grow keeps the cost per lock constant.
        if turns.len() == turns.capacity() {
            turns.retain(|_, turn| turn.strong_count() > 0);
        }
        let turn = Arc::default();
        turns.insert(key.clone(), Arc::downgrade(&turn));
        turn
    }
}

impl Drop for SessionState {
    fn drop(&mut self) {
        if *self.is_ended.get_mut() {
            return;
        }
        // Limit the revocation to the lease's time to live, after which the lease has expired anyway.
        let ttl = self
            .renewals
            .borrow()
            .as_ref()
            .map_or(10, |renewal| renewal.ttl.unsigned_abs());
        let (client, lease) = (self.client.with_timeout(Duration::from_secs(ttl)), self.lease);
        self.runtime.spawn(async move {
            if let Err(error) = client.revoke_lease(lease).await {
                tracing::debug!(lease, %error, "failed to revoke a dropped session; its lease will expire");
            }
        });
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Session")
            .field("lease", &self.lease())
            .finish_non_exhaustive()
    }
}
