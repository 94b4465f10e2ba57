//! Keeps members that cannot enforce quotas from applying entries that depend on them (safety rule 36).
//!
//! A member's program is unknown when it is added. So while there are quotas, no raft message is exchanged with a
//! member until it has advertised them. The leader then confirms it in the log, so that members that restart need not
//! wait for that again. After the last quota is deleted, a member without support gets a snapshot in place of the
//! entries up to that one: it would accept the writes among them that a quota refused.

use super::LogCore;
use crate::limits::FEATURE_REPAIR_TICKS;
use crate::limits::quotas::{QUOTA_METRICS_PREFIXES_MAX, QUOTA_METRICS_REUSE};
use crate::log_core::mailbox::messages::QuotaReport;
use crate::proto::ringdpb::QuotaStatus;
use crate::state::features::ClusterFeature;
use crate::state::members::QuotaSupport;
use crate::state::prefix_quotas;
use raft::eraftpb::MessageType;
use std::collections::BTreeSet;
use std::time::Duration;

/// The member-local state of the checks on peers.
#[derive(Default)]
pub(super) struct QuotaGate {
    /// When the peers are checked next.
    next_check: Duration,
    /// The members whose exclusion was logged.
    reported: BTreeSet<u64>,
    /// An injected bug for canary tests: every member is sent everything.
    is_open: bool,
    scraped: ScrapedUsage,
}

/// The usage that the last scrape found. Reusing it bounds the share of the log core that scrapes can take.
#[derive(Default)]
struct ScrapedUsage {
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
    /// Injects a bug for canary tests.
    pub fn inject_open_quota_gate(&mut self) {
        self.quota_gate.is_open = true;
    }

    /// Whether a peer has advertised quotas, or else is confirmed in the log.
    fn supports_quotas(&self, id: u64) -> bool {
        let member = self.state.members().get(id);
        let is_confirmed = || member.is_some_and(|member| member.quotas == Some(QuotaSupport::Confirmed));
        let advertised = self.features.supports(id, ClusterFeature::Quotas);
        self.quota_gate.is_open || advertised.unwrap_or_else(is_confirmed)
    }

    /// Whether raft messages to and from a peer are dropped. One that is not a member yet is ahead of this member,
    /// which must be able to catch up from it.
    pub(super) fn is_excluded_by_quotas(&self, id: u64) -> bool {
        !self.state.quotas().is_empty() && self.state.members().get(id).is_some() && !self.supports_quotas(id)
    }

    /// Removes from raft's outgoing messages whatever their receivers would apply wrongly.
    pub(super) fn withhold_quota_entries(&mut self) {
        let ended_at = self.state.quotas().ended_at();
        if self.state.quotas().is_empty() && ended_at == 0 {
            return;
        }
        let is_stored = self.checkpoints.store().root().fields().applied_index >= ended_at;
        let mut needs_snapshot = false;
        for mut message in self.replica.node().take_messages() {
            let kind = message.get_msg_type();
            let is_early = match kind {
                MessageType::MsgAppend => message.index < ended_at,
                MessageType::MsgSnapshot => !is_stored,
                _ => false,
            };
            let is_withheld = is_early && !self.supports_quotas(message.to);
            needs_snapshot |= is_withheld;
            if self.is_excluded_by_quotas(message.to) || is_withheld && kind == MessageType::MsgSnapshot {
                if kind == MessageType::MsgSnapshot {
                    self.replica.node().snapshot_sent(message.to, false);
                }
                continue;
            }
            if is_withheld {
                // The response to the empty append still tells raft where the member's log ends.
                (message.entries, message.commit) = (Default::default(), 0);
            }
            self.replica.node().send(message);
        }
        match (needs_snapshot, is_stored) {
            (true, true) => self.replica.node().release_to(ended_at),
            (true, false) => self.checkpoints.request_checkpoint(&self.state),
            (false, _) => {}
        }
    }

    /// The members that are known to run a release with quotas at this moment.
    fn quota_supporters(&self) -> Vec<u64> {
        let own = self.member_id();
        let supports = |id: &u64| match *id == own {
            true => self.features.has(ClusterFeature::Quotas),
            false => {
                self.features.supports(*id, ClusterFeature::Quotas) == Some(true) && self.connected.is_connected(*id)
            }
        };
        let ids = self.state.members().iter().map(|member| member.id);
        ids.filter(supports).collect()
    }

    /// The members that have connected without advertising quotas.
    fn members_without_quotas(&self) -> Vec<u64> {
        let ids = self.state.members().iter().map(|member| member.id);
        let lacks = |id: &u64| self.features.supports(*id, ClusterFeature::Quotas) == Some(false);
        ids.filter(lacks).collect()
    }

    /// The quotas with the `limit` fullest prefixes that overlap `within`, and which members support them.
    pub fn quota_report(&self, within: &[u8], limit: usize) -> QuotaReport {
        self.with_support(self.state.quotas().report(within, limit))
    }

    /// The report for `/metrics`.
    pub(super) fn scraped_quota_report(&mut self, now: Duration) -> QuotaReport {
        let find = || self.state.quotas().report(b"", QUOTA_METRICS_PREFIXES_MAX);
        let quotas = self.quota_gate.scraped.get(now, find);
        self.with_support(quotas)
    }

    fn with_support(&self, quotas: Vec<QuotaStatus>) -> QuotaReport {
        QuotaReport {
            quotas,
            supporters: self.quota_supporters(),
            unsupported: self.members_without_quotas(),
        }
    }

    /// Logs the members that are kept out and, on the leader, confirms those that have advertised quotas.
    pub(super) fn check_quota_support(&mut self, now: Duration) {
        if self.state.quotas().is_empty() || now < self.quota_gate.next_check {
            return;
        }
        let unsupported = BTreeSet::from_iter(self.members_without_quotas());
        for id in unsupported.difference(&self.quota_gate.reported) {
            tracing::error!(
                member = format_args!("{id:x}"),
                "refusing a member that runs etcd or an older ringd, which cannot enforce this cluster's quotas; run \
                 this release of ringd there, remove the member, or delete all quotas (`ringctl quota delete`)"
            );
        }
        self.quota_gate.reported = unsupported;
        let supporters = self.quota_supporters();
        let mut known = supporters.iter().filter_map(|id| self.state.members().get(*id));
        let is_any_new = known.any(|member| member.quotas != Some(QuotaSupport::Confirmed));
        if is_any_new && self.leadership.is_established_leader() && !self.shutdown.has_begun() {
            self.proposals
                .add_leader_only(prefix_quotas::entry(None, supporters), now);
            self.quota_gate.next_check = now + FEATURE_REPAIR_TICKS * self.ticker.interval();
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
