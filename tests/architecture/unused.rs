//! Functions of the library that only tests call: the compiler can't tell, for tests are compiled with it.

use crate::code::Code;
use crate::sources::{Source, rust_files};
use std::collections::BTreeSet;

/// What tests look at, or build with, and nothing else does. But for entry points of `sim`, it may only shrink.
const FOR_TESTS: &[&str] = &[
    "grpc::request::encode_binary",
    "http::connection::send::has_output",
    "http::stream::from_u64",
    "io::faulty::after_power_cut",
    "io::faulty::clear_events",
    "io::faulty::durable_contents",
    "io::faulty::tamper",
    "io::memory::volume_mut",
    "mvcc::index::node::child_before",
    "peers::transport::driver::active_peers",
    "peers::transport::driver::served_connections",
    "reactor::mailbox::pop_lane",
    "reactor::socket::from_host",
    "sim::cluster::world::run_swarm",
    "sim::driver::notice",
    "sim::driver::summarize",
    "sim::run::run_swarm",
    "state::backend::import::paths",
    "state::lease::deadlines::mark_stale",
    "state::lease::deadlines::pop_due",
    "state::lease::deadlines::popped_stale",
    "state::plan::decide_read_only",
];

/// What fuzzers and models call, which have code of their own.
const CALLED_APART: &[&str] = &["fuzz", "models"];

/// Functions whose names stand nowhere but where they are defined, programs on the library included. Two of one name
/// hide each other.
fn unused(sources: &[Source]) -> Vec<String> {
    let files: Vec<Code> = sources.iter().filter_map(Code::read).collect();
    let used: BTreeSet<&String> = files.iter().flat_map(|file| &file.words).collect();
    let is_apart = |file: &&Code| file.module.iter().any(|part| CALLED_APART.contains(&part.as_str()));
    let functions = files.iter().filter(|file| !is_apart(file)).flat_map(|file| {
        let unused = file.functions.iter();
        let unused = unused.filter(|name| !used.contains(name) && !CALLED_APART.contains(&name.as_str()));
        unused.map(|name| format!("{}::{name}", file.module.join("::")))
    });
    functions.collect()
}

#[test]
fn what_is_there_is_used() {
    let found = unused(
        &["src", "ringctl"]
            .map(rust_files)
            .into_iter()
            .flatten()
            .collect::<Vec<_>>(),
    );
    let unexpected: Vec<_> = found
        .iter()
        .filter(|name| !FOR_TESTS.contains(&name.as_str()))
        .collect();
    assert!(unexpected.is_empty(), "only tests call these: {unexpected:#?}");
    let gone: Vec<_> = FOR_TESTS
        .iter()
        .filter(|name| !found.iter().any(|found| found == *name))
        .collect();
    assert!(gone.is_empty(), "take them off the list: {gone:#?}");
}

/// The test must be able to fail.
#[test]
fn unused_functions_are_found() {
    let source = Source {
        path: "src/a.rs".to_string(),
        text: "pub fn b() { c() }\nfn c() {}\nimpl Drop for D { fn drop(&mut self) {} }\n\
               #[cfg(test)]\nmod tests { fn d() { super::b() } }\n"
            .to_string(),
    };
    assert_eq!(unused(&[source]), ["a::b"]);
}
