//! `backup run`.

use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::terminal::StopSignals;
use ringctl_online::{go, log};
use ringctl_source::{IdentityFlags, TargetFlags};
use ringd_backup::Recipients;
use ringd_backup::run::Options;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

#[derive(clap::Args)]
pub(crate) struct BackupRunArgs {
    /// How long each point in time stays restorable; 0 keeps everything
    #[arg(long, default_value = "7d")]
    retention: String,
    /// How long the last state of a timeline is kept after a new one has started, if longer; 0 keeps it
    #[arg(long, default_value = "30d")]
    timeline_retention: String,
    /// ID of an earlier cluster at this URL, whose backup may be taken over and expire; can be repeated
    #[arg(long)]
    replaces_cluster: Vec<String>,
    /// Take over another cluster's backup, if its newest timeline has this ID in `backup list`
    #[arg(long)]
    replaces_timeline: Option<String>,
    /// Time between full backups
    #[arg(long, default_value = "24h")]
    full_interval: String,
    /// Time between proofs, which restore the latest moment and compare it with the cluster
    #[arg(long, default_value = "24h")]
    proof_interval: String,
    /// Longest time that a revision waits before it is stored
    #[arg(long, default_value = "5s")]
    flush_interval: String,
    /// Encrypt to this age public key; can be repeated
    #[arg(long)]
    recipient: Vec<String>,
    /// Encrypt to the age public keys in this file; can be repeated
    #[arg(long)]
    recipients_file: Vec<PathBuf>,
    /// Directory with space for a temporary copy of the database; by default TMPDIR or /var/tmp
    #[arg(long)]
    spool_dir: Option<PathBuf>,
    /// IP:PORT on which to serve /metrics, /readyz and POST /proof
    #[arg(long)]
    listen_metrics: Option<SocketAddr>,
    #[command(flatten)]
    identities: IdentityFlags,
    #[command(flatten)]
    target: TargetFlags,
}

impl BackupRunArgs {
    pub(super) async fn run(&self, invocation: &Invocation, url: &str) -> Result {
        let options = Options {
            flush_interval: interval("flush-interval", &self.flush_interval)?,
            full_interval: interval("full-interval", &self.full_interval)?,
            proof_interval: interval("proof-interval", &self.proof_interval)?,
            identities: self.identities.load()?,
            retention: retention("retention", &self.retention)?,
            timeline_retention: retention("timeline-retention", &self.timeline_retention)?,
            replaced_clusters: cluster_ids(&self.replaces_cluster)?,
            replaced_timeline: self.replaces_timeline.clone(),
            recipients: Recipients::load(&self.recipient, &self.recipients_file)?,
            spool_directory: self
                .spool_dir
                .clone()
                .unwrap_or_else(ringctl_output::temporary::directory),
            metrics_address: self.listen_metrics,
        };
        // Blocks are compressed on changing threads, each of which would keep its buffers.
        ringd_reactor::allocator::unmap_large_buffers();
        let target = self.target.open_for_writing(url)?;
        let (connector, _) = invocation.connector()?;
        let client = connector.connect_lazily()?;
        log::enable(tracing::Level::INFO);
        let mut signals = StopSignals::install()?;
        Ok(ringd_backup::run::run(client, target, options, signals.received()).await?)
    }
}

fn cluster_ids(lists: &[String]) -> Result<Vec<u64>> {
    let invalid = |cause| Failure::bad_arguments(format!("invalid --replaces-cluster: {cause}; the ID is hexadecimal"));
    let ids = ringd_config::input::list(&lists.join(","));
    ids.iter().map(|id| go::parse_uint(id, 16).map_err(invalid)).collect()
}

/// Parses a duration. Unlike etcdctl's syntax, this one has days.
fn duration(flag: &str, text: &str) -> Result<Duration> {
    let invalid = |cause| format!("invalid --{flag}: {cause}");
    ringd_config::input::duration(text).map_err(|cause| Failure::bad_arguments(invalid(cause)))
}

/// Parses a duration of which 0 means for ever.
fn retention(flag: &str, text: &str) -> Result<Option<Duration>> {
    Ok(Some(duration(flag, text)?).filter(|retention| !retention.is_zero()))
}

fn interval(flag: &str, text: &str) -> Result<Duration> {
    let valid = Duration::from_millis(10)..=Duration::from_secs(365 * 24 * 60 * 60);
    let invalid = || Failure::bad_arguments(format!("invalid --{flag} {text:?}: it must be from 10ms to 365d"));
    Some(duration(flag, text)?)
        .filter(|interval| valid.contains(interval))
        .ok_or_else(invalid)
}
