//! Removes the backup objects that are not needed to restore any time within the retention period.
//!
//! An object expires only if it is old both by the wall clock and by the backup's runtime, which no clock step changes.
//! The last state of an ended timeline may be the only copy of a lost cluster, so it has a period of its own. That
//! counts from the start of the next timeline, however long the cluster was down before.
//!
//! Another cluster's timelines stay whole, unless the operator has named that cluster as replaced.
//!
//! A target can lock objects for longer than the retention period. They are deleted oldest first, up to a refusal.

use super::claim;
use super::session::BackupContext;
use crate::catalog::{BackupTimeline, ListedBackupFile, newest_position};
use crate::format::Runtime;
use crate::format::name::{self, FullBackupName};
use crate::limits::PREFETCH_SEGMENTS;
use crate::safeguard::Safeguard;
use crate::{Error, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::time::Duration;
use tokio::time::Instant;
use tracing::{info, warn};

/// Removes expired backup objects. A timeline is removed entirely only if a later one is `restorable`.
pub(super) async fn apply(
    context: &BackupContext,
    mut timelines: Vec<BackupTimeline>,
    restorable: Option<&str>,
) -> Result<()> {
    remove_superseded(context, &timelines).await?;
    let is_locked = context.locked_until.get() > Some(Instant::now());
    let Some(retention) = context.options.retention.filter(|_| !is_locked) else {
        return Ok(());
    };
    let restorable = timelines.iter().position(|timeline| Some(&*timeline.id) == restorable);
    let own = newest_position(&timelines).map(|position| position.cluster_id);
    let is_foreign = |id: &u64| Some(*id) != own && !context.options.replaced_clusters.contains(id);
    for index in 0..timelines.len() {
        if let Some(id) = timelines[index].cluster_id().filter(is_foreign) {
            if context.kept_clusters.borrow_mut().insert(id) {
                let cluster = format!("{id:x}");
                warn!(
                    cluster,
                    "keeping another cluster's timelines; --replaces-cluster lets them expire"
                );
            }
            continue;
        }
        let is_expired =
            Some(index) < restorable && has_expired(context, &timelines[index], &timelines[index + 1..], retention);
        let timeline = &mut timelines[index];
        let removed = if is_expired {
            remove(context, timeline, None).await
        } else if let Some(base) = verified_base(context, timeline, retention).await? {
            remove(context, timeline, Some(base)).await
        } else {
            Ok(())
        };
        if let Err(error @ Error::Undeletable { .. }) = removed {
            // Each attempt reads a full backup.
            let retry_in = retention / 10;
            warn!(%error, ?retry_in, "keeping expired objects, which are locked unless a permission is missing");
            context.metrics.refused_deletions.add(1);
            context.locked_until.set(Instant::now().checked_add(retry_in));
        } else {
            removed?;
        }
    }
    Ok(())
}

/// Removes the heads and claims that newer ones have superseded.
async fn remove_superseded(context: &BackupContext, timelines: &[BackupTimeline]) -> Result<()> {
    let claims = claim::list(&context.target).await?;
    let lower = claims.iter().filter(|claim| Some(**claim) < context.claim.name());
    let mut groups = vec![Vec::from_iter(lower.map(|claim| claim.path()))];
    for timeline in timelines.iter().filter(|timeline| timeline.head.is_some()) {
        let older = timeline.heads.split_last().map_or(&[][..], |(_, older)| older);
        groups.push(older.iter().map(|head| head.path(&timeline.id)).collect());
    }
    for paths in groups {
        match delete(context, paths).await {
            Err(Error::Undeletable { .. }) => {}
            result => result?,
        }
    }
    Ok(())
}

/// Deletes objects in order, up to the first failure.
async fn delete(context: &BackupContext, paths: impl IntoIterator<Item = String>) -> Result<()> {
    let deletions = stream::iter(paths).map(async |path| context.target.delete(&path).await);
    deletions.buffered(PREFETCH_SEGMENTS).try_collect().await
}

/// Whether even the last state of an ended timeline has expired.
fn has_expired(
    context: &BackupContext,
    timeline: &BackupTimeline,
    later: &[BackupTimeline],
    retention: Duration,
) -> bool {
    let end = timeline.end();
    let auth = timeline.head.as_ref().and_then(|head| head.position.auth);
    let is_empty = end.revision <= 1 && auth.is_some_and(|auth| !auth.has_had_users());
    let period = match is_empty || timeline.fulls.is_empty() || !Safeguard::TimelineRetention.is_enabled() {
        true => retention,
        false => context
            .options
            .timeline_retention
            .unwrap_or(Duration::MAX)
            .max(retention),
    };
    let Some(next) = later.iter().find_map(|timeline| timeline.head.as_ref()) else {
        return false;
    };
    // A timeline without an origin is from an early backup, and so older than the count of the runtime.
    let ended = next
        .position
        .origin
        .as_ref()
        .map_or(Runtime(0), |origin| origin.runtime);
    context.clock.age_of(ended) >= period && context.clock.read().time.since(end.time) >= period
}

/// The newest intact full backup that is older than the retention period, if there are objects before it. No restore
/// to a later time needs those. Its checksums are verified first, because nothing can replace it once they are deleted.
async fn verified_base(
    context: &BackupContext,
    timeline: &mut BackupTimeline,
    retention: Duration,
) -> Result<Option<FullBackupName>> {
    let (target, now) = (&context.target, context.clock.read().time);
    let is_old = |full: &ListedBackupFile<FullBackupName>| now.since(full.name.time) >= retention;
    let has_older = |timeline: &BackupTimeline, name| objects_before(timeline, Some(name)) != Default::default();
    if !(timeline.fulls.iter().rfind(|full| is_old(full))).is_some_and(|full| has_older(timeline, full.name)) {
        return Ok(None);
    }
    // Early full backups have no runtime. The newest of them is older than its count, and the others by their times.
    let mut newest_early = None;
    for full in timeline.fulls.clone().iter().rev() {
        let is_base = async {
            let age = match full.metadata(target, &timeline.id).await?.runtime {
                Some(runtime) => context.clock.age_of(runtime),
                None => {
                    let newest = *newest_early.get_or_insert(full.name.time);
                    context.clock.age_of(Runtime(0)) + newest.since(full.name.time)
                }
            };
            let is_expired = is_old(full) && (age >= retention || !Safeguard::RuntimeRetention.is_enabled());
            match is_expired && has_older(timeline, full.name) {
                true => full.verify(target, &timeline.id).await.map(|_| true),
                false => Ok(false),
            }
        };
        match is_base.await {
            Ok(true) => return Ok(Some(full.name)),
            Ok(false) => {}
            Err(error) => {
                warn!(%error, "failed to verify a full backup; keeping the objects before it");
                timeline.mark_damaged(error)?;
            }
        }
    }
    Ok(None)
}

/// Removes the objects before the full backup `base`, or the whole timeline if `base` is `None`.
async fn remove(context: &BackupContext, timeline: &BackupTimeline, base: Option<FullBackupName>) -> Result<()> {
    context.claim.check(&context.target).await?;
    let (fulls, segments) = objects_before(timeline, base);
    // Full backups go first, so that an interruption leaves no full backup without its segments.
    for (path, full) in fulls.iter().zip(&timeline.fulls) {
        if let Err(error) = context.target.delete(path).await {
            if matches!(error, Error::Undeletable { .. }) {
                delete(context, objects_before(timeline, Some(full.name)).1).await?;
            }
            return Err(error);
        }
    }
    delete(context, segments.iter().cloned()).await?;
    if base.is_none() {
        delete(context, [name::format_1_head(&timeline.id)]).await?;
        delete(context, timeline.heads.iter().map(|head| head.path(&timeline.id))).await?;
    }
    let (full_backups, segments) = (fulls.len(), segments.len());
    info!(
        timeline = timeline.id,
        full_backups, segments, "removed expired objects"
    );
    Ok(())
}

/// The paths of the full backups and of the segments that are older than the full backup `base`, or all paths if `base`
/// is `None`.
fn objects_before(timeline: &BackupTimeline, base: Option<FullBackupName>) -> (Vec<String>, Vec<String>) {
    let fulls = timeline.fulls.iter().map(|full| full.name);
    let fulls = fulls.filter(|name| base.is_none_or(|base| *name < base));
    let segments = timeline.segments.iter().map(|segment| segment.name);
    let segments = segments.filter(|name| base.is_none_or(|base| name.sequence < base.sequence));
    (
        fulls.map(|name| name.path(&timeline.id)).collect(),
        segments.map(|name| name.path(&timeline.id)).collect(),
    )
}
