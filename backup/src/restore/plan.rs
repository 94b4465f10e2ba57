//! Chooses the revision and the backup objects that a restore uses.

use super::goal::{Goal, RestorePoint};
use super::segment::read_segment;
use super::{RestoreOutcome, SourceBackup};
use crate::catalog::{BackupChain, BackupTimeline, ListedBackupFile, users};
use crate::format::name::{FullBackupName, NOT_SYNCED, SegmentName};
use crate::format::record::{BackupRecord, RevisionRecord};
use crate::{Moment, Result, Timestamp};
use std::time::Duration;

/// A restore by time warns if the next revision may have been committed more than this before that time.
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
    /// Whether the cluster was fenced at the end of the timeline.
    pub is_fenced: bool,
}

impl RestorePlan {
    pub(crate) async fn new(
        source: &SourceBackup,
        timeline: &BackupTimeline,
        goal: impl Into<Goal>,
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
                "the timeline has no readable head, so revisions later than {} may be missing from it",
                chain.last.revision
            ));
        }
        let revision = match goal.point {
            RestorePoint::Latest => chain.last.revision,
            RestorePoint::Revision(revision) => revision,
            RestorePoint::Time(time) => {
                let (revision, uncertainty) = revision_at(source, &timeline.id, &chain, &goal).await?;
                warnings.extend(uncertainty.and_then(|uncertainty| uncertainty.warning(revision, time)));
                revision
            }
        };
        let covers = |ListedBackupFile { name, .. }: &ListedBackupFile<SegmentName>| match goal.point {
            RestorePoint::Latest => false,
            RestorePoint::Revision(_) => name.last >= revision,
            RestorePoint::Time(_) => name.last >= revision && goal.compare(name.sequence, name.synced).is_ge(),
        };
        let required = match goal.point {
            RestorePoint::Revision(_) if revision == chain.full.name.revision => 0,
            _ => (chain.segments.iter().position(covers)).map_or(chain.segments.len(), |index| index + 1),
        };
        let summary = RestoreOutcome {
            timeline: timeline.id.clone(),
            cluster_id: timeline.cluster_id(),
            revision,
            compact_revision: timeline.compact_revision_for(revision),
            warnings,
        };
        Ok(RestorePlan {
            summary,
            full: chain.full,
            segments: chain.segments,
            required,
            goal,
            is_fenced: timeline.head.as_ref().is_some_and(|head| head.is_fenced),
        })
    }

    /// The number of bytes that one pass over this restore plan's backup objects reads.
    pub(super) fn size(&self) -> u64 {
        let segments = self.segments[..self.required].iter().map(|segment| segment.size);
        self.full.size + segments.sum::<u64>()
    }

    /// If users or roles may have changed between the full backup and the goal, the last moment before that.
    pub(super) async fn last_whole_moment(&self, source: &SourceBackup) -> Result<Option<Moment>> {
        let is_before_goal = |ListedBackupFile { name, .. }: &ListedBackupFile<SegmentName>| {
            name.after < self.summary.revision || self.goal.compare(name.sequence, name.synced).is_lt()
        };
        let count = (self.segments[..self.required].iter().rposition(is_before_goal)).map_or(0, |index| index + 1);
        users::last_whole_moment(
            &source.target,
            &self.summary.timeline,
            self.full,
            &self.segments[..count],
        )
        .await
    }
}

/// Why revisions after the chosen one may have been committed before the goal's time.
enum Uncertainty {
    /// The backup received the revisions of this time only at its end. `to` is `None` if the clock period ended first.
    Unobserved { from: Timestamp, to: Option<Timestamp> },
    /// After its clock had been ahead, an early backup gave this time to all revisions until the clock reached it.
    Frozen(Timestamp),
}

impl Uncertainty {
    /// The uncertainty before `next`, the first revision with a time after the goal's.
    fn before(next: &RevisionRecord, segment: &SegmentName) -> Uncertainty {
        let (from, to) = (Timestamp(next.not_before), Timestamp(next.time));
        // A poll takes time, so a running clock shows a later time after it than at its start.
        match from == to || segment.synced == segment.sealed {
            true => Uncertainty::Frozen(to),
            false => Uncertainty::Unobserved { from, to: Some(to) },
        }
    }

    fn warning(&self, revision: i64, time: Timestamp) -> Option<String> {
        let cause = match *self {
            Uncertainty::Frozen(at) => format!("the backup's times stood still at {at} after its clock was set back"),
            Uncertainty::Unobserved { from, .. } if time.since(from) <= UNCERTAINTY_MAX => return None,
            Uncertainty::Unobserved { from, to } => {
                let from = match from > NOT_SYNCED {
                    true => from.to_string(),
                    false => "an unknown time".to_string(),
                };
                let to = to.map_or("a restart or a clock step".to_string(), |to| to.to_string());
                format!("the backup was not following the cluster from {from} to {to}")
            }
        };
        Some(format!(
            "{cause}, so revisions after {revision} may be older than {time}; they are not included, but can be \
             restored with --to-revision"
        ))
    }
}

/// The last revision that the backup had received by the goal's time. A later commit is therefore never included.
async fn revision_at(
    source: &SourceBackup,
    timeline: &str,
    chain: &BackupChain,
    goal: &Goal,
) -> Result<(i64, Option<Uncertainty>)> {
    let (mut revision, mut synced) = (chain.full.name.revision, NOT_SYNCED);
    for segment @ ListedBackupFile { name, .. } in &chain.segments {
        if goal.compare(name.sequence, name.sealed).is_le() || name.after == name.last {
            revision = revision.max(name.last);
        } else {
            for record in read_segment(&source.target, timeline, *segment, &source.identities).await? {
                let BackupRecord::Revision(next) = record else { continue };
                if goal.compare(name.sequence, Timestamp(next.time)).is_gt() && next.revision > revision {
                    return Ok((revision, Some(Uncertainty::before(&next, name))));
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
