//! The simulated operator's quotas by prefix, and their checks. The model decides which writes they refuse.

use crate::cluster::SimulatedCluster;
use crate::model::quotas::usage;
use ringd_proto::ringdpb::Quota;
use ringd_state_machine::state::prefix_quotas;
use std::collections::BTreeMap;

/// Nested and separate prefixes of the workload's keys.
const PREFIXES: [&str; 3] = ["key", "key000", "key001"];
const INTERVAL_MAX_US: u64 = 2_000_000;

impl SimulatedCluster {
    /// Sets or deletes a quota when that is due. After the load, it only lets in a member that they keep out.
    pub(super) fn change_quotas(&mut self) {
        if self.next_quota_change_us.is_none_or(|due_us| self.now_us < due_us) {
            return;
        }
        self.next_quota_change_us = Some(self.now_us + self.random.below(INTERVAL_MAX_US));
        let set = self.ledger.model().quotas().limits.keys().next().cloned();
        let has_older = self.current().contains(&self.plan.older_member);
        let (prefix, max_bytes, max_keys) = match set {
            Some(prefix) if has_older && self.is_winding_down() => (prefix, 0, 0),
            _ if self.is_winding_down() => return,
            Some(prefix) if self.one_in(3) => (prefix, 0, 0),
            _ => {
                let prefix = PREFIXES[self.random.below(PREFIXES.len() as u64) as usize];
                let (bytes, keys) = usage(&self.ledger.model().value_lengths(), prefix);
                let max_keys = if self.one_in(3) { 1 + keys } else { 0 };
                (prefix.to_string(), 1 + self.random.below(1 + 2 * bytes), max_keys)
            }
        };
        if let Some(id) = self.pick_member().filter(|id| *id != self.plan.older_member) {
            self.propose_quota(id, prefix, max_bytes, max_keys);
        }
    }

    pub(super) fn propose_quota(&mut self, id: u64, prefix: String, max_bytes: u64, max_keys: u64) {
        let member = self.members.get_mut(&id).expect("the member exists");
        let now = member.now(self.now_us);
        let Some(core) = &mut member.core else { return };
        let quota = Quota {
            prefix: prefix.into(),
            max_bytes,
            max_keys,
        };
        let supporters = core.quota_report(b"", 0).supporters;
        core.propose_internal(prefix_quotas::entry(Some(quota), supporters), now);
        member.wake(self.now_us);
    }

    /// Checks a member's quotas after it has started or applied entries.
    pub(super) fn check_quotas(&mut self, id: u64) -> Result<(), String> {
        if self.next_quota_change_us.is_none() {
            return Ok(());
        }
        let core = self.members.get_mut(&id).and_then(|member| member.core.as_mut());
        let core = core.expect("the member is up");
        let (quotas, applied) = (core.state().quotas(), core.state().applied_index());
        if id == self.plan.older_member {
            self.report.checks_after_quotas += u64::from(self.ledger.ended_quotas_at().is_some_and(|at| at <= applied));
            // The first quota may follow its removal in one append. It is no member by then.
            let is_removed = core.state().members().is_removed(id);
            return match is_removed || quotas.is_empty() && quotas.ended_at() == 0 {
                true => Ok(()),
                false => Err(format!("member {id} was sent quotas, which it cannot enforce")),
            };
        }
        // An entry that is applied in several steps has the applied index from its first.
        if applied != self.ledger.applied() || core.node().is_apply_behind() {
            return Ok(());
        }
        let (model, mut found) = (self.ledger.model(), BTreeMap::new());
        let lengths = model.value_lengths();
        for status in core.quota_report(b"", usize::MAX).quotas {
            let (quota, counted) = (status.quota.unwrap_or_default(), &status.fullest[0]);
            let prefix = String::from_utf8_lossy(&quota.prefix).into_owned();
            let expected = usage(&lengths, &prefix);
            if (counted.bytes, counted.keys) != expected {
                return Err(format!("member {id} has counted {counted:?}, expected {expected:?}"));
            }
            found.insert(prefix, (quota.max_bytes, quota.max_keys));
        }
        match found == model.quotas().limits {
            true => Ok(()),
            false => Err(format!(
                "member {id} has the quotas {found:?}, expected {:?}",
                model.quotas()
            )),
        }
    }
}
