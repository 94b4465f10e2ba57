//! Makes the destination allow the same writes as the source once it opens: copies the fences of prefixes and the
//! quotas by prefix, and warns of lower limits, which only flags can change.

use super::Replicator;
use crate::limits::{RECONNECT_DELAY, STANDBY_CALL_TIMEOUT};
use crate::run::connection::Connection;
use crate::run::failure_log::FailureLog;
use crate::run::fences::overlap;
use crate::standby::clusters::{RoleStatus, change, is_transient};
use crate::{Error, Result};
use bytes::Bytes;
use ringd_client::Code;
use ringd_client::proto::StatusRequest;
use ringd_client::proto::admin::{
    Fence, FenceList, MemberLimit, Quota, QuotaDeleteRequest, QuotaListRequest, QuotaSetRequest, StandbyChangeRequest,
};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

/// How often the destination's fences and quotas are compared with those of a source that has not changed them.
const RULES_RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The state and the flags, other than users, by which a source refuses writes.
#[derive(PartialEq)]
struct WriteRules {
    fences: Vec<Fence>,
    /// `None` for etcd. The destination then keeps its own.
    quotas: Option<Vec<Quota>>,
    limits: Vec<MemberLimit>,
}

#[derive(Default)]
pub(crate) struct RulesTracker {
    /// The rules that were copied last, and when.
    copied: Option<(WriteRules, Instant)>,
    /// The flags whose lower limits were logged.
    reported: BTreeSet<String>,
    failures: FailureLog,
    shortages: FailureLog,
}

impl RulesTracker {
    fn has_copied(&self, rules: &WriteRules) -> bool {
        (self.copied.as_ref()).is_some_and(|(copied, at)| copied == rules && at.elapsed() < RULES_RECHECK_INTERVAL)
    }

    fn log_limits(&mut self, source: &[MemberLimit], destination: &RoleStatus) {
        for own in &destination.limits {
            let higher = source
                .iter()
                .find(|limit| limit.flag == own.flag && limit.value > own.value);
            if let Some(limit) = higher.filter(|_| self.reported.insert(own.flag.clone())) {
                warn!(
                    flag = %own.flag,
                    source = limit.value,
                    destination = own.value,
                    "the destination has a lower limit, and will refuse writes that the source accepts; raise it"
                );
            }
        }
        if !destination.shortage.is_empty() && self.shortages.is_due() {
            warn!(cause = %destination.shortage, "the destination is full, and would refuse puts if it opened now");
        }
    }
}

async fn read_quotas(client: &impl Connection) -> Result<Option<Vec<Quota>>> {
    // Every quota is listed, and the prefix spares the member the ranking of their matches.
    let request = QuotaListRequest {
        prefix: Bytes::from_static(b"\0"),
        limit: 1,
        linearizable: true,
    };
    match client.call(request).await {
        Err(error) if error.code() == Code::Unimplemented => Ok(None),
        response => Ok(Some(
            response?.quotas.into_iter().filter_map(|status| status.quota).collect(),
        )),
    }
}

/// The only limit that etcd reports, from 3.6 on.
async fn read_backend_quota(client: &impl Connection) -> Result<Vec<MemberLimit>> {
    let quota = match client.call(StatusRequest {}).await {
        Err(error) if error.code() == Code::Unimplemented => 0,
        response => response?.db_size_quota,
    };
    Ok(vec![MemberLimit {
        flag: "--quota-backend-bytes".to_string(),
        value: u64::try_from(quota).unwrap_or(u64::MAX),
    }])
}

async fn read_rules(source: &impl Connection) -> Result<WriteRules> {
    let status = RoleStatus::read_if_supported(source).await?;
    let quotas = match status {
        Some(_) => read_quotas(source).await?,
        None => None,
    };
    let (mut fences, mut limits) = status
        .map(|status| (status.state.fences, status.limits))
        .unwrap_or_default();
    fences.retain(|fence| !fence.prefixes.is_empty());
    if limits.is_empty() {
        limits = read_backend_quota(source).await?;
    }
    Ok(WriteRules { fences, quotas, limits })
}

async fn copy_quotas(quotas: &[Quota], destination: &impl Connection) -> Result<()> {
    let present = read_quotas(destination).await?.unwrap_or_default();
    let is_deleted = |own: &&Quota| quotas.iter().all(|quota| quota.prefix != own.prefix);
    for Quota { prefix, .. } in present.iter().filter(is_deleted) {
        destination.call(QuotaDeleteRequest { prefix: prefix.clone() }).await?;
        warn!(prefix = %prefix.escape_ascii(), "deleted a quota of the destination that the source does not have");
    }
    for quota in quotas.iter().filter(|quota| !present.contains(quota)) {
        let quota = Some(quota.clone());
        destination.call(QuotaSetRequest { quota }).await?;
    }
    Ok(())
}

impl<C: Connection> Replicator<'_, C> {
    /// Waits for a destination that is unavailable. If it refuses, the next call tries again: the keys matter more.
    pub(super) async fn copy_rules(&self, source: &C) -> Result<()> {
        let rules = read_rules(source).await?;
        if self.rules.borrow().has_copied(&rules) {
            return Ok(());
        }
        self.rules.borrow_mut().copied = None;
        while let Err(error) = self.write_rules(&rules).await {
            if !matches!(error, Error::Displaced) && self.rules.borrow_mut().failures.is_due() {
                warn!(%error, "failed to copy the source's fences and quotas to the destination; retrying");
            }
            if !is_transient(&error) {
                return Ok(());
            }
            sleep(RECONNECT_DELAY).await;
        }
        self.rules.borrow_mut().copied = Some((rules, Instant::now()));
        Ok(())
    }

    async fn write_rules(&self, rules: &WriteRules) -> Result<()> {
        let destination = self.clusters.destination.with_timeout(STANDBY_CALL_TIMEOUT);
        let status = RoleStatus::read(&destination).await?;
        if status.state.epoch != self.epoch {
            return Err(Error::Displaced);
        }
        self.rules.borrow_mut().log_limits(&rules.limits, &status);
        let fences = self.foreign_fences(&rules.fences);
        if fences != status.state.fences {
            let count = fences.len();
            let request = StandbyChangeRequest {
                epoch: self.epoch,
                copied_fences: Some(FenceList { fences }),
                ..Default::default()
            };
            change(&destination, request).await?;
            info!(count, "copied the source's fences of prefixes");
        }
        match &rules.quotas {
            Some(quotas) => copy_quotas(quotas, &destination).await,
            None => Ok(()),
        }
    }

    /// The fences for other clusters than the destination that cover some of its keys.
    fn foreign_fences(&self, fences: &[Fence]) -> Vec<Fence> {
        let foreign = fences.iter().filter(|fence| !self.identity.owns(fence.destination_id));
        let overlaps = |fence: &&Fence| overlap(&fence.prefixes, &self.initial.prefixes);
        foreign.filter(overlaps).cloned().collect()
    }
}
