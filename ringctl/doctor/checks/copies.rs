//! The cluster's role, and whether its standby clusters and continuous backups are current.

use super::outcome::Outcome;
use crate::examination::Examination;
use crate::probe::{Fact, Unknown};
use crate::report::{Condition, Severity};
use ringctl_online::metrics::Scrape;
use ringd_state_machine::state_table::ClusterRole;

/// The lag of a standby cluster or a backup that is a finding, as in the alert rules.
const COPY_LAG_SECONDS: f64 = 60.0;
/// How long a break in a backup's timeline stays a finding, as in the alert rules.
const TIMELINE_BREAK_SECONDS: f64 = 3600.0;
/// The age of a backup's last proof that is a finding, as in the alert rules.
const PROOF_AGE_SECONDS: f64 = 2.0 * 86_400.0;

const FENCED: Condition = Condition {
    severity: Severity::Critical,
    summary: "The cluster is fenced",
    cure: "If the destination of the switchover is open, keep the fence, and point the clients there. Otherwise run \
           `ringctl switchover` again, or with --undo.",
    runbook: "docs/runbooks/fenced.md",
};
const FOLLOWS_FENCED: Condition = Condition {
    severity: Severity::Warning,
    summary: "A copy follows keys that have moved",
    cure: "Point the backup or the replicator at the destination of the switchover.",
    runbook: "docs/runbooks/fenced.md",
};
const STANDBY: Condition = Condition {
    severity: Severity::Warning,
    summary: "The cluster is a standby: it refuses writes",
    cure: "If its source is lost, run `ringctl promote`. If it is meant to be a standby, pass --skip=role.",
    runbook: "docs/runbooks/lost-site.md",
};
const COPYING: Condition = Condition {
    severity: Severity::Warning,
    summary: "The initial copy is incomplete",
    cure: "Keep `ringctl replicate` running. The standby cluster serves no keys until the copy ends.",
    runbook: "docs/runbooks/standby-lag.md",
};
const LAGS: Condition = Condition {
    severity: Severity::Critical,
    summary: "A standby cluster lags",
    cure: "Read the replicator's log, and remove the cause before the source compacts the missing revisions.",
    runbook: "docs/runbooks/standby-lag.md",
};
const GONE: Condition = Condition {
    severity: Severity::Critical,
    summary: "A replicator or backup is gone",
    cure: "Check --copy-urls, and start the process.",
    runbook: "docs/runbooks/standby-lag.md",
};
const STALE: Condition = Condition {
    severity: Severity::Critical,
    summary: "A backup is stale",
    cure: "Read the log of `ringctl backup run`. Look for a full or unreachable target, or refused credentials.",
    runbook: "docs/runbooks/backup-stale.md",
};
const BROKEN: Condition = Condition {
    severity: Severity::Warning,
    summary: "A backup began a new timeline",
    cure: "Unless you restored the cluster, check that it has its keys before the earlier timeline expires.",
    runbook: "docs/runbooks/backup-stale.md",
};
const UNPROVEN: Condition = Condition {
    severity: Severity::Critical,
    summary: "A backup is not proven",
    cure: "Read the log of `ringctl backup run`, remove the cause, and request another proof.",
    runbook: "docs/runbooks/backup-stale.md",
};

/// etcd is always open; the check `alarms` finds its fence.
fn role_of(exam: &Examination) -> Fact<ClusterRole> {
    let best = exam.cluster_probe.best().ok_or(Unknown::new("no member responds"))?;
    let name = best.metrics()?.labels("ringd_cluster_role", "role").pop();
    let role = ClusterRole::ALL
        .into_iter()
        .find(|role| Some(role.name()) == name.as_deref());
    let of_etcd = (!best.is_ringd()).then_some(ClusterRole::Open);
    role.or(of_etcd).ok_or_else(Unknown::unreported)
}

pub(super) fn role(exam: &Examination, outcome: &mut Outcome) {
    outcome.require_quorum(exam);
    let (condition, role) = match role_of(exam) {
        Err(cause) => return outcome.add_gap(&cause),
        Ok(ClusterRole::Open) => return,
        Ok(role @ ClusterRole::Fenced) => (FENCED, role),
        Ok(role @ ClusterRole::Standby) => (STANDBY, role),
        Ok(role @ ClusterRole::Copying) => (COPYING, role),
    };
    let mut evidence = vec![format!("its role is {}", role.name())];
    evidence.extend(
        exam.cluster_probe
            .best()
            .into_iter()
            .flat_map(|best| best.standby.clone()),
    );
    outcome.add(condition, evidence.join("; "));
}

/// A cluster does not know who copies it, nor a standby cluster how far its source is. Only the processes do.
pub(super) fn copies(exam: &Examination, outcome: &mut Outcome) {
    let mut has_replicator = false;
    for (url, scrape) in &exam.copies {
        match scrape {
            Ok(scrape) if scrape.value("ringd_replicate_following").is_some() => {
                has_replicator = true;
                judge(url, scrape, (LAGS, "ringd_replicate_lag_seconds"), outcome);
            }
            Ok(scrape) if scrape.value("ringd_backup_cluster_up").is_some() => {
                judge(url, scrape, (STALE, "ringd_backup_age_seconds"), outcome);
            }
            Ok(_) => outcome.add(GONE, format!("{url}: these are another program's metrics")),
            Err(cause) => outcome.add(GONE, format!("{url}: {cause}")),
        }
    }
    if !has_replicator && matches!(role_of(exam), Ok(ClusterRole::Standby | ClusterRole::Copying)) {
        let cause = "only its replicator knows a standby cluster's lag (see --copy-urls)";
        outcome.gaps.push(cause.to_string());
    }
    outcome.has_no_subject = exam.copies.is_empty();
}

fn judge(url: &str, scrape: &Scrape, (condition, lag): (Condition, &str), outcome: &mut Outcome) {
    match scrape.value(lag) {
        // A standby cluster that is down does not fall behind an idle source.
        _ if scrape.value("ringd_replicate_destination_failing") > Some(0.0) => {
            outcome.add(condition, format!("{url}: the destination takes no batches"));
        }
        Some(lag) if lag <= COPY_LAG_SECONDS => {}
        Some(lag) => outcome.add(condition, format!("{url}: {lag:.0} s behind")),
        None => outcome.add(condition, format!("{url}: it has not caught up since it started")),
    }
    let fenced = ["ringd_replicate_source_fenced", "ringd_backup_source_fenced"];
    if let Some(name) = fenced.iter().find(|name| scrape.value(name) > Some(0.0)) {
        outcome.add(FOLLOWS_FENCED, format!("{url}: {name} is 1"));
    }
    let passed = scrape.value("ringd_backup_last_proof_timestamp_seconds");
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
    if scrape.value("ringd_backup_proof_failed") > Some(0.0) {
        outcome.add(UNPROVEN, format!("{url}: the last proof failed"));
    } else if passed.is_some_and(|passed| passed > 0.0 && now - passed > PROOF_AGE_SECONDS) {
        outcome.add(UNPROVEN, format!("{url}: no proof has passed for two days"));
    }
    let since_break = scrape.value("ringd_backup_break_age_seconds");
    if let Some(age) = since_break.filter(|age| *age < TIMELINE_BREAK_SECONDS) {
        outcome.add(BROKEN, format!("{url}: {age:.0} s ago"));
    }
}
