//! Takes a full backup and adds it to the current backup timeline.

use super::session::BackupUploadSession;
use super::snapshot::Snapshot;
use crate::format::name::FullBackupName;
use crate::format::object::BackupFileEncoder;
use crate::format::{BackedUpAuthStatus, BackupPosition};
use crate::limits::STALL_TIMEOUT;
use crate::{Error, Result, blocking};
use std::sync::Arc;
use tracing::info;

/// Takes a full backup. Read the backup position `sealed` and the auth status `auth` before the call, so that the
/// snapshot is at least as new as both.
pub async fn take(
    session: &BackupUploadSession<'_>,
    sealed: BackupPosition,
    auth: BackedUpAuthStatus,
) -> Result<FullBackupName> {
    let context = session.context;
    let client = context.connect()?.with_timeout(STALL_TIMEOUT);
    let snapshot = Snapshot::download(&client, &context.options.spool_directory, || context.now()).await?;
    drop(client);
    if snapshot.revision < sealed.revision {
        let (found, needed) = (snapshot.revision, sealed.revision);
        return Err(Error::Cluster(format!(
            "the snapshot has revision {found}, but {needed} is needed"
        )));
    }
    // The cluster may have been replaced since the backup last checked it. Accept the snapshot only once the backup's
    // watch has reached the snapshot's revision, which shows that both have the same history.
    let downloaded = context.now();
    let is_past = |position: &BackupPosition| position.revision >= snapshot.revision && position.synced >= downloaded;
    session.state().wants_flush = true;
    session
        .wait_until(|state| state.sealed.as_ref().is_some_and(is_past))
        .await;
    session.state().wants_flush = false;
    session
        .wait_until(|state| state.stored.as_ref().is_some_and(is_past))
        .await;

    let name = FullBackupName {
        sequence: sealed.next_sequence,
        revision: snapshot.revision,
        compact_revision: snapshot.compact_revision,
        time: snapshot.time,
    };
    let (path, snapshot) = (name.path(&session.timeline), Arc::new(snapshot));
    let bytes = context
        .retry(async || upload(session, &path, snapshot.clone(), auth).await)
        .await?;
    context.metrics.written_bytes.add(bytes as i64);
    context.metrics.full_backups.add(1);
    info!(object = path, revision = name.revision, bytes, "stored a full backup");
    Ok(name)
}

/// Uploads `snapshot` as a full backup, and returns the stored size in bytes.
async fn upload(
    session: &BackupUploadSession<'_>,
    path: &str,
    snapshot: Arc<Snapshot>,
    auth: BackedUpAuthStatus,
) -> Result<usize> {
    let context = session.context;
    let mut upload = context.target.upload(path).await?;
    let recipients = context.options.recipients.clone();
    let mut encoder = BackupFileEncoder::new(path, !recipients.is_empty(), &auth);
    let (sender, mut payloads) = tokio::sync::mpsc::channel(1);
    let encode = blocking(move || {
        let abandoned = |_| Error::Cluster("the upload of the full backup was aborted".to_string());
        snapshot.encode(&recipients, |payload| sender.blocking_send(payload).map_err(abandoned))
    });
    let store = async {
        let mut size = 0;
        while let Some(payload) = payloads.recv().await {
            encoder.frame(&payload);
            let bytes = encoder.take();
            size += bytes.len();
            upload = upload.append(bytes).await?;
        }
        Ok((upload, size))
    };
    let ((), (upload, size)) = tokio::try_join!(encode, store)?;
    let end = encoder.finish();
    let size = size + end.len();
    upload.append(end).await?.finish().await?;
    Ok(size)
}
