//! Standby clusters: `ringctl replicate`, `switchover` and `promote`.
//!
//! A [`replicator`] follows one member of the source at a time, with the connection, the watch and the check of the
//! continuous backup. It queues what it reads in the [`outbox`], and the [`sender`] appends that to the destination in
//! pipelined batches. All its progress is stored in the destination, so any process can continue at any time.

mod clusters;
mod copy;
mod fence_id;
mod leases;
pub(crate) mod metrics;
mod outbox;
mod protection;
mod replicator;
mod sender;
mod source_stop;
mod switchover;

pub use crate::run::fences::alarm_fences;
pub use clusters::{Clusters, RoleStatus};
pub use protection::{protect, replace_provisional_root};
pub use switchover::{FenceKind, Switchover, SwitchoverOptions, SwitchoverOutcome, SwitchoverStep, promote, unfence};

use crate::limits::{RECONNECT_DELAY, STANDBY_POLL_INTERVAL, TAKEOVER_DELAY};
use crate::run::connection::Connection;
use crate::run::failure_log::FailureLog;
use crate::run::metrics::{StatusPages, serve};
use crate::run::spool;
use crate::{Error, Result};
use bytes::Bytes;
use clusters::is_transient;
use metrics::ReplicationMetrics;
use replicator::{Replicator, Takeover};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

/// Keeps the destination equal to the source, or to its keys under `prefixes`. Returns when the destination has been
/// opened. Failures of either cluster are retried.
pub async fn replicate(clusters: &Clusters, prefixes: &[Bytes], metrics_address: Option<SocketAddr>) -> Result<()> {
    spool::create(&clusters.spool_directory)?;
    let metrics = Arc::new(ReplicationMetrics::default());
    if let Some(address) = metrics_address {
        let metrics = metrics.clone();
        let render = move || StatusPages {
            metrics: metrics.render(),
            readiness: None,
            backup: None,
        };
        serve(address, render).await?;
    }
    let mut users = None;
    let receive_users = async {
        users = protection::await_enabling(&clusters.source).await;
        std::future::pending().await
    };
    let result = tokio::select! {
        result = run_process(clusters, prefixes, metrics.clone()) => result,
        never = receive_users => never,
    };
    if result.is_err() {
        protect(clusters, users, metrics.revision.get() > 0).await;
    }
    result
}

pub(crate) async fn run_process(
    clusters: &Clusters<impl Connection>,
    prefixes: &[Bytes],
    metrics: Arc<ReplicationMetrics>,
) -> Result<()> {
    let mut failures = FailureLog::default();
    let mut takeover = Takeover::Start;
    loop {
        let error = match Replicator::attach(clusters, prefixes, takeover, metrics.clone()).await {
            Ok(replicator) => {
                takeover = Takeover::Spare {
                    epoch: replicator.epoch,
                };
                replicator.run().await
            }
            Err(error) => error,
        };
        metrics.following.set(0);
        match error {
            Error::Displaced => {
                let Some(epoch) = wait_as_spare(clusters, metrics.revision.get()).await? else {
                    info!("the destination has been opened, so replication ends");
                    return Ok(());
                };
                takeover = Takeover::Spare { epoch };
            }
            error if is_transient(&error) => {
                if failures.is_due() {
                    warn!(%error, "failed to start replicating; retrying");
                }
                sleep(RECONNECT_DELAY).await;
            }
            error => return Err(error),
        }
    }
}

/// Waits while another process replicates, which a switchover does too. Returns its epoch when it has vacated that or
/// been silent for long enough, and `None` once the destination is open. That has reached the revision `reached`.
async fn wait_as_spare(clusters: &Clusters<impl Connection>, mut reached: i64) -> Result<Option<u64>> {
    info!("another process has taken over the destination; waiting in case it stops");
    let (mut progress, mut since) = (None, Instant::now());
    loop {
        match RoleStatus::read(&clusters.destination).await {
            Ok(status) => {
                let Some(source) = &status.state.source else {
                    return match status.revision < reached {
                        true => Err(Error::Refused(format!(
                            "the destination has lost its data: it is open at revision {}, and had reached {reached}",
                            status.revision
                        ))),
                        false => Ok(None),
                    };
                };
                reached = source.revision;
                if progress.replace((status.state.epoch, source.sequence)) != progress {
                    since = Instant::now();
                }
                if source.is_vacant {
                    info!("a switchover has failed or was undone; taking over");
                }
                if source.is_vacant || since.elapsed() >= TAKEOVER_DELAY {
                    return Ok(Some(status.state.epoch));
                }
            }
            // The other process cannot reach the destination either.
            Err(_) => since = Instant::now(),
        }
        sleep(STANDBY_POLL_INTERVAL).await;
    }
}
