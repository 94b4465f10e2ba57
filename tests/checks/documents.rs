//! Checks on the documents: links resolve, indexes are complete, and the manual's commands are tested.
//!
//! `tests/manual_tables.rs` has the checks that need values from the ringd library.

use crate::sources::{assert_none, files, list, read, root, rust_files};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;

/// Pages whose commands are benchmarks that take minutes, so no test runs them.
const BENCHMARK_PAGES: &[&str] = &["docs/internals/benchmarking.md", "PERF.md"];

/// The Markdown files in the repository root and in `docs/`.
fn documents() -> Vec<String> {
    let paths = list(".").into_iter().chain(files(&["docs"], ".md"));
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
fn every_page_is_linked_from_the_readme_of_a_folder_above_it() {
    let pages = documents();
    let folders: Vec<&str> = pages.iter().filter_map(|page| page.strip_suffix("README.md")).collect();
    let links = |folder: &str, page: &str| {
        let index = read(&format!("{folder}README.md"));
        page.strip_prefix(folder)
            .is_some_and(|target| index.contains(&format!("]({target})")))
    };
    let is_linked = |page: &str| page == "README.md" || folders.iter().any(|folder| links(folder, page));
    let missing = pages.iter().filter(|page| !is_linked(page));
    assert_none(missing.map(|page| format!("no index links to {page}")));
}

#[test]
fn scripts_are_documented() {
    let page = read("CONTRIBUTING.md") + &read("docs/internals/testing.md");
    let names = list("scripts");
    let missing = names.iter().filter(|name| !page.contains(&name[..]));
    assert_none(missing.map(|name| format!("CONTRIBUTING.md does not mention {name}")));
    let commands = code_spans(&page).filter(|span| span.starts_with("scripts/"));
    let scripts = commands.filter_map(|command| command.split_whitespace().next());
    let unknown = scripts.filter(|script| !names.iter().any(|name| name == script));
    assert_none(unknown.map(|script| format!("the manual mentions {script}, which does not exist")));
}

#[test]
fn test_variables_are_documented() {
    let mut described = read("docs/internals/testing.md") + &read("scripts/soak");
    let mut names = BTreeSet::new();
    for source in rust_files(&["tests"]) {
        described.extend(source.text.lines().filter(|line| line.trim_start().starts_with("//")));
        let words = source.text.split(|c: char| !c.is_ascii_uppercase() && c != '_');
        names.extend(words.filter(|word| word.starts_with("RINGD_")).map(str::to_string));
    }
    let missing = names.iter().filter(|name| !described.contains(&name[..]));
    assert_none(missing.map(|name| format!("no comment, nor testing.md or scripts/soak, mentions {name}")));
}

#[test]
fn every_page_with_sh_blocks_is_executed_by_a_test() {
    let tests = rust_files(&["tests/blackbox/cluster/manual"]);
    let mut text = read("tests/deployment/test_kubelet.py");
    text.extend(tests.iter().map(|test| &test.text[..]));
    let is_named = |name: &str| text.contains(&format!("\"{name}\""));
    let mut pages = documents();
    pages.retain(|page| !BENCHMARK_PAGES.contains(&&page[..]) && read(page).contains("```sh\n"));
    pages
        .retain(|page| !is_named(page) && !is_named(page.trim_start_matches("docs/runbooks/").trim_end_matches(".md")));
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
