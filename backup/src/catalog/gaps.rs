//! The gaps of a timeline: the moments that the backup has revisions for, but cannot restore exactly.

use super::{BackupChain, BackupTimeline, users};
use crate::format::name::{Lack, NOT_SYNCED, SegmentName};
use crate::{BackupTarget, Moment, Result};
use std::fmt;

/// The moments between two polls, which are themselves whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    pub after: Moment,
    /// `None` if the gap lasts to the end of the backup.
    pub until: Option<Moment>,
    pub lack: Lack,
    /// The sequence number of the segment that records it. Those before it are from before its end.
    pub(crate) sequence: u64,
}

impl Gap {
    fn of(name: &SegmentName) -> Option<Gap> {
        let (revision, lack) = name.gap?;
        let until = Moment {
            revision,
            time: name.sealed,
        };
        Some(Gap {
            after: Moment {
                revision: name.polled(),
                time: name.synced,
            },
            until: (lack != Lack::Users).then_some(until),
            lack,
            sequence: name.sequence,
        })
    }

    /// Whether the backup lacks the leases, users, roles or quotas of a revision.
    pub(crate) fn lacks_metadata_of(&self, revision: i64) -> bool {
        let is_inside = revision > self.after.revision && self.until.is_none_or(|until| revision < until.revision);
        is_inside && self.lack != Lack::Times
    }

    /// Whether a revision was committed at an unknown time within the gap.
    pub(crate) fn lacks_time_of(&self, revision: i64) -> bool {
        revision > self.after.revision && self.until.is_some_and(|until| revision <= until.revision)
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let after = if self.after.time > NOT_SYNCED {
            self.after.to_string()
        } else {
            format!("revision {}", self.after.revision)
        };
        match (self.lack, self.until) {
            (Lack::Users, _) => write!(
                formatter,
                "users or roles changed after {after}, and only a later full backup can have them"
            ),
            (Lack::Times, Some(until)) => write!(
                formatter,
                "the backup was not following the cluster from {after} to {until}"
            ),
            (_, Some(until)) => write!(
                formatter,
                "the backup was not following the cluster from {after} to {until}, and lacks the changes of leases, \
                 users, roles and quotas in between"
            ),
            (_, None) => write!(
                formatter,
                "the backup has not read the leases, users, roles and quotas after {after}"
            ),
        }
    }
}

impl BackupChain {
    /// The gaps that the first `count` segments record, and the one after the last poll.
    pub(crate) async fn gaps(&self, target: &BackupTarget, timeline: &str, count: usize) -> Result<Vec<Gap>> {
        let segments = &self.segments[..count];
        let change = users::first_change(target, timeline, self.full, segments).await?;
        let unnamed = change.map(|(after, sequence)| Gap {
            after,
            until: None,
            lack: Lack::Users,
            sequence,
        });
        let named = segments.iter().filter_map(|segment| Gap::of(&segment.name));
        let tail = Gap {
            after: self.last_poll(),
            until: None,
            lack: Lack::Metadata,
            sequence: u64::MAX,
        };
        Ok(unnamed.into_iter().chain(named).chain([tail]).collect())
    }

    /// If users or roles changed after the full backup, the last moment before that.
    pub(crate) async fn last_moment_with_users(&self, target: &BackupTarget, timeline: &str) -> Result<Option<Moment>> {
        let gaps = self.gaps(target, timeline, self.segments.len()).await?;
        let first = gaps.iter().find(|gap| gap.lack == Lack::Users);
        Ok(first.map(|gap| gap.after.max(self.full.name.moment())))
    }
}

impl BackupTimeline {
    /// The gaps that the names of the segments show, from the first full backup on.
    pub fn gaps(&self) -> Vec<Gap> {
        let first = self.fulls.first().map_or(u64::MAX, |full| full.name.sequence);
        let mut gaps = Vec::new();
        let mut users_until = 0;
        for mut gap in self.segments.iter().filter_map(|segment| Gap::of(&segment.name)) {
            if gap.sequence < first || gap.lack == Lack::Users && gap.sequence < users_until {
                continue;
            }
            if gap.lack == Lack::Users {
                let next = self.fulls.iter().find(|full| full.name.sequence > gap.sequence);
                gap.until = next.map(|full| full.name.moment());
                users_until = next.map_or(u64::MAX, |full| full.name.sequence);
            }
            // A process that fails before it has caught up leaves a shorter gap with the same start.
            gaps.pop_if(|last: &mut Gap| last.after == gap.after && last.lack == gap.lack);
            gaps.push(gap);
        }
        gaps
    }

    /// If users or roles changed after the newest full backup, the last moment before that.
    pub async fn last_moment_with_users(&self, target: &BackupTarget) -> Result<Option<Moment>> {
        match self.chains().next_back() {
            Some(chain) => chain.last_moment_with_users(target, &self.id).await,
            None => Ok(None),
        }
    }
}
