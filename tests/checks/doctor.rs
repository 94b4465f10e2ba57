//! Keeps the doctor's findings in step with all that can go wrong: states, alerts, runbooks and refusals of writes.

use crate::sources::{RustSourceFile, assert_none, list, read, rust_files};
use std::collections::BTreeSet;

const CHECKS: &str = "ringctl/doctor/checks";

/// The variants of an enum, or the rows of a macro that defines one, between `start` and the next unindented brace.
fn variants(path: &str, start: &str) -> Vec<String> {
    let text = read(path);
    let body = text.split_once(start).and_then(|(_, rest)| rest.split("\n}").next());
    let lines = body.unwrap_or_else(|| panic!("{path} lacks {start}")).lines();
    let lines = lines.filter_map(|line| line.strip_prefix("    "));
    let names = lines.filter(|line| line.starts_with(char::is_uppercase));
    let names = names.filter_map(|line| line.split(|letter: char| !letter.is_alphanumeric()).next());
    names.map(String::from).collect()
}

/// The words that follow each `start`, up to one of `ends`.
fn names_after(path: &str, start: &str, ends: [char; 2]) -> Vec<String> {
    let text = read(path);
    let names = text.split(start).skip(1).filter_map(|rest| rest.split(ends).next());
    names.map(String::from).collect()
}

fn subjects() -> BTreeSet<String> {
    let of_enum = |path: &str, name: &str| variants(&format!("src/{path}.rs"), &format!("pub enum {name} {{"));
    let pages = list("docs/runbooks")
        .into_iter()
        .filter(|page| !page.ends_with("README.md"));
    let pages = pages.map(|page| page["docs/runbooks/".len()..].replace(".md", ""));
    let alerts = names_after("packaging/chart/files/ringd-alerts.yaml", "- alert: ", ['\n', ' ']);
    let kinds = [
        (
            "state",
            variants("src/state_machine/state_table/states.rs", "\nstates! {"),
        ),
        ("role", of_enum("state_machine/state_table/roles", "ClusterRole")),
        ("alert", alerts),
        ("runbook", pages.collect()),
        ("error", of_enum("state_machine/state/error", "StateError")),
        ("drop", of_enum("log_core/mailbox/messages", "RequestDropReason")),
        ("shortage", of_enum("log_core/mailbox/profile", "SpaceShortage")),
        (
            "status",
            names_after("src/api/error.rs", "\npub(super) fn ", ['(', '<']),
        ),
    ];
    let named = |(kind, names): (&str, Vec<String>)| Vec::from_iter(names.iter().map(|name| format!("{kind} {name}")));
    kinds.into_iter().flat_map(named).collect()
}

#[test]
fn everything_that_can_go_wrong_has_a_finding_or_a_reason() {
    let code = String::from_iter(rust_files(&[CHECKS]).into_iter().map(|source| source.text));
    let (mut missing, mut problems) = (subjects(), Vec::new());
    let table = read(&format!("{CHECKS}/coverage.txt"));
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (subjects, answer) = line.split_once(": ").unwrap_or_else(|| panic!("{line} lacks a colon"));
        let (kind, names) = subjects
            .split_once(' ')
            .unwrap_or_else(|| panic!("{line} lacks a name"));
        for subject in names.split(' ').map(|name| format!("{kind} {name}")) {
            if !missing.remove(&subject) {
                problems.push(format!("coverage.txt has {subject} twice, or it does not exist"));
            }
        }
        let findings = answer.split("; ").filter(|_| !answer.starts_with("none, because "));
        let unknown = findings.filter(|summary| !code.contains(&format!("summary: \"{summary}")));
        problems.extend(unknown.map(|summary| format!("the doctor has no finding {summary:?}")));
    }
    problems.extend(missing.iter().map(|subject| format!("coverage.txt lacks {subject}")));
    assert_none(problems);
}

/// A series that was renamed would look like one that is 0.
#[test]
fn metrics_that_the_doctor_reads_exist() {
    let page = read("docs/reference/metrics.md");
    let mut problems = Vec::new();
    let mut sources = rust_files(&["ringctl/doctor"]);
    let scrape = "ringctl/online/metrics.rs";
    sources.push(RustSourceFile::new(scrape, &read(scrape)));
    for source in sources {
        let is_name = |text: &&str| text.chars().all(|letter| letter.is_ascii_lowercase() || letter == '_');
        let names = source.text.split('"').filter(is_name);
        let names = names.filter(|name| name.starts_with("ringd_") || name.starts_with("etcd_"));
        // The page names a histogram without the suffix of its buckets.
        let names = names.map(|name| name.strip_suffix("_bucket").unwrap_or(name));
        let unknown =
            names.filter(|name| !page.contains(&format!("`{name}`")) && !page.contains(&format!("`{name}{{")));
        problems.extend(unknown.map(|name| format!("{} reads {name}, which nothing exports", source.path)));
    }
    assert_none(problems);
}
