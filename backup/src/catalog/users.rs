//! Finds the change of users or roles in segments of formats 1 and 2, whose names do not show gaps.
//!
//! Each segment's header counts the changes so far that only a full backup can have, which shows if one came after the
//! full backup.

use super::ListedBackupFile;
use crate::format::BackupPosition;
use crate::format::name::{FullBackupName, SegmentName};
use crate::format::object::BackupFileReader;
use crate::{BackupTarget, Moment, Result};

/// If users or roles changed in `segments`, which follow `full`: the last moment before that, and the sequence number
/// of the segment that records the change.
pub(super) async fn first_change(
    target: &BackupTarget,
    timeline: &str,
    full: ListedBackupFile<FullBackupName>,
    segments: &[ListedBackupFile<SegmentName>],
) -> Result<Option<(Moment, u64)>> {
    let count = segments
        .iter()
        .take_while(|segment| segment.name.polled.is_none())
        .count();
    let segments = &segments[..count];
    let Some(last) = segments.last() else { return Ok(None) };
    let included = full.metadata(target, timeline).await?.auth_changes;
    let is_changed = async |segment: &ListedBackupFile<SegmentName>| -> Result<bool> {
        let path = segment.name.path(timeline);
        let position: BackupPosition = BackupFileReader::read_metadata(target, &path, segment.size).await?;
        Ok(position.auth_changes > included)
    };
    if !is_changed(last).await? {
        return Ok(None);
    }
    let (mut low, mut first_changed) = (0, segments.len() - 1);
    while low < first_changed {
        let middle = low.midpoint(first_changed);
        match is_changed(&segments[middle]).await? {
            true => first_changed = middle,
            false => low = middle + 1,
        }
    }
    // The segment that records a change has no revisions, and the time of the last poll before the change.
    let mut end = super::ChainEnd::of_full(&full.name);
    segments[..=first_changed]
        .iter()
        .for_each(|segment| end.add_segment(&segment.name));
    Ok(Some((end.moment, segments[first_changed].name.sequence)))
}
