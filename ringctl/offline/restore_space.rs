//! Checks that the files of a restore will fit.
//!
//! The page file's size depends on how the values compress, and may be a small part of the snapshot's. A restore that
//! would fit must not be refused, so if space is short, a sample of the records is restored in memory first.

use ringctl_data_files::database::Database;
use ringd_config::assembly::RestoredRevision;
use ringd_disk::memory::MemoryDisk;
use ringd_disk::space;
use ringd_log_core::boot::backup::Backup;
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_state_machine::state::backend::{PageFileBuilder, names};
use ringd_storage::limits::WAL_SEGMENT_BYTES;
use ringd_storage::limits::pages::{OPERATIONS, PAGE_BYTES, RESERVE_PAGES};
use ringd_storage::pages::{Options, PageStore};
use std::error::Error;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const SAMPLE_BYTES: u64 = 16 << 20;

/// `data` and `wal` are existing directories on the volumes of the new page file and the new WAL.
pub(super) fn check(source: &mut Database, backup: &Backup, [data, wal]: [&Path; 2]) -> Result<(), Box<dyn Error>> {
    let mut preallocated = u64::from(RESERVE_PAGES) * PAGE_BYTES as u64;
    if data.metadata()?.dev() == wal.metadata()?.dev() {
        preallocated += WAL_SEGMENT_BYTES;
    } else {
        space::check_directory(wal, WAL_SEGMENT_BYTES)
            .map_err(|error| format!("{error}; free some space, or choose another --wal-dir"))?;
    }
    let check = |bytes: u64| space::check_directory(data, bytes.saturating_add(preallocated));
    // Padding at most doubles the data, unless compressed values are stored uncompressed.
    let may_expand = source.length_in_use().is_some() && !backup.compression.is_enabled;
    if !may_expand && check(source.length().saturating_mul(2)).is_ok() {
        return Ok(());
    }
    check(estimate(source, backup)?)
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
    let mut builder = PageFileBuilder::new(disk, &backup.database, path, options.clone())?;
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
    let length = PageStore::open(disk, path, options)?.size_in_use();
    Ok((length as f64 * total as f64 / sampled.max(1) as f64) as u64)
}
