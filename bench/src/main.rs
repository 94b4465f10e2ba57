//! `ringd-bench`: generates load on one etcd server and prints the results as one JSON object. `scripts/bench` uses
//! it to compare servers.

mod channel;
mod control_plane;
mod flags;
mod flow;
mod kubernetes;
mod load;
mod noise;
mod objects;
mod scenario;
mod watch;
mod wire;

use load::{BackgroundLoadReport, Report, process, series};
use scenario::{Scenario, parse};
use serde_json::json;
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1).peekable();
    let name = arguments.peek().cloned().unwrap_or_default();
    let is_objects = objects::SCENARIOS.contains(&name.as_str());
    if arguments.any(|argument| argument == "--help") {
        let usage = match name.starts_with("watch") {
            true => watch::USAGE,
            false if name == control_plane::SCENARIO => control_plane::USAGE,
            false if name == flow::SCENARIO => flow::USAGE,
            false if is_objects => objects::USAGE,
            false => scenario::USAGE,
        };
        // The reader may have closed the pipe.
        let _ = writeln!(std::io::stdout(), "{usage}");
        return ExitCode::SUCCESS;
    }
    if name == control_plane::SCENARIO {
        return control_plane::main(std::env::args().skip(2));
    }
    if name == flow::SCENARIO {
        return flow::main(std::env::args().skip(2));
    }
    if is_objects {
        return objects::main(&name, std::env::args().skip(2));
    }
    if let Some(code) = watch::main() {
        return code;
    }
    let Scenario {
        options,
        threads,
        histogram,
    } = match parse(std::env::args().skip(1)) {
        Ok(scenario) => scenario,
        Err(error) => {
            eprintln!("ringd-bench: {error}\n{}", scenario::USAGE);
            return ExitCode::from(2);
        }
    };
    let outcome = load::run(&options, threads).and_then(|report| {
        println!("{}", describe(options.process, &report)?);
        if let Some(path) = &histogram {
            series::store(&report.latency_ns, path)?;
        }
        Ok(failures(&report))
    });
    let failures = outcome.unwrap_or_else(|error| vec![format!("{}: {error}", options.address)]);
    for failure in &failures {
        eprintln!("ringd-bench: {failure}");
    }
    if failures.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn describe(process: Option<process::ServerProcessIds>, report: &Report) -> std::io::Result<serde_json::Value> {
    let at = |share: f64| report.latency_ns.value_at_quantile(share) as f64 / 1e3;
    let per_call = |cpu: Duration| cpu.as_secs_f64() * 1e6 / report.measured.max(1) as f64;
    let resident = process.map(process::resident_bytes).transpose()?;
    let seconds = report.elapsed.as_secs_f64();
    let calls = report.finished + report.refused + report.given_up;
    let share = |part: u64| part as f64 / calls.max(1) as f64;
    let background = report
        .background
        .iter()
        .map(|part| (part.name.to_string(), describe_background(part, seconds)));
    let mut described = json!({
        "calls": report.measured,
        "seconds": seconds,
        "rate": report.measured as f64 / seconds,
        "bytes": report.bytes,
        "p50_us": at(0.5),
        "p90_us": at(0.9),
        "p99_us": at(0.99),
        "p999_us": at(0.999),
        "max_us": report.latency_ns.max() as f64 / 1e3,
        "server_cpu_us": report.server_cpu.map(per_call),
        "client_cpu_us": per_call(report.client_cpu),
        "client_busy": report.client_cpu.as_secs_f64() / seconds,
        "rss_bytes": resident.map(|(all, _)| all),
        "rss_anonymous_bytes": resident.map(|(_, anonymous)| anonymous),
        "failed": report.failed,
        "refused_share": share(report.refused),
        "given_up_share": share(report.given_up),
        "revision_rose": report.revisions.1 - report.revisions.0,
        "events": report.events,
        "drained_seconds": report.drained.map(|drained| drained.as_secs_f64()),
        "beside": background.collect::<serde_json::Map<_, _>>(),
        "latency": series::distribution(&report.latency_ns),
        "series": report.series.iter().map(series::PerSecondStats::to_json).collect::<Vec<_>>(),
    });
    if let Some((name, number)) = report.extra_metric {
        described[name] = json!(number);
    }
    Ok(described)
}

fn describe_background(part: &BackgroundLoadReport, seconds: f64) -> serde_json::Value {
    let at = |share: f64| part.latency_ns.value_at_quantile(share) as f64 / 1e3;
    json!({
        "calls": part.measured,
        "rate": part.measured as f64 / seconds,
        "byte_rate": part.bytes as f64 / seconds,
        "p50_us": at(0.5),
        "p99_us": at(0.99),
        "max_us": part.latency_ns.max() as f64 / 1e3,
    })
}

/// The failed checks that invalidate the benchmark's results.
fn failures(report: &Report) -> Vec<String> {
    let mut failures = Vec::new();
    if report.failed > 0 {
        failures.push(format!("{} of {} calls failed", report.failed, report.finished));
    }
    let increase = report.revisions.1 - report.revisions.0;
    if !(0..=report.unknown as i64).contains(&(increase - report.expected as i64)) {
        failures.push(format!(
            "the revision increased by {increase}, but {} writes were acknowledged",
            report.expected
        ));
    }
    if report.measured == 0 && report.given_up == 0 {
        failures.push("no call completed".into());
    }
    failures
}
