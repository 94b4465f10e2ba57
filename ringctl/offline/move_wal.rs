//! `move-wal`: moves a stopped member's WAL to another directory, usually on another disk.
//!
//! The old files are removed only once the copy is durable. They must not stay, because a member that lost its
//! `--wal-dir` would start on them, without its later votes and entries.

use super::output;
use super::staging::{LOST_AND_FOUND, RestorePathContents, SET_ASIDE, StagingDirectory, target_state};
use ringctl_data_files::directory::{DataDirFlags, LockMode, LockedDataDirectory};
use ringd_config::cluster::has_log;
use ringd_state_machine::state_table::Operation;
use std::error::Error;
use std::fs::{self, DirEntry, File};
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf, absolute};
use std::time::Duration;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    directory: DataDirFlags,
    /// The new WAL directory, which must be missing or empty
    #[arg(long, value_name = "DIRECTORY")]
    to: PathBuf,
}

pub(super) fn run(arguments: &Arguments, timeout: Duration) -> Result<(), Box<dyn Error>> {
    let locked = LockedDataDirectory::open(&arguments.directory, Operation::ReadWal, LockMode::Exclusive, timeout)?;
    let from = &locked.wal;
    if !has_log(from) {
        return Err(format!("{} has no WAL; check --wal-dir", from.display()).into());
    }
    let to: PathBuf = absolute(&arguments.to)?.components().collect();
    let existing = to.ancestors().find_map(|path| path.canonicalize().ok());
    let real_from = from.canonicalize()?;
    if locked.data.canonicalize()?.starts_with(&real_from) {
        return Err(format!("{} also holds the data directory, which would move too", from.display()).into());
    }
    if target_state(&to, &to)? == RestorePathContents::Occupied
        || existing.is_some_and(|path| path.starts_with(&real_from))
    {
        return Err(format!("{} must be missing or empty, and outside the old WAL", to.display()).into());
    }
    let staging = StagingDirectory::begin(&to)?;
    let failed = |error| format!("failed to copy {} to {}: {error}", from.display(), to.display());
    copy_directory(from, staging.path()).map_err(failed)?;
    staging.finish()?;
    copy_attributes(from, &to).map_err(failed)?;
    let (old, new) = (from.display(), to.display());
    remove_contents(from).map_err(|error| format!("the WAL is in {new}, but emptying {old} failed: {error}"))?;
    output::print(&format!("Moved the WAL; start the member with --wal-dir={new}\n"))
}

fn entries(directory: &Path) -> io::Result<Vec<DirEntry>> {
    let mut entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    entries.retain(|entry| {
        let name = entry.file_name();
        name != LOST_AND_FOUND && !name.to_string_lossy().contains(SET_ASIDE)
    });
    Ok(entries)
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    for entry in entries(from)? {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            fs::create_dir(&to)?;
            copy_directory(&from, &to)?;
        } else {
            fs::copy(&from, &to)?;
        }
        copy_attributes(&from, &to)?;
    }
    Ok(())
}

/// Gives `to` the owner and mode of `from`, and syncs it.
fn copy_attributes(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = fs::metadata(from)?;
    chown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    fs::set_permissions(to, metadata.permissions())?;
    File::open(to)?.sync_all()
}

fn remove_contents(directory: &Path) -> io::Result<()> {
    for entry in entries(directory)? {
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    File::open(directory)?.sync_all()
}
