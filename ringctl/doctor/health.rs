//! The one sentence on a cluster's health with which the page opens.

use super::cluster_probe::{ClusterProbe, State};
use super::overview::Overview;
use super::report::{Condition, Severity};
use ringctl_output::text::counted;

/// What the sentence depends on. The findings of one situation say nothing about another.
#[derive(Clone, Default, PartialEq, Hash)]
pub(crate) struct Situation {
    is_split: bool,
    has_quorum: Option<bool>,
    /// Whether a quorum has confirmed a read. Without a login, a member is only known to have a leader.
    is_confirmed: bool,
    alarms: Vec<String>,
    members: usize,
    /// The name and state of each member that is not healthy.
    unhealthy: Vec<(String, String)>,
    margin: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Level {
    Healthy,
    Unknown,
    Finding(Severity),
}

const CRITICAL: Level = Level::Finding(Severity::Critical);

impl Situation {
    pub(super) fn of(cluster_probe: &ClusterProbe) -> Situation {
        let members = Overview::new(cluster_probe).members.into_iter().map(|member| {
            let [name, _, _, state, ..] = member.cells();
            (name, state)
        });
        let mut alarms = Vec::from_iter(cluster_probe.alarms().into_iter().map(|(_, kind)| kind));
        alarms.sort();
        alarms.dedup();
        Situation {
            is_split: !cluster_probe.other_clusters.is_empty(),
            has_quorum: cluster_probe.has_quorum(),
            is_confirmed: cluster_probe.probes().any(|probe| probe.confirmation.is_ok()),
            alarms,
            members: cluster_probe.members.len(),
            unhealthy: members.filter(|(_, state)| state != State::Healthy.name()).collect(),
            margin: cluster_probe.margin(),
        }
    }

    /// `findings` are those of this situation, worst first.
    pub(super) fn describe(&self, findings: &[Condition]) -> (Level, String) {
        let (level, text) = match (self.has_quorum, findings.first()) {
            _ if self.is_split => (CRITICAL, "The endpoints lead to more than one cluster".to_string()),
            (None, _) => (CRITICAL, "No voting member responds".to_string()),
            (Some(false), _) => (
                CRITICAL,
                format!("The cluster has no quorum and accepts no writes: {}", self.failures()),
            ),
            _ if !self.alarms.is_empty() => {
                let alarms = self.alarms.join(", ");
                (
                    CRITICAL,
                    format!("The cluster has an alarm, and may refuse writes: {alarms}"),
                )
            }
            _ if !self.is_confirmed => {
                let text = "The cluster's health is unknown, because checking its quorum needs a login with --user";
                (Level::Unknown, text.to_string())
            }
            (_, Some(worst)) if worst.severity == Severity::Critical || self.unhealthy.is_empty() => {
                let others = match findings.len() - 1 {
                    0 => String::new(),
                    count => format!(", and {}", counted(count, "more finding")),
                };
                let text = format!(
                    "The cluster has a quorum, but needs attention: “{}”{others}",
                    worst.summary
                );
                (Level::Finding(worst.severity), text)
            }
            _ if !self.unhealthy.is_empty() => {
                let margin = match self.margin {
                    Some(0) => ", and no other voter may fail",
                    _ => "",
                };
                let text = format!("The cluster has a quorum, but {}{margin}", self.failures());
                (Level::Finding(Severity::Warning), text)
            }
            _ => (Level::Healthy, format!("The cluster is healthy: {}", self.reserve())),
        };
        (level, text + ".")
    }

    fn failures(&self) -> String {
        let is_silent = |(_, state): &&(String, String)| state == State::Unreachable.name();
        let silent = self.unhealthy.iter().filter(is_silent).count();
        match &self.unhealthy[..] {
            [(name, _)] if silent == 1 => format!("{name} does not respond"),
            _ if silent > 1 => format!("{silent} of its {} members do not respond", self.members),
            [(name, state)] => format!("{name} is not healthy ({state})"),
            all => format!("{} of its {} members are not healthy", all.len(), self.members),
        }
    }

    fn reserve(&self) -> String {
        match (self.members, self.margin) {
            (1, _) => "its only member serves".to_string(),
            (members, Some(0)) => format!("all {members} members serve, but no voter may fail"),
            (members, Some(margin)) => format!("all {members} members serve, and {margin} may fail"),
            (members, None) => format!("all {members} members serve"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WARNING: Level = Level::Finding(Severity::Warning);

    fn lose(situation: &mut Situation) {
        situation.unhealthy.push(("two".into(), "unreachable".into()));
        situation.margin = Some(0);
    }

    #[track_caller]
    fn check(change: impl Fn(&mut Situation), severities: &[Severity], level: Level, text: &str) {
        let mut situation = Situation {
            has_quorum: Some(true),
            is_confirmed: true,
            members: 3,
            margin: Some(1),
            ..Situation::default()
        };
        change(&mut situation);
        let findings = severities.iter().map(|severity| Condition {
            severity: *severity,
            summary: "A fault",
            cure: "",
            runbook: "",
        });
        let described = situation.describe(&Vec::from_iter(findings));
        assert!(described.0 == level && described.1.contains(text), "{described:?}");
    }

    #[test]
    fn only_a_confirmed_quorum_without_any_fault_is_healthy() {
        check(|_| {}, &[], Level::Healthy, "all 3 members serve, and 1 may fail.");
        check(|it| it.is_confirmed = false, &[], Level::Unknown, "--user");
        check(|it| it.is_split = true, &[], CRITICAL, "more than one cluster");
        check(|it| it.has_quorum = None, &[], CRITICAL, "No voting member");
        check(|it| it.has_quorum = Some(false), &[], CRITICAL, "no quorum");
        check(|it| it.alarms.push("NOSPACE".into()), &[], CRITICAL, "NOSPACE");
        check(|_| {}, &[Severity::Warning], WARNING, "“A fault”.");
        let text = "two does not respond, and no other voter may fail";
        check(lose, &[Severity::Warning], WARNING, text);
        let both = [Severity::Critical, Severity::Warning];
        check(lose, &both, CRITICAL, "“A fault”, and 1 more finding.");
    }
}
