//! Reads every object of a backup timeline, so that its restorable ranges reflect contents as well as object names.

use crate::catalog::{BackupTimeline, Extent};
use crate::format::object::BackupFileReader;
use crate::limits::PREFETCH_SEGMENTS;
use crate::restore::segment::read_segment;
use crate::{BackupTarget, Error, Identities, Result};
use futures_util::{StreamExt, stream};
use serde::de::IgnoredAny;

/// Marks the damaged objects of `timeline`. Without identities, only the checksums of encrypted objects are verified.
/// `progress` gets the size of each object that was read.
pub async fn verify(
    target: &BackupTarget,
    timeline: &mut BackupTimeline,
    identities: &Identities,
    mut progress: impl FnMut(u64),
) -> Result<()> {
    let id = &timeline.id.clone();
    let mut errors = Vec::new();
    for full in &timeline.fulls {
        let result = verify_object(target, &full.name.path(id), full.size, identities).await;
        errors.extend(damage(result)?);
        progress(full.size);
    }
    let is_readable = !identities.is_empty() || timeline.is_encrypted() == Some(false);
    let checks = stream::iter(timeline.segments.clone()).map(|segment| async move {
        let result = match is_readable {
            true => read_segment(target, id, segment, identities).await.map(drop),
            false => verify_object(target, &segment.name.path(id), segment.size, identities).await,
        };
        (result, segment.size)
    });
    let mut checks = checks.buffered(PREFETCH_SEGMENTS);
    while let Some((result, size)) = checks.next().await {
        errors.extend(damage(result)?);
        progress(size);
    }
    if !errors.is_empty() {
        forget_expired(target, timeline).await?;
    }
    for error in errors {
        if matches!(&error, Error::Damaged { object, .. } if is_listed(timeline, object)) {
            timeline.mark_damaged(error)?;
        }
    }
    Ok(())
}

async fn verify_object(target: &BackupTarget, path: &str, size: u64, identities: &Identities) -> Result<()> {
    let (mut reader, IgnoredAny) = BackupFileReader::open(target, path, size).await?;
    if reader.is_encrypted && identities.is_empty() {
        return reader.verify_checksums().await;
    }
    while reader.next_block(identities).await?.is_some() {}
    Ok(())
}

/// Returns damage to a backup object as `Ok(Some(_))`, and any other error as `Err`.
fn damage(result: Result<()>) -> Result<Option<Error>> {
    match result {
        Err(error @ Error::Damaged { .. }) => Ok(Some(error)),
        result => result.map(|()| None),
    }
}

/// Forgets the backup objects that retention has removed since they were listed; they do not count as damage.
async fn forget_expired(target: &BackupTarget, timeline: &mut BackupTimeline) -> Result<()> {
    let current = BackupTimeline::load(target, &timeline.id, Extent::All).await?;
    if let Some(oldest) = current.fulls.first().map(|full| full.name)
        && timeline.fulls.iter().any(|full| full.name == oldest)
    {
        timeline.fulls.retain(|full| full.name >= oldest);
        timeline
            .segments
            .retain(|segment| segment.name.sequence >= oldest.sequence);
    }
    Ok(())
}

fn is_listed(timeline: &BackupTimeline, path: &str) -> bool {
    let fulls = timeline.fulls.iter().map(|full| full.name.path(&timeline.id));
    let segments = timeline.segments.iter().map(|segment| segment.name.path(&timeline.id));
    fulls.chain(segments).any(|listed| listed == path)
}
