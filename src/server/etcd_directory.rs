//! Imports etcd's data directory at startup, and completes or undoes an interrupted import or export.

use super::ServerError;
use super::resources::lock;
use crate::limits::PROGRESS_INTERVAL;
use ringd_config::{Config, DirectoryConfig};
use ringd_conversion::{
    ConfiguredMember, ConversionError, EtcdImportOptions, EtcdImportOutcome, ImportExportRecovery, SnapAndWalDirs,
};
use ringd_log_core::budget::MemoryBudget;
use ringd_reactor::disk::OsFileSystem;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

/// Imports etcd's data if there is any, unless `--import-etcd-data` is off: then startup later refuses etcd's
/// directory. Returns `Break` if `is_stopping` ended the import, which leaves the directory to etcd.
pub(super) fn prepare(
    config: &Config,
    budget: &MemoryBudget,
    is_stopping: impl Fn() -> bool,
) -> Result<ControlFlow<()>, ServerError> {
    let directories = SnapAndWalDirs::new(OsFileSystem, &config.directories.data, &config.directories.wal);
    // If the data directory cannot be read, skip the import; opening the store later reports the error.
    if !directories.has_interrupted_conversion() && !directories.needs_import().unwrap_or(false) {
        return Ok(ControlFlow::Continue(()));
    }
    let _locks = lock(&config.directories)?;
    match ringd_conversion::recover(&directories)? {
        ImportExportRecovery::Nothing => {}
        ImportExportRecovery::Discarded => {
            tracing::info!("removed the temporary files of an interrupted etcd data import or export")
        }
        ImportExportRecovery::Completed => tracing::info!("completed an interrupted etcd data import or export"),
    }
    if !directories.needs_import()? {
        return Ok(ControlFlow::Continue(()));
    }
    if !config.bootstrap.import_etcd_data {
        ringd_conversion::check_stray_database(&directories)?;
        return Ok(ControlFlow::Continue(()));
    }
    tracing::info!(database = %directories.database().display(), "importing etcd's data directory");
    let options = EtcdImportOptions {
        compression: budget.compression(&config.compression),
        lock_timeout: Duration::ZERO,
        member: Some(ConfiguredMember {
            name: &config.member.name,
            peer_urls: &config.member.advertise_peer_urls,
        }),
    };
    let began = Instant::now();
    let mut logged_at = began;
    let imported = ringd_conversion::import(&directories, options, &mut |bytes, database_bytes| {
        if logged_at.elapsed() >= PROGRESS_INTERVAL {
            logged_at = Instant::now();
            tracing::info!(bytes, database_bytes, "importing etcd's database");
        }
        match is_stopping() {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    });
    match imported {
        Ok(outcome) => log_outcome(&outcome, config.storage.quota_bytes, began.elapsed()),
        Err(ConversionError::Interrupted) => {
            tracing::info!("stopped the import; the directory is still etcd's");
            return Ok(ControlFlow::Break(()));
        }
        Err(error) => return Err(error.into()),
    }
    Ok(ControlFlow::Continue(()))
}

/// Gives the page file of an earlier release, or of a copied directory, the name of etcd's database. Needs the lock.
pub(super) fn upgrade_layout(paths: &DirectoryConfig) -> Result<(), ConversionError> {
    SnapAndWalDirs::new(OsFileSystem, &paths.data, &paths.wal).upgrade_layout()
}

fn log_outcome(outcome: &EtcdImportOutcome, quota_bytes: Option<u64>, took: Duration) {
    let EtcdImportOutcome::Imported(summary) = outcome else {
        return tracing::info!("removed etcd's database, which was empty and had no WAL");
    };
    for warning in &summary.warnings {
        tracing::warn!(warning, "the import of etcd's data succeeded with a warning");
    }
    if let Some(quota_bytes) = quota_bytes.filter(|quota| summary.is_near_quota(*quota)) {
        tracing::warn!(
            page_file_bytes = summary.database_bytes,
            quota_bytes,
            "the imported database is near or above the quota; raise --quota-backend-bytes to avoid NOSPACE"
        );
    }
    tracing::info!(
        "local-member-id" = format!("{:x}", summary.identity.node_id),
        "cluster-id" = format!("{:x}", summary.identity.cluster_id),
        revision = summary.revision,
        applied_index = summary.applied_index,
        wal_entries = summary.entries,
        saved_database = %summary.saved[0].display(),
        saved_wal = %summary.saved[1].display(),
        ?took,
        "imported etcd's data directory; etcd's files are saved until the next compaction"
    );
}
