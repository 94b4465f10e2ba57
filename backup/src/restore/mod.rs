//! Restores a point in time from a backup, as etcd's database file or as the keys of a prefix.
//!
//! A restore is planned from the listing. If an object turns out to be damaged, it is planned again without that
//! object, which finds an older full backup or names the gap.

mod database;
mod goal;
mod history;
pub(crate) mod leases;
pub(crate) mod plan;
pub(crate) mod replay;
pub(crate) mod segment;
mod select;
mod whole;

pub use database::is_restored_file;
pub use goal::RestorePoint;
pub use replay::KeyVersion;
pub(crate) use whole::Scope;
pub use whole::StaleUsers;

use crate::format::digest::KeysDigest;
use crate::format::rows::MetadataRows;
use crate::revert::{Listing, ValueWithLease};
use crate::{BackupTarget, Identities, KeySelection, Recipients, Result};
use bytes::Bytes;
use leases::LeaseTable;
use plan::RestorePlan;
use replay::{ReplayedBackupItem, replay};
use std::collections::BTreeMap;
use std::path::Path;

const FENCE_DROPPED: &str = "the cluster was fenced by a switchover or was a stale standby, and the fence is dropped: \
                             a cluster that is restored from this file takes writes, and lacks those of the other \
                             cluster. Start it only if that one is lost";

/// A backup to restore from.
pub struct SourceBackup {
    pub target: BackupTarget,
    pub identities: Identities,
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

/// The keys and metadata of a restored moment, in the form that a proof compares.
pub(crate) struct RestoredState {
    pub keys: KeysDigest,
    pub rows: MetadataRows,
    /// The TTL of each lease.
    pub leases: BTreeMap<i64, i64>,
}

impl SourceBackup {
    /// Writes a file like that of `etcdctl snapshot save`. `progress` gets the bytes read so far and in total.
    pub async fn restore_file(
        &self,
        point: RestorePoint,
        stale_users: StaleUsers,
        output: &Path,
        progress: &dyn Fn(u64, u64),
    ) -> Result<RestoreOutcome> {
        let write = async |plan: &RestorePlan| {
            let mut warnings = database::write(self, plan, output, progress).await?;
            warnings.extend(plan.is_fenced.then(|| FENCE_DROPPED.to_string()));
            Ok(warnings)
        };
        let (mut restored, warnings) = self.with_plan(point, Scope::All(stale_users), write).await?;
        restored.warnings.extend(warnings);
        Ok(restored)
    }

    /// Computes the digest of the keys at `revision`, for an early backup that has not stored it.
    pub(crate) async fn keys_digest(&self, revision: i64, recipients: &Recipients) -> Result<String> {
        let compute = async |plan: &RestorePlan| self.summarize(plan, recipients).await;
        let (_, state) = self
            .with_plan(RestorePoint::Revision(revision), Scope::Keys, compute)
            .await?;
        Ok(state.keys.value())
    }

    pub(crate) async fn summarize(&self, plan: &RestorePlan, recipients: &Recipients) -> Result<RestoredState> {
        let mut keys = KeysDigest::new(recipients);
        let mut rows = MetadataRows::default();
        let mut leases = LeaseTable::default();
        let visit = |item: ReplayedBackupItem<'_>| {
            item.update_rows(&mut rows);
            leases.visit(&item);
            if let ReplayedBackupItem::Version(version) = item {
                // The marker of `--bump-revision` has an empty key, and no read returns it.
                if version.is_tombstone || version.fields.key.is_empty() {
                    keys.delete(version.fields.key);
                } else {
                    keys.put_fields(&version.fields);
                }
            }
            Ok(())
        };
        replay(self, plan, &|_| {}, visit).await?;
        let leases = leases.finish().0.iter().map(|lease| (lease.id, lease.ttl)).collect();
        Ok(RestoredState { keys, rows, leases })
    }

    /// Returns the selected keys and their values as they were at the requested revision or time.
    pub async fn restore_keys(
        &self,
        point: RestorePoint,
        keys: &KeySelection,
        progress: &dyn Fn(u64, u64),
    ) -> Result<(RestoreOutcome, Listing)> {
        let list = |listing: &mut Listing, version: &KeyVersion<'_>| {
            let (key, lease) = (version.fields.key, version.fields.lease);
            if version.is_tombstone {
                listing.remove(key);
            } else if keys.contains(key) {
                // The value is copied, because a `Bytes` slice would keep its whole decoded block in memory.
                let value = Bytes::copy_from_slice(version.fields.value);
                listing.insert(Bytes::copy_from_slice(key), ValueWithLease { value, lease });
            }
            Ok(())
        };
        self.fold_versions(point, progress, list).await
    }

    /// Passes the versions that a restore of `point` would contain to `add`, in revision order. After a damaged object
    /// it starts again, with a new `T`.
    pub async fn fold_versions<T: Default>(
        &self,
        point: RestorePoint,
        progress: &dyn Fn(u64, u64),
        add: impl Fn(&mut T, &KeyVersion<'_>) -> Result<()>,
    ) -> Result<(RestoreOutcome, T)> {
        let fold = async |plan: &RestorePlan| {
            let mut folded = T::default();
            let visit = |item: ReplayedBackupItem<'_>| match item {
                // The marker of `--bump-revision` has an empty key.
                ReplayedBackupItem::Version(version) if !version.fields.key.is_empty() => add(&mut folded, &version),
                _ => Ok(()),
            };
            let size = plan.size();
            replay(self, plan, &|bytes| progress(bytes, size), visit).await?;
            Ok(folded)
        };
        self.with_plan(point, Scope::Keys, fold).await
    }

    pub(crate) async fn with_plan<T>(
        &self,
        point: RestorePoint,
        scope: Scope,
        restore: impl AsyncFn(&RestorePlan) -> Result<T>,
    ) -> Result<(RestoreOutcome, T)> {
        let mut selection = select::select(self, point).await?;
        loop {
            let attempt = async {
                let plan = RestorePlan::new(self, &selection.timeline, selection.goal.clone(), scope).await?;
                restore(&plan).await.map(|result| (plan.summary, result))
            };
            match attempt.await {
                Ok((mut restored, result)) => {
                    restored.warnings.extend(selection.warnings);
                    return Ok((restored, result));
                }
                Err(error) => selection.timeline.mark_damaged(error)?,
            }
            selection.timeline.list_rest(&self.target).await?;
        }
    }
}
