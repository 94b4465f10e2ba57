//! The metrics of the quotas by prefix. They exist only while there are quotas, and only for the fullest prefixes.
//!
//! A scrape needs no login, and the match of a `*` is part of a key. So a matched prefix is named only if
//! `--metrics-prefixes` lists it. The fullest of the unlisted prefixes appears under the quota's own prefix.

use crate::counters::KeyPrefixMetrics;
use ringd_keys::printable;
use ringd_log_core::mailbox::messages::QuotaReport;
use ringd_metrics::MetricType::{Counter, Gauge};
use ringd_metrics::MetricsText;
use ringd_proto::ringdpb::{Quota, QuotaPrefixUsage};
use std::collections::BTreeSet;

pub(super) fn put(text: &mut MetricsText, report: &QuotaReport, listed: Option<&KeyPrefixMetrics>) {
    if report.quotas.is_empty() {
        return;
    }
    let quotas = || (report.quotas.iter()).filter_map(|status| Some((status.quota.as_ref()?, status)));
    let mut family = |name, help, value: fn(&Quota, &QuotaPrefixUsage) -> Option<u64>| {
        text.family(name, Gauge, help);
        for (quota, status) in quotas() {
            let pattern = printable(&quota.prefix);
            let mut seen = BTreeSet::new();
            for usage in &status.fullest {
                let is_listed = listed.is_some_and(|listed| listed.lists(&usage.prefix));
                let prefix = if is_listed { &usage.prefix } else { &quota.prefix };
                if let Some(value) = value(quota, usage).filter(|_| seen.insert(prefix)) {
                    text.series(&[("prefix", &printable(prefix)), ("quota", &pattern)], value as f64);
                }
            }
        }
    };
    let help = "Bytes of the live keys and values under a prefix that has a quota.";
    family("ringd_quota_used_bytes", help, |_, usage| Some(usage.bytes));
    let help = "Live keys under a prefix that has a quota.";
    family("ringd_quota_used_keys", help, |_, usage| Some(usage.keys));
    let help = "The limit on ringd_quota_used_bytes, if there is one.";
    family("ringd_quota_limit_bytes", help, |quota, _| {
        Some(quota.max_bytes).filter(|max| *max > 0)
    });
    let help = "The limit on ringd_quota_used_keys, if there is one.";
    family("ringd_quota_limit_keys", help, |quota, _| {
        Some(quota.max_keys).filter(|max| *max > 0)
    });
    let help = "Writes that a quota has refused. Every member counts those of the whole cluster.";
    text.family("ringd_quota_refused_writes_total", Counter, help);
    for (quota, status) in quotas() {
        text.series(&[("quota", &printable(&quota.prefix))], status.refusals as f64);
    }
    let help = "Members that are kept out of the cluster because they cannot enforce quotas.";
    text.single(
        "ringd_quota_unsupported_members",
        Gauge,
        help,
        report.unsupported.len() as f64,
    );
}
