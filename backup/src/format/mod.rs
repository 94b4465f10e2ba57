//! The storage format of continuous backups, as described in `docs/internals/backup-format.md`. It is a stable
//! interface.

pub(crate) mod digest;
pub(crate) mod encryption;
pub(crate) mod name;
pub(crate) mod object;
pub(crate) mod record;
pub(crate) mod rows;

use crate::Timestamp;
use serde::{Deserialize, Serialize};

/// The end of the backed-up history, with everything needed to continue the backup. It is the metadata of a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupPosition {
    pub cluster_id: u64,
    pub raft_term: u64,
    pub revision: i64,
    /// The [`digest::KeysDigest`] at `revision`. Early backups have none.
    pub keys: Option<String>,
    /// The auth status at the last poll. Early backups have none.
    pub auth: Option<BackedUpAuthStatus>,
    /// Counts the changes of users or roles that only a full backup shows. A restore from a full backup with a lower
    /// count is not whole.
    #[serde(default)]
    pub auth_changes: u64,
    /// The index and request ID of the witness up to which the segments have ringd's metadata changes.
    pub last_witness: Option<(u64, u64)>,
    /// The digests of the users, roles and quotas, if ringd has reported them.
    pub rows: Option<rows::RowDigests>,
    /// The digest of etcd's leases, if the segments have all of them.
    pub leases: Option<u64>,
    /// The revision of the poll at `synced`. The metadata of later revisions is not known yet. 0 before format 3.
    #[serde(default)]
    pub polled: i64,
    pub compact_revision: i64,
    /// The time up to which the backup is complete: no revision above `revision` was committed before it.
    pub synced: Timestamp,
    #[serde(default)]
    pub runtime: Runtime,
    pub next_sequence: u64,
    /// The fingerprint of the public keys that the backup is encrypted to, or `None` without encryption.
    pub recipients: Option<String>,
    /// `None` for the first timeline, and in early backups.
    pub origin: Option<TimelineOrigin>,
}

/// For how many microseconds backup processes have run on a target, by their monotonic clocks. No step of a wall clock
/// changes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Runtime(pub u64);

/// Why and when a timeline replaced the previous one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TimelineOrigin {
    pub reason: String,
    pub runtime: Runtime,
}

/// The metadata of a head, which records where a timeline ends. It reveals missing objects at that end, and advances
/// the time of an idle cluster's backup without new segments.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BackupHeadMetadata {
    pub position: BackupPosition,
    /// The name of the newest full backup.
    pub full: Option<String>,
    /// Whether the cluster had a fence at the last poll. Backups up to 0.3.0 do not say.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_fenced: bool,
    pub proof: Option<LastProof>,
}

/// The last proof that has passed or failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastProof {
    pub time: Timestamp,
    pub runtime: Runtime,
    pub has_failed: bool,
    /// Whether it had no private key, and so could not decrypt the backup.
    pub is_partial: bool,
    /// The time of the last proof that has passed.
    pub passed: Option<Timestamp>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FullBackupMetadata {
    /// As polled before the snapshot, like `auth_changes`.
    #[serde(flatten)]
    pub auth: BackedUpAuthStatus,
    #[serde(default)]
    pub auth_changes: u64,
    /// The digest of the snapshot's users and roles. Early backups have none.
    pub users: Option<String>,
    /// When the snapshot was taken. Early backups have none.
    pub runtime: Option<Runtime>,
}

/// The cluster's auth status. Within one history it only grows, in the order of its fields: enabling authentication
/// keeps the auth revision, and every other change increases it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackedUpAuthStatus {
    pub auth_revision: u64,
    pub auth_enabled: bool,
}

impl BackedUpAuthStatus {
    /// Whether the cluster has ever had a user or a role.
    pub(crate) fn has_had_users(self) -> bool {
        self.auth_revision > 1
    }
}

impl Runtime {
    /// The runtime since `earlier`; zero if that is later.
    pub(crate) fn since(self, earlier: Runtime) -> std::time::Duration {
        std::time::Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

pub(crate) fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
