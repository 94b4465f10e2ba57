//! The failure of a command, with etcdctl's error text and exit code.

use super::log;
use ringctl_output::stderr_line;
use ringd_client::texts::{CA_CERTIFICATE, CLIENT_CERTIFICATE, MAY_BE_WAITING};
use ringd_client::{Code, Error, Reason};
use std::process::ExitCode;

pub type Result<T = (), E = Failure> = std::result::Result<T, E>;

/// etcdctl's exit codes.
pub mod exit {
    pub const ERROR: u8 = 1;
    pub const BAD_CONNECTION: u8 = 2;
    /// Invalid standard input to `txn` or `watch`.
    pub(crate) const INVALID_INPUT: u8 = 3;
    /// A valid flag with an unsupported value.
    pub const BAD_FEATURE: u8 = 4;
    pub const INTERRUPTED: u8 = 5;
    pub const IO: u8 = 6;
    pub const BAD_ARGUMENTS: u8 = 128;
    /// The status that a shell reports for a process killed by SIGPIPE.
    pub(crate) const BROKEN_PIPE: u8 = 141;
}

pub const DEADLINE_EXCEEDED: &str = "context deadline exceeded";
pub const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

/// etcd's errors cross the wire as text, and its Go client has its own list of them. These texts are where that list
/// differs from the errors that have a [`Reason`].
const SERVER_PREFIX: &str = "etcdserver: ";
const APPLIED_INDEX_TIMEOUT: &str = "etcdserver: request timed out, waiting for the applied index took too long";
const BARE_WITHOUT_REASON: [&str; 2] = [
    "etcdserver: cluster ID mismatch",
    "etcdserver: cluster version not found during downgrade",
];

/// The flags behind the files that the client library's errors name.
const TLS_REMEDIES: [(&str, &str); 2] = [
    (CA_CERTIFICATE, "check --cacert"),
    (CLIENT_CERTIFICATE, "check --cert and --key"),
];

#[derive(Debug)]
pub struct Failure {
    pub code: u8,
    /// The error text to print; empty if the cause has already been printed.
    pub message: String,
    pub kind: FailureKind,
    /// Whether a server has refused the connection without saying why, so that only a probe finds the cause.
    pub(crate) is_unexplained: bool,
}

/// The causes that callers tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The credentials are missing, wrong or insufficient.
    Denied,
    /// No member has served the call in time.
    Unreachable,
    /// The members respond, but the TLS flags do not fit them.
    Tls,
    Other,
}

impl FailureKind {
    fn of(error: &Error) -> FailureKind {
        match (error.reason(), error.code()) {
            (Some(Reason::PermissionDenied | Reason::UserEmpty | Reason::AuthFailed | Reason::InvalidAuthToken), _) => {
                FailureKind::Denied
            }
            (Some(Reason::NoLeader | Reason::Timeout), _) | (_, Code::DeadlineExceeded | Code::Unavailable) => {
                FailureKind::Unreachable
            }
            _ => FailureKind::Other,
        }
    }
}

impl Failure {
    pub fn new(code: u8, message: impl Into<String>) -> Failure {
        Failure {
            code,
            message: message.into(),
            kind: FailureKind::Other,
            is_unexplained: false,
        }
    }

    pub fn error(message: impl Into<String>) -> Failure {
        Failure::new(exit::ERROR, message)
    }

    pub fn bad_arguments(message: impl Into<String>) -> Failure {
        Failure::new(exit::BAD_ARGUMENTS, message)
    }

    pub fn bad_feature(message: impl Into<String>) -> Failure {
        Failure::new(exit::BAD_FEATURE, message)
    }

    pub fn invalid_input(message: impl Into<String>) -> Failure {
        Failure::new(exit::INVALID_INPUT, message)
    }

    /// A failure whose cause has already been printed.
    pub fn silent(code: u8) -> Failure {
        Failure::new(code, "")
    }

    pub fn with_code(self, code: u8) -> Failure {
        Failure { code, ..self }
    }

    pub fn with_kind(self, kind: FailureKind) -> Failure {
        Failure { kind, ..self }
    }

    pub fn report(self) -> ExitCode {
        if !self.message.is_empty() {
            stderr_line!("Error: {}", self.message);
        }
        ExitCode::from(self.code)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let kind = FailureKind::of(&error);
        let is_unexplained = error
            .status()
            .is_some_and(|status| status.message().contains(MAY_BE_WAITING));
        Failure {
            kind,
            is_unexplained,
            ..Failure::error(describe(error))
        }
    }
}

impl From<ringd_backup::Error> for Failure {
    fn from(error: ringd_backup::Error) -> Failure {
        match error {
            ringd_backup::Error::Client(error) => error.into(),
            ringd_backup::Error::Config(message) => Failure::bad_arguments(message),
            error => Failure::error(error.to_string()),
        }
    }
}

/// Returns etcdctl's text for a client error. That text hides the cause of a timeout and whether a write may have been
/// applied, so both are logged.
pub fn describe(error: Error) -> String {
    let Some(status) = error.status() else {
        return match error {
            Error::Compacted { .. } => COMPACTED.to_string(),
            Error::WatchCanceled { reason, .. } => reason,
            Error::Config(message) => message,
            error => error.to_string(),
        };
    };
    let is_timeout = status.code() == Code::DeadlineExceeded && error.reason().is_none();
    let mut cause = vec![("error", status.message())];
    let remedy = TLS_REMEDIES
        .iter()
        .find(|(subject, _)| status.message().contains(subject));
    cause.extend(remedy.map(|(_, remedy)| ("remedy", *remedy)));
    if matches!(error, Error::OutcomeUnknown(_)) {
        log::warn("request failed, but it may have been applied", &cause);
    } else if is_timeout {
        log::warn("request timed out", &cause);
    }
    match status.code() {
        _ if is_timeout => DEADLINE_EXCEEDED.to_string(),
        _ if is_printed_bare(&error, status.message()) => status.message().to_string(),
        Code::Cancelled => format!("rpc error: code = Canceled desc = {}", status.message()),
        code => format!("rpc error: code = {code:?} desc = {}", status.message()),
    }
}

/// Whether etcd's Go client knows this server error by its text. It prints such errors without their gRPC code.
fn is_printed_bare(error: &Error, message: &str) -> bool {
    match error.reason() {
        None => BARE_WITHOUT_REASON.contains(&message),
        Some(Reason::PermissionNotGiven) => false,
        Some(_) => message.starts_with(SERVER_PREFIX) && message != APPLIED_INDEX_TIMEOUT,
    }
}

/// The failure of a call to a ringd-only gRPC service. `remedy` is appended if the server lacks that service.
pub fn call_failure(error: Error, remedy: &str) -> Failure {
    match error.code() {
        Code::Unimplemented => Failure::error(format!("the server is etcd or an older ringd; {remedy}")),
        _ => error.into(),
    }
}
