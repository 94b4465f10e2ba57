//! Prints the plan and the outcome of a revert, and asks for the confirmation.

use ringctl_kubernetes::stored::{self, Documents};
use ringctl_online::failure::{Failure, Result};
use ringctl_online::target::Target;
use ringctl_online::{go, terminal};
use ringctl_output::stderr_line;
use ringd_backup::revert::{KeyChange, RevertOutcome, SkipReason};
use ringd_client::Bytes;

/// The number of keys shown before the confirmation. `--dry-run` shows all.
const KEYS_SHOWN: usize = 40;

pub(crate) struct Reporter {
    pub cluster: Target,
    pub is_dry_run: bool,
    pub is_yaml: bool,
    /// Whether `--yes` has answered the question.
    pub is_confirmed: bool,
    /// Whether the source may be used despite doubts. `--yes` does not say so, because scripts always pass it.
    pub allows_other_cluster: bool,
}

pub(crate) struct PlanReport<'a> {
    /// Names the selected keys.
    pub subject: String,
    pub current_revision: i64,
    pub earlier_revision: i64,
    pub changes: Vec<&'a KeyChange>,
    /// The keys that are left as they are, each with its reason.
    pub omitted: Vec<(&'a Bytes, &'static str)>,
    /// The keys that are left as they are because of a lease.
    pub skipped: &'a [(Bytes, SkipReason)],
    /// Lines that are always shown.
    pub notes: Vec<String>,
    /// Whether the source may be of another cluster.
    pub doubts_origin: bool,
}

impl Reporter {
    /// Shows the plan, and asks if necessary. Returns whether there are changes to apply.
    pub(super) async fn propose(&self, plan: &PlanReport<'_>) -> Result<bool> {
        if self.is_yaml {
            terminal::write(plan.yaml())?;
        } else {
            terminal::write(plan.text(if self.is_dry_run { usize::MAX } else { KEYS_SHOWN }))?;
        }
        if self.is_dry_run {
            stderr_line!("{}; this dry run has changed nothing", self.cluster);
        }
        if plan.changes.is_empty() {
            return Ok(false);
        }
        let is_doubted = plan.doubts_origin && !self.allows_other_cluster;
        let refusal = || {
            Failure::error(
                "nothing was changed, because the source may be of another cluster; if it is the right one, pass \
                 --allow-other-cluster",
            )
        };
        if is_doubted && self.is_confirmed {
            return Err(refusal());
        }
        if self.is_dry_run {
            return Ok(false);
        }
        if is_doubted {
            let question = "The source may be of another cluster. Apply these changes anyway?";
            self.cluster.confirm(question).await.map_err(|_| refusal())?;
        } else if !self.is_confirmed {
            self.cluster.confirm("Apply these changes?").await?;
        }
        Ok(true)
    }
}

fn action_of(change: &KeyChange) -> &'static str {
    match (&change.wanted, change.mod_revision) {
        (None, _) => "delete",
        (Some(_), 0) => "create",
        (Some(_), _) => "update",
    }
}

impl PlanReport<'_> {
    /// One line for each key, up to `limit`. Values are not shown, because they may be secrets.
    fn text(&self, limit: usize) -> String {
        let line = |action: &str, key: &Bytes| format!("{action:<6} {}", go::quote(key));
        let omitted = (self.omitted.iter()).map(|(key, reason)| format!("{}: {reason}", line("skip", key)));
        let changes = self.changes.iter().map(|change| line(action_of(change), &change.key));
        let skipped = self.skipped.iter().map(|(key, _)| line("skip", key));
        let mut lines: Vec<String> = changes.chain(omitted).chain(skipped).take(limit).collect();
        if let hidden @ 1.. = self.changes.len() + self.omitted.len() + self.skipped.len() - lines.len() {
            lines.push(format!("... and {hidden} more; --dry-run lists all"));
        }
        lines.extend(self.summary());
        lines.join("\n") + "\n"
    }

    fn yaml(&self) -> String {
        let mut documents = Documents::default();
        for change in &self.changes {
            let value = change.wanted.as_ref().map(|stored| &stored.value[..]);
            documents.push(&change.key, action_of(change), value);
        }
        for (key, reason) in &self.omitted {
            documents.push(key, &format!("skip; {reason}"), None);
        }
        for (key, _) in self.skipped {
            documents.push(key, "skip", None);
        }
        stored::warn_of_incomplete(documents.incomplete);
        let summary: String = self.summary().iter().map(|line| format!("# {line}\n")).collect();
        format!("{}---\n{summary}", documents.text)
    }

    fn summary(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (reason, cause, remedy) in [
            (
                SkipReason::Leased,
                "they have or had a lease",
                "--include-leased reverts",
            ),
            (
                SkipReason::Expired,
                "their lease has ended",
                "--detach-expired restores",
            ),
        ] {
            if let count @ 1.. = self.skipped.iter().filter(|(_, other)| *other == reason).count() {
                lines.push(format!("Keys skipped because {cause}: {count}; {remedy} them"));
            }
        }
        lines.extend(self.notes.iter().cloned());
        let (subject, earlier) = (&self.subject, self.earlier_revision);
        let count = |action| self.changes.iter().filter(|change| action_of(change) == action).count();
        lines.push(if self.changes.is_empty() {
            format!("Nothing to change in {subject} for revision {earlier}")
        } else {
            format!(
                "Reverting {subject} from revision {} to {earlier}: {} to create, {} to update, {} to delete",
                self.current_revision,
                count("create"),
                count("update"),
                count("delete"),
            )
        });
        lines
    }
}

/// Prints the keys that were not written, and returns the problems for [`conclude`].
pub(super) fn print_outcome(outcome: &RevertOutcome, planned: usize, planned_at: i64) -> Result<Vec<String>> {
    for key in &outcome.conflicts {
        terminal::write_line(format!("kept   {}", go::quote(key)))?;
    }
    for (key, cause) in &outcome.rejected {
        terminal::write_line(format!("failed {}: {cause}", go::quote(key)))?;
    }
    terminal::write_line(format!("Reverted {} of {planned} keys", outcome.applied))?;
    let mut problems = Vec::new();
    if let kept @ 1.. = outcome.conflicts.len() {
        problems.push(format!(
            "keys kept because they were written after revision {planned_at}: {kept}"
        ));
    }
    if let rejected @ 1.. = outcome.rejected.len() {
        problems.push(format!("keys that the cluster rejected: {rejected}"));
    }
    Ok(problems)
}

/// Describes a failure in the middle of a revert to `revision`.
pub(super) fn interruption(failure: Failure, revision: i64) -> String {
    // Suggest --to-revision, because a relative --to-time would mean another moment when it is run again.
    let cause = failure.message;
    format!("{cause}; for the rest, run the command again with --to-revision {revision}")
}

pub(super) fn conclude(problems: &[String]) -> Result {
    match problems {
        [] => Ok(()),
        _ => Err(Failure::error(problems.join("; "))),
    }
}
