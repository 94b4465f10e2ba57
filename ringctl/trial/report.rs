//! The report, as text and as JSON. It names keys, users and roles only where they differ, and holds no values.

use super::difference::Difference;
use super::directory::DryRun;
use super::evaluation::{Evaluation, Replay, Verdict};
use super::member::Usage;
use super::refusals::Refusal;
use super::requests::{Count, Kind};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringctl_data_files::sizing::advised_budget;
use ringctl_output::table::size;
use ringd_storage::wal::Metadata;
use serde_json::{Map, Value, json};
use std::time::Duration;

const UNPROVEN: [&str; 6] = [
    "the responses to writes, which the WAL does not record",
    "the clients' own reads and watches",
    "latency, throughput and CPU time, which `ringctl replay` measures after --keep",
    "refusals for overload or a lack of space",
    "failover, and changes of the membership",
    "when leases expire: the trial follows etcd's revocations",
];
const METADATA: [&str; 4] = ["leases", "users", "roles", "alarms"];

pub(crate) struct Report {
    pub evaluation: Evaluation,
    pub owner: Metadata,
    pub etcd_version: String,
    pub usage: Usage,
    pub dry_run: DryRun,
}

#[derive(Clone, Copy)]
enum Amount {
    Bytes(u64),
    Time(Duration),
}

struct Cost {
    heading: &'static str,
    server: &'static str,
    field: &'static str,
    label: &'static str,
    /// The amount and how it was obtained; `None` if it is unknown.
    figure: Option<(Amount, &'static str)>,
}

impl Report {
    fn costs(&self) -> Vec<Cost> {
        let (ringd, etcd) = (&self.evaluation.costs, &self.usage);
        let measured = |bytes| Some((Amount::Bytes(bytes), "measured"));
        let budget = Some((Amount::Bytes(advised_budget(ringd.index_bytes)), "estimated"));
        let import = Some((Amount::Time(ringd.duration), "measured"));
        let pause = self.dry_run.pause.map(|pause| (Amount::Time(pause), "estimated"));
        let in_use = etcd.bytes_in_use.and_then(measured);
        let resident = etcd.resident_bytes.and_then(measured);
        let rows = [
            ("Disk", "ringd", "file_bytes", "page file", measured(ringd.file_bytes)),
            ("Disk", "etcd", "file_bytes", "database", measured(etcd.file_bytes)),
            ("Disk", "etcd", "in_use_bytes", "without free pages", in_use),
            (
                "Memory",
                "ringd",
                "index_bytes",
                "key index",
                measured(ringd.index_bytes),
            ),
            ("Memory", "ringd", "budget_bytes", "advised budget", budget),
            (
                "Memory",
                "etcd",
                "resident_bytes",
                "resident, with its mapped file",
                resident,
            ),
            ("Import", "ringd", "import_seconds", "in this trial", import),
            ("Import", "ringd", "pause_seconds", "pause at the switch", pause),
            ("Import", "etcd", "startup_seconds", "startup", None),
        ];
        let costs = rows.map(|(heading, server, field, label, figure)| Cost {
            heading,
            server,
            field,
            label,
            figure,
        });
        costs.into()
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = self.dry_run.warnings.clone();
        let Ok(replay) = &self.evaluation.replay else {
            return warnings;
        };
        for refusal in &replay.refusals_as_advised.0 {
            warnings.push(format!("with only the advised budget, {refusal}"));
        }
        if replay.differences.is_empty() || !replay.etcd_faults.is_empty() {
            return warnings;
        }
        for (fault, entries) in &replay.suspects {
            warnings.extend(entries.first().map(|entry| {
                format!("ringd rejected entry {entry}, and {fault}; but that does not explain all differences")
            }));
        }
        // Files do not record the patch version, so the reader must compare that.
        let may_skip_checks = ["3.5", "3.6"].iter().any(|minor| self.etcd_version.starts_with(minor));
        if let Some(denied @ 1..) = replay.requests.0.get(&Kind::Txn).map(|count| count.denied)
            && may_skip_checks
        {
            warnings.push(format!(
                "ringd refused transactions for a missing permission ({denied}); etcd before 3.5.30 and 3.6.11 applies \
                 some of those, which can be the difference"
            ));
        }
        warnings
    }

    fn unproven(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Ok(replay) = &self.evaluation.replay {
            let absent = Kind::COMPARED
                .into_iter()
                .filter(|kind| !replay.requests.0.contains_key(kind));
            let absent = Vec::from_iter(absent.map(Kind::name)).join(", ");
            if !absent.is_empty() {
                lines.push(format!("requests that did not occur: {absent}"));
            }
            for index in &replay.early_indexes {
                lines.push(format!(
                    "entry {index}: a snapshot records it but lacks its effect, as can happen in etcd 3.5.0 to 3.5.2"
                ));
            }
            if let count @ 1.. = replay.keys.compacted_versions {
                lines.push(format!(
                    "the contents of {count} new key versions that etcd has compacted since"
                ));
            }
        }
        lines.extend(UNPROVEN.map(str::to_string));
        lines
    }

    pub(super) fn text(&self) -> String {
        let verdict = match self.evaluation.verdict() {
            Verdict::Equal => "equal: ringd computed what etcd did".to_string(),
            Verdict::Different(first) => format!("different: {first}"),
            Verdict::Inconclusive(reason) => format!("inconclusive: {reason}"),
        };
        let Metadata { node_id, cluster_id } = self.owner;
        let version = self.etcd_version.escape_debug();
        let mut rows = vec![
            ("Verdict", verdict),
            (
                "Member",
                format!("{node_id:x} of cluster {cluster_id:x}, etcd {version}"),
            ),
        ];
        if let Ok(replay) = &self.evaluation.replay {
            rows.extend(replay_rows(replay));
        }
        for cost in self.costs() {
            let figure = match cost.figure {
                Some((Amount::Bytes(bytes), basis)) => format!("{:>8}  {basis}", size(bytes)),
                Some((Amount::Time(time), basis)) => format!("{:>6.2} s  {basis}", time.as_secs_f64()),
                None => format!("{:>8}  not measured", "-"),
            };
            rows.push((cost.heading, format!("{:<6}{:<31}{figure}", cost.server, cost.label)));
        }
        rows.extend(self.warnings().into_iter().map(|line| ("Warnings", line)));
        rows.extend(self.unproven().into_iter().map(|line| ("Unproven", line)));
        let mut previous = "";
        let lines = rows.into_iter().map(|(heading, text)| {
            let is_new = std::mem::replace(&mut previous, heading) != heading;
            let heading = if is_new { format!("{heading}:") } else { String::new() };
            format!("{heading:<11}{text}")
        });
        Vec::from_iter(lines).join("\n")
    }

    pub(super) fn json(&self) -> Value {
        let (verdict, reason) = match self.evaluation.verdict() {
            Verdict::Equal => ("equal", None),
            Verdict::Different(first) => ("different", Some(first)),
            Verdict::Inconclusive(reason) => ("inconclusive", Some(reason)),
        };
        let mut costs = json!({"ringd": {}, "etcd": {}});
        for cost in self.costs() {
            costs[cost.server][cost.field] = match cost.figure {
                Some((Amount::Bytes(bytes), basis)) => json!({"value": bytes, "basis": basis}),
                Some((Amount::Time(time), basis)) => json!({"value": time.as_secs_f64(), "basis": basis}),
                None => Value::Null,
            };
        }
        let replay = self.evaluation.replay.as_ref().ok();
        let differences = replay.into_iter().flat_map(|replay| &replay.differences);
        let refusals = replay.into_iter().flat_map(|replay| &replay.refusals.0);
        let faults = replay.into_iter().flat_map(|replay| &replay.etcd_faults);
        let faults =
            faults.map(|(fault, entry)| json!({"fault": fault.name(), "entry": entry, "detail": fault.to_string()}));
        json!({
            "verdict": verdict,
            "reason": reason,
            "differences": Vec::from_iter(differences.map(difference_json)),
            "refusals": Vec::from_iter(refusals.map(refusal_json)),
            "etcd_faults": Vec::from_iter(faults),
            "member_id": format!("{:x}", self.owner.node_id),
            "cluster_id": format!("{:x}", self.owner.cluster_id),
            "etcd_version": self.etcd_version,
            "replay": replay.map(replay_json),
            "costs": costs,
            "warnings": self.warnings(),
            "unproven": self.unproven(),
        })
    }
}

fn replay_rows(replay: &Replay) -> Vec<(&'static str, String)> {
    let mut rows = Vec::from_iter(replay.findings().into_iter().skip(1).map(|other| ("Also", other)));
    let ([first, last], [from, to]) = (replay.indexes, replay.revisions);
    let (entries, changes) = (last - first, replay.leader_changes);
    let span = format!("{entries} entries after entry {first}, from revision {from} to {to}");
    rows.push(("Replayed", format!("{span}; changes of leader: {changes}")));
    for (kind, count) in &replay.requests.0 {
        let mut line = format!("{:<13}{:>8}", kind.name(), count.total);
        for (number, what) in [
            (count.failed_compares, "with a failed compare"),
            (count.rejected, "rejected"),
        ] {
            if number > 0 {
                line += &format!(", {number} {what}");
            }
        }
        rows.push(("Requests", line));
    }
    let (all, new, live) = (replay.keys.versions, replay.keys.new_versions, replay.live_keys);
    let metadata = (METADATA.iter().zip(replay.metadata)).map(|(name, count)| format!("{name}: {count}"));
    rows.push((
        "Compared",
        format!("key versions: {all}, of which {new} are new; live keys: {live}"),
    ));
    rows.push(("Compared", Vec::from_iter(metadata).join(", ")));
    rows
}

fn replay_json(replay: &Replay) -> Value {
    let count_json = |count: &Count| {
        json!({
            "total": count.total,
            "rejected": count.rejected,
            "failed_compares": count.failed_compares,
        })
    };
    let requests = (replay.requests.0.iter()).map(|(kind, count)| (kind.name().to_string(), count_json(count)));
    let mut compared = json!({
        "versions": replay.keys.versions,
        "new_versions": replay.keys.new_versions,
        "live_keys": replay.live_keys,
    });
    for (name, count) in METADATA.into_iter().zip(replay.metadata) {
        compared[name] = count.into();
    }
    json!({
        "before": {"index": replay.indexes[0], "revision": replay.revisions[0]},
        "after": {"index": replay.indexes[1], "revision": replay.revisions[1]},
        "leader_changes": replay.leader_changes,
        "requests": Map::from_iter(requests),
        "compared": compared,
        "compacted_versions": replay.keys.compacted_versions,
    })
}

fn difference_json(difference: &Difference) -> Value {
    json!({
        "subject": difference.subject,
        "name": difference.name.as_ref().map(|name| STANDARD.encode(name)),
        "revision": difference.revision,
        "detail": difference.detail,
    })
}

fn refusal_json(refusal: &Refusal) -> Value {
    json!({
        "limit": refusal.limit.name(),
        "entry": refusal.first_entry,
        "count": refusal.count,
        "raised_by": refusal.limit.raised_by(),
        "detail": refusal.limit.to_string(),
    })
}
