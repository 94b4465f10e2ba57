//! `replicate`.

use super::flags::{self, DestinationFlags, describe};
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::log;
use ringctl_online::permissions::check_source;
use ringctl_online::terminal::{self, StopSignals};
use ringd_backup::standby::{self, RoleStatus};
use ringd_state_machine::state::standby::ClusterIdPrefix;
use std::ffi::OsString;
use std::net::SocketAddr;

#[derive(clap::Args)]
pub(crate) struct Replicate {
    #[command(flatten)]
    destination: DestinationFlags,
    /// Copy only the keys with these prefixes, separated by commas; can be repeated
    #[arg(long)]
    prefix: Vec<OsString>,
    /// IP:PORT on which to serve /metrics
    #[arg(long)]
    listen_metrics: Option<SocketAddr>,
    /// Only print whether the cluster at --endpoints is a standby, and its fences
    #[arg(long)]
    status: bool,
}

impl Replicate {
    pub(crate) async fn run(&self, invocation: &Invocation) -> Result {
        flags::check_no_operands(invocation, "replicate")?;
        if self.status {
            if self.destination.to.is_some() || !self.prefix.is_empty() || self.listen_metrics.is_some() {
                return Err(Failure::bad_arguments("--status takes only the global flags"));
            }
            let (client, _) = invocation.connect().await?;
            return print_status(
                &RoleStatus::read(&client).await?,
                &standby::alarm_fences(&client).await?,
            );
        }
        let prefixes = flags::prefixes(&self.prefix)?;
        let (clusters, destination) = self.destination.lazy_clusters(invocation)?;
        log::enable(tracing::Level::INFO);
        let mut signals = StopSignals::install()?;
        let replicate = async {
            if let Err(failure) = check_source(&clusters.source).await {
                standby::protect(&clusters, None, false).await;
                return Err(failure);
            }
            let connect = |password| destination.root_client(password).ok();
            standby::replace_provisional_root(&clusters, &prefixes, connect).await;
            Ok(standby::replicate(&clusters, &prefixes, self.listen_metrics).await?)
        };
        tokio::select! {
            biased;
            () = signals.received() => Ok(()),
            result = replicate => result,
        }
    }
}

fn print_status(status: &RoleStatus, alarm_fences: &[u64]) -> Result {
    let (id, revision) = (status.cluster_id, status.revision);
    let is_fenced = status.state.fences.iter().any(|fence| fence.prefixes.is_empty());
    let role = match &status.state.source {
        Some(source) => {
            let phase = if source.is_copying { ", in its initial copy" } else { "" };
            let source_id = ClusterIdPrefix::of(source.cluster_id);
            format!(
                "a standby of cluster {source_id} for {}{phase}",
                describe(&source.prefixes)
            )
        }
        None if is_fenced || !alarm_fences.is_empty() => "fenced".to_string(),
        None => "open".to_string(),
    };
    terminal::write_line(format!("Cluster {id:x} is {role}, at revision {revision}"))?;
    if status.is_stale && status.state.source.as_ref().is_some_and(|source| !source.is_copying) {
        terminal::write_line("It is not following its source, and refuses linearizable reads")?;
    }
    for id in alarm_fences.iter().copied().map(ClusterIdPrefix::of) {
        terminal::write_line(format!(
            "Fenced for cluster {id} by an alarm, which `alarm disarm CORRUPT` removes"
        ))?;
    }
    status.state.fences.iter().try_for_each(|fence| {
        let keys = describe(&fence.prefixes);
        let id = ClusterIdPrefix::of(fence.destination_id);
        terminal::write_line(format!(
            "Fenced at revision {} for cluster {id}: {keys}",
            fence.revision
        ))
    })
}
