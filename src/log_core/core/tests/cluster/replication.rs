//! Replication, forwarding, and proposals whose leader fails.

use super::*;

#[test]
fn three_members_elect_a_leader_replicate_and_forward() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    let follower = if leader == 1 { 2 } else { 1 };
    assert_eq!(cluster.put(leader, "a"), 2);
    assert_eq!(
        cluster.put(follower, "b"),
        3,
        "a follower's proposal goes through the leader"
    );
    cluster.tick();
    cluster.assert_equal();
    cluster.wait("all members have published their attributes", |cluster| {
        cluster.up.values().all(|harness| harness.core.is_published())
    });
    for harness in cluster.up.values() {
        assert_eq!(harness.core.state().members().iter().count(), 3);
        assert!(harness.core.state().members().iter().all(|member| member.name == "m"));
    }
}

#[test]
fn acknowledged_writes_survive_leader_loss_and_a_full_restart() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    assert_eq!(cluster.put(leader, "a"), 2);
    cluster.stop(leader);
    let second = cluster.elect();
    assert_eq!(cluster.put(second, "b"), 3);
    cluster.start(leader);
    cluster.elect();
    cluster.tick();
    cluster.assert_equal();
    for id in [1, 2, 3] {
        cluster.stop(id);
    }
    for id in [1, 2, 3] {
        cluster.start(id);
    }
    let third = cluster.elect();
    assert_eq!(cluster.put(third, "c"), 4);
    assert_eq!(cluster.up[&third].revision_of("a"), Some(2));
    cluster.tick();
    cluster.assert_equal();
}

#[test]
fn partitioned_leader_acknowledges_nothing_and_its_proposals_are_replaced() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.isolate(leader);
    let lost = cluster.begin_put(leader, "lost");
    cluster.tick();
    assert!(cluster.take_reply(lost).is_none());
    cluster.wait("another leads and the first has stepped down", |cluster| {
        let leaders = cluster.leaders();
        leaders.len() == 1 && leaders[0] != leader
    });
    let second = cluster.leaders()[0];
    let held = cluster.begin_put(leader, "held");
    cluster.settle();
    assert!(
        cluster.take_reply(held).is_none(),
        "a proposal waits while there is no leader"
    );
    assert_eq!(cluster.put(second, "won"), 2);
    cluster.cut.clear();
    cluster.elect();
    cluster.wait("the replaced proposal is dropped", |cluster| {
        cluster.tick();
        matches!(
            cluster.take_reply(lost),
            Some(Reply::Dropped {
                reason: RequestDropReason::NoLeader,
                ..
            })
        )
    });
    cluster.wait("the held proposal goes through the new leader", |cluster| {
        matches!(cluster.take_reply(held), Some(Reply::Applied { .. }))
    });
    cluster.tick();
    cluster.assert_equal();
    assert_eq!(cluster.up[&leader].revision_of("lost"), None);
}

#[test]
fn proposals_without_a_leader_time_out() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    for id in [1, 2, 3] {
        if id != leader {
            cluster.stop(id);
        }
    }
    cluster.wait("it steps down", |cluster| cluster.leaders().is_empty());
    let token = cluster.begin_put(leader, "a");
    let read = cluster.request(leader, |token| Request::ReadIndex { token });
    for _ in 0..60 {
        cluster.tick();
        assert!(cluster.take_reply(token).is_none() && cluster.take_reply(read).is_none());
    }
    for _ in 0..15 {
        cluster.tick();
    }
    for wanted in [token, read] {
        let reply = cluster.take_reply(wanted);
        assert!(matches!(reply, Some(Reply::Dropped { .. })), "{reply:?}");
    }
    assert_eq!(cluster.up[&leader].core.pending(), 0);
}

/// When a forwarded proposal times out, the error names the likely cause, as in etcd.
#[test]
fn forwarded_proposal_timeout_has_etcds_reason() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    let follower = leader % 3 + 1;
    cluster.put(leader, "a");
    cluster.lost = vec![MessageType::MsgPropose];
    let reason_within = |cluster: &mut Cluster, ticks: usize| {
        let token = cluster.begin_put(follower, "b");
        if ticks < 70 {
            cluster.stop(leader);
        }
        for _ in 0..ticks {
            cluster.tick();
            if let Some(reply) = cluster.take_reply(token) {
                match reply {
                    Reply::Dropped { reason, .. } => return reason,
                    other => panic!("{other:?}"),
                }
            }
        }
        panic!("no reply");
    };
    assert_eq!(reason_within(&mut cluster, 75), RequestDropReason::ConnectionLost);
    cluster.connect_all();
    assert_eq!(reason_within(&mut cluster, 75), RequestDropReason::TimedOut);
    assert_eq!(reason_within(&mut cluster, 30), RequestDropReason::LeaderFailed);
}

/// Heartbeats continue while a leader's disk stalls, so the leader must detect the stall itself.
#[test]
fn leader_with_a_stalled_wal_transfers_leadership() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    assert_eq!(cluster.put(leader, "a"), 2);
    let stall = |cluster: &mut Cluster, id: u64, stalled| cluster.up.get_mut(&id).unwrap().is_stalled = stalled;
    stall(&mut cluster, leader, true);
    for _ in 0..30 {
        cluster.tick();
    }
    assert_eq!(cluster.leaders(), [leader], "an idle leader is not stalled");
    let waits = cluster.begin_put(leader, "b");
    cluster.wait(
        "another member is the leader",
        |cluster| matches!(cluster.leaders()[..], [other] if other != leader),
    );
    assert!(cluster.take_reply(waits).is_none());
    let second = cluster.elect();
    assert_eq!(cluster.put(second, "c"), 4, "the quorum does not need the stalled disk");
    stall(&mut cluster, leader, false);
    cluster.tick();
    assert!(
        matches!(cluster.take_reply(waits), Some(Reply::Applied { .. })),
        "the stalled write gets its reply"
    );
    cluster.tick();
    cluster.assert_equal();
}

#[test]
fn leader_without_space_to_apply_transfers_leadership() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    assert_eq!(cluster.put(leader, "a"), 2);
    cluster.wait("another member is the leader", |cluster| {
        let core = &mut cluster.up.get_mut(&leader).unwrap().core;
        // The injected lack of disk space lasts only until this iteration's checkpoint step, which finds space.
        core.storage
            .space_mut()
            .on_checkpoint_no_space("injected by the test".to_string());
        core.storage.checkpoints_mut().count_applied(1 << 40);
        matches!(cluster.leaders()[..], [other] if other != leader)
    });
    let second = cluster.elect();
    assert_eq!(cluster.put(second, "b"), 3);
}

#[test]
fn leader_stays_when_all_disks_stall() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    assert_eq!(cluster.put(leader, "a"), 2);
    cluster.up.values_mut().for_each(|harness| harness.is_stalled = true);
    let waits = cluster.begin_put(leader, "b");
    for _ in 0..50 {
        cluster.tick();
    }
    assert_eq!(cluster.leaders(), [leader]);
    cluster.up.values_mut().for_each(|harness| harness.is_stalled = false);
    cluster.tick();
    assert!(matches!(cluster.take_reply(waits), Some(Reply::Applied { .. })));
    assert_eq!(cluster.put(leader, "c"), 4);
}

/// Followers that still receive heartbeats should not wait another election timeout after the leader steps down.
#[test]
fn leader_that_loses_its_quorum_tells_a_follower_to_campaign() {
    for phase in 0..10 {
        let mut cluster = Cluster::new(&[1, 2, 3]);
        let leader = cluster.elect();
        assert_eq!(cluster.put(leader, "a"), 2);
        for _ in 0..phase {
            cluster.tick();
        }
        for other in [1, 2, 3].into_iter().filter(|other| *other != leader) {
            cluster.cut.insert((other, leader));
        }
        let mut ticks = 0;
        while cluster.leaders().iter().all(|other| *other == leader) {
            cluster.tick();
            ticks += 1;
            assert!(ticks <= 20, "more than two election timeouts, phase {phase}");
        }
        cluster.cut.clear();
        let second = cluster.elect();
        assert_ne!(second, leader);
        assert_eq!(cluster.put(leader, "b"), 3);
    }
}
