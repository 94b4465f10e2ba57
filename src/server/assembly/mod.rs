//! The I/O of `--initial-cluster-state=auto`. [`ringd_log_core::assembly`] explains the mechanism and decides each
//! step.
//!
//! * `joining` loops until a member without data has bootstrapped a cluster or was added to one. It runs before the
//!   cores start, while the startup listener sends the `responses`.
//! * `member` is the thread that continues with the same known peers once the log core runs.
//! * `requests` sends the probes of both, and the request to join. `shared` has their common state.
//! * `snapshot` verifies the file of `--initial-snapshot`.
//!
//! A member that leaves its cluster becomes a joining member again only in a new process.

mod joining;
mod member;
mod requests;
mod responses;
mod shared;
pub(super) mod snapshot;

use super::bootstrap::MemberBootstrapPlan;
use super::first_start::Calls;
use super::resources::listen;
use super::{MainThreadEvent, ServerError, system};
use ringd_disk::file_system::FileSystem;
use ringd_log_core::assembly::presence::Presence;
use ringd_log_core::assembly::volume::{SetAside, VolumeContents};
use ringd_log_core::boot::BootOptions;
use ringd_log_core::core::FatalError;
use ringd_peers::startup::listener::{Listeners, StartupListener};
use ringd_reactor::disk::OsFileSystem;
use std::sync::{Arc, mpsc};

pub(crate) use joining::CreateClusterError;
pub(super) use member::watch;
pub(super) use shared::{Assembly, volume};

/// The search for a member's cluster, which may block indefinitely.
pub(super) type Search = Box<dyn FnOnce() -> Result<MemberBootstrapPlan, ServerError> + Send>;

/// Opens the member's volume, whose locks the caller holds, and starts the startup listener that suits its contents.
pub(super) fn begin(
    assembly: &Arc<Assembly>,
    listeners: Listeners,
    boot: BootOptions,
) -> Result<(StartupListener, Search), ServerError> {
    let assembly = assembly.clone();
    let contents = assembly.volume.open(&mut OsFileSystem.disk())?;
    let (calls, policy) = Calls::listen(&assembly.config, &assembly.security);
    let policy = match contents {
        VolumeContents::Member { .. } => policy,
        VolumeContents::Joining { .. } => responses::policy(&assembly),
    };
    let listener = StartupListener::start(listeners, policy);
    let listener = listener.map_err(system("spawn the thread for early connections"))?;
    let search = move || match contents {
        VolumeContents::Member { forces_new_cluster } => calls.check(false).map(|()| MemberBootstrapPlan {
            forces_new_cluster,
            ..MemberBootstrapPlan::default()
        }),
        VolumeContents::Joining { has_old_data } => Ok(MemberBootstrapPlan {
            identity: Some(joining::run(&assembly, &boot, has_old_data)?),
            ..MemberBootstrapPlan::default()
        }),
    };
    Ok((listener, Box::new(search)))
}

/// Handles the end of the member's cores. A member that was removed while it ran does not exit, because its supervisor
/// would start it again with its old list, and it would join anew (safety rule 63).
pub(super) fn conclude(
    assembly: &Arc<Assembly>,
    result: Result<(), ServerError>,
    events: &mpsc::Receiver<MainThreadEvent>,
) -> Result<(), ServerError> {
    let is_signal = |event: MainThreadEvent| matches!(event, MainThreadEvent::Signal);
    let stays_out = match result {
        Err(ServerError::Fatal(FatalError::Removed)) => {
            assembly.volume.leave(&mut OsFileSystem.disk(), SetAside::Removed)?;
            assembly.status.known_peers().stays_out
        }
        Err(ServerError::Reassemble) => false,
        other => return other,
    };
    if events.try_iter().any(is_signal) {
        return Ok(());
    }
    if !stays_out {
        return Err(ServerError::Reassemble);
    }
    assembly.volume.open(&mut OsFileSystem.disk())?;
    assembly.set_presence(Some(Presence::Removed));
    let listener = StartupListener::start(listen(&assembly.config.listeners)?, responses::policy(assembly));
    let listener = listener.map_err(system("spawn the thread for probes"))?;
    tracing::warn!("{}", responses::REMOVED);
    while events.recv().is_ok_and(|event| !is_signal(event)) {}
    drop(listener.stop());
    Ok(())
}
