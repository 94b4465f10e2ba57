//! Several in-process members that exchange messages: elections, replication, forwarding, ReadIndex and membership.

mod checkpoints;
mod deltas;
mod elections;
mod fitness;
mod impairment;
mod large_writes;
mod log_loss;
mod membership;
mod paused;
mod read_index;
mod replication;
mod rewrite;
mod round_trips;
mod shutdown;
mod snapshots;
mod stuck;

use super::*;
use crate::mailbox::messages::{MemberChange, MemberChangeError};
use crate::peer_protocol::messages::{TransportCommand, TransportEvent};
use raft::eraftpb::{Message as RaftMessage, MessageType};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Enough ticks for an election, including failed attempts.
const ELECTION_TICKS: usize = 100;

fn boot_of(id: u64, initial_members: &[u64]) -> BootOptions {
    let mut boot = boot();
    boot.replica.identity = Some(Identity {
        cluster_id: 0xc,
        member_id: id,
    });
    boot.options.first_id = id << 48;
    boot.member = member(id);
    boot.initial_members = initial_members.iter().copied().map(member).collect();
    boot
}

/// Members by ID; a stopped member has only its disk.
struct Cluster {
    up: BTreeMap<u64, LogCoreHarness>,
    down: BTreeMap<u64, MemoryDisk>,
    initial_members: Vec<u64>,
    /// The `--max-learners` of members started from now on.
    learners_max: usize,
    /// Links that drop every message, as (from, to).
    cut: BTreeSet<(u64, u64)>,
    /// Message types that are dropped.
    lost: Vec<MessageType>,
    /// A message type that is dropped only for one recipient.
    lost_to: Option<(u64, MessageType)>,
    /// While this is `Some`, the messages to member 1 collect here, for the test to deliver.
    withheld: Option<Vec<RaftMessage>>,
    in_flight: VecDeque<RaftMessage>,
    replies: Vec<(u64, Reply)>,
    /// Snapshots that were sent and not delivered.
    snapshots: Vec<(RaftMessage, ringd_storage::pages::Root)>,
    next_token: u64,
}

impl Cluster {
    fn new(ids: &[u64]) -> Cluster {
        let mut cluster = Cluster {
            up: BTreeMap::new(),
            down: ids.iter().map(|id| (*id, MemoryDisk::new())).collect(),
            initial_members: ids.to_vec(),
            learners_max: 1,
            cut: BTreeSet::new(),
            lost: Vec::new(),
            lost_to: None,
            withheld: None,
            in_flight: VecDeque::new(),
            replies: Vec::new(),
            snapshots: Vec::new(),
            next_token: 100,
        };
        for id in ids {
            cluster.start(*id);
        }
        cluster
    }

    fn start(&mut self, id: u64) {
        let disk = self.down.remove(&id).unwrap_or_default();
        let now = self.up.values().next().map_or(Duration::ZERO, |harness| harness.now);
        let initial_members: &[u64] = if self.initial_members.contains(&id) {
            &self.initial_members
        } else {
            &[]
        };
        let mut boot = boot_of(id, initial_members);
        boot.options.learners_max = self.learners_max;
        let mut harness = LogCoreHarness::start(disk, boot);
        harness.now = now;
        // Lower IDs campaign sooner, so each election has one winner.
        harness.core.set_election_timeout(10 + (2 * id as usize).min(9));
        self.up.insert(id, harness);
    }

    /// Restarts the log core of a member that has installed a snapshot, keeping its pending requests.
    fn restart_after_install(&mut self, id: u64) {
        let LogCoreHarness { core, disk, now, .. } = self.up.remove(&id).unwrap();
        let left = core.into_handoff();
        let mut boot = boot_of(id, &self.initial_members);
        boot.prepare_restart(false);
        let mut harness = LogCoreHarness::start(disk, boot);
        harness.now = now;
        harness.core.inherit(left);
        self.up.insert(id, harness);
    }

    fn stop(&mut self, id: u64) {
        let harness = self.up.remove(&id).unwrap();
        self.down.insert(id, harness.disk);
    }

    fn isolate(&mut self, id: u64) {
        for other in self.up.keys().copied().filter(|other| *other != id) {
            self.cut.extend([(id, other), (other, id)]);
        }
    }

    /// Runs all members and delivers messages until the cluster is idle, without advancing time.
    fn settle(&mut self) {
        loop {
            for (id, harness) in &mut self.up {
                self.replies
                    .extend(harness.settle().into_iter().map(|reply| (*id, reply)));
                for order in Vec::from_iter(harness.core.take_to_peers()) {
                    match order {
                        TransportCommand::CompareHashes(_) => {
                            let (hashes, took) = Default::default();
                            harness.core.handle(0, Request::Hashes { hashes, took }, harness.now);
                        }
                        TransportCommand::Messages(messages) => self.in_flight.extend(messages),
                        TransportCommand::Snapshot { message, root, .. } => self.snapshots.push((*message, root)),
                        TransportCommand::SnapshotDecided(_)
                        | TransportCommand::Checkpoint(_)
                        | TransportCommand::Repair(_)
                        | TransportCommand::FetchVersions(_)
                        | TransportCommand::RecordDifference(_)
                        | TransportCommand::Members { .. }
                        | TransportCommand::ProgressHints { .. }
                        | TransportCommand::Disconnect(_)
                        | TransportCommand::FormerUrls(_) => {}
                    }
                }
            }
            if self.in_flight.is_empty() {
                return;
            }
            while let Some(message) = self.in_flight.pop_front() {
                let kind = message.get_msg_type();
                let is_lost = self.cut.contains(&(message.from, message.to))
                    || self.lost.contains(&kind)
                    || self.lost_to == Some((message.to, kind));
                if let Some(withheld) = self.withheld.as_mut().filter(|_| message.to == 1) {
                    withheld.push(message);
                } else if let Some(harness) = self.up.get_mut(&message.to).filter(|_| !is_lost) {
                    let event = TransportEvent::Message(Box::new(message));
                    harness.core.handle_peer(event, harness.now);
                }
            }
        }
    }

    fn tick(&mut self) {
        for harness in self.up.values_mut() {
            harness.now += TICK;
        }
        self.settle();
    }

    fn leaders(&mut self) -> Vec<u64> {
        let leading = self
            .up
            .iter_mut()
            .filter_map(|(id, harness)| harness.core.is_leader().then_some(*id));
        leading.collect()
    }

    /// Ticks until all running members agree on one leader.
    fn elect(&mut self) -> u64 {
        for _ in 0..ELECTION_TICKS {
            self.tick();
            if let [leader] = self.leaders()[..]
                && self.up.values_mut().all(|harness| harness.core.leader() == leader)
            {
                return leader;
            }
        }
        panic!("no leader: {:?}", self.leaders());
    }

    fn wait(&mut self, what: &str, mut done: impl FnMut(&mut Cluster) -> bool) {
        for _ in 0..ELECTION_TICKS {
            if done(self) {
                return;
            }
            self.tick();
        }
        panic!("timed out waiting until {what}");
    }

    fn request(&mut self, id: u64, request: impl FnOnce(u64) -> Request) -> u64 {
        self.next_token += 1;
        let harness = self.up.get_mut(&id).unwrap();
        harness.core.handle(0, request(self.next_token), harness.now);
        self.next_token
    }

    fn begin_put(&mut self, id: u64, key: &str) -> u64 {
        let header_id = self.next_token + 1;
        let request = InternalRaftRequest {
            header: Some(ringd_proto::etcdserverpb::RequestHeader {
                id: header_id,
                ..Default::default()
            }),
            put: Some(put_request(key.to_string(), "v")),
            ..Default::default()
        };
        self.request(id, |token| proposal(token, &request, 1))
    }

    fn take_reply(&mut self, wanted: u64) -> Option<Reply> {
        let token_of = |reply: &Reply| match reply {
            Reply::Applied { token, .. }
            | Reply::Dropped { token, .. }
            | Reply::ReadIndexConfirmed { token }
            | Reply::Members { token, .. }
            | Reply::MemberChangeChecked { token, .. }
            | Reply::LeaseAnswers { token, .. }
            | Reply::LeaderMoved { token, .. } => Some(*token),
            _ => None,
        };
        let at = self
            .replies
            .iter()
            .position(|(_, reply)| token_of(reply) == Some(wanted))?;
        Some(self.replies.remove(at).1)
    }

    fn put(&mut self, id: u64, key: &str) -> i64 {
        let token = self.begin_put(id, key);
        self.settle();
        match self.take_reply(token) {
            Some(Reply::Applied { outcome, .. }) => outcome.revision,
            other => panic!("{other:?}"),
        }
    }

    fn change(&mut self, id: u64, change: MemberChange) -> Result<Vec<Member>, MemberChangeError> {
        self.change_with_reachable(id, change, None)
    }

    /// Requests a membership change, given the members that responded to the reachability probe.
    fn change_with_reachable(
        &mut self,
        id: u64,
        change: MemberChange,
        reachable: Option<Vec<u64>>,
    ) -> Result<Vec<Member>, MemberChangeError> {
        let token = self.request(id, |token| Request::ChangeMembers {
            token,
            id: token,
            change,
            reachable,
            based_on: None,
        });
        self.settle();
        match self.take_reply(token) {
            Some(Reply::Members { result, .. }) => result,
            other => panic!("{other:?}"),
        }
    }

    /// Tells member `own` that peer `id` has connected or disconnected.
    fn connect(&mut self, own: u64, id: u64, is_connected: bool) {
        let harness = self.up.get_mut(&own).unwrap();
        harness
            .core
            .handle_peer(TransportEvent::Connected { id, is_connected }, harness.now);
    }

    fn connect_all(&mut self) {
        let ids: Vec<u64> = self.up.keys().copied().collect();
        for own in ids.iter().copied() {
            for id in ids.iter().copied().filter(|id| *id != own) {
                self.connect(own, id, true);
            }
        }
        for _ in 0..60 {
            self.tick();
        }
    }

    fn assert_equal(&self) {
        let mut states = self.up.values().map(|harness| {
            let state = harness.core.state();
            (state.readable().revision, state.applied_index(), state.keys().keys())
        });
        let first = states.next().unwrap();
        assert!(states.all(|state| state == first), "{first:?}");
    }
}
