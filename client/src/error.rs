//! The error type, and the server errors that the client recognizes.

use crate::proto::WatchResponse;
use bytes::Bytes;
use tonic::{Code, Status};

/// A result with this crate's [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation failed. A failed write was not applied, unless the error is [`Error::OutcomeUnknown`].
///
/// ```
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
/// # fn main() { run(async |client| {
/// use ringd_client::{Error, Reason, proto::PutRequest};
///
/// let outcome = match client.call(PutRequest::new("key", "value").with_lease(7)).await {
///     Ok(_) => "written",
///     Err(Error::OutcomeUnknown(_)) => "perhaps written",
///     Err(error) if error.reason() == Some(Reason::LeaseNotFound) => "no such lease",
///     Err(_) => "not written",
/// };
/// assert_eq!(outcome, "no such lease");
/// # Ok(()) }) }
/// ```
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An endpoint, certificate or other option is invalid.
    #[error("invalid client configuration: {0}")]
    Config(String),

    /// The request was refused and not applied. Repeating it unchanged is unlikely to help.
    #[error("request rejected: {}", .0.message())]
    Rejected(Status),

    /// No member served the request, and it was not applied. It is safe to repeat.
    ///
    /// After a timeout the code is [`Code::DeadlineExceeded`], and the message names the last failure.
    #[error("cluster unavailable: {}", .0.message())]
    Unavailable(Status),

    /// A write was sent, but its result did not arrive. It may have been applied, or may still be applied later.
    ///
    /// Repeat it only if that is harmless, for example because a transaction's conditions let it succeed only once.
    #[error("the write may or may not have been applied: {}", .0.message())]
    OutcomeUnknown(Status),

    /// A watch needs revisions that were compacted. Read the keys again, and watch from the revision after that read.
    #[error("the watch needs history that was compacted; the oldest revision is {compact_revision}")]
    Compacted {
        /// The oldest revision from which a watch can start.
        compact_revision: i64,
        /// The response that canceled the watch.
        response: Box<WatchResponse>,
    },

    /// The server refused or canceled a watch, for example because the user may not read its keys.
    #[error("the server canceled the watch: {reason}")]
    WatchCanceled {
        /// The server's explanation.
        reason: String,
        /// The response that canceled the watch.
        response: Box<WatchResponse>,
    },

    /// A lease was revoked, has expired, or could not be renewed within its time to live.
    #[error("lease {lease:x} has expired or was revoked")]
    LeaseExpired {
        /// The ID of the lease.
        lease: i64,
    },

    /// The key of a lock or an election was deleted while this session held it or waited with it.
    #[error("the lock or election key \"{}\" was deleted", .key.escape_ascii())]
    OwnershipLost {
        /// The deleted key.
        key: Bytes,
    },
}

impl Error {
    /// The gRPC status of a failed call, with the server's code and message if the server sent them.
    pub fn status(&self) -> Option<&Status> {
        match self {
            Self::Rejected(status) | Self::Unavailable(status) | Self::OutcomeUnknown(status) => Some(status),
            _ => None,
        }
    }

    /// The code of [`Error::status`], or the closest code for an error without a status.
    pub fn code(&self) -> Code {
        match self {
            Self::Rejected(status) | Self::Unavailable(status) | Self::OutcomeUnknown(status) => status.code(),
            Self::Config(_) => Code::InvalidArgument,
            Self::Compacted { .. } => Code::OutOfRange,
            Self::WatchCanceled { .. } => Code::Cancelled,
            Self::LeaseExpired { .. } => Code::NotFound,
            Self::OwnershipLost { .. } => Code::Aborted,
        }
    }

    /// The server's reason for the failure, if it is one of etcd's documented errors.
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::Compacted { .. } => Some(Reason::Compacted),
            // A cancel reason can be a formatted status: "rpc error: code = ... desc = MESSAGE".
            Self::WatchCanceled { reason, .. } => Reason::from_message(reason.rsplit(" desc = ").next()?),
            _ => Reason::from_message(self.status()?.message()),
        }
    }
}

macro_rules! reasons {
    ($($name:ident = $message:literal $(| $alias:literal)*,)*) => {
        /// An error that servers identify by its message. See [`Error::reason`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum Reason {
            $(#[doc = concat!("`", $message, "`")] $name,)*
        }

        impl Reason {
            pub(crate) fn from_message(message: &str) -> Option<Self> {
                match message {
                    $($message $(| $alias)* => Some(Self::$name),)*
                    _ => None,
                }
            }
        }
    };
}

// The aliases that begin with "auth:" are internal errors that etcd 3.5 passes on from some methods.
reasons! {
    EmptyKey = "etcdserver: key is not provided",
    KeyNotFound = "etcdserver: key not found",
    ValueProvided = "etcdserver: value is provided",
    LeaseProvided = "etcdserver: lease is provided",
    TooManyOperations = "etcdserver: too many operations in txn request",
    DuplicateKey = "etcdserver: duplicate key given in txn request",
    InvalidSortOption = "etcdserver: invalid sort option",
    Compacted = "etcdserver: mvcc: required revision has been compacted",
    FutureRevision = "etcdserver: mvcc: required revision is a future revision",
    NoSpace = "etcdserver: mvcc: database space exceeded",
    RequestTooLarge = "etcdserver: request is too large",
    TooManyRequests = "etcdserver: too many requests",
    LeaseNotFound = "etcdserver: requested lease not found",
    LeaseExists = "etcdserver: lease already exists",
    LeaseTtlTooLarge = "etcdserver: too large lease TTL",
    MemberExists = "etcdserver: member ID already exist",
    PeerUrlExists = "etcdserver: Peer URLs already exists",
    NotEnoughStartedMembers = "etcdserver: re-configuration failed due to not enough started members",
    InvalidMemberUrls = "etcdserver: given member URLs are invalid",
    MemberNotFound = "etcdserver: member not found",
    MemberNotLearner = "etcdserver: can only promote a learner member",
    LearnerNotReady = "etcdserver: can only promote a learner member which is in sync with leader",
    TooManyLearners = "etcdserver: too many learner members in cluster",
    RootUserMissing = "etcdserver: root user does not exist",
    RootRoleMissing = "etcdserver: root user does not have root role",
    UserExists = "etcdserver: user name already exists",
    UserEmpty = "etcdserver: user name is empty" | "auth: user name is empty",
    UserNotFound = "etcdserver: user name not found",
    RoleExists = "etcdserver: role name already exists",
    RoleEmpty = "etcdserver: role name is empty",
    RoleNotFound = "etcdserver: role name not found",
    RoleNotGranted = "etcdserver: role is not granted to the user",
    PermissionNotGiven = "etcdserver: permission not given",
    PermissionNotGranted = "etcdserver: permission is not granted to the role",
    PermissionDenied = "etcdserver: permission denied" | "auth: permission denied",
    AuthFailed = "etcdserver: authentication failed, invalid user ID or password",
    AuthNotEnabled = "etcdserver: authentication is not enabled",
    InvalidAuthToken = "etcdserver: invalid auth token" | "auth: invalid auth token",
    InvalidAuthManagement = "etcdserver: invalid auth management",
    AuthOldRevision = "etcdserver: revision of auth store is old" | "auth: revision in header is old",
    NoLeader = "etcdserver: no leader",
    NotLeader = "etcdserver: not leader",
    LeaderChanged = "etcdserver: leader changed",
    ProposalDropped = "raft proposal dropped",
    NotCapable = "etcdserver: not capable",
    Stopped = "etcdserver: server stopped",
    Timeout = "etcdserver: request timed out"
        | "etcdserver: request timed out, possibly due to previous leader failure"
        | "etcdserver: request timed out, possibly due to connection lost"
        | "etcdserver: request timed out, waiting for the applied index took too long"
        | "etcdserver: request timed out, leader transfer took too long",
    Unhealthy = "etcdserver: unhealthy cluster",
    Corrupt = "etcdserver: corrupt cluster",
    NotSupportedForLearner = "etcdserver: rpc not supported for learner",
    BadLeaderTransferee = "etcdserver: bad leader transferee",
    InvalidDowngradeVersion = "etcdserver: invalid downgrade target version"
        | "etcdserver: wrong downgrade target version format",
    DowngradeInProgress = "etcdserver: cluster has a downgrade job in progress",
    NoDowngradeInProgress = "etcdserver: no inflight downgrade job",
    ElectionNoLeader = "election: no leader",
    ElectionNotLeader = "election: not leader",
    StandbyCluster = "etcdserver: cluster is a standby and refuses writes; write to its source",
    Fenced = "etcdserver: cluster is fenced and refuses this write; write to the destination of the switchover",
    StandbyCopying = "etcdserver: standby cluster has not finished its initial copy",
    Moved = "etcdserver: cluster is fenced and its keys are stale; read from the destination of the switchover",
    StandbyBehind =
        "etcdserver: standby cluster is not following its source and its keys are stale; check the replicator",
    StandbyEpochChanged = "etcdserver: standby epoch has changed",
    StandbyBatchOutOfOrder = "etcdserver: standby batch is out of order",
}
