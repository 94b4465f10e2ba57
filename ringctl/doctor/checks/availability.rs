//! Whether the cluster serves its clients, and will after another failure.

use super::outcome::Outcome;
use crate::cluster_probe::State;
use crate::examination::Examination;
use crate::probe::{Probe, Unknown};
use crate::report::{Condition, Severity};
use crate::text::seconds;
use ringctl_output::text::counted;
use ringd_keys::printable;
use ringd_log_core::limits::LEADER_CHANGES_WINDOW;

/// The leader changes in 15 minutes at which etcd's alert fires.
const LEADER_CHANGES: usize = 4;

const NO_RESPONSE: Condition = Condition {
    severity: Severity::Critical,
    summary: "No member responds",
    cure: "Check --endpoints, --cacert, --cert and --key, and that the members run.",
    runbook: "docs/runbooks/member-down.md",
};
const BLOCKED_BY_TLS: Condition = Condition {
    severity: Severity::Critical,
    summary: "TLS keeps this client out",
    cure: "The members may be healthy. Correct --endpoints, --cacert, --cert and --key as the evidence says, or renew \
           a certificate that has expired.",
    runbook: "docs/runbooks/certificate-expiry.md",
};
const NO_QUORUM: Condition = Condition {
    severity: Severity::Critical,
    summary: "The cluster has no quorum",
    cure: "Start the members that are down, or restore the network between them. Only if a majority is lost for \
           good, restart one survivor with --force-new-cluster, or run `ringctl recover` where the members ask for it.",
    runbook: "docs/runbooks/lost-quorum.md",
};
const NO_WRITES: Condition = Condition {
    severity: Severity::Critical,
    summary: "The cluster commits nothing",
    cure: "Look for a stalled or full disk in the members' logs, the leader's first. Stop that member.",
    runbook: "docs/runbooks/member-down.md",
};
const NO_MARGIN: Condition = Condition {
    severity: Severity::Warning,
    summary: "No margin: one more failure loses the quorum",
    cure: "Stop no other member. Start the voters that are down, or restore the network between them.",
    runbook: "docs/runbooks/member-down.md",
};
const TWO_VOTERS: Condition = Condition {
    summary: "No margin: one more failure loses the quorum",
    cure: "Stop neither member. Add a third voter with `member add`, which needs its name and its peer URL.",
    ..NO_MARGIN
};
const UNHEALTHY: Condition = Condition {
    severity: Severity::Warning,
    summary: "A member is not healthy",
    cure: "Read its log, and start it if it is down. If its machine or its data is lost, use `member replace`, as the \
           runbook says; with --initial-cluster-state=auto, starting it empty is enough.",
    runbook: "docs/runbooks/member-down.md",
};
const ELECTIONS: Condition = Condition {
    severity: Severity::Warning,
    summary: "Elections are frequent",
    cure: "Look for crashes, stalled disks, CPU limits and packet loss in the members' logs. If the delays cannot be \
           avoided, restart each member with a higher --election-timeout.",
    runbook: "docs/runbooks/frequent-elections.md",
};
const LIMITED: Condition = Condition {
    severity: Severity::Warning,
    summary: "A flow is being limited",
    cure: "Find the client with `ringctl top --cluster` and slow it down, or give it more in --flow-rate-limits or \
           --flow-weights. Under Kubernetes, use a FlowSchema instead of a rate limit.",
    runbook: "docs/runbooks/overload.md",
};

pub(super) fn quorum(exam: &Examination, outcome: &mut Outcome) {
    let cluster_probe = exam.cluster_probe;
    let voters = cluster_probe.voters().count();
    let healthy = cluster_probe.healthy_voters();
    let evidence = format!(
        "{healthy} of {} healthy, and a quorum is {}",
        counted(voters, "voter"),
        cluster_probe.quorum()
    );
    match (cluster_probe.has_quorum(), cluster_probe.margin()) {
        _ if cluster_probe.is_blocked_by_tls => outcome.found.push((BLOCKED_BY_TLS, cluster_probe.problems.clone())),
        _ if cluster_probe.members.is_empty() => outcome.found.push((NO_RESPONSE, cluster_probe.problems.clone())),
        (None, _) => outcome.gaps.push("no voter responds".to_string()),
        (Some(false), _) => {
            let survivor = cluster_probe.survivor().map(|(_, text)| text);
            outcome
                .found
                .push((NO_QUORUM, [evidence].into_iter().chain(survivor).collect()));
        }
        (_, None) => outcome.gaps.push(cluster_probe.problems.join("; ")),
        // A sole voter is a choice, not a fault.
        (_, Some(0)) if voters > 1 => {
            let broken_links = cluster_probe.broken_links();
            let is_complete = healthy == voters && broken_links.is_empty();
            let condition = if is_complete { TWO_VOTERS } else { NO_MARGIN };
            outcome.found.push((condition, [vec![evidence], broken_links].concat()));
        }
        _ => outcome.require_quorum(exam),
    }
    // The margin has counted on these voters.
    for seen in exam.members.iter().filter(|seen| seen.member.is_voter()) {
        if let Some(cause) = seen.lapse.clone() {
            outcome.add_gap(&cause.at(&seen.member.name()));
        }
    }
}

/// Reads are confirmed without the disks, so a quorum does not prove that the log advances.
pub(super) fn writes(exam: &Examination, outcome: &mut Outcome) {
    outcome.require_quorum(exam);
    match &exam.commit {
        Err(cause) if cause.is_hidden => outcome.add_gap(cause),
        Err(cause) if exam.cluster_probe.has_quorum() == Some(true) => {
            outcome.add(NO_WRITES, format!("a call through the log failed: {cause}"));
        }
        _ => {}
    }
}

pub(super) fn members(exam: &Examination, outcome: &mut Outcome) {
    outcome.gaps.clone_from(&exam.cluster_probe.problems);
    outcome.each(exam, UNHEALTHY, |seen| {
        let id = seen.member.listing.id;
        let state = seen.member.state();
        if !matches!(state, State::Healthy | State::Unknown) {
            let cause = seen
                .member
                .problem()
                .map(|cause| format!("; {cause}"))
                .unwrap_or_default();
            return Ok(Some(format!("{}, ID {id:x}{cause}", state.name())));
        }
        let complaints = seen.probe()?.complaints();
        if !complaints.is_empty() {
            return Ok(Some(format!("ID {id:x}; {}", complaints.join("; "))));
        }
        if seen.probe()?.confirmation.is_ok() {
            return Ok(None);
        }
        // A learner confirms no reads, but by now it should have what was committed before the samples.
        let (first, last) = seen.window()?;
        let applied = last.value("etcd_server_proposals_applied_total").unwrap_or(0.0) as u64;
        let behind = exam.cluster_probe.committed().saturating_sub(applied);
        let age = seconds(last.received - first.sent);
        Ok((behind > 0).then(|| format!("ID {id:x}; has not applied {behind} entries that are older than {age}")))
    });
}

pub(super) fn elections(exam: &Examination, outcome: &mut Outcome) {
    const SEEN: &str = "etcd_server_leader_changes_seen_total";
    // A rolling restart can move the leader once for each other voter.
    let limit = LEADER_CHANGES.max(exam.cluster_probe.voters().count()) as f64;
    outcome.each(exam, ELECTIONS, |seen| {
        let (first, last) = seen.window()?;
        if let Some(recent) = last.value("ringd_recent_leader_changes") {
            return Ok((recent >= limit).then(|| format!("{recent} leader changes in the last 15 minutes")));
        }
        let uptime = last.uptime().ok_or(Unknown::new("it does not report its uptime"))?;
        let changes = last.increase(SEEN, None) - 1.0;
        let sampled = last.increase(SEEN, Some(first));
        let periods = (uptime / LEADER_CHANGES_WINDOW.as_secs_f64()).max(1.0);
        let is_frequent = changes >= limit * periods || (changes >= limit && sampled > 1.0);
        let minutes = counted((uptime / 60.0) as usize + 1, "minute");
        Ok(is_frequent.then(|| format!("{changes} leader changes in {minutes} of uptime, {sampled} of them just now")))
    });
}

pub(super) fn flows(exam: &Examination, outcome: &mut Outcome) {
    outcome.has_no_subject = !exam.cluster_probe.probes().any(Probe::is_ringd);
    outcome.each(exam, LIMITED, |seen| {
        let (first, last) = seen.window()?;
        if !seen.probe()?.is_ringd() {
            return Ok(None);
        }
        let refused = last.increase("ringd_flow_rate_limited_total", Some(first));
        // A burst of writes gets backpressure too. That is a finding only if it lasts.
        let pairs = seen.samples.windows(2);
        let paused = pairs.filter(|pair| pair[1].increase("ringd_flow_pauses_total", Some(&pair[0])) > 0.0);
        let time = seconds(last.received - first.received);
        let mut evidence = if refused > 0.0 {
            let limits = seen.settings.get("flow-rate-limits").unwrap_or("...");
            format!("--flow-rate-limits={limits} refused {refused} calls in {time}")
        } else if 2 * paused.count() >= seen.samples.len() {
            format!("writers were held back by backpressure for most of {time}")
        } else {
            return Ok(None);
        };
        let tables = seen
            .load
            .iter()
            .flat_map(|load| [("prefix", &load.prefixes), ("client", &load.clients)]);
        for (kind, rows) in tables {
            let worst = rows
                .iter()
                .max_by_key(|row| if refused > 0.0 { row.errors } else { row.received_bytes });
            if let Some(row) = worst.filter(|row| !row.name.is_empty()) {
                evidence += format!("; {kind} {} {}", printable(&row.name), printable(&row.user)).trim_end();
            }
        }
        Ok(Some(evidence))
    });
}
