//! What the manual lists of calls, gates, limits, flags, scripts and pages, against those that there are.

use super::{documents, quoted, read, root};
use crate::sources::rust_files;
use ringd::api::method::Method;
use ringd::config::flags::FLAGS;
use ringd::config::gates::Gates;
use ringd::limits;
use std::collections::BTreeSet;
use std::fs;

/// Pages that name ringd's flags, and few others.
const ABOUT_FLAGS: &[&str] = &[
    "docs/clusters.md",
    "docs/compatibility.md",
    "docs/configuration.md",
    "docs/operations.md",
    "docs/tls.md",
    "docs/sizing.md",
];
/// These others.
const OTHER_FLAGS: &[&str] = &["help", "rev"];

/// Pages whose commands measure something for minutes, and so are not run by a test.
const MEASURING: &[&str] = &["docs/benchmarking.md", "PERF.md"];

/// The rows of a page's tables, as their cells.
fn rows(page: &str) -> Vec<Vec<String>> {
    let cells = |line: &str| line.split('|').map(|cell| cell.trim().to_string()).collect();
    let text = read(page);
    let rows = text
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.strip_suffix(" |"));
    rows.map(cells).collect()
}

#[test]
fn all_calls_are_listed() {
    let rows = rows("docs/compatibility.md");
    let listed = rows
        .iter()
        .filter(|row| row[0].starts_with('`') && row[0].contains('.'));
    let listed: BTreeSet<(&str, &str)> = listed
        .flat_map(|row| row[1].split(", ").map(|name| (row[0].trim_matches('`'), name)))
        .collect();
    let answered: BTreeSet<(&str, &str)> = Method::ALL.iter().map(|method| method.path()).collect();
    assert_eq!(listed, answered);
}

#[test]
fn all_gates_are_listed_with_their_defaults() {
    let rows = rows("docs/configuration.md");
    for (gate, _, is_open) in Gates::default().all().filter(|(name, ..)| !name.starts_with("All")) {
        let row = rows.iter().find(|row| row[0] == format!("`{gate}`"));
        assert_eq!(row.map(|row| &row[1]), Some(&is_open.to_string()), "{gate}");
    }
}

#[test]
fn limits_are_as_listed() {
    let rows = rows("docs/sizing.md");
    for (name, limit) in [
        ("pending proposals", limits::PROPOSALS_PENDING_MAX),
        ("writes in flight, all clients", limits::overload::WRITES_MOST),
        ("connections per serve core", limits::CONNECTIONS_PER_CORE),
        ("concurrent streams per connection", limits::HTTP_STREAMS),
        ("metadata per call", limits::HTTP_HEADER_LIST_BYTES / 1024),
        ("pending keep-alives per stream", limits::API_KEEP_ALIVES),
        ("requests waiting for the log core, per serve core", limits::API_WAITING),
        (
            "a response that the client does not read",
            limits::HTTP_STALL_SECONDS as usize,
        ),
        ("a long-running read", limits::PIN_AGE_MAX.as_secs() as usize / 60),
        ("file descriptors", limits::DESCRIPTORS_KEPT as usize),
    ] {
        let row = rows.iter().find(|row| row[0] == name);
        let row = row.unwrap_or_else(|| panic!("no limit {name:?}"));
        let digits: String = row[1].chars().filter(|c| *c != ' ').collect();
        let number = digits
            .split(|c: char| !c.is_ascii_digit())
            .find(|part| !part.is_empty());
        assert_eq!(number, Some(&limit.to_string()[..]), "{name}");
    }
}

/// What stands between backquotes and begins with two dashes is a flag.
#[test]
fn flags_that_are_named_exist() {
    let mut unknown = BTreeSet::new();
    for page in ABOUT_FLAGS {
        for quote in quoted(&read(page)).filter_map(|quote| quote.strip_prefix("--")) {
            let name = quote.split(['=', ' ']).next().unwrap_or_default();
            if !FLAGS.iter().any(|flag| flag.name == name) && !OTHER_FLAGS.contains(&name) {
                unknown.insert(format!("{page}: --{name}"));
            }
        }
    }
    assert!(unknown.is_empty(), "{unknown:#?}");
}

#[test]
fn scripts_and_variables_of_tests_are_listed() {
    let page = read("docs/development.md");
    let scripts = fs::read_dir(root().join("scripts")).expect("the folder scripts");
    let scripts = scripts.map(|entry| format!("scripts/{}", entry.expect("an entry").file_name().display()));
    let mut names: BTreeSet<String> = scripts.collect();
    for source in rust_files("tests") {
        let words = source.text.split(|c: char| !c.is_ascii_uppercase() && c != '_');
        names.extend(words.filter(|word| word.starts_with("RINGD_")).map(str::to_string));
    }
    let missing: Vec<_> = names.iter().filter(|name| !page.contains(&name[..])).collect();
    assert!(missing.is_empty(), "{missing:?}");
    for script in quoted(&page).filter(|quote| quote.starts_with("scripts/")) {
        assert!(names.contains(script), "there is no {script}");
    }
}

#[test]
fn readme_names_every_page() {
    let readme = read("README.md");
    for page in documents().iter().filter(|page| *page != "README.md") {
        assert!(readme.contains(&format!("]({page})")), "{page}");
    }
}

#[test]
fn commands_are_carried_out() {
    let test = read("tests/blackbox/cluster/manual.rs");
    for page in documents().iter().filter(|page| !MEASURING.contains(&&page[..])) {
        if read(page).contains("\n```sh\n") {
            assert!(test.contains(&format!("\"{page}\"")), "no test carries out {page}");
        }
    }
}
