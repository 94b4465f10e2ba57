//! `backup restore`.

use crate::commands::overwrite::keep_if_newer;
use futures_util::future::join_all;
use ringctl_online::failure::{Failure, Result, exit};
use ringctl_online::http::Origin;
use ringctl_online::invocation::Invocation;
use ringctl_online::terminal::{self, StopSignals};
use ringctl_output::output_file;
use ringctl_output::progress::Activity;
use ringctl_source::{RestorePointFlags, print_warnings};
use ringd_backup::restore::{StaleUsers, is_restored_file};
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// The URLs of members' `/readyz` ports. If one is ready, an init container has nothing to restore, because its member
/// will join. It is a variable, because a chart's image may be too old for a flag.
const PEERS_VARIABLE: &str = "RINGCTL_SKIP_IF_READY";
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
pub(crate) struct Restore {
    /// The file to write; an existing one is kept under another name, unless it is an earlier output and not newer
    #[arg(long)]
    output: Option<PathBuf>,
    /// Restore the keys of a moment although the backup lacks its users, roles, quotas or leases
    #[arg(long)]
    allow_stale_users: bool,
    /// Do nothing if this path exists, such as a member's WAL; for init containers
    #[arg(long)]
    skip_if_exists: Option<PathBuf>,
    #[command(flatten)]
    point: RestorePointFlags,
}

impl Restore {
    pub(super) async fn run(&self, invocation: &Invocation, url: &str) -> Result {
        let output = self
            .output
            .as_ref()
            .ok_or_else(|| Failure::bad_arguments("--output is required"))?;
        if output.as_os_str() == "-" {
            return Err(Failure::bad_arguments("--output must be a file, not standard output"));
        }
        if let Some(reason) = self.reason_to_skip(invocation).await? {
            return terminal::write_line(if invocation.is_json()? {
                json!({"skipped": true}).to_string()
            } else {
                format!("Restored nothing, because {reason}")
            });
        }
        let (is_json, point, source) = (invocation.is_json()?, self.point.parse()?, self.point.source(url)?);
        let stale_users = match self.allow_stale_users {
            true => StaleUsers::Warn,
            false => StaleUsers::Refuse,
        };
        let must_keep = || output_file::must_keep(output, |start, _| is_restored_file(start)).map_err(Failure::error);
        // This only refuses a wrong name early. The file can change during the restore.
        must_keep()?;
        // An existing file stays in its place until the new one is complete.
        let staged = output_file::existing(output).map(|_| output_file::unused_name(output, "restored"));
        let written = staged.as_ref().unwrap_or(output);
        let progress = Activity::fraction("restoring");
        let report = |done, total| progress.report(done, total);
        let mut signals = StopSignals::install()?;
        // On a signal, `select!` drops the restore future, which removes its partial file.
        let restored = tokio::select! {
            restored = source.restore_file(point, stale_users, written, &report) => restored?,
            () = signals.received() => return Err(Failure::new(exit::INTERRUPTED, "interrupted")),
        };
        drop(progress);
        if let Some(staged) = &staged {
            if must_keep()? {
                output_file::keep(output, "backup restore").map_err(Failure::error)?;
            } else {
                keep_if_newer(output, staged)?;
            }
            let failed = |error| Failure::error(format!("failed to rename {}: {error}", staged.display()));
            output_file::rename(staged, output).map_err(failed)?;
        }
        print_warnings(&restored);
        let (revision, timeline) = (restored.revision, &restored.timeline);
        terminal::write_line(match is_json {
            true => json!({"revision": revision, "compact_revision": restored.compact_revision, "timeline": timeline})
                .to_string(),
            false => format!(
                "Restored revision {revision} of timeline {timeline} to {}",
                output.display()
            ),
        })
    }

    async fn reason_to_skip(&self, invocation: &Invocation) -> Result<Option<String>> {
        if let Some(path) = self.skip_if_exists.as_ref().filter(|path| path.exists()) {
            return Ok(Some(format!("{} exists", path.display())));
        }
        let Ok(peers) = std::env::var(PEERS_VARIABLE) else {
            return Ok(None);
        };
        let (connector, _) = invocation.connector()?;
        let probe = async |url: String| {
            let origin = Origin::of(&url, &connector);
            let response = tokio::time::timeout(PEER_TIMEOUT, origin.get(&connector, "/readyz")).await;
            matches!(response, Ok(Ok(_))).then(|| format!("the member at {url} is ready"))
        };
        let reasons = join_all(ringd_config::input::list(&peers).into_iter().map(probe)).await;
        Ok(reasons.into_iter().flatten().next())
    }
}
