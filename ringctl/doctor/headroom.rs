//! What a member can run out of, and how much of it is used.

use super::probe::Probe;
use super::text::bytes;
use ringctl_online::metrics::Scrape;
use ringd_reactor::limits::{DESCRIPTORS_RESERVED, DESCRIPTORS_RESERVED_DIVISOR};
use serde::Serialize;
use std::fmt;

#[derive(Clone, Serialize)]
pub(crate) struct Usage {
    pub resource: String,
    /// `bytes`, `keys` or `files`.
    unit: &'static str,
    pub used: f64,
    pub limit: f64,
}

impl Usage {
    fn new(resource: impl Into<String>, unit: &'static str, used: f64, limit: f64) -> Usage {
        Usage {
            resource: resource.into(),
            unit,
            used,
            limit,
        }
    }

    pub(super) fn share(&self) -> f64 {
        if self.limit > 0.0 { self.used / self.limit } else { 1.0 }
    }

    /// The limit of a member that is nearest. Memory for requests is left out, since it is used only for moments.
    pub(super) fn nearest(probe: &Probe) -> Option<Usage> {
        let quota = probe.quota();
        let mut all = Vec::from_iter(quota.map(|quota| Usage::new("quota", "bytes", probe.quota_used(), quota)));
        if let Ok(metrics) = probe.metrics() {
            all.extend(Usage::of_disks(metrics));
            all.extend(Usage::of_memory(metrics, "index"));
            all.extend(Usage::of_descriptors(metrics));
            all.extend(Usage::of_prefixes(metrics));
        }
        all.into_iter().reduce(Usage::fuller)
    }

    /// The first of equals.
    fn fuller(self, other: Usage) -> Usage {
        if other.share() > self.share() { other } else { self }
    }

    pub(super) fn of_disks(metrics: &Scrape) -> Vec<Usage> {
        let pairs = metrics.pairs("ringd_disk_available_bytes", "ringd_disk_size_bytes");
        let mut disks = Vec::from_iter(pairs.map(|(available, size)| {
            let is_wal = available.label("directory").as_deref() == Some("wal");
            let resource = if is_wal { "WAL's disk" } else { "disk" };
            Usage::new(resource, "bytes", size - available.value, size)
        }));
        disks.dedup_by(|wal, data| wal.limit == data.limit && (wal.share() - data.share()).abs() < 0.001);
        disks
    }

    /// A share of `--memory-budget`, on the core that has least of it left.
    pub(super) fn of_memory(metrics: &Scrape, share: &str) -> Option<Usage> {
        let resource = match share {
            "index" => "key index".to_string(),
            share => format!("memory for {share}"),
        };
        let pairs = metrics.pairs("ringd_memory_used_bytes", "ringd_memory_limit_bytes");
        let pairs = pairs.filter(|(used, limit)| *limit > 0.0 && used.label("share").as_deref() == Some(share));
        let usages = pairs.map(|(used, limit)| Usage::new(&resource, "bytes", used.value, limit));
        usages.reduce(Usage::fuller)
    }

    pub(super) fn of_descriptors(metrics: &Scrape) -> Option<Usage> {
        let mut limit = metrics.value("process_max_fds").filter(|limit| *limit > 0.0)?;
        // ringd rejects clients before they take those that it needs itself.
        if metrics.value("ringd_core_turns_total").is_some() {
            limit -= DESCRIPTORS_RESERVED.min(limit as u64 / DESCRIPTORS_RESERVED_DIVISOR) as f64;
        }
        Some(Usage::new(
            "descriptors",
            "files",
            metrics.value("process_open_fds")?,
            limit,
        ))
    }

    pub(super) fn of_prefixes(metrics: &Scrape) -> Vec<Usage> {
        let mut usages = Vec::new();
        for (unit, used, limit) in [
            ("bytes", "ringd_quota_used_bytes", "ringd_quota_limit_bytes"),
            ("keys", "ringd_quota_used_keys", "ringd_quota_limit_keys"),
        ] {
            let pairs = metrics.pairs(used, limit);
            usages
                .extend(pairs.map(|(used, limit)| {
                    Usage::new(used.label("prefix").unwrap_or_default(), unit, used.value, limit)
                }));
        }
        usages
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let amounts = match self.unit {
            "bytes" => format!("{} of {}", bytes(self.used), bytes(self.limit)),
            unit => format!("{} of {} {unit}", self.used, self.limit),
        };
        write!(formatter, "{}: {amounts} ({:.0}%)", self.resource, 100.0 * self.share())
    }
}
