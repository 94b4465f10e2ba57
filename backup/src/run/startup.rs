//! Becomes the backup target's only writer, and finds the timeline to resume.

use super::failure_log::FailureLog;
use super::session::{BackupContext, BackupUploadSession, SealedPosition};
use super::{owner, scheduler};
use crate::access::{self, Obstacle};
use crate::catalog::{BackupTimeline, Extent, listing};
use crate::format::name::FullBackupName;
use crate::format::object::BackupFileReader;
use crate::format::{BackupPosition, FullBackupMetadata};
use crate::limits::POLL_INTERVAL;
use crate::restore::SourceBackup;
use crate::{BackupTarget, Error, Result};
use ringd_client::Client;
use std::cell::Cell;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

/// Waits while the cluster refuses this process. It does not exit, because the user may be about to get its role.
pub(super) async fn wait_for_access(client: &Client, context: &BackupContext) {
    let mut failures = FailureLog::default();
    while let Err(error) = access::check_source(client).await {
        if !failures.has_logged() {
            if matches!(error, Obstacle::Unavailable(_)) {
                return warn!(%error, "failed to check the source; continuing without that check");
            }
            report_age(context).await;
        }
        if failures.is_due() {
            warn!(%error, "failed to follow the cluster; retrying");
        }
        context.metrics.cluster_errors.add(1);
        sleep(POLL_INTERVAL).await;
    }
}

/// The alerts need the age of an existing backup. Without one it stays infinite, which they report too.
async fn report_age(context: &BackupContext) {
    if scheduler::correct_age(context).await.is_ok() {
        context.metrics.target_up.set(1);
    }
}

/// Returns the session of the newest timeline if that can be resumed, and otherwise of a new one. It reads only the end
/// of the target, however much history that keeps.
pub(super) async fn first_session(context: &BackupContext) -> Result<BackupUploadSession<'_>> {
    let next_cleanup = Cell::new(Instant::now());
    let attempt = async || {
        let found = list_timelines(&context.target).await?;
        check_encryption(context, &found).await?;
        owner::check(context, &found).await?;
        claim(context, &found, &next_cleanup).await?;
        let mut timelines = listing::load_newest(&context.target, Extent::Tail).await?;
        context.resume_runtime(&timelines);
        match timelines.pop() {
            Some(newest) => resume(context, &newest).await,
            None => Ok(BackupUploadSession::first(context)),
        }
    };
    context.retry(attempt).await
}

async fn list_timelines(target: &BackupTarget) -> Result<Vec<BackupTimeline>> {
    match listing::load_newest(target, Extent::Head).await {
        // The directory of a first backup does not exist yet.
        Err(Error::Target { .. }) => {
            target.prepare().await?;
            listing::load_newest(target, Extent::Head).await
        }
        loaded => loaded,
    }
}

/// Fails if this process would add plain text to an encrypted backup. It cannot go on with the earlier recipients,
/// because the backup does not store them.
async fn check_encryption(context: &BackupContext, timelines: &[BackupTimeline]) -> Result<()> {
    if !context.options.recipients.is_empty() {
        return Ok(());
    }
    for timeline in timelines {
        if timeline.has_encrypted_objects(&context.target).await? {
            return Err(Error::Refused(format!(
                "{} holds an encrypted backup, in timeline {}, and takes no plain text; pass --recipient or \
                 --recipients-file, or give an unencrypted backup its own URL",
                context.target.url(),
                timeline.id
            )));
        }
    }
    Ok(())
}

async fn claim(context: &BackupContext, timelines: &[BackupTimeline], next_cleanup: &Cell<Instant>) -> Result<()> {
    let claimed = context.claim.take(&context.target, timelines).await;
    // Becoming the backup's writer needs a write, so if the storage is full, remove expired objects to make space.
    if matches!(
        claimed,
        Err(Error::Target {
            operation: Error::WRITE,
            ..
        })
    ) && Instant::now() >= next_cleanup.get()
    {
        next_cleanup.set(Instant::now() + context.inspection_interval());
        if let Err(error) = scheduler::free_space(context).await {
            warn!(%error, "failed to remove expired objects; retrying later");
        }
    }
    claimed
}

async fn resume<'a>(context: &'a BackupContext, timeline: &BackupTimeline) -> Result<BackupUploadSession<'a>> {
    let start_anew = |reason: &str| {
        warn!(
            reason,
            timeline = timeline.id,
            "cannot continue the timeline; starting a new one"
        );
        Ok(BackupUploadSession::after(context, &timeline.id, reason.to_string()))
    };
    let (position, has_damaged_segment) = stored_position(&context.target, timeline).await?;
    let Some(mut position) = position else {
        return start_anew("the end of the timeline is unreadable");
    };
    context.clock.resume_runtime(position.runtime);
    if position.recipients != context.options.recipients.fingerprint() {
        return start_anew("the recipients have changed");
    }
    let newest_snapshot = newest_full_metadata(&context.target, timeline).await?;
    position.auth = position.auth.or(newest_snapshot.as_ref().map(|full| full.auth));
    if position.keys.is_none() {
        let source = SourceBackup {
            target: context.target.clone(),
            identities: Default::default(),
            timeline: Some(timeline.id.clone()),
        };
        match source.keys_digest(position.revision, &context.options.recipients).await {
            Ok(keys) => position.keys = Some(keys),
            Err(error @ (Error::Target { .. } | Error::NewerFormat { .. })) => return Err(error),
            Err(_) => return start_anew("the timeline has no digest of its keys, and they cannot be read"),
        }
    }
    let revision = position.revision;
    info!(timeline = timeline.id, revision, "resuming the timeline");
    let since_break = (position.origin.as_ref()).map(|origin| context.clock.age_of(origin.runtime));
    let last_break = since_break.and_then(|age| Instant::now().checked_sub(age));
    context.metrics.set_last_break(last_break);
    let session = BackupUploadSession::new(context, timeline.id.clone(), None);
    session.update(|state| {
        state.sealed = Some(SealedPosition {
            position,
            synced_at: None,
        });
        state.newest_full = newest_full(timeline);
        state.newest_snapshot = newest_snapshot;
        state.has_damaged_segment = has_damaged_segment;
    });
    Ok(session)
}

/// Where a backup timeline ends, and whether its last segment is damaged. After a crash, segments can be newer than the
/// object that records the timeline's end.
async fn stored_position(target: &BackupTarget, timeline: &BackupTimeline) -> Result<(Option<BackupPosition>, bool)> {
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

fn newest_full(timeline: &BackupTimeline) -> Option<FullBackupName> {
    timeline.fulls.last().map(|full| full.name).max(timeline.full_of_head())
}

async fn newest_full_metadata(target: &BackupTarget, timeline: &BackupTimeline) -> Result<Option<FullBackupMetadata>> {
    let Some(name) = newest_full(timeline) else {
        return Ok(None);
    };
    let Some(full) = listing::find_full(target, &timeline.id, name).await? else {
        return Ok(None);
    };
    match full.metadata(target, &timeline.id).await {
        Err(Error::Damaged { .. }) => Ok(None),
        metadata => metadata.map(Some),
    }
}
