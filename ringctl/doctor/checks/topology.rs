//! Whether the members form one cluster, reach each other, and would again after a restart.

use super::outcome::{Outcome, Verdict};
use crate::examination::{Examination, Observation};
use crate::probe::Unknown;
use crate::report::{Condition, Severity};
use ringctl_online::metrics::ACTIVE_PEERS;
use ringd_config::{input, values};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a member takes to notice that a peer's streams are silent.
const SILENT_LINK_TIMEOUT: Duration = Duration::from_secs(5);

const SPLIT: Condition = Condition {
    severity: Severity::Critical,
    summary: "There is more than one cluster",
    cure: "Check --endpoints. If they are right, stop the clients, keep a snapshot of each cluster, and choose one. \
           Restore all members from it with the same --initial-cluster, or replace those that left it.",
    runbook: "docs/runbooks/restore-cluster.md",
};
const OUTDATED: Condition = Condition {
    severity: Severity::Warning,
    summary: "A member yields to another cluster",
    cure: "It keeps its data, and serves nothing. Unless the other cluster is the mistake, set that data aside and \
           replace the member.",
    runbook: "docs/runbooks/outdated-member.md",
};
const DISCONNECTED: Condition = Condition {
    severity: Severity::Warning,
    summary: "A member cannot reach a peer",
    cure: "Stop no member. Check the network between them, the peer URLs in `ringctl member list`, and the peer \
           certificates with `ringd --check-config`. If a peer has a new address, store it with `member update`.",
    runbook: "docs/runbooks/member-down.md",
};
const UNRESTARTABLE: Condition = Condition {
    severity: Severity::Warning,
    summary: "A member could not start again",
    cure: "Put its files back before it stops. If its data is gone, replace it while the others have a quorum.",
    runbook: "docs/runbooks/member-down.md",
};
const FORCED: Condition = Condition {
    severity: Severity::Warning,
    summary: "--force-new-cluster is still set",
    cure: "Remove the setting, and only then restart the member. A restart with it can evict all other members.",
    runbook: "docs/runbooks/lost-quorum.md",
};

/// The peer URL of a restore without `--initial-advertise-peer-urls`.
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

pub(super) fn cluster(exam: &Examination, outcome: &mut Outcome) {
    for evidence in &exam.cluster_probe.other_clusters {
        outcome.add(SPLIT, evidence.clone());
    }
    for evidence in &exam.cluster_probe.contested {
        outcome.add(OUTDATED, evidence.clone());
    }
    outcome.gaps.clone_from(&exam.cluster_probe.problems);
    outcome.each(exam, SPLIT, |seen| {
        seen.probe()?.metrics()?;
        if exam.members.len() > 1 || seen.member.listing.peer_urls != [DEFAULT_PEER_URL] {
            return Ok(None);
        }
        // The other restored members need not be among the endpoints.
        let seats = input::list(seen.settings.find("initial-cluster")?.unwrap_or_default());
        let seats = Vec::from_iter(seats.iter().filter_map(|seat| seat.split_once('=')));
        let names = BTreeSet::from_iter(seats.iter().map(|(name, _)| name)).len();
        let is_seated = seats.iter().any(|(_, url)| *url == DEFAULT_PEER_URL);
        Ok((names > 1 && !is_seated)
            .then(|| format!("its --initial-cluster has {names} members, but it was restored as a cluster of one")))
    });
}

pub(super) fn peers(exam: &Examination, outcome: &mut Outcome) {
    for peer in &exam.members {
        outcome.each(exam, DISCONNECTED, |seen| {
            // The check `members` reports a peer that is down.
            if seen.member.listing.id == peer.member.listing.id || peer.probe().is_err() {
                return Ok(None);
            }
            link(exam, seen, peer)
        });
    }
    outcome.each(exam, DISCONNECTED, |seen| seen.probe().map(|_| None));
}

fn link(exam: &Examination, seen: &Observation, peer: &Observation) -> Verdict {
    let (id, name) = (peer.member.listing.id, peer.member.name());
    let (_, last) = seen.window()?;
    let dialed = seen.restart().and_then(|report| report.dial_error(id));
    match dialed {
        Ok(Some(error)) => Ok(Some(format!("failed to open a new connection to {name}: {error}"))),
        _ if !last.ids(ACTIVE_PEERS, "Remote").contains(&id) => Ok(Some(format!("is not connected to {name}"))),
        Ok(None) => Ok(None),
        Err(cause) if last.value("ringd_member_state").is_some() => Err(cause),
        Err(_) if exam.plan.duration >= SILENT_LINK_TIMEOUT => Ok(None),
        Err(_) => Err(Unknown::hidden(format!(
            "it notices a silent peer only after {SILENT_LINK_TIMEOUT:?} (see --duration)"
        ))),
    }
}

pub(super) fn restart(exam: &Examination, outcome: &mut Outcome) {
    outcome.each(exam, FORCED, |seen| {
        seen.probe()?;
        let value = seen.settings.find("force-new-cluster")?;
        let is_set = value.is_some_and(|value| values::boolean(value).unwrap_or(true));
        Ok(is_set.then(|| "it was started with --force-new-cluster".to_string()))
    });
    outcome.each(exam, UNRESTARTABLE, |seen| {
        let problems = seen.restart()?.file_problems()?;
        Ok((!problems.is_empty()).then(|| problems.join("; ")))
    });
}
