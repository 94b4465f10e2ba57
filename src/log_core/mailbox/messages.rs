//! Requests from the serve cores to the log core, and their replies.
//!
//! The sender chooses each request's `token`, which comes back in the single reply. Requests from one thread are
//! handled in order, but replies may arrive in any order.

use super::leases::{LeaseAnswer, LeaseCheck, LeaseOperation};
use super::profile::{Impairment, MembershipStatus, Profile, SpaceReport};
use super::scrub::{RewritableCorruption, ScrubTargets};
use crate::assembly::presence::{Applicant, MemberReport};
use crate::consensus::node::status::RaftStatus;
use crate::counters::LogCoreCounters;
use crate::memory::MemoryUse;
use crate::peer_protocol::hashes::MemberHashes;
use crate::write_time::RecentWriteTime;
use bytes::Bytes;
use ringd_disk::damage::Damage;
use ringd_flow::{Flow, Wait, WatchPressure, WriteCost};
use ringd_proto::etcdserverpb::{AlarmMember, AlarmType};
use ringd_proto::ringdpb::{AccountSet, MetadataChangesResponse, QuotaStatus, StandbyState, Witness};
use ringd_state_machine::auth::AuthError;
use ringd_state_machine::mvcc::readers::CompactionGuard;
use ringd_state_machine::mvcc::removed::RemovedRecords;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::mvcc::watch::{ProgressHint, ProgressHintMessage, WatchedPrefixFilter};
use ringd_state_machine::state::features::FeatureSet;
use ringd_state_machine::state::members::{DowngradeInfo, Member};
use ringd_state_machine::state::outcome::Outcome;
use ringd_state_machine::state_table::ClusterRole;
use ringd_storage::pages::DefragmentationError;
use ringd_storage::pages::Root;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

/// A request from a serve core to the log core.
#[derive(Debug)]
#[allow(missing_docs, reason = "the module describes `token`")]
pub enum Request {
    /// Propose an encoded, validated `InternalRaftRequest`. Reply: `Applied` or `Dropped`.
    Propose {
        token: u64,
        /// The unique ID in the request's header. It matches the entry to its waiter if the proposal is forwarded to
        /// the leader.
        id: u64,
        /// The encoded request.
        payload: Bytes,
        /// The same request as a delta entry, which is proposed in place of `payload` while the cluster uses deltas.
        delta: Option<Bytes>,
        /// The estimate that flow control, the quota and the disk use.
        cost: WriteCost,
        /// The client's deadline on the log core's clock, after which the request is not proposed, or not again.
        deadline: Option<Duration>,
        /// The flow in whose queue the write waits; `None` for an urgent write, which bypasses flow control.
        flow: Option<Flow>,
        /// The applied index of the view that has authorized the write, if the leader must check that the view was
        /// current (safety rule 59).
        based_on: Option<NonZeroU64>,
    },
    /// The client of the sender's `Propose` or `ChangeMembers` with this token is gone: treat it as past its deadline.
    /// That request still gets its reply, since raft may have it already. The withdrawal has no reply.
    Withdraw { token: u64 },
    /// Reports that the lag of the sender's watches has changed. It has no reply.
    WatchPressure(WatchPressure),
    /// Reports how many bytes of writes the volumes' free space can hold; `None` if that is unknown. No reply.
    FreeSpace { write_bytes: Option<u64> },
    /// Renew leases, or get their remaining TTLs. Reply: `LeaseAnswers`.
    LeaseBatch {
        token: u64,
        operation: LeaseOperation,
        ids: Vec<i64>,
    },
    /// Check that users may read, or write, all keys of leases. Reply: `LeasesChecked`.
    CheckLeases {
        token: u64,
        checks: Vec<LeaseCheck>,
        /// Whether to check for write permission.
        writes: bool,
    },
    /// List the IDs of all leases. Reply: `Leases`.
    Leases { token: u64 },
    /// Get the leader's address. Reply: `Leader`.
    Leader { token: u64 },
    /// Get the member's status. Reply: `Status`.
    Status { token: u64 },
    /// List the quotas. Reply: `Quotas`.
    Quotas { token: u64, query: QuotaQuery },
    /// Report whether the cluster is a standby cluster, and its fences. Reply: `Standby`.
    Standby { token: u64, with_accounts: bool },
    /// Report the changes of leases, users, roles and quotas since a witness. Reply: `Metadata`.
    Metadata {
        token: u64,
        after: Option<Witness>,
        with_state: bool,
    },
    /// Reply: `LastWitness`.
    LastWitness { token: u64 },
    /// Wait until the published view contains everything that was committed when this request was made. Reply:
    /// `ReadIndexConfirmed` or `Dropped`.
    ReadIndex { token: u64 },
    /// Change the membership. Reply: `Members` or `Dropped`.
    ChangeMembers {
        token: u64,
        /// The unique request ID, stored in the `ConfChange`.
        id: u64,
        /// The requested membership change.
        change: MemberChange,
        /// The other members that responded to a probe after the change was requested. `None` if they were not probed;
        /// the connection state is then used alone.
        reachable: Option<Vec<u64>>,
        /// As for `Propose`.
        based_on: Option<NonZeroU64>,
    },
    /// Make the checks of `ChangeMembers` without proposing. Reply: `MemberChangeChecked`.
    CheckMemberChange {
        token: u64,
        change: MemberChange,
        reachable: Option<Vec<u64>>,
    },
    /// Checkpoint everything applied. Reply: `Checkpointed`.
    Checkpoint { token: u64 },
    /// Get the newest durable checkpoint. Reply: `NewestCheckpoint`.
    NewestCheckpoint { token: u64 },
    /// Erase what is compacted from the page file, and shrink it. Reply: `Defragmented`.
    Defragment { token: u64 },
    /// Transfer leadership. Reply: `LeaderMoved`.
    MoveLeader {
        token: u64,
        /// The transferee's ID.
        to: u64,
    },
    /// Choose which store updates wake the sending thread with `Published`. No reply.
    Subscribe(StoreUpdateSubscription),
    /// Relay progress hints, or subscribe to them. No reply.
    ProgressHints(ProgressHintMessage),
    /// Repair this member, or else raise the CORRUPT alarm. No reply.
    Damaged {
        damage: Damage,
        /// What was found, and where.
        description: String,
    },
    /// A peer has other data than this member. No reply.
    DataDiffers,
    /// The result of `TransportCommand::CompareHashes`, and the time spent hashing. No reply.
    Hashes { hashes: MemberHashes, took: Duration },
    /// Get what the scrubber is to verify. Reply: `ScrubTargets`.
    ScrubTargets { token: u64 },
    /// Asks for this member's response to a peer's probe, and passes on an authorized request to join.
    Assembly {
        token: u64,
        applicant: Option<Box<Applicant>>,
    },
    /// Replace corrupt bytes from this member's memory. No reply.
    Rewrite(RewritableCorruption),
    /// Raise the CORRUPT alarm for a member whose data differs from the others'. No reply.
    RaiseCorrupt {
        /// The member's ID; 0 if the member can't be identified.
        member: u64,
    },
    /// Set the cluster version if this member is still the leader. No reply.
    SetClusterVersion {
        /// The cluster version, as `major.minor.patch`.
        version: String,
    },
    /// Record the profile that a peer has reported. No reply.
    PeerProfile {
        /// The peer's profile.
        profile: Profile,
    },
    /// The hash for a compaction was computed or skipped, so the compaction may start removing revisions. No reply.
    CompactionHashed,
}

impl Request {
    /// Whether this request gets a reply.
    pub fn has_reply(&self) -> bool {
        !matches!(
            self,
            Request::Damaged { .. }
                | Request::DataDiffers
                | Request::Hashes { .. }
                | Request::Withdraw { .. }
                | Request::Rewrite(_)
                | Request::RaiseCorrupt { .. }
                | Request::SetClusterVersion { .. }
                | Request::PeerProfile { .. }
                | Request::CompactionHashed
                | Request::Subscribe(_)
                | Request::WatchPressure(_)
                | Request::FreeSpace { .. }
                | Request::ProgressHints(_)
        )
    }
}

/// The store updates that wake a serve core. Compactions, checkpoints and changes of permissions always do.
#[derive(Debug)]
pub enum StoreUpdateSubscription {
    /// Wake the subscribed thread for every store update.
    EveryView,
    /// Wake the subscribed thread for the store updates in which one of these keys changed.
    Keys(WatchedPrefixFilter),
}

/// A reply from the log core.
#[derive(Debug)]
#[allow(missing_docs, reason = "the module describes `token`")]
pub enum Reply {
    /// The entry was applied.
    Applied {
        token: u64,
        /// The entry's outcome.
        outcome: Outcome,
        /// The view published after the entry's batch, which holds the key-values that the outcome refers to. All
        /// replies of a batch share it.
        view: Arc<View>,
        /// Keeps compaction from removing the revisions that the outcome's ranges will read; drop it once they are
        /// sent. `None` if the batch has no such ranges.
        hold: Option<CompactionGuard>,
        /// How long the entry's batch took to apply.
        apply_time: Duration,
        /// How long flow control held the write.
        wait: Wait,
    },
    /// The request failed or its result is unknown.
    Dropped {
        token: u64,
        /// Why the request was dropped.
        reason: RequestDropReason,
    },
    /// An answer for each lease of a batch, in order.
    LeaseAnswers { token: u64, answers: Vec<LeaseAnswer> },
    /// The result of each permission check, in order.
    LeasesChecked {
        token: u64,
        permitted: Vec<Result<(), AuthError>>,
    },
    /// The leader's address.
    Leader {
        token: u64,
        /// The leader's address; `None` if no leader is known.
        leader: Option<LeaderAddress>,
    },
    /// All lease ids.
    Leases {
        token: u64,
        /// The lease IDs, ordered by expiry; shared by all requests of one loop iteration.
        ids: Arc<[i64]>,
    },
    /// The member's status.
    Status {
        token: u64,
        /// The member's status.
        status: Box<Status>,
    },
    /// The quotas by prefix.
    Quotas { token: u64, report: Box<QuotaReport> },
    /// Whether the cluster is a standby cluster, and its fences.
    Standby { token: u64, report: Box<StandbyReport> },
    /// The changes of leases, users, roles and quotas.
    Metadata {
        token: u64,
        report: Box<MetadataChangesResponse>,
    },
    /// The index of the last witness, or 0.
    LastWitness { token: u64, index: u64 },
    /// The scrubber's targets; `None` while it must wait.
    ScrubTargets {
        token: u64,
        targets: Option<Box<ScrubTargets>>,
    },
    /// A checkpoint that started after the request is durable.
    Checkpointed { token: u64 },
    /// This member's response to a peer's probe.
    Assembly { token: u64, report: Box<MemberReport> },
    /// The newest checkpoint, and the compacted records that it still holds.
    NewestCheckpoint {
        token: u64,
        checkpoint: Box<(Root, RemovedRecords)>,
    },
    /// A defragmentation that started after the request has ended.
    Defragmented {
        token: u64,
        /// The error if it ended early.
        result: Result<(), DefragmentationError>,
    },
    /// The published view has reached the read index.
    ReadIndexConfirmed { token: u64 },
    /// A membership change was applied or rejected.
    Members {
        token: u64,
        /// The members after the change.
        result: Result<Vec<Member>, MemberChangeError>,
    },
    /// Whether a membership change may be proposed.
    MemberChangeChecked {
        token: u64,
        result: Result<(), MemberChangeError>,
    },
    /// The result of a leadership transfer.
    LeaderMoved {
        token: u64,
        /// The error if the leadership transfer failed.
        result: Result<(), MoveLeaderError>,
    },
    /// A new view was published: watches may have events to send.
    Published,
    /// Progress hints from another serve core or member.
    ProgressHints(Vec<ProgressHint>),
}

impl Reply {
    /// The request's token; `None` for notifications.
    pub fn token(&self) -> Option<u64> {
        match self {
            Reply::Applied { token, .. }
            | Reply::Dropped { token, .. }
            | Reply::LeaseAnswers { token, .. }
            | Reply::LeasesChecked { token, .. }
            | Reply::Leases { token, .. }
            | Reply::Leader { token, .. }
            | Reply::ReadIndexConfirmed { token }
            | Reply::Checkpointed { token }
            | Reply::Assembly { token, .. }
            | Reply::NewestCheckpoint { token, .. }
            | Reply::Defragmented { token, .. }
            | Reply::Members { token, .. }
            | Reply::MemberChangeChecked { token, .. }
            | Reply::LeaderMoved { token, .. }
            | Reply::Quotas { token, .. }
            | Reply::Standby { token, .. }
            | Reply::Metadata { token, .. }
            | Reply::LastWitness { token, .. }
            | Reply::ScrubTargets { token, .. }
            | Reply::Status { token, .. } => Some(*token),
            Reply::Published | Reply::ProgressHints(_) => None,
        }
    }
}

/// How to reach the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderAddress {
    /// The leader's member ID.
    pub id: u64,
    /// Whether this member is the leader.
    pub is_self: bool,
    /// The leader's peer URLs.
    pub peer_urls: Vec<String>,
}

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Add a member.
    Add(Member),
    /// Remove a member; its ID is never reused.
    Remove(u64),
    /// Change a member's peer URLs.
    Update {
        /// The member's ID.
        id: u64,
        /// The new peer URLs.
        peer_urls: Vec<String>,
    },
    /// Promote a learner to a voter.
    Promote(u64),
}

/// Why a membership change was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChangeError {
    /// A member with this ID exists.
    IdExists,
    /// A member has one of the peer URLs already.
    PeerUrlExists,
    /// There is no such member, or it was removed.
    NotFound,
    /// The member is already a voter.
    NotLearner,
    /// There are as many learners as `--max-learners` allows.
    TooManyLearners,
    /// There are as many members as a checkpoint can record.
    TooManyMembers,
    /// The resulting cluster would have too few started members.
    NotEnoughStarted,
    /// Too few members are connected for the membership change to be safe.
    Unhealthy,
    /// The learner lags too far behind the leader, which logs the gap.
    LearnerNotReady,
    /// The learner is over its quota, or its disk or key index is full.
    LearnerOutOfSpace,
    /// The learner is a read-only replica, which is never promoted.
    ReadOnlyReplica,
    /// Only the leader can check a promotion.
    NotLeader,
}

/// Why a leadership transfer failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveLeaderError {
    /// This member is not the leader.
    NotLeader,
    /// The transferee is not a voter, or another leadership transfer is pending.
    BadTransferee,
    /// The leadership transfer timed out.
    TimedOut,
}

/// Why a request was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestDropReason {
    /// The leader changed, or there is none. The entry is in no log that this member knows of, but one that was already
    /// sent may still be committed.
    NoLeader,
    /// The request was withdrawn, or no leader took it before the deadline; it will not be applied.
    Deadline,
    /// The leader that the proposal was sent to failed; the proposal may have been applied.
    LeaderFailed,
    /// The connection to the leader was lost; the proposal may have been applied.
    ConnectionLost,
    /// The request timed out for no known reason; it may have been applied.
    TimedOut,
    /// Too many proposals are pending (backpressure).
    TooManyRequests,
    /// The quota is exhausted or the disk is full.
    NoSpace,
    /// The write deletes more keys than the member's memory can hold events for.
    DeletesTooMuch,
    /// The member is stopping.
    Stopping,
    /// The view that a conditional proposal was based on may not have been current; it will not be applied.
    Unconfirmed,
}

/// Which prefixes a [`QuotaReport`] has.
#[derive(Clone, Debug, PartialEq)]
pub enum QuotaQuery {
    /// The `limit` fullest prefixes that overlap `within`.
    List { within: Bytes, limit: usize },
    /// The prefixes for `/metrics`. Anybody may ask for them, so they are not recomputed every time.
    Scrape,
}

/// The quotas by prefix, and the members' support for them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QuotaReport {
    pub quotas: Vec<QuotaStatus>,
    /// This member, and the connected ones that have advertised quotas.
    pub supporters: Vec<u64>,
    /// The members that run etcd or an older ringd.
    pub unsupported: Vec<u64>,
}

/// The state of a standby cluster and of fences, and the members' support for it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StandbyReport {
    pub state: StandbyState,
    /// The members that are known to support standby clusters.
    pub supporters: Vec<u64>,
    /// The supporters that can copy a source's fences.
    pub fence_copiers: Vec<u64>,
    /// The supporters that reset the allowances over quotas when the cluster opens.
    pub allowance_resetters: Vec<u64>,
    pub space: SpaceReport,
    /// The members that run etcd or an older ringd.
    pub unsupported: Vec<u64>,
    /// The users and roles, if they were requested.
    pub accounts: Option<AccountSet>,
}

/// A member's status, for `Maintenance.Status`, the health endpoints and the metrics.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Status {
    pub write_time: RecentWriteTime,
    /// The size of the write window.
    pub write_window_bytes: u64,
    /// The cost of the writes that wait for the write window.
    pub queued_write_bytes: u64,
    /// The member's load, by which background work is paced.
    pub load_percent: u32,
    /// The leader's id; 0 for none.
    pub leader: u64,
    /// Whether this member is the leader.
    pub is_leader: bool,
    /// Whether this member is the leader and has applied an entry of its own term.
    pub is_established_leader: bool,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// The commit index.
    pub commit_index: u64,
    /// The last index applied.
    pub applied_index: u64,
    /// The current term.
    pub term: u64,
    /// Bytes of the data and its history, as the quota counts them.
    pub data_bytes: u64,
    /// Whether the history may be compacted early.
    pub is_history_disposable: bool,
    /// The page file up to its last used page, plus the changes that await a checkpoint.
    pub size: u64,
    /// `size` without the free pages.
    pub size_in_use: u64,
    /// An estimate of the length of a snapshot in etcd's format.
    pub uncompressed_size: u64,
    /// Whether a compaction is removing its records from the index.
    pub is_compacting: bool,
    /// Whether the newest checkpoint has every applied entry, and knows every record that compactions have removed.
    pub is_checkpoint_current: bool,
    /// The alarms raised.
    pub alarms: Vec<AlarmMember>,
    /// The cluster's members.
    pub members: Vec<Member>,
    /// The members' profiles, and the counts of automatic membership changes.
    pub membership: MembershipStatus,
    /// The cluster features in use.
    pub features: FeatureSet,
    /// Whether the cluster is open, fenced or a standby cluster.
    pub role: ClusterRole,
    /// Whether all keys may be stale, because another cluster takes their writes.
    pub is_stale: bool,
    /// The cluster's version once it is set.
    pub cluster_version: Option<String>,
    /// The current or most recent downgrade.
    pub downgrade: Option<DowngradeInfo>,
    /// The auth revision.
    pub auth_revision: u64,
    /// The encoded size of all users and roles.
    pub account_bytes: usize,
    /// The number of leases.
    pub leases: usize,
    /// Live and deleted keys in the index.
    pub keys: usize,
    /// Proposals that wait to be applied.
    pub pending: usize,
    /// Time since the last compaction was done.
    pub compaction_age: Option<Duration>,
    /// Why writes are refused, while a disk is full.
    pub shortage: Option<String>,
    /// Why apply is stalled, if writes have waited for a minute without progress.
    pub stall: Option<String>,
    /// Why the member's lineage keeps it from serving.
    pub lineage_obstacle: Option<String>,
    /// Why the member leaves its clients to the others.
    pub impairment: Option<Impairment>,
    /// Why this member is being repaired, or waits for a repair.
    pub repair: Option<String>,
    /// The repairs of this data directory so far.
    pub repairs: u64,
    /// Whether this member has found that the members' data differs, and not yet that all agree again.
    pub data_differs: bool,
    /// Whether a quorum has other data than this member.
    pub is_outvoted: bool,
    /// Whether a write was refused for the quota while NOSPACE is not raised yet.
    pub is_over_quota: bool,
    /// Whether this member has published its name and client URLs, and caught up since startup.
    pub is_ready: bool,
    /// Raft's role, vote and replication progress.
    pub raft: RaftStatus,
    /// The memory used by the raft log, the state machine and their caches.
    pub memory: MemoryUse,
    /// Counters since startup.
    pub counters: LogCoreCounters,
}

impl Status {
    /// Whether an alarm of this kind is raised by any member.
    pub fn has_alarm(&self, alarm: AlarmType) -> bool {
        self.alarms.iter().any(|member| member.alarm == alarm as i32)
    }
}
