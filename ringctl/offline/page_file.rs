//! `snapshot restore` from ringd's own files: a page file, with or without its WAL.

use ringctl_data_files::database::Database;
use ringctl_data_files::disk;
use ringd_log_core::boot::backup::{Backup, BackupRestorer};
use ringd_state_machine::state::backend::{EtcdDbImportSummary, names};
use std::error::Error;

/// Creates the member's directory from `source`, verifying every page that it reads.
pub(super) fn restore(mut source: Database, backup: &Backup) -> Result<EtcdDbImportSummary, Box<dyn Error>> {
    let mut disk = disk::open()?;
    let mut restore = BackupRestorer::begin(&mut disk, backup)?;
    restore.choose_dictionaries(|visit| {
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
