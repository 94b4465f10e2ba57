//! Runs bcrypt and JWT signatures off the serve core, a bounded number at a time.

use crate::api::core::ApiCore;
use crate::api::error;
use ringd_engine::log_core::mailbox::messages::RequestDropReason;
use ringd_rpc::grpc::Status;
use ringd_runtime::net::Connections;
use ringd_runtime::reactor::serve;
use std::time::Instant;

/// Runs `compute` on a worker thread. The work is skipped if the request has timed out by then.
pub async fn run_password_job<T: Send + 'static>(
    connections: &Connections<ApiCore>,
    compute: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let deadline = Instant::now() + connections.with(|core, _| core.settings.request_timeout);
    if !connections.with(|core, _| core.authenticator.try_start_password_job()) {
        return Err(error::dropped(RequestDropReason::TooManyRequests));
    }
    let computed = serve::run_heavy(move || (Instant::now() < deadline).then(compute)).await;
    connections.with(|core, _| core.authenticator.finish_password_job());
    computed.ok_or_else(error::timed_out)
}
