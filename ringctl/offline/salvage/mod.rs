//! `salvage`: writes a backup of what is intact in a corrupt member, and lists the rest. See
//! `docs/runbooks/salvage.md`.
//!
//! `file`, `trees` and `checkpoint` read the page file, and `segment` and `log` the WAL. `replay` joins the two while
//! `doubts` and `access` follow what each loss affects. The member's files are only read.

mod access;
mod backup;
mod checkpoint;
mod doubts;
mod file;
mod log;
mod losses;
mod medium;
mod replay;
mod report;
mod segment;
mod sources;
mod trees;
mod writes;

use super::fences;
use super::output::Format;
use backup::Backup;
use file::PageFile;
use log::Log;
use ringctl_data_files::directory::{DataDirFlags, LockMode, LockedDataDirectory, check_role, check_states, names_in};
use ringctl_data_files::packing::read_start;
use ringctl_data_files::source::Source;
use ringctl_data_files::{input, snapshot_file};
use ringctl_output::stderr_line;
use ringd_log_core::boot::directory::{CORRUPT_FILE, stored_states};
use ringd_state_machine::state_table::{MemberState, Operation};
use ringd_storage::bbolt::is_database;
use std::error::Error;
use std::fs::File;
use std::path::{Path, PathBuf, absolute};
use std::time::Duration;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The data directory of a stopped member, or a page file
    #[arg(value_name = "SOURCE")]
    source: PathBuf,
    /// The backup to create, for `snapshot restore`
    #[arg(value_name = "BACKUP")]
    backup: PathBuf,
    /// Path to the WAL directory, if it is outside the data directory or SOURCE is a page file
    #[arg(long, value_name = "DIRECTORY")]
    wal_dir: Option<PathBuf>,
    /// For a member whose repair cannot finish: also read the files that it has set aside
    #[arg(long)]
    before_repair: bool,
    #[command(flatten)]
    access: access::AccessFlags,
}

/// The backup was written, but something is lost.
#[derive(Debug, thiserror::Error)]
#[error(
    "the backup is incomplete: see the {0} reported on standard output. It has no history, and its revision is bumped \
     so that clients list again"
)]
pub(crate) struct IncompleteBackup(String);

/// The member's files, which no server can start on until this is dropped.
struct MemberFiles {
    path: PathBuf,
    pages: PageFile,
    log: Log,
    _lock: Box<dyn std::any::Any>,
}

pub(super) fn run(arguments: &Arguments, format: Format, timeout: Duration) -> Result<(), Box<dyn Error>> {
    let target = &arguments.backup;
    snapshot_file::check_absent(target)?;
    let mut files = open(arguments, timeout)?;
    let commits = (files.pages.commits()).map_err(|problem| format!("{}: {problem}", files.path.display()))?;
    if let Some(newest) = commits.first() {
        files.log.check_against(&newest.fields, &files.path)?;
    }
    let recovered = sources::recover(&files.pages, &commits, &files.log, arguments.access.trust_users);
    for note in files.pages.notes().iter().chain(&files.log.notes) {
        stderr_line!("{note}");
    }
    let sources::Recovery {
        mut replay,
        mut losses,
        source,
    } = recovered.map_err(|error| format!("{}: {error}", arguments.source.display()))?;
    check_role(replay.state.standby().role(), Operation::Salvage)?;
    let (mut rows, copies) = (replay.take_rows(), replay.checkpoint.copies.len());
    replay.access.is_outdated |= files.log.lost_end.is_some();
    let has_authentication = replay.access.settle(&mut rows, &arguments.access, &mut losses)?;
    fences::warn_of_state(replay.state.standby().state());
    let backup = Backup::new(replay, rows, !losses.is_empty())?;
    snapshot_file::create(target, |file| {
        (backup.write(file)).map_err(|error| format!("failed to write {}: {error}", target.display()))?;
        // Without its report, a backup must not appear.
        report::print(&losses, format)
    })?;
    stderr_line!(
        "salvaged {} to {}: revision {}, from {source} and the WAL, which had {copies} of its corrupt values; \
         authentication is {}",
        arguments.source.display(),
        target.display(),
        backup.revision,
        if has_authentication { "on" } else { "off" }
    );
    match losses.len() {
        0 => Ok(()),
        1 => Err(IncompleteBackup("loss".to_string()).into()),
        count => Err(IncompleteBackup(format!("{count} losses")).into()),
    }
}

fn open(arguments: &Arguments, timeout: Duration) -> Result<MemberFiles, Box<dyn Error>> {
    let open_pages =
        |path: &Path| PageFile::open(&input::location(path)).map_err(|error| format!("{}: {error}", path.display()));
    if !arguments.source.is_dir() {
        let path = arguments.source.clone();
        let start = File::open(input::prepare(&path)?).and_then(|mut file| read_start(&mut file));
        if arguments.wal_dir.is_none() && start.is_ok_and(|start| is_database(&start)) {
            let problem = "nothing can be salvaged from a snapshot or etcd's database, only from ringd's own files";
            return Err(format!("{}: {problem}", path.display()).into());
        }
        let lock = Source::PageFile(path.clone()).lock(timeout)?;
        if arguments.before_repair {
            return Err(format!("{}: --before-repair needs a data directory", path.display()).into());
        }
        let log = match &arguments.wal_dir {
            Some(wal) => {
                let file = absolute(&path)?;
                let snap = file.parent().unwrap_or(Path::new("/"));
                check_states(snap, Operation::Salvage)?;
                Log::read(wal, snap, false)?
            }
            None => Log::missing("a page file was named without --wal-dir".to_string()),
        };
        return Ok(MemberFiles {
            pages: open_pages(&path)?,
            path,
            log,
            _lock: Box::new(lock),
        });
    }
    let flags = DataDirFlags {
        data_dir: arguments.source.clone(),
        wal_dir: arguments.wal_dir.clone(),
    };
    let directory = LockedDataDirectory::open_for_wal(&flags, Operation::ReadWal, LockMode::Shared, timeout)?;
    if directory.etcd_database.is_some() {
        let source = arguments.source.display();
        return Err(
            format!("{source} is etcd's data directory; if it is ringd's, name its page file and --wal-dir").into(),
        );
    }
    let snap = directory.data.join("member/snap");
    let has_lost_entries = match stored_states(&names_in(&snap)).check(Operation::Salvage) {
        Ok(()) => false,
        Err(MemberState::WithoutLog) if arguments.before_repair => true,
        Err(state @ MemberState::WithoutLog) => {
            return Err(format!("{state}; --before-repair salvages what it had before").into());
        }
        Err(state) => return Err(state.into()),
    };
    let mut log = Log::read(&directory.wal, &snap, has_lost_entries)?;
    if has_lost_entries {
        // The record of where the old WAL ended has gone with it.
        (log.lost_end).get_or_insert_with(|| "the member has lost WAL entries".to_string());
    }
    // A member that repairs itself sets its corrupt page file aside, and may have put an empty one in its place.
    let mut paths = [directory.page_file.clone(), snap.join(CORRUPT_FILE)];
    let is_empty = |pages: PageFile| {
        (pages.commits()).is_ok_and(|commits| commits.first().is_some_and(|newest| newest.fields.applied_index == 0))
    };
    if has_lost_entries && open_pages(&paths[0]).is_ok_and(is_empty) {
        paths.reverse();
    }
    let path = paths.into_iter().find(|path| path.exists());
    Ok(MemberFiles {
        pages: path.as_deref().map(open_pages).transpose()?.unwrap_or_default(),
        path: path.unwrap_or_else(|| directory.page_file.clone()),
        log,
        _lock: Box::new(directory),
    })
}
