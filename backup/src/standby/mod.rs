//! Standby clusters: `ringctl replicate`, `switchover` and `promote`.
//!
//! A [`replicator`] follows one member of the source at a time, with the connection, the watch and the proof of the
//! continuous backup. It queues what it reads in the [`outbox`], and the [`sender`] appends that to the destination in
//! pipelined batches. All its progress is stored in the destination, so any process can continue at any time.

mod clusters;
mod copy;
mod leases;
mod metrics;
mod outbox;
mod replicator;
mod sender;
mod switchover;

pub use clusters::{Clusters, RoleStatus, alarm_fences};
pub use switchover::{FenceKind, Switchover, SwitchoverOutcome, SwitchoverStep, promote, unfence};

use crate::limits::{RECONNECT_DELAY, STANDBY_POLL_INTERVAL, TAKEOVER_DELAY};
use crate::run::session::FailureLog;
use crate::run::{metrics::serve, spool};
use crate::{Error, Result};
use bytes::Bytes;
use clusters::is_transient;
use metrics::ReplicationMetrics;
use replicator::Replicator;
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
        serve(address, move || metrics.render()).await?;
    }
    let (mut failures, mut may_begin) = (FailureLog::default(), true);
    loop {
        let error = match Replicator::attach(clusters, prefixes, may_begin, metrics.clone()).await {
            Ok(replicator) => {
                // A destination that is opened later must stay open, even if it could become a standby again.
                may_begin = false;
                replicator.run().await
            }
            Err(error) => error,
        };
        metrics.following.set(0);
        match error {
            Error::Displaced if !wait_as_spare(clusters, metrics.revision.get()).await? => {
                info!("the destination has been opened, so replication ends");
                return Ok(());
            }
            Error::Displaced => {}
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

/// Waits while another process replicates, which a switchover does too. Returns true when that process has been silent
/// for long enough to take over, and false once the destination is open. It has reached the revision `reached`.
async fn wait_as_spare(clusters: &Clusters, mut reached: i64) -> Result<bool> {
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
                        false => Ok(false),
                    };
                };
                reached = source.revision;
                if progress.replace((status.state.epoch, source.sequence)) != progress {
                    since = Instant::now();
                } else if since.elapsed() >= TAKEOVER_DELAY {
                    return Ok(true);
                }
            }
            // The other process cannot reach the destination either.
            Err(_) => since = Instant::now(),
        }
        sleep(STANDBY_POLL_INTERVAL).await;
    }
}
