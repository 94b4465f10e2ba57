//! Reports the quotas by prefix and their use, the state of a standby cluster, and the scrubber's targets.

use super::LogCore;
use crate::limits::{QUOTA_METRICS_PREFIXES_MAX, QUOTA_METRICS_REUSE};
use crate::log_core::mailbox::messages::{QuotaQuery, QuotaReport, StandbyReport};
use crate::log_core::mailbox::scrub::ScrubTargets;
use ringd_proto::ringdpb::QuotaStatus;
use ringd_state_machine::state::features::{ClusterFeature, StoredFeature};
use ringd_state_machine::state_table::Operation;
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

    pub(super) fn query_quotas(&mut self, query: QuotaQuery, now: Duration) -> QuotaReport {
        if let QuotaQuery::List { within, limit } = query {
            return self.quota_report(&within, limit);
        }
        let find = || self.state.quotas().report(b"", QUOTA_METRICS_PREFIXES_MAX);
        let quotas = self.scraped_quotas.get(now, find);
        self.with_support(quotas)
    }

    fn with_support(&self, quotas: Vec<QuotaStatus>) -> QuotaReport {
        QuotaReport {
            quotas,
            supporters: self.support().supporters(StoredFeature::Quotas),
            unsupported: self.support().members_without(StoredFeature::Quotas),
        }
    }

    /// The state of a standby cluster and of fences, and which members support it.
    pub fn standby_report(&self, with_accounts: bool) -> StandbyReport {
        StandbyReport {
            state: self.state.standby().state().clone(),
            supporters: self.support().supporters(StoredFeature::Standby),
            fence_copiers: self.support().supporters(ClusterFeature::CopiedFences),
            space: self.space.report(&self.state, &self.checkpoints),
            unsupported: self.support().members_without(StoredFeature::Standby),
            accounts: with_accounts.then(|| self.state.accounts().export()),
        }
    }

    /// The scrubber's targets; `None` while the member is not ready, or its files are being replaced.
    pub fn scrub_targets(&self) -> Option<ScrubTargets> {
        self.may(Operation::Scrub).then(|| ScrubTargets {
            page_file: self.pages().path().to_path_buf(),
            commit: self.pages().unpinned_commit(),
            wal: self.replica.wal_ref().durable_segments(),
        })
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
