//! Membership changes and leadership transfers.

use super::*;
use crate::mailbox::messages::MoveLeaderError;

fn add(id: u64) -> MemberChange {
    MemberChange::Add(Member {
        id,
        name: String::new(),
        is_learner: true,
        ..member(id)
    })
}

#[test]
fn learner_is_added_and_promoted_and_a_voter_removed() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.put(leader, "a");
    let follower = if leader == 1 { 2 } else { 1 };
    assert_eq!(
        cluster.change(leader, add(4)),
        Err(MemberChangeError::Unhealthy),
        "no peer is connected yet"
    );
    cluster.connect_all();
    let members = cluster.change(follower, add(4)).unwrap();
    assert_eq!(members.len(), 4);
    assert!(members.iter().any(|member| member.id == 4 && member.is_learner));
    assert_eq!(cluster.change(leader, add(5)), Err(MemberChangeError::TooManyLearners));
    assert_eq!(cluster.change(leader, add(4)), Err(MemberChangeError::IdExists));
    assert_eq!(
        cluster.change(leader, MemberChange::Promote(4)),
        Err(MemberChangeError::LearnerNotReady)
    );
    cluster.start(4);
    cluster.wait("the learner has caught up", |cluster| {
        cluster.up[&4].revision_of("a").is_some() && cluster.up[&4].core.is_published()
    });
    assert_eq!(
        cluster.change(follower, MemberChange::Promote(4)),
        Err(MemberChangeError::NotLeader)
    );
    let members = cluster.change(leader, MemberChange::Promote(4)).unwrap();
    assert!(members.iter().all(|member| !member.is_learner));
    assert_eq!(
        cluster.change(leader, MemberChange::Promote(4)),
        Err(MemberChangeError::NotLearner)
    );
    remove(&mut cluster, leader, follower);
    // The membership changes survive a restart.
    let ids: Vec<u64> = cluster.up.keys().copied().collect();
    for id in &ids {
        cluster.stop(*id);
    }
    for id in ids {
        cluster.start(id);
    }
    cluster.elect();
    cluster.put(4, "c");
    cluster.tick();
    cluster.assert_equal();
}

fn remove(cluster: &mut Cluster, leader: u64, follower: u64) {
    cluster.connect_all();
    let members = cluster.change(leader, MemberChange::Remove(follower)).unwrap();
    assert_eq!(members.len(), 3);
    assert_eq!(
        cluster.change(leader, MemberChange::Remove(follower)),
        Err(MemberChangeError::NotFound)
    );
    assert_eq!(
        cluster.change(leader, add(follower)),
        Err(MemberChangeError::NotFound),
        "an ID is never reused"
    );
    cluster.stop(follower);
    cluster.tick();
    cluster.assert_equal();
    cluster.put(4, "b");
}

#[test]
fn members_with_different_max_learners_agree() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect();
    cluster.stop(3);
    cluster.learners_max = 2;
    cluster.start(3);
    cluster.elect();
    cluster.connect_all();
    cluster.change(3, add(4)).unwrap();
    assert_eq!(cluster.change(1, add(5)), Err(MemberChangeError::TooManyLearners));
    cluster.change(3, add(5)).unwrap();
    // Member 3 restarts with `--max-learners=1` and replays the membership change.
    cluster.stop(3);
    cluster.learners_max = 1;
    cluster.start(3);
    cluster.elect();
    for (id, harness) in &cluster.up {
        assert_eq!(harness.core.state().members().iter().count(), 5, "at {id}");
    }
}

/// Both the new member and one that has only just reconnected count as down.
#[test]
fn changes_that_endanger_the_quorum_are_refused() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.connect_all();
    let lost = if leader == 3 { 2 } else { 3 };
    let voter = || {
        MemberChange::Add(Member {
            name: String::new(),
            ..member(4)
        })
    };
    cluster.connect(leader, lost, false);
    assert_eq!(cluster.change(leader, voter()), Err(MemberChangeError::Unhealthy));
    assert_eq!(cluster.change(leader, add(4)), Err(MemberChangeError::Unhealthy));
    cluster.connect(leader, lost, true);
    assert_eq!(
        cluster.change(leader, MemberChange::Remove(lost)),
        Err(MemberChangeError::Unhealthy),
        "it is a part of the quorum again"
    );
    cluster.connect(leader, lost, false);
    let left = cluster.change(leader, MemberChange::Remove(lost)).unwrap();
    assert_eq!(left.len(), 2, "removing a member that is down is safe");
    // The two remaining members are a quorum of three.
    assert_eq!(cluster.change(leader, voter()).unwrap().len(), 3);
}

/// Clients may name member 0, and an etcd leader appends such a change like any other.
#[test]
fn change_of_member_0_is_not_found_and_blocks_nothing() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.connect_all();
    for wanted in [leader, if leader == 1 { 2 } else { 1 }] {
        let update = MemberChange::Update {
            id: 0,
            peer_urls: vec!["http://127.0.0.1:1".to_string()],
        };
        for change in [MemberChange::Remove(0), update, MemberChange::Promote(0)] {
            let expected = match change {
                MemberChange::Promote(_) if wanted != leader => MemberChangeError::NotLeader,
                _ => MemberChangeError::NotFound,
            };
            assert_eq!(cluster.change(wanted, change.clone()), Err(expected), "{change:?}");
        }
    }
    cluster.put(leader, "after");
    cluster.assert_equal();
}

/// Updating a member must not reset its connection state.
#[test]
fn a_member_whose_urls_change_stays_connected() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.connect_all();
    let (updated, gone) = match leader {
        1 => (2, 3),
        2 => (1, 3),
        _ => (1, 2),
    };
    let update = MemberChange::Update {
        id: updated,
        peer_urls: vec!["http://127.0.0.1:1".to_string()],
    };
    cluster.change(leader, update).unwrap();
    let members = cluster.change(leader, MemberChange::Remove(gone)).unwrap();
    assert_eq!(members.len(), 2, "a majority of those left is connected");
}

/// A member that has just died may still appear connected.
#[test]
fn only_reachable_members_count_toward_the_quorum() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.connect_all();
    let (reachable, unreachable) = match leader {
        1 => (2, 3),
        2 => (1, 3),
        _ => (1, 2),
    };
    let mut change = |change| cluster.change_with_reachable(leader, change, Some(vec![reachable]));
    assert_eq!(
        change(MemberChange::Remove(reachable)),
        Err(MemberChangeError::Unhealthy)
    );
    assert_eq!(change(add(4)), Err(MemberChangeError::Unhealthy));
    assert_eq!(change(MemberChange::Remove(unreachable)).map(|left| left.len()), Ok(2));
}

#[test]
fn removed_member_exits() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.connect_all();
    cluster.put(leader, "a");
    let gone = if leader == 3 { 2 } else { 3 };
    cluster.change(leader, MemberChange::Remove(gone)).unwrap();
    cluster.settle();
    let harness = cluster.up.get_mut(&gone).unwrap();
    assert!(
        harness.core.state().members().is_removed(gone),
        "the member applied its removal"
    );
    harness.now += Duration::from_secs(60);
    harness.core.iterate(&mut harness.disk, harness.now).unwrap();
    // The removed member keeps running until a peer confirms its removal: that peer may still need its vote.
    harness
        .core
        .handle_peer(TransportEvent::Removed { by: leader }, harness.now);
    let error = harness.core.iterate(&mut harness.disk, harness.now).unwrap_err();
    assert!(error.to_string().contains("removed from the cluster"), "{error}");
}

/// Two of the peers that a removed member knows may have been replaced while it was down.
#[test]
fn removed_member_exits_after_a_delay_if_one_peer_confirms() {
    let mut harness = LogCoreHarness::new(boot_of(4, &[1, 2, 3, 4]));
    harness.core.handle_peer(TransportEvent::Removed { by: 1 }, harness.now);
    harness.now += Duration::from_secs(59);
    harness.core.iterate(&mut harness.disk, harness.now).unwrap();
    harness.now += Duration::from_secs(1);
    harness.core.iterate(&mut harness.disk, harness.now).unwrap_err();
}

/// A commit index is normally written only with the next entry, and here none follows.
#[test]
fn last_remaining_member_is_elected_after_a_restart() {
    for leads in [true, false] {
        let mut cluster = Cluster::new(&[1, 2]);
        let leader = cluster.elect();
        cluster.connect_all();
        let other = 3 - leader;
        let (left, gone) = if leads { (leader, other) } else { (other, leader) };
        cluster.change(leader, MemberChange::Remove(gone)).unwrap();
        cluster.wait("the remaining member applied the removal", |cluster| {
            cluster.up[&left].core.state().members().is_removed(gone)
        });
        cluster.stop(gone);
        cluster.stop(left);
        cluster.start(left);
        assert_eq!(cluster.elect(), left);
        cluster.put(left, "a");
    }
}

#[test]
fn move_leader_transfers_leadership() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.put(leader, "a");
    let to = if leader == 3 { 2 } else { 3 };
    let move_to = |cluster: &mut Cluster, wanted, to| {
        let token = cluster.request(wanted, |token| Request::MoveLeader { token, to });
        cluster.settle();
        match cluster.take_reply(token) {
            Some(Reply::LeaderMoved { result, .. }) => result,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(move_to(&mut cluster, to, leader), Err(MoveLeaderError::NotLeader));
    assert_eq!(move_to(&mut cluster, leader, 9), Err(MoveLeaderError::BadTransferee));
    assert_eq!(move_to(&mut cluster, leader, to), Ok(()));
    assert_eq!(cluster.elect(), to);
    cluster.put(leader, "b");
}

#[test]
fn committed_removal_of_the_last_voter_is_refused() {
    let mut cluster = Cluster::new(&[1]);
    cluster.elect();
    let removal = crate::membership::conf_change::encode_replacement(1, 0, 7);
    let harness = cluster.up.get_mut(&1).unwrap();
    let core = &mut harness.core;
    let before = core.cx.state.applied_index();
    core.requests.submit_own_change(&mut core.cx, 7, &removal, harness.now);
    cluster.wait("the removal is applied", |cluster| {
        cluster.up[&1].core.cx.state.applied_index() > before
    });
    cluster.stop(1);
    cluster.start(1);
    cluster.elect();
    cluster.put(1, "a");
}
