//! Errors of request validation and apply.
//!
//! `Display` returns etcd's wire message, so the API layer only adds the status code. Variants that etcd never returns
//! to a client have messages of their own.

use crate::auth::AuthError;
use crate::mvcc::revision::Revision;
use crate::state::prefix_quotas::{QuotaChangeError, QuotaExceeded};
use crate::state::standby::error::StandbyError;
use ringd_proto::depth::DecodeError;

/// Why a request failed. The same request on the same state fails the same way on every member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// A key is empty where one is needed.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// An empty operation, or `ignore_value` / `ignore_lease` on a key that does not exist.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// `ignore_value` together with a value.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// `ignore_lease` together with a lease.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// More compares or operations, nested ones counted, than the configured maximum.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOperations,
    /// Two writes of one key in one branch of a transaction.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// An unknown sort order or target.
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    /// `RangeStream` with another order than ascending by key.
    #[error("RangeStream does not support custom sort orders")]
    StreamSortOrder,
    /// `RangeStream` with a bound on modification or creation revisions.
    #[error("RangeStream does not support revision filters")]
    StreamRevisionFilter,
    /// The revision lies before the compact revision, or, for a compaction, not after it.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The revision does not exist yet.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// A NOSPACE alarm is active.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// A write would exceed the quota of a prefix.
    #[error(transparent)]
    QuotaExceeded(#[from] Box<QuotaExceeded>),
    /// A quota cannot be set or deleted.
    #[error(transparent)]
    QuotaChange(#[from] QuotaChangeError),
    /// The cluster is fenced or a standby cluster, or a request about that has failed.
    #[error(transparent)]
    Standby(#[from] StandbyError),
    /// A CORRUPT alarm is active.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    /// An authentication or authorization error.
    #[error(transparent)]
    Access(#[from] AuthError),
    /// No lease has this id.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// A lease with this id exists.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// A time to live above 9 000 000 000 s.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// This member is not the leader, so it does not know lease deadlines.
    #[error("not a primary lessor")]
    NotPrimary,
    /// The bytes are not a valid protobuf message.
    #[error(transparent)]
    Decode(DecodeError),
    /// A log entry with no request in it.
    #[error("raft log entry {index} holds no request")]
    EmptyRequest {
        /// The entry's raft index.
        index: u64,
    },
    /// Attributes for a member that the cluster does not have.
    #[error("cannot set attributes of unknown member {0:x}")]
    UnknownMember(u64),
    /// A cluster version that is not `major.minor.patch`.
    #[error("cluster version {0:?} is not of the form major.minor.patch")]
    BadVersion(String),
    /// The caller of `apply` did not provide a key-value that `required_records` asked for.
    #[error("the key-value at {0:?}, which a request needs, was not loaded before apply")]
    MissingRecord(Revision),
}

impl From<DecodeError> for StateError {
    fn from(error: DecodeError) -> StateError {
        match error {
            DecodeError::TooManyOperations => StateError::TooManyOperations,
            error => StateError::Decode(error),
        }
    }
}
