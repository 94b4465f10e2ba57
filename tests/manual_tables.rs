//! Compares the RPCs, feature gates, limits, flags and states listed in the manual with the code.
//!
//! `tests/checks` has the checks on documents that do not need the ringd library.

use ringd_api::limits::API_WAITING;
use ringd_api::limits::leases::STREAM_REQUESTS_MAX;
use ringd_api::method::Method;
use ringd_config::feature_gates::FeatureGates;
use ringd_config::flags::FLAGS;
use ringd_flow::limits::PROPOSALS_PENDING_MAX;
use ringd_log_core::limits::PIN_AGE_MAX;
use ringd_reactor::limits::DESCRIPTORS_RESERVED;
use ringd_rpc::limits::{HTTP_HEADER_LIST_BYTES, HTTP_STALL_SECONDS, HTTP_STREAMS};
use ringd_server::limits::CONNECTIONS_PER_CORE;
use ringd_server::limits::WRITES_IN_FLIGHT_MAX;
use ringd_state_machine::state_table::{ClusterRole, MemberState, MemberStates, Operation, Permit};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Pages on which nearly every flag is one of ringd's.
const ABOUT_FLAGS: &[&str] = &[
    "docs/operating/clusters.md",
    "docs/reference/compatibility.md",
    "docs/reference/configuration.md",
    "docs/reference/limits.md",
    "docs/operating/monitoring.md",
    "docs/operating/tls.md",
    "docs/operating/sizing.md",
];
/// Flags on the `ABOUT_FLAGS` pages that are not ringd server flags.
const OTHER_FLAGS: &[&str] = &[
    "etcd-servers-overrides",
    "help",
    "rev",
    // This one belongs to the gateway.
    "retry-delay",
    // etcd has removed these, and ringd accepts only the value that turns them off.
    "enable-v2",
    "proxy",
];

fn read(page: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(page);
    fs::read_to_string(path).unwrap_or_else(|error| panic!("failed to read {page}: {error}"))
}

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
fn all_rpcs_are_listed() {
    let rows = rows("docs/reference/compatibility.md");
    let listed = rows
        .iter()
        .filter(|row| row[0].starts_with('`') && row[0].contains('.'));
    let listed: BTreeSet<(&str, &str)> = listed
        .flat_map(|row| row[1].split(", ").map(|name| (row[0].trim_matches('`'), name)))
        .collect();
    let served: BTreeSet<(&str, &str)> = Method::ALL.iter().map(|method| method.path()).collect();
    assert_eq!(listed, served);
}

#[test]
fn all_gates_are_listed_with_their_defaults() {
    let rows = rows("docs/reference/configuration.md");
    for (gate, _, is_enabled) in FeatureGates::default()
        .all()
        .filter(|(name, ..)| !name.starts_with("All"))
    {
        let row = rows.iter().find(|row| row[0] == format!("`{gate}`"));
        assert_eq!(row.map(|row| &row[1]), Some(&is_enabled.to_string()), "{gate}");
    }
}

#[test]
fn limits_are_as_listed() {
    let rows = rows("docs/reference/limits.md");
    for (name, limit) in [
        ("pending proposals", PROPOSALS_PENDING_MAX),
        ("writes in flight, all clients", WRITES_IN_FLIGHT_MAX),
        ("connections per serve core", CONNECTIONS_PER_CORE),
        ("concurrent streams per connection", HTTP_STREAMS),
        ("metadata per call", HTTP_HEADER_LIST_BYTES / 1024),
        ("pending keep-alives", STREAM_REQUESTS_MAX),
        ("requests waiting for the log core, per serve core", API_WAITING),
        ("a response that the client does not read", HTTP_STALL_SECONDS as usize),
        ("a long-running read", PIN_AGE_MAX.as_secs() as usize / 60),
        ("file descriptors", DESCRIPTORS_RESERVED as usize),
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

/// Any code span that begins with `--` counts as a flag.
#[test]
fn documented_flags_exist() {
    let mut unknown = BTreeSet::new();
    for page in ABOUT_FLAGS {
        let text = read(page);
        let code_spans = text.split('`').skip(1).step_by(2);
        for flag in code_spans.filter_map(|span| span.strip_prefix("--")) {
            let name = flag.split(['=', ' ']).next().unwrap_or_default();
            if !FLAGS.iter().any(|flag| flag.name == name) && !OTHER_FLAGS.contains(&name) {
                unknown.insert(format!("{page}: --{name}"));
            }
        }
    }
    assert!(unknown.is_empty(), "{unknown:#?}");
}

#[test]
fn table_of_states_matches_the_code() {
    let rows = rows("docs/internals/safety.md");
    for state in MemberState::ALL {
        let letter = state.letter().to_string();
        assert!(rows.iter().any(|row| row[0] == letter), "{state:?} is not listed");
    }
    let mut listed = Vec::new();
    for row in rows.iter().filter(|row| row[0].starts_with('`')) {
        for operation in row[0].split(", ") {
            listed.push([operation.to_string(), row[1].clone(), row[2].clone()]);
        }
    }
    let mut expected = Vec::new();
    for &operation in Operation::ALL {
        let (mut refused, mut delayed) = (Vec::new(), Vec::new());
        for &state in MemberState::ALL {
            match MemberStates::from(state).permit(operation) {
                Permit::Allowed => {}
                Permit::Delayed => delayed.push(state.letter().to_string()),
                Permit::Refused => refused.push(state.letter().to_string()),
            }
        }
        let roles = ClusterRole::ALL.into_iter().filter(|role| !role.allows(operation));
        refused.extend(roles.map(|role| role.name().to_string()));
        if !refused.is_empty() || !delayed.is_empty() {
            expected.push([format!("`{operation:?}`"), refused.join(", "), delayed.join(", ")]);
        }
    }
    listed.sort();
    expected.sort();
    assert_eq!(listed, expected);
}
