//! ReadIndex, and leases under a leader that may have been deposed.

use super::*;
use crate::requests::read_index::RAFT_READ_RETRY_TICKS;

/// A read is confirmed by a quorum and sees all earlier acknowledged writes.
#[test]
fn rule_15_reads_are_confirmed_by_a_majority() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    let follower = if leader == 1 { 2 } else { 1 };
    let revision = cluster.put(leader, "a");
    for id in [leader, follower] {
        let token = cluster.request(id, |token| Request::ReadIndex { token });
        cluster.settle();
        let reply = cluster.take_reply(token);
        assert!(matches!(reply, Some(Reply::ReadIndexConfirmed { .. })), "{reply:?}");
        let index = cluster.up[&id].core.state().index().clone();
        assert!(index.pin().view().revision >= revision);
        assert!(!index.pin().view().sole_voter);
    }
    cluster.isolate(leader);
    let token = cluster.request(leader, |token| Request::ReadIndex { token });
    for _ in 0..30 {
        cluster.tick();
        assert!(cluster.take_reply(token).is_none(), "confirmed without a quorum");
    }
    assert_ne!(cluster.leaders(), [leader]);
    cluster.cut.clear();
    cluster.wait("the read is confirmed by the new leader", |cluster| {
        matches!(cluster.take_reply(token), Some(Reply::ReadIndexConfirmed { .. }))
    });
}

#[test]
fn rule_15_lost_read_index_round_is_resent_with_a_new_context() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.put(leader, "a");
    cluster.lost.push(MessageType::MsgHeartbeatResponse);
    let token = cluster.request(leader, |token| Request::ReadIndex { token });
    cluster.tick();
    assert!(cluster.take_reply(token).is_none());
    cluster.lost.clear();
    for _ in 0..10 {
        cluster.tick();
    }
    assert!(matches!(
        cluster.take_reply(token),
        Some(Reply::ReadIndexConfirmed { .. })
    ));
}

/// Heartbeat responses take longer than the retry interval of a ReadIndex round.
#[test]
fn read_index_completes_on_a_slow_network() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.put(leader, "a");
    let token = cluster.request(leader, |token| Request::ReadIndex { token });
    let delay = RAFT_READ_RETRY_TICKS as usize + 2;
    let mut delayed = VecDeque::from(vec![Vec::new(); delay]);
    for _ in 0..3 * delay {
        let mut sent = Vec::new();
        for harness in cluster.up.values_mut() {
            harness.now += TICK;
            let replies = harness.settle();
            if replies
                .iter()
                .any(|reply| matches!(reply, Reply::ReadIndexConfirmed { token: of } if *of == token))
            {
                return;
            }
            for order in harness.core.take_to_peers() {
                let TransportCommand::Messages(messages) = order else {
                    continue;
                };
                sent.extend(messages);
            }
        }
        delayed.push_back(sent);
        for message in delayed.pop_front().unwrap() {
            let harness = cluster.up.get_mut(&message.to).unwrap();
            harness
                .core
                .handle_peer(TransportEvent::Message(Box::new(message)), harness.now);
        }
    }
    panic!("the read is not confirmed");
}

/// A heartbeat response that was delayed past a leader change, or a duplicate of it, must not confirm a later round.
#[test]
fn rule_15_a_late_or_repeated_confirmation_confirms_no_later_round() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.put(leader, "a");
    // Hold back the responses to a first ReadIndex round.
    let first = cluster.request(leader, |token| Request::ReadIndex { token });
    let mut caught = Vec::new();
    for round in 0..2 {
        for (id, harness) in &mut cluster.up {
            harness.settle();
            for order in harness.core.take_to_peers() {
                let TransportCommand::Messages(messages) = order else {
                    continue;
                };
                let (late, other): (Vec<_>, Vec<_>) = messages.into_iter().partition(|message| {
                    message.get_msg_type() == MessageType::MsgHeartbeatResponse && !message.context.is_empty()
                });
                assert!(late.is_empty() || (round == 1 && *id != leader));
                caught.extend(late);
                cluster.in_flight.extend(other);
            }
        }
        while let Some(message) = cluster.in_flight.pop_front() {
            let harness = cluster.up.get_mut(&message.to).unwrap();
            harness
                .core
                .handle_peer(TransportEvent::Message(Box::new(message)), harness.now);
        }
    }
    assert_eq!(caught.len(), 2, "both followers confirm");
    // The leader is partitioned, so another member could be elected and write.
    cluster.isolate(leader);
    let second = cluster.request(leader, |token| Request::ReadIndex { token });
    let retry = RAFT_READ_RETRY_TICKS;
    for _ in 0..=retry {
        let harness = cluster.up.get_mut(&leader).unwrap();
        harness.now += TICK;
        harness.settle();
    }
    for message in caught.iter().chain(&caught).cloned() {
        let harness = cluster.up.get_mut(&leader).unwrap();
        harness
            .core
            .handle_peer(TransportEvent::Message(Box::new(message)), harness.now);
        let replies = harness.settle();
        let is_readable = |reply: &Reply| matches!(reply, Reply::ReadIndexConfirmed { token } if *token != first);
        assert!(
            !replies.iter().any(is_readable),
            "confirmed by a response that predates the request"
        );
    }
    assert!(cluster.take_reply(second).is_none());
}

fn grant(cluster: &mut Cluster, leader: u64, id: i64) {
    let token = cluster.request(leader, |token| proposal(token, &grant_entry(id, 2), 0));
    cluster.settle();
    assert!(matches!(cluster.take_reply(token), Some(Reply::Applied { .. })));
}

/// An expired lease's revocation may never be applied, and the next leader would then renew it.
#[test]
fn renewal_of_an_expired_lease_is_to_be_retried_until_its_revocation() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    grant(&mut cluster, leader, 77);
    // Nothing commits any more, but ReadIndex still works: the lease expires and is not revoked.
    cluster.lost.push(MessageType::MsgAppendResponse);
    for _ in 0..60 {
        cluster.tick();
    }
    assert_eq!(cluster.leaders(), [leader]);
    let renewal = cluster.request(leader, |token| renewal_of(token, 77));
    cluster.settle();
    assert_eq!(renewed_ttls(cluster.take_reply(renewal)), [None]);
}

/// Waiting for a ReadIndex round, which cannot succeed here, would use up the lease's TTL.
#[test]
fn deposed_leader_returns_a_renewal_without_a_read_index() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    grant(&mut cluster, leader, 77);
    cluster.isolate(leader);
    cluster.wait("the leader steps down", |cluster| !cluster.leaders().contains(&leader));
    let renewal = cluster.request(leader, |token| renewal_of(token, 77));
    cluster.settle();
    let reply = cluster.take_reply(renewal);
    assert_eq!(renewed_ttls(reply), [None]);
}

/// A partitioned leader can't confirm its leadership, so it must not expire or renew leases.
#[test]
fn rule_20_partitioned_leader_neither_expires_nor_renews() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    grant(&mut cluster, leader, 77);
    let renewed = cluster.request(leader, |token| renewal_of(token, 77));
    cluster.settle();
    let reply = cluster.take_reply(renewed);
    assert!(matches!(renewed_ttls(reply)[..], [Some(1..)]));
    cluster.isolate(leader);
    let unconfirmed = cluster.request(leader, |token| renewal_of(token, 77));
    let harness = cluster.up.get_mut(&leader).unwrap();
    let proposed = harness.core.last_index();
    for _ in 0..9 {
        harness.now += TICK;
        harness.settle();
    }
    // Time jumps, as after a process pause; in this iteration the member still considers itself the leader.
    harness.now += Duration::from_secs(60);
    harness.settle();
    assert_eq!(harness.core.last_index(), proposed, "a revocation was proposed");
    cluster.settle();
    assert!(
        renewed_ttls(cluster.take_reply(unconfirmed))
            .iter()
            .all(Option::is_none)
    );
    cluster.cut.clear();
    let second = cluster.elect();
    cluster.wait("the new leader lets it expire", |cluster| {
        cluster.up[&second].core.state().lessor().is_empty()
    });
}
