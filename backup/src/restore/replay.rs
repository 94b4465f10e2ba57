//! Reads the backup objects selected for a restore in order, and passes their contents up to the restore point to a
//! callback.

use super::Source;
use super::plan::RestorePlan;
use crate::catalog::ListedObject;
use crate::format::name::SegmentName;
use crate::format::object::ObjectReader;
use crate::format::record::{LeaseChanges, Record, RevisionRecord, Row};
use crate::limits::{LEASE_LOOKAHEAD_SEGMENTS, PREFETCH_SEGMENTS};
use crate::{Error, Identities, Result, Target};
use futures_util::{StreamExt, stream};
use ringd::mvcc::record::KeyValueView;
use ringd::mvcc::revision::Revision;
use ringd::state::backend::names;
use serde::de::IgnoredAny;

pub enum ReplayedItem<'a> {
    /// A key-value pair of any bbolt bucket except `key`. These are replayed first.
    Row(&'a Row),
    /// A key-value pair of the `key` bucket. These are replayed in revision order.
    Version(KeyVersion<'a>),
    Leases(&'a LeaseChanges),
    /// Lease changes after the restore point, which may have the TTL of a lease that was granted before that point.
    LaterLeases(&'a LeaseChanges),
}

pub struct KeyVersion<'a> {
    pub revision: Revision,
    pub is_tombstone: bool,
    pub stored: &'a [u8],
    pub fields: KeyValueView<'a>,
}

impl<'a> KeyVersion<'a> {
    fn item(object: &str, revision: Revision, is_tombstone: bool, stored: &'a [u8]) -> Result<ReplayedItem<'a>> {
        let invalid = || Error::corrupt(object, format!("invalid key-value pair at revision {}", revision.main));
        Ok(ReplayedItem::Version(KeyVersion {
            revision,
            is_tombstone,
            stored,
            fields: KeyValueView::decode(stored).ok_or_else(invalid)?,
        }))
    }
}

/// Reads a backup segment, and checks that it has exactly the revisions that its name states.
pub async fn read_segment(
    target: &Target,
    timeline: &str,
    segment: ListedObject<SegmentName>,
    identities: &Identities,
) -> Result<Vec<Record>> {
    let path = segment.name.path(timeline);
    let (mut reader, IgnoredAny) = ObjectReader::open(target, &path, segment.size).await?;
    let mut records = Vec::new();
    while let Some(block) = reader.next_block(identities).await? {
        records.extend(block);
    }
    let revisions = records.iter().filter_map(|record| match record {
        Record::Revision(record) => Some(record.revision),
        _ => None,
    });
    match revisions.eq(segment.name.after + 1..=segment.name.last) {
        true => Ok(records),
        false => Err(Error::corrupt(&path, "segment revisions differ from the file name")),
    }
}

/// Calls `visit` for each item that the restore plan reads from the backup. `progress` gets the bytes read so far.
pub(super) async fn replay(
    source: &Source,
    plan: &RestorePlan,
    progress: &dyn Fn(u64),
    mut visit: impl FnMut(ReplayedItem<'_>) -> Result<()>,
) -> Result<()> {
    replay_full(source, plan, &mut visit).await?;
    let timeline = &plan.summary.timeline;
    let read = |segment: &ListedObject<_>| read_segment(&source.target, timeline, *segment, &source.identities);
    let mut contents = stream::iter(&plan.segments).map(read).buffered(PREFETCH_SEGMENTS);
    let (mut revision, mut bytes) = (plan.full.name.revision, plan.full.size);
    let (mut is_past, mut lookahead) = (false, 0);
    for (index, segment) in plan.segments.iter().enumerate() {
        progress(bytes);
        bytes += segment.size;
        lookahead += usize::from(is_past && index >= plan.required);
        let records = match contents.next().await {
            Some(Ok(records)) if lookahead <= LEASE_LOOKAHEAD_SEGMENTS => records,
            Some(Err(error)) if index < plan.required || !matches!(error, Error::Damaged { .. }) => return Err(error),
            _ => break,
        };
        let path = segment.name.path(timeline);
        for record in &records {
            match record {
                Record::Revision(record) if record.revision > plan.summary.revision => is_past = true,
                // Skip revisions already replayed from the full backup or from an overlapping backup segment.
                Record::Revision(record) if record.revision > revision => {
                    revision = record.revision;
                    replay_revision(&path, record, &mut visit)?;
                }
                Record::Leases(changes) if is_past || changes.time > plan.time.0 => {
                    is_past = true;
                    visit(ReplayedItem::LaterLeases(changes))?;
                }
                Record::Leases(changes) => visit(ReplayedItem::Leases(changes))?,
                Record::Revision(_) | Record::Row(_) => {}
            }
        }
    }
    assert_eq!(
        revision, plan.summary.revision,
        "the required segments have every revision"
    );
    Ok(())
}

async fn replay_full(
    source: &Source,
    plan: &RestorePlan,
    visit: &mut impl FnMut(ReplayedItem<'_>) -> Result<()>,
) -> Result<()> {
    let path = plan.full.name.path(&plan.summary.timeline);
    let (mut reader, IgnoredAny) = ObjectReader::open(&source.target, &path, plan.full.size).await?;
    let mut last = None;
    while let Some(block) = reader.next_block(&source.identities).await? {
        for record in &block {
            match record {
                Record::Row(row) if row.bucket == names::KEY => {
                    let is_next = |(revision, _): &(Revision, bool)| {
                        Some(*revision) > last && revision.main <= plan.full.name.revision
                    };
                    let parsed = Revision::from_bytes(&row.key).filter(is_next);
                    let (revision, is_tombstone) = parsed.ok_or_else(|| Error::corrupt(&path, "invalid revision"))?;
                    last = Some(revision);
                    visit(KeyVersion::item(&path, revision, is_tombstone, &row.value)?)?;
                }
                Record::Row(row) if last.is_none() => visit(ReplayedItem::Row(row))?,
                _ => return Err(Error::corrupt(&path, "unexpected record")),
            }
        }
    }
    Ok(())
}

fn replay_revision(
    path: &str,
    record: &RevisionRecord,
    visit: &mut impl FnMut(ReplayedItem<'_>) -> Result<()>,
) -> Result<()> {
    for (sub, change) in (0..).zip(&record.changes) {
        let revision = Revision::new(record.revision, sub);
        visit(KeyVersion::item(path, revision, change.tombstone, &change.key_value)?)?;
    }
    Ok(())
}
