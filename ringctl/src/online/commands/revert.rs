//! `revert`: puts a prefix back to an earlier state, after showing the changes.

use super::backup::{RestorePointFlags, print_warnings};
use crate::online::cli::CommandContext;
use crate::online::failure::{Failure, Result};
use crate::online::{go, terminal};
use ringd_backup::restore::{RestoreOutcome, RestorePoint};
use ringd_backup::revert::{self, KeyChange, Listing, RevertOutcome, RevertPlan};
use ringd_client::Client;
use ringd_client::proto::StatusRequest;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

/// The number of keys shown before the confirmation. `--dry-run` shows all.
const KEYS_SHOWN: usize = 40;

#[derive(clap::Args)]
pub struct Revert {
    /// The prefix of the keys to revert; '' is all keys
    #[arg(long)]
    prefix: Option<OsString>,
    /// URL of a continuous backup to read, instead of the cluster's history
    #[arg(long)]
    from: Option<String>,
    #[command(flatten)]
    moment: RestorePointFlags,
    /// Restore keys whose lease has ended, without a lease
    #[arg(long)]
    detach_expired: bool,
    /// List all changes, and make none
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl Revert {
    pub async fn run(&self, invocation: &CommandContext) -> Result {
        let [] = invocation
            .operands
            .exactly("revert takes no arguments; pass the keys with --prefix")?;
        let prefix = self
            .prefix
            .as_ref()
            .ok_or_else(|| Failure::bad_arguments("--prefix is required"))?;
        let (prefix, goal) = (prefix.as_bytes(), self.moment.goal()?);
        let (client, _) = invocation.connect().await?;
        let (revision, wanted) = self.read_wanted(&client, prefix, goal).await?;
        let plan = RevertPlan::new(&client, prefix, wanted, self.detach_expired).await?;
        terminal::write(describe(&plan, if self.dry_run { usize::MAX } else { KEYS_SHOWN }))?;
        let prefix = go::quote(prefix);
        if plan.changes.is_empty() {
            return terminal::write_line(format!("Nothing to change in {prefix} for revision {revision}"));
        }
        let count = |action| plan.changes.iter().filter(|change| action_of(change) == action).count();
        terminal::write_line(format!(
            "Reverting {prefix} from revision {} to {revision}: {} to create, {} to update, {} to delete",
            plan.revision,
            count("create"),
            count("update"),
            count("delete"),
        ))?;
        if self.dry_run {
            return Ok(());
        }
        if !self.yes {
            confirm().await?;
        }
        apply(&client, &plan, revision).await
    }

    async fn read_wanted(&self, client: &Client, prefix: &[u8], goal: RestorePoint) -> Result<(i64, Listing)> {
        match (goal, &self.from) {
            (RestorePoint::Latest, _) => Err(Failure::bad_arguments("--to-revision or --to-time is required")),
            (RestorePoint::Time(_), None) => Err(Failure::bad_arguments(
                "--to-time needs --from URL, because only a backup records the times of revisions",
            )),
            (RestorePoint::Revision(revision), None) => {
                Ok((revision, revert::read_history(client, prefix, revision).await?))
            }
            (_, Some(url)) => {
                let (restored, listing) = self.moment.source(url)?.restore_prefix(goal, prefix).await?;
                print_warnings(&restored);
                check_cluster(client, &restored).await?;
                Ok((restored.revision, listing))
            }
        }
    }
}

fn action_of(change: &KeyChange) -> &'static str {
    match (&change.wanted, change.mod_revision) {
        (None, _) => "delete",
        (Some(_), 0) => "create",
        (Some(_), _) => "update",
    }
}

/// One line for each key, up to `limit`. Values are not shown, because they may be secrets.
fn describe(plan: &RevertPlan, limit: usize) -> String {
    let changes = plan.changes.iter().map(|change| (action_of(change), &change.key));
    let keys = changes.chain(plan.expired.iter().map(|key| ("skip", key)));
    let lines = keys
        .take(limit)
        .map(|(action, key)| format!("{action:<6} {}\n", go::quote(key)));
    let mut text: String = lines.collect();
    if let hidden @ 1.. = (plan.changes.len() + plan.expired.len()).saturating_sub(limit) {
        text += &format!("... and {hidden} more; --dry-run lists all\n");
    }
    if let skipped @ 1.. = plan.expired.len() {
        text += &format!("Keys skipped because their lease has ended: {skipped}; --detach-expired restores them\n");
    }
    text
}

async fn confirm() -> Result {
    terminal::write("Apply these changes? [y/N] ")?;
    let line = tokio::task::spawn_blocking(terminal::read_line_blocking).await;
    let line = line.ok().and_then(|line| line.ok()).unwrap_or_default();
    match &line.trim_ascii().to_ascii_lowercase()[..] {
        b"y" | b"yes" => Ok(()),
        _ => Err(Failure::error(
            "not confirmed, so nothing was changed; --yes skips the question",
        )),
    }
}

/// Warns if the backup is of another cluster. That is intended after a restore, and otherwise a wrong URL or endpoint.
async fn check_cluster(client: &Client, restored: &RestoreOutcome) -> Result {
    let header = client.call(StatusRequest {}).await?.header;
    if let Some((stored, header)) = restored.cluster_id.zip(header)
        && stored != header.cluster_id
    {
        stderr_line!(
            "Warning: the backup is of cluster {stored:x}, but the endpoints belong to cluster {:x}",
            header.cluster_id
        );
    }
    Ok(())
}

async fn apply(client: &Client, plan: &RevertPlan, revision: i64) -> Result {
    let mut outcome = RevertOutcome::default();
    let result = plan.apply(client, &mut outcome).await;
    for key in &outcome.conflicts {
        terminal::write_line(format!("kept   {}", go::quote(key)))?;
    }
    for (key, cause) in &outcome.rejected {
        terminal::write_line(format!("failed {}: {cause}", go::quote(key)))?;
    }
    terminal::write_line(format!("Reverted {} of {} keys", outcome.applied, plan.changes.len()))?;
    let mut problems = Vec::new();
    if let kept @ 1.. = outcome.conflicts.len() {
        problems.push(format!(
            "keys kept because they were written after revision {}: {kept}",
            plan.revision
        ));
    }
    if let rejected @ 1.. = outcome.rejected.len() {
        problems.push(format!("keys that the cluster rejected: {rejected}"));
    }
    if let Err(failure) = result.map_err(Failure::from) {
        // Suggest --to-revision, because a relative --to-time would mean another moment when it is run again.
        problems.push(format!(
            "{}; for the rest, run the command again with --to-revision {revision}",
            failure.message
        ));
    }
    match problems.is_empty() {
        true => Ok(()),
        false => Err(Failure::error(problems.join("; "))),
    }
}
