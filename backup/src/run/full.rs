//! Takes a full backup and adds it to the current backup timeline.

use super::progress::{StepProgress, logged};
use super::reader::while_connected;
use super::session::{BackupUploadSession, BackupUploadState, BaseFullBackup, SealedPosition};
use super::snapshot::Snapshot;
use crate::catalog::listing::find_full;
use crate::format::FullBackupMetadata;
use crate::format::name::FullBackupName;
use crate::format::object::BackupFileEncoder;
use crate::{Error, Result};
use std::cell::Cell;
use tokio::time::Instant;
use tracing::{info, warn};

/// Takes a full backup while the follower has the link `link`, and returns it once it is stored and read back.
pub(super) async fn take(session: &BackupUploadSession<'_>, link: u64) -> Result<BaseFullBackup> {
    let context = session.context;
    // The position is read before the snapshot is requested, so that the snapshot is at least as new.
    let sealed = session.state().sealed.clone().unwrap_or_default().position;
    let member = context.connect()?;
    let download = while_connected(&*member, member.snapshot()).await??;
    let (taken, runtime) = (context.clock.read(), context.clock.runtime());
    let (database, ()) = tokio::try_join!(download, confirm(session, link, taken.instant))?;
    drop(member);
    let snapshot = Snapshot::open(database, &context.options.recipients).await?;
    let reached = session.state().sealed.clone().unwrap_or_default().position.revision;
    if !(sealed.revision..=reached).contains(&snapshot.revision) {
        let (found, first) = (snapshot.revision, sealed.revision);
        return Err(Error::Cluster(format!(
            "the snapshot has revision {found}, but the cluster was at {first} to {reached}"
        )));
    }
    let metadata = FullBackupMetadata {
        auth: sealed.auth.unwrap_or_default(),
        auth_changes: sealed.auth_changes,
        users: Some(snapshot.users.clone()),
        runtime: Some(runtime),
    };
    session.state().newest_snapshot = Some(metadata.clone());
    let is_stored = |stored: &SealedPosition| stored.is_synced_at(taken.instant) && stored.position.revision >= reached;
    session
        .wait_until(|state| state.stored.as_ref().is_some_and(is_stored))
        .await;

    let name = FullBackupName {
        sequence: sealed.next_sequence,
        revision: snapshot.revision,
        compact_revision: snapshot.compact_revision,
        time: taken.time,
    };
    let path = name.path(&session.timeline);
    let is_repeated = Cell::new(false);
    let attempt = async |progress: &StepProgress| {
        // An attempt that seemed to fail may have stored the object, which a target need not let anybody replace.
        if is_repeated.replace(true)
            && let Some(stored) = find_full(&context.target, &session.timeline, name).await?
        {
            return Ok(stored.size as usize);
        }
        upload(session, &path, &snapshot, &metadata, progress).await
    };
    let bytes = context
        .retry(async || logged("storing a full backup", &attempt).await)
        .await?;
    context.metrics.written_bytes.add(bytes as i64);
    let attempt = async |_: &StepProgress| read_back(session, name).await;
    context
        .retry(async || logged("reading a full backup back", &attempt).await)
        .await?;
    context.metrics.full_backups.add(1);
    context.metrics.advance_restorable(taken.instant, name.revision);
    info!(object = path, revision = name.revision, bytes, "stored a full backup");
    Ok(BaseFullBackup {
        name,
        metadata,
        taken: Some(taken.instant),
    })
}

/// Finds and reads a full backup as a restore would: a target may accept objects that it does not return.
async fn read_back(session: &BackupUploadSession<'_>, name: FullBackupName) -> Result<()> {
    let target = &session.context.target;
    let path = name.path(&session.timeline);
    let listed = find_full(target, &session.timeline, name).await?;
    let listed = listed.ok_or_else(|| Error::damaged(&path, "missing from the target's listing"))?;
    let result = listed.verify(target, &session.timeline).await;
    // Otherwise the next attempts would fill the target.
    if let Err(Error::Damaged { .. }) = result
        && let Err(error) = target.delete(&path).await
    {
        warn!(%error, "failed to remove a corrupt full backup; leaving it to retention");
    }
    result.map(drop)
}

/// Waits until the follower has caught up with a poll after `taken`. If its link has held since before the snapshot,
/// the snapshot has the timeline's history, and its time is in the current clock period.
pub(super) async fn confirm(session: &BackupUploadSession<'_>, link: u64, taken: Instant) -> Result<()> {
    let is_synced = |state: &BackupUploadState| state.sealed.as_ref().is_some_and(|sealed| sealed.is_synced_at(taken));
    session.state().wanted_sync = Some(taken);
    session
        .wait_until(|state| state.link != Some(link) || is_synced(state))
        .await;
    match session.state().link == Some(link) {
        true => Ok(()),
        false => Err(Error::Cluster(
            "the backup reconnected or its clock stepped while the snapshot was taken".to_string(),
        )),
    }
}

/// Uploads `snapshot` as a full backup, and returns the stored size in bytes.
async fn upload(
    session: &BackupUploadSession<'_>,
    path: &str,
    snapshot: &Snapshot,
    metadata: &FullBackupMetadata,
    progress: &StepProgress,
) -> Result<usize> {
    let context = session.context;
    let mut upload = context.target.upload(path).await?;
    let mut encoder = BackupFileEncoder::new(path, !context.options.recipients.is_empty(), metadata);
    let (mut next, mut size) = (snapshot.blocks().await?.next().await?, 0);
    while let Some((payload, rest)) = next {
        encoder.frame(&payload);
        drop(payload);
        let bytes = encoder.take();
        size += bytes.len();
        let rows_read = rest.rows_read;
        (next, upload) = tokio::try_join!(rest.next(), upload.append(bytes))?;
        progress.set(rows_read, snapshot.row_count);
    }
    let end = encoder.finish();
    size += end.len();
    upload.append(end).await?.finish().await?;
    Ok(size)
}
