//! `recover`: makes a member the only voter after its cluster has lost its quorum.
//!
//! The request is a file, because no call can be authorized without a quorum. It is no flag, because a flag would apply
//! to every member of a StatefulSet. The member decides, since only it knows whether the quorum is lost.

use super::output;
use ringctl_data_files::directory::{DirectoryError, LockMode, check_layout, check_states, lock, names_in};
use ringd_log_core::assembly::volume::{
    RECOVERY_ACCEPTED, RECOVERY_ASKED, RECOVERY_FORCED, RECOVERY_OFFERED, RECOVERY_REFUSED, RECOVERY_REQUESTED,
};
use ringd_log_core::boot::database::has_files_of_ringd;
use ringd_log_core::boot::directory::snap_directory;
use ringd_state_machine::state_table::Operation;
use std::error::Error;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the member may take to confirm the loss.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long it may take to restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The data directory of the survivor that `ringctl status` names
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: PathBuf,
    /// Let a self-assembling member recover although the lost members do not run, and so cannot prove the loss
    #[arg(long)]
    force: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Box<dyn Error>> {
    let data = &arguments.data_dir;
    check_layout(data)?;
    let is_running = match lock(data, LockMode::Shared, POLL_INTERVAL) {
        Ok(_) => false,
        Err(DirectoryError::InUse { .. }) => true,
        Err(error) => return Err(error.into()),
    };
    let snap = snap_directory(data);
    let named = |error: io::Error| format!("{}: {error}", data.display());
    if !has_files_of_ringd(&names_in(&snap)) {
        let reason = "the directory has no data of ringd; for etcd's, use --force-new-cluster";
        return Err(named(refused(reason)).into());
    }
    check_states(&snap, Operation::ForceNewCluster)?;
    if !is_running {
        ask(data, RECOVERY_FORCED).map_err(named)?;
        return output::print("The member is stopped. Start it: unless it finds a leader, it becomes the only voter\n");
    }
    recover(data, arguments.force).map_err(named)?;
    output::print("The member has restarted as the only voter\n")
}

fn recover(data: &Path, is_forced: bool) -> io::Result<()> {
    let member = data.join("member");
    if !take_offer(data)? {
        await_response(&ask(data, if is_forced { RECOVERY_FORCED } else { RECOVERY_ASKED })?)?;
        if let Some(reason) = take_refusal(&member)?
            && !take_offer(data)?
        {
            return Err(refused(&reason));
        }
    }
    if !await_removal(&member.join(RECOVERY_ACCEPTED), RESTART_TIMEOUT)? {
        return Err(io::Error::other(
            "the member has accepted the request, but has not restarted yet; see its log",
        ));
    }
    Ok(())
}

fn refused(reason: &str) -> io::Error {
    io::Error::other(format!(
        "this member offers no recovery, and nothing was changed: {reason}"
    ))
}

/// Leaves the request `name` for the member, and returns its path.
fn ask(data: &Path, name: &str) -> io::Result<PathBuf> {
    let member = data.join("member");
    take_refusal(&member)?;
    let request = member.join(name);
    if request.try_exists()? {
        fs::remove_file(&request)?;
    }
    let file = fs::File::create_new(&request)?;
    // The member writes to the request, and usually runs as another user than its operator.
    if file.metadata()?.uid() == 0 {
        fchown(&file, Some(fs::metadata(&member)?.uid()), None)?;
    }
    file.sync_all()?;
    fs::File::open(member)?.sync_all()?;
    Ok(request)
}

fn take_refusal(member: &Path) -> io::Result<Option<String>> {
    let path = member.join(RECOVERY_REFUSED);
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        reason => fs::remove_file(path).and(reason.map(Some)),
    }
}

/// Takes the offer of a self-assembling member that has proof of the loss. Returns false if there is none.
fn take_offer(data: &Path) -> io::Result<bool> {
    let Some(offer) = names_in(data)
        .into_iter()
        .find(|name| name.starts_with(RECOVERY_OFFERED))
    else {
        return Ok(false);
    };
    let request = data.join(offer.replacen(RECOVERY_OFFERED, RECOVERY_REQUESTED, 1));
    fs::rename(data.join(offer), &request)?;
    await_response(&request).map(|()| true)
}

/// Waits until the member has taken a request, or else withdraws it.
fn await_response(request: &Path) -> io::Result<()> {
    await_removal(request, ACCEPT_TIMEOUT)?;
    match fs::remove_file(request) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => Err(io::Error::other(
            "the member has not responded to the request, and nothing was changed; check its log and its /readyz",
        )),
    }
}

fn await_removal(path: &Path, timeout: Duration) -> io::Result<bool> {
    let deadline = Instant::now() + timeout;
    while path.try_exists()? {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(true)
}
