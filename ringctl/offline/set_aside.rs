//! `set-aside`: empties a stopped member's directories, and keeps their data.
//!
//! Only renames are used, so it needs no space. The data goes beside its directory, which leaves that empty for
//! etcdutl, or stays inside a mount point. The WAL goes first: no server starts on a page file without it.

use super::output;
use super::staging::{LOST_AND_FOUND, SET_ASIDE};
use ringctl_data_files::directory::{DataDirFlags, LockMode, check_layout, lock, names_in};
use ringctl_output::output_file::{rename, unused_name};
use ringd_config::cluster::has_log;
use ringd_disk::file_system::FileSystem;
use ringd_log_core::assembly::volume::{RECOVERY_OFFERED, RECOVERY_REQUESTED};
use ringd_log_core::boot::directory::snap_directory;
use ringd_reactor::disk::OsFileSystem;
use ringd_storage::wal::{IncompleteWalError, NewestSegmentFile};
use std::error::Error;
use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    directory: DataDirFlags,
    /// Set the data aside although the member's WAL is lost
    #[arg(long, conflicts_with = "wal_dir")]
    without_wal: bool,
}

pub(super) fn run(arguments: &Arguments, timeout: Duration) -> Result<(), Box<dyn Error>> {
    let flags = &arguments.directory;
    let (data, member) = (&flags.data_dir, flags.data_dir.join("member"));
    if data.join("snap").is_dir() {
        return Err(format!("{}: pass the directory that contains member", data.display()).into());
    }
    check_layout(data)?;
    let is_separate = |wal: &PathBuf| match (wal.canonicalize(), member.canonicalize()) {
        (Ok(wal), Ok(member)) => !wal.starts_with(member),
        _ => true,
    };
    let wal = flags.wal_dir.clone().filter(is_separate);
    // ringd locks its directories, and etcd its database.
    let locked = [Some(data.clone()), wal.clone(), Some(member.join("snap/db"))];
    let locked = locked.iter().flatten().filter(|path| path.exists());
    let _locks = locked
        .map(|path| lock(path, LockMode::Exclusive, timeout))
        .collect::<Result<Vec<_>, _>>()?;
    let data_names = data_names(data, wal.as_deref()).map_err(|error| format!("{}: {error}", data.display()))?;
    let mut moves = Vec::new();
    if let Some(wal) = &wal {
        moves.push((
            wal,
            wal_names(wal).map_err(|error| format!("{}: {error}", wal.display()))?,
        ));
    }
    if !arguments.without_wal {
        check_wal(flags)?;
    }
    moves.push((data, data_names));
    for (directory, names) in moves {
        let shown = directory.display();
        let kept = set_aside(directory, &names).map_err(|error| format!("{shown}: {error}"))?;
        output::print(&match kept {
            Some(kept) => format!("The data of {shown} is now in {}\n", kept.display()),
            None => format!("{shown} has no data to set aside\n"),
        })?;
    }
    Ok(())
}

/// Fails if the member's WAL would stay behind, or another member's would go.
fn check_wal(flags: &DataDirFlags) -> Result<(), String> {
    let (snap, wal) = (snap_directory(&flags.data_dir), flags.wal());
    if names_in(&snap).is_empty() {
        return Ok(());
    }
    let tracker = || NewestSegmentFile::open(&mut OsFileSystem.disk(), &snap, &wal);
    let problem = if !has_log(&wal) {
        "has no WAL"
    } else if flags.wal_dir.is_some() && matches!(tracker(), Err(IncompleteWalError::Foreign { .. })) {
        "has the WAL of another member"
    } else {
        return Ok(());
    };
    Err(format!(
        "{} {problem}, and nothing was changed; pass the member's --wal-dir, or --without-wal if its WAL is lost",
        wal.display()
    ))
}

/// The entries of a directory, except for those that an emptied one keeps.
fn entries(directory: &Path) -> io::Result<Vec<OsString>> {
    let names = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| name != LOST_AND_FOUND && !name.to_string_lossy().contains(SET_ASIDE));
    Ok(names)
}

/// `member`, and then what an assembling member keeps beside it: earlier copies, and the markers of its steps.
fn data_names(data: &Path, wal: Option<&Path>) -> io::Result<Vec<OsString>> {
    let mut names = entries(data)?;
    // `fixtures` holds the certificates of `--auto-tls`.
    let is_foreign = |name: &&OsString| *name != "fixtures" && !wal.is_some_and(|wal| wal.starts_with(data.join(name)));
    let foreign = names.iter().find(is_foreign).cloned();
    let starts = [
        "member.removed",
        "member.unstarted",
        "member.candidate-",
        RECOVERY_OFFERED,
        RECOVERY_REQUESTED,
    ];
    names.retain(|name| name == "member" || starts.iter().any(|start| name.to_string_lossy().starts_with(start)));
    if let Some(other) = foreign.filter(|_| names.is_empty()) {
        return Err(io::Error::other(format!(
            "not a data directory: it has {} but no member, and nothing was changed; pass the directory that \
             contains member",
            other.display()
        )));
    }
    names.sort();
    Ok(names)
}

/// The files of a WAL directory, newest segment first: startup notices a missing end.
fn wal_names(wal: &Path) -> io::Result<Vec<OsString>> {
    let mut names = entries(wal)?;
    if !has_log(wal) && !names.is_empty() {
        return Err(io::Error::other(
            "not a WAL directory, and nothing was changed; check --wal-dir, or use --without-wal if the WAL is lost",
        ));
    }
    names.sort_by(|one, other| other.cmp(one));
    Ok(names)
}

/// Moves the entries `names` of `directory` into a new directory, and returns that.
fn set_aside(directory: &Path, names: &[OsString]) -> io::Result<Option<PathBuf>> {
    let Some((first, rest)) = names.split_first() else {
        return Ok(None);
    };
    let directory = directory.canonicalize()?;
    let begin = |base: &Path| {
        let kept = unused_name(base, SET_ASIDE);
        DirBuilder::new().mode(0o700).create(&kept)?;
        let moved = rename(&directory.join(first), &kept.join(first));
        // This removes only an empty directory.
        moved.inspect_err(|_| drop(fs::remove_dir(&kept))).map(|()| kept)
    };
    let kept = begin(&directory).or_else(|_| begin(&directory.join("data")))?;
    for name in rest {
        rename(&directory.join(name), &kept.join(name))?;
    }
    fs::File::open(kept.with_file_name(""))?.sync_all()?;
    Ok(Some(kept))
}
