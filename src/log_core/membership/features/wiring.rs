//! Proposes the changes of the cluster features, and confirms the members' support for the stored ones.

use crate::context::LogContext;
use crate::health::Health;
use crate::membership::Membership;
use crate::membership::conf_change;
use crate::membership::features::FeatureSupport;
use crate::membership::features::exclusion::SupportFacts;
use crate::requests::Requests;
use ringd_state_machine::state::features::{ClusterFeature, FeatureSet, StoredFeature};
use std::time::Duration;

/// Ticks for which a follower waits for the leader to turn on the cluster features, before it proposes them itself.
const FEATURE_REPAIR_TICKS: u32 = 30;

impl Membership {
    pub(crate) fn features(&self) -> &FeatureSupport {
        &self.features
    }

    /// Whether a cluster feature is on, and no member is known to lack it.
    pub(crate) fn uses(&self, cx: &LogContext, feature: ClusterFeature) -> bool {
        self.features.usable(cx.state.members()).contains(feature)
    }

    pub(crate) fn on_advertised(&mut self, cx: &LogContext, id: u64, features: FeatureSet) {
        self.features.advertised(id, features, cx.state.members());
    }

    /// Proposes the features that all members support, if the log has others.
    pub(crate) fn update_features(
        &mut self,
        cx: &mut LogContext,
        health: &Health,
        requests: &mut Requests,
        now: Duration,
    ) {
        let node = cx.replica.node();
        let members = cx.state.members();
        let is_settled = !node.has_pending_conf_change() && node.transferee().is_none();
        if node.leader() == 0 || cx.state.applied_term() != node.term() || !is_settled || health.is_stopping() {
            return;
        }
        let features = if node.is_leader() {
            self.features.change(members, node.id())
        } else if node.is_apply_behind() {
            None
        } else {
            let patience = FEATURE_REPAIR_TICKS * cx.ticker.interval();
            self.features.repair(members, node.id(), patience, now)
        };
        let (Some(own), Some(features)) = (members.get(node.id()), features) else {
            return;
        };
        let id = requests.next_internal_id();
        let change = conf_change::encode_features(own, members, features, id);
        requests.submit_own_change(cx, id, &change, now);
    }

    /// Logs the members that are kept out and, on the leader, confirms those that have advertised a feature in use.
    pub(crate) fn check_feature_support(
        &mut self,
        cx: &LogContext,
        health: &Health,
        requests: &mut Requests,
        now: Duration,
    ) {
        let may_confirm = self.leadership.is_established_leader() && !health.is_stopping();
        let retry_at = now + FEATURE_REPAIR_TICKS * cx.ticker.interval();
        let facts = SupportFacts::new(cx.member_id(), &cx.state, &self.features, &self.connected);
        for feature in StoredFeature::ALL {
            if let Some(entry) = self
                .feature_exclusion
                .check(feature, &facts, may_confirm, retry_at, now)
            {
                requests.propose_as_leader(entry, now);
            }
        }
    }

    pub(crate) fn support<'a>(&'a self, cx: &'a LogContext) -> SupportFacts<'a> {
        SupportFacts::new(cx.member_id(), &cx.state, &self.features, &self.connected)
    }
}
