//! Members that are out of space, stalled or stuck: alone, and together with others.

use super::*;
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::state_table::MemberState;

const ALL: [u64; 3] = [1, 2, 3];
const LARGE: u64 = 1 << 30;
const NOBODY: [u64; 0] = [];

impl Cluster {
    /// A cluster with one key that member 1 leads, and whose members know each other's limits.
    pub(super) fn acquainted() -> Cluster {
        let mut cluster = Cluster::new(&ALL);
        assert_eq!(cluster.elect(), 1);
        cluster.put(1, "a");
        cluster.connect_all();
        cluster.set_quotas(&ALL, LARGE);
        assert!(!cluster.member(1).needs_profiles());
        cluster
    }

    /// Lets time pass, while the members poll each other as those of a server do.
    pub(super) fn poll_for(&mut self, seconds: usize) {
        let ids = Vec::from_iter(self.up.keys().copied());
        for _ in 0..2 * seconds {
            (0..5).for_each(|_| self.tick());
            for (own, peer) in ids.iter().flat_map(|own| ids.iter().map(move |peer| (*own, *peer))) {
                if self.member(own).needs_profiles() || self.member(peer).autopilot().own_profile().is_announced() {
                    self.poll_profile(own, peer);
                }
            }
        }
    }

    fn set_quotas(&mut self, ids: &[u64], bytes: u64) {
        for id in ids {
            self.member(*id).storage.space_mut().set_quota(bytes);
        }
        self.poll_for(2);
    }

    pub(super) fn shut_down(&mut self, id: u64) {
        self.stop(id);
        for own in Vec::from_iter(self.up.keys().copied()) {
            self.connect(own, id, false);
        }
        self.poll_for(1);
    }

    fn out_of_service(&self) -> Vec<u64> {
        let ids = self.up.keys().copied();
        ids.filter(|id| self.up[id].core.states().is_out_of_service()).collect()
    }

    fn alarmed(&mut self) -> Vec<u64> {
        self.poll_for(1);
        let alarms = self.member(1).state().alarms().list(AlarmType::Nospace as i32);
        alarms.iter().map(|alarm| alarm.member_id).collect()
    }

    /// Gives member 1 the report of a peer whose disk is full.
    fn report_full_disk(&mut self, peer: u64) {
        let space = self.member(peer).storage.space_mut();
        space.on_checkpoint_no_space("full".to_string());
        self.poll_profile(1, peer);
        self.tick();
    }
}

#[test]
fn rule_69_leader_alone_at_its_limit_hands_over_raises_no_alarm_and_returns() {
    let mut cluster = Cluster::acquainted();
    cluster.member(1).storage.space_mut().set_quota(1);
    cluster.tick();
    assert_eq!(cluster.put(1, "before it has asked"), 3);
    cluster.poll_for(2);
    assert_eq!(cluster.out_of_service(), [1]);
    assert_ne!(cluster.elect(), 1);
    assert_eq!(cluster.put(2, "b"), 4);
    assert_eq!(cluster.alarmed(), NOBODY);
    cluster.set_quotas(&[1], LARGE);
    assert_eq!(cluster.out_of_service(), NOBODY);
    assert!(ALL.iter().all(|id| !cluster.member(*id).needs_profiles()));
}

#[test]
fn rule_69_member_that_the_quorum_needs_serves_without_an_alarm() {
    let mut cluster = Cluster::acquainted();
    cluster.set_quotas(&[2], 1);
    assert_eq!(cluster.out_of_service(), [2]);
    cluster.shut_down(3);
    assert_eq!(cluster.out_of_service(), NOBODY);
    assert_eq!(cluster.put(2, "b"), 3);
    assert_eq!(cluster.alarmed(), NOBODY);
}

#[test]
fn rule_69_alarm_lasts_while_a_quorum_is_at_its_limit() {
    let mut cluster = Cluster::acquainted();
    cluster.set_quotas(&[2, 3], 1);
    cluster.put(1, "b");
    assert_eq!(cluster.alarmed(), [2, 3]);
    assert_eq!(cluster.out_of_service(), NOBODY);
    assert!(cluster.up[&2].revision_of("b").is_some(), "the entry is still applied");
    cluster.set_quotas(&[2], LARGE);
    assert_eq!(cluster.alarmed(), NOBODY);
    assert_eq!(cluster.out_of_service(), [3]);
}

#[test]
fn rule_69_alarm_of_a_stopped_member_is_disarmed_unless_an_operator_raised_it() {
    let mut cluster = Cluster::acquainted();
    cluster.set_quotas(&[2, 3], 1);
    cluster.put(1, "b");
    assert_eq!(cluster.alarmed(), [2, 3]);
    cluster.shut_down(3);
    assert_eq!(cluster.alarmed(), [2]);

    let mut cluster = Cluster::acquainted();
    cluster.raise(1, AlarmType::Nospace, 3);
    cluster.shut_down(3);
    assert_eq!(cluster.alarmed(), [3]);
}

#[test]
fn rule_69_member_with_space_refuses_puts_once_the_disks_of_a_quorum_are_full() {
    let mut cluster = Cluster::acquainted();
    cluster.report_full_disk(2);
    assert_eq!(cluster.put(1, "b"), 3);
    cluster.report_full_disk(3);
    let token = cluster.begin_put(1, "c");
    cluster.settle();
    let reply = cluster.take_reply(token);
    assert!(matches!(reply, Some(Reply::Dropped { reason, .. }) if reason == RequestDropReason::NoSpace));
}

#[test]
fn rule_69_stalled_member_leaves_once_requests_time_out_unless_all_are_stalled() {
    for (stalled, expected) in [(&ALL[2..], &ALL[2..]), (&ALL[..], &NOBODY[..])] {
        let mut cluster = Cluster::acquainted();
        for id in stalled {
            cluster.up.get_mut(id).unwrap().is_stalled = true;
        }
        cluster.begin_put(1, "b");
        cluster.poll_for(5);
        assert_eq!(cluster.out_of_service(), NOBODY);
        cluster.poll_for(4);
        assert_eq!(cluster.out_of_service(), expected);
        cluster.up.values_mut().for_each(|harness| harness.is_stalled = false);
        cluster.poll_for(1);
        assert_eq!(cluster.out_of_service(), NOBODY);
    }
}

#[test]
fn rule_69_member_with_a_stuck_serve_core_leaves_until_a_second_one_is_stuck() {
    let mut cluster = Cluster::acquainted();
    for (stuck, expected) in [(2, &[2][..]), (3, &NOBODY[..])] {
        let status = cluster.member(stuck).raft_status();
        status.set_progress(MemberState::ServeCoreStuck.into(), true);
        cluster.poll_for(2);
        assert_eq!(cluster.out_of_service(), expected);
    }
}
