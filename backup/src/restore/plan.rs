//! Chooses the revision and the backup objects that a restore uses.

use super::goal::{Goal, RestorePoint};
use super::replay::read_segment;
use super::{RestoreOutcome, SourceBackup};
use crate::catalog::{BackupChain, BackupTimeline, ListedBackupFile, PointInTime, users};
use crate::format::name::{FullBackupName, NOT_SYNCED, SegmentName};
use crate::format::record::BackupRecord;
use crate::{Result, Timestamp};
use std::time::Duration;

/// A restore by time warns if the next revision may have been committed more than this before that time.
const UNCERTAINTY_MAX: Duration = Duration::from_secs(5);

pub struct RestorePlan {
    pub summary: RestoreOutcome,
    pub full: ListedBackupFile<FullBackupName>,
    /// The backup segments after the full backup. The first `required` reach the restore point; the rest are read only
    /// for lease TTLs.
    pub segments: Vec<ListedBackupFile<SegmentName>>,
    pub required: usize,
    /// The restore ignores lease grants and revocations recorded after this goal's time.
    pub goal: Goal,
}

impl RestorePlan {
    pub async fn new(source: &SourceBackup, timeline: &BackupTimeline, goal: impl Into<Goal>) -> Result<RestorePlan> {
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
                let (revision, unobserved) = revision_at(source, &timeline.id, &chain, &goal).await?;
                warnings.extend(unobserved.and_then(|unobserved| unobserved.warning(revision, time)));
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
        })
    }

    /// The number of bytes that one pass over this restore plan's backup objects reads.
    pub fn size(&self) -> u64 {
        let segments = self.segments[..self.required].iter().map(|segment| segment.size);
        self.full.size + segments.sum::<u64>()
    }

    /// If users or roles may have changed between the full backup and the goal, the last moment before that.
    pub async fn last_whole_moment(&self, source: &SourceBackup) -> Result<Option<PointInTime>> {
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

/// A time during which revisions may have been committed that the backup received only at its end.
struct Unobserved {
    from: Timestamp,
    /// `None` if the clock period ended first.
    to: Option<Timestamp>,
}

impl Unobserved {
    fn warning(&self, revision: i64, time: Timestamp) -> Option<String> {
        let from = match self.from > NOT_SYNCED {
            true => self.from.to_string(),
            false => "an unknown time".to_string(),
        };
        let to = (self.to).map_or("a restart or a clock step".to_string(), |to| to.to_string());
        (time.since(self.from) > UNCERTAINTY_MAX).then(|| {
            format!(
                "the backup was not following the cluster from {from} to {to}, so revisions after {revision} may be \
                 older than {time}; they are not included, but can be restored with --to-revision"
            )
        })
    }
}

/// The last revision that the backup had received by the goal's time. A later commit is therefore never included.
async fn revision_at(
    source: &SourceBackup,
    timeline: &str,
    chain: &BackupChain,
    goal: &Goal,
) -> Result<(i64, Option<Unobserved>)> {
    let (mut revision, mut synced) = (chain.full.name.revision, NOT_SYNCED);
    for segment @ ListedBackupFile { name, .. } in &chain.segments {
        if goal.compare(name.sequence, name.sealed).is_le() || name.after == name.last {
            revision = revision.max(name.last);
        } else {
            for record in read_segment(&source.target, timeline, *segment, &source.identities).await? {
                let BackupRecord::Revision(next) = record else { continue };
                if goal.compare(name.sequence, Timestamp(next.time)).is_gt() && next.revision > revision {
                    let (from, to) = (Timestamp(next.not_before), Some(Timestamp(next.time)));
                    return Ok((revision, Some(Unobserved { from, to })));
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
            return Ok((revision, Some(Unobserved { from: synced, to: None })));
        }
    }
    Ok((revision, None))
}
