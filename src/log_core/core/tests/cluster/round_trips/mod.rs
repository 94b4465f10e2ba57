//! How many round trips reads and conditional proposals take, on a network with a fixed delay and no other costs.

mod pacing;

use super::*;
use crate::peer_protocol::wire;
use crate::requests::read_pacer::READ_ROUNDS_PER_ROUND_TRIP;
use ringd_injected_bugs::{ServerBug, inject};
use ringd_proto::etcdserverpb::{AuthRoleAddRequest, RequestHeader};
use std::num::NonZeroU64;

const LEADER: u64 = 1;
const FOLLOWER: u64 = 2;
const STEP: Duration = Duration::from_micros(100);
/// In steps.
const ROUND_TRIP: u32 = 400;

/// A cluster whose messages are encoded, and take half a round trip.
struct DistantCluster {
    cluster: Cluster,
    round_trip: u32,
    /// A member that the leader reaches without delay.
    neighbour: u64,
    steps: u32,
    travelling: Vec<(u32, RaftMessage)>,
    /// Each message, with the step in which it was sent.
    sent: Vec<(u32, RaftMessage)>,
}

impl DistantCluster {
    /// The members in `supporters` advertise all features.
    fn new(ids: &[u64], supporters: &[u64]) -> DistantCluster {
        let mut cluster = Cluster::new(ids);
        cluster.elect();
        cluster.wait("member 1 leads", |cluster| {
            cluster.up.get_mut(&LEADER).unwrap().core.node().transfer_leader(LEADER);
            cluster.leaders() == [LEADER]
        });
        for (own, harness) in &mut cluster.up {
            for &id in supporters.iter().filter(|id| *id != own) {
                let features = FeatureSet::ALL;
                (harness.core).handle_peer(TransportEvent::Supports { id, features }, harness.now);
            }
        }
        cluster.connect_all();
        DistantCluster {
            cluster,
            round_trip: ROUND_TRIP,
            neighbour: 0,
            steps: 0,
            travelling: Vec::new(),
            sent: Vec::new(),
        }
    }

    /// Runs the members until every message that is due has been handled.
    fn settle(&mut self) {
        loop {
            for (id, harness) in &mut self.cluster.up {
                (self.cluster.replies).extend(harness.settle().into_iter().map(|reply| (*id, reply)));
                for command in harness.core.take_to_peers() {
                    let TransportCommand::Messages(messages) = command else {
                        continue;
                    };
                    for message in messages {
                        let is_near = [message.from, message.to].contains(&self.neighbour);
                        let delay = if is_near { 0 } else { self.round_trip / 2 };
                        self.sent.push((self.steps, message.clone()));
                        self.travelling.push((self.steps + delay, message));
                    }
                }
            }
            let Some(next) = self.travelling.iter().position(|(due, _)| *due <= self.steps) else {
                return;
            };
            let mut bytes = Vec::new();
            wire::encode(&self.travelling.remove(next).1, &mut bytes).unwrap();
            let message = Box::new(wire::decode(bytes.into()).unwrap());
            let harness = self.cluster.up.get_mut(&message.to).unwrap();
            harness.core.handle_peer(TransportEvent::Message(message), harness.now);
        }
    }

    fn sent_of(&self, kind: MessageType) -> impl Iterator<Item = &(u32, RaftMessage)> {
        (self.sent.iter()).filter(move |(_, message)| message.get_msg_type() == kind)
    }

    fn step(&mut self) {
        self.settle();
        self.steps += 1;
        self.cluster.up.values_mut().for_each(|harness| harness.now += STEP);
        self.settle();
    }

    /// The reply to a request, and the steps that it took.
    fn call(&mut self, id: u64, request: impl FnOnce(u64) -> Request) -> (Reply, u32) {
        let token = self.cluster.request(id, request);
        for steps in 1..100 * ROUND_TRIP {
            self.step();
            if let Some(reply) = self.cluster.take_reply(token) {
                return (reply, steps);
            }
        }
        panic!("no reply");
    }

    fn read(&mut self, id: u64) -> u32 {
        let (reply, steps) = self.call(id, |token| Request::ReadIndex { token });
        assert!(matches!(reply, Reply::ReadIndexConfirmed { .. }), "{reply:?}");
        steps
    }

    /// Begins a read in every step of four round trips. Returns the fewest and the most steps that one took.
    fn read_continuously(&mut self, id: u64) -> (u32, u32) {
        for _ in 0..3 {
            self.read(id);
        }
        self.sent.clear();
        let mut pending = VecDeque::new();
        let mut times = BTreeSet::new();
        for step in 0..6 * self.round_trip {
            if step < 4 * self.round_trip {
                pending.push_back((
                    self.cluster.request(id, |token| Request::ReadIndex { token }),
                    self.steps,
                ));
            }
            self.step();
            while let Some((_, since)) = pending.pop_front_if(|(token, _)| self.cluster.take_reply(*token).is_some()) {
                times.insert(self.steps - since);
            }
        }
        assert!(pending.is_empty());
        (*times.first().unwrap(), *times.last().unwrap())
    }

    fn applied(&self, id: u64) -> Option<NonZeroU64> {
        NonZeroU64::new(self.cluster.up[&id].core.state().applied_index())
    }

    /// Adds a role, of which the follower does not know yet. Returns the index before it.
    fn change_roles(&mut self) -> Option<NonZeroU64> {
        let before = self.applied(FOLLOWER);
        self.call(LEADER, role_addition);
        assert_eq!(self.applied(FOLLOWER), before);
        before
    }
}

fn role_addition(token: u64) -> Request {
    let entry = InternalRaftRequest {
        auth_role_add: Some(AuthRoleAddRequest { name: "role".into() }),
        ..Default::default()
    };
    proposal(token, &entry, 0)
}

fn grant(token: u64, index: Option<NonZeroU64>) -> Request {
    let mut entry = grant_entry(token as i64, 600);
    entry.header = Some(RequestHeader {
        id: token,
        ..Default::default()
    });
    let mut request = proposal(token, &entry, 0);
    if let Request::Propose { based_on, .. } = &mut request {
        *based_on = index;
    }
    request
}

fn update(token: u64, based_on: Option<NonZeroU64>) -> Request {
    let change = MemberChange::Update {
        id: 3,
        peer_urls: vec![format!("http://127.0.0.1:{token}")],
    };
    Request::ChangeMembers {
        token,
        id: token,
        change,
        reachable: None,
        based_on,
    }
}

const CONDITIONAL: [fn(u64, Option<NonZeroU64>) -> Request; 2] = [grant, update];
/// With the first, proposals are bound to their term. The second is a mixed cluster.
const SUPPORTERS: [&[u64]; 2] = [&[1, 2, 3], &[1, 2]];

fn is_refused(reply: &Reply) -> bool {
    match reply {
        Reply::Dropped {
            reason: RequestDropReason::Unconfirmed,
            ..
        } => true,
        Reply::Applied { .. } | Reply::Members { result: Ok(_), .. } => false,
        other => panic!("{other:?}"),
    }
}

#[test]
fn read_takes_one_round_trip_with_three_voters_and_with_five_if_the_leader_has_a_neighbour() {
    let mut three = DistantCluster::new(&[1, 2, 3], &[]);
    assert_eq!([three.read(LEADER), three.read(FOLLOWER)], [ROUND_TRIP; 2]);
    let mut five = DistantCluster::new(&[1, 2, 3, 4, 5], &[]);
    assert_eq!(five.read(FOLLOWER), 2 * ROUND_TRIP);
    five.neighbour = 5;
    assert_eq!([five.read(LEADER), five.read(FOLLOWER), five.read(5)], [ROUND_TRIP; 3]);
}

#[test]
fn rule_58_long_rounds_overlap_and_every_read_waits_for_its_own() {
    for id in [LEADER, FOLLOWER] {
        let (fewest, most) = DistantCluster::new(&[1, 2, 3], &[]).read_continuously(id);
        assert!(fewest >= ROUND_TRIP, "{fewest}");
        assert!(most <= ROUND_TRIP + ROUND_TRIP / READ_ROUNDS_PER_ROUND_TRIP, "{most}");
    }
    inject(Some(ServerBug::ConfirmsLaterRounds));
    let (fewest, _) = DistantCluster::new(&[1, 2, 3], &[]).read_continuously(FOLLOWER);
    inject(None);
    assert!(fewest < ROUND_TRIP);
}

#[test]
fn short_rounds_do_not_overlap() {
    let mut near = DistantCluster::new(&[1, 2, 3], &[]);
    near.round_trip = 30;
    near.read_continuously(FOLLOWER);
    assert_eq!(near.sent_of(MessageType::MsgReadIndex).count(), 5);
}

#[test]
fn conditional_proposal_takes_one_round_trip_at_the_leader_and_two_at_a_follower() {
    for supporters in SUPPORTERS {
        for request in CONDITIONAL {
            let mut distant = DistantCluster::new(&[1, 2, 3], supporters);
            for (id, round_trips) in [(FOLLOWER, 2), (LEADER, 1)] {
                let index = distant.applied(id);
                // Writes of keys fail no condition.
                distant.call(LEADER, |token| proposal(token, &put_entry(put_request("key", "")), 0));
                let (reply, steps) = distant.call(id, |token| request(token, index));
                assert_eq!((is_refused(&reply), steps), (false, round_trips * ROUND_TRIP));
            }
        }
    }
}

#[test]
fn rule_59_proposal_from_before_a_change_of_roles_is_refused() {
    for bug in [Some(ServerBug::IgnoresCondition), None] {
        inject(bug);
        for supporters in SUPPORTERS {
            for request in CONDITIONAL {
                let mut distant = DistantCluster::new(&[1, 2, 3], supporters);
                let stale = distant.change_roles();
                for id in [FOLLOWER, LEADER] {
                    let (reply, _) = distant.call(id, |token| request(token, stale));
                    assert_eq!(is_refused(&reply), bug.is_none());
                }
                let state = distant.cluster.up[&LEADER].core.state();
                let has_old_urls = state.members().get(3).unwrap().peer_urls == member(3).peer_urls;
                assert_eq!(state.lessor().is_empty() && has_old_urls, bug.is_none());
            }
        }
    }
}

#[test]
fn rule_59_repeated_proposal_keeps_its_condition() {
    let mut distant = DistantCluster::new(&[1, 2, 3], &[1, 2, 3]);
    let stale = distant.change_roles();
    let cluster = &mut distant.cluster;
    cluster.lost.push(MessageType::MsgPropose);
    let token = cluster.request(FOLLOWER, |token| grant(token, stale));
    cluster.settle();
    cluster.lost.clear();
    cluster.wait("the refusal", |cluster| {
        cluster.take_reply(token).is_some_and(|reply| is_refused(&reply))
    });
}

#[test]
fn rule_59_proposal_that_outlives_its_leader_keeps_its_condition() {
    let mut distant = DistantCluster::new(&[1, 2, 3], &[1, 2, 3]);
    let stale = distant.applied(LEADER);
    let cluster = &mut distant.cluster;
    cluster.isolate(LEADER);
    // Member 3 stays in contact with a quorum, so it proposes again. The change overtakes its proposal.
    cluster.lost.push(MessageType::MsgPropose);
    let token = cluster.request(3, |token| grant(token, stale));
    cluster.wait("another member leads", |cluster| cluster.leaders().contains(&FOLLOWER));
    cluster.request(FOLLOWER, role_addition);
    cluster.settle();
    cluster.lost.clear();
    cluster.wait("the refusal", |cluster| {
        cluster.take_reply(token).is_some_and(|reply| is_refused(&reply))
    });
}

#[test]
fn rule_59_change_counts_once_it_is_committed_although_it_is_not_applied() {
    let mut distant = DistantCluster::new(&[1, 2, 3], &[]);
    let stale = distant.applied(LEADER);
    distant.cluster.request(LEADER, role_addition);
    (0..ROUND_TRIP / 2).for_each(|_| distant.step());
    let leader = distant.cluster.up.get_mut(&LEADER).unwrap();
    for (_, message) in distant.travelling.extract_if(.., |(_, message)| message.to == LEADER) {
        leader
            .core
            .handle_peer(TransportEvent::Message(Box::new(message)), leader.now);
    }
    assert_eq!(distant.applied(LEADER), stale);
    assert!(is_refused(&distant.call(LEADER, |token| grant(token, stale)).0));
}

#[test]
fn rule_59_leader_that_would_not_check_gets_no_conditional_proposal() {
    let mut distant = DistantCluster::new(&[1, 2, 3], &[2, 3]);
    let index = distant.applied(FOLLOWER);
    for request in CONDITIONAL {
        let (reply, steps) = distant.call(FOLLOWER, |token| request(token, index));
        assert_eq!((is_refused(&reply), steps), (true, 1));
    }
}

#[test]
fn read_is_confirmed_in_the_loop_iteration_that_gets_the_response() {
    for id in [LEADER, FOLLOWER] {
        let mut distant = DistantCluster::new(&[1, 2, 3], &[]);
        distant.cluster.request(id, |token| Request::ReadIndex { token });
        (0..ROUND_TRIP / 2).for_each(|_| distant.step());
        let member = distant.cluster.up.get_mut(&id).unwrap();
        for (_, message) in distant.travelling.extract_if(.., |(_, message)| message.to == id) {
            (member.core).handle_peer(TransportEvent::Message(Box::new(message)), member.now);
        }
        assert!(member.core.has_work_after_raft_input(member.now));
        member.core.iterate(&mut member.disk, member.now).unwrap();
        let mut replies = member.core.take_replies();
        assert!(replies.any(|(_, reply)| matches!(reply, Reply::ReadIndexConfirmed { .. })));
    }
}
