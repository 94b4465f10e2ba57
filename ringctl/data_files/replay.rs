//! Applies the WAL entries after a page file's checkpoint, in memory.
//!
//! etcd commits its database ten times a second, so runbooks take `member/snap/db` for the member's data. A page file
//! can be seconds behind after a crash. As with `--force-new-cluster`, every entry counts: the stored commit index lags
//! behind the acknowledged writes. Membership changes are left out, because they need raft.

use super::disk::ReadOnlyDisk;
use super::log;
use super::pages::BlockingPageReader;
use ringctl_output::stderr_line;
use ringd_log_core::boot::{applied, read_state};
use ringd_state_machine::state::{CheckpointChanges, replay};
use ringd_storage::pages::PageStore;
use std::error::Error;
use std::path::Path;

/// What the WAL in `directory` adds to the checkpoint of `store`; `None` if it has no later entry.
pub(super) fn changes(
    store: &PageStore,
    disk: &mut ReadOnlyDisk,
    directory: &Path,
) -> Result<Option<CheckpointChanges>, Box<dyn Error>> {
    let checkpoint = applied(store.root(), store.path())?;
    let log = log::read_after(directory, store.path(), checkpoint.position.index)?;
    if let Some(problem) = log::find_mismatch(&checkpoint, &log) {
        return Err(problem.into());
    }
    let entries = &log.entries[log
        .entries
        .partition_point(|entry| entry.index <= checkpoint.position.index)..];
    let Some(last) = entries.last() else {
        return Ok(None);
    };
    let mut state = read_state(disk, store)?;
    let mut pages = BlockingPageReader::new(store, disk);
    for entry in entries {
        let mut read = |id| Ok(pages.read(|root, cache| root.record(cache, id))?);
        replay::apply(&mut state, entry, &mut read).map_err(|error| format!("WAL entry {}: {error}", entry.index))?;
    }
    let committed = log.hard_state.commit.max(checkpoint.position.index);
    if last.index > committed {
        stderr_line!(
            "Note: including WAL entries {} to {}, which this member has not recorded as committed",
            committed + 1,
            last.index
        );
    }
    Ok(Some(state.take_changes()))
}
