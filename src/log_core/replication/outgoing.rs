//! Queues commands for the peer transport: raft messages, snapshots and member updates.

use crate::checkpoint::conf_state;
use crate::consensus::node::Node;
use crate::counters::LogCoreCounters;
use crate::peer_protocol::messages::{CheckpointReport, SnapshotInstallDecision, SnapshotRefusal, TransportCommand};
use raft::eraftpb::{Message, MessageType, Snapshot, SnapshotMetadata};
use ringd_state_machine::mvcc::removed::RemovedRecords;
use ringd_state_machine::mvcc::watch::ProgressHintMessage;
use ringd_state_machine::state::members::Members;
use ringd_state_machine::state::{State, legacy};
use ringd_storage::pages::Root;
use std::collections::BTreeMap;
use std::time::Duration;

/// Commands that the peer transport has not taken yet.
pub(crate) struct PeerTransportCommands {
    commands: Vec<TransportCommand>,
    /// On a leader: when the last heartbeat was sent to each member.
    heartbeats: BTreeMap<u64, Duration>,
    /// The longest gap between two heartbeats that does not count as late.
    heartbeats_expected: Duration,
}

impl PeerTransportCommands {
    /// Creates an empty command queue; `tick` is the length of a raft tick.
    pub(crate) fn new(tick: Duration) -> PeerTransportCommands {
        PeerTransportCommands {
            commands: Vec::new(),
            heartbeats: BTreeMap::new(),
            heartbeats_expected: 2 * tick,
        }
    }

    /// Drains the queued commands.
    pub(crate) fn take(&mut self) -> std::vec::Drain<'_, TransportCommand> {
        self.commands.drain(..)
    }

    /// Queues raft's outgoing messages. A snapshot message is paired with the checkpoint `stored`, and with the
    /// compacted records that it still holds.
    pub(crate) fn send(
        &mut self,
        node: &mut Node,
        (stored, removed): (&Root, &RemovedRecords),
        state: &State,
        counters: &mut LogCoreCounters,
        now: Duration,
    ) {
        let mut messages = node.take_messages();
        self.time_heartbeats(&messages, node.is_leader(), counters, now);
        let is_snapshot = |message: &mut Message| message.get_msg_type() == MessageType::MsgSnapshot;
        let snapshots: Vec<Message> = messages.extract_if(.., is_snapshot).collect();
        if !messages.is_empty() {
            self.commands.push(TransportCommand::Messages(messages));
        }
        for mut message in snapshots {
            let root = stored.clone();
            let fields = root.fields();
            // Describe the checkpoint that is sent, which may be newer than the snapshot that raft knows of.
            let metadata = SnapshotMetadata {
                conf_state: conf_state::decode(&fields.membership).ok(),
                index: fields.applied_index,
                term: fields.term,
            };
            message.snapshot = Some(Snapshot {
                // etcd before 3.7 requires the v2 store's membership as the snapshot's data.
                data: legacy::snapshot(state.members()).into(),
                metadata: Some(metadata),
            });
            self.commands.push(TransportCommand::Snapshot {
                message: Box::new(message),
                root,
                removed: removed.clone(),
            });
        }
    }

    /// Counts and logs late heartbeats, a sign that this member is overloaded. The message is etcd's, for the sake of
    /// log analysers, although these heartbeats never wait for the disk.
    fn time_heartbeats(
        &mut self,
        messages: &[Message],
        is_leader: bool,
        counters: &mut LogCoreCounters,
        now: Duration,
    ) {
        if !is_leader {
            return self.heartbeats.clear();
        }
        let expected = self.heartbeats_expected;
        let heartbeats = messages
            .iter()
            .filter(|message| message.get_msg_type() == MessageType::MsgHeartbeat);
        for message in heartbeats {
            let before = self.heartbeats.insert(message.to, now);
            let late = before.map_or(Duration::ZERO, |before| now.saturating_sub(before + expected));
            if late > Duration::ZERO {
                counters.heartbeats_late += 1;
                tracing::warn!(
                    to = format_args!("{:x}", message.to),
                    "heartbeat-interval" = ?(expected / 2),
                    "expected-duration" = ?expected,
                    "exceeded-duration" = ?late,
                    "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from \
                     slow disk"
                );
            }
        }
    }

    /// Queues progress hints, or a subscription to them, for member `to`.
    pub(super) fn send_hints(&mut self, to: u64, message: ProgressHintMessage) {
        self.commands.push(TransportCommand::ProgressHints { to, message });
    }

    /// Sends the list of peers to the transport.
    pub(crate) fn update_peers(&mut self, members: &Members, member_id: u64) {
        let others = members.iter().filter(|member| member.id != member_id);
        self.commands.push(TransportCommand::Members {
            members: others.cloned().collect(),
            removed: members.removed().collect(),
        });
    }

    pub(crate) fn push(&mut self, command: TransportCommand) {
        self.commands.push(command);
    }

    /// Takes the snapshots out of the queue.
    pub(crate) fn take_snapshots(&mut self) -> Vec<TransportCommand> {
        let is_snapshot = |command: &mut _| matches!(command, TransportCommand::Snapshot { .. });
        self.commands.extract_if(.., is_snapshot).collect()
    }

    /// Replies to the transport's query for a checkpoint.
    pub(crate) fn report_checkpoint(&mut self, report: CheckpointReport) {
        self.commands.push(TransportCommand::Checkpoint(report));
    }

    /// Tells the transport whether the snapshot received last will be installed.
    pub(crate) fn reply_to_snapshot(&mut self, decision: Result<SnapshotInstallDecision, SnapshotRefusal>) {
        self.commands.push(TransportCommand::SnapshotDecided(decision));
    }
}
