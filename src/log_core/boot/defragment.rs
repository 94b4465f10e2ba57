//! Defragments the page file of a stopped member.

use super::BootError;
use super::restore::restore;
use crate::checkpoint::cut::record_ids;
use ringd_disk::disk::{Disk, Operation};
use ringd_state_machine::state::lease::LessorConfig;
use ringd_storage::limits::pages::DEFRAGMENT_ABORTS_MAX;
use ringd_storage::pages::{CheckpointAbortReason, CheckpointInput, DefragmentationError, PageStore};

/// Deletes the compacted records that the last checkpoint still has, defragments the file, and truncates it to its
/// size. `store` must have no reserve. Calls `progress` with the bytes that each checkpoint wrote.
pub fn defragment<D: Disk>(
    disk: &mut D,
    store: &mut PageStore,
    mut progress: impl FnMut(u64),
) -> Result<Result<(), DefragmentationError>, BootError> {
    // Only the index shows which records a compaction removes.
    let removed = restore(disk, store, LessorConfig::default(), 0)?
        .0
        .take_changes()
        .removed;
    let mut deletes = record_ids(&removed, usize::MAX);
    let mut aborts = 0;
    while !deletes.is_empty() {
        let cut = CheckpointInput {
            deletes: deletes.clone(),
            urgent: aborts > 0,
            ..CheckpointInput::new(store.root().fields().clone(), 0)
        };
        match store.run(disk, cut)? {
            Ok(commit) => {
                progress(commit.written_bytes);
                deletes = commit.remaining_deletes;
            }
            Err(reason @ (CheckpointAbortReason::Corrupt(_) | CheckpointAbortReason::Read(_))) => {
                return Ok(Err(DefragmentationError::Io(reason.to_string())));
            }
            Err(_) if aborts < DEFRAGMENT_ABORTS_MAX => aborts += 1,
            Err(reason) => return Ok(Err(DefragmentationError::NoSpace(reason.to_string()))),
        }
    }
    if let Err(error) = store.run_defragmentation(disk, progress)? {
        return Ok(Err(error));
    }
    // The next startup allocates the space after the last used page again.
    let file = store.file();
    let length = store.size();
    disk.call(Operation::Truncate { file, length })?;
    disk.call(Operation::Sync { file })?;
    Ok(Ok(()))
}
