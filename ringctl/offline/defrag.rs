//! `defrag`: erases what is compacted from the page file, and shrinks the file to the size of its contents.

use super::{defrag_etcd, output};
use ringctl_data_files::directory::{self, LockMode, LockedDataDirectory};
use ringctl_data_files::{disk, log};
use ringctl_output::progress::Progress;
use ringctl_output::stderr_line;
use ringd_log_core::boot::defragment::defragment;
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_state_machine::state_table::Operation;
use ringd_storage::limits::pages::OPERATIONS;
use ringd_storage::pages::{Options, PageStore};
use std::error::Error;
use std::time::Duration;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    directory: directory::DataDirFlags,
}

pub(super) fn run(arguments: &Arguments, timeout: Duration) -> Result<(), Box<dyn Error>> {
    let directory = LockedDataDirectory::open(
        &arguments.directory,
        Operation::Defragment,
        LockMode::Exclusive,
        timeout,
    )?;
    if let Some(database) = &directory.etcd_database {
        return defrag_etcd::run(database);
    }
    let mut disk = disk::open()?;
    let options = Options {
        reserve_pages: 0,
        ..Options::new(0..OPERATIONS as u64, SKIP_SECRETS)
    };
    let mut store = PageStore::open(&mut disk, &directory.page_file, options)?;
    let before = store.size();
    let mut progress = Progress::of("rewriting pages", store.size_in_use());
    defragment(&mut disk, &mut store, |bytes| progress.advance(bytes))??;
    drop(progress);
    for warning in store.take_warnings() {
        stderr_line!("Warning: {warning}");
    }
    // The WAL is not needed here, so its problems are left to `verify`.
    if log::read(&directory.wal).is_ok_and(|log| log::last(&log) > store.root().fields().applied_index) {
        stderr_line!(
            "Warning: the WAL has entries after the last checkpoint, and what they compact is still in the page file; \
             start the member and defragment it online"
        );
    }
    output::defragmented(&directory.page_file, before, store.size());
    Ok(())
}
