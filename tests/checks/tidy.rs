//! Style rules that rustfmt and clippy do not enforce.

use crate::sources::{RustSourceFile, assert_none, rust_files};

/// rustfmt's `max_width`, which rustfmt does not apply to comments, strings or macro bodies.
const COLUMNS_MAX: usize = 120;

/// Markers of unfinished work, split so that this file does not contain them.
const MARKERS: &[&str] = &[
    concat!("FIX", "ME"),
    concat!("XX", "X"),
    concat!("HA", "CK"),
    concat!("TO", "DO"),
];

/// Synonyms of the glossary's terms, split for the same reason.
const SYNONYMS: &[(&str, &str)] = &[
    (concat!("raft ", "thread"), "log core"),
    (concat!("raft ", "loop"), "log core"),
    (concat!("serving ", "thread"), "serve core"),
    (concat!("client-facing ", "thread"), "serve core"),
    (concat!("watch ", "dispatcher"), "watch hub"),
];

fn problems(source: &RustSourceFile) -> Vec<String> {
    let mut problems = Vec::new();
    if !source.text.starts_with("//!") {
        problems.push(format!("{}:1: missing `//!` module comment", source.path));
    }
    for (number, line) in (1..).zip(source.text.lines()) {
        let mut words = line.split(|c: char| !c.is_ascii_alphanumeric());
        if let Some(marker) = words.find(|word| MARKERS.contains(word)) {
            problems.push(format!("{}:{number}: leftover {marker}", source.path));
        }
        if let Some((synonym, term)) = SYNONYMS.iter().find(|(synonym, _)| line.contains(synonym)) {
            problems.push(format!("{}:{number}: write {term}, not {synonym}", source.path));
        }
        if line.chars().count() > COLUMNS_MAX {
            problems.push(format!("{}:{number}: longer than {COLUMNS_MAX} columns", source.path));
        }
    }
    problems
}

#[test]
fn sources_are_tidy() {
    let mut sources = rust_files(&["src", "ringctl", "bench", "fuzz/src", "tests", "proto"]);
    sources.extend(rust_files(&["backup/src", "client/src", "client/examples"]));
    assert_none(sources.iter().flat_map(problems));
}

#[test]
fn planted_problems_are_found() {
    let text = format!("// {} {}\n{}\n", MARKERS[0], SYNONYMS[0].0, "/".repeat(COLUMNS_MAX + 1));
    assert_eq!(problems(&RustSourceFile::new("a.rs", &text)).len(), 4);
}
