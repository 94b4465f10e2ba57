//! Latencies, rates and resource usage: over the whole measurement, and as a time series.

use super::options::Options;
use super::{APISERVERS, Nanos, SECOND};
use crate::process::resident_bytes;
use crate::resource::KubeResourceKind;
use crate::usage::{CpuSample, histogram, micros_at, percentiles};
use hdrhistogram::Histogram;
use serde_json::{Value, json};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// The latencies of the requests that were due in a period, and the number that completed in it.
pub struct LatencyStats {
    latency_ns: Histogram<u64>,
    completed: u64,
}

impl LatencyStats {
    pub fn new() -> LatencyStats {
        LatencyStats {
            latency_ns: histogram(),
            completed: 0,
        }
    }

    pub fn record(&mut self, period: &Range<Nanos>, due: Nanos, now: Nanos) {
        self.completed += u64::from(period.contains(&now));
        if period.contains(&due) {
            self.latency_ns.saturating_record(now.saturating_sub(due));
        }
    }

    pub fn report(&self, seconds: f64) -> Value {
        let mut report = percentiles(&self.latency_ns);
        report["rate"] = json!(self.completed as f64 / seconds);
        report
    }
}

pub struct Metrics {
    /// The measured period. Its end moves if a relist outlasts it or the run is aborted.
    pub period: Range<Nanos>,
    /// The writes and the delays of their events, indexed by [`KubeResourceKind`].
    writes: [LatencyStats; 4],
    event_delays: [LatencyStats; 4],
    gets: LatencyStats,
    /// Latencies of the node heartbeats and watch events since the last point of the time series.
    recent_heartbeats: Histogram<u64>,
    recent_events: Histogram<u64>,
    /// The first and the latest sample of the measured period.
    samples: Option<(CpuSample, CpuSample)>,
    series: Vec<Value>,
    /// Whether `--abort-p99` applied at the last point of the time series.
    pub has_missed_p99: bool,
}

impl Metrics {
    pub fn new(period: Range<Nanos>) -> Metrics {
        Metrics {
            period,
            writes: KubeResourceKind::ALL.map(|_| LatencyStats::new()),
            event_delays: KubeResourceKind::ALL.map(|_| LatencyStats::new()),
            gets: LatencyStats::new(),
            recent_heartbeats: histogram(),
            recent_events: histogram(),
            samples: None,
            series: Vec::new(),
            has_missed_p99: false,
        }
    }

    pub fn record_write(&mut self, resource: KubeResourceKind, due: Nanos, now: Nanos) {
        self.writes[resource as usize].record(&self.period, due, now);
        if resource == KubeResourceKind::Leases {
            self.recent_heartbeats.saturating_record(now.saturating_sub(due));
        }
    }

    pub fn record_get(&mut self, due: Nanos, now: Nanos) {
        self.gets.record(&self.period, due, now);
    }

    pub fn record_event(&mut self, resource: KubeResourceKind, due: Nanos, now: Nanos) {
        self.event_delays[resource as usize].record(&self.period, due, now);
        self.recent_events.saturating_record(now.saturating_sub(due));
    }

    /// Adds a point to the time series if one is due. The last one is due at the end of the measured period.
    pub fn sample(&mut self, options: &Options, began: Instant, now: Nanos) -> io::Result<()> {
        let instant = |at| began + Duration::from_nanos(at);
        let due = match self.samples {
            None => self.period.start,
            Some((_, latest)) if latest.at >= instant(self.period.end) && !self.series.is_empty() => return Ok(()),
            Some(_) => {
                let offset = (self.series.len() + 1) as f64 * SECOND;
                self.period.end.min(self.period.start + offset as Nanos)
            }
        };
        if now < due {
            return Ok(());
        }
        let sample = CpuSample::take(options.process, instant(now))?;
        let first = self.samples.map_or(sample, |(first, _)| first);
        if let Some((_, previous)) = self.samples.replace((first, sample)) {
            let usage = sample.since(&previous);
            let mut point = usage.busy();
            point["t"] = json!((now - self.period.start) as f64 / SECOND);
            for (name, recent) in [("heartbeat", &self.recent_heartbeats), ("event", &self.recent_events)] {
                let p99_us = (!recent.is_empty()).then(|| micros_at(recent, 0.99));
                point[format!("{name}_p99_us")] = json!(p99_us);
                point[format!("{name}_rate")] = json!(recent.len() as f64 / usage.seconds);
            }
            let resident = options.process.map(resident_bytes).transpose()?;
            point["rss_bytes"] = json!(resident.map(|(total, _)| total));
            point["data_bytes"] = json!(options.data_dir.as_deref().map(directory_bytes));
            self.series.push(point);
            self.has_missed_p99 = options.abort_p99 > 0.0 && self.misses_p99(options);
        }
        self.recent_heartbeats.reset();
        self.recent_events.reset();
        Ok(())
    }

    /// Whether more than a hundredth of all planned heartbeats, or of all planned events, have already been too slow.
    fn misses_p99(&self, options: &Options) -> bool {
        let limit = (options.abort_p99 * SECOND) as Nanos;
        let slow = |stats: &LatencyStats| stats.latency_ns.count_between(limit, u64::MAX) as f64;
        let allowed = |resource: KubeResourceKind| options.write_rate(resource) * options.seconds / 100.0;
        let slow_events: f64 = self.event_delays.iter().map(slow).sum();
        let allowed_per_watch: f64 = KubeResourceKind::ALL.into_iter().map(allowed).sum();
        slow(&self.writes[KubeResourceKind::Leases as usize]) > allowed(KubeResourceKind::Leases)
            || slow_events > allowed_per_watch * APISERVERS as f64
    }

    pub fn report(&self, options: &Options) -> io::Result<Value> {
        let seconds = (self.period.end - self.period.start).max(1) as f64 / SECOND;
        let mut report = self
            .samples
            .map_or_else(|| json!({}), |(first, last)| last.since(&first).busy());
        let mut all_events = LatencyStats::new();
        for resource in KubeResourceKind::ALL {
            let events = &self.event_delays[resource as usize];
            all_events
                .latency_ns
                .add(&events.latency_ns)
                .map_err(io::Error::other)?;
            all_events.completed += events.completed;
            report[resource.name()] = self.writes[resource as usize].report(seconds);
            report[resource.name()]["target_rate"] = json!(options.write_rate(resource));
            report[resource.name()]["event_delay"] = events.report(seconds);
        }
        report["event_delay"] = all_events.report(seconds);
        report["gets"] = self.gets.report(seconds);
        let calls: u64 = self
            .writes
            .iter()
            .chain([&self.gets])
            .map(|stats| stats.completed)
            .sum();
        report["rate"] = json!(calls as f64 / seconds);
        report["seconds"] = json!(seconds);
        for field in ["rss_bytes", "data_bytes"] {
            report[field] = json!(self.series.iter().filter_map(|point| point[field].as_u64()).max());
        }
        report["client_rss_bytes"] = json!(resident_bytes(std::process::id())?.0);
        report["series"] = json!(self.series);
        Ok(report)
    }
}

/// The disk space of the files below a directory. Files that disappear meanwhile count as empty.
fn directory_bytes(path: &Path) -> u64 {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_bytes(&entry.path()),
        // A file with several names counts once.
        Ok(metadata) => metadata.blocks() * 512 / metadata.nlink().max(1),
        Err(_) => 0,
    });
    bytes.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_response_counts_for_latency_but_not_for_the_rate() {
        let mut stats = LatencyStats::new();
        for (due, now) in [(50, 150), (150, 160), (190, 1190)] {
            stats.record(&(100..200), due, now);
        }
        let report = stats.report(1.0);
        assert_eq!(
            [&report["calls"], &report["rate"], &report["max_us"]],
            [&json!(2), &json!(2.0), &json!(1.0)]
        );
    }
}
