//! Decides when to take a full backup, and when to list the backup target and remove expired objects.

use super::session::{BackupContext, BackupUploadSession, BaseFullBackup};
use super::{full, retention};
use crate::catalog::{BackupTimeline, Extent, listing};
use crate::limits::{FULL_RETRY_DELAY_MAX, POLL_INTERVAL, TARGET_RETRY_DELAY};
use crate::{Error, Result};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

/// After a full backup for a change of users, the next such one waits this long, or this many times as long as it took.
const USERS_FULL_PAUSE: Duration = Duration::from_secs(30);
const USERS_FULL_PAUSE_FACTOR: u32 = 20;
/// A full backup can also be slow because the target was down.
const USERS_FULL_PAUSE_MAX: Duration = Duration::from_secs(1800);
const USERS_CHANGED: &str = "users or roles have changed";

/// Schedules full backups and retention until an error occurs that cannot be retried.
pub(super) async fn run(session: &BackupUploadSession<'_>) -> Error {
    let Err(error) = schedule(session).await;
    error
}

async fn schedule(session: &BackupUploadSession<'_>) -> Result<Infallible> {
    let (context, options) = (session.context, &session.context.options);
    let (mut next_inspection, mut retry_delay) = (Instant::now(), TARGET_RETRY_DELAY);
    let mut next_for_users = Instant::now();
    loop {
        if std::mem::take(&mut session.state().needs_inspection) || Instant::now() >= next_inspection {
            inspect(session).await?;
            next_inspection = Instant::now() + context.inspection_interval();
        }
        let link = session.state().link;
        if let Some(link) = link
            && let Some(reason) = reason_for_full(session, Instant::now() >= next_for_users)
        {
            info!(reason, "taking a full backup");
            let started = Instant::now();
            let taken = tokio::select! {
                biased;
                taken = full::take(session, link) => taken,
                result = keep_inspecting(session) => return result,
            };
            match taken {
                Ok(base) => {
                    retry_delay = TARGET_RETRY_DELAY;
                    if reason == USERS_CHANGED {
                        let pause = USERS_FULL_PAUSE.max(USERS_FULL_PAUSE_FACTOR * started.elapsed());
                        next_for_users = Instant::now() + pause.min(USERS_FULL_PAUSE_MAX);
                    }
                    session.state().has_damaged_segment = false;
                    session.set_base(Some(base));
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

fn reason_for_full(session: &BackupUploadSession<'_>, may_follow_users: bool) -> Option<&'static str> {
    let (state, interval) = (session.state(), session.context.options.full_interval);
    match &state.base {
        None => Some("no full backup leads to the end of the timeline"),
        Some(base) if may_follow_users && !base.has_users_of(&state.sealed.as_ref()?.position) => Some(USERS_CHANGED),
        Some(base) if base.taken.is_none_or(|taken| taken.elapsed() >= interval) => Some("it is due"),
        Some(_) => None,
    }
}

/// Lists the newest objects to find a usable full backup, and removes expired objects.
async fn inspect(session: &BackupUploadSession<'_>) -> Result<()> {
    let context = session.context;
    let read = async || {
        let timeline = BackupTimeline::load(&context.target, &session.timeline, Extent::Latest).await?;
        let known = session.state().base.clone();
        let is_damaged = session.state().has_damaged_segment;
        let base = if is_damaged {
            None
        } else {
            find_base(context, &timeline, known).await?
        };
        if base.is_none() || context.metrics.restorable_at().is_none() {
            correct_age(context).await?;
        }
        Ok(base)
    };
    let base = context.retry(read).await?;
    let restorable = base.as_ref().map(|_| session.timeline.as_str());
    session.set_base(base);
    let removal = async {
        retention::remove_superseded(session).await?;
        retention::apply(context, restorable).await
    };
    match removal.await {
        Err(error @ Error::Target { .. }) => {
            warn!(%error, "failed to remove expired objects; retrying later");
            context.metrics.target_errors.add(1);
            Ok(())
        }
        result => result,
    }
}

/// Sets the age metric from what the target holds: at startup, and when objects were lost.
pub(super) async fn correct_age(context: &BackupContext) -> Result<()> {
    let has_full = |timeline: &BackupTimeline| !timeline.fulls.is_empty();
    let timelines = listing::load_back_to(&context.target, Extent::Latest, has_full).await?;
    let newest = (timelines.iter().rev()).find_map(|timeline| Some((&timeline.id, timeline.chains().next_back()?)));
    let mut moment = None;
    if let Some((id, chain)) = newest {
        moment = match chain.last_moment_with_users(&context.target, id).await {
            Ok(before_change) => Some(before_change.unwrap_or(chain.last_poll())),
            Err(Error::Damaged { .. }) => None,
            Err(error) => return Err(error),
        };
    }
    let now = context.clock.read();
    let moment = moment.and_then(|moment| Some((now.instant_at(moment.time)?, moment.revision)));
    context.metrics.limit_restorable(moment);
    Ok(())
}

/// Keeps removing expired objects during a full backup, which may be waiting for their space.
async fn keep_inspecting(session: &BackupUploadSession<'_>) -> Result<Infallible> {
    loop {
        sleep(session.context.inspection_interval().max(TARGET_RETRY_DELAY)).await;
        inspect(session).await?;
    }
}

/// Removes expired backup objects at startup, when the storage is too full for this process to register as its writer.
pub(super) async fn free_space(context: &BackupContext) -> Result<()> {
    let timelines = listing::load_newest(&context.target, Extent::Latest).await?;
    context.resume_runtime(&timelines);
    let Some(newest) = timelines.last() else { return Ok(()) };
    let restorable = find_base(context, newest, None).await?.map(|_| newest.id.clone());
    retention::apply(context, restorable.as_deref()).await
}

async fn find_base(
    context: &BackupContext,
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
    if known.as_ref().is_some_and(|base| base.name == name) {
        return Ok(known);
    }
    let metadata = match chain.full.verify(&context.target, &timeline.id).await {
        Err(error @ Error::Damaged { .. }) => {
            warn!(%error, "the newest full backup is damaged");
            return Ok(None);
        }
        metadata => metadata?,
    };
    // The wall clock also counts the time that no process ran. The runtime is right if the clock was set back.
    let now = context.clock.read();
    let by_runtime = metadata.runtime.map(|runtime| context.clock.age_of(runtime));
    let by_clock = (name.time <= now.time).then(|| now.time.since(name.time));
    let taken = by_runtime.max(by_clock).and_then(|age| now.instant.checked_sub(age));
    Ok(Some(BaseFullBackup { name, metadata, taken }))
}
