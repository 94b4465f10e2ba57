//! Reports the quotas by prefix and their use.

use super::LogCore;
use crate::limits::{QUOTA_METRICS_PREFIXES_MAX, QUOTA_METRICS_REUSE};
use crate::log_core::mailbox::messages::QuotaReport;
use ringd_proto::ringdpb::QuotaStatus;
use ringd_state_machine::state::features::StoredFeature;
use std::time::Duration;

/// The usage that the last scrape found. Reusing it bounds the share of the log core that scrapes can take.
#[derive(Default)]
pub(super) struct ScrapedUsage {
    quotas: Vec<QuotaStatus>,
    expires: Duration,
}

impl ScrapedUsage {
    fn get(&mut self, now: Duration, find: impl FnOnce() -> Vec<QuotaStatus>) -> Vec<QuotaStatus> {
        if now >= self.expires {
            self.quotas = find();
            let visited: u64 = self.quotas.iter().map(|status| status.prefixes).sum();
            self.expires = now + QUOTA_METRICS_REUSE * u32::try_from(visited).unwrap_or(u32::MAX);
        }
        self.quotas.clone()
    }
}

impl LogCore {
    /// The quotas with the `limit` fullest prefixes that overlap `within`, and which members support them.
    pub fn quota_report(&self, within: &[u8], limit: usize) -> QuotaReport {
        self.with_support(self.state.quotas().report(within, limit))
    }

    /// The report for `/metrics`.
    pub(super) fn scraped_quota_report(&mut self, now: Duration) -> QuotaReport {
        let find = || self.state.quotas().report(b"", QUOTA_METRICS_PREFIXES_MAX);
        let quotas = self.scraped_quotas.get(now, find);
        self.with_support(quotas)
    }

    fn with_support(&self, quotas: Vec<QuotaStatus>) -> QuotaReport {
        QuotaReport {
            quotas,
            supporters: self.supporters(StoredFeature::Quotas),
            unsupported: self.members_without(StoredFeature::Quotas),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scrapes_share_a_report_in_proportion_to_its_cost() {
        let mut scraped = ScrapedUsage::default();
        let mut scrape = |ms, prefixes| {
            let status = QuotaStatus {
                prefixes,
                ..Default::default()
            };
            scraped.get(Duration::from_millis(ms), || vec![status])[0].prefixes
        };
        let found = [scrape(0, 5), scrape(1, 1_000_000), scrape(10_000, 7), scrape(10_001, 8)];
        assert_eq!(found, [5, 1_000_000, 1_000_000, 8]);
    }
}
