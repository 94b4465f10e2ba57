//! Every test belongs to a tier that a script runs. `docs/internals/testing.md` describes the tiers.

use crate::sources::{RustSourceFile, assert_none, files, read, root, rust_files};
use crate::syntax::{module_files, test_names};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

/// The packages of each tier but the quick one, which has the workspace's default members.
const TIERS: [(&str, &[&str]); 3] = [
    (
        "product",
        &[
            "ringctl",
            "ringctl-data-files",
            "ringctl-doctor",
            "ringctl-kubernetes",
            "ringctl-offline",
            "ringctl-online",
            "ringctl-output",
            "ringctl-replay",
            "ringctl-source",
            "ringctl-trial",
            "ringctl-ui",
            "ringd-backup",
            "ringd-bench",
            "ringd-client",
            "ringd-sim",
        ],
    ),
    ("system", &["ringd-blackbox"]),
    ("soak", &["ringd-models", "clients"]),
];

/// The directories with source files.
const SOURCES: [&str; 10] = [
    "backup",
    "bench",
    "client",
    "fuzz/src",
    "packaging",
    "proto",
    "ringctl",
    "scripts",
    "src",
    "tests",
];

fn metadata(manifest: &str) -> Value {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args([
        "metadata",
        "--no-deps",
        "--offline",
        "--format-version=1",
        "--manifest-path",
    ]);
    let output = cargo.arg(root().join(manifest)).output().expect("cargo runs");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().expect("an array").iter()
}

/// The files of the test programs that a tier builds. cargo silently omits a program that requires a feature.
fn files_in_tiers(workspace: &Value) -> BTreeSet<PathBuf> {
    let has_tier = |package: &&Value| {
        let mut listed = TIERS.iter().flat_map(|(_, packages)| *packages);
        items(&workspace["workspace_default_members"]).any(|id| *id == package["id"])
            || listed.any(|name| package["name"] == *name)
    };
    let packages = items(&workspace["packages"]).filter(has_tier);
    let targets = packages.flat_map(|package| items(&package["targets"]));
    targets
        .filter(|target| target["test"] == true && target["required-features"].is_null())
        .flat_map(|target| module_files(target["src_path"].as_str().expect("a path").as_ref()))
        .collect()
}

fn tests_outside(compiled: &BTreeSet<PathBuf>, sources: &[RustSourceFile]) -> Vec<String> {
    let path = |source: &RustSourceFile| root().join(&source.path).canonicalize().expect("a file");
    let others = sources.iter().filter(|source| !compiled.contains(&path(source)));
    others
        .filter(|source| !test_names(source).is_empty())
        .map(|source| format!("no tier runs the tests of {}", source.path))
        .collect()
}

#[test]
fn every_rust_test_is_in_a_tier() {
    let mut compiled = files_in_tiers(&metadata("Cargo.toml"));
    compiled.extend(files_in_tiers(&metadata("tests/clients/Cargo.toml")));
    assert_none(tests_outside(&compiled, &rust_files(&SOURCES)));
}

#[test]
fn test_program_that_no_tier_builds_is_found() {
    let sources = rust_files(&["tests/processes"]);
    let is_found = |name: &str, is_test: bool, features: Value| {
        let main = root().join("tests/processes/main.rs");
        let target = serde_json::json!({"src_path": main, "test": is_test, "required-features": features});
        let package = serde_json::json!({"id": name, "name": name, "targets": [target]});
        let workspace = serde_json::json!({"packages": [package], "workspace_default_members": ["ringd"]});
        !tests_outside(&files_in_tiers(&workspace), &sources).is_empty()
    };
    assert!(!is_found("ringd", true, Value::Null));
    assert!(is_found("unlisted", true, Value::Null));
    assert!(is_found("ringctl", false, Value::Null));
    assert!(is_found("ringd", true, vec!["testing"].into()));
}

#[test]
fn every_ignored_test_is_run_by_a_script() {
    let scripts = read("scripts/soak") + &read("scripts/make-fixture");
    let mut sources = rust_files(&SOURCES);
    sources.retain(|source| source.text.contains("#[ignore") && !source.path.starts_with("tests/checks/"));
    sources.retain(|source| {
        let path = source.path.trim_end_matches(".rs");
        let path = path.trim_end_matches("/mod").trim_end_matches("/main");
        let module = path.rsplit('/').next().expect("a name");
        !scripts
            .lines()
            .any(|line| line.contains(module) && line.contains("-ignored"))
    });
    assert_none(
        sources
            .iter()
            .map(|source| format!("no script runs the ignored tests of {}", source.path)),
    );
}

#[test]
fn every_go_and_python_test_is_in_a_tier() {
    let runners = read("tests/blackbox/suites/main.rs") + &read("scripts/soak");
    let command = |path: &str| match path.rsplit_once('/').expect("a directory") {
        (_, name) if !name.starts_with("test_") && !name.ends_with("_test.go") => None,
        _ if path.starts_with("tests/k8s/") => Some("tests/k8s/run.sh".to_string()),
        _ if path.starts_with("bench/harness/") => Some("discover --verbose -s bench/harness".to_string()),
        ("tests/robustness", _) => Some("tests/robustness/run.sh".to_string()),
        ("tests/systemd", _) => Some("tests/systemd/run test".to_string()),
        ("tests/deployment" | "tests/hosts", name) => Some(name.replace(".py", "")),
        (directory, name) if name.ends_with(".go") => Some(directory.replace("robustness/", "robustness/run.sh ./")),
        _ => Some(path.to_string()),
    };
    let mut paths = [files(&SOURCES, ".go"), files(&SOURCES, ".py")].concat();
    paths.retain(|path| command(path).is_some_and(|command| !runners.contains(&command)));
    assert_none(paths.iter().map(|path| format!("no tier runs {path}")));
}

#[test]
fn quick_run_names_the_other_tiers() {
    let script = read("scripts/test");
    for (tier, _) in TIERS {
        assert!(script.contains(&format!("\n  {tier} ")), "{tier}");
    }
}
