//! Reads the earlier state that a revert goes back to.

use crate::online::commands::backup::print_warnings;
use crate::online::failure::{Failure, Result};
use ringd_backup::KeySelection;
use ringd_backup::restore::{RestoreOutcome, RestorePoint, SourceBackup};
use ringd_backup::revert::{self, Listing};
use ringd_client::Client;
use ringd_client::proto::StatusRequest;

/// A moment in a backup, or without one in the cluster's own history.
pub struct Past {
    pub client: Client,
    pub backup: Option<SourceBackup>,
    pub point: RestorePoint,
}

impl Past {
    /// Returns the moment's revision, and the keys at that revision.
    pub async fn read(&self, keys: &KeySelection) -> Result<(i64, Listing)> {
        match (&self.backup, self.point) {
            (Some(backup), point) => {
                let (restored, listing) = backup.restore_keys(point, keys).await?;
                print_warnings(&restored);
                self.check_cluster(&restored).await?;
                Ok((restored.revision, listing))
            }
            (None, RestorePoint::Revision(revision)) => {
                Ok((revision, revert::read_revision(&self.client, keys, revision).await?))
            }
            (None, _) => Err(Failure::bad_arguments("--to-revision or --from is required")),
        }
    }

    /// Warns if the backup is of another cluster. That is intended after a restore, and otherwise a wrong URL or
    /// endpoint.
    async fn check_cluster(&self, restored: &RestoreOutcome) -> Result {
        let header = self.client.call(StatusRequest {}).await?.header;
        if let Some((stored, header)) = restored.cluster_id.zip(header)
            && stored != header.cluster_id
        {
            stderr_line!(
                "Warning: the backup is of cluster {stored:x}, but the endpoints belong to cluster {:x}",
                header.cluster_id
            );
        }
        Ok(())
    }
}
