//! Chooses the timeline and the clock period of a restore point, and refuses where that would be a guess.
//!
//! Missing objects are ignored here, so that damage never selects another history.

use super::goal::{Goal, RestorePoint};
use super::plan::RestorePlan;
use super::{Scope, SourceBackup, StaleUsers};
use crate::catalog::periods::ClockPeriod;
use crate::catalog::{BackupTimeline, Extent, listing};
use crate::format::name::{PeriodStart, timeline_number};
use crate::format::rows::RowDigests;
use crate::{Error, Recipients, Result, Timestamp};

pub(crate) struct Selection {
    pub timeline: BackupTimeline,
    pub goal: Goal,
    pub warnings: Vec<String>,
}

/// A goal in the timeline with this index.
type Candidate = (usize, Goal);

pub(super) async fn select(source: &SourceBackup, point: RestorePoint) -> Result<Selection> {
    let extent = match point {
        RestorePoint::Latest => Extent::Latest,
        RestorePoint::Revision(_) | RestorePoint::Time(_) => Extent::All,
    };
    let mut timelines = listing::load_some(&source.target, extent).await?;
    if let Some(wanted) = &source.timeline {
        let number = wanted.parse().ok();
        timelines.retain(|timeline| timeline.id == *wanted || timeline_number(&timeline.id) == number);
        if timelines.is_empty() {
            let message = format!("the backup has no timeline {wanted:?}; see `ringctl backup list`");
            return Err(Error::NotRestorable(message));
        }
    }
    let mut warnings = Vec::new();
    let (index, goal) = match point {
        RestorePoint::Time(time) => select_time(source, &timelines, time, &mut warnings).await?,
        _ => (select_timeline(&timelines, point)?, point.into()),
    };
    if let (RestorePoint::Latest, Some(newest)) = (point, timelines[index + 1..].last()) {
        warnings.push(format!("the newer timeline {} has no full backup yet", newest.id));
    }
    warnings.extend(check_break(&timelines[..index], &timelines[index], point)?);
    Ok(Selection {
        timeline: timelines.swap_remove(index),
        goal,
        warnings,
    })
}

/// The timeline of a revision, or the newest one with a full backup.
fn select_timeline(timelines: &[BackupTimeline], point: RestorePoint) -> Result<usize> {
    let has_point = |timeline: &BackupTimeline| match (timeline.first_full(), point) {
        (Some(full), RestorePoint::Revision(revision)) => (full.revision..=timeline.end().revision).contains(&revision),
        (full, _) => full.is_some(),
    };
    let matching: Vec<usize> = (0..timelines.len()).filter(|n| has_point(&timelines[*n])).collect();
    match (&matching[..], point) {
        ([], _) => Err(point.not_restorable(timelines)),
        ([index], _) | ([.., index], RestorePoint::Latest) => Ok(*index),
        _ => Err(in_several_timelines(timelines, matching, point)),
    }
}

fn in_several_timelines(timelines: &[BackupTimeline], mut indexes: Vec<usize>, point: RestorePoint) -> Error {
    indexes.dedup();
    let ids: Vec<&str> = indexes.iter().map(|index| timelines[*index].id.as_str()).collect();
    Error::NotRestorable(format!(
        "{point} is in several timelines ({}); choose one with --timeline, see `ringctl backup list`",
        ids.join(", ")
    ))
}

/// Returns a warning if the history broke before `selected`. The end of a timeline that is behind an earlier one is
/// refused, because that is what a cluster looks like after it has lost its data.
fn check_break(earlier: &[BackupTimeline], selected: &BackupTimeline, point: RestorePoint) -> Result<Option<String>> {
    let ends = (earlier.iter()).filter_map(|timeline| Some((&timeline.id, timeline.spans().pop()?.last)));
    let ends: Vec<_> = ends.collect();
    let (Some(previous), Some(furthest)) = (ends.last(), ends.iter().max_by_key(|(_, last)| last.revision)) else {
        return Ok(None);
    };
    let cause = selected.origin().map_or(String::new(), |reason| format!(" ({reason})"));
    let mut text = format!(
        "the history broke before timeline {}{cause}; the last moment before that is {}, in timeline {}",
        selected.id, previous.1, previous.0
    );
    if furthest != previous {
        text += &format!("; timeline {} reaches {}", furthest.0, furthest.1);
    }
    let revision = selected.end().revision;
    if matches!(point, RestorePoint::Latest) && revision < furthest.1.revision {
        return Err(point.refuse(&format!(
            "{text}; the cluster has since reached only revision {revision}, so it may have lost its data; pass \
             --timeline {} for the state before the break, or --timeline {} for the state after it",
            furthest.0, selected.id
        )));
    }
    Ok(Some(text))
}

/// The clock periods of all timelines, in the order in which they occurred, each with the index of its timeline.
struct Periods(Vec<(usize, ClockPeriod)>);

impl Periods {
    fn covering(&self, time: Timestamp) -> Vec<Candidate> {
        let covering = (self.0.iter()).filter(|(_, period)| (period.first.time..=period.last).contains(&time));
        let point = RestorePoint::Time(time);
        let candidate = |(index, period): &(usize, ClockPeriod)| {
            let sequences = period.sequences.clone();
            (*index, Goal { point, sequences })
        };
        covering.map(candidate).collect()
    }

    /// The consecutive periods of one timeline that `time` lies between, where the later one starts for `cause`.
    fn around(&self, time: Timestamp, cause: PeriodStart) -> impl Iterator<Item = (usize, &ClockPeriod, &ClockPeriod)> {
        let pairs = self.0.windows(2).map(|pair| (pair[1].0, &pair[0].1, &pair[1].1));
        pairs.filter(move |(_, before, after)| {
            after.cause == Some(cause) && before.last < time && time < after.first.time
        })
    }

    /// The times when no process ran. Both neighbouring periods together are in order.
    fn stopped_at(&self, time: Timestamp) -> Vec<Candidate> {
        let point = RestorePoint::Time(time);
        let candidate = |(index, before, after): (usize, &ClockPeriod, &ClockPeriod)| {
            let sequences = before.sequences.start..after.sequences.end;
            (index, Goal { point, sequences })
        };
        self.around(time, PeriodStart::Restart).map(candidate).collect()
    }
}

async fn select_time(
    source: &SourceBackup,
    timelines: &[BackupTimeline],
    time: Timestamp,
    warnings: &mut Vec<String>,
) -> Result<Candidate> {
    let point = RestorePoint::Time(time);
    let of_timeline = |index: usize| {
        timelines[index]
            .periods()
            .into_iter()
            .map(move |period| (index, period))
    };
    let periods = Periods((0..timelines.len()).flat_map(of_timeline).collect());
    let (covering, stopped) = (periods.covering(time), periods.stopped_at(time));
    let is_repeated = covering.len() + stopped.len() > 1;
    let mut candidates = if covering.is_empty() { stopped } else { covering };
    let newest = periods.0.last().map(|(_, period)| period);
    // The clock has yet to reach this time again, and the backup may have stopped before it did.
    let is_after_end = newest.is_some_and(|newest| newest.first.time.max(newest.last) < time);
    if candidates.len() > 1 || is_after_end && !candidates.is_empty() {
        check_agreement(source, timelines, &candidates, is_after_end).await?;
    }
    if is_repeated {
        warnings.push(format!(
            "the backup's clock stepped and passed {time} more than once; check that the restored revision is the \
             intended one"
        ));
    }
    if let Some(candidate) = candidates.pop() {
        return Ok(candidate);
    }
    Err(match periods.around(time, PeriodStart::ClockStep).last() {
        Some((_, before, after)) if !is_after_end => point.refuse(&format!(
            "the backup's clock never showed this time, because it stepped from {} to {} at revision {}; restore by \
             --to-revision",
            before.last, after.first.time, after.first.revision
        )),
        _ => point.not_restorable(timelines),
    })
}

/// Fails unless all the moments that a time can mean have the same revision and the same users.
async fn check_agreement(
    source: &SourceBackup,
    timelines: &[BackupTimeline],
    candidates: &[Candidate],
    is_after_end: bool,
) -> Result<()> {
    let (first, point) = (candidates[0].0, candidates[0].1.point);
    if candidates.iter().any(|(index, _)| *index != first) {
        let indexes = candidates.iter().map(|(index, _)| *index).collect();
        return Err(in_several_timelines(timelines, indexes, point));
    }
    let (timeline, mut meanings, mut previous) = (&timelines[first], Vec::new(), None);
    for (_, goal) in candidates {
        match state_at(source, timeline, goal).await {
            Ok(state) => match previous.replace(state.clone()) {
                Some(other) if other == state => {}
                Some(other) if other.0 == state.0 => meanings.push("that revision with other users".to_string()),
                _ => meanings.push(format!("revision {} of timeline {}", state.0, timeline.id)),
            },
            Err(Error::Damaged { .. } | Error::NotRestorable(_)) => {
                meanings.push("a moment that is in a gap or has damaged objects".to_string());
            }
            Err(error) => return Err(error),
        }
    }
    meanings.extend(is_after_end.then(|| "a moment after the end of the backup".to_string()));
    match meanings.len() {
        1 => Ok(()),
        _ => Err(point.refuse(&format!(
            "the time is ambiguous, because the backup's clock stepped; it can mean {}; restore by --to-revision",
            meanings.join(", or ")
        ))),
    }
}

/// The revision of a goal, and the digests of its users, roles and quotas if they are whole.
async fn state_at(source: &SourceBackup, timeline: &BackupTimeline, goal: &Goal) -> Result<(i64, Option<RowDigests>)> {
    let plan = RestorePlan::new(source, timeline, goal.clone(), Scope::All(StaleUsers::Warn)).await?;
    let rows = source.summarize(&plan, &Recipients::default()).await?.rows;
    Ok((
        plan.summary.revision,
        plan.is_whole.then(|| rows.digests(&Recipients::default())),
    ))
}
