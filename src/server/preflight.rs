//! Checks the flags against the files before startup changes any file, or contacts a peer or a discovery service.

use super::{ServerError, assembly};
use ringd_config::Config;
use ringd_config::cluster::{CONVERSION_DIRECTORY, has_log};
use ringd_config::diagnostics::DiagnosticsConfig;
use ringd_conversion::SnapAndWalDirs;
use ringd_disk::file_system::FileSystem;
use ringd_log_core::boot::directory::snap_directory;
use ringd_log_core::boot::{BootError, pairing};
use ringd_reactor::disk::OsFileSystem;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Fails if the audit log cannot be written. It is opened only after an import, a bootstrap or a recovery.
pub(super) fn check_audit_log(diagnostics: &DiagnosticsConfig) -> Result<(), ServerError> {
    let Some(audit) = &diagnostics.audit else {
        return Ok(());
    };
    let path = audit.path.clone();
    let checked = if path.is_dir() {
        Err(io::ErrorKind::IsADirectory.into())
    } else {
        OsFileSystem.check_writable(&path)
    };
    checked.map_err(|source| ServerError::AuditLog { path, source })
}

/// Fails if `--data-dir` and `--wal-dir` are not the directories of one member.
pub(super) fn check_directories(config: &Config) -> Result<(), BootError> {
    let data = &config.directories.data;
    let wal = &config.directories.wal;
    let snap = snap_directory(data);
    let directories = SnapAndWalDirs::new(OsFileSystem, data, wal);
    let is_without_state = matches!(snap.try_exists(), Ok(false));
    if is_without_state && data != wal && has_log(data) {
        return Err(BootError::WalAsDataDirectory(data.clone()));
    }
    let lacks_plan = is_without_state && wal.join(CONVERSION_DIRECTORY).exists();
    // An import or export has checks of its own. But if the directory with its plan is missing, recovering the
    // conversion would discard the staged WAL, so that case is checked here.
    if !lacks_plan && (snap.join(CONVERSION_DIRECTORY).exists() || directories.needs_import().unwrap_or(true)) {
        return Ok(());
    }
    let pages = directories
        .page_file()
        .ok()
        .flatten()
        .unwrap_or_else(|| directories.database());
    let disk = &mut OsFileSystem.disk();
    pairing::refuse_foreign_wal(disk, data, &pages, wal)?;
    if !lacks_plan && may_rejoin(config) {
        return Ok(());
    }
    if is_without_state && has_log(wal) {
        let wal = wal.clone();
        return Err(BootError::LogWithoutPages { wal, pages });
    }
    pairing::refuse_missing_wal(disk, data, &pages, wal)
}

/// Whether a member with `--initial-cluster-state=auto` may set one directory aside if the other is empty. That is for
/// the loss of one of two volumes, and not for a `--wal-dir` that was added or left out.
fn may_rejoin(config: &Config) -> bool {
    if !config.membership.assembles {
        return false;
    }
    let member = config.directories.data.join("member");
    let default_wal = member.join("wal");
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    let has_own_volume = device(&default_wal).is_some_and(|own| Some(own) != device(&member));
    let is_wal_elsewhere = if config.directories.wal == default_wal {
        !has_own_volume
    } else {
        has_log(&default_wal)
    };
    let is_leaving = assembly::volume(&config.directories).is_leaving(&mut OsFileSystem.disk());
    has_log(&config.directories.wal) || !is_wal_elsewhere || is_leaving.unwrap_or(false)
}
