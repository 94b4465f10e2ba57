//! Space and load diagnostics: `ringctl usage`, `ringctl top`, the metrics by prefix, and the logs that name clients.

mod audit_identity;
mod audit_log;
mod audit_refusals;
mod flows;
mod request_logs;
mod top;
mod top_writes;
mod usage;

use serde_json::Value;
use support::exited::ProcessOutput;
use support::server::Server;

fn run(server: &Server, line: &str) -> ProcessOutput {
    ProcessOutput::of(server.ringctl(line))
}

/// The output of a command that must succeed.
fn printed(server: &Server, line: &str) -> String {
    let output = run(server, line);
    output.expect(0, &[]);
    output.output
}

fn json(server: &Server, line: &str) -> Value {
    let output = server
        .ringctl(&format!("{line} -w json"))
        .output()
        .expect("ringctl starts");
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

/// The object in a list whose `field` is `name`; null if there is none.
fn row<'a>(list: &'a Value, field: &str, name: &str) -> &'a Value {
    let mut rows = list.as_array().expect("a list").iter();
    rows.find(|row| row[field] == name).unwrap_or(&Value::Null)
}

fn metric(server: &Server, series: &str) -> Option<f64> {
    let page = server.metrics();
    let mut values = page
        .lines()
        .filter_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    values.next()?.parse().ok()
}

/// Enables authentication with `root:root`, and `ann:ann-secret`, who may use the keys below `/ann/`.
fn enable_auth(server: &Server) {
    for line in [
        "user add root:root",
        "user grant-role root root",
        "role add apps",
        "role grant-permission apps readwrite /ann/ --prefix",
        "user add ann:ann-secret",
        "user grant-role ann apps",
        "auth enable",
    ] {
        printed(server, line);
    }
}
