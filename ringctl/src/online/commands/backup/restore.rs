//! `backup restore`.

use super::{RestorePointFlags, print_warnings};
use crate::online::failure::{Failure, Result, exit};
use crate::online::invocation::Invocation;
use crate::online::terminal::{self, StopSignals};
use crate::progress::Activity;
use ringd_backup::restore::StaleUsers;
use serde_json::json;
use std::path::PathBuf;

#[derive(clap::Args)]
pub struct Restore {
    /// The file to write; it is replaced if it exists
    #[arg(long)]
    output: Option<PathBuf>,
    /// Restore although users or roles changed after the last full backup before that moment
    #[arg(long)]
    allow_stale_users: bool,
    /// Do nothing if this path exists, such as a member's WAL; for init containers
    #[arg(long)]
    skip_if_exists: Option<PathBuf>,
    #[command(flatten)]
    point: RestorePointFlags,
}

impl Restore {
    pub async fn run(&self, invocation: &Invocation, url: &str) -> Result {
        let output = self
            .output
            .as_ref()
            .ok_or_else(|| Failure::bad_arguments("--output is required"))?;
        if output.as_os_str() == "-" {
            return Err(Failure::bad_arguments("--output must be a file, not standard output"));
        }
        if let Some(path) = self.skip_if_exists.as_ref().filter(|path| path.exists()) {
            return terminal::write_line(if invocation.is_json()? {
                json!({"skipped": true}).to_string()
            } else {
                format!("Restored nothing, because {} exists", path.display())
            });
        }
        let (is_json, point, source) = (invocation.is_json()?, self.point.parse()?, self.point.source(url)?);
        let stale_users = match self.allow_stale_users {
            true => StaleUsers::Warn,
            false => StaleUsers::Refuse,
        };
        let progress = Activity::fraction("restoring");
        let report = |done, total| progress.report(done, total);
        let mut signals = StopSignals::install()?;
        // On a signal, `select!` drops the restore future, which removes its partial file.
        let restored = tokio::select! {
            restored = source.restore_file(point, stale_users, output, &report) => restored?,
            () = signals.received() => return Err(Failure::new(exit::INTERRUPTED, "interrupted")),
        };
        drop(progress);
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
}
