//! A minimal member on its own thread: ringd's transport and message validation, and raft-rs with an in-memory log.

use raft::eraftpb::{ConfChange, ConfChangeType, Entry, EntryType, HardState, Message, MessageType};
use raft::storage::MemStorage;
use raft::{Config, RawNode, StateRole};
use ringd_log_core::peer_protocol::messages::TransportEvent;
use ringd_log_core::peer_protocol::validate::{RaftState, against_raft_state};
use ringd_log_core::peer_protocol::wire;
use ringd_peers::snapshots::{SnapshotSource, send};
use ringd_peers::transport::counters::TransportMetrics;
use ringd_peers::transport::identity::LocalMemberIdentity;
use ringd_peers::transport::streams::{LentStream, PeerStreams};
use ringd_peers::transport::{LocalFuture, PeerMessageSink, SnapshotBody, Transport};
use ringd_reactor::serve::{self, ReactorThreadOptions, ServeCore, SocketStream};
use ringd_reactor::socket_waits::SocketWaits;
use ringd_state_machine::mvcc::watch::ProgressHintMessage;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::net::TcpListener;
use std::rc::Rc;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};
use support::wait;

/// A member's identity and its cluster.
#[derive(Clone)]
pub struct MemberConfig {
    pub id: u64,
    pub cluster_id: u64,
    /// The ID and peer URL of every member, including this one.
    pub members: Vec<(u64, String)>,
    pub removed: Vec<u64>,
    pub tick: Duration,
}

/// A command to a running member.
pub enum TestMemberCommand {
    Propose(Vec<u8>),
    /// Transfers leadership to the member with this ID.
    Transfer(u64),
    SetMembers(Vec<(u64, String)>, Vec<u64>),
    ProgressHints(u64, ProgressHintMessage),
    /// Sends a snapshot of `bytes` bytes.
    Snapshot {
        to: u64,
        bytes: usize,
    },
    Stop,
}

/// The observable state of a member.
#[derive(Clone, Default)]
pub struct MemberState {
    pub leader: u64,
    pub term: u64,
    pub is_leader: bool,
    pub committed: u64,
    /// The payloads of the applied entries.
    pub applied: Vec<Vec<u8>>,
    pub active: usize,
    pub served: usize,
    pub refused: Vec<String>,
    pub unreachable: usize,
    pub learned: Vec<(u64, Vec<String>)>,
    pub removed_by: Vec<u64>,
    /// The recipient of each snapshot, and whether it arrived.
    pub snapshots_sent: Vec<(u64, bool)>,
    /// The number of database bytes in each received snapshot.
    pub snapshots_received: Vec<u64>,
}

/// A running member.
pub struct Member {
    pub setup: MemberConfig,
    pub counters: Arc<TransportMetrics>,
    core: Option<ServeCore>,
    commands: mpsc::Sender<TestMemberCommand>,
    state: Arc<Mutex<MemberState>>,
}

impl Member {
    /// Starts a member that accepts on `listener`.
    pub fn start(setup: MemberConfig, listener: TcpListener) -> Member {
        let (commands, receiver) = mpsc::channel();
        let state = Arc::new(Mutex::new(MemberState::default()));
        let counters = Arc::new(TransportMetrics::default());
        let (own, shown, counted) = (setup.clone(), state.clone(), counters.clone());
        let options = ReactorThreadOptions {
            name: format!("member-{:x}", setup.id),
            ..ReactorThreadOptions::default()
        };
        let core = ServeCore::start(options, move || async move {
            listener.set_nonblocking(true).expect("a listener that does not block");
            run(own, listener, receiver, shown, counted).await;
        });
        Member {
            setup,
            counters,
            core: Some(core.expect("a serve core")),
            commands,
            state,
        }
    }

    pub fn state(&self) -> MemberState {
        self.state.lock().unwrap().clone()
    }

    pub fn send(&self, command: TestMemberCommand) {
        self.commands.send(command).expect("a running member");
    }

    /// Waits until the member's state satisfies `holds`.
    #[track_caller]
    pub fn wait(&self, what: &str, holds: impl Fn(&MemberState) -> bool) -> MemberState {
        wait::until(what.trim_start_matches("for "), || {
            let state = self.state();
            if holds(&state) {
                return Ok(state);
            }
            Err(format!(
                "member {:x}: leader {:x} term {} committed {} active {} refused {:?}",
                self.setup.id,
                state.leader,
                state.term,
                state.committed,
                state.active,
                state.refused.first()
            ))
        })
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.commands.send(TestMemberCommand::Stop);
        if let Some(core) = self.core.take() {
            let ended = core.join(Duration::from_secs(20));
            assert!(ended || std::thread::panicking(), "the member did not end");
        }
    }
}

/// Messages and reports from the transport.
#[derive(Default)]
struct TransportInbox {
    messages: RefCell<VecDeque<Message>>,
    reports: RefCell<Vec<TransportReport>>,
    streams: RefCell<Vec<LentStream>>,
}

impl TransportInbox {
    /// Does the log core's part of the transport.
    fn read_streams(&self, streams: &mut PeerStreams, waits: &mut SocketWaits, now: Duration) {
        for stream in self.streams.take() {
            streams.adopt(stream, now);
        }
        streams.take_waits(|wait| waits.add(wait));
        waits.poll(Duration::ZERO);
        streams.receive(now, |event| match event {
            TransportEvent::Message(message) => self.messages.borrow_mut().push_back(*message),
            TransportEvent::Unreachable(id) => self.reports.borrow_mut().push(TransportReport::Unreachable(id)),
            _ => {}
        });
    }
}

enum TransportReport {
    Unreachable(u64),
    SnapshotSent(u64, bool),
    Learned(u64, Vec<String>),
    Removed(u64),
    SnapshotReceived(u64),
}

struct TransportInboxSink(Rc<TransportInbox>);

impl PeerMessageSink for TransportInboxSink {
    fn step(&self, message: Message) -> bool {
        self.0.messages.borrow_mut().push_back(message);
        true
    }

    fn drive(&self, stream: LentStream) {
        self.0.streams.borrow_mut().push(stream);
    }

    fn unreachable(&self, id: u64) {
        self.0.reports.borrow_mut().push(TransportReport::Unreachable(id));
    }

    fn snapshot_sent(&self, id: u64, ok: bool) {
        self.0.reports.borrow_mut().push(TransportReport::SnapshotSent(id, ok));
    }

    fn learned(&self, id: u64, urls: Vec<String>) {
        self.0.reports.borrow_mut().push(TransportReport::Learned(id, urls));
    }

    fn removed(&self, by: u64) {
        self.0.reports.borrow_mut().push(TransportReport::Removed(by));
    }

    fn receive_snapshot(
        &self,
        message: Message,
        mut body: SnapshotBody,
    ) -> LocalFuture<'static, Result<u64, Box<dyn std::error::Error>>> {
        let inbox = self.0.clone();
        Box::pin(async move {
            while let Some(part) = body.next_part().await.map_err(|error| error.to_string())? {
                if part.iter().any(|byte| *byte != 7) {
                    return Err("the snapshot is corrupt".into());
                }
            }
            assert_eq!(message.msg_type(), MessageType::MsgSnapshot);
            let report = TransportReport::SnapshotReceived(body.consumed());
            inbox.reports.borrow_mut().push(report);
            Ok(body.consumed())
        })
    }
}

/// A mock snapshot database of this many bytes, each with the value 7.
struct MockSnapshot(usize);

impl SnapshotSource for MockSnapshot {
    fn next_part(&mut self) -> LocalFuture<'_, io::Result<Option<bytes::Bytes>>> {
        Box::pin(async move {
            let length = self.0.min(100_000);
            self.0 -= length;
            Ok((length > 0).then(|| vec![7; length].into()))
        })
    }
}

/// Raft and its log, with synchronous writes.
struct TestRaftNode {
    raw: RawNode<MemStorage>,
    removed: Vec<u64>,
}

impl TestRaftNode {
    /// Creates the log that an etcd cluster bootstraps with: one committed entry of term 1 per member, ordered by ID.
    fn new(setup: &MemberConfig) -> TestRaftNode {
        let mut ids: Vec<u64> = setup.members.iter().map(|(id, _)| *id).collect();
        ids.sort_unstable();
        let storage = MemStorage::new_with_conf_state((ids.clone(), vec![]));
        let entries: Vec<Entry> = ids
            .iter()
            .zip(1..)
            .map(|(id, index)| {
                let mut data = Vec::new();
                let change = wire::ConfChange {
                    node_id: *id,
                    ..wire::ConfChange::default()
                };
                change.encode(&mut data);
                Entry {
                    entry_type: EntryType::EntryConfChange as i32,
                    term: 1,
                    index,
                    data: data.into(),
                    ..Entry::default()
                }
            })
            .collect();
        storage.wl().append(&entries).expect("an empty log");
        storage.wl().set_hardstate(HardState {
            term: 1,
            vote: 0,
            commit: ids.len() as u64,
        });
        let config = Config {
            id: setup.id,
            election_tick: 10,
            heartbeat_tick: 1,
            check_quorum: true,
            pre_vote: true,
            batch_append: true,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: 512,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        TestRaftNode {
            raw: RawNode::new(&config, storage, &logger).expect("a valid configuration"),
            removed: setup.removed.clone(),
        }
    }

    /// Processes every `Ready`, and returns the messages to send and the applied entries.
    fn process_ready(&mut self) -> (Vec<Message>, Vec<Entry>) {
        let (mut messages, mut applied) = (Vec::new(), Vec::new());
        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            messages.extend(ready.take_messages());
            applied.extend(self.apply(ready.take_committed_entries()));
            let mut store = self.raw.mut_store().wl();
            store.append(ready.entries()).expect("entries that follow");
            if let Some(state) = ready.hs() {
                store.set_hardstate(state.clone());
            }
            drop(store);
            messages.extend(ready.take_persisted_messages());
            let mut light = self.raw.advance(ready);
            if let Some(commit) = light.commit_index() {
                self.raw.mut_store().wl().mut_hard_state().commit = commit;
            }
            messages.extend(light.take_messages());
            applied.extend(self.apply(light.take_committed_entries()));
            self.raw.advance_apply();
        }
        (messages, applied)
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Vec<Entry> {
        for entry in &entries {
            if entry.get_entry_type() == EntryType::EntryConfChange {
                let change = wire::ConfChange::decode(entry.data.clone()).expect("the transport validated it");
                let for_raft = change.for_raft().unwrap_or_else(|| ConfChange {
                    change_type: ConfChangeType::AddNode as i32,
                    ..ConfChange::default()
                });
                if let Ok(state) = self.raw.apply_conf_change(&for_raft) {
                    self.raw.mut_store().wl().set_conf_state(state);
                }
            }
        }
        entries
    }
}

impl RaftState for TestRaftNode {
    fn id(&self) -> u64 {
        self.raw.raft.id
    }

    fn role(&self) -> StateRole {
        self.raw.raft.state
    }

    fn term(&self) -> u64 {
        self.raw.raft.term
    }

    fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    fn committed(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        self.raw.raft.raft_log.term(index).ok()
    }

    fn is_member(&self) -> bool {
        self.raw.raft.prs().get(self.id()).is_some()
    }

    fn may_campaign(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        self.raw.raft.promotable() && log.persisted == log.last_index()
    }

    fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }
}

fn with_lists(members: &[(u64, String)]) -> Vec<(u64, Vec<String>)> {
    members.iter().map(|(id, url)| (*id, vec![url.clone()])).collect()
}

fn local(setup: &MemberConfig) -> LocalMemberIdentity {
    let own = setup.members.iter().find(|(id, _)| *id == setup.id);
    LocalMemberIdentity {
        member_id: setup.id,
        cluster_id: setup.cluster_id,
        peer_urls: own.map(|(_, url)| url.clone()).into_iter().collect(),
        version: "3.7.5",
        features: ringd_state_machine::state::features::FeatureSet::ALL,
        ..LocalMemberIdentity::default()
    }
}

async fn run(
    setup: MemberConfig,
    listener: TcpListener,
    commands: mpsc::Receiver<TestMemberCommand>,
    state: Arc<Mutex<MemberState>>,
    counters: Arc<TransportMetrics>,
) {
    let inbox = Rc::new(TransportInbox::default());
    let (mut streams, mut waits, began) = (
        PeerStreams::new(counters.clone()),
        SocketWaits::default(),
        Instant::now(),
    );
    let transport = Transport::new(local(&setup), Rc::new(TransportInboxSink(inbox.clone())), counters);
    transport.set_members(with_lists(&setup.members), setup.removed.clone());
    let mut replica = TestRaftNode::new(&setup);
    let mut next_tick = Instant::now() + setup.tick;
    loop {
        while let Ok((socket, _)) = listener.accept() {
            transport.accept(SocketStream::from_socket(socket.into()));
        }
        while let Ok(command) = commands.try_recv() {
            match command {
                TestMemberCommand::Stop => return transport.stop(),
                TestMemberCommand::Propose(data) => {
                    let _ = replica.raw.propose(Vec::new(), data);
                }
                TestMemberCommand::Transfer(to) => replica.raw.transfer_leader(to),
                TestMemberCommand::SetMembers(members, removed) => {
                    replica.removed = removed.clone();
                    transport.set_members(with_lists(&members), removed);
                }
                TestMemberCommand::ProgressHints(to, message) => streams.send_progress_hints(to, &message),
                TestMemberCommand::Snapshot { to, bytes } => {
                    send::start(&transport, snapshot(&replica, to), Box::new(MockSnapshot(bytes)));
                }
            }
        }
        inbox.read_streams(&mut streams, &mut waits, began.elapsed());
        let mut refused = Vec::new();
        while let Some(message) = inbox.messages.borrow_mut().pop_front() {
            match against_raft_state(&message, &replica) {
                Ok(()) => {
                    let _ = replica.raw.step(message);
                }
                Err(refusal) => refused.push(refusal.to_string()),
            }
        }
        if Instant::now() >= next_tick {
            next_tick = Instant::now() + setup.tick;
            replica.raw.tick();
        }
        take_reports(&inbox, &mut replica, &state);
        let (messages, applied) = replica.process_ready();
        transport.send(streams.send(messages));
        streams.flush(began.elapsed());
        {
            let mut state = state.lock().unwrap();
            state.refused.extend(refused.into_iter().take(1));
            let data = applied.into_iter().filter(|entry| !entry.data.is_empty());
            state.applied.extend(data.map(|entry| entry.data.to_vec()));
            state.leader = replica.raw.raft.leader_id;
            state.is_leader = replica.role() == StateRole::Leader;
            state.term = replica.term();
            state.committed = replica.committed();
            state.active = transport.active_peers();
            state.served = transport.served_connections();
        }
        serve::sleep(Duration::from_millis(1)).await;
    }
}

fn take_reports(inbox: &TransportInbox, replica: &mut TestRaftNode, state: &Mutex<MemberState>) {
    let mut state = state.lock().unwrap();
    for report in inbox.reports.borrow_mut().drain(..) {
        match report {
            TransportReport::Unreachable(id) => {
                replica.raw.report_unreachable(id);
                state.unreachable += 1;
            }
            TransportReport::SnapshotSent(id, ok) => state.snapshots_sent.push((id, ok)),
            TransportReport::Learned(id, urls) => state.learned.push((id, urls)),
            TransportReport::Removed(by) => state.removed_by.push(by),
            TransportReport::SnapshotReceived(bytes) => state.snapshots_received.push(bytes),
        }
    }
}

fn snapshot(replica: &TestRaftNode, to: u64) -> Message {
    let mut message = Message {
        to,
        from: replica.id(),
        term: replica.term(),
        ..Message::default()
    };
    message.set_msg_type(MessageType::MsgSnapshot);
    let metadata = message.mut_snapshot().mut_metadata();
    metadata.index = replica.committed();
    metadata.term = 1;
    *metadata.mut_conf_state() = (vec![replica.id(), to], vec![]).into();
    message
}
