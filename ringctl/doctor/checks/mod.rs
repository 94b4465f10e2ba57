//! The checks of `doctor`. Each is a function of the examination, and makes no request.
//!
//! `coverage.txt` derives them from what can go wrong. A check that cannot see its subject leaves a gap, never a pass.

mod availability;
mod clients;
mod copies;
mod data;
mod drift;
mod outcome;
mod peer_certificates;
mod resources;
mod security;
mod timing;
mod topology;

use super::examination::Examination;
use super::report::{Finding, Gap, Report};
use outcome::Outcome;

type Check = fn(&Examination, &mut Outcome);

/// Findings of the same severity are reported in this order.
const CHECKS: [(&str, Check); 31] = [
    ("quorum", availability::quorum),
    ("hashes", data::hashes),
    ("cluster", topology::cluster),
    ("alarms", data::alarms),
    ("role", copies::role),
    ("disk-space", resources::disk_space),
    ("writes", availability::writes),
    ("members", availability::members),
    ("peer-certificates", peer_certificates::check),
    ("peers", topology::peers),
    ("restart", topology::restart),
    ("quota", data::quota),
    ("etcd-quota", data::etcd_quota),
    ("memory", resources::memory),
    ("descriptors", resources::descriptors),
    ("copies", copies::copies),
    ("certificates", security::certificates),
    ("clients", clients::check),
    ("client-port", security::client_port),
    ("peer-port", security::peer_port),
    ("elections", availability::elections),
    ("write-latency", timing::write_latency),
    ("cpu-latency", timing::cpu_latency),
    ("disk-latency", timing::disk_latency),
    ("peer-latency", timing::peer_latency),
    ("clocks", timing::clocks),
    ("settings", drift::settings),
    ("compaction", data::compaction),
    ("scrub", data::scrub),
    ("repairs", data::repairs),
    ("flows", availability::flows),
];

pub fn names() -> Vec<&'static str> {
    CHECKS.iter().map(|(name, _)| *name).collect()
}

/// With `is_strict`, what a member's program never shows is a gap like any other.
pub(super) fn run(exam: &Examination, skipped: Vec<&'static str>, is_strict: bool) -> Report {
    let mut report = Report::default();
    for (check, run) in CHECKS.into_iter().filter(|(name, _)| !skipped.contains(name)) {
        let mut outcome = Outcome::default();
        run(exam, &mut outcome);
        if is_strict {
            outcome.gaps.append(&mut outcome.hidden);
        }
        if exam.cluster_probe.best().is_none() {
            let cause = if exam.cluster_probe.is_blocked_by_tls {
                "TLS keeps this client out"
            } else {
                "no member responds"
            };
            outcome.gaps = vec![cause.to_string()];
        }
        if !outcome.hidden.is_empty() {
            report.hidden.push(check);
        } else if outcome.is_partial {
            report.skipped.push(check);
            report.is_partial = true;
        } else if outcome.found.is_empty() && outcome.gaps.is_empty() && !outcome.has_no_subject {
            report.passed.push(check);
        }
        report.notes.extend(outcome.notes);
        for (condition, evidence) in outcome.found {
            report.findings.push(Finding {
                check,
                condition,
                evidence,
                commands: Vec::new(),
            });
        }
        for cause in outcome.gaps {
            match report.unchecked.iter_mut().find(|gap| gap.cause == cause) {
                Some(gap) if gap.checks.contains(&check) => {}
                Some(gap) => gap.checks.push(check),
                None => report.unchecked.push(Gap {
                    checks: vec![check],
                    cause,
                }),
            }
        }
    }
    report.findings.sort_by_key(|finding| finding.condition.severity);
    report.skipped.extend(skipped);
    report
}
