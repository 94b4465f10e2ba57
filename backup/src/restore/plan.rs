//! Chooses the revision and the backup objects that a restore uses.

use super::goal::{Goal, RestorePoint};
use super::segment::read_segment;
use super::whole::{self, Coverage, Scope, Shortfall, StaleUsers};
use super::{RestoreOutcome, SourceBackup};
use crate::catalog::{BackupChain, BackupTimeline, ListedBackupFile};
use crate::format::name::{FullBackupName, NOT_SYNCED, PeriodStart, SegmentName};
use crate::format::record::{BackupRecord, RevisionRecord};
use crate::{Error, Result, Timestamp};
use std::time::Duration;

/// Where no segment records a gap, a time is refused if the last poll before it was longer ago than this.
const UNCERTAINTY_MAX: Duration = Duration::from_secs(5);

pub(crate) struct RestorePlan {
    pub summary: RestoreOutcome,
    pub full: ListedBackupFile<FullBackupName>,
    /// The backup segments after the full backup. The first `required` reach the restore point; the rest are read only
    /// for metadata changes.
    pub segments: Vec<ListedBackupFile<SegmentName>>,
    pub required: usize,
    /// The restore ignores metadata changes after this goal's time.
    pub goal: Goal,
    /// Whether the plan has all that its scope needs.
    pub is_whole: bool,
    /// Whether the cluster was fenced at the end of the timeline.
    pub is_fenced: bool,
}

impl RestorePlan {
    pub(crate) async fn new(
        source: &SourceBackup,
        timeline: &BackupTimeline,
        goal: impl Into<Goal>,
        scope: Scope,
    ) -> Result<RestorePlan> {
        let goal = goal.into();
        let chain = timeline.chains().rfind(|chain| goal.is_in(chain));
        let chain = chain.ok_or_else(|| goal.point.not_restorable(std::slice::from_ref(timeline)))?;
        let damaged = timeline.damaged.values();
        let mut warnings: Vec<String> = damaged
            .map(|problem| format!("{problem}; restored without it"))
            .collect();
        if matches!(goal.point, RestorePoint::Latest) && timeline.head.is_none() {
            warnings.push(format!(
                "the timeline has no readable head, so revisions later than {} may be missing from it{}",
                chain.last.revision, timeline.advice_on_deletions
            ));
        }
        let (revision, uncertainty) = match goal.point {
            RestorePoint::Latest => (chain.last.revision, None),
            RestorePoint::Revision(revision) => (revision, None),
            RestorePoint::Time(_) => revision_at(source, &timeline.id, &chain, &goal).await?,
        };
        let required = required_segments(&chain, &goal, revision, scope);
        let coverage = Coverage {
            gaps: chain.gaps(&source.target, &timeline.id, required).await?,
            chain: &chain,
        };
        let mut plan = RestorePlan {
            summary: RestoreOutcome {
                timeline: timeline.id.clone(),
                cluster_id: timeline.cluster_id(),
                revision,
                compact_revision: 0,
                warnings,
            },
            full: chain.full,
            segments: chain.segments.clone(),
            required,
            goal,
            is_whole: true,
            is_fenced: timeline.head.as_ref().is_some_and(|head| head.is_fenced),
        };
        plan.make_whole(&coverage, scope)?;
        if let (Some(uncertainty), RestorePoint::Time(time)) = (uncertainty, plan.goal.point) {
            plan.summary.warnings.extend(uncertainty.check(revision, time)?);
        }
        plan.summary.compact_revision = timeline.compact_revision_for(plan.summary.revision);
        Ok(plan)
    }

    /// The number of bytes that one pass over this restore plan's backup objects reads.
    pub(super) fn size(&self) -> u64 {
        let segments = self.segments[..self.required].iter().map(|segment| segment.size);
        self.full.size + segments.sum::<u64>()
    }

    /// Refuses a moment that is not whole. The latest moment gives way to the latest whole one.
    fn make_whole(&mut self, coverage: &Coverage<'_>, scope: Scope) -> Result<()> {
        let point = self.goal.point;
        let (gap, stale_users) = match (coverage.gap_at(&self.goal, self.summary.revision), scope) {
            (Some(Shortfall::Revision(gap)), _) => {
                return Err(point.refuse(&format!("{gap}; choose one of those revisions with --to-revision")));
            }
            (Some(Shortfall::Metadata(gap)), Scope::All(stale_users)) => (gap, stale_users),
            (None, _) | (_, Scope::Keys) => return Ok(()),
        };
        let whole = coverage.last_whole_before(&gap);
        match (point, stale_users) {
            (RestorePoint::Revision(revision), _) if revision == self.full.name.revision => {}
            (_, StaleUsers::Warn) => {
                self.is_whole = false;
                self.summary.warnings.push(format!(
                    "{gap}; leases, users, roles and quotas are whole only as of {whole}; later changes to them are \
                     missing, or lack their revisions"
                ));
                return Ok(());
            }
            (RestorePoint::Latest, _) if coverage.ends_near(whole) => self.summary.warnings.push(format!(
                "restored the latest whole moment, {whole}; {gap}; with --allow-stale-users, the keys are those of \
                 revision {}",
                self.summary.revision
            )),
            _ => {
                return Err(Error::NotWhole(format!(
                    "cannot restore {point}: {gap}, so deleted users or permissions could return; the last moment that \
                     can be restored whole is {whole}; restore that revision with --to-revision, or pass \
                     --allow-stale-users"
                )));
            }
        }
        self.summary.revision = self.summary.revision.min(whole.revision);
        // A full backup is whole by itself, whatever its segments lack.
        if coverage
            .gaps
            .iter()
            .any(|gap| gap.lacks_metadata_of(self.summary.revision))
        {
            self.segments.clear();
            self.required = 0;
        }
        Ok(())
    }
}

/// How many of a chain's segments it takes to have all of a moment, and to know its gaps.
fn required_segments(chain: &BackupChain, goal: &Goal, revision: i64, scope: Scope) -> usize {
    let mut names = chain.segments.iter().map(|segment| &segment.name);
    let last = match (goal.point, scope) {
        (RestorePoint::Latest, _) => None,
        (RestorePoint::Revision(_), Scope::Keys) if revision == chain.full.name.revision => return 0,
        (RestorePoint::Revision(_), Scope::Keys) => names.position(|name| name.last >= revision),
        // The metadata can change for as long as the cluster has the revision.
        (RestorePoint::Revision(_), Scope::All(_)) => names.position(|name| name.polled() > revision),
        (RestorePoint::Time(_), _) => {
            let sequence = whole::first_poll_after(chain, goal).unwrap_or(u64::MAX);
            names.position(|name| name.sequence >= sequence && name.last >= revision)
        }
    };
    last.map_or(chain.segments.len(), |index| index + 1)
}

/// Why revisions after the chosen one may have been committed before the goal's time, although no segment says so.
enum Uncertainty {
    /// The backup received the revisions of this time only at its end. `to` is `None` if the clock period ended first.
    Unobserved { from: Timestamp, to: Option<Timestamp> },
    /// After its clock had been ahead, an early backup gave this time to all revisions until the clock reached it.
    Frozen(Timestamp),
}

impl Uncertainty {
    /// The uncertainty before `next`, the first revision with a time after the goal's. `restart` is when a process last
    /// resumed the timeline before it.
    fn before(next: &RevisionRecord, segment: &SegmentName, restart: Timestamp) -> Option<Uncertainty> {
        let (from, to) = (Timestamp(next.not_before), Timestamp(next.time));
        if segment.polled.is_some() {
            None
        } else if from == to || segment.synced == segment.sealed {
            // A poll takes time, so a running clock shows a later time after it than at its start.
            Some(Uncertainty::Frozen(to))
        } else {
            let is_interrupted = from < restart || to.since(from) > UNCERTAINTY_MAX;
            is_interrupted.then_some(Uncertainty::Unobserved { from, to: Some(to) })
        }
    }

    /// Refuses a time that the backup has not observed. Returns a warning if it cannot tell.
    fn check(&self, revision: i64, time: Timestamp) -> Result<Option<String>> {
        match *self {
            Uncertainty::Frozen(at) => Ok(Some(format!(
                "the backup's times stood still at {at} after its clock was set back, so revisions after {revision} \
                 may be older than {time}; they are not included, but can be restored with --to-revision"
            ))),
            Uncertainty::Unobserved { from, to }
                if time <= from || to.is_none() && time.since(from) <= UNCERTAINTY_MAX =>
            {
                Ok(None)
            }
            Uncertainty::Unobserved { from, to } => {
                let from = if from > NOT_SYNCED {
                    from.to_string()
                } else {
                    "an unknown time".to_string()
                };
                let to = to.map_or("a restart or a clock step".to_string(), |to| to.to_string());
                Err(RestorePoint::Time(time).refuse(&format!(
                    "the backup was not following the cluster from {from} to {to}, so revisions after {revision} may \
                     be older than that time; choose a revision with --to-revision"
                )))
            }
        }
    }
}

/// The last revision that the backup knew of by the goal's time. A later commit is therefore never included.
async fn revision_at(
    source: &SourceBackup,
    timeline: &str,
    chain: &BackupChain,
    goal: &Goal,
) -> Result<(i64, Option<Uncertainty>)> {
    let (mut revision, mut synced) = (chain.full.name.revision, NOT_SYNCED);
    let mut restart = Timestamp(0);
    for segment @ ListedBackupFile { name, .. } in &chain.segments {
        if let Some(cause) = name.period_start() {
            restart = if cause == PeriodStart::Restart {
                name.sealed
            } else {
                Timestamp(0)
            };
        }
        if goal.compare(name.sequence, name.sealed).is_le() || name.after == name.last {
            revision = revision.max(name.last);
        } else {
            for record in read_segment(&source.target, timeline, *segment, &source.identities).await? {
                let BackupRecord::Revision(next) = record else { continue };
                if goal.compare(name.sequence, Timestamp(next.time)).is_gt() && next.revision > revision {
                    return Ok((revision, Uncertainty::before(&next, name, restart)));
                }
                revision = revision.max(next.revision);
            }
        }
        if goal.sequences.contains(&name.sequence) {
            synced = synced.max(name.synced);
        }
        if goal.compare(name.sequence, name.synced).is_ge() {
            break;
        }
        if name.sequence + 1 >= goal.sequences.end {
            return Ok((revision, Some(Uncertainty::Unobserved { from: synced, to: None })));
        }
    }
    Ok((revision, None))
}
