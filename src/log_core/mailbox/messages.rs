//! What serve cores ask of the log core, and what it answers.
//!
//! A token is the asker's own and comes back with the one answer to its request. Requests of one core are taken in
//! order; answers come when they are known, so not in order.

use crate::access::AccessError;
use crate::consensus::node::status::RaftStatus;
use crate::log_core::counters::Counters;
use crate::log_core::memory::MemoryUse;
use crate::mvcc::readers::Hold;
use crate::mvcc::view::View;
use crate::proto::etcdserverpb::{AlarmMember, AlarmType};
use crate::state::lease::{Renewer, TimeToLive};
use crate::state::members::{Downgrade, Member};
use crate::state::outcome::Outcome;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// A request of a serve core.
#[derive(Debug)]
pub enum Request {
    /// Put an encoded `InternalRaftRequest`, already validated, through the log. Answered by `Applied` or `Dropped`.
    Propose {
        /// The asker's.
        token: u64,
        /// The id in the request's header, which no other request has: its answer is found by it when it has to go
        /// through another leader.
        id: u64,
        /// The encoded request.
        payload: Bytes,
        /// Bytes that the quota counts for it; 0 for what the quota does not hold back.
        quota_bytes: usize,
    },
    /// Renew a lease. Answered by `Renewed`.
    Renew {
        /// The asker's.
        token: u64,
        /// The lease.
        id: i64,
    },
    /// What is left of a lease. Answered by `TimeToLive`.
    TimeToLive {
        /// The asker's.
        token: u64,
        /// The lease.
        id: i64,
        /// Whether its keys are wanted.
        keys: bool,
    },
    /// Whether a user may read, or write, all keys of a lease. Answered by `LeaseChecked`.
    CheckLease {
        /// The asker's.
        token: u64,
        /// The user's name, and the revision of users and roles that it was found at.
        user: (String, u64),
        /// The lease; `None` for all of them.
        id: Option<i64>,
        /// Whether it is to be written.
        writes: bool,
    },
    /// The ids of all leases. Answered by `Leases`.
    Leases {
        /// The asker's.
        token: u64,
    },
    /// Who leads. Answered by `Leader`.
    Leader {
        /// The asker's.
        token: u64,
    },
    /// The member's state. Answered by `Status`.
    Status {
        /// The asker's.
        token: u64,
    },
    /// Confirm that what is published at the time of the answer contains everything that was committed when this was
    /// asked. Answered by `ReadIndexConfirmed` or `Dropped`.
    ReadIndex {
        /// The asker's.
        token: u64,
    },
    /// Change the membership. Answered by `Members` or `Dropped`.
    ChangeMembers {
        /// The asker's.
        token: u64,
        /// The id in the change, which no other request has.
        id: u64,
        /// The change.
        change: MemberChange,
        /// The other members that have answered since the change was asked for; `None` where nobody asked them, and
        /// what is known of their connections has to do.
        reachable: Option<Vec<u64>>,
    },
    /// Make a checkpoint of what is applied. Answered by `Checkpointed`.
    Checkpoint {
        /// The asker's.
        token: u64,
        /// Whether it is to make the page file shorter, however little that is.
        shrink: bool,
    },
    /// Hand leadership to another member. Answered by `LeaderMoved`.
    MoveLeader {
        /// The asker's.
        token: u64,
        /// To whom.
        to: u64,
    },
    /// A read met a page that is damaged: raise CORRUPT. Not answered.
    Corrupt {
        /// Which file, page and offset, and what is wrong.
        description: String,
    },
    /// A member was found to hold something else than the others: raise CORRUPT for it, 0 for nobody knows whom. Not
    /// answered.
    RaiseCorrupt {
        /// The member's id.
        member: u64,
    },
    /// The cluster gets this version, if this member leads still. Not answered.
    SetClusterVersion {
        /// `major.minor.patch`.
        version: String,
    },
    /// A compaction may begin to remove: it is hashed, or will not be. Not answered.
    CompactionHashed,
}

impl Request {
    /// Whether there is an answer to it.
    pub fn has_reply(&self) -> bool {
        !matches!(
            self,
            Request::Corrupt { .. }
                | Request::RaiseCorrupt { .. }
                | Request::SetClusterVersion { .. }
                | Request::CompactionHashed
        )
    }
}

/// How long the page file is, as etcd counts that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DbSize {
    /// Bytes up to its last page in use.
    pub size: u64,
    /// What of them is in use.
    pub size_in_use: u64,
    /// Whether the next checkpoint will remove some of that.
    pub is_removing: bool,
}

/// An answer of the log core.
#[derive(Debug)]
pub enum Reply {
    /// The entry was applied.
    Applied {
        /// The asker's.
        token: u64,
        /// What it did.
        outcome: Outcome,
        /// The state right behind the batch that the entry was applied in: where the records it names are found. One
        /// for all answers of a batch.
        view: Arc<View>,
        /// Keeps what the outcome's ranges will find in the index. To be dropped when they are answered; until then
        /// compactions wait. `None` when nothing in the batch has such ranges.
        hold: Option<Hold>,
        /// For how long apply had had the batch to do.
        apply_time: Duration,
    },
    /// The request came to nothing, as far as this member can tell.
    Dropped {
        /// The asker's.
        token: u64,
        /// Why.
        reason: Dropped,
    },
    /// How many seconds a renewed lease lives; 0 when there is none.
    Renewed {
        /// The asker's.
        token: u64,
        /// Seconds; `None` when this member does not lead.
        ttl_s: Option<i64>,
        /// Renews the lease from now on without asking, where that may be.
        renewer: Option<Renewer>,
    },
    /// Whether the user may.
    LeaseChecked {
        /// The asker's.
        token: u64,
        /// Or why not.
        permitted: Result<(), AccessError>,
    },
    /// What is left of a lease; `None` when there is none.
    TimeToLive {
        /// The asker's.
        token: u64,
        /// The answer; only the leader has one.
        lease: Result<Option<TimeToLive>, NotPrimary>,
    },
    /// Who leads.
    Leader {
        /// The asker's.
        token: u64,
        /// `None` when nobody is known to.
        leader: Option<LeaderAddress>,
    },
    /// All lease ids.
    Leases {
        /// The asker's.
        token: u64,
        /// The next to expire first; shared by all who asked at about the same time.
        ids: Arc<[i64]>,
    },
    /// The member's state.
    Status {
        /// The asker's.
        token: u64,
        /// The state.
        status: Box<Status>,
    },
    /// A checkpoint is durable that was cut after it was asked for.
    Checkpointed {
        /// The asker's.
        token: u64,
        /// The page file behind it.
        file: DbSize,
    },
    /// What is published is recent enough.
    ReadIndexConfirmed {
        /// The asker's.
        token: u64,
    },
    /// A change of the membership was applied, or refused.
    Members {
        /// The asker's.
        token: u64,
        /// All members after it.
        result: Result<Vec<Member>, MemberError>,
    },
    /// How a transfer of leadership went.
    LeaderMoved {
        /// The asker's.
        token: u64,
        /// Done, or why not.
        result: Result<(), MoveError>,
    },
    /// A new view was published: watches may have something to send.
    Published,
}

impl Reply {
    /// The asker's token, if somebody asked.
    pub fn token(&self) -> Option<u64> {
        match self {
            Reply::Applied { token, .. }
            | Reply::Dropped { token, .. }
            | Reply::Renewed { token, .. }
            | Reply::TimeToLive { token, .. }
            | Reply::LeaseChecked { token, .. }
            | Reply::Leases { token, .. }
            | Reply::Leader { token, .. }
            | Reply::ReadIndexConfirmed { token }
            | Reply::Checkpointed { token, .. }
            | Reply::Members { token, .. }
            | Reply::LeaderMoved { token, .. }
            | Reply::Status { token, .. } => Some(*token),
            Reply::Published => None,
        }
    }
}

/// Only the leader knows when leases end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotPrimary;

/// Where the leader is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderAddress {
    /// It is this member.
    pub is_self: bool,
    /// Where its peers reach it.
    pub peer_urls: Vec<String>,
}

/// A change of the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// A new member.
    Add(Member),
    /// A member goes, and its id never comes back.
    Remove(u64),
    /// Other peer URLs for a member.
    Update {
        /// Which.
        id: u64,
        /// Where peers reach it from now on.
        peer_urls: Vec<String>,
    },
    /// A learner becomes a voter.
    Promote(u64),
}

/// Why a change of the membership was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberError {
    /// The id is a member's already.
    IdExists,
    /// A member has one of the peer URLs already.
    PeerUrlExists,
    /// There is no such member, or it was removed.
    NotFound,
    /// It votes already.
    NotLearner,
    /// There are as many learners as `--max-learners` allows.
    TooManyLearners,
    /// Too few of the members that would be have started.
    NotEnoughStarted,
    /// Too few members are connected.
    Unhealthy,
    /// The learner lags too far behind the leader, whose log says how far.
    LearnerNotReady,
    /// Only the leader can tell.
    NotLeader,
}

/// Why leadership was not moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveError {
    /// This member does not lead.
    NotLeader,
    /// The other one can't.
    BadTransferee,
    /// It took too long.
    TimedOut,
}

/// Why a proposal came to nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dropped {
    /// Leadership changed, or there is no leader. It is in no log that this member knows of; a former leader may still
    /// bring in what this one had sent before.
    NoLeader,
    /// There was no leader in time; it will not come to be.
    Deadline,
    /// The leader it went to failed; it may have come to be.
    LeaderFailed,
    /// The leader it went to is not connected; it may have come to be.
    ConnectionLost,
    /// It took too long, for no reason known; it may have come to be.
    TimedOut,
    /// Too much is waiting to be applied.
    TooManyRequests,
    /// The quota is used up or the disk is full.
    NoSpace,
    /// The member is stopping.
    Stopping,
}

/// What `Maintenance.Status`, the health endpoints and the metrics tell of a member.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Status {
    /// The leader's id; 0 for none.
    pub leader: u64,
    /// Whether this member leads.
    pub is_leader: bool,
    /// Whether it leads and has applied an entry of its own term.
    pub is_established_leader: bool,
    /// Whether it has no vote.
    pub is_learner: bool,
    /// The commit index.
    pub commit_index: u64,
    /// The last index applied.
    pub applied_index: u64,
    /// The current term.
    pub term: u64,
    /// Bytes of the data as the quota counts them.
    pub size: u64,
    /// The same without free pages.
    pub size_in_use: u64,
    /// The alarms raised.
    pub alarms: Vec<AlarmMember>,
    /// The members.
    pub members: Vec<Member>,
    /// The cluster's version once it is set.
    pub cluster_version: Option<String>,
    /// The downgrade that is under way, or was last.
    pub downgrade: Option<Downgrade>,
    /// How often users and roles have changed.
    pub auth_revision: u64,
    /// Leases.
    pub leases: usize,
    /// Live and dead keys in the index.
    pub keys: usize,
    /// Proposals that wait to be applied.
    pub pending: usize,
    /// Time since the last compaction was done.
    pub compaction_age: Option<Duration>,
    /// Why writes are refused for want of room on a disk, while they are.
    pub shortage: Option<String>,
    /// Why apply is stalled, if writes have waited for a minute without progress.
    pub stall: Option<String>,
    /// Whether a write was refused for the quota while NOSPACE is not raised: not yet, or not any more.
    pub is_over_quota: bool,
    /// Whether the cluster has this member's name and client URLs.
    pub is_published: bool,
    /// Raft's own state.
    pub raft: RaftStatus,
    /// What it takes of the memory budget.
    pub memory: MemoryUse,
    /// What was counted since the start.
    pub counters: Counters,
}

impl Status {
    /// Whether an alarm of this kind is raised by any member.
    pub fn has_alarm(&self, alarm: AlarmType) -> bool {
        self.alarms.iter().any(|member| member.alarm == alarm as i32)
    }
}
