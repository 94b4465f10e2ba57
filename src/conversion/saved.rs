//! The `saved-N-*` directories, which hold the files from before an import or an export.

use super::directories::SnapAndWalDirs;
use super::error::ConversionError;
use super::files::unless_absent;
use ringd_disk::file_system::FileSystem;
use ringd_log_core::boot::database::has_files_of_ringd;
use std::path::Path;

const PREFIX: &str = "saved-";
/// The ends of the names: the server whose files an import or an export has saved.
pub(super) const OF_ETCD: &str = "etcd";
pub(super) const OF_RINGD: &str = "ringd";

/// The number and the server in a directory's name.
fn parse(name: &str) -> Option<(u32, &str)> {
    let (number, server) = name.strip_prefix(PREFIX)?.split_once('-')?;
    Some((number.parse().ok()?, server))
}

/// The name of the directory for the old files of `server`, with N above that of every existing one.
pub(super) fn next_name(directories: &SnapAndWalDirs, server: &str) -> Result<String, ConversionError> {
    let mut highest = 0;
    for directory in directories.both() {
        let names = directories.files.names_in(directory)?;
        let numbers = names.iter().filter_map(|name| Some(parse(name)?.0));
        highest = numbers.fold(highest, u32::max);
    }
    Ok(format!("{PREFIX}{}-{server}", u64::from(highest) + 1))
}

/// Deletes the saved files whose whole contents a conversion has carried over.
///
/// An import also saves ringd's own files if etcd's were copied over them. Those may have the only copy of the writes
/// in between, so their directories stay. So do the operator's files, which earlier releases have saved too.
pub fn delete_superseded(
    system: impl FileSystem + 'static,
    data_directory: &Path,
    wal_directory: &Path,
) -> Result<(), ConversionError> {
    let directories = SnapAndWalDirs::new(system, data_directory, wal_directory);
    for name in directories.files.names_in(&directories.snap)? {
        let saved = directories.below(&name);
        let is_superseded = match parse(&name) {
            Some((_, OF_ETCD)) => !has_files_of_ringd(&directories.files.names_in(&saved.snap)?),
            Some((_, OF_RINGD)) => true,
            _ => false,
        };
        if is_superseded {
            let [snap_files, wal_files] = saved.member_files()?;
            // The directory in `member/snap` goes last, because it holds the proof for both.
            delete(&saved, &saved.wal, &wal_files)?;
            delete(&saved, &saved.snap, &snap_files)?;
        }
    }
    Ok(())
}

/// Deletes the files with these `names`, and their `directory` if it is then empty.
fn delete(saved: &SnapAndWalDirs, directory: &Path, names: &[String]) -> Result<(), ConversionError> {
    let files = &saved.files;
    // A link leads to a copy that the operator has made.
    if !unless_absent(files.status(directory))?.is_some_and(|found| found.is_directory && !found.is_link) {
        return Ok(());
    }
    names.iter().try_for_each(|name| files.remove(&directory.join(name)))?;
    let kept = files.names_in(directory)?;
    if !names.is_empty() {
        tracing::info!(path = %directory.display(), ?kept, "deleted an old copy of this member's data");
    }
    if kept.is_empty() {
        files.remove_directory(directory)?;
    }
    Ok(())
}
