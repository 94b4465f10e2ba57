//! Finds library functions that only tests call. rustc's `dead_code` lint misses them because they are public.

use crate::sources::{RustSourceFile, assert_none, rust_files};
use crate::syntax::{ModuleSummary, crate_modules, server_modules};
use std::collections::BTreeSet;

/// Functions that are known to have no caller outside tests. The simulator counts as a caller.
const TEST_ONLY: &[&str] = &[
    "faulty::durable_contents",
    "memory::volume_mut",
    "transport::driver::active_peers",
    "transport::driver::served_connections",
];

/// Modules and functions with these names are for the fuzzers, the loom models and the tests of other crates.
const ENTRY_POINTS: &[&str] = &["fixtures", "fuzz", "logged", "models"];

/// Functions whose name is never used in non-test code. Matching is by name only, so a function is missed if anything
/// else with the same name is used.
fn unused_functions(modules: &[&ModuleSummary]) -> Vec<String> {
    let used: BTreeSet<&String> = modules.iter().flat_map(|module| &module.used_names).collect();
    let is_entry_point = |name: &String| ENTRY_POINTS.contains(&name.as_str());
    let is_checked =
        |module: &&ModuleSummary| !module.file.starts_with("tests/") && !module.path.iter().any(is_entry_point);
    let unused = modules.iter().copied().filter(is_checked).flat_map(|module| {
        let names = module
            .functions
            .iter()
            .filter(|name| !used.contains(name) && !is_entry_point(name));
        names.map(|name| format!("{}::{name}", module.path.join("::")))
    });
    unused.collect()
}

#[test]
fn every_function_has_a_caller_outside_tests() {
    let callers = crate_modules("", &rust_files(&["ringctl", "tests/sim/src"]));
    let unused = unused_functions(&Vec::from_iter(
        server_modules().map(|module| module as &_).chain(&callers),
    ));
    let new = unused.iter().filter(|name| !TEST_ONLY.contains(&name.as_str()));
    let new = new.map(|name| format!("{name} has no caller outside tests: remove it or mark it #[cfg(test)]"));
    let stale = TEST_ONLY
        .iter()
        .filter(|name| !unused.iter().any(|unused| unused == *name));
    let stale = stale.map(|name| format!("{name} is used or no longer exists: remove it from TEST_ONLY"));
    assert_none(new.chain(stale));
}

#[test]
fn planted_unused_function_is_found() {
    let text = "pub fn b() -> impl Sized + use<> { c() }\nfn c() {}\nimpl Drop for D { fn drop(&mut self) {} }\n\
                #[cfg(test)]\nmod tests { fn d() { super::b() } }\n";
    let modules = crate_modules("src", &[RustSourceFile::new("src/a.rs", text)]);
    assert_eq!(unused_functions(&[&modules[0]]), ["a::b"]);
}
