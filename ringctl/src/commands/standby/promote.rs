//! `promote`.

use super::flags::{self, describe};
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::target::Target;
use ringctl_online::terminal;
use ringd_backup::standby::{self, RoleStatus};
use ringd_client::proto::AlarmMember;
use ringd_client::{Bytes, Client};
use ringd_config::assembly::RestoredRevision;
use ringd_log_core::{recovery_bump, revision_for_bump};
use ringd_state_machine::state::standby::ClusterIdPrefix;
use std::ffi::OsString;
use std::time::{Duration, Instant, SystemTime};

/// A replicator that reaches its source sends a batch every second, so this silence shows that it does not.
const REPLICATOR_SILENCE: Duration = Duration::from_millis(2500);
/// Within this time a replicator notices even a source that has vanished without closing its connections.
const SOURCE_LOSS_WAIT: Duration = Duration::from_secs(10);
const REPLICATOR_POLL: Duration = Duration::from_millis(250);

#[derive(clap::Args)]
pub(crate) struct Promote {
    /// On a source: remove the fence of these prefixes. On a standby: fail unless they are the replicated ones
    #[arg(long)]
    prefix: Vec<OsString>,
    /// Add this to the revision, if it exceeds the default: a revision above any that a client can have seen
    #[arg(long)]
    bump_revision: Option<i64>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl Promote {
    pub(crate) async fn run(&self, invocation: &Invocation) -> Result {
        flags::check_no_operands(invocation, "promote")?;
        let prefixes = flags::prefixes(&self.prefix)?;
        let bump = self.bump_revision.map(flags::check_bump).transpose()?;
        let (client, _) = invocation.connect().await?;
        let status = RoleStatus::read(&client).await?;
        let target = invocation.target(&client).await?;
        let whole_fence = status.state.fences.iter().find(|fence| fence.prefixes.is_empty());
        let other_id = match (&status.state.source, whole_fence) {
            (Some(source), _) => flags::check_prefixes(&prefixes, &source.prefixes).map(|()| source.cluster_id)?,
            _ if !prefixes.is_empty() => return self.unfence(&client, &target, &status, &prefixes).await,
            (None, Some(fence)) => fence.destination_id,
            (None, None) if !standby::alarm_fences(&client).await?.is_empty() => {
                return Err(Failure::error(
                    "the cluster is fenced by an alarm; `alarm disarm CORRUPT` opens it",
                ));
            }
            (None, None) => {
                return Err(Failure::error(
                    "the cluster is open: neither a standby nor fenced as a whole",
                ));
            }
        };
        if !self.yes {
            let question = format!(
                "This does not stop cluster {} from accepting writes, and those after revision {} are not here. \
                 Open this cluster?",
                ClusterIdPrefix::of(other_id),
                status.revision
            );
            target.confirm(&question).await?;
        }
        check_source_is_gone(&client, &status).await?;
        // They are only for a warning.
        let alarms = client.maintenance().alarms().await.unwrap_or_default().alarms;
        // The other cluster may have been restored meanwhile, so no fixed amount is enough.
        let unix_time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let bump = match revision_for_bump(bump.unwrap_or(0), unix_time) {
            RestoredRevision::BumpedBy(bump) => bump,
            RestoredRevision::AboveSeen => recovery_bump(status.revision, unix_time),
        };
        let last = standby::promote(&client, status.state.epoch, bump).await?;
        terminal::write_line(format!(
            "The cluster is open. Its last revision was {last}; it continues at {}, where it is compacted",
            last + bump
        ))?;
        report_refusals(&status, &alarms)
    }

    async fn unfence(&self, client: &Client, target: &Target, status: &RoleStatus, prefixes: &[Bytes]) -> Result {
        let keys = describe(prefixes);
        let Some(fence) = status.state.fences.iter().find(|fence| fence.prefixes == prefixes) else {
            let command = target.command("replicate --status");
            let message = format!("no fence has exactly {keys}; `{command}` lists the fences");
            return Err(Failure::error(message));
        };
        if self.bump_revision.is_some() {
            return Err(Failure::bad_arguments(
                "--bump-revision does not apply to the fence of a prefix",
            ));
        }
        if !self.yes {
            let id = ClusterIdPrefix::of(fence.destination_id);
            let question = format!("Accept writes to {keys} here again, although cluster {id} may too?");
            target.confirm(&question).await?;
        }
        standby::unfence(client, status.state.epoch, fence.destination_id).await?;
        terminal::write_line(format!("The cluster accepts writes to {keys} again"))
    }
}

/// Fails if a replicator still reaches the source, which would then take writes beside the promoted cluster.
async fn check_source_is_gone(client: &Client, first: &RoleStatus) -> Result {
    let sequence = |status: &RoleStatus| status.state.source.as_ref().map(|source| source.sequence);
    let started_at = Instant::now();
    let mut heard_at = started_at;
    let mut status = first.clone();
    while !status.is_stale && sequence(&status).is_some() && heard_at.elapsed() < REPLICATOR_SILENCE {
        if heard_at > started_at + SOURCE_LOSS_WAIT {
            return Err(Failure::error(
                "the source is running, and would take writes beside this cluster; run `ringctl switchover`, or stop \
                 the replicator if you want two separate clusters",
            ));
        }
        tokio::time::sleep(REPLICATOR_POLL).await;
        let next = RoleStatus::read(client).await?;
        if sequence(&next) != sequence(&status) {
            heard_at = Instant::now();
        }
        status = next;
    }
    Ok(())
}

/// Prints which writes a promoted cluster still refuses.
fn report_refusals(status: &RoleStatus, alarms: &[AlarmMember]) -> Result {
    for fence in status.state.fences.iter().filter(|fence| !fence.prefixes.is_empty()) {
        let keys = describe(&fence.prefixes);
        terminal::write_line(format!(
            "It refuses writes to {keys}, which have moved to another cluster"
        ))?;
    }
    let cause = match alarms.first() {
        Some(alarm) => format!("it has a {} alarm; see `alarm list`", alarm.alarm().as_str_name()),
        None if status.shortage.is_empty() => return Ok(()),
        None => status.shortage.clone(),
    };
    terminal::write_line(format!("Warning: it refuses puts, because {cause}"))
}
