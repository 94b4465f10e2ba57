//! The empty file whose name records that a member has lost entries, and their highest possible term (safety rule 41).

use crate::consensus::node::Node;
use ringd_disk::disk::{Disk, DiskError, OpenMode, Operation};
use std::path::Path;

pub const PREFIX: &str = "lost-term-";

/// The highest term that a file among `names` records.
pub(crate) fn among(names: &[String]) -> Option<u64> {
    let term = |name: &String| u64::from_str_radix(name.strip_prefix(PREFIX)?, 16).ok();
    names.iter().filter_map(term).max()
}

/// Durably records that entries of `term` and earlier ones may be lost.
pub(crate) fn record<D: Disk>(disk: &mut D, snap: &Path, term: u64) -> Result<(), DiskError> {
    if among(&disk.list(snap)?) < Some(term) {
        let (file, _) = disk.open(&snap.join(format!("{PREFIX}{term:016x}")), OpenMode::CreateNew)?;
        disk.call(Operation::Close { file })?;
    }
    let path = snap.to_path_buf();
    disk.call(Operation::SyncDirectory { path }).map(|_| ())
}

/// Removes the record.
fn remove<D: Disk>(disk: &mut D, snap: &Path) -> Result<(), DiskError> {
    for name in disk.list(snap)?.iter().filter(|name| name.starts_with(PREFIX)) {
        disk.call(Operation::Remove { path: snap.join(name) })?;
    }
    Ok(())
}

/// Keeps `node` out of elections while it lacks the entries, and removes the record once it has them again.
pub(crate) fn apply<D: Disk>(disk: &mut D, snap: &Path, term: u64, node: &mut Node) -> Result<(), DiskError> {
    node.set_lost_term(Some(term));
    if node.lost_term().is_none() {
        return remove(disk, snap);
    }
    tracing::warn!(
        term,
        "this member has lost WAL entries; it does not vote until a leader of a later term has sent them again"
    );
    Ok(())
}
