//! Whether the data is the same everywhere, and has space to grow.

use super::outcome::{Outcome, Verdict};
use crate::cluster_probe::Member;
use crate::examination::{Examination, Observation};
use crate::headroom::Usage;
use crate::limits::{HISTORY_QUOTA_SHARE, LIMIT_SHARE};
use crate::probe::{Fact, Probe, Unknown};
use crate::report::{Condition, Severity};
use crate::text::bytes;
use ringctl_output::text::counted;
use ringd_backup::server_errors::StatusError;

/// The parts of the database's quota, and of another limit, whose use is a finding.
const QUOTA_SHARE: f64 = 0.8;
/// A member must have completed a scrub within this time, as in the alert rules.
const SCRUB_AGE_SECONDS: f64 = 86_400.0;
/// The uptime after which a member's repairs are no finding any more.
const REPAIR_AGE_SECONDS: f64 = 86_400.0;
/// Uncompacted history is a finding with this many old revisions.
const HISTORY_REVISIONS: f64 = 10_000.0;
/// This many old revisions suffice for a finding if the store uses [`LARGE_HISTORY_SHARE`] of its quota.
const LARGE_HISTORY_REVISIONS: f64 = 100.0;
/// The part of the quota from which a store with a history counts as large.
const LARGE_HISTORY_SHARE: f64 = 0.25;
/// Creations are refused from 7/8 of the quota on. This is less, because the refused write would have reached that.
const CREATION_SHARE: f64 = 0.85;
/// A compaction is overdue after this time.
const COMPACTION_AGE_SECONDS: f64 = 86_400.0;

const DIVERGED: Condition = Condition {
    severity: Severity::Critical,
    summary: "The members' hashes differ",
    cure: "Stop the member that differs from the majority, keep a copy of its directory, and use `member replace`, as \
           the runbook says.",
    runbook: "docs/runbooks/corrupt-member.md",
};
const DIFFERENCE_FOUND: Condition = Condition {
    severity: Severity::Warning,
    summary: "A member has found that the members' data differs",
    cure: "Keep a copy of each directory. Start all members, and run `ringctl doctor`, which names a voter whose hash \
           differs; learners give no hash. The warning ends when all agree.",
    runbook: "docs/runbooks/corrupt-member.md",
};
const NOSPACE: Condition = Condition {
    severity: Severity::Critical,
    summary: "The NOSPACE alarm refuses writes",
    cure: "Delete keys, or raise the limit that was reached. Then run `ringctl compaction latest --physical \
           --command-timeout=10m`, `ringctl defrag --cluster --command-timeout=10m` and `ringctl alarm disarm \
           NOSPACE`.",
    runbook: "docs/runbooks/database-full.md",
};
const CORRUPT: Condition = Condition {
    severity: Severity::Critical,
    summary: "The CORRUPT alarm refuses writes",
    cure: "Replace or salvage the member, then run `ringctl alarm disarm CORRUPT`.",
    runbook: "docs/runbooks/corrupt-member.md",
};
const FENCE: Condition = Condition {
    severity: Severity::Warning,
    summary: "A CORRUPT alarm that names no member refuses writes",
    cure: "After a switchover this is the fence: keep it, and stop this cluster once its clients have moved. Only if \
           the ID is that of a removed member, run `ringctl alarm disarm CORRUPT`.",
    runbook: "docs/runbooks/fenced.md",
};
const SCRUB_FINDING: Condition = Condition {
    severity: Severity::Warning,
    summary: "The scrubber has found corruption",
    cure: "Check the member's disk and its kernel's log. The finding ends with a restart, or after a day of uptime.",
    runbook: "docs/runbooks/corrupt-member.md",
};
const SCRUB_OVERDUE: Condition = Condition {
    severity: Severity::Warning,
    summary: "A scrub is overdue",
    cure: "Look for errors of the scrubber in the member's log.",
    runbook: "docs/runbooks/corrupt-member.md",
};
const REPAIRED: Condition = Condition {
    severity: Severity::Warning,
    summary: "A member has repaired corruption",
    cure: "Its data is whole again, but its disk may be failing: check that and its kernel's log. The finding ends \
           after a day of uptime; if the disk is sound, pass --skip=repairs until then.",
    runbook: "docs/runbooks/corrupt-member.md",
};
const QUOTA: Condition = Condition {
    severity: Severity::Warning,
    summary: "The database has nearly filled its quota",
    cure: "Delete keys, then run `ringctl compaction latest --physical --command-timeout=10m` and `ringctl defrag \
           --cluster --command-timeout=10m`; or raise --quota-backend-bytes. `ringctl usage` shows what takes the \
           space.",
    runbook: "docs/runbooks/database-full.md",
};
const ETCD_QUOTA: Condition = Condition {
    severity: Severity::Warning,
    summary: "The uncompressed data is outgrowing etcd's quota",
    cure: "ringd is not affected, but etcd would raise NOSPACE after a switch back or a restore. Raise \
           --quota-backend-bytes, or delete keys and run `ringctl compaction latest`. Snapshots need this much disk \
           space too. If you will not return to etcd, pass --skip=etcd-quota.",
    runbook: "docs/runbooks/database-full.md",
};
const PREFIX_QUOTA: Condition = Condition {
    severity: Severity::Warning,
    summary: "A prefix has nearly filled its quota",
    cure: "Find it with `ringctl quota list`. Delete keys there, or raise the limit with `quota set`.",
    runbook: "docs/runbooks/prefix-full.md",
};
const UNCOMPACTED: Condition = Condition {
    severity: Severity::Warning,
    summary: "The history is not being compacted",
    cure: "Run `ringctl compaction latest`, and start the members with --auto-compaction-retention=1h.",
    runbook: "docs/runbooks/database-full.md",
};
const LARGE_HISTORY: Condition = Condition {
    severity: Severity::Warning,
    summary: "The history fills much of the quota",
    cure: "Run `ringctl compaction latest`. Then set or shorten the members' --auto-compaction-retention, or raise \
           --quota-backend-bytes.",
    runbook: "docs/runbooks/database-full.md",
};
const CREATIONS_REFUSED: Condition = Condition {
    severity: Severity::Critical,
    summary: "New keys are refused because the quota is nearly full",
    cure: "Updates and deletions go on. Delete keys, or raise --quota-backend-bytes. `ringctl usage` shows what takes \
           the space.",
    runbook: "docs/runbooks/database-full.md",
};
const EARLY_COMPACTIONS: Condition = Condition {
    severity: Severity::Warning,
    summary: "The history is being compacted early",
    cure: "Writes go on, but slow watches and paged lists must start again. Stop the client that keeps rewriting these \
           keys, or raise the limit that the leader's log names.",
    runbook: "docs/runbooks/database-full.md",
};

const REPAIRS: &str = "ringd_repairs_total";

pub(super) fn hashes(exam: &Examination, outcome: &mut Outcome) {
    let hashes = &exam.hashes;
    outcome.each(exam, DIVERGED, |seen| {
        if !seen.member.is_voter() || exam.cluster_probe.voters().count() == 1 {
            return Ok(None);
        }
        let id = seen.probe()?.id;
        if let Some((own, highest)) = hashes.incomplete.get(&id) {
            return Ok(Some(format!(
                "ID {id:x} has applied the whole log, but is at revision {own}, and another member at {highest}"
            )));
        }
        let hash = match hashes.by_member.get(&id) {
            Some(hash) => hash.clone()?,
            None => return Err(Unknown::new("no other voter gives a hash to compare with")),
        };
        let known = || hashes.by_member.values().flatten();
        let equal = known().filter(|other| **other == hash).count();
        let side = if equal >= exam.cluster_probe.quorum() {
            "with"
        } else {
            "NOT with"
        };
        let revision = hashes.revision;
        Ok((equal < known().count())
            .then(|| format!("ID {id:x}, hash {hash} at revision {revision}, {side} a majority")))
    });
    for member in &exam.cluster_probe.members {
        if (member.probe.as_ref()).is_ok_and(|probe| probe.metric("ringd_data_differs") == Some(1.0)) {
            outcome.add(DIFFERENCE_FOUND, format!("{}: ringd_data_differs is 1", member.name()));
        }
    }
}

pub(super) fn alarms(exam: &Examination, outcome: &mut Outcome) {
    let cluster_probe = exam.cluster_probe;
    outcome.require_quorum(exam);
    outcome.gaps.extend(
        cluster_probe
            .best()
            .and_then(|best| best.status.as_ref().err())
            .map(Unknown::to_string),
    );
    for alarm @ (id, kind) in &cluster_probe.alarms() {
        let condition = match kind.as_str() {
            "NOSPACE" => NOSPACE,
            _ if cluster_probe.is_fence(alarm) => FENCE,
            _ => CORRUPT,
        };
        let member = cluster_probe.member(*id);
        let name = member.map_or("no member".to_string(), Member::name);
        let mut evidence = vec![format!("{kind} for {name}, ID {id:x}")];
        if let Some(Ok(probe)) = member.map(|member| &member.probe) {
            evidence.extend(probe.error(StatusError::IndexFull));
        }
        outcome.add(condition, evidence.join("; "));
    }
}

pub(super) fn scrub(exam: &Examination, outcome: &mut Outcome) {
    outcome.has_no_subject = !exam.cluster_probe.probes().any(Probe::is_ringd);
    outcome.each(exam, SCRUB_FINDING, |seen| {
        let (first, last) = seen.window()?;
        // The counter has no date, so all of it is recent only in a young process.
        let is_young = last.uptime().is_some_and(|uptime| uptime < SCRUB_AGE_SECONDS);
        let count = last.increase("ringd_scrub_findings_total", (!is_young).then_some(first));
        Ok((count > 0.0).then(|| format!("ringd_scrub_findings_total rose by {count} within a day")))
    });
    outcome.each(exam, SCRUB_OVERDUE, |seen| {
        let (_, last) = seen.window()?;
        let age = last.age("ringd_scrub_last_pass_timestamp_seconds").zip(last.uptime());
        let age = age.map_or(0.0, |(age, uptime)| age.min(uptime));
        if age <= SCRUB_AGE_SECONDS {
            return Ok(None);
        }
        let interval = seen.settings.find("scrub-interval")?;
        let interval = interval.and_then(|text| ringd_config::input::duration(text).ok());
        let is_intended = interval.is_some_and(|interval| interval.is_zero() || 2.0 * interval.as_secs_f64() > age);
        Ok((!is_intended).then(|| format!("no pass has ended for {:.0} hours", age / 3600.0)))
    });
}

pub(super) fn repairs(exam: &Examination, outcome: &mut Outcome) {
    outcome.has_no_subject = !exam.cluster_probe.probes().any(Probe::is_ringd);
    for seen in &exam.members {
        let name = seen.member.name();
        let (first, last) = match seen.window() {
            Ok(window) => window,
            Err(cause) => {
                outcome.add_gap(&cause.at(&name));
                continue;
            }
        };
        let count = last.value(REPAIRS).unwrap_or(0.0) as usize;
        let evidence = format!("{name}: {} of its data directory", counted(count, "repair"));
        // The count is stored in the data directory, and has no date. Most repairs begin at a startup or cause one.
        let is_young = last.uptime().is_some_and(|uptime| uptime < REPAIR_AGE_SECONDS);
        if last.increase(REPAIRS, (!is_young).then_some(first)) > 0.0 {
            outcome.add(REPAIRED, evidence);
        } else if count > 0 {
            outcome.notes.push(format!("{evidence}; its log has the date."));
        }
    }
}

pub(super) fn quota(exam: &Examination, outcome: &mut Outcome) {
    outcome.each(exam, CREATIONS_REFUSED, |seen| {
        Ok(seen.probe().ok().and_then(refused_creations))
    });
    outcome.each(exam, QUOTA, |seen| {
        let probe = seen.probe()?;
        if refused_creations(probe).is_some() {
            return Ok(None);
        }
        let Some(quota) = probe.quota().filter(|quota| probe.quota_used() >= QUOTA_SHARE * quota) else {
            probe.metrics()?;
            // A learner raises no alarm, and only its metrics need no login.
            let is_out = probe.is_learner() && probe.metric("ringd_out_of_space") == Some(1.0);
            let reported = probe.error(StatusError::OutOfSpace);
            return Ok(reported.or(is_out.then(|| "ringd_out_of_space is 1".to_string())));
        };
        let percent = 100.0 * probe.quota_used() / quota;
        let [size, in_use, quota] = [probe.quota_used(), probe.size_in_use(), quota].map(bytes);
        let in_use = if probe.is_ringd() {
            String::new()
        } else {
            format!(", {in_use} in use")
        };
        Ok(Some(format!("{size} of {quota} ({percent:.0}%){in_use}")))
    });
    if let Some(metrics) = exam.cluster_probe.best().and_then(|best| best.metrics().ok()) {
        for usage in Usage::of_prefixes(metrics)
            .iter()
            .filter(|usage| usage.share() >= LIMIT_SHARE)
        {
            outcome.add(PREFIX_QUOTA, usage.to_string());
        }
    }
}

/// The evidence that a member has refused to create keys, and is still about as full as it was then.
fn refused_creations(probe: &Probe) -> Option<String> {
    let refusals = probe.metrics().ok()?.series("ringd_refused_writes_total");
    let of_creations = refusals
        .iter()
        .find(|series| series.label("reason").as_deref() == Some("creation"));
    let count = of_creations?.value as usize;
    let quota = probe
        .quota()
        .filter(|quota| count > 0 && probe.quota_used() >= CREATION_SHARE * quota)?;
    let [used, quota] = [probe.quota_used(), quota].map(bytes);
    Some(format!("{used} of {quota}; {} refused", counted(count, "write")))
}

/// ringd counts compressed values against the quota, and etcd would count them in full.
pub(super) fn etcd_quota(exam: &Examination, outcome: &mut Outcome) {
    outcome.has_no_subject = !exam.cluster_probe.probes().any(Probe::is_ringd);
    outcome.each(exam, ETCD_QUOTA, |seen| {
        let probe = seen.probe()?;
        let metrics = probe.metrics()?;
        let Some(quota) = probe.quota().filter(|_| probe.is_ringd()) else {
            return Ok(None);
        };
        let size = metrics.value("ringd_uncompressed_size_bytes");
        let size = size.ok_or_else(Unknown::unreported)?;
        if size < LIMIT_SHARE * quota {
            return Ok(None);
        }
        let percent = 100.0 * size / quota;
        let [size, quota, stored] = [size, quota, probe.size_in_use()].map(bytes);
        Ok(Some(format!(
            "about {size} of {quota} ({percent:.0}%), stored in {stored}"
        )))
    });
}

pub(super) fn compaction(exam: &Examination, outcome: &mut Outcome) {
    outcome.require_quorum(exam);
    // The history is the same on all members, and only the leader compacts it.
    let best = exam.cluster_probe.best().map(|best| best.id);
    let is_best = |seen: &Observation| Some(seen.member.listing.id) == best;
    outcome.each(exam, UNCOMPACTED, |seen| {
        if is_best(seen) { uncompacted(seen) } else { Ok(None) }
    });
    // A member that gives no figures has its gap from the test above.
    let Some(seen) = exam.members.iter().find(|seen| is_best(seen)) else {
        return;
    };
    if let Some(count) = seen.probe().ok().and_then(Probe::recent_early_compactions) {
        let mut evidence = format!("{}: {}", seen.member.name(), counted(count, "early compaction"));
        if !exam.most_rewritten.is_empty() {
            evidence += &format!("; most rewritten: {}", exam.most_rewritten.join(", "));
        }
        outcome.add(EARLY_COMPACTIONS, evidence);
    } else if !matches!(uncompacted(seen), Ok(Some(_)))
        && let Ok(probe) = seen.probe()
        && let Ok(history) = History::of(probe)
    {
        let quota = probe.quota().unwrap_or(f64::INFINITY);
        match history.fills(probe.size_in_use(), quota, exam.history_share) {
            Ok(None) => {}
            Ok(Some(evidence)) => outcome.add(LARGE_HISTORY, format!("{}: {evidence}", seen.member.name())),
            // Large live data is healthy, so this doubt must not fail the doctor.
            Err(cause) => outcome.skip_part(format!("The size of the history was not checked: {cause}.")),
        }
    }
}

/// What a member's metrics say about its history.
struct History {
    revision: f64,
    compacted: f64,
    keys: f64,
    /// The mean size of the puts since its startup.
    put_bytes: Option<f64>,
}

impl History {
    fn of(probe: &Probe) -> Fact<History> {
        let metrics = probe.metrics()?;
        let figure = |name: &str| {
            metrics
                .value(name)
                .ok_or_else(|| Unknown::new(format!("it lacks {name}")))
        };
        let puts = metrics.value("etcd_mvcc_put_total").filter(|puts| *puts > 0.0);
        let written = metrics.value("etcd_debugging_mvcc_total_put_size_in_bytes");
        Ok(History {
            revision: figure("etcd_debugging_mvcc_current_revision")?,
            compacted: figure("etcd_debugging_mvcc_compact_revision")?.max(0.0),
            keys: figure("etcd_debugging_mvcc_keys_total")?,
            put_bytes: written.zip(puts).map(|(written, puts)| written / puts),
        })
    }

    /// Each key accounts for at most one revision, so at least this many are only history.
    fn old_revisions(&self) -> f64 {
        (self.revision - self.compacted - self.keys).max(0.0)
    }

    /// Whether it fills much of the quota. Without a `measured` share of the data, the counts give an estimate.
    fn fills(&self, in_use: f64, quota: f64, measured: Option<f64>) -> Verdict {
        let limit = HISTORY_QUOTA_SHARE * quota;
        let old = self.old_revisions();
        let (size, basis) = match measured {
            Some(share) => (share * in_use, "as measured"),
            None => {
                // Many small updates beside large values would pass for a large history by their count alone.
                let by_count = in_use * old / (old + self.keys).max(1.0);
                let size = self.put_bytes.map_or(by_count, |mean| by_count.min(mean * old));
                (size, "estimated from the counts of revisions and keys")
            }
        };
        if size >= limit {
            let percent = 100.0 * size / quota;
            let [size, quota] = [size, quota].map(bytes);
            return Ok(Some(format!(
                "about {size} of {quota} ({percent:.0}%), {basis}; revisions {} to {}",
                self.compacted.max(1.0),
                self.revision
            )));
        }
        if measured.is_none() && in_use >= limit && self.revision > self.compacted {
            return Err(Unknown::new(
                "it may be large; ringd measures it for root, and etcd with `ringctl doctor --scan-etcd`",
            ));
        }
        Ok(None)
    }
}

fn uncompacted(seen: &Observation) -> Verdict {
    let probe = seen.probe()?;
    let metrics = probe.metrics()?;
    let history = History::of(probe)?;
    let old = history.old_revisions();
    let History {
        revision,
        compacted,
        keys,
        ..
    } = history;
    let is_large = old >= LARGE_HISTORY_REVISIONS.max(keys)
        && probe
            .quota()
            .is_some_and(|quota| probe.size_in_use() >= LARGE_HISTORY_SHARE * quota);
    let ages = [metrics.uptime(), metrics.age("etcd_debugging_mvcc_db_compaction_last")];
    let is_overdue = ages.iter().flatten().all(|age| *age > COMPACTION_AGE_SECONDS);
    let retention = seen.settings.get("auto-compaction-retention").unwrap_or_default();
    let is_automatic = retention.contains(|digit| ('1'..='9').contains(&digit));
    let last = match compacted as u64 {
        _ if is_automatic => return Ok(None),
        0 if is_large || old >= HISTORY_REVISIONS => "never compacted".to_string(),
        _ if is_large && is_overdue => format!("last compacted at {compacted}, more than a day ago"),
        _ => return Ok(None),
    };
    // This much history is suspect, so the missing setting is no routine gap.
    let retention = seen.settings.find("auto-compaction-retention");
    retention.map_err(|cause| cause.hidden_if(false))?;
    Ok(Some(format!(
        "revision {revision} with {keys} keys in {}; {last}",
        bytes(probe.size_in_use())
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_a_finding_by_its_size_and_passes_only_if_that_is_known() {
        const QUOTA: f64 = 100e6;
        for (revisions, keys, put_bytes, in_use, measured, expected) in [
            (60.0, 1.0, Some(1e6), 61e6, None, "finding"),
            (60.0, 1.0, None, 61e6, None, "finding"),
            (50_000.0, 600.0, Some(100.0), 65e6, None, "unknown"),
            (600.0, 600.0, Some(1e5), 61e6, None, "unknown"),
            (60.0, 9000.0, Some(7e3), 65e6, Some(0.95), "finding"),
            (50_000.0, 600.0, None, 65e6, Some(0.05), "pass"),
            (0.0, 600.0, None, 65e6, None, "pass"),
            (50_000.0, 1.0, None, 30e6, None, "pass"),
        ] {
            let history = History {
                revision: 7.0 + revisions,
                compacted: 7.0,
                keys,
                put_bytes,
            };
            let verdict = match history.fills(in_use, QUOTA, measured) {
                Ok(Some(_)) => "finding",
                Ok(None) => "pass",
                Err(_) => "unknown",
            };
            assert_eq!(verdict, expected, "{revisions} revisions of {keys} keys");
        }
    }
}
