//! Cross-references between the design documents and the sources: the modules, files and tests that the documents name
//! exist, and so do the safety rules and pages that comments cite.

use crate::documents::code_spans;
use crate::sources::{assert_none, list, read, root, rust_files};
use crate::syntax::{RINGCTL, SERVER, test_names};
use std::collections::BTreeSet;
use std::fs;

/// The design documents.
const PAGES: &[&str] = &[
    "ARCHITECTURE.md",
    "docs/internals/safety.md",
    "docs/internals/replication.md",
    "docs/internals/wal.md",
    "docs/internals/pages.md",
    "docs/internals/backup-format.md",
];

/// The file of a module in the crate whose sources are in `directory`.
fn module_text(directory: &str, segments: &[&str]) -> Option<String> {
    let module = root().join(directory).join(segments.join("/"));
    let candidates = [
        module.with_extension("rs"),
        module.join("mod.rs"),
        module.join("lib.rs"),
    ];
    candidates.iter().find_map(|file| fs::read_to_string(file).ok())
}

/// Whether a path such as `wal::writer` or `wal::writer::Writer` exists in a crate of the server; `None` if its first
/// segment is neither a crate nor a module of one. Segments after the last module file only have to occur as words in
/// that file.
fn path_exists(path: &str) -> Option<bool> {
    let segments: Vec<&str> = path.split("::").collect();
    let in_crate = |directory: &String| {
        let name = directory.trim_start_matches("src/").trim_end_matches("/src");
        let is_named = segments[0] == name;
        let segments = &segments[usize::from(is_named)..];
        let mut lengths = (usize::from(!is_named)..=segments.len()).rev();
        let (text, length) = lengths.find_map(|length| Some((module_text(directory, &segments[..length])?, length)))?;
        let words: BTreeSet<&str> = text.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
        Some(segments[length..].iter().all(|segment| words.contains(segment)))
    };
    SERVER.iter().filter_map(in_crate).max()
}

/// The code spans in `text` that name a module, item or file that does not exist.
fn dangling_names(text: &str) -> Vec<&str> {
    let is_path_character = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let is_file = |span: &str| {
        ["src/", "tests/", "backup/", "ringctl/"]
            .iter()
            .any(|top| span.starts_with(top))
    };
    let is_dangling = |span: &&str| match span.split_once("::") {
        Some((_, rest)) => !rest.is_empty() && rest.chars().all(is_path_character) && path_exists(span) == Some(false),
        None => is_file(span) && !root().join(span).exists(),
    };
    code_spans(text).filter(is_dangling).collect()
}

#[test]
fn modules_and_files_named_in_documents_exist() {
    let mut problems = Vec::new();
    for page in PAGES {
        let text = read(page);
        let names = dangling_names(&text).into_iter();
        problems.extend(names.map(|name| format!("{page} names {name}, which does not exist")));
    }
    assert_none(problems);
}

#[test]
fn planted_dangling_names_are_found() {
    let text = "`limits::pages`, `limits::no_such_item`, `std::fs`, `src/main.rs`, `src/no_such_file.rs`";
    assert_eq!(dangling_names(text), ["limits::no_such_item", "src/no_such_file.rs"]);
}

/// The cells of each table row in a Markdown text.
fn rows(text: &str) -> impl Iterator<Item = Vec<&str>> {
    let lines = text
        .lines()
        .filter_map(|line| line.strip_prefix('|')?.strip_suffix('|'));
    lines.map(|line| line.split('|').map(str::trim).collect())
}

/// Checks the table under `heading`. A package whose name begins with `prefix` lies in `directory`.
fn assert_listed_below_dependencies(heading: &str, crates: &[String], prefix: &str, directory: &str) {
    let architecture = read("ARCHITECTURE.md");
    let (_, section) = architecture.split_once(heading).expect("a section on the crates");
    let (section, _) = section.split_once("\n## ").expect("a section after it");
    let listed: Vec<&str> = rows(section).filter_map(|row| code_spans(row[0]).next()).collect();
    let crates = crates.iter().map(|sources| sources.trim_end_matches("/src"));
    assert_eq!(BTreeSet::from_iter(listed.clone()), crates.collect());
    for (position, folder) in listed.iter().enumerate() {
        let manifest = read(&format!("{}/Cargo.toml", if *folder == "src" { "." } else { folder }));
        let lines = manifest.lines().skip_while(|line| *line != "[dependencies]").skip(1);
        let lines = lines.take_while(|line| !line.starts_with('['));
        for name in lines.filter_map(|line| line.strip_prefix(prefix)?.split(['.', ' ']).next()) {
            let used = format!("{directory}/{}", name.replace('-', "_"));
            assert!(!listed[position..].contains(&used.as_str()), "{folder} uses {used}");
        }
    }
}

#[test]
fn architecture_lists_every_crate_below_its_dependencies() {
    assert_listed_below_dependencies("## Crates", &SERVER, "ringd-", "src");
    assert_listed_below_dependencies("## ringctl's crates", &RINGCTL, "ringctl-", "ringctl");
}

#[test]
fn every_folder_of_src_is_a_crate() {
    let others = list("src").into_iter().filter(|path| !SERVER.contains(path));
    assert_eq!(Vec::from_iter(others), ["src/main.rs"]);
}

/// The rules of docs/internals/safety.md, as the number of each list item and what follows `Tests:` in its second
/// paragraph. That is empty if the rule lists no tests.
fn safety_rules(text: &str) -> Vec<(u32, &str)> {
    let paragraphs: Vec<&str> = text.split("\n\n").collect();
    let rules = paragraphs.windows(2).filter_map(|pair| {
        let number = pair[0].split_once(". ")?.0.parse().ok()?;
        Some((number, pair[1].split_once("Tests: ").map_or("", |(_, tests)| tests)))
    });
    rules.collect()
}

#[test]
fn safety_rule_without_tests_does_not_take_those_of_the_next() {
    let text = "## A\n\n1. One.\n\n2. Two.\n\n   Code: `a`.\n   Tests: `b`.";
    assert_eq!(safety_rules(text), [(1, ""), (2, "`b`.")]);
}

/// Whether `name` is one of `tests`. A name that ends with an ellipsis is a prefix.
fn test_exists(tests: &[String], name: &str) -> bool {
    match name.strip_suffix('…') {
        Some(prefix) => tests.iter().any(|test| test.starts_with(prefix)),
        None => tests.iter().any(|test| test == name),
    }
}

/// The number of the rule in a test's name, such as 5 in `rule_5_…`.
fn rule_of(test: &str) -> Option<u32> {
    test.strip_prefix("rule_")?.split('_').next()?.parse().ok()
}

/// The rules that have no test, the listed tests that do not exist, and the tests that are named after no rule.
fn mismatches(rules: &[(u32, &str)], tests: &[String]) -> Vec<String> {
    let mut problems = Vec::new();
    for &(rule, listed) in rules {
        let listed: Vec<&str> = code_spans(listed).filter(|name| !name.contains('.')).collect();
        if listed.is_empty() && !tests.iter().any(|test| rule_of(test) == Some(rule)) {
            problems.push(format!("safety rule {rule} has no test"));
        }
        let missing = listed.iter().filter(|name| !test_exists(tests, name));
        problems.extend(missing.map(|name| format!("safety rule {rule} lists {name}, which is not a test")));
    }
    for test in tests.iter().filter(|test| test.starts_with("rule_")) {
        if !rules.iter().any(|&(rule, _)| rule_of(test) == Some(rule)) {
            problems.push(format!("{test} is named after no safety rule"));
        }
    }
    problems
}

#[test]
fn safety_rules_and_their_tests_match() {
    let tests: Vec<String> = rust_files(&["proto/src", "src", "tests"])
        .iter()
        .flat_map(test_names)
        .collect();
    let safety = read("docs/internals/safety.md");
    assert_none(mismatches(&safety_rules(&safety), &tests));
}

#[test]
fn planted_mismatches_of_rules_and_tests_are_found() {
    let rules = [(1, ""), (2, ""), (3, "`listed`, `lis…`."), (4, "`list`, `gone…`.")];
    let tests = ["rule_2_holds", "rule_12_holds", "listed"].map(String::from);
    let expected = [
        "safety rule 1 has no test",
        "safety rule 4 lists list, which is not a test",
        "safety rule 4 lists gone…, which is not a test",
        "rule_12_holds is named after no safety rule",
    ];
    assert_eq!(mismatches(&rules, &tests), expected);
}

/// The words of a source's comments.
fn comment_words(text: &str) -> Vec<&str> {
    let lines = text.lines().filter_map(|line| line.trim_start().strip_prefix("//"));
    lines
        .flat_map(str::split_whitespace)
        .filter(|word| !matches!(*word, "/" | "!"))
        .collect()
}

/// The rule numbers cited in comments, as in "rule 5", or "rules 5 and 12".
fn cited_rules(comments: &[&str]) -> Vec<u32> {
    let number = |at: usize| -> Option<u32> {
        let digits = comments.get(at)?.split(|c: char| !c.is_ascii_digit()).next()?;
        digits.parse().ok()
    };
    let is_word = |at: usize, word: &str| comments[at].trim_matches(|c: char| !c.is_alphanumeric()) == word;
    let mut cited = Vec::new();
    for at in 0..comments.len() {
        if is_word(at, "rule") || is_word(at, "rules") {
            cited.extend(number(at + 1));
        }
        if is_word(at, "rules") && comments.get(at + 2) == Some(&"and") {
            cited.extend(number(at + 3));
        }
    }
    cited
}

#[test]
fn rules_and_pages_cited_in_comments_exist() {
    let safety = read("docs/internals/safety.md");
    let rules: Vec<u32> = safety_rules(&safety).iter().map(|(number, _)| *number).collect();
    assert!(
        rules.iter().copied().eq(1..=rules.len() as u32),
        "rules must be numbered consecutively: {rules:?}"
    );
    let mut problems = Vec::new();
    for source in rust_files(&["proto/src", "src", "tests"]) {
        let words = comment_words(&source.text);
        let unknown_rules = cited_rules(&words).into_iter().filter(|rule| !rules.contains(rule));
        let is_path_character = |c: char| c.is_alphanumeric() || "/_-.".contains(c);
        let paths = words
            .iter()
            .map(|word| word.trim_matches(|c| !is_path_character(c)).trim_end_matches('.'));
        let unknown_pages = paths.filter(|path| path.ends_with(".md") && !root().join(path).exists());
        let unknown = unknown_rules
            .map(|rule| format!("rule {rule}"))
            .chain(unknown_pages.map(str::to_string));
        problems.extend(unknown.map(|name| format!("{} cites {name}, which does not exist", source.path)));
    }
    assert_none(problems);
}

#[test]
fn citations_of_rules_are_found_across_lines() {
    let words = comment_words("x // y\n  // (rule\n  // 7), `rules 5 and 12`");
    assert_eq!(cited_rules(&words), [7, 5, 12]);
}
