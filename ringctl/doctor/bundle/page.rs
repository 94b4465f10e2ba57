//! The bundle's HTML page. It has no script and loads nothing, which its content security policy also enforces.

use super::charts::{Bar, Line, bars, lines};
use super::space::Space;
use crate::cluster_probe::ClusterProbe;
use crate::cure;
use crate::examination::{Examination, Observation};
use crate::overview::{MemberOverview, Overview};
use crate::report::{HIDDEN_TITLE, Report};
use crate::text::{bytes, seconds};
use ringctl_online::load::{LoadReport, SortOrder, rate};
use ringctl_online::metrics::{Scrape, WAL_SYNCS, now};
use ringctl_output::html::{colour, document, escape};
use ringctl_output::text::counted;
use ringd_keys::printable;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const CALLS: &str = "grpc_server_started_total";

pub(super) fn render(
    exam: &Examination,
    overview: &Overview,
    report: &Report,
    load: &LoadReport,
    space: &Space,
) -> String {
    let title = format!("Cluster {}", overview.cluster_id.as_deref().unwrap_or("report"));
    let time = time();
    let mut page = format!(
        "<header><h1>{}</h1><p>{time}, observed for {:?} by ringctl {}</p></header>\n{}",
        escape(&title),
        exam.plan.duration,
        env!("CARGO_PKG_VERSION"),
        definitions(overview.facts()),
    );
    page += "<h2>Findings</h2>";
    page += &findings(report);
    let windows = exam.members.iter().filter_map(|seen| seen.window().ok()).collect();
    let by_name = calls_by_method(windows) + &calls_by_name(load, exam.plan.duration);
    for (heading, cards) in [
        ("Members", members(overview)),
        ("Latencies", latencies(exam)),
        ("Load", load_over_time(exam) + &by_name),
        ("Space", space_by_prefix(space) + &databases(exam.cluster_probe)),
        ("Settings", exam.members.iter().map(settings).collect::<String>()),
    ] {
        if !exam.members.is_empty() {
            page += &format!("<h2>{heading}</h2><section class='grid'>{cards}</section>\n");
        }
    }
    document(&title, &page)
}

pub(super) fn time() -> String {
    chrono::DateTime::from_timestamp(now() as i64, 0)
        .unwrap_or_default()
        .to_string()
}

pub(super) fn definitions<'a>(pairs: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let pairs = pairs
        .into_iter()
        .map(|(term, text)| format!("<dt>{}</dt><dd>{}</dd>", escape(term), escape(&text)));
    format!("<dl>{}</dl>", pairs.collect::<String>())
}

pub(super) fn findings(report: &Report) -> String {
    let mut html = format!("<p>{}</p>", report.summary());
    let mut card = |kind: &str, title: &str, body: String| {
        let hidden = if title == HIDDEN_TITLE { " hidden" } else { "" };
        html += &format!(
            "<article class='finding {kind}{hidden}'><h3><b>{kind}</b> {}</h3>{body}</article>\n",
            escape(title)
        );
    };
    for finding in &report.findings {
        let condition = finding.condition;
        let mut body = String::from("<ul>");
        body.extend(finding.evidence.iter().map(|line| format!("<li>{}</li>", escape(line))));
        body += "</ul><p>";
        for (position, part) in cure::text(condition.cure).split('`').map(escape).enumerate() {
            body += &if position % 2 == 1 {
                format!("<code>{part}</code>")
            } else {
                part
            };
        }
        body += &format!(" <small>{}</small></p>", condition.runbook);
        let commands = finding.commands.iter().map(|command| escape(command));
        body.extend(commands.map(|command| format!("<code class='command'>{command}</code>")));
        card(condition.severity.name(), condition.summary, body);
    }
    for gap in &report.unchecked {
        card("unchecked", &gap.cause, format!("<p>{}</p>", gap.checks.join(", ")));
    }
    if !report.hidden.is_empty() {
        card(
            "unchecked",
            HIDDEN_TITLE,
            format!("<p>{}</p>", report.hidden.join(", ")),
        );
    }
    if !report.passed.is_empty() {
        card("passed", "", format!("<p>{}</p>", report.passed.join(", ")));
    }
    html.extend(report.notes.iter().map(|note| format!("<p>{}</p>", escape(note))));
    html
}

pub(super) fn members(overview: &Overview) -> String {
    overview.members.iter().enumerate().map(member).collect()
}

fn member((position, member): (usize, &MemberOverview)) -> String {
    let [name, program, role, state, lag, sync, size] = member.cells();
    let mut facts = vec![
        ("Role", role),
        ("Program", program),
        ("ID", member.id.clone()),
        ("URL", member.endpoint.clone().unwrap_or_default()),
        ("Lag, entries", lag),
        ("Sync, p99", sync),
        ("Size/quota", size),
    ];
    facts.retain(|(_, fact)| !["", "-"].contains(&fact.as_str()));
    facts.extend(member.errors.iter().map(|error| ("Problem", error.clone())));
    format!(
        "<article class='member {}'><h3><span>{}</span><b class='{}'>{}</b></h3>{}</article>\n",
        colour(position),
        escape(&name),
        if state == "healthy" { "passed" } else { "critical" },
        escape(&state),
        definitions(facts),
    )
}

/// Each member's line, of a value that is computed from two consecutive samples.
fn over_time(exam: &Examination, value: impl Fn(&Scrape, &Scrape) -> Option<f64>) -> Vec<Line> {
    let firsts = exam.members.iter().filter_map(|seen| seen.samples.first());
    let start = firsts.map(|first| first.received).fold(f64::MAX, f64::min);
    let line = |seen: &Observation| {
        let pairs = seen
            .samples
            .windows(2)
            .filter(|pair| pair[1].received > pair[0].received);
        let points = pairs.filter_map(|pair| Some((pair[1].received - start, value(&pair[0], &pair[1])?)));
        Line {
            name: seen.member.name(),
            points: points.collect(),
        }
    };
    exam.members.iter().map(line).collect()
}

fn by_member(exam: &Examination, value: impl Fn(&Observation) -> Option<([f64; 2], String)>) -> Vec<Bar> {
    let bars = exam.members.iter().enumerate().filter_map(|(position, seen)| {
        let (parts, label) = value(seen)?;
        Some(Bar {
            name: seen.member.name(),
            parts,
            label,
            member: Some(position),
        })
    });
    bars.collect()
}

fn latencies(exam: &Examination) -> String {
    let syncs = over_time(exam, |before, after| {
        Some(after.histogram(WAL_SYNCS, Some(before))?.mean)
    });
    let lifetime = by_member(exam, |seen| {
        let syncs = seen.probe().ok()?.metrics().ok()?.histogram(WAL_SYNCS, None)?;
        let (_, tail) = syncs.quantile(0.99);
        let label = format!("{}, p99 {}", seconds(syncs.mean), seconds(tail));
        Some(([syncs.mean, (tail - syncs.mean).max(0.0)], label))
    });
    let confirmations = by_member(exam, |seen| {
        seen.confirmation.clone().ok().map(|time| ([time, 0.0], seconds(time)))
    });
    lines("WAL syncs", "Mean between two samples", &syncs, seconds)
        + &bars(
            "WAL syncs since startup",
            "Mean, and the bound of the 99th percentile",
            lifetime,
        )
        + &bars("Peers", "Time for a quorum to confirm a read", confirmations)
}

pub(super) fn per_second(counter: &str, before: &Scrape, after: &Scrape) -> f64 {
    after.increase(counter, Some(before)) / (after.received - before.received)
}

fn load_over_time(exam: &Examination) -> String {
    let rates = |name: &str| over_time(exam, |before, after| Some(per_second(name, before, after)));
    let memory = over_time(exam, |_, after| after.value("process_resident_memory_bytes"));
    let percent = |share: f64| format!("{}%", rate(100.0 * share));
    lines("Calls", "Per second, including the doctor's own", &rates(CALLS), rate)
        + &lines("CPU", "Of one core", &rates("process_cpu_seconds_total"), percent)
        + &lines("Memory", "Resident", &memory, bytes)
}

pub(super) fn prefix_name(prefix: &[u8]) -> String {
    if prefix.is_empty() {
        "(other)".to_string()
    } else {
        printable(prefix)
    }
}

pub(super) fn rate_bar(name: String, per_second: f64) -> Bar {
    Bar {
        name,
        parts: [per_second, 0.0],
        label: format!("{}/s", rate(per_second)),
        member: None,
    }
}

/// `windows` has two scrapes of each member.
pub(super) fn calls_by_method(windows: Vec<(&Scrape, &Scrape)>) -> String {
    let mut methods = BTreeMap::<String, f64>::new();
    for (first, last) in windows {
        for series in last.series(CALLS) {
            let before = first
                .series(CALLS)
                .iter()
                .find(|earlier| earlier.labels == series.labels);
            let calls = (series.value - before.map_or(0.0, |before| before.value)).max(0.0);
            let method = series.label("grpc_method").unwrap_or_default();
            *methods.entry(method).or_default() += calls / (last.received - first.received);
        }
    }
    let rows = methods.into_iter().map(|(method, calls)| rate_bar(method, calls));
    bars("Calls by method", "On all members that respond", rows.collect())
}

pub(super) fn calls_by_name(load: &LoadReport, duration: Duration) -> String {
    let mut html = String::new();
    let note = if load.errors.is_empty() {
        "On all members".to_string()
    } else {
        format!("Without {}", load.errors.join("; "))
    };
    for (title, rows) in [
        (
            "Calls by prefix",
            load.merged(|response| &response.prefixes, SortOrder::Calls),
        ),
        (
            "Calls by client",
            load.merged(|response| &response.clients, SortOrder::Calls),
        ),
    ] {
        let rows = rows.iter().map(|row| {
            let mut name = prefix_name(&row.name);
            if !row.user.is_empty() {
                name += &format!(" {}", printable(&row.user));
            }
            rate_bar(name, row.calls as f64 / duration.as_secs_f64())
        });
        html += &bars(title, &note, rows.collect());
    }
    html
}

pub(super) fn space_by_prefix(space: &Space) -> String {
    let prefixes = space.prefixes.iter().map(|usage| {
        let parts = [usage.live_bytes as f64, usage.history_bytes as f64];
        let mut label = format!("{}, {}", counted(usage.keys as usize, "key"), bytes(parts[0]));
        if usage.history_bytes > 0 {
            label += &format!(" + {} history", bytes(parts[1]));
        }
        Bar {
            name: prefix_name(&usage.prefix),
            parts,
            label,
            member: None,
        }
    });
    bars("Space by prefix", &space.note, prefixes.collect())
}

pub(super) fn databases(cluster_probe: &ClusterProbe) -> String {
    let sizes = cluster_probe
        .members
        .iter()
        .enumerate()
        .filter_map(|(position, member)| {
            let probe = member.probe.as_ref().ok()?;
            let free = probe.quota().map_or(0.0, |quota| (quota - probe.quota_used()).max(0.0));
            let quota = probe.quota().map_or("no quota".to_string(), bytes);
            Some(Bar {
                name: member.name(),
                parts: [probe.quota_used(), free],
                label: format!("{} of {quota}", bytes(probe.quota_used())),
                member: Some(position),
            })
        });
    bars("Databases", "Size against the quota", sizes.collect())
}

fn settings(seen: &Observation) -> String {
    let flags = &seen.settings.flags;
    let source = match flags.len() {
        count if seen.settings.is_complete => counted(count, "flag"),
        0 => "not visible".to_string(),
        count => format!("{} of its command line", counted(count, "flag")),
    };
    let list = definitions(flags.iter().map(|(name, value)| (name.as_str(), value.clone())));
    format!(
        "<details><summary>{} <small>{source}</small></summary>{list}</details>\n",
        escape(&seen.member.name())
    )
}
