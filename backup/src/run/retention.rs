//! Removes the backup objects that are not needed to restore any time within the retention period.
//!
//! An object expires only if it is old both by the wall clock and by the backup's runtime, which no clock step changes.
//! The last state of an ended timeline may be the only copy of a lost cluster, so it has a period of its own. That
//! counts from the start of the next timeline, however long the cluster was down before.
//!
//! Another cluster's timelines stay whole, unless the operator has named that cluster as replaced.
//!
//! A target can lock objects for longer than the retention period. They are deleted oldest first, up to a refusal.
//!
//! Each timeline is listed from its oldest object, and only as far as its objects have expired. A pass also finds when
//! the next objects will expire, and nothing is listed until then.

use super::claim;
use super::session::{BackupContext, BackupUploadSession};
use crate::catalog::listing::{self, TimelineObject};
use crate::catalog::{BackupTimeline, Extent, newest_position};
use crate::format::Runtime;
use crate::format::name::{self, FullBackupName, HeadName};
use crate::limits::{PAGE_OBJECTS, PREFETCH_SEGMENTS};
use crate::safeguard::Safeguard;
use crate::{Error, Result};
use futures_util::future::ready;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use tracing::{info, warn};

/// This many of the newest heads stay. A store looks past the first name of a listing to tell whether there are more,
/// and would otherwise search all deleted heads for one.
const KEPT_HEADS: u64 = 3;

/// One pass over a target.
struct Pass<'a> {
    context: &'a BackupContext,
    retention: Duration,
    /// The time until the next pass. Whatever is written later expires later than one retention period from now.
    pause: Cell<Duration>,
}

/// Removes the lower claims, and the heads of this session that newer ones have superseded. It knows their names.
pub(super) async fn remove_superseded(session: &BackupUploadSession<'_>) -> Result<()> {
    let context = session.context;
    let Some(own) = context.claim.name() else { return Ok(()) };
    let lower = claim::list(&context.target)
        .await?
        .into_iter()
        .filter(|claim| *claim < own);
    unless_locked(delete(context, stream::iter(lower).map(|claim| Ok(claim.path()))).await)?;
    let heads = session.state().heads.clone();
    for count in heads.start..heads.end.saturating_sub(KEPT_HEADS) {
        let head = HeadName {
            claim: own,
            count,
            is_descending: true,
        };
        if !unless_locked(context.target.delete(&head.path(&session.timeline)).await)? {
            break;
        }
        session.state().heads.start = count + 1;
    }
    Ok(())
}

/// Removes expired objects. A timeline is removed entirely only if a later one is `restorable`.
pub(super) async fn apply(context: &BackupContext, restorable: Option<&str>) -> Result<()> {
    let started = Instant::now();
    let Some(retention) = context
        .options
        .retention
        .filter(|_| started >= context.next_retention.get())
    else {
        return Ok(());
    };
    let pass = Pass {
        context,
        retention,
        pause: Cell::new(retention),
    };
    let timelines = listing::load_back_to(&context.target, Extent::Head, |_| false).await?;
    let restorable = timelines.iter().position(|timeline| Some(&*timeline.id) == restorable);
    let own = newest_position(&timelines).map(|position| position.cluster_id);
    for (index, timeline) in timelines.iter().enumerate() {
        if !pass.is_own(timeline, own) {
            continue;
        }
        let is_expired = pass.has_expired(timeline, &timelines[index + 1..]);
        if is_expired && Some(index) >= restorable {
            pass.repeat_within(Duration::ZERO);
        }
        let removed = if is_expired && Some(index) < restorable {
            remove(context, timeline, None).await
        } else if let Some(base) = pass.verified_base(&timeline.id).await? {
            remove(context, timeline, Some(base)).await
        } else {
            Ok(())
        };
        if let Err(error @ Error::Undeletable { .. }) = removed {
            let retry_in = pass.retry_delay();
            warn!(%error, ?retry_in, "keeping expired objects, which are locked unless a permission is missing");
            context.metrics.refused_deletions.add(1);
            pass.repeat_within(retry_in);
        } else {
            removed?;
        }
    }
    context
        .next_retention
        .set(started.checked_add(pass.pause.get()).unwrap_or(started));
    Ok(())
}

impl Pass<'_> {
    fn repeat_within(&self, pause: Duration) {
        self.pause.set(self.pause.get().min(pause));
    }

    /// Each attempt can read a full backup.
    fn retry_delay(&self) -> Duration {
        self.retention / 10
    }

    /// Whether both ages have reached `period`. Otherwise the next pass is due when they may have.
    fn is_older(&self, period: Duration, by_runtime: Duration, by_clock: Duration) -> bool {
        if by_runtime < period && Safeguard::RuntimeRetention.is_enabled() {
            self.repeat_within(period - by_runtime);
        } else if by_clock < period {
            self.repeat_within(self.retry_delay().min(period - by_clock));
        } else {
            return true;
        }
        false
    }

    /// Whether a timeline is known to be of the cluster `own`, or of one that it has replaced.
    fn is_own(&self, timeline: &BackupTimeline, own: Option<u64>) -> bool {
        let context = self.context;
        if let Some(error) = timeline.damaged.values().next() {
            warn!(error, "failed to read whose timeline this is; keeping it");
            self.repeat_within(self.retry_delay());
            return false;
        }
        let is_foreign = |id: &u64| Some(*id) != own && !context.options.replaced_clusters.contains(id);
        let Some(id) = timeline.cluster_id().filter(is_foreign) else {
            return true;
        };
        if context.kept_clusters.borrow_mut().insert(id) {
            let cluster = format!("{id:x}");
            warn!(
                cluster,
                "keeping another cluster's timelines; --replaces-cluster lets them expire"
            );
        }
        false
    }

    /// Whether even the last state of an ended timeline has expired.
    fn has_expired(&self, timeline: &BackupTimeline, later: &[BackupTimeline]) -> bool {
        let (clock, options) = (&self.context.clock, &self.context.options);
        let Some(next) = later.iter().find_map(|timeline| timeline.head.as_ref()) else {
            return false;
        };
        let end = timeline.end();
        let auth = timeline.head.as_ref().and_then(|head| head.position.auth);
        let is_empty = end.revision <= 1 && auth.is_some_and(|auth| !auth.has_had_users());
        let period = if is_empty || timeline.first_full().is_none() || !Safeguard::TimelineRetention.is_enabled() {
            self.retention
        } else {
            options.timeline_retention.unwrap_or(Duration::MAX).max(self.retention)
        };
        // A timeline without an origin is from an early backup, and so older than the count of the runtime.
        let ended = next
            .position
            .origin
            .as_ref()
            .map_or(Runtime(0), |origin| origin.runtime);
        self.is_older(period, clock.age_of(ended), clock.read().time.since(end.time))
    }

    /// The newest intact full backup that is older than the retention period, if there are objects before it. No
    /// restore to a later time needs those. Its checksums are verified first, because nothing can replace it once they
    /// are gone.
    async fn verified_base(&self, timeline: &str) -> Result<Option<FullBackupName>> {
        let (target, clock) = (&self.context.target, &self.context.clock);
        let mut objects = listing::objects(target, timeline, "");
        let mut oldest = None;
        let mut expired = Vec::new();
        while let Some(object) = objects.try_next().await? {
            let first = *oldest.get_or_insert(object);
            let TimelineObject::Full(full) = object else { continue };
            let by_clock = clock.read().time.since(full.name.time);
            let by_runtime = match full.metadata(target, timeline).await {
                // An early full backup has no runtime, and is older than its count.
                Ok(metadata) => clock.age_of(metadata.runtime.unwrap_or_default()),
                Err(Error::Damaged { .. }) => by_clock,
                Err(error) => return Err(error),
            };
            if self.is_older(self.retention, by_runtime, by_clock) {
                expired.extend(is_before(&first, Some(full.name)).then_some(full));
            } else if by_runtime < self.retention {
                break;
            }
        }
        expired.sort_by_key(|full| full.name);
        for full in expired.iter().rev() {
            match full.verify(target, timeline).await {
                Ok(_) => return Ok(Some(full.name)),
                Err(error @ Error::Damaged { .. }) => {
                    warn!(%error, "failed to verify a full backup; keeping the objects before it");
                    self.repeat_within(self.retry_delay());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}

/// Whether no restore from the full backup `base` or a later one needs an object. Without a base, none is needed.
fn is_before(object: &TimelineObject, base: Option<FullBackupName>) -> bool {
    base.is_none_or(|base| match object {
        TimelineObject::Full(full) => full.name < base,
        TimelineObject::Segment(segment) => segment.name.sequence < base.sequence,
    })
}

fn objects_before<'a>(
    context: &'a BackupContext,
    timeline: &'a str,
    base: Option<FullBackupName>,
) -> impl Stream<Item = Result<TimelineObject>> + Unpin {
    let is_near = move |object: &TimelineObject| ready(Ok(base.is_none_or(|base| object.sequence() <= base.sequence)));
    let objects = listing::objects(&context.target, timeline, "").try_take_while(is_near);
    objects.try_filter(move |object| ready(is_before(object, base)))
}

/// Removes the objects before the full backup `base`, or the whole timeline if `base` is `None`.
async fn remove(context: &BackupContext, timeline: &BackupTimeline, mut base: Option<FullBackupName>) -> Result<()> {
    context.claim.check(&context.target).await?;
    let id = &timeline.id;
    let mut full_backups = 0;
    let mut refusal = Ok(());
    // Full backups go first, so that an interruption leaves no full backup without its segments.
    let mut objects = objects_before(context, id, base);
    while let Some(object) = objects.try_next().await? {
        let TimelineObject::Full(full) = object else { continue };
        refusal = context.target.delete(&full.name.path(id)).await;
        match refusal {
            Ok(()) => full_backups += 1,
            Err(Error::Undeletable { .. }) => {
                base = Some(full.name);
                break;
            }
            Err(error) => return Err(error),
        }
    }
    let paths = objects_before(context, id, base).try_filter_map(|object| match object {
        TimelineObject::Segment(segment) => ready(Ok(Some(segment.name.path(id)))),
        TimelineObject::Full(_) => ready(Ok(None)),
    });
    let segments = delete(context, paths).await?;
    refusal?;
    if base.is_some() {
        remove_old_heads(context, timeline).await?;
    } else {
        context.target.delete(&name::format_1_head(id)).await?;
        delete(
            context,
            listing::heads(&context.target, id, "", PAGE_OBJECTS).map_ok(|head| head.path(id)),
        )
        .await?;
    }
    info!(timeline = id, full_backups, segments, "removed expired objects");
    Ok(())
}

/// Removes the superseded heads that earlier processes have left. After a refusal, those of that claim stay.
async fn remove_old_heads(context: &BackupContext, timeline: &BackupTimeline) -> Result<()> {
    let locked = RefCell::new(BTreeSet::new());
    let heads = listing::heads(&context.target, &timeline.id, "", PAGE_OBJECTS);
    let removals = heads.map_ok(async |head| {
        let is_old = Some(head) < timeline.head_name && Some(head.claim) != context.claim.name();
        if is_old
            && !locked.borrow().contains(&head.claim)
            && !unless_locked(context.target.delete(&head.path(&timeline.id)).await)?
        {
            locked.borrow_mut().insert(head.claim);
        }
        Ok(())
    });
    removals.try_buffered(PREFETCH_SEGMENTS).try_collect().await
}

/// Deletes objects in order, up to the first failure. Returns their number.
async fn delete(context: &BackupContext, paths: impl Stream<Item = Result<String>>) -> Result<usize> {
    let deletions = paths.map_ok(async |path| context.target.delete(&path).await);
    deletions
        .try_buffered(PREFETCH_SEGMENTS)
        .try_fold(0, |count, ()| ready(Ok(count + 1)))
        .await
}

/// Whether a deletion has succeeded. A refusal is no error.
fn unless_locked<T>(deletion: Result<T>) -> Result<bool> {
    match deletion {
        Err(Error::Undeletable { .. }) => Ok(false),
        result => result.map(|_| true),
    }
}
