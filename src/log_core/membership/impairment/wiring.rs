//! Takes an impaired member out of service, and moves the leadership off a member that is unfit (safety rule 69).

use crate::consensus::node::quorum;
use crate::context::LogContext;
use crate::health::Health;
use crate::mailbox::profile::{Impairment, SpaceShortage};
use crate::membership::Membership;
use crate::membership::autopilot::Autopilot;
use crate::membership::impairment::{ImpairmentFacts, PeerFacts};
use crate::replication::connectivity::ConnectedPeers;
use crate::replication::leadership::LeaderDefect;
use crate::space;
use crate::storage::Storage;
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::state_table::MemberState;
use std::time::Duration;

fn other_voters<'a>(
    cx: &'a LogContext,
    connected: &'a ConnectedPeers,
    autopilot: &'a Autopilot,
) -> impl Iterator<Item = PeerFacts<'a>> + Clone {
    let voters = cx.replica.node_ref().conf_state().voters.iter();
    voters.filter(|id| **id != cx.member_id()).map(|id| PeerFacts {
        connected_since: connected.since(*id),
        profile: autopilot.last_profile(*id),
    })
}

impl Membership {
    /// Whether the peers' profiles must be polled.
    pub(crate) fn needs_profiles(&self, cx: &LogContext) -> bool {
        // A peer's memory limit can change without a restart, and must be known when this member reaches its own.
        let is_near_limit = space::is_index_nearly_full(&self.autopilot.own_profile().space, &cx.state);
        let mut peers = other_voters(cx, &self.connected, &self.autopilot);
        self.autopilot.needs_profiles() || peers.any(|peer| is_near_limit || peer.needs_poll())
    }

    /// Whether the running process of the peer `id` is known to take large writes.
    pub(crate) fn takes_large_writes(&self, id: u64) -> bool {
        let since = self.connected.since(id);
        let profile = self.autopilot.last_profile(id);
        (since.zip(profile)).is_some_and(|(since, (profile, at))| since <= *at && profile.space.takes_large_writes)
    }

    /// Whether a serve core is stuck. A stuck log core needs no check: it sends no heartbeats, so its followers elect
    /// another leader by themselves.
    fn has_stuck_core(&self) -> bool {
        let states = self.leadership.raft_status().states();
        states.contains(MemberState::ServeCoreStuck)
    }

    /// Decides whether this member serves, and which of its limits refuse writes.
    pub(crate) fn update_impairment(
        &mut self,
        cx: &LogContext,
        health: &mut Health,
        storage: &mut Storage,
        now: Duration,
    ) {
        let voters = &cx.replica.node_ref().conf_state().voters;
        let space = storage.space_report(cx);
        // A learner takes no writes, and a standby cluster ignores its quota.
        let matters = |limit: &SpaceShortage| {
            voters.contains(&cx.member_id()) && !(*limit == SpaceShortage::Quota && cx.state.standby().has_source())
        };
        let is_stalled = storage.stall().fails_requests();
        let cause = (space.lacks.filter(matters).map(Impairment::Space))
            .or(is_stalled.then_some(Impairment::Stalled))
            .or(self.has_stuck_core().then_some(Impairment::Stuck));
        let (cause, scopes) = self.impairment.update(&ImpairmentFacts {
            cause,
            space,
            peers: other_voters(cx, &self.connected, &self.autopilot),
            quorum: quorum(voters.len()),
            now,
        });
        health.set_impairment(cause, is_stalled);
        storage.set_limit_scopes(scopes, self.abandoned_alarm(cx), now);
    }

    /// On the leader: a member that is gone, and so cannot disarm the NOSPACE alarm that it has raised.
    fn abandoned_alarm(&self, cx: &LogContext) -> Option<u64> {
        if !self.leadership.is_established_leader() || !cx.state.alarms().is_raised(AlarmType::Nospace) {
            return None;
        }
        // An alarm that an operator has raised stays. Older releases do not report `owns_alarm`, only their shortage.
        let was_full = |id| {
            let profile = self.autopilot.last_profile(id);
            profile.is_some_and(|(profile, _)| profile.space.owns_alarm || profile.space.lacks.is_some())
        };
        let alarms = cx.state.alarms().list(AlarmType::Nospace as i32);
        let mut ids = alarms.iter().map(|alarm| alarm.member_id);
        ids.find(|id| cx.state.members().is_removed(*id) || was_full(*id) && !self.connected.is_connected(*id))
    }

    /// Gives up the leadership if this member is impaired or corrupt, or its WAL is stalled.
    pub(crate) fn transfer_if_unfit(
        &mut self,
        cx: &mut LogContext,
        health: &Health,
        storage: &mut Storage,
        now: Duration,
    ) {
        self.update_fitness(cx, health, storage);
        self.leadership.transfer_if_wal_stalled(&mut cx.replica, now);
        // Even among full members, one that can still apply is the better leader.
        let cannot_apply = storage.space().are_pages_full() && storage.checkpoints().is_over_limit();
        let defect = if health.is_corrupt(cx) || health.repair().divergence().is_outvoted() {
            Some(LeaderDefect::Corrupt)
        } else if self.has_stuck_core() {
            Some(LeaderDefect::Stuck)
        } else {
            (cannot_apply || health.impairment().is_some()).then_some(LeaderDefect::Impaired)
        };
        let node = cx.replica.node();
        node.set_reluctant(self.has_stuck_core());
        if let Some(defect) = defect {
            self.leadership
                .transfer_for_defect(defect, node, cx.state.alarms(), now);
        }
    }
}
