//! Runs bcrypt and JWT signatures off the serve core, a bounded number at a time.

use crate::api::core::ApiCore;
use crate::api::error;
use crate::limits::auth::LOGIN_WAIT_MAX;
use ringd_engine::log_core::mailbox::messages::RequestDropReason;
use ringd_rpc::grpc::Status;
use ringd_runtime::net::Connections;
use ringd_runtime::reactor::serve::{self, Either};
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

/// Runs `compute` on a worker thread. The work is skipped if `abandoned` completes before its turn, or else clients
/// that retry would keep the worker busy with the logins that they have given up.
pub async fn run_password_job<T: Send + 'static>(
    connections: &Connections<ApiCore>,
    abandoned: impl Future<Output = ()>,
    compute: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let deadline = Instant::now() + LOGIN_WAIT_MAX;
    if !connections.with(|core, _| core.authenticator.try_start_password_job()) {
        return Err(error::dropped(RequestDropReason::TooManyRequests));
    }
    let interest = Arc::new(());
    let wanted = Arc::downgrade(&interest);
    let mut job = pin!(serve::run_heavy(move || (wanted.strong_count() > 0
        && Instant::now() < deadline)
        .then(compute)));
    let computed = match serve::either(job.as_mut(), abandoned).await {
        Either::Left(computed) => computed,
        Either::Right(()) => {
            drop(interest);
            job.await
        }
    };
    connections.with(|core, _| core.authenticator.finish_password_job());
    computed.ok_or_else(error::timed_out)
}
