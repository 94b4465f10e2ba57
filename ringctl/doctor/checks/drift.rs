//! Voters whose settings differ, so that a client's experience depends on its member, or on who leads.

use super::outcome::Outcome;
use crate::examination::{Examination, Observation};
use crate::report::{Condition, Severity};
use crate::text::bytes;
use ringd_config::flags::{self, FlagSupportLevel, FlagType};
use ringd_config::{input, values};
use std::collections::{BTreeMap, BTreeSet};

const DIFFERENT: Condition = Condition {
    severity: Severity::Warning,
    summary: "The members' settings differ",
    cure: "Restart one member at a time with the same settings as the others. If the difference is intended, pass \
           --skip=settings.",
    runbook: "docs/runbooks/settings-differ.md",
};

/// The beginnings of the flags that describe one member, its machine or its first startup. All others are compared, so
/// that a new flag is too. Paths and URLs are always a member's own.
const OWN_FLAGS: &str = "name initial- discovery- keep-revisions enforce-root-password force-new-cluster \
                         import-etcd-data cores cpus io-driver wal-pad-batches socket- leader-priority learner-role \
                         standby-delay log- enable-log-rotation distributed-tracing-instance-id host-whitelist";
/// The files that all members should have or lack alike, wherever they are.
const COMMON_FILES: [&str; 5] = [
    "audit-log",
    "client-crl-file",
    "peer-crl-file",
    "peer-trusted-ca-file",
    "trusted-ca-file",
];
const QUOTA: &str = "quota-backend-bytes";

/// A flag's value in one spelling; `None` if it is unknown, or need not be the same.
fn value(seen: &Observation, name: &str) -> Option<String> {
    let probe = seen.probe().ok()?;
    if name == QUOTA {
        return Some(probe.quota().map_or("none".to_string(), bytes));
    }
    let flag = flags::find(name).filter(|flag| flag.handling != FlagSupportLevel::Ignored)?;
    let given = seen.settings.find(name).ok()?;
    let text = given.unwrap_or(flag.default);
    let normal = match flag.kind {
        _ if COMMON_FILES.contains(&name) => Some(if given.is_some() { "a file" } else { "" }.to_string()),
        _ if OWN_FLAGS.split_whitespace().any(|own| name.starts_with(own)) => return None,
        FlagType::Path | FlagType::Urls => return None,
        FlagType::Boolean => Some(values::boolean(text).unwrap_or(false).to_string()),
        FlagType::Integer => input::byte_flag(text).ok().map(|number| number.to_string()),
        _ if name == "memory-budget" => input::size(text).ok().map(|size| bytes(size as f64)),
        _ if name == "auto-compaction-retention" => {
            let is_periodic = seen.settings.get("auto-compaction-mode") != Some("revision");
            let unit = if is_periodic && text.parse::<u64>().is_ok() {
                "h"
            } else {
                ""
            };
            duration(&format!("{text}{unit}"))
        }
        FlagType::Duration => duration(text),
        FlagType::Word => Some(text.to_lowercase()),
        FlagType::List | FlagType::Text => Some(Vec::from_iter(BTreeSet::from_iter(input::list(text))).join(",")),
    };
    Some(normal.unwrap_or_else(|| text.to_string()))
}

fn duration(text: &str) -> Option<String> {
    Some(format!("{:?}", input::duration(text).ok()?))
}

pub(super) fn settings(exam: &Examination, outcome: &mut Outcome) {
    // A learner may be meant to differ, as a read-only replica is.
    let voters = Vec::from_iter(exam.members.iter().filter(|seen| seen.member.is_voter()));
    let given = voters.iter().flat_map(|seen| seen.settings.flags.keys());
    for name in BTreeSet::from_iter(given.map(String::as_str).chain([QUOTA])) {
        let mut members_by_value = BTreeMap::<String, Vec<String>>::new();
        for seen in &voters {
            if let Some(value) = value(seen, name) {
                members_by_value.entry(value).or_default().push(seen.member.name());
            }
        }
        if members_by_value.len() > 1 {
            let mut groups = Vec::from_iter(members_by_value);
            groups.sort_by_key(|(_, members)| members.len());
            let groups = groups.iter().map(|(value, members)| {
                let value = if value.is_empty() { "not set" } else { value };
                format!("{value} on {}", members.join(", "))
            });
            outcome.add(DIFFERENT, format!("--{name} is {}", Vec::from_iter(groups).join("; ")));
        }
    }
    outcome.each(exam, DIFFERENT, |seen| {
        if seen.probe()?.is_ringd() && voters.len() > 1 {
            seen.settings.find("name")?;
        }
        Ok(None)
    });
}
