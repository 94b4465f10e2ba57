//! Keeps one cluster's backup process from taking over the target of another.
//!
//! Clusters with default flags share an ID, and a restored cluster can have a new history under its old one. So within
//! one ID only a process that is still writing shows that the other history belongs to a second cluster.
//!
//! Another ID always needs the operator's word. Nothing else tells a restore that replaces a cluster from a rehearsal
//! while that cluster's backup happens to be down.

use super::backlog::Backlog;
use super::continuity::{self, Pace};
use super::failure_log::FailureLog;
use super::reader::{poll, while_connected};
use super::scheduler;
use super::session::BackupContext;
use crate::catalog::{BackupTimeline, Extent, listing, newest_position};
use crate::format::BackupPosition;
use crate::limits::{POLL_INTERVAL, RECONNECT_DELAY};
use crate::{Error, Result};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

/// A backup that was written this recently may still have a running process.
const OWNER_ACTIVE_AGE: Duration = Duration::from_secs(60);
/// How many flush intervals a starting process waits for the previous process to write.
const OWNER_WAIT_FLUSHES: u32 = 3;

/// Fails if the target holds the backup of a cluster that the operator has not named as replaced.
pub(super) async fn check(context: &BackupContext, timelines: &[BackupTimeline]) -> Result<()> {
    let Some(end) = newest_position(timelines) else {
        return Ok(());
    };
    let options = &context.options;
    let newest = timelines.iter().rfind(|timeline| timeline.head.is_some());
    if options.replaced_clusters.contains(&end.cluster_id)
        || newest.is_some_and(|newest| options.replaced_timeline.as_ref() == Some(&newest.id))
    {
        return Ok(());
    }
    context.metrics.target_up.set(1);
    let (url, owner) = (context.target.url(), end.cluster_id);
    let flushes = OWNER_ACTIVE_AGE.min(OWNER_WAIT_FLUSHES * options.flush_interval);
    let problem = match compare(context, end).await? {
        Cluster::Other(id) => format!("{url} holds the backup of cluster {owner:x}, but this is cluster {id:x}"),
        Cluster::Diverged if is_being_written(context, end, flushes).await? => {
            format!("another process is backing up a cluster with the same ID, but other keys or recipients, to {url}")
        }
        Cluster::Diverged | Cluster::Same => return Ok(()),
    };
    Err(Error::Refused(format!(
        "{problem}; give each cluster its own URL. If this one replaces the other, as after a restore or a \
         switchover, add --replaces-cluster={owner:x}"
    )))
}

/// How much longer the process that wrote `end` may be running without another write.
fn time_until_abandoned(context: &BackupContext, end: &BackupPosition) -> Duration {
    let age = context.clock.read().time.since(end.synced);
    (OWNER_ACTIVE_AGE + context.options.flush_interval).saturating_sub(age)
}

/// How the followed cluster relates to the backed-up one.
enum Cluster {
    /// It has the ID. Its keys were compared only if another process may be writing.
    Same,
    /// It has the ID, but another history.
    Diverged,
    Other(u64),
}

/// Tries the endpoints in turn until one responds.
async fn compare(context: &BackupContext, end: &BackupPosition) -> Result<Cluster> {
    let mut failures = FailureLog::default();
    loop {
        let error = match compare_member(context, end).await {
            Ok(cluster) => return Ok(cluster),
            Err(error) => error,
        };
        // The cluster may be down for long, and the alerts need the backup's age meanwhile.
        if !failures.has_logged() {
            scheduler::correct_age(context).await?;
        }
        if failures.is_due() {
            warn!(%error, "failed to follow the cluster; trying the endpoints in turn");
        }
        context.metrics.cluster_errors.add(1);
        context.endpoint.set(context.endpoint.get() + 1);
        sleep(RECONNECT_DELAY).await;
    }
}

async fn compare_member(context: &BackupContext, end: &BackupPosition) -> Result<Cluster> {
    let member = context.connect()?;
    let first = poll(&*member, end.compact_revision).await?;
    if first.status.cluster_id != end.cluster_id {
        return Ok(Cluster::Other(first.status.cluster_id));
    }
    if time_until_abandoned(context, end).is_zero() {
        return Ok(Cluster::Same);
    }
    if continuity::check_history(end, &first).is_err() {
        return Ok(Cluster::Diverged);
    }
    let backlog = Backlog::after(end.revision, &context.options.recipients).without_changes();
    let read = continuity::read_keys(&*member, &backlog, &[], Pace::Unlimited);
    let read = while_connected(&*member, backlog.collect_during(&*member, read));
    let keys = read.await??.value();
    if end.keys.as_ref().is_some_and(|stored| *stored != keys) {
        return Ok(Cluster::Diverged);
    }
    Ok(Cluster::Same)
}

/// Whether the backup moves on from `end`. Every flush advances its time, even for an idle cluster.
async fn is_being_written(context: &BackupContext, end: &BackupPosition, wait: Duration) -> Result<bool> {
    info!(
        ?wait,
        "the backup has another history; checking that no process still writes it"
    );
    let deadline = Instant::now() + wait;
    while Instant::now() < deadline {
        sleep(POLL_INTERVAL.min(wait)).await;
        if newest_position(&listing::load_newest(&context.target, Extent::Head).await?) != Some(end) {
            return Ok(true);
        }
    }
    Ok(false)
}
