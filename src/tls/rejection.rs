//! Error messages for failed handshakes, and the rate-limited log of rejected connections.

use super::certificate::MalformedCertificate;
use crate::limits::REJECTIONS_LOGGED_MAX;
use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error, OtherError};
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use x509_parser::time::ASN1Time;

/// A rejected connection is logged once in this time for each remote address and reason.
const REJECTIONS_WINDOW: Duration = Duration::from_secs(10);

/// Verification failures that rustls has no variant for. CAs are identified by their common names.
#[derive(thiserror::Error)]
pub(super) enum VerifyError {
    #[error(transparent)]
    Malformed(MalformedCertificate),
    #[error("issuer {0:?} is not allowed to sign certificates")]
    NotCa(String),
    #[error("too many intermediate CAs for the path length constraint of {0:?}")]
    PathLength(String),
    #[error("the name constraints of CA {0:?} do not allow {1:?}")]
    NameConstraint(String, String),
    #[error("the certificate chain has no valid X.509 certificate policy")]
    Policies,
    #[error("too many candidate issuers in the certificate chain")]
    TooManyCandidates,
    #[error("common name {0:?} is not among the allowed ones {1:?}")]
    CommonName(String, Vec<String>),
    #[error("certificate is valid for {0:?}, not for any of {1:?}")]
    Hosts(Vec<String>, Vec<String>),
    #[error("client certificate authentication failed: {0}")]
    NotAllowed(Box<VerifyError>),
}

/// rustls displays foreign errors with `Debug`.
impl fmt::Debug for VerifyError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

pub(super) fn certificate_error(rejection: VerifyError) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(rejection)))
}

/// Why a handshake was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalReason {
    NoCertificate,
    UnknownCa,
    /// A certificate has expired, or is not valid yet.
    Expired,
    Revoked,
    /// The certificate is malformed, or has the wrong usages or names.
    BadCertificate,
    /// The client has not accepted this member's certificate.
    DistrustsMember,
    /// There is no common version, cipher suite or protocol.
    Incompatible,
    /// The client speaks no TLS, or is too slow.
    Other,
}

impl RefusalReason {
    pub const ALL: [RefusalReason; 8] = [
        Self::NoCertificate,
        Self::UnknownCa,
        Self::Expired,
        Self::Revoked,
        Self::BadCertificate,
        Self::DistrustsMember,
        Self::Incompatible,
        Self::Other,
    ];

    /// The reason's name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoCertificate => "no-certificate",
            Self::UnknownCa => "unknown-ca",
            Self::Expired => "expired",
            Self::Revoked => "revoked",
            Self::BadCertificate => "bad-certificate",
            Self::DistrustsMember => "distrusts-member",
            Self::Incompatible => "incompatible",
            Self::Other => "other",
        }
    }

    /// `None` if the client has withdrawn, like a TCP probe, a cancelled dial or the doctor.
    pub(super) fn of(error: &io::Error) -> Option<RefusalReason> {
        use AlertDescription as Alert;
        use CertificateError::{BadSignature, ExpiredContext, NotValidYetContext, Revoked, UnknownIssuer};
        use ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        let Some(HandshakeError(error)) = error.get_ref().and_then(|error| error.downcast_ref()) else {
            return (!matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)).then_some(Self::Other);
        };
        Some(match error {
            Error::NoCertificatesPresented => Self::NoCertificate,
            // A rotated CA often keeps its name, and then only the signature differs.
            Error::InvalidCertificate(UnknownIssuer | BadSignature) => Self::UnknownCa,
            Error::InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. }) => Self::Expired,
            Error::InvalidCertificate(Revoked) => Self::Revoked,
            Error::InvalidCertificate(_) => Self::BadCertificate,
            Error::AlertReceived(Alert::AccessDenied | Alert::CloseNotify | Alert::UserCanceled) => return None,
            Error::AlertReceived(
                Alert::BadCertificate
                | Alert::CertificateExpired
                | Alert::CertificateRevoked
                | Alert::CertificateUnknown
                | Alert::DecryptError
                | Alert::UnknownCA
                | Alert::UnsupportedCertificate,
            ) => Self::DistrustsMember,
            Error::PeerIncompatible(_) | Error::NoApplicationProtocol => Self::Incompatible,
            _ => Self::Other,
        })
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{}", describe(.0))]
struct HandshakeError(Error);

/// The reason for a failed TLS handshake. The text is the same at each attempt, so that logs can skip repetitions.
pub fn handshake_error(error: &Error) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, HandshakeError(error.clone()))
}

fn describe(error: &Error) -> String {
    let date = |time: &UnixTime| {
        let date = ASN1Time::from_timestamp(time.as_secs().cast_signed());
        date.map_or_else(|_| time.as_secs().to_string(), |date| date.to_string())
    };
    if let Error::AlertReceived(AlertDescription::BadCertificate | AlertDescription::CertificateUnknown) = error {
        // rustls sends the second alert where Go sends the first, whose text operators search for.
        return format!("remote error: tls: bad certificate ({error})");
    }
    let Error::InvalidCertificate(reason) = error else {
        return error.to_string();
    };
    let reason = match reason {
        CertificateError::UnknownIssuer => "certificate signed by unknown authority".to_string(),
        CertificateError::BadSignature => {
            "the signature is invalid, or its algorithm or key is not supported".to_string()
        }
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("the certificate or one of its CAs has expired at {}", date(not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!(
                "the certificate or one of its CAs is not valid before {}",
                date(not_before)
            )
        }
        CertificateError::Revoked => "certificate has been revoked".to_string(),
        CertificateError::UnhandledCriticalExtension => "unhandled critical extension".to_string(),
        CertificateError::InvalidPurpose => {
            "incompatible extended key usage: clients need clientAuth, servers serverAuth, peers both".to_string()
        }
        CertificateError::Other(other) => other.to_string(),
        other => other.to_string(),
    };
    format!("failed to verify certificate: {reason}")
}

/// Logs each rejection reason once per remote address and time window.
#[derive(Default)]
pub(super) struct HandshakeRejectionLog(Mutex<LogRateLimitWindow>);

#[derive(Default)]
struct LogRateLimitWindow {
    start: Option<Instant>,
    logged: Vec<(Option<IpAddr>, String)>,
    /// Rejections suppressed since the last log line.
    suppressed: u64,
}

impl HandshakeRejectionLog {
    pub(super) fn log(&self, endpoint: &str, address: Option<SocketAddr>, error: &io::Error) {
        let remote = address.map(|address| address.to_string());
        let reason = error.to_string();
        // TCP probes and cancelled dials are normal, so they are logged only at debug level.
        if RefusalReason::of(error).is_none() {
            return tracing::debug!(
                "remote-addr" = remote,
                error = reason,
                "rejected connection on {endpoint}"
            );
        }
        let mut window = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let admitted = window.admit(Instant::now(), address.map(|address| address.ip()), &reason);
        drop(window);
        if let Some(suppressed) = admitted {
            let suppressed = (suppressed > 0).then_some(suppressed);
            tracing::warn!(
                "remote-addr" = remote,
                error = reason,
                suppressed,
                "rejected connection on {endpoint}"
            );
        }
    }
}

impl LogRateLimitWindow {
    /// If this rejected connection should be logged, returns how many were suppressed before it.
    fn admit(&mut self, now: Instant, address: Option<IpAddr>, reason: &str) -> Option<u64> {
        if self.start.is_none_or(|start| now >= start + REJECTIONS_WINDOW) {
            self.start = Some(now);
            self.logged.clear();
        }
        let is_repeated = self
            .logged
            .iter()
            .any(|logged| logged.0 == address && logged.1 == reason);
        if is_repeated || self.logged.len() >= REJECTIONS_LOGGED_MAX {
            self.suppressed += 1;
            return None;
        }
        self.logged.push((address, reason.to_string()));
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_and_excess_rejections_are_counted_and_logged_in_the_next_window() {
        let mut window = LogRateLimitWindow::default();
        let now = Instant::now();
        let address = |last: usize| Some(IpAddr::from([127, 0, 0, last as u8]));
        assert_eq!(window.admit(now, address(0), "expired"), Some(0));
        assert_eq!(window.admit(now, address(0), "expired"), None);
        assert_eq!(window.admit(now, address(0), "revoked"), Some(1));
        let logged = (1..=REJECTIONS_LOGGED_MAX).filter_map(|last| window.admit(now, address(last), "expired"));
        assert_eq!(logged.count(), REJECTIONS_LOGGED_MAX - 2);
        assert_eq!(window.admit(now + REJECTIONS_WINDOW, address(0), "expired"), Some(2));
    }
}
