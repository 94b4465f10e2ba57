//! `status` and `doctor`. A `cluster_probe` is the members' state now, and `overview` prints it. An `examination`
//! observes them for some seconds, `checks` turn that into a `report`, and `bundle` archives all of it.

#![deny(clippy::print_stderr)]
#![warn(unreachable_pub)]

mod bundle;
mod checks;
mod cluster_probe;
mod clusters;
mod contents;
mod cure;
mod discovery;
mod examination;
mod flags;
mod handshake;
mod hashes;
mod headroom;
mod health;
mod limits;
mod overview;
mod ports;
mod probe;
mod report;
mod restart;
mod settings;
mod text;
mod write_time;

pub use bundle::{Dashboard, stored_page};
pub use checks::names as check_names;
pub use flags::ExaminationFlags;

use bundle::{Bundle, Space};
use cluster_probe::ClusterProbe;
use examination::{Examination, Plan};
use limits::{HASH_TIMEOUT, SPACE_TIMEOUT, STATUS_TIMEOUT};
use overview::Overview;
use probe::Access;
use ringctl_online::failure::{Failure, Result, exit};
use ringctl_online::invocation::Invocation;
use ringctl_online::terminal;
use ringd_config::input;
use ringd_log_core::limits::{LOAD_DURATION_MAX, LOAD_DURATION_MIN};
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

pub async fn status(invocation: &Invocation) -> Result {
    invocation.operands.exactly::<0>("status takes no arguments")?;
    let is_json = invocation.is_json()?;
    let access = Access::new(invocation.connector()?.0, Vec::new())?;
    let cluster_probe = ClusterProbe::take(&access, invocation.explicit_timeout.unwrap_or(STATUS_TIMEOUT)).await?;
    if cluster_probe.members.is_empty() {
        return Err(Failure::new(exit::BAD_CONNECTION, cluster_probe.problems.join("\n")));
    }
    let overview = Overview::new(&cluster_probe);
    terminal::write(if is_json {
        format!("{}\n", json!(overview))
    } else {
        overview.text()
    })?;
    match cluster_probe.has_quorum() {
        _ if !cluster_probe.other_clusters.is_empty() => Err(Failure::silent(exit::ERROR)),
        Some(true) => Ok(()),
        Some(false) => Err(Failure::silent(exit::ERROR)),
        None => Err(Failure::silent(exit::BAD_CONNECTION)),
    }
}

#[derive(clap::Args)]
pub struct Doctor {
    /// Also write a .tar.gz archive for a bug report, without values or credentials
    #[arg(long)]
    bundle: Option<PathBuf>,
    #[command(flatten)]
    examination: ExaminationFlags,
    /// How long the members are observed
    #[arg(long, default_value = "5s", value_parser = input::duration)]
    duration: Duration,
    /// Also exit with 2 if a check needs more than etcd or an older ringd shows
    #[arg(long)]
    strict: bool,
    /// Let etcd members hash their history too, which stops their writes, and measure their space
    #[arg(long)]
    scan_etcd: bool,
}

impl Doctor {
    pub async fn run(&self, invocation: &Invocation) -> Result {
        invocation.operands.exactly::<0>("doctor takes no arguments")?;
        let is_json = invocation.is_json()?;
        let skipped = self.examination.skipped()?;
        if !(LOAD_DURATION_MIN..=LOAD_DURATION_MAX).contains(&self.duration) {
            let message = format!("--duration must be between {LOAD_DURATION_MIN:?} and {LOAD_DURATION_MAX:?}");
            return Err(Failure::bad_arguments(message));
        }
        let plan = Plan {
            duration: self.duration,
            timeout: invocation.globals.command_timeout,
            hash_timeout: (!skipped.contains(&"hashes")).then(|| invocation.explicit_timeout.unwrap_or(HASH_TIMEOUT)),
            expiry_warning: self.examination.expiry_warning,
        };
        let mut access = self.examination.access(invocation.connector()?.0)?;
        access.scans_etcd = self.scan_etcd;
        let cluster_probe = ClusterProbe::take(&access, plan.timeout).await?;
        let bundle = self.bundle.as_deref().map(Bundle::create).transpose()?;
        let mut exam = Examination::run(&access, &cluster_probe, plan).await;
        let mut report = checks::run(&exam, skipped.clone(), self.strict);
        report.add_commands(&cluster_probe, &invocation.globals);
        let printed = terminal::write(if is_json {
            format!("{}\n", json!(report))
        } else {
            report.text()
        });
        if let Some(bundle) = bundle {
            let space = if self.scan_etcd || !Space::needs_scan(&cluster_probe) {
                Space::fetch(&cluster_probe, invocation.explicit_timeout.unwrap_or(SPACE_TIMEOUT)).await
            } else {
                let note = "Not measured: etcd would have to send all its values; pass --scan-etcd";
                Space::new(Vec::new(), note.to_string())
            };
            space.conceal_other_names(&mut exam);
            bundle.write(&exam, &checks::run(&exam, skipped, self.strict), &space)?;
        }
        printed?;
        match (report.findings.len(), report.unchecked.len()) {
            (0, 0) => Ok(()),
            (0, _) => Err(Failure::silent(exit::BAD_CONNECTION)),
            _ => Err(Failure::silent(exit::ERROR)),
        }
    }
}
