//! What the commands that read take their keys from: the cluster, or what `--from` names.
//!
//! A [`Source`] is read in revision order (`history`), which is how files and backups store their versions. For reads
//! by key it becomes a [`Keyspace`], behind which `stored` and `index` sort those versions. `stream` reads any of them
//! in key order, and `merge` aligns two such streams. Nothing here writes to a source.

#![deny(clippy::print_stderr)]
#![warn(unreachable_pub)]

mod backup;
mod history;
mod index;
mod keyspace;
pub mod limits;
mod merge;
mod pattern;
mod revert_command;
pub mod revisions;
mod scan;
mod spool;
mod stored;
mod stream;

pub use backup::{IdentityFlags, RestorePointFlags, TargetFlags, has_scheme, print_warnings};
pub use keyspace::{Keyspace, Lookup, Version, current_member};
pub use limits::PAGE_BYTES;
pub use merge::{Merge, Merged, SortedKeys};
pub use pattern::{Prefix, overlaps, prefix_to_delete};
pub use revert_command::RevertCommand;
pub use scan::{Child, Scan, level_end};
pub use spool::Spool;
pub use stored::{Detail, StoredKeys};
pub use stream::{KeyState, KeyStream};

use ringctl_data_files::data_file::{self, DataFile};
use ringctl_data_files::input::is_standard_input;
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_output::progress::Activity;
use ringd_backup::KeySelection;
use ringd_backup::history::{HistoryEntry, HistoryExtent, HistorySummary, HistoryVisitor};
use ringd_backup::restore::{RestoreOutcome, RestorePoint, SourceBackup};
use ringd_backup::revert::{self, Listing, ValueWithLease};
use ringd_client::proto::RangeRequest;
use ringd_client::{Bytes, Client, Method};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use stored::{KeyFilter, file_failure, is_in_range, revision_in};

/// The call with which a member of ringd sums its keys by prefix.
pub const USAGE: Method = Method::read("/ringdpb.Diagnostics/Usage").local();

#[derive(clap::Args)]
pub struct SourceFlags {
    /// Read this snapshot, database file, stopped member's directory or continuous backup, instead of the cluster
    #[arg(long)]
    pub from: Option<String>,
    #[command(flatten)]
    pub point: RestorePointFlags,
}

pub enum Source {
    Cluster(Client),
    File(DataFile),
    Backup(SourceBackup),
}

/// The path that the name of a source stands for; `None` for a bucket.
pub fn local_path(name: &str) -> Option<PathBuf> {
    let text = name.trim_end_matches(['\r', '\n']);
    match text.split_once("://") {
        Some((scheme, path)) if scheme.eq_ignore_ascii_case("file") && path.starts_with('/') => {
            Some(ringd_config::input::file_url_path(path))
        }
        None => Some(text.into()),
        Some(_) => None,
    }
}

impl SourceFlags {
    /// The path that `--from` names; `None` for a bucket or standard input.
    fn path(&self) -> Option<PathBuf> {
        local_path(self.from.as_deref()?).filter(|path| !is_standard_input(path))
    }

    /// What `--from` names, if it is a file, standard input or a member's directory.
    fn file(&self) -> Option<PathBuf> {
        local_path(self.from.as_deref()?).filter(|path| data_file::is_data_file(path))
    }

    pub fn is_file(&self) -> bool {
        self.file().is_some()
    }

    /// Opens what `--from` names; `None` stands for the cluster.
    pub fn open_stored(&self, invocation: &Invocation) -> Result<Option<Source>> {
        if let Some(url) = self.from.as_deref().filter(|_| !self.is_file()) {
            let backup = self.point.source(url)?;
            if let Some(Err(error)) = self.path().map(|path| path.metadata()) {
                return Err(Failure::error(format!("--from {}: {error}", backup.target.url())));
            }
            return Ok(Some(Source::Backup(backup)));
        }
        if matches!(self.point.parse()?, RestorePoint::Time(_)) {
            let message = "--to-time needs --from URL, because only a continuous backup records the times of revisions";
            return Err(Failure::bad_arguments(message));
        }
        if let Some((flag, _)) = self.point.backup_flags().first() {
            return Err(Failure::bad_arguments(format!(
                "--{flag} needs --from with a continuous backup"
            )));
        }
        self.file().map(|path| Source::file(&path, invocation)).transpose()
    }

    pub async fn open(&self, invocation: &Invocation) -> Result<Source> {
        match self.open_stored(invocation)? {
            Some(source) => Ok(source),
            None => Ok(Source::Cluster(invocation.connect().await?.0)),
        }
    }
}

impl Source {
    pub fn file(path: &Path, invocation: &Invocation) -> Result<Source> {
        let file = DataFile::open(path, invocation.globals.command_timeout);
        Ok(Source::File(file.map_err(file_failure)?))
    }

    /// Prepares reads of the keys in `range` at `point`.
    pub async fn keyspace(self, point: RestorePoint, range: &RangeRequest, detail: Detail) -> Result<Keyspace> {
        self.keyspace_of(point, &|key| is_in_range(range, key), detail).await
    }

    /// Like [`Self::keyspace`], for any selection of keys.
    pub async fn keyspace_of(self, point: RestorePoint, keys: KeyFilter<'_>, detail: Detail) -> Result<Keyspace> {
        let stored = match self {
            Source::File(file) => StoredKeys::of_file(file, point, keys, detail)?,
            Source::Backup(backup) => StoredKeys::of_backup(&backup, point, keys, detail).await?,
            Source::Cluster(client) => {
                return Ok(Keyspace::Cluster {
                    client,
                    revision: revision_of(point).unwrap_or(0),
                    serializable: false,
                });
            }
        };
        Ok(Keyspace::Stored(Box::new(stored)))
    }

    /// Visits the versions of `keys` up to `point`, in revision order.
    pub async fn read_history(
        &self,
        keys: &KeySelection,
        point: RestorePoint,
        extent: HistoryExtent,
        visit: HistoryVisitor<'_>,
    ) -> Result<HistorySummary> {
        match self {
            Source::Cluster(client) => history::of_cluster(client, keys, revision_of(point), visit).await,
            Source::Backup(backup) => Ok(backup.read_history(keys, point, extent, visit).await?),
            Source::File(file) => history::of_file(file, keys, revision_in(file, point)?, visit),
        }
    }

    /// Returns the revision of `point`, the selected keys as they were then, and what a backup says about that state.
    pub async fn read_keys(
        &self,
        keys: &KeySelection,
        point: RestorePoint,
    ) -> Result<(i64, Listing, Option<RestoreOutcome>)> {
        match self {
            Source::Cluster(client) => {
                let required = || Failure::bad_arguments("--to-revision or --from is required");
                let revision = revision_of(point).ok_or_else(required)?;
                let progress = Activity::keys("reading the earlier state");
                let listing = revert::read_revision(client, keys, revision, &|| progress.count_key()).await?;
                Ok((revision, listing, None))
            }
            Source::Backup(backup) => {
                let progress = Activity::fraction("reading the backup");
                let report = |done, total| progress.report(done, total);
                let (restored, listing) = backup.restore_keys(point, keys, &report).await?;
                Ok((restored.revision, listing, Some(restored)))
            }
            Source::File(file) => {
                let mut listing = Listing::new();
                let apply = &mut |entry: HistoryEntry<'_>| {
                    let lease = entry.lease;
                    match entry.value.map(Bytes::copy_from_slice) {
                        Some(value) => listing.insert(entry.key.to_vec().into(), ValueWithLease { value, lease }),
                        None => listing.remove(entry.key),
                    };
                    ControlFlow::Continue(())
                };
                self.read_history(keys, point, HistoryExtent::All, apply).await?;
                Ok((revision_in(file, point)?, listing, None))
            }
        }
    }
}

fn revision_of(point: RestorePoint) -> Option<i64> {
    match point {
        RestorePoint::Revision(revision) => Some(revision),
        RestorePoint::Latest | RestorePoint::Time(_) => None,
    }
}
