//! Messages between the peer transport and the log core.

use super::validate::InvalidMessage;
use crate::consensus::position::EntryIndexAndTerm;
use crate::lineage::Meeting;
use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};
use ringd_state_machine::mvcc::removed::RemovedRecords;
use ringd_state_machine::mvcc::watch::ProgressHintMessage;
use ringd_state_machine::state::features::FeatureSet;
use ringd_state_machine::state::members::Member;
use ringd_storage::pages::Root;

/// A received snapshot, imported into a durable page file named `RECEIVED_FILE`.
#[derive(Debug)]
pub struct ReceivedSnapshot {
    /// The `MsgSnap` that preceded the snapshot's data.
    pub message: Box<Message>,
    /// The index and term of the last log entry that the snapshot contains.
    pub position: EntryIndexAndTerm,
}

/// The newest durable checkpoint, and the format of its page file.
#[derive(Clone, Debug)]
pub struct StoredCheckpoint {
    pub root: Root,
    pub format: u32,
}

/// The log core's reply to [`TransportEvent::CheckpointWanted`].
#[derive(Clone, Debug)]
pub struct CheckpointReport {
    /// Whether the page file is known to be corrupt.
    pub is_corrupt: bool,
    pub applied_index: u64,
    /// `None` if this member must not be the source of a snapshot.
    pub checkpoint: Option<StoredCheckpoint>,
}

/// A corrupt member's request for a snapshot from a peer.
#[derive(Clone, Debug)]
pub struct RepairRequest {
    pub member_id: u64,
    /// The leader, which is the last source to try; 0 if unknown.
    pub leader: u64,
    /// The entry that the snapshot must contain.
    pub index_min: u64,
    /// The peers to try; `None` for all.
    pub sources: Option<Vec<u64>>,
}

/// A request for the hashes of all members.
#[derive(Clone, Debug)]
pub struct HashRequest {
    pub voters: Vec<u64>,
    /// False if this member's store is corrupt.
    pub includes_own: bool,
}

/// Why a [`RepairRequest`] has brought no snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairFailure {
    /// The leader sends snapshots only in bbolt's format, or this member takes only that format.
    NeedsBbolt(String),
    /// Every peer that responds is corrupt too.
    NoHealthyPeer(String),
    /// Another attempt may succeed.
    Other(String),
}

/// A request for a peer's values of a key, about which two members may disagree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionQuery {
    pub key: Bytes,
    /// The mod revision of the disputed base.
    pub base_revision: i64,
    /// The revision that the delta entry writes if it succeeds; 0 if no entry waits.
    pub next_revision: i64,
    /// The CRC-32C of the sender's base.
    pub checksum: u32,
}

/// A peer's reply to a [`VersionQuery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionReply {
    pub query: VersionQuery,
    pub applied_index: u64,
    /// The key's values at the two revisions, as far as the peer has them.
    pub base: Option<Bytes>,
    pub next: Option<Bytes>,
}

/// The log core's decision on whether to install a received snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotInstallDecision {
    /// The member already has the snapshot's state, so the received page file is discarded.
    AlreadyApplied,
    /// Durably rename the received page file to `INSTALLING_FILE`, and report the result to the log core.
    Install,
}

/// Why the log core does not take a received snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotRefusal {
    #[error("another snapshot is being installed")]
    Installing,
    /// The sender lacks a feature on which stored state depends (safety rule 36).
    #[error("the sender is not known to enforce this cluster's quotas or fences")]
    ExcludedSender,
    /// This member has lost entries of the sender's term, or is about to discard them (safety rule 41).
    #[error("this member waits for a leader of a later term")]
    AwaitsLaterTerm,
    /// The members' hashes do not support the sender (safety rule 53).
    #[error("members disagree about a key-value, and the snapshot may have the wrong one")]
    DistrustedSender,
    /// The repair has ended, or needs a newer snapshot (safety rule 39).
    #[error("the repair does not need this snapshot")]
    NotNeededForRepair,
    #[error(transparent)]
    Invalid(#[from] InvalidMessage),
}

/// The result of renaming a received snapshot's page file to the name from which startup installs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotStagingResult {
    /// The received snapshot's page file was durably renamed for installation.
    Staged,
    /// The received snapshot's page file was not renamed for installation, so the member keeps its state.
    Failed(String),
    /// The rename of the received snapshot's page file may or may not be durable; only the next startup can tell.
    Uncertain(String),
}

/// Events from the peer transport to the log core.
#[derive(Debug)]
pub enum TransportEvent {
    /// A raft message from a peer.
    Message(Box<Message>),
    /// Progress hints from a peer, or its subscription to them.
    ProgressHints { from: u64, message: ProgressHintMessage },
    /// A message to the peer with this ID was dropped.
    Unreachable(u64),
    /// A peer reports that this member was removed from the cluster.
    Removed { by: u64 },
    /// A peer became active or inactive.
    Connected { id: u64, is_connected: bool },
    /// A peer has opened its message stream, and advertised the cluster features that it supports.
    Supports { id: u64, features: FeatureSet },
    /// A process has shown its standing. If it is admitted, this precedes its messages.
    Met(Box<Meeting>),
    /// A peer has closed all its streams, and its port refuses connections.
    Gone(u64),
    /// A snapshot has started to arrive and will need disk space.
    SnapshotStarted,
    /// A snapshot was received and imported into a page file.
    Snapshot(ReceivedSnapshot),
    /// The result of renaming a received snapshot's page file after the log core decided to install it.
    SnapshotStaged(SnapshotStagingResult),
    /// A [`RepairRequest`] has brought a snapshot with the entries up to `index`. It needs a decision like any other.
    RepairFetched { index: u64 },
    /// A [`RepairRequest`] has brought no snapshot.
    RepairFailed(RepairFailure),
    /// A peer's reply to [`TransportCommand::FetchVersions`].
    Versions { from: u64, reply: Box<VersionReply> },
    /// An earlier process has recorded that the members' data differs.
    DifferenceRecorded(super::hashes::Difference),
    /// Requests a [`CheckpointReport`], and a checkpoint if the entry `index` is applied but not stored.
    CheckpointWanted { index: u64 },
    /// An outgoing snapshot transfer has finished.
    SnapshotSent {
        id: u64,
        /// Whether the peer acknowledged the snapshot.
        received: bool,
    },
}

/// Commands from the log core to the peer transport.
#[derive(Debug)]
pub enum TransportCommand {
    /// Raft messages that are ready to send.
    Messages(Vec<Message>),
    /// Progress hints or a subscription, which are dropped unless the peer accepts them.
    ProgressHints { to: u64, message: ProgressHintMessage },
    /// Sends a `MsgSnap`, followed by the store's contents as of the B-tree root `root`.
    /// A peer that takes native snapshots fetches one from this member instead.
    Snapshot {
        message: Box<Message>,
        root: Root,
        /// The compacted records that `root` still holds.
        removed: RemovedRecords,
    },
    /// Fetches a snapshot that repairs this member.
    Repair(RepairRequest),
    /// Asks every peer for its versions of a key. A request or its reply may be lost.
    FetchVersions(VersionQuery),
    /// Asks all members for their hashes. The result comes as `Request::Hashes`.
    CompareHashes(HashRequest),
    /// Durably records whether the members' data differs.
    RecordDifference(Option<super::hashes::Difference>),
    /// The reply to [`TransportEvent::CheckpointWanted`].
    Checkpoint(CheckpointReport),
    /// The log core's decision on whether to install the most recently received snapshot.
    SnapshotDecided(Result<SnapshotInstallDecision, SnapshotRefusal>),
    /// Closes the connections with a peer, which both then dial again.
    Disconnect(u64),
    /// Sets the former peer URLs of this member, at which a copy of it must not serve.
    FormerUrls(Vec<String>),
    /// Updates the cluster membership.
    Members {
        /// All members except this one.
        members: Vec<Member>,
        /// IDs of removed members.
        removed: Vec<u64>,
    },
}

impl TransportEvent {
    /// Whether the event is a raft message that gives a leader no work besides what raft itself then has ready.
    pub fn concerns_only_raft(&self) -> bool {
        use MessageType::{MsgAppendResponse, MsgHeartbeatResponse, MsgPropose};
        matches!(self, TransportEvent::Message(message)
            if matches!(message.get_msg_type(), MsgAppendResponse | MsgHeartbeatResponse | MsgPropose))
    }
}
