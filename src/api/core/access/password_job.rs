//! Runs bcrypt and JWT signatures off the serve core, a bounded number at a time.

use crate::core::CoreHandle;
use crate::error;
use crate::limits::auth::LOGIN_WAIT_MAX;
use ringd_log_core::mailbox::messages::RequestDropReason;
use ringd_reactor::serve::{self, Either};
use ringd_rpc::grpc::Status;
use std::future::pending;
use std::sync::{Arc, Mutex, PoisonError};

/// Runs `compute` on the worker thread of `lane`. The work is skipped if `abandoned` completes before its turn, or
/// else clients that retry would keep the worker busy with the logins that they have given up.
pub(crate) async fn run_password_job<T: Send + 'static>(
    core: &CoreHandle,
    lane: usize,
    abandoned: impl Future<Output = ()>,
    compute: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let ticket = core.authenticator(|authenticator| authenticator.admit_password_job(lane));
    let ticket = ticket.ok_or_else(|| error::dropped(RequestDropReason::TooManyRequests))?;
    // A costly hash can occupy its lane for days, so the queue must not own the password.
    let waiting = Arc::new(Mutex::new(Some(compute)));
    let take = |job: &Mutex<Option<_>>| job.lock().unwrap_or_else(PoisonError::into_inner).take();
    let queued = Arc::downgrade(&waiting);
    let job = serve::run_heavy(lane, move || {
        drop(ticket);
        let compute = take(&*queued.upgrade()?)?;
        Some(compute())
    });
    let expired = async {
        serve::sleep(LOGIN_WAIT_MAX).await;
        if take(&waiting).is_none() {
            pending::<()>().await;
        }
    };
    match serve::either(job, serve::either(abandoned, expired)).await {
        Either::Left(Some(computed)) => Ok(computed),
        _ => Err(error::timed_out()),
    }
}
