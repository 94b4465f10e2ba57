//! Reads from a checkpoint where the WAL must continue.

use super::BootError;
use crate::checkpoint::conf_state;
use crate::consensus::position::EntryIndexAndTerm;
use crate::consensus::replica::AppliedState;
use ringd_storage::pages::Root;
use std::path::Path;

/// The applied raft position and membership that the checkpoint `root` of the page file at `path` records.
pub fn applied(root: &Root, path: &Path) -> Result<AppliedState, BootError> {
    let fields = root.fields();
    let not_json = |error| BootError::Page {
        path: path.to_path_buf(),
        reason: format!("the membership in its meta page is not JSON: {error}"),
    };
    let conf_state = conf_state::decode(&fields.membership).map_err(not_json)?;
    let owner = conf_state::owner(&fields.membership).map_err(not_json)?;
    let position = EntryIndexAndTerm {
        index: fields.applied_index,
        term: fields.term,
    };
    Ok(AppliedState {
        position,
        conf_state,
        owner,
    })
}
