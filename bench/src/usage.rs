//! The resources that server and load generator use between two moments, and the figures derived from them.

use crate::process::{ServerProcessIds, cpu_time, resident_bytes};
use hdrhistogram::Histogram;
use serde_json::{Value, json};
use std::io;
use std::time::{Duration, Instant};

/// The highest latency that a histogram can distinguish.
const LATENCY_NS_MAX: u64 = 600_000_000_000;

#[derive(Clone, Copy)]
pub struct CpuSample {
    pub at: Instant,
    client: Duration,
    server: Option<Duration>,
}

/// The time and the CPU times between two samples, in seconds.
pub struct CpuUsage {
    pub seconds: f64,
    client: f64,
    server: Option<f64>,
}

impl CpuSample {
    pub fn take(server: Option<ServerProcessIds>, at: Instant) -> io::Result<CpuSample> {
        let client = cpu_time(std::process::id())?;
        let server = server.map(cpu_time).transpose()?;
        Ok(CpuSample { at, client, server })
    }

    pub fn since(&self, start: &CpuSample) -> CpuUsage {
        let used = |(end, start): (Duration, Duration)| end.saturating_sub(start).as_secs_f64();
        CpuUsage {
            seconds: (self.at - start.at).as_secs_f64().max(1e-9),
            client: used((self.client, start.client)),
            server: self.server.zip(start.server).map(used),
        }
    }
}

impl CpuUsage {
    /// The utilization, in fractions of one CPU.
    pub fn busy(&self) -> Value {
        json!({"client_busy": self.client / self.seconds, "server_busy": self.server.map(|cpu| cpu / self.seconds)})
    }

    pub fn report(&self, calls: u64, latency_ns: &Histogram<u64>) -> Value {
        let mut report = percentiles(latency_ns);
        report["calls"] = json!(calls);
        report["seconds"] = json!(self.seconds);
        report["rate"] = json!(calls as f64 / self.seconds);
        report["client_cpu_us"] = json!(self.client * 1e6 / calls.max(1) as f64);
        report["client_busy"] = json!(self.client / self.seconds);
        report["server_cpu_us"] = json!(self.server.map(|cpu| cpu * 1e6 / calls.max(1) as f64));
        report
    }
}

pub struct ResourceUsageSample {
    cpu: CpuSample,
    resident: Option<(u64, u64)>,
}

impl ResourceUsageSample {
    pub fn now(server: Option<ServerProcessIds>) -> io::Result<ResourceUsageSample> {
        Ok(ResourceUsageSample {
            cpu: CpuSample::take(server, Instant::now())?,
            resident: server.map(resident_bytes).transpose()?,
        })
    }

    /// The JSON report for the `calls` calls that completed between the samples `self` and `end`.
    pub fn report(&self, end: &ResourceUsageSample, calls: u64, latency_ns: &Histogram<u64>) -> Value {
        let usage = end.cpu.since(&self.cpu);
        let mut report = usage.report(calls, latency_ns);
        if let Some((all, anonymous)) = end.resident {
            report["server_busy"] = usage.busy()["server_busy"].take();
            report["rss_bytes"] = json!(all);
            report["rss_anonymous_bytes"] = json!(anonymous);
        }
        report
    }
}

/// A latency histogram in nanoseconds, with three significant digits.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_NS_MAX, 3).expect("the bounds are valid")
}

pub fn micros_at(latency_ns: &Histogram<u64>, quantile: f64) -> f64 {
    latency_ns.value_at_quantile(quantile) as f64 / 1e3
}

pub fn percentiles(latency_ns: &Histogram<u64>) -> Value {
    json!({
        "calls": latency_ns.len(),
        "p50_us": micros_at(latency_ns, 0.5),
        "p90_us": micros_at(latency_ns, 0.9),
        "p99_us": micros_at(latency_ns, 0.99),
        "max_us": latency_ns.max() as f64 / 1e3,
    })
}

/// Formats a report as text, one metric per line.
pub fn summary(report: &Value) -> String {
    let mut text = String::new();
    let latencies = [
        ("", "latency"),
        ("/heartbeats", "heartbeat latency"),
        ("/event_delay", "event delay from submission"),
        ("/event_delay_after_ack", "event delay from acknowledgement"),
    ];
    for (path, name) in latencies {
        let ms = |field| Some(report.pointer(path)?[field].as_f64()? / 1e3);
        if let (Some(p50), Some(p99), Some(max)) = (ms("p50_us"), ms("p99_us"), ms("max_us")) {
            text += &format!("{name:34}p50 {p50:.1} ms, p99 {p99:.1} ms, max {max:.1} ms\n");
        }
    }
    text + &counters_summary(report)
}

/// The part of [`summary`] without latencies.
pub fn counters_summary(report: &Value) -> String {
    const MIB: f64 = (1 << 20) as f64;
    let mut text = String::new();
    let figures = [
        ("rate", "calls per second", 1.0),
        ("get_rate", "gets per second", 1.0),
        ("event_rate", "watch events per second", 1.0),
        ("key_rate", "keys per second", 1.0),
        ("watches_cancelled", "watches cancelled", 1.0),
        ("refused", "requests refused", 1.0),
        ("compactions", "compactions", 1.0),
        ("server_cpu_us", "server CPU per call, µs", 1.0),
        ("rss_bytes", "server RSS, MiB", MIB),
        ("server_busy", "server CPU, % of a core", 0.01),
        ("client_busy", "load generator CPU, % of a core", 0.01),
    ];
    for (field, name, unit) in figures {
        if let Some(value) = report[field].as_f64() {
            text += &format!("{name:34}{:.0}\n", value / unit);
        }
    }
    text
}
