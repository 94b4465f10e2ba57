//! `snapshot restore` from ringd's own database file (the page file), for a member whose WAL is lost.

use super::database::Database;
use super::disk::{self, ReadOnlyDisk};
use ringd::io::buffer::ALIGNMENT;
use ringd::log_core::boot::backup::{Backup, BackupRestorer};
use ringd::log_core::boot::directory::{PAGE_FILE, is_guard};
use ringd::pages::is_page_file;
use ringd::state::backend::{EtcdDbImportSummary, names};
use std::error::Error;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

/// Opens and locks `path` if it is ringd's database file. Returns `None` for any other file, readable or not, which is
/// then treated as a backup.
pub fn open(path: &Path, timeout: Duration) -> Result<Option<Database>, Box<dyn Error>> {
    let mut start = Vec::new();
    let read = File::open(path).and_then(|file| file.take(ALIGNMENT as u64).read_to_end(&mut start));
    if read.is_err() {
        return Ok(None);
    }
    if is_page_file(&start) {
        return Ok(Some(Database::open(path, timeout)?));
    }
    // etcd's manual says to restore member/snap/db, but ringd's is only a placeholder that stops etcd from starting.
    let pages = path.with_file_name(PAGE_FILE);
    if pages.exists() && is_guard(&mut ReadOnlyDisk::open()?, path)? {
        let (path, pages) = (path.display(), pages.display());
        let problem = format!("{path} is a guard file that stops etcd from starting here; the data is in {pages}");
        return Err(problem.into());
    }
    Ok(None)
}

/// Creates the member's directory from the last checkpoint in `source`, verifying every page that it reads.
pub fn restore(mut source: Database, backup: &Backup) -> Result<EtcdDbImportSummary, Box<dyn Error>> {
    let mut disk = disk::open()?;
    let mut restore = BackupRestorer::begin(&mut disk, backup)?;
    restore.survey(|visit| {
        source.for_each(names::KEY, &mut |_, value| {
            visit(value);
            Ok(())
        })
    })?;
    for bucket in source.buckets()? {
        let mut failure = None;
        let visited = source.for_each(&bucket, &mut |key, value| {
            failure = restore.put(&bucket, key, value).err();
            failure.as_ref().map_or(Ok(()), |error| Err(error.to_string().into()))
        });
        // Report a write error separately; the iteration's own error would blame a key-value pair of the source file.
        if let Some(failure) = failure {
            return Err(failure.into());
        }
        visited?;
    }
    Ok(restore.finish()?)
}
