//! The `control-plane` scenario: the requests and watches of the three apiservers of a Kubernetes cluster.
//!
//! One thread sends every request at the time it is due and verifies every event. It keeps 16 bytes per object, and
//! computes values from the object's number and version when they are sent.

mod audit;
mod compactor;
mod event_leases;
mod faulty;
mod metrics;
mod options;
mod resource;
mod run;
mod store;
mod traffic;
mod watch_cache;

use options::Options;
pub use options::USAGE;
use serde_json::Value;
use std::process::ExitCode;

pub const SCENARIO: &str = "control-plane";
const APISERVERS: usize = 3;

/// Nanoseconds since the load began.
type Nanos = u64;
const SECOND: f64 = 1e9;

/// The tag of a call in flight.
#[derive(Clone, Copy)]
enum InFlightCallTag {
    Write(traffic::ScheduledWrite),
    Get(traffic::ScheduledGet),
    /// A watch or a page of the list, for the watch cache with this index.
    WatchCache(usize),
    /// A lease for the Events of this apiserver.
    Grant(usize),
    Compactor,
}

pub fn main(arguments: impl Iterator<Item = String>) -> ExitCode {
    let options = match Options::parse(arguments) {
        Ok(options) => options,
        Err(error) => {
            eprintln!("ringd-bench: {error}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    match run::run(&options) {
        Ok(report) => {
            eprint!("{}", summary(&report));
            println!("{report}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("ringd-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Formats a report as text, one metric per line.
fn summary(report: &Value) -> String {
    let mut text = String::new();
    let latencies = [
        ("/heartbeats", "heartbeats"),
        ("/nodes", "Node updates"),
        ("/pods", "pod writes"),
        ("/events", "Event creations"),
        ("/gets", "gets"),
        ("/event_delay", "watch events"),
        ("/relist/heartbeats", "heartbeats in the relist"),
    ];
    for (path, name) in latencies {
        let field = |field: &str| report.pointer(path)?[field].as_f64();
        if let [Some(rate), Some(p50), Some(p99), Some(max)] = ["rate", "p50_us", "p99_us", "max_us"].map(field) {
            let [p50, p99, max] = [p50, p99, max].map(|micros| micros / 1e3);
            text += &format!("{name:34}{rate:.0}/s, p50 {p50:.1} ms, p99 {p99:.1} ms, max {max:.1} ms\n");
        }
    }
    if let Some(seconds) = report["relist"]["seconds"].as_f64() {
        text += &format!("{:34}{} keys in {seconds:.1} s\n", "relist", report["relist"]["keys"]);
    }
    text += &crate::objects::usage::counters_summary(report);
    for (name, client) in report["faulty"].as_object().into_iter().flatten() {
        text += &format!("{name:34}{client}\n");
    }
    if let Some(reason) = report["aborted"].as_str() {
        text += &format!("{:34}{reason}\n", "aborted");
    }
    text
}
