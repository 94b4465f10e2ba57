//! `defrag`: shrinks ringd's database file to the size of its contents. A running server does this on its own.

use super::directory::{self, LockMode, LockedDataDirectory};
use super::{defrag_etcd, disk, output};
use crate::progress::Progress;
use ringd::io::disk::{Disk, Operation};
use ringd::limits::backup::DEFRAGMENT_NO_PROGRESS_MAX;
use ringd::limits::pages::OPERATIONS;
use ringd::pages::{CheckpointInput, Options, PageStore};
use std::error::Error;
use std::time::Duration;

#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    directory: directory::DataDirFlags,
}

pub fn run(arguments: &Arguments, timeout: Duration) -> Result<(), Box<dyn Error>> {
    let directory = LockedDataDirectory::open(&arguments.directory, LockMode::Exclusive, timeout)?;
    if let Some(database) = &directory.etcd_database {
        return defrag_etcd::run(database);
    }
    let mut disk = disk::open()?;
    let options = Options {
        reserve_pages: 0,
        ..Options::new(0..OPERATIONS as u64)
    };
    let mut store = PageStore::open(&mut disk, &directory.page_file, options)?;
    let before = store.size();
    let mut progress = Progress::of("moving pages", before.saturating_sub(store.size_in_use()));
    let (mut size, mut idle_rounds) = (before, 0);
    // Freed pages become reusable only two checkpoints later, so a single round may not shrink the file.
    while idle_rounds < DEFRAGMENT_NO_PROGRESS_MAX {
        let cut = CheckpointInput {
            shrink: true,
            ..CheckpointInput::new(store.root().fields().clone(), 0)
        };
        store.run(&mut disk, cut)??;
        idle_rounds = if store.size() < size { 0 } else { idle_rounds + 1 };
        size = size.min(store.size());
        progress.set_position(before - size);
    }
    drop(progress);
    // Truncate the space preallocated after the last used page; the next startup allocates it again.
    let (file, length) = (store.file(), store.size());
    for operation in [Operation::Truncate { file, length }, Operation::Sync { file }] {
        disk.call(operation)?;
    }
    output::defragmented(&directory.page_file, before, length);
    Ok(())
}
