//! Members that are out of space or have alarms: as learners, and as a leader's successor.

use super::*;
use crate::mailbox::profile::SpaceShortage;
use crate::space;
use ringd_proto::etcdserverpb::AlarmType;

impl Cluster {
    pub(super) fn member(&mut self, id: u64) -> &mut LogCore {
        &mut self.up.get_mut(&id).unwrap().core
    }

    /// Lets member `own` poll the profile of `peer`.
    pub(super) fn poll_profile(&mut self, own: u64, peer: u64) {
        let core = self.member(peer);
        core.membership
            .update_fitness(&mut core.cx, &core.health, &mut core.storage);
        let profile = self.member(peer).autopilot().own_profile();
        self.request(own, |_| Request::PeerProfile { profile });
    }

    pub(super) fn raise(&mut self, leader: u64, alarm: AlarmType, member: u64) {
        let now = self.up[&leader].now;
        self.member(leader).propose_internal(space::alarm(alarm, member), now);
        self.settle();
    }

    /// Shuts `leader` down, and returns its successor.
    fn successor_of(&mut self, leader: u64) -> u64 {
        let now = self.up[&leader].now;
        self.member(leader).prepare_shutdown(now);
        self.settle();
        self.leaders()[0]
    }
}

/// A cluster with some data, its leader, and learner 4, which has a quota of one byte and has received nothing yet.
fn with_small_learner() -> (Cluster, u64) {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.put(leader, "a");
    cluster.connect_all();
    let learner = Member {
        is_learner: true,
        ..member(4)
    };
    cluster.change(leader, MemberChange::Add(learner)).unwrap();
    cluster.start(4);
    cluster.member(4).storage.space_mut().set_quota(1);
    (cluster, leader)
}

#[test]
fn learner_over_its_quota_raises_no_alarm_and_is_promoted_only_with_space() {
    let (mut cluster, leader) = with_small_learner();
    for key in ["b", "c"] {
        cluster.put(leader, key);
        cluster.wait("the learner has the key", |cluster| {
            cluster.up[&4].revision_of(key).is_some()
        });
        cluster.tick();
    }
    assert_eq!(cluster.member(leader).state().alarms().list(0), []);
    cluster.poll_profile(leader, 4);
    let refused = cluster.change(leader, MemberChange::Promote(4));
    assert_eq!(refused, Err(MemberChangeError::LearnerOutOfSpace));
    cluster.member(4).storage.space_mut().set_quota(1 << 30);
    cluster.poll_profile(leader, 4);
    cluster.change(leader, MemberChange::Promote(4)).unwrap();
}

#[test]
fn learner_that_has_not_applied_the_data_is_judged_by_the_size_of_the_leader() {
    let (mut cluster, leader) = with_small_learner();
    let mut profile = cluster.member(4).autopilot().own_profile();
    profile.space.quota_bytes = Some(1);
    assert_eq!((profile.space.lacks, profile.space.applied_index), (None, 0));
    cluster.request(leader, |_| Request::PeerProfile { profile });
    cluster.wait("the learner has caught up", |cluster| {
        cluster.up[&4].core.is_published()
    });
    let refused = cluster.change(leader, MemberChange::Promote(4));
    assert_eq!(refused, Err(MemberChangeError::LearnerOutOfSpace));
}

#[test]
fn successor_at_shutdown_has_no_alarm_and_has_space() {
    for (unfit, fit) in [(2, 3), (3, 2)] {
        for alarm in [Some(AlarmType::Corrupt), Some(AlarmType::Nospace), None] {
            let mut cluster = Cluster::new(&[1, 2, 3]);
            assert_eq!(cluster.elect(), 1);
            if let Some(alarm) = alarm {
                cluster.raise(1, alarm, unfit);
            } else {
                cluster
                    .member(unfit)
                    .storage
                    .space_mut()
                    .on_checkpoint_no_space("full".to_string());
                cluster.poll_profile(1, unfit);
                let own = cluster.member(unfit).autopilot().own_profile();
                assert!(own.is_announced() && own.space.lacks == Some(SpaceShortage::Disk));
            }
            assert_eq!(cluster.successor_of(1), fit, "{alarm:?}");
        }
    }
}

#[test]
fn leader_hands_over_at_shutdown_even_if_all_followers_have_alarms() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    assert_eq!(cluster.elect(), 1);
    cluster.raise(1, AlarmType::Nospace, 2);
    cluster.raise(1, AlarmType::Nospace, 3);
    assert_ne!(cluster.successor_of(1), 1);
}
