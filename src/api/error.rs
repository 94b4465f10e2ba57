//! etcd's error table: maps errors to gRPC statuses.
//!
//! clientv3 recognises errors by their text, so texts are etcd's to the byte.

use ringd_log_core::mailbox::messages::RequestDropReason;
use ringd_proto::depth::{DecodeError, INVALID_UTF8};
use ringd_rpc::grpc::{Code, Status};
use ringd_state_machine::auth::AuthError;
use ringd_state_machine::state::StateError;
use ringd_state_machine::state::arrival::ArrivalError;
use ringd_state_machine::state::prefix_quotas::QuotaChangeError;
use ringd_state_machine::state::standby::StandbyError;
use ringd_state_machine::state_table::MemberState;

/// How the texts of etcd's own errors begin. Its client library recognizes them by their text alone.
pub(super) const ETCD_PREFIX: &str = "etcdserver: ";

/// The member has not caught up with its cluster since startup. The call had no effect.
pub(super) fn not_ready() -> Status {
    Status::new(
        Code::Unavailable,
        "etcdserver: member has not caught up with its cluster yet",
    )
}

/// The member is out of service because of `state`. The call had no effect, as `ringd-client` knows by the first words.
pub(super) fn out_of_service(state: MemberState) -> Status {
    Status::new(
        Code::Unavailable,
        format!("etcdserver: member is out of service: {state}"),
    )
}

/// This is a standby cluster whose initial copy is incomplete, so it serves no keys (safety rule 50).
pub(super) fn copying() -> Status {
    status(&StandbyError::Copying.into())
}

/// The keys have moved to another cluster, so this one's are stale (safety rule 70).
pub(super) fn moved() -> Status {
    status(&StandbyError::Moved.into())
}

/// A stream lacks a user, because authentication was enabled or its user replaced. This is the only code after which
/// clients reopen a stream.
pub(super) fn login_required() -> Status {
    Status::new(
        Code::Unavailable,
        "etcdserver: authentication has changed; log in and retry",
    )
}

/// The status for a request that exceeds one of ringd's own limits. It had no effect.
pub(super) fn on_arrival(error: ArrivalError) -> Status {
    let code = match error {
        ArrivalError::KeptValues { .. }
        | ArrivalError::VisitedKeys
        | ArrivalError::ReadMemory { .. }
        | ArrivalError::AccountsFull
        | ArrivalError::TooManyAlarms => Code::ResourceExhausted,
        ArrivalError::LongName | ArrivalError::TooManyPeerUrls | ArrivalError::InvalidPeerUrls => Code::InvalidArgument,
    };
    Status::new(code, error.to_string())
}

/// The client has canceled the call.
pub(super) fn canceled() -> Status {
    Status::new(Code::Canceled, "context canceled")
}

/// The status for an error of the state machine.
pub(super) fn status(error: &StateError) -> Status {
    let code = match error {
        StateError::EmptyKey
        | StateError::KeyNotFound
        | StateError::ValueProvided
        | StateError::LeaseProvided
        | StateError::TooManyOperations
        | StateError::DuplicateKey
        | StateError::InvalidSortOption => Code::InvalidArgument,
        StateError::StreamSortOrder | StateError::StreamRevisionFilter => Code::Unimplemented,
        StateError::Compacted | StateError::FutureRevision | StateError::LeaseTtlTooLarge => Code::OutOfRange,
        StateError::NoSpace | StateError::QuotaExceeded(_) => Code::ResourceExhausted,
        StateError::QuotaChange(QuotaChangeError::Pattern(_)) => Code::InvalidArgument,
        StateError::QuotaChange(QuotaChangeError::NotFound(_)) => Code::NotFound,
        StateError::QuotaChange(_) => Code::FailedPrecondition,
        StateError::Standby(StandbyError::Invalid(_)) => Code::InvalidArgument,
        StateError::Standby(_) => Code::FailedPrecondition,
        StateError::Corrupt => Code::DataLoss,
        StateError::Access(error) => access_code(*error),
        StateError::LeaseNotFound => Code::NotFound,
        StateError::LeaseExists => Code::FailedPrecondition,
        StateError::Decode(DecodeError::TooManyElements { .. }) => Code::InvalidArgument,
        StateError::Decode(_) => {
            return Status::unreadable_request(decode_error_text(error).unwrap_or_default());
        }
        StateError::NotPrimary
        | StateError::EmptyRequest { .. }
        | StateError::UnknownMember(_)
        | StateError::BadVersion(_)
        | StateError::MissingRecord(_) => Code::Unknown,
    };
    Status::new(code, error.to_string())
}

fn access_code(error: AuthError) -> Code {
    match error {
        AuthError::UserEmpty
        | AuthError::RoleEmpty
        | AuthError::AuthFailed
        | AuthError::PermissionNotGiven
        | AuthError::InvalidManagement
        | AuthError::OldRevision => Code::InvalidArgument,
        AuthError::NoRootUser
        | AuthError::NoRootRole
        | AuthError::UserExists
        | AuthError::UserNotFound
        | AuthError::RoleExists
        | AuthError::RoleNotFound
        | AuthError::RoleNotGranted
        | AuthError::PermissionNotGranted
        | AuthError::NotEnabled => Code::FailedPrecondition,
        AuthError::PermissionDenied => Code::PermissionDenied,
        AuthError::InvalidToken => Code::Unauthenticated,
        AuthError::BadHash => Code::Unknown,
    }
}

/// The status for an authentication or authorization error.
pub(super) fn auth(error: AuthError) -> Status {
    status(&error.into())
}

/// Like [`status`], for streaming calls, where grpc-go words decoding errors differently.
pub(super) fn stream_status(error: &StateError) -> Status {
    decode_error_text(error).map_or_else(|| status(error), Status::unreadable_message)
}

/// The text of Go's protobuf library for a decoding error. More detail would make it differ from etcd's.
fn decode_error_text(error: &StateError) -> Option<&'static str> {
    match error {
        StateError::Decode(DecodeError::NestedTooDeep { .. }) => Some("proto: exceeded maximum recursion depth"),
        StateError::Decode(DecodeError::Malformed {
            reason: INVALID_UTF8, ..
        }) => Some("string field contains invalid UTF-8"),
        StateError::Decode(DecodeError::Malformed { .. }) => Some("proto: cannot parse invalid wire-format data"),
        _ => None,
    }
}

/// The status for a request that the log core dropped.
pub(super) fn dropped(reason: RequestDropReason) -> Status {
    match reason {
        RequestDropReason::NoLeader => Status::new(Code::Unavailable, "etcdserver: leader changed"),
        RequestDropReason::Deadline => Status::new(Code::DeadlineExceeded, "context deadline exceeded"),
        RequestDropReason::TimedOut => timed_out(),
        RequestDropReason::ConnectionLost => Status::new(
            Code::Unavailable,
            "etcdserver: request timed out, possibly due to connection lost",
        ),
        RequestDropReason::LeaderFailed => Status::new(
            Code::Unavailable,
            "etcdserver: request timed out, possibly due to previous leader failure",
        ),
        RequestDropReason::TooManyRequests => Status::new(Code::ResourceExhausted, "etcdserver: too many requests"),
        RequestDropReason::NoSpace => status(&StateError::NoSpace),
        RequestDropReason::DeletesTooMuch => Status::new(
            Code::ResourceExhausted,
            "etcdserver: request is too large: deleting so many keys at once would exceed the member's memory; \
             delete them in several calls",
        ),
        RequestDropReason::Stopping => stopped(),
        RequestDropReason::Unconfirmed => unconfirmed(),
    }
}

/// A conditional proposal was refused. The call tries again, so no client gets this status.
pub(super) fn unconfirmed() -> Status {
    Status::new(Code::Unavailable, "etcdserver: this member may lag behind the cluster")
}

/// The request timed out.
pub(super) fn timed_out() -> Status {
    Status::new(Code::Unavailable, "etcdserver: request timed out")
}

/// This member knows no leader.
pub(super) fn no_leader() -> Status {
    Status::new(Code::Unavailable, "etcdserver: no leader")
}

/// Learners do not serve this method.
pub(super) fn not_for_learners() -> Status {
    Status::new(Code::FailedPrecondition, "etcdserver: rpc not supported for learner")
}

/// The member is stopping.
pub(super) fn stopped() -> Status {
    Status::new(Code::Unavailable, "etcdserver: server stopped")
}

/// The connection holds too much already, or its serve core has no room for another in-process stream.
pub(super) fn too_many_calls() -> Status {
    Status::new(Code::ResourceExhausted, "too many calls in flight")
}

/// The encoded request is longer than `--max-request-bytes`.
pub(super) fn too_large() -> Status {
    Status::new(Code::InvalidArgument, "etcdserver: request is too large")
}

/// The status for a call whose `client-api-version` metadata is not valid UTF-8.
pub(super) fn unknown_version() -> Status {
    Status::new(Code::InvalidArgument, "etcdserver: invalid client api version")
}

/// The status for a failed page read. etcd has no such error: it maps its file into memory and would die of a signal.
pub(super) fn page_read_failed(description: &str) -> Status {
    Status::new(
        Code::Internal,
        format!("etcdserver: a page could not be read: {description}"),
    )
}

/// A page that the response needs is corrupt.
pub(super) fn corrupt() -> Status {
    status(&StateError::Corrupt)
}

/// The status for a read whose view or revision is no longer available.
pub(super) fn expired() -> Status {
    Status::new(Code::Unavailable, "etcdserver: request timed out")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_proposal_statuses_match_etcd() {
        let timed_out = "etcdserver: request timed out";
        for (reason, code, text) in [
            (
                RequestDropReason::NoLeader,
                14,
                "etcdserver: leader changed".to_string(),
            ),
            (RequestDropReason::TimedOut, 14, timed_out.to_string()),
            (
                RequestDropReason::ConnectionLost,
                14,
                format!("{timed_out}, possibly due to connection lost"),
            ),
            (
                RequestDropReason::LeaderFailed,
                14,
                format!("{timed_out}, possibly due to previous leader failure"),
            ),
            (
                RequestDropReason::TooManyRequests,
                8,
                "etcdserver: too many requests".to_string(),
            ),
        ] {
            let status = dropped(reason);
            assert_eq!((status.code as u32, &*status.message), (code, &*text), "{reason:?}");
        }
    }

    #[test]
    fn codes_and_texts_match_etcd() {
        let table = [
            (StateError::EmptyKey, 3, "etcdserver: key is not provided"),
            (
                StateError::Compacted,
                11,
                "etcdserver: mvcc: required revision has been compacted",
            ),
            (
                StateError::FutureRevision,
                11,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            (StateError::NoSpace, 8, "etcdserver: mvcc: database space exceeded"),
            (StateError::LeaseNotFound, 5, "etcdserver: requested lease not found"),
            (StateError::LeaseExists, 9, "etcdserver: lease already exists"),
            (StateError::LeaseTtlTooLarge, 11, "etcdserver: too large lease TTL"),
            (StateError::Corrupt, 15, "etcdserver: corrupt cluster"),
            (
                StateError::Decode(DecodeError::NestedTooDeep { limit: 10_000 }),
                13,
                "grpc: error unmarshalling request: proto: exceeded maximum recursion depth",
            ),
            (
                StateError::StreamSortOrder,
                12,
                "RangeStream does not support custom sort orders",
            ),
        ];
        for (error, code, text) in table {
            let status = status(&error);
            assert_eq!((status.code as u8, &*status.message), (code, text));
        }
    }
}
