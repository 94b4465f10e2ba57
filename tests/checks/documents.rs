//! Checks on the documents: links resolve, indexes are complete, and the manual's commands are tested.
//!
//! `tests/manual_tables.rs` has the checks that need values from the ringd library.

use crate::sources::{assert_none, list, read, root, rust_files};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;

/// Pages whose commands are benchmarks that take minutes, so no test runs them.
const BENCHMARK_PAGES: &[&str] = &["docs/internals/benchmarking.md", "PERF.md"];

/// The Markdown files in the repository root and in `docs/`.
fn documents() -> Vec<String> {
    let paths = list(".").into_iter().chain(list("docs"));
    let paths = paths.filter(|path| path.ends_with(".md"));
    paths.map(|path| path.trim_start_matches("./").to_string()).collect()
}

/// The inline code spans of a Markdown text.
pub fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// The anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase();
    let title = title.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    title.collect::<String>().replace(' ', "-")
}

/// The relative links in `text`, the contents of `page`, whose file or heading does not exist.
fn broken_links(page: &str, text: &str) -> Vec<String> {
    let is_broken = |target: &&str| {
        let (file, fragment) = target.split_once('#').unwrap_or((target, ""));
        let file = match file {
            "" => root().join(page),
            _ => root().join(page).with_file_name(file),
        };
        let is_heading = |line: &str| line.starts_with('#') && anchor(line) == fragment;
        match fragment {
            "" => !file.exists(),
            _ => !fs::read_to_string(&file).is_ok_and(|text| text.lines().any(is_heading)),
        }
    };
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let broken = targets.filter(|target| !target.contains("://")).filter(is_broken);
    broken
        .map(|target| format!("{page}: broken link to {target}"))
        .collect()
}

#[test]
fn links_resolve() {
    assert_none(documents().iter().flat_map(|page| broken_links(page, &read(page))));
}

#[test]
fn planted_broken_links_are_found() {
    let text = "[a](../README.md#ringd) [b](https://etcd.io) [c](missing.md) [d](../README.md#missing)";
    let expected = [
        "docs/x.md: broken link to missing.md",
        "docs/x.md: broken link to ../README.md#missing",
    ];
    assert_eq!(broken_links("docs/x.md", text), expected);
}

#[test]
fn readme_links_to_every_page() {
    let readme = read("README.md");
    let is_linked = |page: &String| page == "README.md" || readme.contains(&format!("]({page})"));
    let missing = documents().into_iter().filter(|page| !is_linked(page));
    assert_none(missing.map(|page| format!("README.md does not link to {page}")));
}

#[test]
fn scripts_and_test_variables_are_documented() {
    let page = read("docs/internals/development.md") + &read("docs/internals/testing.md");
    let mut names: BTreeSet<String> = list("scripts").into_iter().collect();
    for source in rust_files(&["tests"]) {
        let words = source.text.split(|c: char| !c.is_ascii_uppercase() && c != '_');
        names.extend(words.filter(|word| word.starts_with("RINGD_")).map(str::to_string));
    }
    let missing = names.iter().filter(|name| !page.contains(&name[..]));
    assert_none(missing.map(|name| format!("neither development.md nor testing.md mentions {name}")));
    let commands = code_spans(&page).filter(|span| span.starts_with("scripts/"));
    let scripts = commands.filter_map(|command| command.split_whitespace().next());
    let unknown = scripts.filter(|script| !names.contains(*script));
    assert_none(unknown.map(|script| format!("the manual mentions {script}, which does not exist")));
}

#[test]
fn every_page_with_sh_blocks_is_executed_by_a_test() {
    let test = read("tests/blackbox/cluster/manual.rs");
    let mut pages = documents();
    pages.retain(|page| !BENCHMARK_PAGES.contains(&&page[..]) && read(page).contains("\n```sh\n"));
    pages.retain(|page| !test.contains(&format!("\"{page}\"")));
    assert_none(
        pages
            .iter()
            .map(|page| format!("no test executes the sh blocks of {page}")),
    );
}

/// Both Docker and the OCI runtimes must be able to read the seccomp profile, so it may use only keys that both know.
#[test]
fn seccomp_profile_is_portable_and_allows_io_uring() {
    let profile: Value = serde_json::from_str(&read("docs/seccomp-ringd.json")).expect("JSON");
    assert_eq!(profile["defaultAction"], "SCMP_ACT_ERRNO");
    let keys = |value: &Value, known: &[&str]| {
        let object = value.as_object().expect("an object");
        object
            .keys()
            .for_each(|key| assert!(known.contains(&key.as_str()), "{key}"));
    };
    keys(
        &profile,
        &["defaultAction", "defaultErrnoRet", "architectures", "syscalls"],
    );
    let mut allowed = Vec::new();
    for rule in profile["syscalls"].as_array().expect("a list") {
        keys(rule, &["names", "action", "args", "errnoRet"]);
        let names = rule["names"].as_array().expect("a list").iter();
        let names: Vec<&str> = names.map(|name| name.as_str().expect("a name")).collect();
        match rule["action"].as_str() {
            Some("SCMP_ACT_ALLOW") if rule["args"].is_null() => allowed.extend(names),
            Some("SCMP_ACT_ALLOW" | "SCMP_ACT_ERRNO") => {}
            action => panic!("{action:?}"),
        }
    }
    assert!(allowed.is_sorted_by(|a, b| a < b), "names must be sorted and unique");
    for name in [
        "io_uring_setup",
        "io_uring_enter",
        "io_uring_register",
        "futex",
        "sched_setaffinity",
    ] {
        assert!(allowed.contains(&name), "{name}");
    }
    for name in ["bpf", "clone", "keyctl", "mount", "ptrace", "setns", "unshare"] {
        assert!(!allowed.contains(&name), "{name}");
    }
}
