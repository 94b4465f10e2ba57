//! Checks that the runbooks have one form, and that their index leads to them from alerts, findings and errors.

use crate::documents::code_spans;
use crate::sources::{assert_none, list, read, rust_files};

const INDEX: &str = "docs/runbooks/README.md";

fn runbooks() -> Vec<String> {
    list("docs/runbooks").into_iter().filter(|page| page != INDEX).collect()
}

/// The text between the first `start` and the next `end`, or to the end of `text`.
fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    text.split_once(start)?.1.split(end).next()
}

fn section(page: &str, heading: &str) -> String {
    let text = read(page);
    let section = between(&text, &format!("\n## {heading}\n"), "\n## ");
    section
        .unwrap_or_else(|| panic!("{page} lacks the heading {heading}"))
        .to_string()
}

fn link(page: &str) -> String {
    format!("]({})", page.trim_start_matches("docs/runbooks/"))
}

/// An alert with several runbooks names the index as its page.
fn assert_indexed(heading: &str, text: &str, page: &str) {
    let leads_there = |row: &str| row.contains(text) && (page == INDEX || row.contains(&link(page)));
    assert!(
        section(INDEX, heading).lines().any(leads_there),
        "the index does not lead from {text:?} to {page}"
    );
}

#[test]
fn every_runbook_is_indexed_and_begins_with_the_four_headings() {
    for page in runbooks() {
        let text = read(&page);
        let headings: Vec<&str> = text
            .lines()
            .filter_map(|line| line.strip_prefix("## "))
            .take(4)
            .collect();
        assert_eq!(headings, ["Symptom", "Check", "Commands", "Verification"], "{page}");
        assert!(read(INDEX).contains(&link(&page)), "the index lacks {page}");
    }
}

#[test]
fn index_leads_from_every_alert_to_its_runbook() {
    let text = read("packaging/chart/files/ringd-alerts.yaml");
    let rules: Vec<&str> = text.split("- alert: ").skip(1).collect();
    assert!(!rules.is_empty());
    for rule in rules {
        let name = rule.lines().next().expect("a name");
        assert_indexed("Alerts", name, between(rule, "manual: ", "\n").expect(name));
    }
}

#[test]
fn index_leads_from_every_finding_to_its_runbook() {
    let mut count = 0;
    for source in rust_files(&["ringctl/doctor/checks"]) {
        let mut page = "";
        for rest in source.text.split("= Condition {").skip(1) {
            let summary = between(rest, "summary: \"", "\"").expect("a summary");
            // A condition without a runbook of its own extends the one before it.
            page = between(rest, "runbook: \"", "\"").unwrap_or(page);
            assert_indexed("Findings", summary.split(':').next().unwrap_or(summary), page);
            count += 1;
        }
    }
    assert!(count > 0);
}

/// A code span of several words is a message, unless it is a command. An ellipsis stands for a value.
#[test]
fn quoted_messages_exist_in_the_source() {
    let mut code = String::new();
    for source in rust_files(&["src", "proto", "backup", "ringctl"]) {
        let lines = source
            .text
            .lines()
            .map(str::trim)
            .filter(|line| !line.starts_with("//"));
        code.extend(lines.map(|line| line.trim_end_matches('\\')));
    }
    let commands = [
        "ringctl ",
        "kubectl ",
        "kubeadm ",
        "crictl ",
        "revert ",
        "snapshot restore",
    ];
    let mut problems = Vec::new();
    for page in list("docs/runbooks") {
        let prose: String = read(&page).split("```").step_by(2).collect();
        let spans = code_spans(&prose).filter(|span| span.contains(' ') && span.starts_with(char::is_alphabetic));
        let messages = spans.filter(|span| !commands.iter().any(|command| span.starts_with(*command)));
        let unknown = messages.filter(|message| !message.split('…').all(|part| code.contains(part)));
        problems.extend(unknown.map(|message| format!("{page} quotes {message:?}, which no program prints")));
    }
    assert_none(problems);
}

#[test]
fn no_runbook_moves_or_removes_a_members_files_by_hand() {
    let mut problems = Vec::new();
    for page in runbooks() {
        let text = read(&page);
        let is_manual =
            |line: &&str| line.split_whitespace().any(|word| word == "rm" || word == "mv") && line.contains("member");
        problems.extend(text.lines().filter(is_manual).map(|line| format!("{page}: {line}")));
    }
    assert_none(problems);
}
