//! Finds where a full backup and its segments stop having the cluster's users and roles.
//!
//! Segments lack the passwords that etcd withholds, and the changes that the backup has missed. Each segment's header
//! counts those changes so far, which shows if one came after the full backup.

use super::{BackupTimeline, ListedBackupFile};
use crate::format::BackupPosition;
use crate::format::name::{FullBackupName, SegmentName};
use crate::format::object::BackupFileReader;
use crate::{BackupTarget, Moment, Result};

impl BackupTimeline {
    /// If users or roles changed after the newest full backup, the last moment before that.
    pub async fn last_moment_with_users(&self, target: &BackupTarget) -> Result<Option<Moment>> {
        match self.chains().next_back() {
            Some(chain) => last_whole_moment(target, &self.id, chain.full, &chain.segments).await,
            None => Ok(None),
        }
    }
}

/// The last moment before users or roles changed, if they did in `segments`, which follow `full`.
pub(crate) async fn last_whole_moment(
    target: &BackupTarget,
    timeline: &str,
    full: ListedBackupFile<FullBackupName>,
    segments: &[ListedBackupFile<SegmentName>],
) -> Result<Option<Moment>> {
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
    Ok(Some(end.moment))
}
