//! Decides what a failed attempt means. This is where the at-most-once guarantee for writes is kept: a write is retried
//! or reported as not applied only for the failures that are listed here, and any other failure has an unknown outcome.

use super::{CallOptions, Method};
use crate::transport::AttemptFailure;
use crate::{Code, Error, Reason, Status};

/// ringd's refusal of a call that waited in vain for a starting member to catch up.
const NOT_READY: &str = "etcdserver: member has not caught up with its cluster yet";
/// The start of the refusal by a ringd member that is out of service. The cause follows.
const OUT_OF_SERVICE: &str = "etcdserver: member is out of service: ";
/// The start of ringd's refusal of a write that exceeds the quota of a prefix.
const PREFIX_QUOTA_EXCEEDED: &str = "etcdserver: mvcc: database space exceeded: prefix ";

/// How an attempt ends for its call.
pub(super) enum Attempt<T> {
    Done(T),
    Retry(Status),
    Fail(Error),
}

/// Retries a read after any transient failure, and a write only if the failure proves that it was not proposed.
pub(super) fn decide<T>(failure: AttemptFailure, options: CallOptions) -> Attempt<T> {
    let is_read = options.method.is_repeatable;
    match failure {
        AttemptFailure::Unsent(status) => Attempt::Retry(status),
        AttemptFailure::Interrupted(status) if is_read => Attempt::Retry(status),
        AttemptFailure::Oversized(status) if is_read => Attempt::Fail(Error::Rejected(status)),
        AttemptFailure::Interrupted(status) | AttemptFailure::Oversized(status) => {
            Attempt::Fail(Error::OutcomeUnknown(status))
        }
        AttemptFailure::Status(status) => match Reason::from_message(status.message()) {
            // `NoLeader` can also end a stream that was already running, so the outcome of its writes is unknown.
            Some(Reason::NoLeader) if options.is_stream && !is_read => Attempt::Fail(Error::OutcomeUnknown(status)),
            // Members return these errors before they propose the request to Raft.
            Some(
                Reason::NoLeader
                | Reason::NotCapable
                | Reason::NotSupportedForLearner
                | Reason::ProposalDropped
                | Reason::TooManyRequests,
            ) => Attempt::Retry(status),
            _ if status.message() == NOT_READY || status.message().starts_with(OUT_OF_SERVICE) => {
                Attempt::Retry(status)
            }
            _ if is_read && is_transient(&status) => Attempt::Retry(status),
            _ if is_read || is_refusal(&status) => Attempt::Fail(Error::Rejected(status)),
            _ => Attempt::Fail(Error::OutcomeUnknown(status)),
        },
    }
}

/// The end of an attempt that has no response at the call's deadline.
pub(super) fn after_timeout<T>(status: Status, method: Method) -> Attempt<T> {
    Attempt::Fail(if method.is_repeatable {
        Error::Unavailable(status)
    } else {
        Error::OutcomeUnknown(status)
    })
}

/// The error of a call that failed after the server had started to respond.
pub(super) fn after_opening(failure: AttemptFailure, method: Method) -> Error {
    let status = failure.into_status();
    if !method.is_repeatable {
        Error::OutcomeUnknown(status)
    } else if is_transient(&status) {
        Error::Unavailable(status)
    } else {
        Error::Rejected(status)
    }
}

/// Whether the same request could succeed later or on another member.
pub(crate) fn is_transient(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded => true,
        // etcd passes on Go's context errors and some of its own without a code while it stops or changes leaders.
        Code::Unknown => matches!(
            status.message(),
            "context canceled" | "context deadline exceeded" | "not a primary lessor" | "raft: stopped"
        ),
        _ => false,
    }
}

/// Whether the status proves that a write had no effect.
fn is_refusal(status: &Status) -> bool {
    match Reason::from_message(status.message()) {
        // etcd applies the write that exceeds its quota, and then returns this error for it.
        Some(Reason::NoSpace) => false,
        Some(Reason::Timeout | Reason::LeaderChanged | Reason::Stopped) => false,
        Some(_) => true,
        None => match status.code() {
            Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::Unimplemented
            | Code::Unauthenticated => true,
            // Unlike etcd's error for a full database, ringd's for the quota of a prefix never follows a write.
            Code::ResourceExhausted => ["grpc: received message larger than max", PREFIX_QUOTA_EXCEEDED]
                .iter()
                .any(|start| status.message().starts_with(start)),
            _ => false,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(failure: AttemptFailure, method: Method) -> &'static str {
        match decide(failure, CallOptions::unary(method, None)) {
            Attempt::Done(()) => "done",
            Attempt::Retry(_) => "retry",
            Attempt::Fail(Error::OutcomeUnknown(_)) => "unknown",
            Attempt::Fail(_) => "rejected",
        }
    }

    #[test]
    fn writes_are_retried_only_after_statuses_that_precede_the_proposal() {
        for (code, message, read, write) in [
            (Code::Unavailable, "etcdserver: no leader", "retry", "retry"),
            (Code::Unknown, "etcdserver: too many requests", "retry", "retry"),
            (Code::Unknown, "raft proposal dropped", "retry", "retry"),
            (
                Code::Unavailable,
                "etcdserver: member is out of service: a cause",
                "retry",
                "retry",
            ),
            (Code::Unavailable, "etcdserver: leader changed", "retry", "unknown"),
            (Code::Unavailable, "etcdserver: request timed out", "retry", "unknown"),
            (Code::Unavailable, "etcdserver: server stopped", "retry", "unknown"),
            (Code::Unavailable, "upstream connect error", "retry", "unknown"),
            (Code::Unknown, "context canceled", "retry", "unknown"),
            (Code::Internal, "failed to decode", "rejected", "unknown"),
            (
                Code::ResourceExhausted,
                "etcdserver: mvcc: database space exceeded",
                "rejected",
                "unknown",
            ),
            (
                Code::ResourceExhausted,
                r#"etcdserver: mvcc: database space exceeded: prefix "/a/" would exceed its quota of 1 keys"#,
                "rejected",
                "rejected",
            ),
            (Code::Unknown, "auth: invalid auth token", "rejected", "rejected"),
            (
                Code::InvalidArgument,
                "a message of a later version",
                "rejected",
                "rejected",
            ),
        ] {
            let methods = [Method::read("/a/b"), Method::write("/a/b")];
            let decided = methods.map(|method| summary(AttemptFailure::Status(Status::new(code, message)), method));
            assert_eq!(decided, [read, write], "{message}");
        }
    }
}
