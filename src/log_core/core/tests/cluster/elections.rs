//! Elections after a leader fails: followers campaign in ID order, without random timeouts or split votes.

use super::*;

/// The election timeout in ticks.
const ELECTION: usize = 10;

impl Cluster {
    /// Stops the members in `gone`. Returns the ticks until there is a new leader, and its ID.
    fn fail_over(&mut self, gone: &[u64]) -> (usize, u64) {
        gone.iter().for_each(|id| self.stop(*id));
        for ticks in 1..=2 * ELECTION {
            self.tick();
            if let [leader] = self.leaders()[..] {
                return (ticks, leader);
            }
        }
        panic!("no leader");
    }
}

#[test]
fn next_member_by_id_is_elected_as_soon_as_others_may_vote() {
    for phase in 0..ELECTION {
        let mut cluster = Cluster::new(&[1, 2, 3]);
        let mut leader = cluster.elect();
        for number in 0..6 {
            assert!(cluster.put(leader, "a") > 0);
            (0..phase).for_each(|_| cluster.tick());
            let (ticks, next) = cluster.fail_over(&[leader]);
            assert_eq!((ticks, next), (ELECTION + 1, leader % 3 + 1), "phase {phase}, {number}");
            cluster.start(leader);
            leader = cluster.elect();
            assert_eq!(leader, next, "a restarted member does not disturb the leader");
        }
    }
}

/// `--initial-election-tick-advance` must still leave time to hear from an existing leader.
#[test]
fn first_election_is_early_once_two_peers_are_connected() {
    let mut boot = boot_of(1, &[1, 2, 3]);
    boot.initial_tick_advance = ELECTION - 1;
    let mut harness = LogCoreHarness::new(boot);
    let asks_for_votes = |harness: &mut LogCoreHarness, ticks: usize| {
        (0..ticks).any(|_| {
            harness.now += TICK;
            harness.settle();
            let mut commands = harness.core.take_to_peers();
            commands.any(|command| matches!(command, TransportCommand::Messages(_)))
        })
    };
    for id in [2, 3] {
        assert!(!asks_for_votes(&mut harness, 3), "{id} is not connected yet");
        let event = TransportEvent::Connected { id, is_connected: true };
        harness.core.handle_peer(event, harness.now);
    }
    assert!(asks_for_votes(&mut harness, 3), "6 + 9 ticks exceed the timeout");
}

/// If the first candidate is down or lacks an entry, the next one wins one stagger interval later.
#[test]
fn candidate_that_cannot_win_is_skipped() {
    let mut cluster = Cluster::new(&[1, 2, 3, 4, 5]);
    let leader = cluster.elect();
    let after = |id: u64, steps: u64| (id - 1 + steps) % 5 + 1;
    cluster.put(leader, "a");
    let gone = [leader, after(leader, 1)];
    assert_eq!(cluster.fail_over(&gone), (ELECTION + 3, after(leader, 2)));
    gone.iter().for_each(|id| cluster.start(*id));
    let leader = cluster.elect();
    // Heartbeats still reach the follower that lacks an entry.
    let lacking = after(leader, 1);
    cluster.lost_to = Some((lacking, MessageType::MsgAppend));
    cluster.put(leader, "b");
    assert_eq!(cluster.fail_over(&[leader]), (ELECTION + 3, after(leader, 2)));
    cluster.lost_to = None;
    cluster.start(leader);
    cluster.elect();
    (0..ELECTION).for_each(|_| cluster.tick());
    cluster.assert_equal();
}

/// Real members tick at different moments; that must not cause a failed campaign.
#[test]
fn skewed_ticks_cause_no_extra_election() {
    for late in 1..=3 {
        let mut cluster = Cluster::new(&[1, 2, 3]);
        let leader = cluster.elect();
        let term = cluster.up.get_mut(&leader).unwrap().core.node().term();
        cluster.stop(leader);
        let mut ticks = 0;
        while cluster.leaders().is_empty() {
            ticks += 1;
            assert!(ticks <= 2 * ELECTION, "no leader with member {late} late");
            for is_late in [false, true] {
                for (id, harness) in &mut cluster.up {
                    harness.now += if (*id == late) == is_late { TICK } else { Duration::ZERO };
                }
                cluster.settle();
            }
        }
        let next = cluster.leaders()[0];
        assert_eq!((ticks, next), (ELECTION + 1, leader % 3 + 1));
        assert_eq!(cluster.up.get_mut(&next).unwrap().core.node().term(), term + 1);
    }
}

/// Entries of an earlier term commit only with one of the new leader's, which followers must accept however many
/// uncommitted entries they hold.
#[test]
fn a_follower_over_its_unapplied_limit_accepts_the_entry_that_commits_its_log() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    let leader = cluster.elect();
    cluster.put(leader, "committed");
    cluster.tick();
    for harness in cluster.up.values_mut() {
        harness
            .core
            .health
            .set_validator(crate::replication::incoming::RaftMessageValidator::new(TICK, 1));
    }
    cluster.lost.push(MessageType::MsgAppendResponse);
    cluster.begin_put(leader, "uncommitted");
    cluster.settle();
    cluster.stop(leader);
    cluster.lost.clear();
    cluster.wait("the entry is applied", |cluster| {
        cluster
            .up
            .values()
            .all(|harness| harness.revision_of("uncommitted").is_some())
    });
}
