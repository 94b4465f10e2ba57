//! `ringctl backup run`: follows a cluster and stores its history.
//!
//! Three tasks on one thread share a [`BackupUploadSession`], which backs up one timeline (an unbroken cluster
//! history). The follower task turns watch events into backup segments, the uploader stores them, and the scheduler
//! takes full backups and applies retention. A full backup therefore never delays the segments, and slow backup storage
//! never stalls a gRPC stream from the cluster. When the cluster's history no longer continues the timeline, the
//! session ends and the next one starts a new timeline.

mod follower;
mod full;
mod journal;
mod leases;
mod metrics;
mod probe;
pub(crate) mod retention;
mod scheduler;
mod session;
mod snapshot;
mod uploader;

use crate::catalog::{self, BackupTimeline};
use crate::format::BackupPosition;
use crate::format::name;
use crate::format::object::BackupFileReader;
use crate::limits::SHUTDOWN_TIMEOUT;
use crate::{BackupLocation, EncryptionPublicKeys, Error, Result};
use journal::IncrementalBackupWriter;
use metrics::Metrics;
use ringd_client::Client;
use session::{BackupProcessState, BackupUploadSession};
use std::cell::Cell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracing::{info, warn};

pub struct Options {
    /// The longest time that a revision waits before it is stored.
    pub flush_interval: Duration,
    pub full_interval: Duration,
    /// How long each point in time stays restorable. `None` keeps everything.
    pub retention: Option<Duration>,
    pub recipients: EncryptionPublicKeys,
    /// The directory for the temporary copy of the cluster's database.
    pub spool_directory: PathBuf,
    pub metrics_address: Option<SocketAddr>,
}

/// Runs the continuous backup until `stop` completes. Failures of the cluster and of the backup target are retried.
pub async fn run(
    client: Client,
    target: BackupLocation,
    options: Options,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    snapshot::create_spool(&options.spool_directory)?;
    let metrics = Arc::new(Metrics::default());
    if let Some(address) = options.metrics_address {
        metrics::serve(address, metrics.clone()).await?;
    }
    let context = BackupProcessState::new(client, target, options, metrics);
    let mut stop = pin!(stop);
    let next_cleanup = Cell::new(Instant::now());
    let mut session = tokio::select! {
        session = context.retry(async || start(&context, &next_cleanup).await) => session?,
        () = &mut stop => return Ok(()),
    };
    while let Some(reason) = run_session(&session, stop.as_mut()).await? {
        warn!(%reason, timeline = session.timeline, "cannot continue the timeline; starting a new one");
        context.metrics.timeline_breaks.add(1);
        session = BackupUploadSession::new(&context, next_timeline(Some(&session.timeline)), None);
    }
    Ok(())
}

/// Backs up one timeline (an unbroken cluster history). Returns why it ended, or `None` after a stop signal.
async fn run_session(
    session: &BackupUploadSession<'_>,
    mut stop: Pin<&mut impl Future<Output = ()>>,
) -> Result<Option<String>> {
    let journal = IncrementalBackupWriter::new(session);
    // The uploader is not cancelled when the other tasks end, so that no upload is abandoned.
    let mut uploads = pin!(uploader::run(session));
    let mut reason = tokio::select! {
        reason = follower::run(&journal) => Some(reason),
        error = scheduler::run(session) => return Err(error),
        result = &mut uploads => return result.map(|()| None),
        () = &mut stop => None,
    };
    journal.seal();
    session.close();
    if reason.is_some() {
        tokio::select! {
            result = &mut uploads => return result.map(|()| reason),
            () = &mut stop => reason = None,
        }
    }
    let timed_out = |_| Error::Target {
        operation: "store the last revisions in",
        location: session.context.target.url().to_string(),
        cause: "timed out; the next run reads them from the cluster again".to_string(),
    };
    tokio::time::timeout(SHUTDOWN_TIMEOUT, uploads)
        .await
        .map_err(timed_out)??;
    Ok(reason)
}

/// Becomes the backup target's only writer, and resumes its newest timeline if possible.
async fn start<'a>(context: &'a BackupProcessState, next_cleanup: &Cell<Instant>) -> Result<BackupUploadSession<'a>> {
    let claimed = context.claim_target().await;
    // Becoming the backup's writer needs a write, so if the storage is full, remove expired objects to make space.
    if matches!(claimed, Err(Error::Target { operation: "write", .. })) && Instant::now() >= next_cleanup.get() {
        next_cleanup.set(Instant::now() + context.inspection_interval());
        if let Err(error) = scheduler::free_space(context).await {
            warn!(%error, "failed to remove expired objects; retrying later");
        }
    }
    claimed?;
    let newest = catalog::load_any(&context.target).await?.pop();
    if let Some(timeline) = &newest {
        let (position, is_damaged) = stored_position(&context.target, timeline).await?;
        match position {
            Some(position) if position.recipients == context.options.recipients.fingerprint() => {
                info!(
                    timeline = timeline.id,
                    revision = position.revision,
                    "resuming the timeline"
                );
                let session = BackupUploadSession::new(context, timeline.id.clone(), Some(position));
                session.state().newest_full = timeline.fulls.last().map(|full| full.name);
                session.state().has_damaged_segment = is_damaged;
                return Ok(session);
            }
            Some(_) => info!("the recipients have changed; starting a new timeline"),
            None => warn!(
                timeline = timeline.id,
                "the end of the timeline is unreadable; starting a new one"
            ),
        }
    }
    let id = next_timeline(newest.as_ref().map(|timeline| timeline.id.as_str()));
    Ok(BackupUploadSession::new(context, id, None))
}

/// Where a backup timeline ends, and whether its last segment is damaged. After a crash, segments can be newer than the
/// object that records the timeline's end.
async fn stored_position(target: &BackupLocation, timeline: &BackupTimeline) -> Result<(Option<BackupPosition>, bool)> {
    let head = timeline.head.as_ref().map(|head| head.position.clone());
    let Some(segment) = timeline.segments.last() else {
        return Ok((head, false));
    };
    let read = async {
        let (reader, position) = BackupFileReader::open(target, &segment.name.path(&timeline.id), segment.size).await?;
        reader.verify_checksums().await.map(|()| position)
    };
    match read.await {
        Ok(position) => {
            let order = |position: &BackupPosition| (position.next_sequence, position.revision, position.synced);
            Ok((head.into_iter().chain([position]).max_by_key(order), false))
        }
        Err(error @ Error::Damaged { .. }) => {
            warn!(%error, "the last segment is damaged");
            Ok((head, true))
        }
        Err(error) => Err(error),
    }
}

fn next_timeline(previous: Option<&str>) -> String {
    name::new_timeline(previous.and_then(name::timeline_number).unwrap_or(0).saturating_add(1))
}
