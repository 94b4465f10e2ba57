//! Removes the backup objects that are not needed to restore any time within the retention period.

use super::session::BackupProcessState;
use crate::catalog::{BackupTimeline, ListedBackupFile};
use crate::format::name::{self, FullBackupName};
use crate::format::object::BackupFileReader;
use crate::limits::PREFETCH_SEGMENTS;
use crate::{BackupLocation, Result, Timestamp};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::de::IgnoredAny;
use tracing::{info, warn};

/// Removes expired backup objects. The backup of an earlier cluster history (timeline) is removed entirely only if
/// there is a `restorable` current one, so that one backup always remains.
pub(super) async fn apply(
    context: &BackupProcessState,
    timelines: Vec<BackupTimeline>,
    restorable: Option<&str>,
) -> Result<()> {
    let Some(retention) = context.options.retention else {
        return Ok(());
    };
    let (target, horizon) = (&context.target, context.now().minus(retention));
    for mut timeline in timelines {
        let is_expired = restorable.is_some_and(|id| id != timeline.id) && timeline.end().time < horizon;
        let base = match is_expired {
            true => None,
            false => match verified_base(target, &mut timeline, horizon).await? {
                Some(base) => Some(base),
                None => continue,
            },
        };
        if context.has_claimed.get() {
            context.check_claim().await?;
        }
        let (fulls, segments) = objects_before(&timeline, base);
        // Delete full backups first, so that an interruption leaves no full backup without its segments.
        let head = Vec::from_iter(is_expired.then(|| name::head(&timeline.id)));
        for paths in [&fulls, &segments, &head] {
            let deletions = stream::iter(paths).map(|path| target.delete(path));
            deletions.buffered(PREFETCH_SEGMENTS).try_collect::<()>().await?;
        }
        let (full_backups, segments) = (fulls.len(), segments.len());
        info!(
            timeline = timeline.id,
            full_backups, segments, "removed expired objects"
        );
    }
    Ok(())
}

/// The newest intact full backup taken by `horizon`, the start of the retention period. No restore to a later time
/// needs an older backup object.
pub fn base_of_retention(timeline: &BackupTimeline, horizon: Timestamp) -> Option<ListedBackupFile<FullBackupName>> {
    let is_intact =
        |full: &ListedBackupFile<FullBackupName>| !timeline.damaged.contains_key(&full.name.path(&timeline.id));
    timeline
        .fulls
        .iter()
        .copied()
        .rfind(|full| full.name.time <= horizon && is_intact(full))
}

/// The oldest full backup to retain, if older backup objects exist. Its checksums are verified first, because nothing
/// can replace it once those are deleted.
async fn verified_base(
    target: &BackupLocation,
    timeline: &mut BackupTimeline,
    horizon: Timestamp,
) -> Result<Option<FullBackupName>> {
    while let Some(base) = base_of_retention(timeline, horizon) {
        if objects_before(timeline, Some(base.name)) == Default::default() {
            break;
        }
        let verify = async {
            let (reader, IgnoredAny) = BackupFileReader::open(target, &base.name.path(&timeline.id), base.size).await?;
            reader.verify_checksums().await
        };
        match verify.await {
            Ok(()) => return Ok(Some(base.name)),
            Err(error) => {
                warn!(%error, "failed to verify a full backup; keeping the objects before it");
                timeline.mark_damaged(error)?;
            }
        }
    }
    Ok(None)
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
