//! Reads the history of keys from a backup timeline: a full backup, then the segments, and after a gap the next full
//! backup.

use super::plan::RestorePlan;
use super::replay::{ReplayedBackupItem, replay};
use super::segment::read_segment;
use super::{RestorePoint, Scope, SourceBackup};
use crate::catalog::{self, BackupChain, BackupTimeline, Gap, ListedBackupFile};
use crate::format::record::{BackupRecord, RevisionRecord};
use crate::history::{Entries, HistoryEntry, HistoryExtent, HistoryGap, HistorySummary, HistoryVisitor};
use crate::limits::PREFETCH_SEGMENTS;
use crate::{Error, KeySelection, Lack, Result, Timestamp};
use futures_util::{StreamExt, stream};
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;

struct HistoryReader<'a> {
    source: &'a SourceBackup,
    keys: &'a KeySelection,
    entries: Entries<'a>,
    last_revision: i64,
    /// The last version that was read. A second attempt, after an object was found to be damaged, continues behind it.
    position: Revision,
    /// The revision up to which everything has been read; `None` before the first full backup.
    reached: Option<i64>,
    /// Within these, the times of the revisions are unknown.
    gaps: Vec<Gap>,
    summary: HistorySummary,
}

impl SourceBackup {
    /// Reads the history of `keys` up to `point`, in the timeline that a restore of `point` would use.
    pub async fn read_history(
        &self,
        keys: &KeySelection,
        point: RestorePoint,
        extent: HistoryExtent,
        visitor: HistoryVisitor<'_>,
    ) -> Result<HistorySummary> {
        let (end, ()) = self
            .with_plan(point, Scope::Keys, async |_: &RestorePlan| Ok(()))
            .await?;
        let mut timelines = catalog::load(&self.target).await?;
        let mut warnings = end.warnings;
        if timelines.len() > 1 && self.timeline.is_none() {
            let (count, id) = (timelines.len(), &end.timeline);
            warnings.push(format!(
                "only timeline {id} of {count} was read; --timeline selects another"
            ));
        }
        timelines.retain(|timeline| timeline.id == end.timeline);
        let removed = || Error::NotRestorable(format!("timeline {} has just been removed", end.timeline));
        let mut timeline = timelines.pop().ok_or_else(removed)?;
        let mut reader = HistoryReader {
            source: self,
            keys,
            entries: Entries::new(visitor),
            last_revision: end.revision,
            position: Revision::default(),
            reached: None,
            gaps: timeline
                .gaps()
                .into_iter()
                .filter(|gap| gap.lack != Lack::Users)
                .collect(),
            summary: HistorySummary {
                timeline: Some(end.timeline),
                warnings,
                ..HistorySummary::default()
            },
        };
        loop {
            match reader.read_timeline(&timeline, extent).await {
                Err(error) if !reader.entries.is_ended => timeline.mark_damaged(error)?,
                _ => return Ok(reader.summary),
            }
        }
    }
}

impl HistoryReader<'_> {
    async fn read_timeline(&mut self, timeline: &BackupTimeline, extent: HistoryExtent) -> Result<()> {
        let mut chains: Vec<BackupChain> = timeline.chains().collect();
        chains.retain(|chain| chain.full.name.revision <= self.last_revision);
        if extent == HistoryExtent::SinceLastFullBackup {
            chains.drain(..chains.len().saturating_sub(1));
        }
        let mut gap = None;
        for chain in chains {
            let full = chain.full.name;
            if self.reached.is_none_or(|reached| reached < full.revision) {
                self.read_full(timeline, full.revision).await?;
                match self.reached.replace(full.revision) {
                    None => self.summary.compact_revision = full.compact_revision,
                    // A full backup has the revisions since its compaction, which may fill the gap.
                    Some(reached) if full.compact_revision <= reached => {}
                    Some(_) => self.push_gap(full.compact_revision, gap),
                }
            }
            self.read_segments(&timeline.id, &chain).await?;
            gap = chain.gap;
        }
        match self.reached {
            None => self.push_gap(self.last_revision, timeline.problems().pop()),
            Some(reached) if reached < self.last_revision => self.push_gap(self.last_revision, gap),
            Some(_) => {}
        }
        Ok(())
    }

    fn push_gap(&mut self, last_revision: i64, cause: Option<String>) {
        let cause = cause.unwrap_or_else(|| format!("revisions up to {last_revision} are missing"));
        self.summary.gaps.push(HistoryGap { last_revision, cause });
    }

    async fn read_full(&mut self, timeline: &BackupTimeline, revision: i64) -> Result<()> {
        let source = self.source;
        let mut plan = RestorePlan::new(source, timeline, RestorePoint::Revision(revision), Scope::Keys).await?;
        plan.segments.truncate(plan.required);
        let visit = |item: ReplayedBackupItem<'_>| match item {
            ReplayedBackupItem::Version(found) => self.visit(found.revision, None, &found.fields, found.is_tombstone),
            _ => Ok(()),
        };
        replay(source, &plan, &|_| {}, visit).await
    }

    async fn read_segments(&mut self, timeline: &str, chain: &BackupChain) -> Result<()> {
        let (source, reached, last) = (self.source, self.reached.unwrap_or(0), self.last_revision);
        let segments =
            (chain.segments.iter()).filter(|segment| segment.name.last > reached && segment.name.after < last);
        let read = |segment: &ListedBackupFile<_>| read_segment(&source.target, timeline, *segment, &source.identities);
        let mut contents = stream::iter(segments.clone()).map(read).buffered(PREFETCH_SEGMENTS);
        for segment in segments {
            let name = segment.name;
            let is_before =
                |gap: &&Gap| gap.sequence < name.sequence && gap.until.is_some_and(|end| end.revision > name.after);
            let gaps = Vec::from_iter(self.gaps.iter().filter(is_before).copied());
            for record in contents.next().await.transpose()?.into_iter().flatten() {
                if let BackupRecord::Revision(record) = record {
                    let has_time = !gaps.iter().any(|gap| gap.lacks_time_of(record.revision));
                    self.read_revision(&name.path(timeline), &record, has_time)?;
                }
            }
            self.reached = self.reached.max(Some(segment.name.last));
        }
        Ok(())
    }

    fn read_revision(&mut self, path: &str, record: &RevisionRecord, has_time: bool) -> Result<()> {
        for (sub, change) in (0..).zip(&record.changes) {
            let invalid = || Error::corrupt(path, format!("invalid key-value pair at revision {}", record.revision));
            let fields = KeyValueView::decode(&change.key_value).ok_or_else(invalid)?;
            let time = has_time.then_some(Timestamp(record.time));
            self.visit(Revision::new(record.revision, sub), time, &fields, change.tombstone)?;
        }
        Ok(())
    }

    fn visit(&mut self, at: Revision, time: Option<Timestamp>, pair: &KeyValueView, is_tombstone: bool) -> Result<()> {
        if at <= self.position || at.main > self.last_revision {
            return Ok(());
        }
        self.position = at;
        // The marker of a bumped revision has an empty key.
        if pair.key.is_empty() || !self.keys.contains(pair.key) {
            return Ok(());
        }
        self.entries.push(HistoryEntry {
            key: pair.key,
            revision: at.main,
            time,
            value: (!is_tombstone).then_some(pair.value),
            version: pair.version,
            lease: pair.lease,
        })
    }
}
