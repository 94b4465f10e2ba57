//! Exchanges a member's files for converted ones, so that a crash at any point leaves one complete state.
//!
//! Only files are renamed, and only within the directory that holds them and its subdirectories. So mount points,
//! symbolic links and a WAL on another disk need no special handling. The operator's files stay in place. The steps:
//!
//! 1. The new files are built and synced in `converting/`, followed by a plan that lists the old files. An export
//!    puts a guard file in the place of `db`; see `layout`.
//! 2. One rename commits the import or export, and keeps the old server out. An import renames the guard over etcd's
//!    database, which has a second link by then. An export moves the page file away.
//! 3. The old files move to `saved-N-*/`. The plan is renamed to record that, because old and new segments have the
//!    same names.
//! 4. The new files move into place. An export ends with the database, which replaces the guard and so admits etcd.
//!    An import ends with the page file, which replaces it too.
//! 5. The plan and `converting/` are removed.
//!
//! Between steps 2 and 4 the guard stops etcd, and [`recover`] resumes. Before and after, `converting/` holds nothing
//! of value and is discarded. That matters because etcd may have run in the meantime: a plan is never trusted alone.

use super::directories::SnapAndWalDirs;
use super::error::{ConversionError, invalid};
use super::files::unless_absent;
use super::saved;
use crate::limits::JSON_FILE_BYTES_MAX;
use ringd_config::cluster::CONVERSION_DIRECTORY;
use ringd_log_core::boot::database::{OLD_PAGE_FILE, PAGE_FILE};
use ringd_storage::wal::Metadata;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The file names of the import or export plan: while it is written, until the old files are saved, and afterwards.
const PLAN_TEMPORARY: &str = "plan.new";
const PLAN_SAVING: &str = "plan-save.json";
const PLAN_INSTALLING: &str = "plan-install.json";
const PLAN_FORMAT: u32 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ImportOrExport {
    Import,
    Export,
}

/// The on-disk plan from which an interrupted exchange of old and converted files is resumed.
#[derive(Debug, Serialize, Deserialize)]
struct DataFileSwapPlan {
    format: u32,
    direction: ImportOrExport,
    /// The name of the subdirectories to which the import or export moves the old files.
    saved: String,
    /// The WAL directory, for error messages only: the next process may see it under another path.
    wal_directory: String,
    snap_files: Vec<String>,
    wal_files: Vec<String>,
}

/// The result of converting a data directory between etcd's format and ringd's.
#[derive(Clone, Debug)]
pub struct ImportExportSummary {
    /// The member and cluster IDs.
    pub identity: Metadata,
    /// The revision and raft index of the database, before the WAL is replayed.
    pub revision: i64,
    pub applied_index: u64,
    /// The number of WAL entries after `applied_index`.
    pub entries: usize,
    /// The size of the new page file or database.
    pub database_bytes: u64,
    /// The two directories that hold the files from before the import or export: snap files and WAL segments.
    pub saved: [PathBuf; 2],
    /// Findings that the operator should know of.
    pub warnings: Vec<String>,
}

impl ImportExportSummary {
    /// Whether the new page file or database takes 90 % of a quota, or more.
    pub fn is_near_quota(&self, quota_bytes: u64) -> bool {
        self.database_bytes >= quota_bytes - quota_bytes / 10
    }
}

/// What [`recover`] did about an interrupted import or export of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportExportRecovery {
    /// No import or export was interrupted.
    Nothing,
    /// The temporary files of an uncommitted or completed import or export were removed.
    Discarded,
    /// An import or export that was interrupted after its commit point was completed.
    Completed,
}

/// How far an import or export with a plan has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Before the commit: the old files are in use.
    Staged,
    /// After the commit: some files may not have moved yet.
    Committed,
    /// The directory is in use again, and `converting/` is a leftover.
    Done,
}

fn phase(directories: &SnapAndWalDirs, direction: ImportOrExport) -> Result<Phase, ConversionError> {
    let files = &directories.files;
    // An import stages the guard under the database's name.
    let has_staged_database = files.exists(&directories.below(CONVERSION_DIRECTORY).database())?;
    let belongs_to_etcd = directories.belongs_to_etcd()?;
    Ok(match direction {
        ImportOrExport::Import if has_staged_database => Phase::Staged,
        // An older copy of the directory was written over it.
        ImportOrExport::Import if belongs_to_etcd => Phase::Done,
        ImportOrExport::Import => Phase::Committed,
        ImportOrExport::Export if !has_staged_database || belongs_to_etcd => Phase::Done,
        ImportOrExport::Export if directories.page_file()?.is_some() => Phase::Staged,
        ImportOrExport::Export => Phase::Committed,
    })
}

/// Whether [`recover`] would complete an import or export, and not merely discard its files. Changes nothing.
pub(super) fn awaits_completion(directories: &SnapAndWalDirs) -> Result<bool, ConversionError> {
    let staging = directories.below(CONVERSION_DIRECTORY);
    match read_plan(&staging)? {
        Some(plan) if phase(directories, plan.direction)? == Phase::Committed => {
            check_staged_wal(&staging, &plan).map(|()| true)
        }
        _ => Ok(false),
    }
}

/// Completes or undoes an interrupted import or export.
pub fn recover(directories: &SnapAndWalDirs) -> Result<ImportExportRecovery, ConversionError> {
    if !directories.has_interrupted_conversion() {
        return Ok(ImportExportRecovery::Nothing);
    }
    let staging = directories.below(CONVERSION_DIRECTORY);
    // The previous process may have been killed before the renames that decide the phase were durable.
    sync_existing(&[&staging, directories])?;
    if let Some(plan) = read_plan(&staging)? {
        let phase = phase(directories, plan.direction)?;
        if phase == Phase::Committed {
            return complete(directories, &plan).map(|()| ImportExportRecovery::Completed);
        }
        let saved = directories.below(&plan.saved);
        if phase == Phase::Staged && plan.direction == ImportOrExport::Import && directories.belongs_to_etcd()? {
            // Remove the extra hard link to the database, which etcd still uses.
            directories.files.remove(&saved.database())?;
        }
        for directory in saved.both() {
            // This removes the directory only if it is empty, so saved old files are kept.
            let _ = directories.files.remove_directory(directory);
        }
        sync_existing(&[directories])?;
    }
    directories.upgrade_layout()?;
    sync_existing(&[directories])?;
    remove_staging(&staging).map(|()| ImportExportRecovery::Discarded)
}

/// Runs `build`, which writes the new files into the directories that it is given, and exchanges them for the old
/// files. The value that `verify` returns, such as a lock, is held across the commit. Returns the result of `build` and
/// the directories of the old files.
pub(super) fn convert<T, L>(
    directories: &SnapAndWalDirs,
    direction: ImportOrExport,
    build: impl FnOnce(&SnapAndWalDirs) -> Result<T, ConversionError>,
    verify: impl FnOnce() -> Result<L, ConversionError>,
) -> Result<(T, [PathBuf; 2]), ConversionError> {
    let staging = directories.below(CONVERSION_DIRECTORY);
    let run = || {
        create_subdirectories(directories, &staging)?;
        let built = build(&staging)?;
        let plan = prepare(directories, direction)?;
        let held = verify()?;
        commit(directories, &plan)?;
        drop(held);
        Ok((built, plan))
    };
    let (built, plan) = run().inspect_err(|_: &ConversionError| {
        // The first error is the one to report. If the cleanup fails too, the next attempt repeats it.
        if let Err(error) = recover(directories) {
            tracing::warn!(%error, "failed to clean up an import or export; leaving that to the next attempt");
        }
    })?;
    complete(directories, &plan)?;
    let saved = directories.below(&plan.saved);
    Ok((built, [saved.snap, saved.wal]))
}

/// Gives the new files the owner and mode of the old database, makes them durable, and writes the import or export
/// plan.
fn prepare(directories: &SnapAndWalDirs, direction: ImportOrExport) -> Result<DataFileSwapPlan, ConversionError> {
    let files = &directories.files;
    let staging = directories.below(CONVERSION_DIRECTORY);
    let [snap_files, wal_files] = directories.member_files()?;
    let server = match direction {
        ImportOrExport::Import => saved::OF_ETCD,
        ImportOrExport::Export => saved::OF_RINGD,
    };
    let mut plan = DataFileSwapPlan {
        format: PLAN_FORMAT,
        direction,
        saved: saved::next_name(directories, server)?,
        wal_directory: directories.wal.display().to_string(),
        snap_files,
        wal_files,
    };
    plan.snap_files.retain(|name| name != PAGE_FILE);
    let text = serde_json::to_vec(&plan).expect("a plan is JSON");
    files.write(&staging.snap.join(PLAN_TEMPORARY), &text)?;
    for directory in staging.both() {
        for path in files.files_in(directory)?.iter().map(|name| directory.join(name)) {
            files.sync_file(&path)?;
            files.copy_ownership(&directories.database(), &path, 0o600)?;
        }
    }
    sync_all(&[&staging, directories])?;
    files.rename(&staging.snap.join(PLAN_TEMPORARY), &staging.snap.join(PLAN_SAVING))?;
    files.sync_directory(&staging.snap)?;
    Ok(plan)
}

fn commit(directories: &SnapAndWalDirs, plan: &DataFileSwapPlan) -> Result<(), ConversionError> {
    let files = &directories.files;
    let staging = directories.below(CONVERSION_DIRECTORY);
    let saved = directories.below(&plan.saved);
    create_subdirectories(directories, &saved)?;
    sync_all(&[directories])?;
    if plan.direction == ImportOrExport::Export {
        return files.rename(&directories.snap.join(OLD_PAGE_FILE), &saved.snap.join(OLD_PAGE_FILE));
    }
    // The database's path must always exist, or etcd would create an empty database.
    files.link_or_copy(&directories.database(), &saved.database())?;
    files.sync_directory(&saved.snap)?;
    files.rename(&staging.database(), &directories.database())
}

/// Saves the old files, moves the converted ones into place and removes the staging directory. Each step is idempotent.
fn complete(directories: &SnapAndWalDirs, plan: &DataFileSwapPlan) -> Result<(), ConversionError> {
    let files = &directories.files;
    let staging = directories.below(CONVERSION_DIRECTORY);
    let saved = directories.below(&plan.saved);
    check_staged_wal(&staging, plan)?;
    // A file may already have moved, before a crash.
    let move_files = |from: &Path, to: &Path, names: &[String]| {
        let rename = |name| unless_absent(files.rename(&from.join(name), &to.join(name))).map(drop);
        names.iter().try_for_each(rename)
    };
    create_subdirectories(directories, &saved)?;
    // The commit must be durable before any other file moves.
    let all = [&saved, &staging, directories];
    sync_all(&all)?;
    if files.exists(&staging.snap.join(PLAN_SAVING))? {
        move_files(&directories.snap, &saved.snap, &plan.snap_files)?;
        move_files(&directories.wal, &saved.wal, &plan.wal_files)?;
        sync_all(&all)?;
        files.rename(&staging.snap.join(PLAN_SAVING), &staging.snap.join(PLAN_INSTALLING))?;
        files.sync_directory(&staging.snap)?;
    }
    let mut new_files = files.files_in(&staging.snap)?;
    new_files.retain(|name| ![PLAN_INSTALLING, PAGE_FILE].contains(&name.as_str()));
    move_files(&staging.snap, &directories.snap, &new_files)?;
    move_files(&staging.wal, &directories.wal, &files.files_in(&staging.wal)?)?;
    sync_all(&all)?;
    if plan.direction == ImportOrExport::Export {
        files.rename(&staging.database(), &directories.database())?;
        sync_all(&all)?;
    } else {
        directories.upgrade_layout()?;
    }
    remove_staging(&staging)
}

fn check_staged_wal(staging: &SnapAndWalDirs, plan: &DataFileSwapPlan) -> Result<(), ConversionError> {
    if !staging.files.exists(&staging.wal)? {
        let problem = format!(
            "the files of an interrupted import or export are missing; set --wal-dir to the directory that it used, {}",
            plan.wal_directory
        );
        return Err(invalid(&staging.wal, problem));
    }
    Ok(())
}

fn read_plan(staging: &SnapAndWalDirs) -> Result<Option<DataFileSwapPlan>, ConversionError> {
    for name in [PLAN_INSTALLING, PLAN_SAVING] {
        let path = staging.snap.join(name);
        let Some(text) = staging.files.read(&path, JSON_FILE_BYTES_MAX)? else {
            continue;
        };
        let plan: DataFileSwapPlan = serde_json::from_slice(&text).map_err(|error| invalid(&path, error))?;
        if plan.format != PLAN_FORMAT {
            let problem = format!("it has format {}, this program reads format {PLAN_FORMAT}", plan.format);
            return Err(invalid(&path, problem));
        }
        let is_path = |name: &&String| Path::new(name).file_name() != Some(name.as_ref());
        if let Some(name) = (plan.snap_files.iter().chain(&plan.wal_files).chain([&plan.saved])).find(is_path) {
            return Err(invalid(&path, format!("{name:?} is not a file name")));
        }
        return Ok(Some(plan));
    }
    Ok(None)
}

/// Removes the staging directory, starting with the import or export plan: without the staged files, that plan would
/// describe a committed import.
fn remove_staging(staging: &SnapAndWalDirs) -> Result<(), ConversionError> {
    let files = &staging.files;
    if files.exists(&staging.snap)? {
        for name in [PLAN_SAVING, PLAN_INSTALLING] {
            files.remove(&staging.snap.join(name))?;
        }
        files.sync_directory(&staging.snap)?;
    }
    for directory in [&staging.wal, &staging.snap] {
        for name in files.names_in(directory)? {
            files.remove(&directory.join(name))?;
        }
        files.remove_directory(directory)?;
    }
    Ok(())
}

fn create_subdirectories(parents: &SnapAndWalDirs, children: &SnapAndWalDirs) -> Result<(), ConversionError> {
    for (parent, child) in parents.both().into_iter().zip(children.both()) {
        parents.files.create_directory(child)?;
        parents.files.copy_ownership(parent, child, 0o700)?;
    }
    Ok(())
}

fn sync_all(pairs: &[&SnapAndWalDirs]) -> Result<(), ConversionError> {
    for pair in pairs {
        (pair.both().into_iter()).try_for_each(|directory| pair.files.sync_directory(directory))?;
    }
    Ok(())
}

/// Like `sync_all`, but skips directories that a crash has left missing.
fn sync_existing(pairs: &[&SnapAndWalDirs]) -> Result<(), ConversionError> {
    for pair in pairs {
        for directory in pair.both() {
            unless_absent(pair.files.sync_directory(directory))?;
        }
    }
    Ok(())
}
