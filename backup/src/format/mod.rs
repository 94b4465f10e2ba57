//! The storage format of continuous backups, as described in `docs/backup-format.md`. It is a stable interface.

pub mod encryption;
pub mod name;
pub mod object;
pub mod record;

use crate::Timestamp;
use serde::{Deserialize, Serialize};

/// The end of the backed-up history, with everything needed to continue the backup. It is the metadata of a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPosition {
    pub cluster_id: u64,
    pub raft_term: u64,
    pub revision: i64,
    /// A digest of the puts and deletes of `revision`, used to detect that the cluster's history was replaced.
    pub witness: Option<String>,
    pub compact_revision: i64,
    /// The time up to which the backup is complete: no revision above `revision` was committed before it.
    pub synced: Timestamp,
    pub next_sequence: u64,
    /// The fingerprint of the public keys that the backup is encrypted to, or `None` without encryption.
    pub recipients: Option<String>,
}

/// The metadata of the head object, which records where a backup timeline ends and is its only mutable object. It
/// reveals missing objects at the timeline's end, and advances the time of an idle cluster's backup without new
/// segments.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupHeadMetadata {
    pub position: BackupPosition,
    /// The name of the newest full backup.
    pub full: Option<String>,
}

/// The cluster's auth status, stored as the metadata of a full backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackedUpAuthStatus {
    pub auth_enabled: bool,
    pub auth_revision: u64,
}

pub fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
