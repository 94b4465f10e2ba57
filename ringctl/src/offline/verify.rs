//! `verify`: checks every checksum and invariant of a data directory without modifying it.
//!
//! Scripts parse the lines on standard output, so their wording must not change.

use super::directory::{self, LockMode, LockedDataDirectory};
use super::disk::ReadOnlyDisk;
use super::{log, output};
use crate::progress::Progress;
use ringd::io::corruption::WAL_REMEDY;
use ringd::limits::pages::OPERATIONS;
use ringd::log_core::boot::directory::open_tracker;
use ringd::log_core::boot::{AppliedState, check_state};
use ringd::pages::{Options, PageStore};
use ringd::wal::RecoveredWal;
use std::error::Error;
use std::fmt::Write;
use std::time::Duration;

#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    directory: directory::DataDirFlags,
}

/// The error that lists all problems found in the data directory.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct VerificationError(String);

pub fn run(arguments: &Arguments, timeout: Duration) -> Result<(), Box<dyn Error>> {
    let directory = LockedDataDirectory::open(&arguments.directory, LockMode::Shared, timeout)?;
    let (page_file, wal) = (directory.page_file.display(), directory.wal.display());
    let (pages, log) = (pages(&directory), log::read(&directory.wal));
    if let Ok((text, _)) = &pages {
        output::print(&format!("{page_file}: {text}\n"))?;
    }
    let tracked = open_tracker(&mut ReadOnlyDisk::open()?, &directory.data, &directory.wal);
    if let (Ok(log), Ok(_)) = (&log, &tracked) {
        output::print(&format!("{wal}: {}\n", describe(log)))?;
    }
    let mut problems: Vec<String> = match (&pages, &log) {
        (Ok((_, applied)), Ok(log)) => find_mismatch(applied, log).into_iter().collect(),
        (pages, log) => {
            let problems = [pages.as_ref().err(), log.as_ref().err()];
            problems.into_iter().flatten().map(ToString::to_string).collect()
        }
    };
    problems.extend(tracked.err().map(|error| error.to_string()));
    match problems.is_empty() {
        true => Ok(()),
        false => Err(VerificationError(problems.join("\nError: ")).into()),
    }
}

fn describe(log: &RecoveredWal) -> String {
    let first = log.entries_after + 1;
    let mut text = match log::last(log) {
        last if last < first => format!("sound; no entries behind {}", log.entries_after),
        last => format!("sound; entries {first} to {last}"),
    };
    if let Some(repair) = &log.repair {
        text += &format!(
            "; a write that was cut short, at offset {} of {}, goes with the next start",
            repair.offset,
            repair.path.display()
        );
    }
    text
}

/// Describes any inconsistency between the database file's applied state and the WAL.
fn find_mismatch(state: &AppliedState, log: &RecoveredWal) -> Option<String> {
    let (applied, after, last) = (state.position.index, log.entries_after, log::last(log));
    if let Err(error) = state.check_wal(log) {
        return Some(error.to_string());
    }
    let problem = match () {
        () if last < applied => {
            format!("the WAL ends at entry {last}, but the page file has applied entry {applied}")
        }
        () if after > applied => format!("the WAL begins after entry {after}, but the page file ends at {applied}"),
        () => return None,
    };
    Some(format!("{problem}; {WAL_REMEDY}"))
}

/// Checks the database file's pages, and that its MVCC key versions and other bucket entries form a consistent state.
/// Returns a summary and the applied state that the WAL must match.
fn pages(directory: &LockedDataDirectory) -> Result<(String, AppliedState), Box<dyn Error>> {
    let mut disk = ReadOnlyDisk::open()?;
    let options = Options::new(0..OPERATIONS as u64);
    let mut store = PageStore::open(&mut disk, &directory.page_file, options)?;
    disk.set_progress(Progress::reading("checking pages", &directory.page_file));
    let found = store.check(&mut disk)?;
    disk.set_progress(Progress::reading("checking records", &directory.page_file));
    let applied = check_state(&mut disk, &store)?;
    let fields = store.root().fields();
    let mut text = format!(
        "sound; revision {}, compacted at {}, {} records, entries up to {}",
        fields.revision, fields.compact_revision, found.records, fields.applied_index
    );
    if found.lost_pages > 0 {
        write!(text, "; {} pages are neither used nor free", found.lost_pages)?;
    }
    for warning in store.take_warnings() {
        write!(text, "; {warning}")?;
    }
    Ok((text, applied))
}
