//! What one startup must know about the repairs before it.

use super::phases::RepairAllowance;
use crate::consensus::position::EntryIndexAndTerm;

/// A startup's part in self-repair.
#[derive(Clone, Debug, Default)]
pub struct RepairOptions {
    /// `None` if repair is turned off.
    pub allowance: Option<RepairAllowance>,
    /// Set if the member starts without its corrupt page file.
    pub lost_state: Option<LostState>,
    /// Whether the snapshot to install replaces a corrupt page file, which is then set aside.
    pub replaces_corrupt: bool,
    /// Whether a forced start also raises and compacts the revision, as it does without `--keep-revisions`.
    pub bumps_revision: bool,
}

/// The last checkpoint of a corrupt page file, as the WAL records it.
#[derive(Clone, Debug)]
pub struct LostState {
    pub position: EntryIndexAndTerm,
    pub voters: Vec<u64>,
    /// The corruption that startup has found.
    pub cause: String,
}
