//! Paced rounds: what they save, and what does not wait for them.

use super::*;
use crate::limits::{ROUND_HELD_BYTES_MAX, ROUND_SPACING_MAX};
use crate::requests::round_pacer::ROUND_PACER_PERIOD;

/// In steps.
const SPACING: u32 = (ROUND_SPACING_MAX.as_micros() / STEP.as_micros()) as u32;
const NEAR: u32 = 2;

fn put_of(length: usize) -> impl FnOnce(u64) -> Request {
    move |token| {
        let mut entry = put_entry(put_request("key", vec![1; length]));
        entry.header.get_or_insert_default().id = token;
        proposal(token, &entry, 0)
    }
}

impl DistantCluster {
    fn paced(round_trip: u32, spacing: Duration) -> DistantCluster {
        let mut distant = DistantCluster::new(&[1, 2, 3], &[1, 2, 3]);
        distant.round_trip = round_trip;
        (distant.cluster.up.values_mut()).for_each(|harness| harness.core.set_round_spacing(spacing));
        distant
    }

    /// Begins a write in each of `steps` steps. Returns the most steps that one took.
    fn write_continuously(&mut self, id: u64, steps: u32) -> u32 {
        let mut pending = VecDeque::new();
        let mut most = 0;
        self.sent.clear();
        for step in 0..steps + 2 * self.round_trip + 4 * SPACING {
            if step < steps {
                pending.push_back((self.cluster.request(id, put_of(1)), self.steps));
            }
            self.step();
            while let Some((_, since)) = pending.pop_front_if(|(token, _)| self.cluster.take_reply(*token).is_some()) {
                most = most.max(self.steps - since);
            }
        }
        assert!(pending.is_empty());
        most
    }

    /// The numbers of entries in the appends to the follower.
    fn append_lengths(&self) -> Vec<usize> {
        let appends = self.sent_of(MessageType::MsgAppend).map(|(_, append)| append);
        let to_follower = appends.filter(|append| append.to == FOLLOWER);
        to_follower.map(|append| append.entries.len()).collect()
    }

    /// Makes the leader hold a round.
    fn hold_round(&mut self) {
        for _ in 0..2 {
            self.cluster.request(LEADER, put_of(1));
            self.cluster.request(LEADER, put_of(1));
            self.step();
        }
        assert!(self.cluster.up[&LEADER].core.awaits_round());
    }
}

#[test]
fn paced_rounds_are_few_and_carry_the_commit_index() {
    let mut unpaced = DistantCluster::paced(NEAR, Duration::ZERO);
    assert_eq!(unpaced.write_continuously(LEADER, 10 * SPACING), NEAR);
    assert!(unpaced.append_lengths().len() as u32 >= 10 * SPACING);

    let mut paced = DistantCluster::paced(NEAR, ROUND_SPACING_MAX);
    let most = paced.write_continuously(LEADER, 10 * SPACING);
    assert!(most <= 2 * SPACING + NEAR, "{most}");
    let lengths = paced.append_lengths();
    assert!(lengths.len() <= 13, "{lengths:?}");
    assert!(
        lengths.iter().filter(|length| **length == 0).count() <= 2,
        "{lengths:?}"
    );
    paced.cluster.assert_equal();
}

#[test]
fn follower_forwards_writes_together_with_its_acknowledgements() {
    let mut paced = DistantCluster::paced(NEAR, ROUND_SPACING_MAX);
    let most = paced.write_continuously(FOLLOWER, 10 * SPACING);
    assert!(most <= 3 * SPACING + 2 * NEAR, "{most}");
    let of_follower = paced.sent.iter().filter(|(_, message)| message.from == FOLLOWER);
    let steps = BTreeSet::from_iter(of_follower.map(|(step, _)| *step));
    assert!(steps.len() <= 25, "{steps:?}");
}

#[test]
fn paced_rounds_overlap_between_distant_members() {
    let most = DistantCluster::paced(ROUND_TRIP, ROUND_SPACING_MAX).write_continuously(LEADER, 2 * ROUND_TRIP);
    assert!(most <= ROUND_TRIP + 2 * SPACING, "{most}");
}

#[test]
fn lone_write_never_waits() {
    for (id, round_trips) in [(LEADER, 1), (FOLLOWER, 2)] {
        let mut paced = DistantCluster::paced(NEAR, ROUND_SPACING_MAX);
        for _ in 0..5 {
            assert_eq!(paced.call(id, put_of(1)).1, round_trips * NEAR);
        }
    }
}

#[test]
fn reads_and_large_writes_end_the_pause() {
    for id in [LEADER, FOLLOWER] {
        let mut paced = DistantCluster::paced(NEAR, ROUND_SPACING_MAX);
        paced.hold_round();
        assert!(paced.read(id) <= 2 * NEAR);
    }
    let mut paced = DistantCluster::paced(NEAR, ROUND_SPACING_MAX);
    paced.hold_round();
    assert_eq!(paced.call(LEADER, put_of(ROUND_HELD_BYTES_MAX)).1, NEAR);
}

#[test]
fn held_round_is_a_deadline() {
    let mut paced = DistantCluster::paced(NEAR, ROUND_SPACING_MAX);
    paced.hold_round();
    let leader = &paced.cluster.up[&LEADER];
    assert!(leader.core.latest_deadline() <= leader.now + ROUND_SPACING_MAX);
    assert!(!leader.core.has_work_after_raft_input(leader.now));
    assert!(leader.core.has_work_after_raft_input(leader.now + ROUND_SPACING_MAX));
}

#[test]
fn only_the_faster_followers_acknowledgement_is_work_for_the_leader() {
    let mut distant = DistantCluster::paced(ROUND_TRIP, Duration::ZERO);
    distant.cluster.request(LEADER, put_of(1));
    (0..ROUND_TRIP / 2).for_each(|_| distant.step());
    let leader = distant.cluster.up.get_mut(&LEADER).unwrap();
    let acknowledgements = distant.travelling.extract_if(.., |(_, message)| {
        message.get_msg_type() == MessageType::MsgAppendResponse
    });
    let has_work = acknowledgements.map(|(_, message)| {
        let event = TransportEvent::Message(Box::new(message));
        assert!(event.concerns_only_raft());
        leader.core.handle_peer(event, leader.now);
        let has_work = leader.core.has_work_after_raft_input(leader.now);
        leader.settle();
        has_work
    });
    assert_eq!(Vec::from_iter(has_work), [true, false]);
}

/// The spacing of member 1 after five periods with `writes` writes in each.
fn spacing_after(cluster: &mut Cluster, writes: u32, is_cpu_short: bool) -> Duration {
    for _ in 0..5 {
        for _ in 0..writes {
            cluster.request(LEADER, put_of(1));
        }
        cluster.settle();
        (cluster.up.values_mut()).for_each(|harness| harness.now += ROUND_PACER_PERIOD);
        let leader = cluster.up.get_mut(&LEADER).unwrap();
        leader.core.pace_rounds(leader.now, || is_cpu_short);
    }
    cluster.up[&LEADER].core.round_spacing()
}

#[test]
fn spacing_needs_a_shortage_of_cpu_time_many_writes_and_peers() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    assert_eq!(cluster.elect(), LEADER);
    assert_eq!(spacing_after(&mut cluster, 500, false), Duration::ZERO);
    assert_eq!(spacing_after(&mut cluster, 20, true), Duration::ZERO);
    assert_eq!(spacing_after(&mut cluster, 500, true), ROUND_SPACING_MAX);
    assert!(spacing_after(&mut cluster, 500, false) < ROUND_SPACING_MAX / 4);
    assert_eq!(spacing_after(&mut cluster, 500, false), Duration::ZERO);

    let mut alone = Cluster::new(&[1]);
    alone.elect();
    assert_eq!(spacing_after(&mut alone, 500, true), Duration::ZERO);
}
