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

/// Whether the line binds the values of a tuple that it has just built.
fn packs_bindings(line: &str) -> bool {
    line.trim_start().starts_with("let (") && line.contains(") = (") && (line.ends_with(");") || line.ends_with('('))
}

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
        if source.path.starts_with("src/") && packs_bindings(line) {
            problems.push(format!("{}:{number}: write one binding a line", source.path));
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
    let bindings = "//! A.\nlet (a, b) = (1, 2);\nlet (c, d) = pair();\n";
    assert_eq!(
        problems(&RustSourceFile::new("src/a.rs", bindings)),
        ["src/a.rs:2: write one binding a line"]
    );
}

/// The debug assertions that cite a safety rule, in their text or in the comment above, and do not say why they are too
/// slow for a release.
fn unshipped_assertions(source: &RustSourceFile) -> Vec<String> {
    let lines: Vec<&str> = source.text.lines().map(str::trim).collect();
    let mut problems = Vec::new();
    for at in (0..lines.len()).filter(|at| lines[*at].contains("debug_assert")) {
        let comments = lines[..at].iter().rev().take_while(|line| line.starts_with("//"));
        let statement = lines[at..].split_inclusive(|line| line.ends_with(';')).next();
        let text = lines[at - comments.count()..at + statement.map_or(0, <[_]>::len)].join(" ");
        let is_numbered = |rest: &str| rest.trim_start_matches(['s', ' ', '/']).starts_with(char::is_numeric);
        if text.split("rule").skip(1).any(is_numbered) && !text.contains("more than constant time: ") {
            let advice = "use `assert`, or write `This takes more than constant time: <why>.` above it";
            problems.push(format!("{}:{}: {advice}", source.path, at + 1));
        }
    }
    problems
}

#[test]
fn safety_assertions_ship() {
    assert_none(rust_files(&["src", "proto"]).iter().flat_map(unshipped_assertions));
}

#[test]
fn planted_debug_assertions_are_found() {
    let found = |text: &str| unshipped_assertions(&RustSourceFile::new("a.rs", text)).len();
    assert_eq!(found("debug_assert_eq!(\n a,\n b,\n \"rules 7 and 12\"\n);"), 1);
    assert_eq!(found("// See safety rule 10.\ndebug_assert!(a);"), 1);
    assert_eq!(found("debug_assert!(a);\nassert!(b, \"rule 10\");"), 0);
    let explained = "// This takes more than constant time: it sorts.\ndebug_assert!(a, \"rule 10\");";
    assert_eq!(found(explained), 0);
}
