//! The findings of `doctor`, as text and as JSON.

use super::cluster_probe::ClusterProbe;
use super::cure;
use ringctl_online::cli::GlobalFlags;
use ringctl_online::shell;
use ringctl_online::target::Target;
use ringctl_output::text::{COLUMNS, counted, wrap};
use serde::Serialize;

pub(super) const HIDDEN_TITLE: &str = "Not visible on etcd or an older ringd";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    Critical,
    Warning,
}

impl Severity {
    pub(super) fn name(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
        }
    }
}

/// A kind of finding.
#[derive(Clone, Copy, PartialEq, Serialize)]
pub(crate) struct Condition {
    pub severity: Severity,
    pub summary: &'static str,
    pub cure: &'static str,
    /// A section of the manual.
    pub runbook: &'static str,
}

#[derive(Serialize)]
pub(crate) struct Finding {
    pub check: &'static str,
    #[serde(flatten)]
    pub condition: Condition,
    pub evidence: Vec<String>,
    /// The commands of the cure, for the examined cluster alone.
    pub commands: Vec<String>,
}

/// The checks that could not run, or not for all members, for one cause.
#[derive(Serialize)]
pub(crate) struct Gap {
    pub checks: Vec<&'static str>,
    pub cause: String,
}

#[derive(Default, Serialize)]
pub(crate) struct Report {
    /// Worst first.
    pub findings: Vec<Finding>,
    pub unchecked: Vec<Gap>,
    /// The checks that need more than a member's program ever shows. They have not passed.
    pub hidden: Vec<&'static str>,
    pub passed: Vec<&'static str>,
    /// The checks of `--skip`, and those that were left out in whole or in part for a reason in `notes`.
    pub skipped: Vec<&'static str>,
    /// What else the reader must know, in sentences.
    pub notes: Vec<String>,
    /// Whether a part of a check was left out without `--skip`.
    #[serde(skip)]
    pub is_partial: bool,
}

impl Report {
    pub(super) fn add_commands(&mut self, cluster_probe: &ClusterProbe, globals: &GlobalFlags) {
        let header = cluster_probe.best().and_then(|best| best.status.as_ref().ok()?.header);
        let listed = || {
            cluster_probe
                .members
                .iter()
                .find_map(|member| member.listing.cluster_id)
        };
        let target = Target::of(globals).with_id(header.map(|header| header.cluster_id).or_else(listed));
        for finding in &mut self.findings {
            finding.commands = cure::commands(finding.condition.cure, &target);
        }
    }

    pub(super) fn summary(&self) -> String {
        let unchecked = std::collections::BTreeSet::from_iter(self.unchecked.iter().flat_map(|gap| &gap.checks));
        let mut text = match self.findings.len() {
            0 if !unchecked.is_empty() => "Incomplete".to_string(),
            0 if self.is_partial || !self.hidden.is_empty() => "No findings in what is visible".to_string(),
            0 => "No findings".to_string(),
            count => counted(count, "finding"),
        };
        text += &format!("; {} passed", counted(self.passed.len(), "check"));
        for (count, outcome) in [
            (unchecked.len(), "could not run in full"),
            (self.skipped.len(), "skipped"),
        ] {
            if count > 0 {
                text += &format!(", {count} {outcome}");
            }
        }
        text + "."
    }

    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for Finding {
            check,
            condition,
            evidence,
            commands,
        } in &self.findings
        {
            let severity = format!("{:12}", condition.severity.name().to_uppercase());
            text += &wrap(&severity, &format!("{} [{check}]", condition.summary));
            text.extend(evidence.iter().map(|line| wrap("  evidence  ", line)));
            text += &wrap("  cure      ", &cure::text(condition.cure));
            text.extend(commands.iter().map(|command| shell::wrap(command, 12, COLUMNS)));
            text += &wrap("  runbook   ", condition.runbook);
            text += "\n";
        }
        for gap in &self.unchecked {
            text += &wrap("UNCHECKED   ", &gap.checks.join(", "));
            text += &wrap("  cause     ", &gap.cause);
            text += "\n";
        }
        if !self.hidden.is_empty() {
            text += &wrap("", &format!("{HIDDEN_TITLE}: {}.", self.hidden.join(", ")));
        }
        text.extend(self.notes.iter().map(|note| wrap("", note)));
        text + &wrap("", &self.summary())
    }
}
