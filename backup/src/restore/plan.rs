//! Chooses the backup timeline, the revision and the backup objects that a restore uses.

use super::replay::read_segment;
use super::{RestoreOutcome, RestorePoint, SourceBackup};
use crate::catalog::{BackupChain, BackupTimeline, ListedBackupFile, PointInTime};
use crate::format::name::{FullBackupName, SegmentName, timeline_number};
use crate::format::record::BackupRecord;
use crate::{Error, Result, Timestamp};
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
    /// The restore ignores lease grants and revocations recorded after this time.
    pub time: Timestamp,
}

impl RestorePoint {
    fn is_before(self, moment: PointInTime) -> bool {
        match self {
            RestorePoint::Latest => false,
            RestorePoint::Revision(revision) => revision < moment.revision,
            RestorePoint::Time(time) => time < moment.time,
        }
    }

    fn is_after(self, moment: PointInTime) -> bool {
        match self {
            RestorePoint::Latest => false,
            RestorePoint::Revision(revision) => revision > moment.revision,
            RestorePoint::Time(time) => time > moment.time,
        }
    }

    fn describe(self) -> String {
        match self {
            RestorePoint::Latest => "the end of the backup".to_string(),
            RestorePoint::Revision(revision) => format!("revision {revision}"),
            RestorePoint::Time(time) => time.to_string(),
        }
    }
}

/// Selects the backup timeline to restore from. Gaps are ignored, so that damage never selects another history.
pub fn select_timeline(
    mut timelines: Vec<BackupTimeline>,
    wanted: Option<&str>,
    goal: RestorePoint,
) -> Result<BackupTimeline> {
    if let Some(wanted) = wanted {
        let number = wanted.parse().ok();
        timelines.retain(|timeline| timeline.id == wanted || timeline_number(&timeline.id) == number);
        if timelines.is_empty() {
            let message = format!("the backup has no timeline {wanted:?}; see `ringctl backup list`");
            return Err(Error::NotRestorable(message));
        }
    }
    let has_goal = |timeline: &BackupTimeline| {
        let newest = timeline
            .head
            .as_ref()
            .and_then(|head| FullBackupName::parse(&timeline.id, head.full.as_ref()?));
        let first = timeline.fulls.first().map(|full| full.name).or(newest);
        first.is_some_and(|full| !goal.is_before(PointInTime::of_full(&full))) && !goal.is_after(timeline.end())
    };
    let matching: Vec<usize> = (0..timelines.len()).filter(|n| has_goal(&timelines[*n])).collect();
    match (&matching[..], goal) {
        ([], _) => Err(not_restorable(&timelines, goal)),
        ([index], _) | ([.., index], RestorePoint::Latest) => Ok(timelines.swap_remove(*index)),
        _ => {
            let ids: Vec<&str> = matching.iter().map(|index| timelines[*index].id.as_str()).collect();
            Err(Error::NotRestorable(format!(
                "{} is in several timelines ({}); choose one with --timeline, see `ringctl backup list`",
                goal.describe(),
                ids.join(", ")
            )))
        }
    }
}

/// Explains why the requested revision or time cannot be restored, and names the nearest one that can.
fn not_restorable(timelines: &[BackupTimeline], goal: RestorePoint) -> Error {
    let spans: Vec<_> = timelines.iter().flat_map(BackupTimeline::spans).collect();
    let earlier = spans.iter().rfind(|span| !goal.is_before(span.last));
    let mut reasons = Vec::new();
    match (earlier, spans.first()) {
        (Some(span), _) => {
            reasons.push(span.gap.clone().unwrap_or("the backup does not cover it".to_string()));
            reasons.push(format!("the last restorable moment before it is {}", span.last));
        }
        (None, Some(span)) => reasons.push(format!("the first restorable moment is {}", span.first)),
        (None, None) => reasons.push("there is no usable full backup".to_string()),
    }
    for problem in timelines.iter().flat_map(BackupTimeline::problems) {
        if !problem.starts_with(&reasons[0]) {
            reasons.push(format!("also, {problem}"));
        }
    }
    Error::NotRestorable(format!("cannot restore {}: {}", goal.describe(), reasons.join("; ")))
}

impl RestorePlan {
    pub async fn new(source: &SourceBackup, timeline: &BackupTimeline, goal: RestorePoint) -> Result<RestorePlan> {
        let has_goal = |chain: &BackupChain| match goal {
            RestorePoint::Latest => chain.gap.is_none(),
            _ => !goal.is_before(PointInTime::of_full(&chain.full.name)) && !goal.is_after(chain.last),
        };
        let chain = timeline.chains().rfind(has_goal);
        let chain = chain.ok_or_else(|| not_restorable(std::slice::from_ref(timeline), goal))?;
        let damaged = timeline.damaged.values();
        let mut warnings: Vec<String> = damaged
            .map(|problem| format!("{problem}; restored without it"))
            .collect();
        if matches!(goal, RestorePoint::Latest) && timeline.head.is_none() {
            warnings.push(format!(
                "the timeline has no readable head, so revisions later than {} may be missing from it",
                chain.last.revision
            ));
        }
        let (revision, time) = match goal {
            RestorePoint::Latest => (chain.last.revision, Timestamp(i64::MAX)),
            RestorePoint::Revision(revision) => (revision, Timestamp(i64::MAX)),
            RestorePoint::Time(time) => (revision_at(source, timeline, &chain, time, &mut warnings).await?, time),
        };
        let covers = |segment: &ListedBackupFile<SegmentName>| match goal {
            RestorePoint::Latest => false,
            RestorePoint::Revision(_) => segment.name.last >= revision,
            RestorePoint::Time(_) => segment.name.last >= revision && segment.name.synced >= time,
        };
        let required = match goal {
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
            time,
        })
    }

    /// The number of bytes that one pass over this restore plan's backup objects reads.
    pub fn size(&self) -> u64 {
        let segments = self.segments[..self.required].iter().map(|segment| segment.size);
        self.full.size + segments.sum::<u64>()
    }
}

/// The last revision that the backup had received by `time`. A later commit is therefore never included.
async fn revision_at(
    source: &SourceBackup,
    timeline: &BackupTimeline,
    chain: &BackupChain,
    time: Timestamp,
    warnings: &mut Vec<String>,
) -> Result<i64> {
    let mut revision = chain.full.name.revision;
    for segment in &chain.segments {
        if segment.name.sealed <= time {
            revision = revision.max(segment.name.last);
            continue;
        }
        for record in read_segment(&source.target, &timeline.id, *segment, &source.identities).await? {
            let BackupRecord::Revision(next) = record else { continue };
            if next.time <= time.0 || next.revision <= revision {
                revision = revision.max(next.revision);
                continue;
            }
            let (from, to) = (Timestamp(next.not_before), Timestamp(next.time));
            if time.since(from) > UNCERTAINTY_MAX {
                warnings.push(format!(
                    "the backup was not following the cluster from {from} to {to}, so revisions after {revision} may \
                     be older than {time}; they are not included, but can be restored with --to-revision"
                ));
            }
            return Ok(revision);
        }
        if segment.name.synced >= time {
            break;
        }
    }
    Ok(revision)
}
