//! The thread of a running member that keeps probing the known peers, to find out what raft cannot: that the member
//! was removed, that a rival cluster exists, or that a majority of the volumes is lost.

use super::requests;
use super::shared::Assembly;
use crate::{MainThreadEvent, ServerError};
use ringd_disk::disk::DiskError;
use ringd_disk::file_system::FileSystem;
use ringd_log_core::assembly::plan::MemberStep;
use ringd_log_core::assembly::presence::{MemberReport, Presence};
use ringd_log_core::assembly::volume::SetAside;
use ringd_log_core::core::FatalError;
use ringd_log_core::mailbox::raft_status::SharedRaftStatus;
use ringd_reactor::disk::OsFileSystem;
use std::sync::{Arc, mpsc};
use std::{io, thread};

/// Starts the thread. It sends `MainThreadEvent::Stop` if the member must leave its cluster or restart.
pub(crate) fn watch(
    assembly: Arc<Assembly>,
    raft_status: Arc<SharedRaftStatus>,
    events: mpsc::Sender<MainThreadEvent>,
) -> io::Result<()> {
    let next_report = raft_status.reports();
    let run = move || {
        let mut own = next_report()?;
        let mut has_offered = false;
        loop {
            requests::round(&assembly, &Presence::Member(own));
            // This member's own report is read again after the probes, because it may have received data meanwhile.
            own = next_report()?;
            let step = assembly.status.known_peers().plan_member(&own, assembly.status.now());
            raft_status.set_contested(matches!(step, MemberStep::Withdraw(_)));
            match take(&assembly, step, &own, &mut has_offered) {
                Ok(Some(end)) => return events.send(MainThreadEvent::Stop(end)).ok(),
                Ok(None) => {}
                Err(error) => tracing::warn!(%error, "failed to record a step of the cluster's assembly; retrying"),
            }
        }
    };
    thread::Builder::new()
        .name("known-peers".to_string())
        .spawn(run)
        .map(drop)
}

/// Takes a step. Returns why the member must stop, if it must.
fn take(
    assembly: &Assembly,
    step: MemberStep,
    own: &MemberReport,
    has_offered: &mut bool,
) -> Result<Option<ServerError>, DiskError> {
    let volume = &assembly.volume;
    let offers = matches!(step, MemberStep::OfferRecovery(_));
    if std::mem::replace(has_offered, offers) && !offers {
        volume.withdraw_recovery(&mut OsFileSystem.disk())?;
    }
    match step {
        MemberStep::Continue => assembly.status.clear_obstacle(),
        MemberStep::Unready(obstacle) | MemberStep::Withdraw(obstacle) => assembly.status.report(obstacle.to_string()),
        MemberStep::OfferRecovery(_) if volume.offer_recovery(&mut OsFileSystem.disk(), own)? => {
            tracing::warn!("recovering from the lost majority on request; removing all other members");
            return Ok(Some(ServerError::Reassemble));
        }
        MemberStep::OfferRecovery(lost) => assembly.status.report(lost.advice(&volume.data.to_string_lossy())),
        MemberStep::Leave(SetAside::Removed) => return Ok(Some(FatalError::Removed.into())),
        MemberStep::Leave(SetAside::Unstarted) => {
            tracing::warn!("no known member has any data of this member's cluster; starting over");
            volume.leave(&mut OsFileSystem.disk(), SetAside::Unstarted)?;
            return Ok(Some(ServerError::Reassemble));
        }
    }
    Ok(None)
}
