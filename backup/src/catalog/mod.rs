//! The timelines (unbroken cluster histories) in a backup target, and the points in time that they can restore.
//!
//! A timeline is a history without jumps: one cluster, every revision. A chain is a full backup and the segments that
//! follow it, with none missing. Only object names and each timeline's newest head, which records where it ends, are
//! read here; [`crate::verify`] reads the contents.

mod gaps;
pub(crate) mod listing;
pub(crate) mod periods;
#[cfg(test)]
mod tests;
mod users;

pub use gaps::Gap;
pub(crate) use listing::Extent;
pub use listing::load;

use crate::format::name::{self, FullBackupName, HeadName, NOT_SYNCED, SegmentName};
use crate::format::object::BackupFileReader;
use crate::format::{BackupHeadMetadata, BackupPosition, FullBackupMetadata};
use crate::{BackupTarget, Error, Moment, Result, Timestamp};
use serde::de::IgnoredAny;
use std::collections::BTreeMap;

/// A range of moments that can all be restored, apart from its [`Gap`]s.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorableSpan {
    pub first: Moment,
    pub last: Moment,
    pub full_backups: usize,
    /// Describes the missing or damaged backup object that ends this restorable range early, if any.
    pub gap: Option<String>,
}

/// A backup object's parsed name and size, from a listing of the backup target.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListedBackupFile<N> {
    pub name: N,
    pub size: u64,
}

#[derive(Debug, Default)]
pub struct BackupTimeline {
    pub id: String,
    /// The content of the newest head.
    pub(crate) head: Option<BackupHeadMetadata>,
    /// `None` in format 1.
    pub(crate) head_name: Option<HeadName>,
    /// Which of the objects are in `fulls` and `segments`.
    pub(crate) extent: Extent,
    pub(crate) advice_on_deletions: &'static str,
    /// The full backups, in name order.
    pub(crate) fulls: Vec<ListedBackupFile<FullBackupName>>,
    /// The segments, in name order. Two can have the same sequence number, after another backup process took over.
    pub(crate) segments: Vec<ListedBackupFile<SegmentName>>,
    /// The description of the damage to each backup object known to be damaged, by path.
    pub(crate) damaged: BTreeMap<String, String>,
}

pub(crate) struct BackupChain {
    pub full: ListedBackupFile<FullBackupName>,
    pub segments: Vec<ListedBackupFile<SegmentName>>,
    pub last: Moment,
    /// The revision of the last poll. Later revisions have only their keys.
    pub polled: i64,
    /// A sequence number in the clock period of `last.time`.
    pub last_sequence: u64,
    pub gap: Option<String>,
}

/// The last moment of consecutive objects. Its time is the latest one in the last clock period that has any.
#[derive(Default)]
struct ChainEnd {
    moment: Moment,
    /// A sequence number in the clock period of `moment.time`.
    time_sequence: u64,
    /// The first sequence number of the last clock period.
    period_start: u64,
}

/// The end of the newest timeline that has recorded one.
pub(crate) fn newest_position(timelines: &[BackupTimeline]) -> Option<&BackupPosition> {
    let head = timelines.iter().rev().find_map(|timeline| timeline.head.as_ref());
    head.map(|head| &head.position)
}

impl BackupTimeline {
    /// Records the object of an [`Error::Damaged`], so that no restore uses it. Returns any other error.
    pub(crate) fn mark_damaged(&mut self, error: Error) -> Result<()> {
        match &error {
            Error::Damaged { object, .. } if !self.damaged.contains_key(object) => {
                self.damaged.insert(object.clone(), error.to_string());
                Ok(())
            }
            _ => Err(error),
        }
    }

    pub fn cluster_id(&self) -> Option<u64> {
        self.head.as_ref().map(|head| head.position.cluster_id)
    }

    pub fn is_encrypted(&self) -> Option<bool> {
        self.head.as_ref().map(|head| head.position.recipients.is_some())
    }

    /// Like `is_encrypted`, but without a head the first readable object decides.
    pub(crate) async fn has_encrypted_objects(&self, target: &BackupTarget) -> Result<bool> {
        if let Some(is_encrypted) = self.is_encrypted() {
            return Ok(is_encrypted);
        }
        let fulls = self.fulls.iter().map(|full| (full.name.path(&self.id), full.size));
        let segments = (self.segments.iter()).map(|segment| (segment.name.path(&self.id), segment.size));
        for (path, size) in fulls.chain(segments) {
            match BackupFileReader::open::<IgnoredAny>(target, &path, size).await {
                Err(Error::Damaged { .. }) => {}
                opened => return opened.map(|(reader, _)| reader.is_encrypted),
            }
        }
        Ok(false)
    }

    /// Why the previous timeline ended, if that was recorded.
    pub fn origin(&self) -> Option<&str> {
        Some(&self.head.as_ref()?.position.origin.as_ref()?.reason)
    }

    /// The oldest full backup. If all are missing, it is the one that the head names.
    pub(crate) fn first_full(&self) -> Option<FullBackupName> {
        self.fulls.first().map(|full| full.name).or_else(|| self.full_of_head())
    }

    /// The full backup that was the newest when the head was written.
    pub(crate) fn full_of_head(&self) -> Option<FullBackupName> {
        FullBackupName::parse(&self.id, self.head.as_ref()?.full.as_ref()?)
    }

    /// The total size in bytes of this timeline's backup objects.
    pub fn size(&self) -> u64 {
        let fulls = self.fulls.iter().map(|full| full.size);
        fulls.chain(self.segments.iter().map(|segment| segment.size)).sum()
    }

    /// The last revision and time that were backed up, whether or not they can still be restored.
    pub(crate) fn end(&self) -> Moment {
        let newest = self.fulls.last().map(|full| full.name);
        let mut end = newest.as_ref().map(ChainEnd::of_full).unwrap_or_default();
        for segment in &self.segments {
            if newest.is_none_or(|full| segment.name.sequence >= full.sequence) {
                end.add_segment(&segment.name);
            }
        }
        self.head.iter().for_each(|head| end.add_head(&head.position));
        end.moment
    }

    /// The highest compact revision recorded in the backup that is at or below `revision`, or 0 if there is none.
    pub(crate) fn compact_revision_for(&self, revision: i64) -> i64 {
        let head = self.head.iter().map(|head| head.position.compact_revision);
        let fulls = self.fulls.iter().map(|full| full.name.compact_revision);
        let segments = self.segments.iter().map(|segment| segment.name.compact_revision);
        let compactions = head.chain(fulls).chain(segments);
        compactions
            .filter(|compaction| *compaction <= revision)
            .max()
            .unwrap_or(0)
    }

    /// Each full backup that is not known to be damaged, with the gapless segments after it, oldest first.
    pub(crate) fn chains(&self) -> impl DoubleEndedIterator<Item = BackupChain> {
        let is_intact =
            |full: &&ListedBackupFile<FullBackupName>| !self.damaged.contains_key(&full.name.path(&self.id));
        self.fulls.iter().filter(is_intact).map(|full| self.chain(*full))
    }

    fn chain(&self, full: ListedBackupFile<FullBackupName>) -> BackupChain {
        let mut next = full.name.sequence;
        let mut end = ChainEnd::of_full(&full.name);
        let mut segments = Vec::new();
        // Where the backup continues after a gap: the next segment's sequence number, and the revision it starts after.
        let mut resumed = self
            .head
            .as_ref()
            .map(|head| (head.position.next_sequence, head.position.revision));
        let mut damage = None;
        for segment in self
            .segments
            .iter()
            .filter(|other| other.name.sequence >= full.name.sequence)
        {
            let name = segment.name;
            if name.sequence > next || name.after > end.moment.revision {
                resumed = Some((name.sequence, name.after));
                break;
            }
            if !self.damaged.is_empty()
                && let Some(problem) = self.damaged.get(&name.path(&self.id))
            {
                damage = damage.or((name.sequence == next).then(|| problem.clone()));
                continue;
            }
            (next, damage) = (name.sequence + 1, None);
            end.add_segment(&name);
            segments.push(*segment);
        }
        let revision = end.moment.revision;
        let missing = resumed.filter(|(sequence, after)| *sequence > next || *after > revision);
        let gap = damage.or(missing.map(|(sequence, after)| self.describe_gap(next, sequence, revision, after)));
        if let Some(head) = self.head.as_ref().filter(|_| gap.is_none()) {
            end.add_time(head.position.next_sequence, head.position.synced);
        }
        let polls = segments.iter().map(|segment| segment.name.polled());
        BackupChain {
            full,
            polled: polls.fold(full.name.revision, i64::max),
            segments,
            last: end.moment,
            last_sequence: end.time_sequence,
            gap,
        }
    }

    fn describe_gap(&self, first: u64, resumed: u64, after: i64, last: i64) -> String {
        let contents = match last > after {
            true => format!("revisions {} to {last}", after + 1),
            false => "changes of leases or users".to_string(),
        };
        let pattern = |sequence: u64| format!("{}/{sequence:012}-*.segment", self.id);
        match resumed > first + 1 {
            true => format!(
                "{} to {} ({contents}) are missing",
                pattern(first),
                pattern(resumed - 1)
            ),
            false => format!("{} ({contents}) is missing", pattern(first)),
        }
    }

    /// The restorable ranges of revisions and times, oldest first.
    pub fn spans(&self) -> Vec<RestorableSpan> {
        let mut spans: Vec<RestorableSpan> = Vec::new();
        for chain in self.chains() {
            let first = chain.full.name.moment();
            let last = chain.last_poll();
            match spans.last_mut() {
                Some(span) if span.gap.is_none() || first <= span.last => {
                    span.full_backups += 1;
                    if last >= span.last || chain.gap.is_none() {
                        (span.last, span.gap) = (last, chain.gap);
                    }
                }
                _ => spans.push(RestorableSpan {
                    first,
                    last,
                    full_backups: 1,
                    gap: chain.gap,
                }),
            }
        }
        spans
    }

    /// Describes the missing objects, and those that are known to be damaged.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for span in self.spans() {
            let describe = |gap| format!("{gap}; the last restorable moment before it is {}", span.last);
            problems.extend(span.gap.as_ref().map(describe));
        }
        let newest = self.head.as_ref().and_then(|head| head.full.clone());
        let is_listed = |path: &String| self.fulls.iter().any(|full| full.name.path(&self.id) == *path);
        let missing_full = newest.filter(|path| !is_listed(path));
        let has_damaged_head = self
            .damaged
            .keys()
            .any(|path| path.starts_with(&name::format_1_head(&self.id)));
        let missing_head = (self.head.is_none() && !has_damaged_head).then(|| name::heads(&self.id));
        let missing = missing_full.into_iter().chain(missing_head);
        let missing = missing.filter(|path| !self.damaged.contains_key(path));
        let others = missing.map(|path| format!("{path} is missing"));
        for problem in others.chain(self.damaged.values().cloned()) {
            if !problems.iter().any(|known| known.starts_with(&problem)) {
                problems.push(problem);
            }
        }
        if let Some(problem) = problems.last_mut() {
            problem.push_str(self.advice_on_deletions);
        }
        problems
    }
}

impl BackupChain {
    pub(crate) fn last_poll(&self) -> Moment {
        Moment {
            revision: self.polled,
            time: self.last.time,
        }
    }
}

impl ListedBackupFile<FullBackupName> {
    pub(crate) async fn metadata(&self, target: &BackupTarget, timeline: &str) -> Result<FullBackupMetadata> {
        BackupFileReader::read_metadata(target, &self.name.path(timeline), self.size).await
    }

    /// Like `metadata`, but reads the whole object and verifies its checksums.
    pub(crate) async fn verify(&self, target: &BackupTarget, timeline: &str) -> Result<FullBackupMetadata> {
        let (reader, metadata) = BackupFileReader::open(target, &self.name.path(timeline), self.size).await?;
        reader.verify_checksums().await.map(|()| metadata)
    }
}

impl ChainEnd {
    fn of_full(name: &FullBackupName) -> ChainEnd {
        ChainEnd {
            moment: name.moment(),
            time_sequence: name.sequence,
            period_start: name.sequence,
        }
    }

    fn add_segment(&mut self, name: &SegmentName) {
        self.moment.revision = self.moment.revision.max(name.last);
        match name.period_start() {
            Some(_) => self.period_start = name.sequence + 1,
            None => self.add_time(name.sequence, name.synced),
        }
    }

    fn add_head(&mut self, position: &BackupPosition) {
        self.moment.revision = self.moment.revision.max(position.revision);
        self.add_time(position.next_sequence, position.synced);
    }

    /// After a crash the head can be behind the segments, and then its time may be from an earlier clock period.
    fn add_time(&mut self, sequence: u64, synced: Timestamp) {
        let is_first_of_period = self.time_sequence < self.period_start;
        if sequence >= self.period_start && synced > NOT_SYNCED && (is_first_of_period || synced > self.moment.time) {
            (self.moment.time, self.time_sequence) = (synced, sequence);
        }
    }
}
