//! Keeps members from applying entries that depend on a stored feature which they lack: the quotas by prefix, or the
//! state of a standby cluster and of fences (safety rule 36).
//!
//! A member's program is unknown when it is added. So while such a feature is in use, no raft message is exchanged with
//! a member until it has advertised the feature. The leader then confirms it in the log, so that members that restart
//! need not wait for that again. After the last use, a member without support gets a snapshot in place of the entries
//! up to that one: it would accept the writes among them that were refused.
//!
//! For the quotas, that works as follows:
//!
//! * A quota is set or deleted by a normal entry with the field `prefix_quota` and an empty `lease_checkpoint`, which
//!   is all that etcd applies. It lists the members that its proposer knows to support quotas. The first quota is
//!   refused unless those are all.
//! * While there are quotas, each member's JSON has `quotas`: `confirmed`, or `unknown` for one that was added or
//!   restored since. The leader confirms a member by another such entry once it has advertised the feature.
//! * Raft messages to and from a member are dropped unless it has advertised the feature, or is confirmed and has
//!   advertised nothing yet. A stream request without the feature gets status 412. A joining member opens no stream
//!   yet, and advertises its features in the 404 with which it refuses the others' streams.

use super::FeatureSupport;
use crate::consensus::node::Node;
use crate::replication::connectivity::ConnectedPeers;
use raft::eraftpb::MessageType;
use ringd_injected_bugs::is_injected;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::state::features::{ClusterFeature, StoredFeature};
use ringd_state_machine::state::members::RecordedSupport;
use ringd_state_machine::state::{State, prefix_quotas, standby};
use ringd_storage::pages::PageStore;
use std::collections::BTreeSet;
use std::time::Duration;

/// The member-local state of the checks on peers.
#[derive(Default)]
pub(crate) struct FeatureExclusion {
    /// For each stored feature: when the peers are checked next.
    next_check: [Duration; StoredFeature::ALL.len()],
    /// For each stored feature: the members whose exclusion was logged.
    reported: [BTreeSet<u64>; StoredFeature::ALL.len()],
}

/// What is known about the members' support for stored features.
pub(crate) struct SupportFacts<'a> {
    own_id: u64,
    state: &'a State,
    features: &'a FeatureSupport,
    connected: &'a ConnectedPeers,
}

impl<'a> SupportFacts<'a> {
    pub(crate) fn new(
        own_id: u64,
        state: &'a State,
        features: &'a FeatureSupport,
        connected: &'a ConnectedPeers,
    ) -> Self {
        SupportFacts {
            own_id,
            state,
            features,
            connected,
        }
    }

    /// Whether a peer has advertised a feature, or else is confirmed in the log.
    fn is_supported_by(&self, id: u64, feature: StoredFeature) -> bool {
        let member = self.state.members().get(id);
        let is_confirmed = || member.is_some_and(|member| member.support(feature) == Some(RecordedSupport::Confirmed));
        let advertised = self.features.supports(id, feature.into());
        is_injected!(IgnoresMissingFeature) || advertised.unwrap_or_else(is_confirmed)
    }

    /// Whether raft messages to and from a peer are dropped. A peer that this member does not list yet is never
    /// excluded: that peer is ahead, and this member must be able to catch up from it.
    pub(crate) fn excludes(&self, id: u64) -> bool {
        let excludes = |feature| {
            self.state.is_using(feature) && self.state.members().get(id).is_some() && !self.is_supported_by(id, feature)
        };
        StoredFeature::ALL.into_iter().any(excludes)
    }

    /// The last index up to which a member would apply entries wrongly, because of features that are no longer in use,
    /// of copied fences, or of a reset of the allowances.
    fn last_unreadable_index(&self, id: u64) -> u64 {
        let lacking = (StoredFeature::ALL.into_iter()).filter(|feature| !self.is_supported_by(id, *feature));
        let lacks_extension = |feature| {
            self.features.supports(id, ClusterFeature::Standby) == Some(true)
                && self.features.supports(id, feature) == Some(false)
        };
        let copied_until =
            lacks_extension(ClusterFeature::CopiedFences).then(|| self.state.standby().fences_copied_until());
        let reset_until = lacks_extension(ClusterFeature::AllowanceReset).then(|| self.state.quotas().ended_at());
        let ends = lacking.map(|feature| self.state.ended_at(feature));
        ends.chain(copied_until).chain(reset_until).max().unwrap_or(0)
    }

    /// Removes from raft's outgoing messages whatever their receivers would apply wrongly. Returns the entry that a
    /// receiver needs a snapshot of, if any.
    pub(crate) fn withhold_entries(&self, node: &mut Node, store: &PageStore) -> Option<u64> {
        let was_used = |feature| self.state.is_using(feature) || self.state.ended_at(feature) > 0;
        if !StoredFeature::ALL.into_iter().any(was_used) {
            return None;
        }
        let stored_index = store.root().fields().applied_index;
        let mut needed_index = 0;
        for mut message in node.take_messages() {
            let kind = message.get_msg_type();
            let ended_at = self.last_unreadable_index(message.to);
            let is_withheld = match kind {
                MessageType::MsgAppend => message.index < ended_at,
                MessageType::MsgSnapshot => stored_index < ended_at,
                _ => false,
            };
            if is_withheld {
                needed_index = needed_index.max(ended_at);
            }
            if self.excludes(message.to) || is_withheld && kind == MessageType::MsgSnapshot {
                if kind == MessageType::MsgSnapshot {
                    node.snapshot_sent(message.to, false);
                }
                continue;
            }
            if is_withheld {
                // The response to the empty append still tells raft where the member's log ends.
                (message.entries, message.commit) = (Default::default(), 0);
            }
            node.send(message);
        }
        (needed_index > 0).then_some(needed_index)
    }

    /// The members that are known to support a feature at this moment.
    ///
    /// A switchover must be possible while a member is down, so for standby clusters it suffices that the log has the
    /// feature on. A member that returns with an older program is then kept out.
    pub(crate) fn supporters(&self, feature: impl Into<ClusterFeature>) -> Vec<u64> {
        let own = self.own_id;
        let name: ClusterFeature = feature.into();
        let is_on = name != ClusterFeature::Quotas && self.features.usable(self.state.members()).contains(name);
        let supports = |id: &u64| {
            if *id == own {
                return self.features.has(name);
            }
            is_on || self.features.supports(*id, name) == Some(true) && self.connected.is_connected(*id)
        };
        let ids = self.state.members().iter().map(|member| member.id);
        ids.filter(supports).collect()
    }

    /// The members that have connected without advertising a feature.
    pub(crate) fn members_without(&self, feature: StoredFeature) -> Vec<u64> {
        let ids = self.state.members().iter().map(|member| member.id);
        let lacks = |id: &u64| self.features.supports(*id, feature.into()) == Some(false);
        ids.filter(lacks).collect()
    }
}

impl FeatureExclusion {
    /// Logs the members that are kept out. If this member `may_confirm`, returns the entry that confirms those that
    /// have advertised a feature in use, and then pauses until `retry_at`.
    pub(super) fn check(
        &mut self,
        feature: StoredFeature,
        facts: &SupportFacts<'_>,
        may_confirm: bool,
        retry_at: Duration,
        now: Duration,
    ) -> Option<InternalRaftRequest> {
        if !facts.state.is_using(feature) || now < self.next_check[feature as usize] {
            return None;
        }
        let unsupported = BTreeSet::from_iter(facts.members_without(feature));
        for id in unsupported.difference(&self.reported[feature as usize]) {
            log_exclusion(*id, feature);
        }
        self.reported[feature as usize] = unsupported;
        let supporters = facts.supporters(feature);
        let mut known = supporters.iter().filter_map(|id| facts.state.members().get(*id));
        if !may_confirm || known.all(|member| member.support(feature) == Some(RecordedSupport::Confirmed)) {
            return None;
        }
        self.next_check[feature as usize] = retry_at;
        Some(match feature {
            StoredFeature::Quotas => prefix_quotas::entry(None, supporters),
            StoredFeature::Standby => standby::change_entry(None, supporters),
        })
    }
}

fn log_exclusion(id: u64, feature: StoredFeature) {
    let member = format!("{id:x}");
    match feature {
        StoredFeature::Quotas => tracing::error!(
            member,
            "refusing a member that runs etcd or an older ringd, which cannot enforce this cluster's quotas; run this \
             release of ringd there, remove the member, or delete all quotas (`ringctl quota delete`)"
        ),
        StoredFeature::Standby => tracing::error!(
            member,
            "refusing a member that runs etcd or an older ringd, which would accept writes in this standby or fenced \
             cluster; run this release of ringd there, remove the member, or open the cluster (`ringctl promote`)"
        ),
    }
}
