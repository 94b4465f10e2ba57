//! The headers that identify a member in every peer request, and the compatibility check on them.

use crate::limits::transport::{MESSAGE_OVERHEAD_BYTES, PIPELINE_MESSAGE_BYTES_MAX};
use ringd_log_core::lineage::SharedStanding;
use ringd_state_machine::state::features::FeatureSet;
use ringd_tls::TlsContext;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// The oldest version that may be in a cluster with this member, as in etcd.
const MIN_CLUSTER_VERSION: &str = "3.0.0";
/// A peer that sends no version is assumed to be etcd 2.0.
const DEFAULT_VERSION: &str = "2.0.0";

/// Header names, in Go's canonical form.
pub mod field {
    pub const CLUSTER_ID: &str = "X-Etcd-Cluster-Id";
    pub const FROM: &str = "X-Server-From";
    pub const VERSION: &str = "X-Server-Version";
    pub const MIN_CLUSTER_VERSION: &str = "X-Min-Cluster-Version";
    pub const PEER_URLS: &str = "X-Peerurls";
    pub const RAFT_TO: &str = "X-Raft-To";
    /// Lists the messages of ringd's own that the reader of a stream understands. etcd ignores it.
    pub const ACCEPTS: &str = "X-Ringd-Accepts";
    /// The sender's `Standing` as JSON. etcd ignores it.
    pub const LINEAGE: &str = "X-Ringd-Lineage";
}

/// The name of progress hints in [`field::ACCEPTS`].
pub(super) const PROGRESS_HINTS: &str = "progress-hints";

/// The pipeline's path for a message with delta entries. A member that cannot read them responds with 404.
pub const DELTAS_PIPELINE_PATH: &str = "/raft/deltas";

/// The common prefix of the paths for native snapshots.
pub(crate) const NATIVE_PATH: &str = "/raft/native";

/// The body of the 404 response for an unknown path, as Go's HTTP server sends it.
pub(crate) const PAGE_NOT_FOUND: &str = "404 page not found";
/// The body of the 412 response to a peer with an incompatible version.
pub(super) const INCOMPATIBLE_VERSION: &str = "incompatible version";
/// The body of the 412 response to a member of another cluster.
pub const CLUSTER_ID_MISMATCH: &str = "cluster ID mismatch";
/// The body of the 412 response to a member of another lineage.
pub(super) const LINEAGE_MISMATCH: &str = "lineage mismatch";

/// This member's identity as presented to peers.
#[derive(Clone, Debug, Default)]
pub struct LocalMemberIdentity {
    pub member_id: u64,
    pub cluster_id: u64,
    /// The advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// The etcd version that this member reports, as `major.minor.patch`.
    pub version: &'static str,
    /// The TLS configuration for peer URLs that require it.
    pub security: Option<Arc<TlsContext>>,
    /// The cluster features that this member advertises.
    pub features: FeatureSet,
    /// `--max-request-bytes`.
    pub request_bytes_max: usize,
    pub standing: SharedStanding,
}

/// A peer from which this member can fetch a snapshot, a hash or a value. Offers of snapshots carry it as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceMember {
    pub id: u64,
    /// The peer URLs. An offer includes them, because a member that joins does not know them yet.
    pub urls: Vec<String>,
}

/// Why a peer's request is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PeerCompatibilityError {
    /// The peer's version is too old for this member, or the other way round.
    #[error("peer version is `{theirs}` and requires `{required}` or later; the local version is {ours}")]
    Version {
        theirs: String,
        /// The minimum cluster version that the peer accepts.
        required: String,
        ours: &'static str,
    },
    /// The peer belongs to another cluster.
    #[error("peer belongs to cluster `{theirs}`, but the local cluster ID is {ours:x}")]
    Cluster { theirs: String, ours: u64 },
}

impl PeerCompatibilityError {
    /// The body of the 412 response for this error.
    pub(super) fn text(&self) -> &'static str {
        match self {
            PeerCompatibilityError::Version { .. } => INCOMPATIBLE_VERSION,
            PeerCompatibilityError::Cluster { .. } => CLUSTER_ID_MISMATCH,
        }
    }
}

impl LocalMemberIdentity {
    /// The largest message that this member takes in a pipeline request.
    pub(crate) fn pipeline_bytes_max(&self) -> usize {
        PIPELINE_MESSAGE_BYTES_MAX.max(self.request_bytes_max.saturating_add(MESSAGE_OVERHEAD_BYTES))
    }

    /// The HTTP headers that identify this member in every peer request.
    pub(super) fn fields(&self) -> Vec<(&'static str, String)> {
        vec![
            (field::CLUSTER_ID, format!("{:x}", self.cluster_id)),
            (field::FROM, format!("{:x}", self.member_id)),
            (field::VERSION, self.version.to_string()),
            (field::MIN_CLUSTER_VERSION, MIN_CLUSTER_VERSION.to_string()),
            (field::PEER_URLS, self.peer_urls.join(",")),
        ]
    }

    /// Checks a request's version and cluster ID headers. Versions are compared by major and minor only.
    pub(super) fn check_compatible<'a>(
        &self,
        get: impl Fn(&str) -> Option<&'a str>,
    ) -> Result<(), PeerCompatibilityError> {
        let header = |name| get(name).filter(|text| !text.is_empty());
        let theirs = header(field::VERSION).unwrap_or(DEFAULT_VERSION);
        let required = header(field::MIN_CLUSTER_VERSION).unwrap_or(DEFAULT_VERSION);
        let is_compatible = match (
            Version::parse(theirs),
            Version::parse(required),
            Version::parse(self.version),
        ) {
            (Some(theirs), Some(required), Some(ours)) => {
                Some(theirs) >= Version::parse(MIN_CLUSTER_VERSION) && required <= ours
            }
            _ => false,
        };
        if !is_compatible {
            return Err(PeerCompatibilityError::Version {
                theirs: truncated(theirs),
                required: truncated(required),
                ours: self.version,
            });
        }
        let theirs = get(field::CLUSTER_ID).unwrap_or_default();
        if theirs != format!("{:x}", self.cluster_id) {
            return Err(PeerCompatibilityError::Cluster {
                theirs: truncated(theirs),
                ours: self.cluster_id,
            });
        }
        Ok(())
    }
}

/// The major and minor numbers of an etcd version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    major: u32,
    minor: u32,
}

impl Version {
    /// Parses `major.minor.patch`, ignoring any suffix.
    pub(super) fn parse(text: &str) -> Option<Version> {
        let mut parts = text.splitn(3, '.');
        let mut number = || parts.next()?.parse().ok();
        let major = number()?;
        let minor = number()?;
        parts.next()?;
        Some(Version { major, minor })
    }

    /// Whether a member of this version serves both the message stream and the msgapp stream.
    pub(super) fn has_streams(self) -> bool {
        self >= Version { major: 2, minor: 1 }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.major, self.minor)
    }
}

/// The head of an HTTP/1.1 request to a peer. `line` is the method and the path.
pub(crate) fn request_head<'a>(
    line: &str,
    authority: &str,
    fields: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> String {
    let mut head = format!("{line} HTTP/1.1\r\nHost: {authority}\r\n");
    for (name, value) in fields {
        head += &format!("{name}: {}\r\n", value.replace(['\r', '\n'], " "));
    }
    head + "\r\n"
}

/// Parses a hexadecimal member ID from a header or path.
pub fn parse_id(text: &str) -> Option<u64> {
    // `from_str_radix` accepts a sign; etcd does not.
    let digits = Some(text).filter(|text| text.bytes().all(|byte| byte.is_ascii_hexdigit()));
    u64::from_str_radix(digits?, 16).ok()
}

/// Truncates text from a peer for use in a log line.
pub(crate) fn truncated(text: &str) -> String {
    text.chars().take(64).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_compatible(fields: &[(&str, &str)]) -> Result<(), PeerCompatibilityError> {
        let local = LocalMemberIdentity {
            member_id: 1,
            cluster_id: 0xabc,
            peer_urls: vec!["http://a:1".into(), "http://b:2".into()],
            version: "3.7.5",
            features: FeatureSet::ALL,
            security: None,
            request_bytes_max: 0,
            standing: SharedStanding::default(),
        };
        let names: Vec<_> = local.fields().iter().map(|(name, _)| *name).collect();
        assert_eq!(names.len(), 5);
        local.check_compatible(|name| fields.iter().find(|(known, _)| *known == name).map(|(_, value)| *value))
    }

    #[test]
    fn versions_are_compared_by_major_and_minor() {
        let with = |version, minimum| {
            check_compatible(&[
                (field::CLUSTER_ID, "abc"),
                (field::VERSION, version),
                (field::MIN_CLUSTER_VERSION, minimum),
            ])
        };
        for (version, minimum) in [
            ("3.7.5", "3.0.0"),
            ("3.0.0", "3.7.9"),
            ("4.0.0", "3.6.0"),
            ("3.5.0-rc.1", "3.0.0"),
        ] {
            assert_eq!(with(version, minimum), Ok(()), "{version} {minimum}");
        }
        for (version, minimum) in [
            ("2.3.8", "2.0.0"),
            ("3.8.0", "3.8.0"),
            ("", "3.0.0"),
            ("3", "3.0.0"),
            ("x.y.z", "3.0.0"),
        ] {
            let refused = with(version, minimum).unwrap_err();
            assert_eq!(refused.text(), "incompatible version", "{version} {minimum}");
        }
        // A peer that sends no minimum version accepts any version.
        assert_eq!(with("3.7.0", ""), Ok(()));
    }

    #[test]
    fn other_clusters_are_refused() {
        let with = |id| {
            let fields = [(field::CLUSTER_ID, id), (field::VERSION, "3.7.5")];
            check_compatible(&fields)
        };
        assert_eq!(with("abc"), Ok(()));
        for id in ["abd", "0abc", "", "ABC"] {
            assert_eq!(with(id).unwrap_err().text(), "cluster ID mismatch", "{id}");
        }
        assert!(check_compatible(&[(field::VERSION, "3.7.5")]).is_err());
    }

    #[test]
    fn ids_are_hexadecimal() {
        assert_eq!(parse_id("8e9e05c52164694d"), Some(0x8e9e_05c5_2164_694d));
        for text in ["", "+1", "-1", "x", "10000000000000000"] {
            assert_eq!(parse_id(text), None, "{text}");
        }
    }
}
