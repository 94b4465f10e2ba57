//! The resources that server and load generator use between two moments, and the figures derived from them.

use super::options::Options;
use crate::load::process::{cpu_time, disk_bytes, resident_bytes};
use hdrhistogram::Histogram;
use serde_json::{Value, json};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

pub struct ResourceUsageSample {
    at: Instant,
    client_cpu: Duration,
    server: Option<ServerResourceUsage>,
    device_written: Option<u64>,
}

struct ServerResourceUsage {
    cpu: Duration,
    /// Disk bytes read and written; `None` without permission to see them.
    disk: Option<(u64, u64)>,
    resident: (u64, u64),
}

impl ResourceUsageSample {
    pub fn now(options: &Options) -> io::Result<ResourceUsageSample> {
        let server = |process| {
            io::Result::Ok(ServerResourceUsage {
                cpu: cpu_time(process)?,
                disk: disk_bytes(process).ok(),
                resident: resident_bytes(process)?,
            })
        };
        Ok(ResourceUsageSample {
            at: Instant::now(),
            client_cpu: cpu_time(std::process::id())?,
            server: options.process.map(server).transpose()?,
            device_written: options.device_of.as_deref().and_then(device_written_bytes),
        })
    }

    /// The JSON report for the `calls` calls that completed between the samples `self` and `end`.
    pub fn report(&self, end: &ResourceUsageSample, calls: u64, latency_ns: &Histogram<u64>) -> Value {
        let (seconds, per_call) = ((end.at - self.at).as_secs_f64(), 1.0 / calls.max(1) as f64);
        let client_cpu = end.client_cpu.saturating_sub(self.client_cpu).as_secs_f64();
        let mut report = percentiles(latency_ns);
        report["calls"] = json!(calls);
        report["seconds"] = json!(seconds);
        report["rate"] = json!(calls as f64 / seconds);
        report["client_cpu_us"] = json!(client_cpu * 1e6 * per_call);
        report["client_busy"] = json!(client_cpu / seconds);
        if let (Some(start), Some(end)) = (self.device_written, end.device_written) {
            report["device_written_bytes_per_call"] = json!(end.saturating_sub(start) as f64 * per_call);
        }
        if let (Some(start), Some(end)) = (&self.server, &end.server) {
            let cpu = end.cpu.saturating_sub(start.cpu).as_secs_f64();
            report["server_cpu_us"] = json!(cpu * 1e6 * per_call);
            report["server_busy"] = json!(cpu / seconds);
            report["rss_bytes"] = json!(end.resident.0);
            report["rss_anonymous_bytes"] = json!(end.resident.1);
            if let (Some(start), Some(end)) = (start.disk, end.disk) {
                report["disk_read_bytes_per_call"] = json!(end.0.saturating_sub(start.0) as f64 * per_call);
                report["disk_written_bytes_per_call"] = json!(end.1.saturating_sub(start.1) as f64 * per_call);
            }
        }
        report
    }
}

/// Bytes that all processes have written to the block device under `path`; `None` if there is no such device.
/// A process's own counter can overstate buffered writes: it is charged a whole folio for dirtying one block of it.
fn device_written_bytes(path: &Path) -> Option<u64> {
    const SECTORS_WRITTEN: usize = 6;
    let device = std::fs::metadata(path).ok()?.dev();
    let stat = format!("/sys/dev/block/{}:{}/stat", libc::major(device), libc::minor(device));
    let text = std::fs::read_to_string(stat).ok()?;
    Some(text.split_whitespace().nth(SECTORS_WRITTEN)?.parse::<u64>().ok()? * 512)
}

pub fn percentiles(latency_ns: &Histogram<u64>) -> Value {
    json!({
        "calls": latency_ns.len(),
        "p50_us": latency_ns.value_at_quantile(0.5) as f64 / 1e3,
        "p90_us": latency_ns.value_at_quantile(0.9) as f64 / 1e3,
        "p99_us": latency_ns.value_at_quantile(0.99) as f64 / 1e3,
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
        ("key_rate", "keys per second", 1.0),
        ("watches_cancelled", "watches cancelled", 1.0),
        ("refused", "requests refused", 1.0),
        ("compactions", "compactions", 1.0),
        ("server_cpu_us", "server CPU per call, µs", 1.0),
        ("disk_written_bytes_per_call", "disk bytes written per call", 1.0),
        ("device_written_bytes_per_call", "device bytes written per call", 1.0),
        ("disk_read_bytes_per_call", "disk bytes read per call", 1.0),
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
