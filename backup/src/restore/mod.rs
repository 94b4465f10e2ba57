//! Restores a point in time from a backup, as etcd's database file or as the keys of a prefix.
//!
//! A restore is planned from the listing. If an object turns out to be damaged, it is planned again without that
//! object, which finds an older full backup or names the gap.

mod database;
mod leases;
mod plan;
pub(crate) mod replay;

use crate::catalog::{self, BackupTimeline};
use crate::revert::{Listing, ValueWithLease};
use crate::{BackupLocation, DecryptionKeys, Result, Timestamp};
use bytes::Bytes;
use plan::RestorePlan;
use replay::{ReplayedBackupItem, replay};
use std::path::Path;

/// The point in the cluster's history to restore.
#[derive(Clone, Copy, Debug)]
pub enum RestorePoint {
    /// The end of the newest backup timeline that has a full backup.
    Latest,
    Revision(i64),
    Time(Timestamp),
}

/// A backup to restore from.
pub struct SourceBackup {
    pub target: BackupLocation,
    pub identities: DecryptionKeys,
    /// The ID or number of the backup timeline to use, if several contain the requested revision or time.
    pub timeline: Option<String>,
}

/// The point in the cluster's history that was restored.
#[derive(Debug)]
pub struct RestoreOutcome {
    pub timeline: String,
    /// The ID of the cluster that was backed up; `None` if the backup object that records it is lost.
    pub cluster_id: Option<u64>,
    pub revision: i64,
    pub compact_revision: i64,
    pub warnings: Vec<String>,
}

impl SourceBackup {
    /// Writes a file like that of `etcdctl snapshot save`. `progress` gets the bytes read so far and in total.
    pub async fn restore_file(
        &self,
        goal: RestorePoint,
        output: &Path,
        progress: &dyn Fn(u64, u64),
    ) -> Result<RestoreOutcome> {
        let write = async |plan: &RestorePlan| database::write(self, plan, output, progress).await;
        let (mut restored, warnings) = self.with_plan(goal, write).await?;
        restored.warnings.extend(warnings);
        Ok(restored)
    }

    /// Returns the keys and values under `prefix` as they were at the requested revision or time.
    pub async fn restore_prefix(&self, goal: RestorePoint, prefix: &[u8]) -> Result<(RestoreOutcome, Listing)> {
        let list = async |plan: &RestorePlan| {
            let mut listing = Listing::new();
            let visit = |item: ReplayedBackupItem<'_>| {
                if let ReplayedBackupItem::Version(version) = item
                    && version.fields.key.starts_with(prefix)
                {
                    // The value is copied, because a `Bytes` slice would keep its whole decoded block in memory.
                    let (key, value) = (version.fields.key, Bytes::copy_from_slice(version.fields.value));
                    let lease = version.fields.lease;
                    match version.is_tombstone || key.is_empty() {
                        true => listing.remove(key),
                        false => listing.insert(Bytes::copy_from_slice(key), ValueWithLease { value, lease }),
                    };
                }
                Ok(())
            };
            replay(self, plan, &|_| {}, visit).await?;
            Ok(listing)
        };
        self.with_plan(goal, list).await
    }

    async fn with_plan<T>(
        &self,
        goal: RestorePoint,
        restore: impl AsyncFn(&RestorePlan) -> Result<T>,
    ) -> Result<(RestoreOutcome, T)> {
        let timelines = catalog::load(&self.target).await?;
        let newest = timelines.last().map(|timeline| timeline.id.clone());
        let mut timeline: BackupTimeline = plan::select_timeline(timelines, self.timeline.as_deref(), goal)?;
        let skipped =
            newest.filter(|id| matches!(goal, RestorePoint::Latest) && self.timeline.is_none() && *id != timeline.id);
        let warning = skipped.map(|id| format!("the newer timeline {id} has no full backup yet"));
        loop {
            let attempt = async {
                let plan = RestorePlan::new(self, &timeline, goal).await?;
                restore(&plan).await.map(|result| (plan.summary, result))
            };
            match attempt.await {
                Ok((mut restored, result)) => {
                    restored.warnings.extend(warning);
                    return Ok((restored, result));
                }
                Err(error) => timeline.mark_damaged(error)?,
            }
        }
    }
}
