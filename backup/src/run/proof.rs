//! Proves that the backup restores: replays its latest moment from the target, and compares it with the cluster at that
//! revision.
//!
//! The keys are compared by their values, revisions, versions and leases, the leases by their TTLs, and on ringd the
//! users, roles and quotas too.
//!
//! Without the private key, the proof verifies the checksums of all objects that the restore needs, and compares the
//! cluster with the digest of the keys that they were written with.

use super::backlog::Backlog;
use super::cluster::Member;
use super::continuity::{Pace, read_keys};
use super::full::confirm;
use super::leases;
use super::metadata::rows_of;
use super::reader::while_connected;
use super::session::{BackupContext, BackupUploadSession, BackupUploadState};
use crate::catalog::{BackupTimeline, Extent};
use crate::format::object::BackupFileReader;
use crate::format::rows::{MetadataRows, RowDigests};
use crate::format::{BackupPosition, LastProof};
use crate::limits::{FULL_RETRY_DELAY_MAX, PREFETCH_SEGMENTS, TARGET_RETRY_DELAY};
use crate::restore::plan::RestorePlan;
use crate::restore::{RestorePoint, RestoredState, Scope, SourceBackup, StaleUsers};
use crate::{Error, Recipients, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use ringd_client::proto::admin::{MetadataChange, ReplicatedLease, Witness};
use std::collections::{BTreeMap, HashSet};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info, warn};

/// The first proof waits this long, because the cluster has just served all its keys and a snapshot.
const FIRST_PROOF_DELAY: Duration = Duration::from_secs(600);

/// What a restore gives.
enum Restored {
    State(Box<RestoredState>),
    /// Without the private key: the stored digest of the keys.
    Digest(Option<String>),
}

/// Proves the backup whenever that is due or requested.
pub(super) async fn run(session: &BackupUploadSession<'_>) -> Infallible {
    let context = session.context;
    loop {
        let interval = context.options.proof_interval;
        let last = context.metrics.last_proof();
        let age = |last: LastProof| {
            context
                .clock
                .age_of(last.runtime)
                .max(context.clock.read().time.since(last.time))
        };
        let delay = last.map_or(interval.min(FIRST_PROOF_DELAY), |last| {
            interval.saturating_sub(age(last))
        });
        let _ = timeout(delay, context.metrics.proof_requested.notified()).await;
        // A first failure can come from retention, which removes objects while they are read.
        let mut result = complete(session).await;
        if result.is_err() {
            result = complete(session).await;
        }
        let time = context.clock.read().time;
        let is_partial = is_partial(context);
        context.metrics.set_last_proof(LastProof {
            time,
            runtime: context.clock.runtime(),
            has_failed: result.is_err(),
            is_partial,
            passed: result.is_ok().then_some(time).or(last.and_then(|last| last.passed)),
        });
        context.metrics.proofs.add(1);
        match result {
            Ok((revision, keys)) if is_partial => warn!(
                revision,
                keys, "the proof passed, but only for checksums and digests; pass --identity to decrypt the backup too"
            ),
            Ok((revision, keys)) => info!(revision, keys, "the proof passed"),
            Err(error) => {
                error!(%error, "the proof failed");
                // A new full backup does not help if the identity is the wrong one.
                if !matches!(error, Error::Decryption { .. }) {
                    session.update(|state| (state.has_damaged_segment, state.base) = (true, None));
                }
            }
        }
    }
}

/// Whether the backup is encrypted, and the proof has no private key.
fn is_partial(context: &BackupContext) -> bool {
    !context.options.recipients.is_empty() && context.options.identities.is_empty()
}

/// Repeats a proof until it passes or fails. Returns its revision and the number of keys.
async fn complete(session: &BackupUploadSession<'_>) -> Result<(i64, usize)> {
    let mut retry_in = TARGET_RETRY_DELAY;
    loop {
        let is_whole = |state: &BackupUploadState| {
            let base = state.base.as_ref().zip(state.sealed.as_ref());
            state.link.is_some() && base.is_some_and(|(base, sealed)| base.has_users_of(&sealed.position))
        };
        session.wait_until(is_whole).await;
        let link = session.state().link.unwrap_or_default();
        let attempt = async {
            let member = session.context.connect()?;
            while_connected(&*member, prove(session, &*member, link)).await?
        };
        match attempt.await {
            Err(error @ (Error::Target { .. } | Error::Client(_) | Error::Cluster(_) | Error::NotWhole(_))) => {
                warn!(%error, ?retry_in, "failed to complete the proof; retrying");
                sleep(retry_in).await;
                retry_in = FULL_RETRY_DELAY_MAX.min(2 * retry_in);
            }
            result => return result,
        }
    }
}

async fn prove(session: &BackupUploadSession<'_>, member: &dyn Member, link: u64) -> Result<(i64, usize)> {
    let context = session.context;
    let recipients = &context.options.recipients;
    let before = ClusterMetadata::read(member, None, recipients).await?;
    let started = Instant::now();
    // The member is the one that the backup follows, and the target has all that it had at the start.
    confirm(session, link, started).await?;
    let is_stored = |state: &BackupUploadState| state.stored.as_ref().is_some_and(|end| end.is_synced_at(started));
    session.wait_until(is_stored).await;
    let stored = session.state().stored.clone().unwrap_or_default().position.polled;

    let timeline = &BackupTimeline::load(&context.target, &session.timeline, Extent::Latest).await?;
    let source = SourceBackup {
        target: context.target.clone(),
        identities: context.options.identities.clone(),
        timeline: None,
    };
    // The stored digest of the keys is that of the last revision, whole or not.
    let scope = if is_partial(context) {
        Scope::Keys
    } else {
        Scope::All(StaleUsers::Refuse)
    };
    let plan = RestorePlan::new(&source, timeline, RestorePoint::Latest, scope).await?;
    if timeline.last_moment_with_users(&context.target).await?.is_some() {
        return Err(Error::NotWhole("users or roles have changed meanwhile".to_string()));
    }
    let revision = plan.summary.revision;
    if revision < stored {
        let problem = format!("the target ends at revision {revision}, although {stored} was stored");
        return Err(Error::NotRestorable(problem));
    }
    let after = ClusterMetadata::read(member, before.witness, recipients).await?;

    let backlog = Backlog::after(revision, recipients).without_changes();
    let keys = backlog.collect_during(member, read_keys(member, &backlog, &[], Pace::Gentle));
    let (keys, restored) = tokio::try_join!(keys, restore(&source, timeline, &plan, recipients))?;
    let difference = match &restored {
        Restored::Digest(stored) => (*stored != Some(keys.value())).then(|| "the keys differ".to_string()),
        Restored::State(state) => match state.keys.count_differences(&keys) {
            0 => after.difference(&before, state, recipients),
            count => Some(format!("{count} keys differ")),
        },
    };
    match difference {
        Some(what) => Err(Error::NotRestorable(format!(
            "at revision {revision}, {what} between the backup and the cluster; `ringctl diff` shows more"
        ))),
        None => Ok((revision, keys.count())),
    }
}

/// A reading of a member's metadata. `None` is a part that the member does not report.
#[derive(Default)]
struct ClusterMetadata {
    rows: Option<RowDigests>,
    leases: Option<BTreeMap<i64, i64>>,
    witness: Option<Witness>,
    /// The changes since an earlier reading.
    changes: Option<Vec<MetadataChange>>,
}

impl ClusterMetadata {
    async fn read(member: &dyn Member, after: Option<Witness>, recipients: &Recipients) -> Result<ClusterMetadata> {
        let ttls = |leases: &[ReplicatedLease]| leases.iter().map(|lease| (lease.id, lease.ttl)).collect();
        let Some(response) = member.metadata_changes(after, true).await? else {
            return Ok(ClusterMetadata {
                leases: leases::read_all(member).await.as_deref().map(ttls),
                ..Default::default()
            });
        };
        let state = response.state.as_ref();
        Ok(ClusterMetadata {
            rows: state.map(|state| MetadataRows::from_iter(rows_of(state)).digests(recipients)),
            leases: state.map(|state| ttls(&state.leases)),
            witness: response.witness,
            changes: response.is_continued.then_some(response.changes),
        })
    }

    /// Compares a moment between the readings `before` and `self` with them, in the parts that have not changed.
    fn difference(
        &self,
        before: &ClusterMetadata,
        restored: &RestoredState,
        recipients: &Recipients,
    ) -> Option<String> {
        let changes = || self.changes.iter().flatten();
        let has_same_rows = self.rows == before.rows && changes().all(|change| change.rows.is_empty());
        if has_same_rows
            && self
                .rows
                .as_ref()
                .is_some_and(|rows| *rows != restored.rows.digests(recipients))
        {
            return Some("the users, roles or quotas differ".to_string());
        }
        let (first, last) = before.leases.as_ref().zip(self.leases.as_ref())?;
        let changed = HashSet::<i64>::from_iter(changes().flat_map(|change| &change.leases).map(|lease| lease.id));
        // Without a record of the changes, a lease that neither reading has can have lived between them.
        let extra = restored
            .leases
            .keys()
            .filter(|id| self.changes.is_some() && !last.contains_key(id));
        let is_unchanged = |id: &&i64| !changed.contains(id) && first.get(id) == last.get(id);
        let compared = last.keys().chain(extra).filter(is_unchanged);
        let count = compared.filter(|id| restored.leases.get(id) != last.get(id)).count();
        (count > 0).then(|| format!("{count} leases differ"))
    }
}

async fn restore(
    source: &SourceBackup,
    timeline: &BackupTimeline,
    plan: &RestorePlan,
    recipients: &Recipients,
) -> Result<Restored> {
    if recipients.is_empty() || !source.identities.is_empty() {
        return Ok(Restored::State(Box::new(source.summarize(plan, recipients).await?)));
    }
    plan.full.verify(&source.target, &timeline.id).await?;
    let positions = stream::iter(&plan.segments).map(async |segment| {
        let path = segment.name.path(&timeline.id);
        let (reader, position) = BackupFileReader::open::<BackupPosition>(&source.target, &path, segment.size).await?;
        reader.verify_checksums().await.map(|()| position)
    });
    let digest = |position: &BackupPosition| {
        position
            .keys
            .clone()
            .filter(|_| position.revision == plan.summary.revision)
    };
    let of_head = timeline.head.as_ref().and_then(|head| digest(&head.position));
    let last = positions
        .buffered(PREFETCH_SEGMENTS)
        .try_fold(of_head, async |found, position| Ok(digest(&position).or(found)));
    Ok(Restored::Digest(last.await?))
}
