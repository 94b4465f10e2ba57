//! The loop of a member without data: it probes its peers until it has bootstrapped a cluster, or a cluster has added
//! it.

use super::requests;
use super::shared::Assembly;
use super::snapshot::{self, InitialSnapshotError};
use crate::{ServerError, bootstrap};
use ringd_disk::file_system::FileSystem;
use ringd_log_core::assembly::plan::JoiningStep;
use ringd_log_core::assembly::presence::{JoiningMember, Presence};
use ringd_log_core::boot::{BootOptions, backup};
use ringd_log_core::consensus::replica::Identity;
use ringd_reactor::disk::OsFileSystem;
use ringd_state_machine::state::members::Member;
use std::time::Duration;

/// The pause after a refused request to join. Each such request may cost the leader a bcrypt hash.
const JOIN_REFUSED_PAUSE: Duration = Duration::from_secs(2);

/// Why the directory of a new cluster's first member was not created.
#[derive(Debug, thiserror::Error)]
pub enum CreateClusterError {
    #[error("--initial-snapshot: {0}")]
    Snapshot(#[from] InitialSnapshotError),
    #[error(transparent)]
    DiskSetup(#[from] std::io::Error),
    #[error(transparent)]
    Import(#[from] backup::BackupError),
}

/// Returns the identity with which the log core is to start.
pub(super) fn run(assembly: &Assembly, boot: &BootOptions, has_old_data: bool) -> Result<Identity, ServerError> {
    let draw_id = || assembly.seat.draw_id(rand::random());
    let mut own = JoiningMember {
        id: assembly.volume.joining_id(&mut OsFileSystem.disk(), draw_id())?,
        has_old_data,
        flags: assembly.flags.clone(),
    };
    let status = &assembly.status;
    loop {
        let presence = Presence::Joining(own.clone());
        assembly.set_presence(Some(presence.clone()));
        requests::round(assembly, &presence);
        let step = status.known_peers().plan_joining(&own, status.now());
        match added_by_static_peer(assembly).map_or(step, JoiningStep::Start) {
            JoiningStep::Bootstrap(voters) => {
                assert!(
                    voters.first().is_some_and(|first| first.id == own.id),
                    "rules 60 and 61: only the first listed member bootstraps, under the ID on its volume"
                );
                assembly.config.bootstrap.refuse_empty_flag()?;
                begin_start(assembly)?;
                let bootstrapped = create_cluster(assembly, boot, voters, own.id);
                // Opening the volume sets the incomplete directory aside, which clears the way for a restore by hand.
                if bootstrapped.is_err()
                    && let Err(error) = assembly.volume.open(&mut OsFileSystem.disk())
                {
                    tracing::warn!(%error, "failed to set an incomplete directory aside; retrying at startup");
                }
                let identity = bootstrapped.map_err(ServerError::Bootstrap)?;
                return Ok(logged(identity, "bootstrapped a cluster: every listed member is empty"));
            }
            JoiningStep::Start(identity) => {
                begin_start(assembly)?;
                return Ok(logged(identity, "joining the cluster, which has added this member"));
            }
            JoiningStep::Apply {
                leader,
                applicant,
                is_listed,
            } => {
                let name = &leader.name;
                if let Err(problem) = requests::apply(assembly, &leader.peer_urls, applicant, is_listed) {
                    status.report(format!(
                        "the leader {name} has not accepted the request to join: {problem}"
                    ));
                    std::thread::sleep(JOIN_REFUSED_PAUSE);
                } else {
                    status.report(format!(
                        "waiting for the leader {name} to add this member; its log names any obstacle"
                    ));
                }
            }
            JoiningStep::Redraw => own.id = assembly.volume.redraw(&mut OsFileSystem.disk(), draw_id())?,
            JoiningStep::Wait(obstacle) => status.report(obstacle.to_string()),
        }
    }
}

/// Joins as with `existing` if the only other listed member runs without `auto` and has added this member. That
/// addition may have cost the other member its quorum, which returns only when this member starts.
fn added_by_static_peer(assembly: &Assembly) -> Option<Identity> {
    if !assembly.status.known_peers().has_one_static_peer() {
        return None;
    }
    let plan = bootstrap::join(&assembly.config, &assembly.client);
    let plan = plan.inspect_err(|error| tracing::debug!(%error, "failed to join the peer without auto; retrying"));
    plan.ok()?.identity
}

fn begin_start(assembly: &Assembly) -> Result<(), ServerError> {
    assembly.set_presence(None);
    Ok(assembly.volume.begin_start(&mut OsFileSystem.disk())?)
}

fn create_cluster(
    assembly: &Assembly,
    boot: &BootOptions,
    voters: Vec<Member>,
    id: u64,
) -> Result<Identity, CreateClusterError> {
    let snapshot = assembly.config.bootstrap.initial_contents.snapshot.as_ref();
    let snapshot = snapshot
        .inspect(|snapshot| tracing::info!(path = %snapshot.path.display(), "restoring the initial snapshot"))
        .map(|snapshot| snapshot::verify(snapshot, boot.options.started_at))
        .transpose()?;
    let mut disk = OsFileSystem.concurrent_disk()?;
    Ok(backup::bootstrap(&mut disk, boot, voters, id, snapshot.as_ref())?)
}

fn logged(identity: Identity, message: &str) -> Identity {
    tracing::info!(
        "cluster-id" = format!("{:x}", identity.cluster_id),
        "local-member-id" = format!("{:x}", identity.member_id),
        "{message}"
    );
    identity
}
