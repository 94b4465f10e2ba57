//! Reports the member's status, the quotas by prefix, the state of a standby cluster, and the scrubber's targets.

use super::LogCore;
use crate::assembly::presence::MemberReport;
use crate::counters::LogCoreCounters;
use crate::limits::QUOTA_METRICS_PREFIXES_MAX;
use crate::mailbox::messages::{QuotaQuery, QuotaReport, StandbyReport, Status};
use crate::mailbox::scrub::ScrubTargets;
use crate::space;
use crate::write_time::Progress;
use ringd_proto::etcdserverpb::AlarmType;
use ringd_proto::ringdpb::QuotaStatus;
use ringd_state_machine::state::features::{ClusterFeature, StoredFeature};
use ringd_state_machine::state_table::Operation;
use std::time::Duration;

/// Scrapes reuse a report of the quotas for this long, multiplied by the prefixes that the log core visited to make it.
/// A visit takes far less time, so scrapes take a small share of the log core.
const QUOTA_METRICS_REUSE: Duration = Duration::from_micros(10);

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
    /// Accounts for the time since the previous loop iteration began, whose work ended at `worked_until`. Call it
    /// before each iteration takes its input. `cpu_wait` is called rarely, and gives the wait since its previous call.
    pub fn account_time(&mut self, worked_until: Duration, now: Duration, cpu_wait: impl FnOnce() -> Duration) {
        let node = self.cx.replica.node_ref();
        let writes = self.requests.writes();
        let (in_flight, ended) = writes.admitted();
        let progress = Progress {
            queued: writes.queued().0,
            in_flight,
            ended,
            last_index: node.last_index(),
            persisted_index: node.persisted_index(),
            commit_index: node.commit_index(),
            applied_index: self.cx.state.applied_index(),
            has_peers: !node.is_only_member(),
        };
        if let Some(part) = self.write_time.advance(progress, worked_until, now, cpu_wait) {
            self.raft_status().set_largest_write_part(part);
        }
    }

    pub(super) fn status(&mut self, now: Duration) -> Status {
        self.membership
            .update_fitness(&mut self.cx, &self.health, &mut self.storage);
        let counters = LogCoreCounters {
            log_bytes: self.log_bytes(),
            group_commits: self.cx.replica.group_commits().clone(),
            ..self.cx.counters.clone()
        };
        let checkpoints = self.storage.checkpoints();
        let (size, size_in_use) = space::sizes(checkpoints);
        let mut alarms = self.cx.state.alarms().list(AlarmType::None as i32);
        alarms.extend(self.health.repair().corruption().pending(self.cx.state.alarms()));
        let members = self.cx.state.members();
        let node = self.cx.replica.node_ref();
        Status {
            write_time: self.write_time.recent(now),
            write_window_bytes: self.requests.writes().window_bytes(),
            queued_write_bytes: self.requests.writes().queued().1,
            load_percent: self.background().load_percent(),
            // During a brief election, report the published leader, by which the serve cores still admit calls.
            leader: match self.cx.leader() {
                0 => self.raft_status().leader(),
                leader => leader,
            },
            is_leader: node.is_leader() && !self.is_outdated(),
            is_established_leader: self.membership.leadership().is_established_leader(),
            is_learner: node.conf_state().learners.contains(&node.id()),
            is_checkpoint_current: checkpoints.is_current(&self.cx.state),
            is_compacting: self.cx.state.compaction_target().is_some() && self.may(Operation::Compact),
            commit_index: node.commit_index(),
            term: node.term(),
            applied_index: self.cx.state.applied_index(),
            data_bytes: space::data_bytes(&self.cx.state, checkpoints),
            is_history_disposable: self.storage.space().history.is_disposable(),
            size,
            size_in_use,
            uncompressed_size: checkpoints.uncompressed_size(&self.cx.state),
            alarms,
            members: members.iter().cloned().collect(),
            features: self.membership.features().usable(members),
            role: self.cx.state.standby().role(),
            is_stale: self.cx.state.standby().is_stale(now),
            membership: self.membership.autopilot().status(members),
            cluster_version: members.version().map(str::to_string),
            downgrade: members.downgrade().cloned(),
            auth_revision: self.cx.state.accounts().revision(),
            account_bytes: self.cx.state.accounts().stored_bytes(),
            leases: self.cx.state.lessor().len(),
            keys: self.cx.state.keys().keys(),
            pending: self.pending(),
            compaction_age: counters.compacted_at.map(|at| now.saturating_sub(at)),
            shortage: self.storage.space().shortage().cloned(),
            stall: self.storage.stall().cause().cloned(),
            lineage_obstacle: self.cx.lineage_obstacle().map(str::to_string),
            impairment: self.health.impairment(),
            repair: self.health.repair().self_repair().status(node, now),
            repairs: self.health.repair().self_repair().count(),
            is_outvoted: self.health.repair().divergence().is_outvoted(),
            data_differs: self.health.repair().divergence().is_raised,
            is_over_quota: self.storage.space().is_over_quota(now),
            is_ready: self.is_ready(),
            raft: node.status(),
            memory: self.memory(),
            counters,
        }
    }

    /// This member's response to a peer's probe.
    pub fn member_report(&self) -> MemberReport {
        self.membership.member_report(&self.cx, &self.health)
    }

    /// The quotas with the `limit` fullest prefixes that overlap `within`, and which members support them.
    pub fn quota_report(&self, within: &[u8], limit: usize) -> QuotaReport {
        self.with_support(self.cx.state.quotas().report(within, limit))
    }

    pub(super) fn query_quotas(&mut self, query: QuotaQuery, now: Duration) -> QuotaReport {
        if let QuotaQuery::List { within, limit } = query {
            return self.quota_report(&within, limit);
        }
        let find = || self.cx.state.quotas().report(b"", QUOTA_METRICS_PREFIXES_MAX);
        let quotas = self.scraped_quotas.get(now, find);
        self.with_support(quotas)
    }

    fn with_support(&self, quotas: Vec<QuotaStatus>) -> QuotaReport {
        let support = self.membership.support(&self.cx);
        QuotaReport {
            quotas,
            supporters: support.supporters(StoredFeature::Quotas),
            unsupported: support.members_without(StoredFeature::Quotas),
        }
    }

    /// The state of a standby cluster and of fences, and which members support it.
    pub fn standby_report(&self, with_accounts: bool) -> StandbyReport {
        let support = self.membership.support(&self.cx);
        StandbyReport {
            state: self.cx.state.standby().state().clone(),
            supporters: support.supporters(StoredFeature::Standby),
            fence_copiers: support.supporters(ClusterFeature::CopiedFences),
            allowance_resetters: support.supporters(ClusterFeature::AllowanceReset),
            space: self.storage.space_report(&self.cx),
            unsupported: support.members_without(StoredFeature::Standby),
            accounts: with_accounts.then(|| self.cx.state.accounts().export()),
        }
    }

    /// The scrubber's targets; `None` while the member is not ready, or its files are being replaced.
    pub fn scrub_targets(&self) -> Option<ScrubTargets> {
        self.may(Operation::Scrub).then(|| ScrubTargets {
            page_file: self.pages().path().to_path_buf(),
            commit: self.pages().unpinned_commit(),
            wal: self.cx.replica.wal_ref().durable_segments(),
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
