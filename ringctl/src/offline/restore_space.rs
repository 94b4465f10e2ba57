//! Checks that the page file of a restore will fit.
//!
//! Its size depends on how the values compress, and may be a small part of the snapshot's. A restore that would fit
//! must not be refused, so if space is short, a sample of the records is restored in memory first.

use super::database::Database;
use ringd_config::assembly::RestoredRevision;
use ringd_disk::disk::{Disk, OpenMode};
use ringd_disk::memory::MemoryDisk;
use ringd_disk::space;
use ringd_log_core::boot::backup::Backup;
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_state_machine::state::backend::{PageFileBuilder, names};
use ringd_storage::limits::pages::OPERATIONS;
use ringd_storage::pages::Options;
use std::error::Error;
use std::path::Path;

const SAMPLE_BYTES: u64 = 16 << 20;

/// `directory` exists, and is on the volume of the new data directory.
pub(super) fn check(source: &mut Database, backup: &Backup, directory: &Path) -> Result<(), Box<dyn Error>> {
    // Padding at most doubles the data, unless compressed values are stored uncompressed.
    let may_expand = source.length_in_use().is_some() && !backup.compression.is_enabled;
    if !may_expand && space::check_directory(directory, source.length().saturating_mul(2)).is_ok() {
        return Ok(());
    }
    space::check_directory(directory, estimate(source, backup)?)
        .map_err(|error| format!("{error}; free some space, or choose another --data-dir").into())
}

fn estimate(source: &mut Database, backup: &Backup) -> Result<u64, Box<dyn Error>> {
    let mut total = 0;
    source.for_each(names::KEY, &mut |key, value| {
        total += (key.len() + value.len()) as u64;
        Ok(())
    })?;
    let stride = total.div_ceil(SAMPLE_BYTES);
    let mut sample = Vec::new();
    let mut sampled = 0;
    let mut seen = 0;
    source.for_each(names::KEY, &mut |key, value| {
        let bytes = (key.len() + value.len()) as u64;
        if sampled * stride <= seen {
            sample.push((key.to_vec(), value.to_vec()));
            sampled += bytes;
        }
        seen += bytes;
        Ok(())
    })?;

    let disk = &mut MemoryDisk::new();
    let path = Path::new("/db");
    let options = Options {
        compression: backup.compression,
        reserve_pages: 0,
        ..Options::new(0..OPERATIONS as u64, SKIP_SECRETS)
    };
    let mut builder = PageFileBuilder::new(disk, &backup.database, path, options)?;
    builder.bootstrap_cluster(&backup.initial_members, RestoredRevision::BumpedBy(0))?;
    builder.choose_dictionaries(|visit| {
        for (_, value) in &sample {
            visit(value);
        }
        Ok::<_, Box<dyn Error>>(())
    })?;
    for (key, value) in &sample {
        builder.put(disk, names::KEY, key, value)?;
    }
    builder.finish(disk)?;
    let (_, length) = disk.open(path, OpenMode::ReadOnly)?;
    Ok((length as f64 * total as f64 / sampled.max(1) as f64) as u64)
}
