//! Reads the earlier state that a revert goes back to, and the current one.

use crate::online::commands::backup::print_warnings;
use crate::online::commands::source::Source;
use crate::online::failure::Result;
use crate::progress::Activity;
use ringd_backup::KeySelection;
use ringd_backup::restore::{RestoreOutcome, RestorePoint};
use ringd_backup::revert::{CurrentKeys, Listing};
use ringd_client::Client;
use ringd_client::proto::StatusRequest;

/// A moment in a source, and the cluster that is to go back to it.
pub struct Past {
    pub client: Client,
    pub source: Source,
    pub point: RestorePoint,
}

impl Past {
    /// Returns the moment's revision, and the keys at that revision.
    pub async fn read(&self, keys: &KeySelection) -> Result<(i64, Listing)> {
        let (revision, listing, restored) = self.read_without_warnings(keys).await?;
        if let Some(restored) = restored {
            print_warnings(&restored);
            self.check_cluster(&restored).await?;
        }
        Ok((revision, listing))
    }

    pub async fn read_without_warnings(&self, keys: &KeySelection) -> Result<(i64, Listing, Option<RestoreOutcome>)> {
        self.source.read_keys(keys, self.point).await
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

pub async fn read_current(client: &Client, keys: &KeySelection) -> Result<CurrentKeys> {
    let progress = Activity::keys("reading the current state");
    let current = CurrentKeys::read(client, keys, &|| progress.count_key()).await?;
    Ok(current)
}
