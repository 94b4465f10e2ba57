//! `ringctl backup run`: follows a cluster and stores its history.
//!
//! Four tasks on one thread share a [`BackupUploadSession`], which backs up one timeline (an unbroken cluster
//! history). The follower task turns watch events into backup segments, the uploader stores them, the scheduler takes
//! full backups and applies retention, and the proof restores the result. A full backup therefore never delays the
//! segments, and slow backup storage never stalls a gRPC stream from the cluster. When the cluster's history no longer
//! continues the timeline, the session ends and the next one starts a new timeline.
//!
//! The tasks reach the cluster, the target and the wall clock only through [`BackupContext`], so that the
//! simulation can replace all three.

pub(crate) mod backlog;
mod claim;
pub(crate) mod clock;
pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod continuity;
pub(crate) mod failure_log;
pub(crate) mod fences;
mod follower;
mod full;
pub(crate) mod grpc;
pub(crate) mod journal;
mod leases;
mod metadata;
pub(crate) mod metrics;
mod owner;
pub(crate) mod progress;
mod proof;
pub(crate) mod reader;
mod retention;
mod scheduler;
pub(crate) mod session;
pub(crate) mod snapshot;
pub(crate) mod spool;
mod startup;
mod uploader;

use crate::limits::CALL_TIMEOUT;
use crate::{BackupTarget, Error, Identities, Recipients, Result, Timestamp};
use clock::Clock;
use follower::Follower;
use grpc::GrpcConnection;
use metrics::{Metrics, StatusPages};
use ringd_client::Client;
use session::{BackupContext, BackupUploadSession};
use std::cell::Cell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tracing::warn;

/// The time limit for uploading the queued backup segments after a stop signal.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Options {
    /// The longest time that a revision waits before it is stored.
    pub flush_interval: Duration,
    pub full_interval: Duration,
    pub proof_interval: Duration,
    /// How long each point in time stays restorable. `None` keeps everything.
    pub retention: Option<Duration>,
    /// How long the last state of a timeline is kept after the next timeline has started. `None` keeps it.
    pub timeline_retention: Option<Duration>,
    /// The IDs of earlier clusters, whose backup this process may take over and expire.
    pub replaced_clusters: Vec<u64>,
    /// The ID of a timeline after which this process may take over. Unlike a cluster's ID, which a restored cluster can
    /// have again, it permits only one takeover, so settings that are copied later permit none.
    pub replaced_timeline: Option<String>,
    pub recipients: Recipients,
    /// The private keys with which the proof decrypts the backup, if any.
    pub identities: Identities,
    /// The directory for the temporary copy of the cluster's database.
    pub spool_directory: PathBuf,
    pub metrics_address: Option<SocketAddr>,
}

/// Runs the continuous backup until `stop` completes. Failures of the cluster and of the backup target are retried.
pub async fn run(client: Client, target: BackupTarget, options: Options, stop: impl Future<Output = ()>) -> Result<()> {
    spool::create(&options.spool_directory)?;
    // The backup keeps the last writes of a fenced cluster too, and reports the fence itself.
    let client = client.with_allow_stale(true);
    let metrics = Arc::new(Metrics::default());
    if let Some(address) = options.metrics_address {
        let metrics = metrics.clone();
        let render = move || StatusPages {
            metrics: metrics.render(),
            readiness: Some(metrics.readiness()),
            backup: Some(metrics.clone()),
        };
        metrics::serve(address, render).await?;
    }
    let cluster = Box::new(GrpcConnection::new(client.clone(), options.spool_directory.clone()));
    let context = BackupContext::new(cluster, target, Clock::new(Timestamp::now), options, metrics);
    let mut stop = pin!(stop);
    tokio::select! {
        biased;
        () = &mut stop => return Ok(()),
        () = startup::wait_for_access(&client, &context) => {}
    }
    run_process(&context, stop).await
}

pub(crate) async fn run_process(context: &BackupContext, stop: impl Future<Output = ()>) -> Result<()> {
    let mut stop = pin!(stop);
    let mut session = tokio::select! {
        biased;
        () = &mut stop => return Ok(()),
        session = startup::first_session(context) => session?,
    };
    while let Some(reason) = run_session(&session, stop.as_mut()).await? {
        warn!(%reason, timeline = session.timeline, "cannot continue the timeline; starting a new one");
        context.metrics.timeline_breaks.add(1);
        session = BackupUploadSession::after(context, &session.timeline, reason);
    }
    Ok(())
}

/// Backs up one timeline (an unbroken cluster history). Returns why it ended, or `None` after a stop signal.
async fn run_session(
    session: &BackupUploadSession<'_>,
    mut stop: Pin<&mut impl Future<Output = ()>>,
) -> Result<Option<String>> {
    let follower = Follower::new(session);
    // The uploader is not cancelled when the other tasks end, so that no upload is abandoned.
    let mut uploads = pin!(uploader::run(session));
    let is_stopped = Cell::new(false);
    // The revisions since the last poll are not whole without another.
    let stop_after_poll = async {
        stop.as_mut().await;
        is_stopped.set(true);
        let link = session.state().link;
        if let Some(link) = link {
            let _ = timeout(CALL_TIMEOUT, full::confirm(session, link, Instant::now())).await;
        }
    };
    let mut reason = tokio::select! {
        biased;
        () = stop_after_poll => None,
        result = &mut uploads => return result.map(|()| None),
        error = scheduler::run(session) => return Err(error),
        never = proof::run(session) => match never {},
        // The follower is last, because under load it is always ready and would use up the runtime's budget.
        reason = follower.run() => (!is_stopped.get()).then_some(reason),
    };
    follower.disconnect();
    session.close();
    if reason.is_some() {
        tokio::select! {
            biased;
            result = &mut uploads => return result.map(|()| reason),
            () = &mut stop => reason = None,
        }
    }
    let timed_out = |_| Error::Target {
        operation: "store the last revisions in",
        location: session.context.target.url().to_string(),
        cause: "timed out; the next run reads them from the cluster again".to_string(),
    };
    timeout(SHUTDOWN_TIMEOUT, uploads).await.map_err(timed_out)??;
    Ok(reason)
}
