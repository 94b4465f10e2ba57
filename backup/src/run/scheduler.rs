//! Decides when to take a full backup, and when to list the backup target and remove expired objects.

use super::session::{BackupProcessState, BackupUploadSession, BackupUploadState};
use super::{full, retention};
use crate::catalog::{self, BackupTimeline};
use crate::format::BackedUpAuthStatus;
use crate::format::name::FullBackupName;
use crate::format::object::BackupFileReader;
use crate::limits::{FULL_RETRY_DELAY_MAX, POLL_INTERVAL, TARGET_RETRY_DELAY};
use crate::{Error, Result};
use std::convert::Infallible;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

/// The newest full backup from which the latest backed-up revision can be restored.
#[derive(Clone, Copy)]
struct BaseFullBackup {
    name: FullBackupName,
    auth: BackedUpAuthStatus,
}

/// Schedules full backups and retention until an error occurs that cannot be retried.
pub async fn run(session: &BackupUploadSession<'_>) -> Error {
    let Err(error) = schedule(session).await;
    error
}

async fn schedule(session: &BackupUploadSession<'_>) -> Result<Infallible> {
    let (context, options) = (session.context, &session.context.options);
    let (mut base, mut next_inspection, mut retry_delay) = (None, Instant::now(), TARGET_RETRY_DELAY);
    loop {
        if std::mem::take(&mut session.state().needs_inspection) || Instant::now() >= next_inspection {
            base = inspect(session, base).await?;
            next_inspection = Instant::now() + context.inspection_interval();
        }
        let (sealed, auth) = {
            let state = session.state();
            (state.sealed.clone(), state.auth)
        };
        if let (Some(sealed), Some(auth)) = (sealed, auth)
            && let Some(reason) = reason_for_full(session, base, auth)
        {
            info!(reason, "taking a full backup");
            let taken = tokio::select! {
                taken = full::take(session, sealed, auth) => taken,
                result = keep_inspecting(session, base) => return result,
            };
            match taken {
                Ok(name) => {
                    (base, retry_delay) = (Some(BaseFullBackup { name, auth }), TARGET_RETRY_DELAY);
                    session.state().has_damaged_segment = false;
                    session.update(|state| publish(state, base));
                }
                Err(error) => {
                    warn!(%error, retry_in = ?retry_delay, "failed to take a full backup");
                    context.metrics.full_backup_errors.add(1);
                    sleep(retry_delay).await;
                    retry_delay = FULL_RETRY_DELAY_MAX.min(2 * retry_delay);
                }
            }
        }
        sleep(POLL_INTERVAL.min(options.flush_interval)).await;
    }
}

fn reason_for_full(
    session: &BackupUploadSession<'_>,
    base: Option<BaseFullBackup>,
    auth: BackedUpAuthStatus,
) -> Option<&'static str> {
    let context = session.context;
    match base {
        None => Some("no full backup leads to the end of the timeline"),
        Some(base) if base.auth != auth => Some("users or roles have changed"),
        Some(base) if context.now().since(base.name.time) >= context.options.full_interval => Some("it is due"),
        Some(_) => None,
    }
}

fn publish(state: &mut BackupUploadState, base: Option<BaseFullBackup>) {
    state.is_restorable = base.is_some();
    state.newest_full = base.map(|base| base.name).or(state.newest_full);
}

/// Lists the backup target to find the newest usable full backup, and removes expired objects.
async fn inspect(session: &BackupUploadSession<'_>, known: Option<BaseFullBackup>) -> Result<Option<BaseFullBackup>> {
    let context = session.context;
    let read = async || {
        let timelines = catalog::load_any(&context.target).await?;
        let current = timelines.iter().find(|timeline| timeline.id == session.timeline);
        let base = match current.filter(|_| !session.state().has_damaged_segment) {
            Some(timeline) => find_base(context, timeline, known).await?,
            None => None,
        };
        Ok((timelines, base))
    };
    let (timelines, base) = context.retry(read).await?;
    session.update(|state| publish(state, base));
    match retention::apply(context, timelines, base.map(|_| session.timeline.as_str())).await {
        Err(error @ Error::Target { .. }) => {
            warn!(%error, "failed to remove expired objects; retrying later");
            context.metrics.target_errors.add(1);
        }
        result => result?,
    }
    Ok(base)
}

/// Keeps removing expired objects during a full backup, which may be waiting for their space.
async fn keep_inspecting(session: &BackupUploadSession<'_>, known: Option<BaseFullBackup>) -> Result<Infallible> {
    loop {
        sleep(session.context.inspection_interval().max(TARGET_RETRY_DELAY)).await;
        inspect(session, known).await?;
    }
}

/// Removes expired backup objects at startup, when the storage is too full for this process to register as its writer.
pub async fn free_space(context: &BackupProcessState) -> Result<()> {
    let timelines = catalog::load_any(&context.target).await?;
    let Some(newest) = timelines.last() else { return Ok(()) };
    let restorable = find_base(context, newest, None).await?.map(|_| newest.id.clone());
    retention::apply(context, timelines, restorable.as_deref()).await
}

async fn find_base(
    context: &BackupProcessState,
    timeline: &BackupTimeline,
    known: Option<BaseFullBackup>,
) -> Result<Option<BaseFullBackup>> {
    let Some(chain) = timeline.chains().next_back() else {
        return Ok(None);
    };
    if let Some(gap) = chain.gap {
        warn!(gap, "the backup has a gap");
        return Ok(None);
    }
    let name = chain.full.name;
    if known.is_some_and(|base| base.name == name) {
        return Ok(known);
    }
    match BackupFileReader::open(&context.target, &name.path(&timeline.id), chain.full.size).await {
        Ok((_, auth)) => Ok(Some(BaseFullBackup { name, auth })),
        Err(error @ Error::Damaged { .. }) => {
            warn!(%error, "the newest full backup is damaged");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
