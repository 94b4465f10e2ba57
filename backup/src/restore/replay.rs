//! Reads the backup objects selected for a restore in order, and passes their contents up to the restore point to a
//! callback.

use super::SourceBackup;
use super::plan::RestorePlan;
use super::segment::read_segment;
use crate::catalog::ListedBackupFile;
use crate::format::FullBackupMetadata;
use crate::format::object::BackupFileReader;
use crate::format::record::{BackupRecord, BucketRow, MetadataChanges, RevisionRecord};
use crate::format::rows::{MetadataRows, is_metadata};
use crate::limits::PREFETCH_SEGMENTS;
use crate::safeguard::Safeguard;
use crate::{Error, Result, Timestamp};
use futures_util::{StreamExt, stream};
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::backend::names;
use std::ops::RangeInclusive;

/// etcd's leases are looked up after a poll, and segments before format 3 do not say what they have of the metadata. So
/// this many segments after the required ones are read too: at least the first number, and then until a later poll.
const LOOKAHEAD_SEGMENTS: RangeInclusive<usize> = 3..=64;

pub(crate) enum ReplayedBackupItem<'a> {
    /// A key-value pair of any bbolt bucket except `key`. These are replayed first.
    Row(&'a BucketRow),
    /// A key-value pair of the `key` bucket. These are replayed in revision order.
    Version(KeyVersion<'a>),
    Metadata(&'a MetadataChanges),
    /// Changes after the restore point. They may supply the TTL of a lease granted before that point.
    LaterMetadata(&'a MetadataChanges),
}

pub struct KeyVersion<'a> {
    pub revision: Revision,
    pub is_tombstone: bool,
    pub stored: &'a [u8],
    pub fields: KeyValueView<'a>,
    /// When the backup learned of the revision. A full backup records no times.
    pub time: Option<Timestamp>,
}

impl ReplayedBackupItem<'_> {
    /// Brings the users, roles and quotas up to this item.
    pub(crate) fn update_rows(&self, rows: &mut MetadataRows) {
        match self {
            ReplayedBackupItem::Row(row) if is_metadata(row) => rows.set(row),
            ReplayedBackupItem::Metadata(changes) if !changes.rows.is_empty() => rows.apply(changes),
            _ => {}
        }
    }
}

impl<'a> KeyVersion<'a> {
    fn item(
        object: &str,
        revision: Revision,
        is_tombstone: bool,
        stored: &'a [u8],
        time: Option<Timestamp>,
    ) -> Result<ReplayedBackupItem<'a>> {
        let invalid = || Error::corrupt(object, format!("invalid key-value pair at revision {}", revision.main));
        Ok(ReplayedBackupItem::Version(KeyVersion {
            revision,
            is_tombstone,
            stored,
            fields: KeyValueView::decode(stored).ok_or_else(invalid)?,
            time,
        }))
    }
}

/// Calls `visit` for each item that the restore plan reads from the backup. `progress` gets the bytes read so far.
pub(crate) async fn replay(
    source: &SourceBackup,
    plan: &RestorePlan,
    progress: &dyn Fn(u64),
    mut visit: impl FnMut(ReplayedBackupItem<'_>) -> Result<()>,
) -> Result<()> {
    let full = replay_full(source, plan, progress, &mut visit).await?;
    let timeline = &plan.summary.timeline;
    let read = |segment: &ListedBackupFile<_>| read_segment(&source.target, timeline, *segment, &source.identities);
    let mut contents = stream::iter(&plan.segments).map(read).buffered(PREFETCH_SEGMENTS);
    let (mut revision, mut bytes) = (plan.full.name.revision, plan.full.size);
    let mut is_past = false;
    let mut lookahead = 0;
    let required = plan.segments[..plan.required].last();
    let received = required.map_or(plan.full.name.time, |segment| segment.name.sealed);
    let mut is_polled = false;
    for (index, segment) in plan.segments.iter().enumerate() {
        progress(bytes);
        bytes += segment.size;
        lookahead += usize::from(is_past && index >= plan.required);
        if lookahead > *LOOKAHEAD_SEGMENTS.end() || lookahead > *LOOKAHEAD_SEGMENTS.start() && is_polled {
            break;
        }
        is_polled |= index >= plan.required && segment.name.synced >= received;
        let records = match contents.next().await {
            Some(Ok(records)) => records,
            Some(Err(error)) if index < plan.required || !matches!(error, Error::Damaged { .. }) => return Err(error),
            _ => break,
        };
        let path = segment.name.path(timeline);
        for record in &records {
            match record {
                BackupRecord::Revision(record) if record.revision > plan.summary.revision => is_past = true,
                // Skip revisions already replayed from the full backup or from an overlapping backup segment.
                BackupRecord::Revision(record) if record.revision > revision => {
                    revision = record.revision;
                    replay_revision(&path, record, &mut visit)?;
                }
                BackupRecord::Metadata(changes) => {
                    let is_later = plan
                        .goal
                        .compare(segment.name.sequence, Timestamp(changes.time))
                        .is_gt();
                    is_past |= is_later;
                    let is_included = match changes.revision {
                        _ if changes.auth_changes > full.auth_changes => false,
                        0 => !is_past,
                        _ if !Safeguard::ChangeRevisions.is_enabled() => !is_past,
                        at => at < plan.summary.revision || at == plan.summary.revision && !is_later,
                    };
                    if is_included {
                        visit(ReplayedBackupItem::Metadata(changes))?;
                    } else {
                        visit(ReplayedBackupItem::LaterMetadata(changes))?;
                    }
                }
                BackupRecord::Revision(_) | BackupRecord::Row(_) => {}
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
    source: &SourceBackup,
    plan: &RestorePlan,
    progress: &dyn Fn(u64),
    visit: &mut impl FnMut(ReplayedBackupItem<'_>) -> Result<()>,
) -> Result<FullBackupMetadata> {
    let path = plan.full.name.path(&plan.summary.timeline);
    let (mut reader, metadata) = BackupFileReader::open(&source.target, &path, plan.full.size).await?;
    let mut last = None;
    while let Some(block) = reader.next_block(&source.identities).await? {
        progress(plan.full.size - reader.remaining());
        for record in &block {
            match record {
                BackupRecord::Row(row) if row.bucket == names::KEY => {
                    let is_next = |(revision, _): &(Revision, bool)| {
                        Some(*revision) > last && revision.main <= plan.full.name.revision
                    };
                    let parsed = Revision::from_bytes(&row.key).filter(is_next);
                    let (revision, is_tombstone) = parsed.ok_or_else(|| Error::corrupt(&path, "invalid revision"))?;
                    last = Some(revision);
                    visit(KeyVersion::item(&path, revision, is_tombstone, &row.value, None)?)?;
                }
                BackupRecord::Row(row) if last.is_none() => visit(ReplayedBackupItem::Row(row))?,
                _ => return Err(Error::corrupt(&path, "unexpected record")),
            }
        }
    }
    Ok(metadata)
}

fn replay_revision(
    path: &str,
    record: &RevisionRecord,
    visit: &mut impl FnMut(ReplayedBackupItem<'_>) -> Result<()>,
) -> Result<()> {
    for (sub, change) in (0..).zip(&record.changes) {
        let revision = Revision::new(record.revision, sub);
        let time = Some(Timestamp(record.time));
        visit(KeyVersion::item(
            path,
            revision,
            change.tombstone,
            &change.key_value,
            time,
        )?)?;
    }
    Ok(())
}
