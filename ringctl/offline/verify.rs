//! `verify`: checks every checksum and invariant of a data directory without modifying it.
//!
//! Scripts parse the lines on standard output, so their wording must not change.

use super::output;
use ringctl_data_files::database::Database;
use ringctl_data_files::directory::{self, DirectoryError, LockMode, LockedDataDirectory};
use ringctl_data_files::disk::ReadOnlyDisk;
use ringctl_data_files::log;
use ringctl_output::progress::Progress;
use ringd_log_core::boot::database::has_files_of_ringd;
use ringd_log_core::boot::directory::open_tracker;
use ringd_log_core::boot::{AppliedState, check_state};
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_state_machine::state::backend::{KeyBucketDecoder, Row, names};
use ringd_state_machine::state_table::Operation;
use ringd_storage::limits::pages::OPERATIONS;
use ringd_storage::pages::{Options, PageStore};
use ringd_storage::wal::RecoveredWal;
use std::error::Error;
use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    directory: directory::DataDirFlags,
}

/// The error that lists all problems found in the data directory.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct VerificationError(String);

pub(super) fn run(arguments: &Arguments, timeout: Duration) -> Result<(), Box<dyn Error>> {
    // The files are checked in any state, which is then one more problem.
    let directory = LockedDataDirectory::open(&arguments.directory, Operation::ReadWal, LockMode::Shared, timeout)?;
    if let Some(database) = &directory.etcd_database {
        return verify_etcd(&directory, database, timeout);
    }
    let (page_file, wal) = (directory.page_file.display(), directory.wal.display());
    let (pages, log) = (
        pages(&directory),
        log::read_to_end(&directory.wal, &directory.page_file),
    );
    if let Ok((text, _)) = &pages {
        output::print(&format!("{page_file}: {text}\n"))?;
    }
    let tracked = open_tracker(&mut ReadOnlyDisk::open()?, &directory.data, &directory.wal);
    if let (Ok(log), Ok(_)) = (&log, &tracked) {
        output::print(&format!("{wal}: {}\n", describe(log)))?;
    }
    let mut problems: Vec<String> = match (&pages, &log) {
        (Ok((_, applied)), Ok(log)) => log::find_mismatch(applied, log).into_iter().collect(),
        (pages, log) => {
            let problems = [pages.as_ref().err(), log.as_ref().err()];
            problems.into_iter().flatten().map(ToString::to_string).collect()
        }
    };
    problems.extend(tracked.err().map(|error| error.to_string()));
    problems.extend(directory.check(Operation::Verify).err().map(|error| error.to_string()));
    match problems.is_empty() {
        true => Ok(()),
        false => Err(VerificationError(problems.join("\nError: ")).into()),
    }
}

/// Checks the structure of etcd's database, which has no checksums, every pair in it, and the WAL.
fn verify_etcd(directory: &LockedDataDirectory, path: &Path, timeout: Duration) -> Result<(), Box<dyn Error>> {
    if has_files_of_ringd(&directory::names_in(&directory.data.join("member/snap"))) {
        let path = directory.data.clone();
        return Err(DirectoryError::Outdated { path }.into());
    }
    let mut database = Database::open(path, Operation::Verify, timeout)?;
    let (mut decoder, mut records, mut applied) = (KeyBucketDecoder::default(), 0, 0);
    for bucket in database.buckets()? {
        database.for_each(&bucket, &mut |key, value| {
            if bucket == names::KEY {
                records += u64::from(decoder.decode(key, value)?.is_some());
            } else if let Some(Row::ConsistentIndex(index)) = Row::decode(&bucket, key, value)? {
                applied = index;
            }
            Ok(())
        })?;
    }
    let path = path.display();
    output::print(&format!(
        "{path}: sound; etcd's database, {records} records, entries up to {applied}\n"
    ))?;
    let log = log::read(&directory.wal)?;
    output::print(&format!("{}: {}\n", directory.wal.display(), describe(&log)))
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

/// Checks the page file's pages, and that its MVCC key versions and other bucket entries form a consistent state.
/// Returns a summary and the applied state that the WAL must match.
fn pages(directory: &LockedDataDirectory) -> Result<(String, AppliedState), Box<dyn Error>> {
    let mut disk = ReadOnlyDisk::open()?;
    let options = Options::new(0..OPERATIONS as u64, SKIP_SECRETS);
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
