//! Reads the earlier state that a revert goes back to, and the current one.

use ringctl_online::failure::Result;
use ringctl_output::progress::Activity;
use ringctl_output::stderr_line;
use ringctl_source::{RevertCommand, Source, print_warnings};
use ringd_backup::KeySelection;
use ringd_backup::restore::{RestoreOutcome, RestorePoint};
use ringd_backup::revert::{CurrentKeys, Listing};
use ringd_client::Client;
use std::cell::Cell;

/// A moment in a source, and the cluster that is to go back to it.
pub(crate) struct Past {
    pub client: Client,
    pub source: Source,
    pub point: RestorePoint,
    /// For the hints that name another revert from this source.
    pub command: RevertCommand,
    /// Whether the source may be of another cluster. For a backup that is known once a moment has been read.
    pub doubts_origin: Cell<bool>,
}

impl Past {
    /// Returns the moment's revision, and the keys at that revision.
    pub(super) async fn read(&self, keys: &KeySelection) -> Result<(i64, Listing)> {
        let (revision, listing, restored) = self.read_without_warnings(keys).await?;
        if let Some(restored) = restored {
            print_warnings(&restored);
            self.check_cluster(&restored);
        }
        Ok((revision, listing))
    }

    pub(super) async fn read_without_warnings(
        &self,
        keys: &KeySelection,
    ) -> Result<(i64, Listing, Option<RestoreOutcome>)> {
        self.source.read_keys(keys, self.point).await
    }

    /// A backup of another cluster is intended after a restore, and otherwise means a wrong URL or endpoint.
    fn check_cluster(&self, restored: &RestoreOutcome) {
        if let Some((stored, id)) = restored.cluster_id.zip(self.command.target.id())
            && stored != id
        {
            stderr_line!("Warning: the backup is of cluster {stored:x}, but the endpoints belong to cluster {id:x}");
            self.doubts_origin.set(true);
        }
    }
}

pub(super) async fn read_current(client: &Client, keys: &KeySelection) -> Result<CurrentKeys> {
    let progress = Activity::keys("reading the current state");
    let current = CurrentKeys::read(client, keys, &|| progress.count_key()).await?;
    Ok(current)
}
