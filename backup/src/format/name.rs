//! The names of backup objects. They hold all that is needed to plan a restore, so planning reads only a listing.
//!
//! No name is ever written twice with different content. Expired objects are removed even by a process that fails to
//! write its claim, because the target may be full.
//!
//! Backups of 0.1.0 have no clock periods. Their times never go back: after the clock was set back, they stand still
//! until it has caught up. A restore by time warns if the next revision's `time` equals its `not_before`, or its
//! segment's `SYNCED` equals `SEALED`.
//!
//! # Fields
//!
//! `TIMELINE` is a number of six digits, a dash and eight random hexadecimal digits. The other fields are decimal, and
//! `SEQUENCE` has twelve digits. Times are microseconds since the Unix epoch. Other names are ignored.
//!
//! * `CLAIM`: a generation of six digits, a dash and 16 random hexadecimal digits. The highest claim may write
//! * `COUNT`: twelve digits that count the heads of a claim. The highest claim's highest head applies. Since format 3,
//!   a head's name has the complements of these numbers, with twelve digits for the generation, so it is listed first
//! * `SEQUENCE`: of a segment: its number, from 0 in each timeline. Of a full backup: the first segment to apply to it
//! * `REVISION`, `TIME`: the full backup's revision, and when its first bytes arrived
//! * `AFTER`, `LAST`: the segment has the revisions above `AFTER` up to `LAST`, each complete; none if they are equal
//! * `COMPACT`: the cluster's compact revision as far as it was known, or 0
//! * `SYNCED`: every revision committed before this time is at most `LAST`. 0 and 1 start a clock period, and 2 is an
//!   unknown time
//! * `SEALED`: no record of the segment has a later time
//! * `POLLED`, since format 3: the revision of the poll at `SYNCED`. Apart from gaps, this segment and the earlier ones
//!   have the metadata of every revision up to it
//! * `RESUMED`, `LACK`: only in a segment without blocks that records a gap. The gap lies between `POLLED` at `SYNCED`
//!   and `RESUMED` at `SEALED`. `LACK` is a [`Lack`]

use crate::target::{CLAIM_EXTENSION, FULL_EXTENSION, HEAD_EXTENSION, SEGMENT_EXTENSION};
use crate::{Moment, Timestamp};

/// The folder of the claims.
pub(crate) const CLAIMS: &str = "claims";
/// How the names of the heads begin that are listed newest first.
pub(crate) const DESCENDING_HEADS: &str = "9";
/// The digits of a sequence number.
pub(crate) const SEQUENCE_DIGITS: usize = 12;
/// The highest number of twelve digits, from which the numbers in the name of a head are subtracted.
const COMPLEMENT: u64 = 999_999_999_999;
/// Above this generation, the name of a head would not begin with [`DESCENDING_HEADS`].
const GENERATION_MAX: u64 = COMPLEMENT / 10;

/// The folder of a timeline's heads.
pub(crate) fn heads(timeline: &str) -> String {
    format!("{timeline}/heads")
}

/// The one head that a timeline has in format 1.
pub(crate) fn format_1_head(timeline: &str) -> String {
    format!("{timeline}/head")
}

/// A process's claim to be the one that writes to a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClaimName {
    pub generation: u64,
    /// Orders the claims of processes that start at once.
    pub random: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HeadName {
    pub claim: ClaimName,
    pub count: u64,
    /// False in format 2.
    pub is_descending: bool,
}

impl ClaimName {
    pub(crate) fn path(&self) -> String {
        format!("{CLAIMS}/{}{CLAIM_EXTENSION}", self.stem())
    }

    pub(crate) fn parse(path: &str) -> Option<ClaimName> {
        let name = ClaimName::from_stem(stem(path, CLAIM_EXTENSION)?)?;
        (name.generation < GENERATION_MAX && name.path() == path).then_some(name)
    }

    fn stem(&self) -> String {
        format!("{:06}-{:016x}", self.generation, self.random)
    }

    fn from_stem(stem: &str) -> Option<ClaimName> {
        let (generation, random) = stem.split_once('-')?;
        Some(ClaimName {
            generation: generation.parse().ok().filter(|generation| *generation <= COMPLEMENT)?,
            random: u64::from_str_radix(random, 16).ok()?,
        })
    }
}

impl HeadName {
    pub(crate) fn path(&self, timeline: &str) -> String {
        let HeadName { claim, count, .. } = if self.is_descending { self.complement() } else { *self };
        format!("{}/{}-{count:012}{HEAD_EXTENSION}", heads(timeline), claim.stem())
    }

    pub(crate) fn parse(timeline: &str, path: &str) -> Option<HeadName> {
        let (claim, count) = stem(path, HEAD_EXTENSION)?.rsplit_once('-')?;
        let claim = ClaimName::from_stem(claim)?;
        let written = HeadName {
            claim,
            count: count.parse().ok().filter(|count| *count <= COMPLEMENT)?,
            is_descending: claim.generation >= GENERATION_MAX,
        };
        let name = if written.is_descending {
            written.complement()
        } else {
            written
        };
        (name.claim.generation < GENERATION_MAX && name.path(timeline) == path).then_some(name)
    }

    /// A reader of format 2 takes such a name for its newest head, and so finds that it cannot read the timeline.
    fn complement(&self) -> HeadName {
        let claim = ClaimName {
            generation: COMPLEMENT - self.claim.generation,
            random: !self.claim.random,
        };
        HeadName {
            claim,
            count: COMPLEMENT - self.count,
            ..*self
        }
    }
}

/// A file's name without its folders and extension.
fn stem<'a>(path: &'a str, extension: &str) -> Option<&'a str> {
    Some(path.strip_suffix(extension)?.rsplit_once('/')?.1)
}

/// A new backup timeline ID. The random part separates the timelines of two processes that start at once.
pub(crate) fn new_timeline(number: u32) -> String {
    format!("{number:06}-{:08x}", rand::random::<u32>())
}

/// The number in a backup timeline's ID, or `None` if `id` is not such an ID.
pub(crate) fn timeline_number(id: &str) -> Option<u32> {
    let (number, random) = id.split_once('-')?;
    let is_valid = number.len() >= 6 && random.len() == 8 && u32::from_str_radix(random, 16).is_ok();
    number.parse().ok().filter(|_| is_valid)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentName {
    pub sequence: u64,
    /// The backup segment holds the revisions above `after`, up to and including `last`; none if they are equal.
    pub after: i64,
    pub last: i64,
    pub compact_revision: i64,
    /// Every revision committed before this time is in this segment or an earlier one.
    pub synced: Timestamp,
    /// When the segment was closed. None of its records has a later time.
    pub sealed: Timestamp,
    /// The metadata is known up to this revision. Before format 3 a segment does not say, and counts as complete.
    pub polled: Option<i64>,
    /// If the segment records a gap: the revision at its end, and what the backup lacks there.
    pub gap: Option<(i64, Lack)>,
}

/// The information that a backup lacks for the moments in a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lack {
    /// When the changes were made. Every revision is whole.
    Times = 0,
    /// When the changes were made, and which leases, users, roles and quotas the revisions had.
    Metadata = 1,
    /// The users and roles, from the start of the gap until the next full backup.
    Users = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FullBackupName {
    /// The sequence number of the first backup segment that a restore replays on top of this full backup.
    pub sequence: u64,
    pub revision: i64,
    pub compact_revision: i64,
    pub time: Timestamp,
}

/// Why a clock period starts. Times are in order within a period, but not from one period to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeriodStart {
    /// A process resumed the timeline. It cannot know whether the clock stepped while no process ran.
    Restart = 0,
    ClockStep = 1,
}

/// The `synced` time of a clock period in which no poll has been completed yet. Lower values are a [`PeriodStart`].
pub(crate) const NOT_SYNCED: Timestamp = Timestamp(2);

impl SegmentName {
    /// The last revision whose metadata is known with this segment.
    pub(crate) fn polled(&self) -> i64 {
        self.polled.unwrap_or(self.last)
    }

    /// Whether the segment marks the start of a clock period. `sealed` is then the period's first time.
    pub(crate) fn period_start(&self) -> Option<PeriodStart> {
        let mut starts = [PeriodStart::Restart, PeriodStart::ClockStep].into_iter();
        starts.find(|start| self.synced.0 == *start as i64)
    }

    pub(crate) fn path(&self, timeline: &str) -> String {
        let polled = self.polled.map_or(String::new(), |polled| format!("-{polled}"));
        let gap = self
            .gap
            .map_or(String::new(), |(resumed, lack)| format!("-{resumed}-{}", lack as i64));
        format!(
            "{timeline}/{:012}-{}-{}-{}-{}-{}{polled}{gap}{SEGMENT_EXTENSION}",
            self.sequence, self.after, self.last, self.compact_revision, self.synced.0, self.sealed.0
        )
    }

    pub(crate) fn parse(timeline: &str, path: &str) -> Option<SegmentName> {
        let numbers = numbers(path, SEGMENT_EXTENSION)?;
        let (&[sequence, after, last, compact_revision, synced, sealed], rest) = numbers.split_first_chunk()?;
        let gap = match *rest {
            [_, resumed, lack] => Some((resumed, *[Lack::Times, Lack::Metadata, Lack::Users].get(lack as usize)?)),
            _ => None,
        };
        let name = SegmentName {
            sequence: sequence as u64,
            after,
            last,
            compact_revision,
            synced: Timestamp(synced),
            sealed: Timestamp(sealed),
            polled: rest.first().copied(),
            gap,
        };
        (after <= last && name.polled <= Some(last) && name.path(timeline) == path).then_some(name)
    }
}

impl FullBackupName {
    pub(crate) fn moment(&self) -> Moment {
        Moment {
            revision: self.revision,
            time: self.time,
        }
    }

    pub(crate) fn path(&self, timeline: &str) -> String {
        format!(
            "{timeline}/{:012}-{}-{}-{}{FULL_EXTENSION}",
            self.sequence, self.revision, self.compact_revision, self.time.0
        )
    }

    pub(crate) fn parse(timeline: &str, path: &str) -> Option<FullBackupName> {
        let [sequence, revision, compact_revision, time] = numbers(path, FULL_EXTENSION)?.try_into().ok()?;
        let name = FullBackupName {
            sequence: sequence as u64,
            revision,
            compact_revision,
            time: Timestamp(time),
        };
        (name.path(timeline) == path).then_some(name)
    }
}

/// Parses the numbers in a file name. No number is negative, and each can be incremented without overflow.
fn numbers(path: &str, extension: &str) -> Option<Vec<i64>> {
    let name = stem(path, extension)?;
    let parse = |number: &str| number.parse().ok().filter(|number| *number < i64::MAX);
    name.split('-').map(parse).collect()
}
