//! Members whose watchdog reports a late or stuck serve core, and other leaders that cannot renew leases.

use super::*;
use crate::leases::hold::LEASE_HOLD_MAX;
use crate::requests::read_index::RAFT_READ_RETRY_TICKS;
use ringd_state_machine::state_table::{MemberState, MemberStates};

const LEASE: i64 = 77;
const SECOND: Duration = Duration::from_secs(1);

impl Cluster {
    /// A cluster that member 1 leads, with a lease of two seconds.
    fn with_short_lease(ids: &[u64]) -> Cluster {
        let mut cluster = Cluster::new(ids);
        assert_eq!(cluster.elect(), 1);
        cluster.request(1, |token| proposal(token, &grant_entry(LEASE, 2), 0));
        cluster.settle();
        cluster
    }

    fn set_late(&self, id: u64, is_late: bool) {
        self.up[&id]
            .core
            .raft_status()
            .set_progress(MemberStates::NONE, is_late);
    }

    fn set_stuck(&self, id: u64) {
        self.up[&id]
            .core
            .raft_status()
            .set_progress(MemberState::ServeCoreStuck.into(), true);
    }

    fn tick_for(&mut self, time: Duration) {
        (0..time.as_millis() / TICK.as_millis()).for_each(|_| self.tick());
    }

    /// Keeps member 1 from applying and from handing over, and has its followers commit `request`.
    fn commit_unapplied(&mut self, request: &InternalRaftRequest) {
        self.lost.push(MessageType::MsgTimeoutNow);
        self.up.get_mut(&1).unwrap().is_stalled = true;
        self.request(1, |token| proposal(token, request, 0));
        self.settle();
        assert!(self.up[&1].core.cx.replica.node_ref().is_apply_behind());
    }

    /// The answer to a renewal at member 1 after two ticks.
    fn renew_within_ticks(&mut self) -> Vec<Option<i64>> {
        let token = self.request(1, |token| renewal_of(token, LEASE));
        self.tick_for(2 * TICK);
        renewed_ttls(self.take_reply(token))
    }

    fn has_short_lease(&self) -> bool {
        self.up[&1].core.state().lessor().ids().contains(&LEASE)
    }

    fn renews_short_lease(&mut self, leader: u64) -> bool {
        let token = self.request(leader, |token| renewal_of(token, LEASE));
        self.settle();
        renewed_ttls(self.take_reply(token)) == [Some(2)]
    }
}

#[test]
fn rule_67_stuck_leader_hands_over_with_its_leases_and_refuses_a_transfer_until_it_resumes() {
    let mut cluster = Cluster::with_short_lease(&[1, 2, 3]);
    cluster.set_late(1, true);
    cluster.tick_for(10 * SECOND);
    assert_eq!(cluster.leaders(), [1]);
    cluster.set_stuck(1);
    cluster.wait("member 2 leads", |cluster| cluster.leaders() == [2]);
    assert!(cluster.renews_short_lease(2));
    for leader in [2, 1] {
        let term = cluster.up[&2].core.cx.replica.node_ref().term();
        cluster.request(2, |token| Request::MoveLeader { token, to: 1 });
        cluster.tick_for(10 * SECOND);
        assert_eq!(cluster.leaders(), [leader]);
        assert_eq!(cluster.up[&2].core.cx.replica.node_ref().term() == term, leader == 2);
        cluster.set_late(1, false);
        cluster.tick_for(SECOND);
    }
}

#[test]
fn rule_67_stuck_leader_passes_over_a_stuck_follower() {
    let mut cluster = Cluster::with_short_lease(&[1, 2, 3]);
    cluster.set_stuck(2);
    cluster.tick();
    cluster.set_stuck(1);
    cluster.wait("member 3 leads", |cluster| cluster.leaders() == [3]);
    assert!(cluster.renews_short_lease(3));
}

#[test]
fn rule_67_stuck_follower_votes_and_leaves_the_election_to_another() {
    for (stuck, other) in [(2, 3), (3, 2)] {
        let mut cluster = Cluster::with_short_lease(&[1, 2, 3]);
        cluster.set_stuck(stuck);
        cluster.stop(1);
        assert_eq!(cluster.elect(), other);
    }
}

#[test]
fn rule_67_stuck_follower_with_the_longest_log_passes_it_on() {
    let mut cluster = Cluster::with_short_lease(&[1, 2, 3]);
    cluster.set_stuck(2);
    cluster.cut.insert((1, 3));
    cluster.put(1, "a");
    cluster.stop(1);
    cluster.wait("member 3 leads", |cluster| cluster.leaders() == [3]);
    assert!(cluster.up[&3].revision_of("a").is_some());
}

#[test]
fn rule_67_leases_get_their_full_ttl_after_a_stuck_core_and_their_remaining_ttl_after_a_late_one() {
    for is_stuck in [false, true] {
        let mut cluster = Cluster::with_short_lease(&[1]);
        cluster.tick_for(3 * SECOND / 2);
        cluster.set_late(1, true);
        if is_stuck {
            cluster.set_stuck(1);
        }
        cluster.tick_for(10 * SECOND);
        cluster.set_late(1, false);
        cluster.tick_for(3 * TICK);
        assert!(cluster.has_short_lease());
        cluster.tick_for(SECOND);
        assert_eq!(cluster.renews_short_lease(1), is_stuck);
        cluster.wait("the lease expires", |cluster| !cluster.has_short_lease());
    }
}

#[test]
fn rule_67_stuck_leader_without_a_successor_expires_leases_in_the_end() {
    let mut cluster = Cluster::with_short_lease(&[1]);
    cluster.set_stuck(1);
    cluster.tick_for(LEASE_HOLD_MAX);
    assert!(cluster.has_short_lease());
    cluster.wait("the lease expires", |cluster| !cluster.has_short_lease());
}

#[test]
fn rule_20_renewal_overtakes_unapplied_entries_unless_they_revoke_its_lease() {
    let mut cluster = Cluster::with_short_lease(&[1, 2, 3]);
    for (id, expected) in [(LEASE + 1, Some(2)), (LEASE, None)] {
        cluster.commit_unapplied(&InternalRaftRequest {
            lease_revoke: Some(ringd_proto::etcdserverpb::LeaseRevokeRequest { id }),
            ..Default::default()
        });
        assert_eq!(cluster.renew_within_ticks(), [expected]);
    }
}

#[test]
fn rule_20_time_behind_an_unapplied_change_of_roles_does_not_count() {
    let mut cluster = Cluster::with_short_lease(&[1, 2, 3]);
    cluster.commit_unapplied(&InternalRaftRequest {
        auth_role_add: Some(Default::default()),
        ..Default::default()
    });
    cluster.tick_for(5 * SECOND);
    assert_eq!(cluster.renew_within_ticks(), []);
    cluster.up.get_mut(&1).unwrap().is_stalled = false;
    cluster.tick_for(SECOND);
    assert!(cluster.renews_short_lease(1));
}

#[test]
fn rule_20_time_without_a_quorum_does_not_count() {
    let mut cluster = Cluster::with_short_lease(&[1, 2, 3]);
    cluster.tick_for(3 * SECOND / 2);
    cluster.isolate(1);
    cluster.tick_for(8 * TICK);
    cluster.cut.clear();
    cluster.tick_for(3 * TICK);
    assert!(cluster.renews_short_lease(1));
    cluster.wait("the lease expires", |cluster| !cluster.has_short_lease());
}

/// An etcd follower responds to a heartbeat only after its sync, so every response is later than the round's retry.
#[test]
fn rule_20_abandoned_lease_expires_although_every_response_is_late() {
    let delay = RAFT_READ_RETRY_TICKS as usize + 1;
    for ticks_per_sync in [1, 3] {
        let mut cluster = Cluster::with_short_lease(&[1, 2, 3]);
        cluster.withheld = Some(Vec::new());
        let mut responses = Vec::new();
        for tick in 0..(6 * SECOND.as_millis() / TICK.as_millis()) as usize {
            cluster.tick();
            responses.push(cluster.withheld.replace(Vec::new()).unwrap());
            if tick % ticks_per_sync == 0 {
                let leader = cluster.up.get_mut(&1).unwrap();
                for message in responses.drain(..responses.len().saturating_sub(delay)).flatten() {
                    let event = TransportEvent::Message(Box::new(message));
                    leader.core.handle_peer(event, leader.now);
                }
            }
            assert_eq!(cluster.leaders(), [1]);
        }
        assert!(!cluster.has_short_lease(), "{ticks_per_sync}");
    }
}

/// Followers that respond only between slow syncs, and cores that are late or stuck again and again.
#[test]
fn rule_20_series_of_outages_ends_an_abandoned_lease_and_keeps_a_renewed_one() {
    type Outage = fn(&mut Cluster);
    let outages: [(&[u64], Outage); 3] = [
        (&[1, 2, 3], |cluster| cluster.isolate(1)),
        (&[1], |cluster| cluster.set_late(1, true)),
        (&[1], |cluster| cluster.set_stuck(1)),
    ];
    for (members, begin_outage) in outages {
        let mut cluster = Cluster::with_short_lease(members);
        let outage = |cluster: &mut Cluster| {
            begin_outage(cluster);
            cluster.tick_for(7 * TICK);
            cluster.cut.clear();
            cluster.set_late(1, false);
            cluster.tick_for(2 * TICK);
        };
        for _ in 0..10 {
            (0..3).for_each(|_| outage(&mut cluster));
            assert!(cluster.renews_short_lease(1));
        }
        (0..6).for_each(|_| outage(&mut cluster));
        assert!(!cluster.has_short_lease());
    }
}
