//! The `control-plane` scenario: the requests and watches of the three apiservers of a Kubernetes cluster.
//!
//! One thread sends every request at the time it is due and verifies every event. It keeps 16 bytes per object, and
//! computes values from the object's number and version when they are sent.

mod compactor;
mod event_leases;
mod metrics;
mod options;
mod run;
mod store;
mod traffic;
mod watch_cache;

use crate::audit::Nanos;
use crate::flags::{CommandError, parse, require};
use crate::objects::generator::PODS_MAX;
use crate::resource::{APISERVERS, KubeResourceKind};
use options::Options;
use serde_json::Value;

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

pub fn main(scenario: &str, arguments: &[String]) -> Result<(), CommandError> {
    let options: Options = parse(scenario, arguments, &[])?;
    require(matches!(options.endpoints.len(), 1 | 3), "--endpoints: one or three")?;
    require(
        options.objects(KubeResourceKind::Pods) <= PODS_MAX,
        format!("--nodes times --pods-per-node must be at most {PODS_MAX}"),
    )?;
    let report = run::run(&options)?;
    eprint!("{}", summary(&report));
    println!("{report}");
    Ok(())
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
    text += &crate::usage::counters_summary(report);
    if let Some(reason) = report["aborted"].as_str() {
        text += &format!("{:34}{reason}\n", "aborted");
    }
    text
}
