//! Detecting a lost log, and ignoring forged evidence of one.

use super::*;
use crate::core::FatalError;
use crate::repair::log_loss::LOG_LOST_HEARTBEATS;

/// A cluster in which follower 3 has lost its disk.
fn cluster_with_wiped_member() -> (Cluster, u64) {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    assert_ne!(leader, 3, "the first ids campaign first");
    cluster.put(leader, "a");
    cluster.tick();
    cluster.stop(3);
    cluster.down.insert(3, MemoryDisk::new());
    cluster.initial_members.clear();
    cluster.start(3);
    (cluster, leader)
}

/// The leader's heartbeat to member 3 in the next tick.
fn heartbeat(cluster: &mut Cluster, leader: u64) -> RaftMessage {
    let harness = cluster.up.get_mut(&leader).unwrap();
    harness.now += TICK;
    harness.settle();
    let messages = harness.core.take_to_peers().filter_map(|order| match order {
        TransportCommand::Messages(messages) => Some(messages),
        _ => None,
    });
    let is_wanted = |message: &RaftMessage| message.get_msg_type() == MessageType::MsgHeartbeat && message.to == 3;
    messages.flatten().find(is_wanted).expect("a leader's heartbeat")
}

/// Delivers a message to member 3 after `wait`.
fn deliver(cluster: &mut Cluster, message: RaftMessage, wait: Duration) -> Result<(), FatalError> {
    let harness = cluster.up.get_mut(&3).unwrap();
    harness.now += wait;
    let message = TransportEvent::Message(Box::new(message));
    harness.core.handle_peer(message, harness.now);
    harness.core.iterate(&mut harness.disk, harness.now).map(|_| ())
}

/// Delivers `message` once more than the detection threshold.
pub(super) fn deliver_streak(cluster: &mut Cluster, message: &RaftMessage) -> Result<(), FatalError> {
    (0..=LOG_LOST_HEARTBEATS).try_for_each(|_| deliver(cluster, message.clone(), TICK))
}

/// A heartbeat from the leader to member 3 that refers to an entry beyond its log.
pub(super) fn forged(cluster: &mut Cluster, leader: u64) -> RaftMessage {
    let node = cluster.up.get_mut(&3).unwrap().core.node();
    let mut message = RaftMessage {
        from: leader,
        to: 3,
        term: node.term(),
        commit: node.last_index() + 1,
        ..RaftMessage::default()
    };
    message.set_msg_type(MessageType::MsgHeartbeat);
    message
}

/// A wiped member has lost its acknowledgements and votes, so it could help elect a leader that lacks committed
/// entries.
#[test]
fn member_with_a_lost_log_exits_on_the_leaders_heartbeats() {
    let (mut cluster, leader) = cluster_with_wiped_member();
    for number in 1..LOG_LOST_HEARTBEATS {
        let real = heartbeat(&mut cluster, leader);
        assert!(real.commit > 0, "{real:?}");
        deliver(&mut cluster, real, TICK).unwrap_or_else(|end| panic!("by {number}: {end}"));
    }
    let last = heartbeat(&mut cluster, leader);
    let committed = last.commit;
    let end = deliver(&mut cluster, last, TICK).unwrap_err();
    assert!(matches!(end, FatalError::LogLost(_)), "{end:?}");
    let expected = format!("the last index is 0, but leader {leader:x} reports entry {committed} as acknowledged");
    assert!(end.to_string().contains(&expected), "{end}");
}

/// A leader probes every lagging follower beyond its log, so such an append neither proves nor disproves log loss.
#[test]
fn appends_beyond_the_log_do_not_hide_that_it_was_lost() {
    let (mut cluster, leader) = cluster_with_wiped_member();
    let real = heartbeat(&mut cluster, leader);
    let mut beyond = RaftMessage {
        index: real.commit,
        log_term: real.term,
        ..real.clone()
    };
    beyond.set_msg_type(MessageType::MsgAppend);
    for _ in 1..LOG_LOST_HEARTBEATS {
        deliver(&mut cluster, real.clone(), TICK).unwrap();
        deliver(&mut cluster, beyond.clone(), TICK).unwrap();
    }
    let node = cluster.up.get_mut(&3).unwrap().core.node();
    assert_eq!(
        (node.leader(), node.last_index()),
        (leader, 0),
        "it follows the leader by now"
    );
    let end = deliver(&mut cluster, real, TICK).unwrap_err();
    assert!(matches!(end, FatalError::LogLost(_)), "{end:?}");
}

/// A leader elected after a member lost its log has no record of that member's earlier acknowledgements.
#[test]
fn new_leader_accepts_a_member_with_an_empty_log() {
    let (mut cluster, leader) = cluster_with_wiped_member();
    let mut from_new_leader = heartbeat(&mut cluster, leader);
    from_new_leader.commit = 0;
    deliver_streak(&mut cluster, &from_new_leader).unwrap();
}

#[test]
fn forged_heartbeats_between_real_ones_are_not_fatal() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    let one = forged(&mut cluster, leader);
    deliver(&mut cluster, one, Duration::ZERO).unwrap();
    for _ in 0..10 {
        cluster.tick();
        // Any number of forged heartbeats may arrive before the next real one.
        for wait_ms in [0, 0, 1, 2, 60, 0, 1, 2] {
            let forged = forged(&mut cluster, leader);
            deliver(&mut cluster, forged, Duration::from_millis(wait_ms)).unwrap();
        }
    }
    assert_eq!(cluster.leaders(), [leader]);
    assert_eq!(cluster.put(leader, "a"), 2);
    cluster.tick();
    cluster.assert_equal();
}

/// A leader sends appends whenever it has entries to replicate.
#[test]
fn consistent_append_resets_the_heartbeat_streak() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.lost = vec![MessageType::MsgHeartbeat];
    for number in 0..2 * LOG_LOST_HEARTBEATS {
        let forged = forged(&mut cluster, leader);
        deliver(&mut cluster, forged, TICK).unwrap();
        cluster.put(leader, &format!("key {number}"));
    }
}

#[test]
fn only_the_leader_of_this_term_or_of_a_later_one_is_believed() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    let from_leader = forged(&mut cluster, leader);
    let from_other = RaftMessage {
        from: 3 - leader,
        ..from_leader.clone()
    };
    deliver_streak(&mut cluster, &from_other).unwrap();
    let fits = RaftMessage {
        commit: 0,
        ..from_leader.clone()
    };
    deliver(&mut cluster, fits, TICK).unwrap();
    // Heartbeats from alternating senders do not count as consecutive.
    let from_later_term = RaftMessage {
        term: from_other.term + 1,
        ..from_other
    };
    for _ in 0..LOG_LOST_HEARTBEATS {
        deliver(&mut cluster, from_leader.clone(), TICK).unwrap();
        deliver(&mut cluster, from_later_term.clone(), TICK).unwrap();
    }
    let follows_another = RaftMessage {
        commit: 0,
        ..from_later_term.clone()
    };
    deliver(&mut cluster, follows_another, TICK).unwrap();
    // Messages of an earlier term may arrive at any time and neither prove nor disprove log loss.
    deliver_streak(&mut cluster, &from_leader).unwrap();
    for _ in 1..LOG_LOST_HEARTBEATS {
        deliver(&mut cluster, from_later_term.clone(), TICK).unwrap();
        deliver(&mut cluster, from_leader.clone(), TICK).unwrap();
    }
    let end = deliver(&mut cluster, from_later_term, TICK).unwrap_err();
    assert!(matches!(end, FatalError::LogLost(_)), "{end:?}");
}
