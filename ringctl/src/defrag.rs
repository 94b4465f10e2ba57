//! `defrag`: a page file made as short as what it holds. A running server does the same by itself.

use crate::directory::{self, Directory, Use};
use crate::progress::Progress;
use crate::{disk, output};
use ringd::io::disk::{Disk, Operation};
use ringd::limits::backup::DEFRAGMENT_NO_PROGRESS_MAX;
use ringd::limits::pages::OPERATIONS;
use ringd::pages::{Cut, Options, PageStore};
use std::error::Error;
use std::time::Duration;

#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    directory: directory::Flags,
}

pub fn run(arguments: &Arguments, timeout: Duration) -> Result<(), Box<dyn Error>> {
    let directory = Directory::take(&arguments.directory, Use::Writing, timeout)?;
    let mut disk = disk::open()?;
    let options = Options {
        reserve_pages: 0,
        ..Options::new(0..OPERATIONS as u64)
    };
    let mut store = PageStore::open(&mut disk, &directory.page_file, options)?;
    let before = store.size();
    let mut progress = Progress::of("moving pages", before.saturating_sub(store.size_in_use()));
    let (mut size, mut fruitless) = (before, 0);
    // What a commit frees can be used by the second one after it.
    while fruitless < DEFRAGMENT_NO_PROGRESS_MAX {
        let cut = Cut {
            shortens: true,
            ..Cut::new(store.root().fields().clone(), 0)
        };
        store.run(&mut disk, cut)??;
        fruitless = if store.size() < size { 0 } else { fruitless + 1 };
        size = size.min(store.size());
        progress.reach(before - size);
    }
    drop(progress);
    // The store keeps some room behind the last page in use, which a start makes again.
    let (file, length) = (store.file(), store.size());
    for operation in [Operation::Truncate { file, length }, Operation::Sync { file }] {
        disk.call(operation)?;
    }
    eprintln!(
        "{}: {}, {} before",
        directory.page_file.display(),
        output::size(length),
        output::size(before)
    );
    Ok(())
}
