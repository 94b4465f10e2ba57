//! Reads timelines from a target: their newest heads, and as many names of their objects as the caller needs.
//!
//! Names begin with their sequence numbers, so a listing by the first digits covers a range of a timeline. Its cost
//! does not depend on how much older history the target keeps.

use super::{BackupTimeline, ListedBackupFile};
use crate::format::name::{self, FullBackupName, HeadName, SEQUENCE_DIGITS, SegmentName};
use crate::format::object::BackupFileReader;
use crate::limits::{BUCKET_PAGE_OBJECTS_MAX, PAGE_OBJECTS};
use crate::{BackupTarget, Error, Result};
use futures_util::future::ready;
use futures_util::{Stream, TryStreamExt};

/// A range of sequence numbers is listed in about this many blocks, each with the same first digits.
const BLOCKS: u64 = 4;

/// Which objects of a timeline are listed. If its head does not say where they are, all are listed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Extent {
    /// None, because the head is enough.
    Head,
    /// The last segment that the head covers, and those after it.
    Tail,
    /// The newest full backup, and the segments after it.
    Latest,
    #[default]
    All,
}

#[derive(Clone, Copy)]
pub(crate) enum TimelineObject {
    Full(ListedBackupFile<FullBackupName>),
    Segment(ListedBackupFile<SegmentName>),
}

impl TimelineObject {
    pub(crate) fn sequence(&self) -> u64 {
        match self {
            TimelineObject::Full(full) => full.name.sequence,
            TimelineObject::Segment(segment) => segment.name.sequence,
        }
    }
}

/// Reads all timelines of a target, oldest first. Fails if there are none.
pub async fn load(target: &BackupTarget) -> Result<Vec<BackupTimeline>> {
    load_some(target, Extent::All).await
}

/// Like [`load`], with only the objects of `extent`.
pub(crate) async fn load_some(target: &BackupTarget, extent: Extent) -> Result<Vec<BackupTimeline>> {
    let mut timelines = load_back_to(target, extent, |_| false).await?;
    // A backup counts from 1 again after its objects were deleted, and their versions can still be read.
    let number = |timeline: &BackupTimeline| name::timeline_number(&timeline.id);
    if timelines.windows(2).any(|pair| number(&pair[0]) == number(&pair[1])) {
        timelines.sort_by_cached_key(|timeline| timeline.end().time);
    }
    if timelines.is_empty() {
        let message = format!("{} has no backup{}", target.url(), target.advice_on_deletions());
        return Err(Error::NotRestorable(message));
    }
    Ok(timelines)
}

/// Reads the newest timeline that has a readable head, and those after it.
pub(crate) async fn load_newest(target: &BackupTarget, extent: Extent) -> Result<Vec<BackupTimeline>> {
    load_back_to(target, extent, |timeline| timeline.head.is_some()).await
}

/// Reads the newest timeline for which `is_enough` holds, and those after it, oldest first.
pub(crate) async fn load_back_to(
    target: &BackupTarget,
    extent: Extent,
    is_enough: impl Fn(&BackupTimeline) -> bool,
) -> Result<Vec<BackupTimeline>> {
    let mut ids = target.folders().await?;
    ids.retain(|id| name::timeline_number(id).is_some());
    ids.sort_by_key(|id| (name::timeline_number(id), id.clone()));
    let mut timelines = Vec::new();
    while !timelines.last().is_some_and(&is_enough)
        && let Some(id) = ids.pop()
    {
        let timeline = BackupTimeline::load(target, &id, extent).await?;
        if timeline.head.is_some() || timeline.size() > 0 || !timeline.damaged.is_empty() {
            timelines.push(timeline);
        }
    }
    timelines.reverse();
    Ok(timelines)
}

/// The objects of a timeline whose sequence numbers begin with the digits `start`, in the order of those numbers.
pub(crate) fn objects<'a>(
    target: &'a BackupTarget,
    timeline: &'a str,
    start: &str,
) -> impl Stream<Item = Result<TimelineObject>> + Unpin + use<'a> {
    target
        .list(timeline, start, PAGE_OBJECTS)
        .try_filter_map(move |(path, size)| {
            let segment = SegmentName::parse(timeline, &path).map(|name| ListedBackupFile { name, size });
            let full = || FullBackupName::parse(timeline, &path).map(|name| ListedBackupFile { name, size });
            ready(Ok(segment
                .map(TimelineObject::Segment)
                .or_else(|| full().map(TimelineObject::Full))))
        })
}

/// The heads of a timeline whose names begin with `start`, fetched in pages of `limit`.
pub(crate) fn heads<'a>(
    target: &'a BackupTarget,
    timeline: &'a str,
    start: &str,
    limit: usize,
) -> impl Stream<Item = Result<HeadName>> + Unpin + use<'a> {
    let listing = target.list(&name::heads(timeline), start, limit);
    listing.try_filter_map(move |(path, _)| ready(Ok(HeadName::parse(timeline, &path))))
}

/// Looks one full backup up.
pub(crate) async fn find_full(
    target: &BackupTarget,
    timeline: &str,
    name: FullBackupName,
) -> Result<Option<ListedBackupFile<FullBackupName>>> {
    let mut listing = objects(target, timeline, &format!("{:012}", name.sequence));
    while let Some(object) = listing.try_next().await? {
        if let TimelineObject::Full(full) = object
            && full.name == name
        {
            return Ok(Some(full));
        }
    }
    Ok(None)
}

/// Asks for a single name, because a bucket with versions would search all deleted heads to fill a larger page.
async fn newest_head(target: &BackupTarget, timeline: &str) -> Result<Option<HeadName>> {
    if let Some(newest) = heads(target, timeline, name::DESCENDING_HEADS, 1).try_next().await? {
        return Ok(Some(newest));
    }
    let of_format_2 = heads(target, timeline, "", PAGE_OBJECTS);
    of_format_2
        .try_fold(None, |newest, head| ready(Ok(newest.max(Some(head)))))
        .await
}

impl BackupTimeline {
    pub(crate) async fn load(target: &BackupTarget, id: &str, extent: Extent) -> Result<BackupTimeline> {
        let mut timeline = BackupTimeline {
            id: id.to_string(),
            advice_on_deletions: target.advice_on_deletions(),
            ..Default::default()
        };
        // The head is read before the listing, because all that it refers to was written earlier.
        if let Err(error) = timeline.load_head(target).await {
            timeline.mark_damaged(error)?;
        }
        timeline.list(target, extent).await?;
        if extent == Extent::Latest && timeline.fulls.is_empty() {
            timeline.list_rest(target).await?;
        }
        Ok(timeline)
    }

    /// A head that vanishes after its listing has been removed for a newer one.
    async fn load_head(&mut self, target: &BackupTarget) -> Result<()> {
        let mut missing = None;
        loop {
            self.head_name = newest_head(target, &self.id).await?;
            let path = self
                .head_name
                .map_or_else(|| name::format_1_head(&self.id), |name| name.path(&self.id));
            if missing.as_ref() == Some(&path) {
                return Ok(());
            }
            self.head = BackupFileReader::read_small(target, &path).await?;
            if self.head.is_some() {
                return Ok(());
            }
            missing = Some(path);
        }
    }

    /// Lists the objects that an earlier listing has left out.
    pub(crate) async fn list_rest(&mut self, target: &BackupTarget) -> Result<()> {
        if self.extent != Extent::All {
            self.list(target, Extent::All).await?;
        }
        Ok(())
    }

    async fn list(&mut self, target: &BackupTarget, extent: Extent) -> Result<()> {
        self.fulls.clear();
        self.segments.clear();
        self.extent = extent;
        let end = self.head.as_ref().map(|head| head.position.next_sequence);
        match (extent, end, self.full_of_head()) {
            (Extent::Head, Some(_), Some(_)) => {}
            (Extent::Tail, Some(end), Some(_)) => self.list_range(target, end.saturating_sub(1), end).await?,
            (Extent::Latest, Some(end), Some(full)) => self.list_range(target, full.sequence, end).await?,
            _ => {
                self.extent = Extent::All;
                self.list_block(target, "", 0).await?;
            }
        }
        self.fulls.sort_by_key(|full| full.name);
        self.segments.sort_by_key(|segment| segment.name);
        self.drop_unsettled_segments();
        Ok(())
    }

    /// Lists from the sequence number `first` to `end`, and beyond that for as long as the objects continue.
    async fn list_range(&mut self, target: &BackupTarget, mut first: u64, mut end: u64) -> Result<()> {
        let length = (end.saturating_sub(first) / BLOCKS).max(BUCKET_PAGE_OBJECTS_MAX as u64);
        let digits = ((length - 1).ilog10() + 1).min(SEQUENCE_DIGITS as u32);
        let block = 10u64.pow(digits);
        end = end.clamp(first, first.saturating_add(BLOCKS * block));
        while first <= end {
            let number = format!("{first:012}");
            self.list_block(target, &number[..number.len() - digits as usize], first)
                .await?;
            end = end.max(self.segments.last().map_or(0, |segment| segment.name.sequence + 1));
            let Some(next) = (first - first % block).checked_add(block) else {
                break;
            };
            first = next;
        }
        Ok(())
    }

    async fn list_block(&mut self, target: &BackupTarget, start: &str, first: u64) -> Result<()> {
        let mut listing = objects(target, &self.id, start);
        while let Some(object) = listing.try_next().await? {
            match object {
                _ if object.sequence() < first => {}
                TimelineObject::Full(full) => self.fulls.push(full),
                TimelineObject::Segment(segment) => self.segments.push(segment),
            }
        }
        Ok(())
    }

    /// Ignores a false gap: a listing can miss a segment that is written concurrently, yet show the next segment.
    pub(super) fn drop_unsettled_segments(&mut self) {
        let Some(head) = &self.head else { return };
        let mut next = head.position.next_sequence;
        self.segments.retain(|segment| {
            next += u64::from(segment.name.sequence == next);
            segment.name.sequence < next
        });
    }
}
