//! Checks that a data directory and a WAL directory belong together, without writing to either.
//!
//! Recovery rewrites a WAL's end, and a repair replaces it. Neither may reach the WAL that a wrong flag names. What is
//! corrupt or unreadable proves nothing here, and is left to startup.

use super::BootError;
use super::directory::{snap_directory, untracked_wal_lost, wal_lost};
use crate::checkpoint::conf_state;
use crate::consensus::replica::{Identity, ReplicaError};
use ringd_disk::disk::{Disk, OpenMode, Operation};
use ringd_storage::limits::pages::PAGE_BYTES;
use ringd_storage::pages::raw::RawCommit;
use ringd_storage::wal::{self, IncompleteWalError, NewestSegmentFile};
use std::path::Path;

/// Fails if the WAL in `wal` is not that of the directory `data`, whose page file is `pages`.
pub fn refuse_foreign_wal<D: Disk>(disk: &mut D, data: &Path, pages: &Path, wal: &Path) -> Result<(), BootError> {
    if let Some((owner, found)) = owners(disk, pages, wal).filter(|(owner, found)| owner != found) {
        return Err(ReplicaError::MemberMismatch { found, owner }.into());
    }
    match NewestSegmentFile::open(disk, &snap_directory(data), wal) {
        // Equal IDs prove nothing, since clusters with equal flags have equal IDs. In the default WAL directory, a
        // foreign segment more likely comes from a misdirected write, which startup repairs.
        Err(error @ IncompleteWalError::Foreign { .. }) if !is_default(data, wal) => {
            Err(wal_lost(data, error.to_string()))
        }
        _ => Ok(()),
    }
}

/// Fails if `wal` has no WAL, although the member in `data` has had one.
pub fn refuse_missing_wal<D: Disk>(disk: &mut D, data: &Path, pages: &Path, wal: &Path) -> Result<(), BootError> {
    if let Err(error @ IncompleteWalError::NoWal { .. }) = NewestSegmentFile::open(disk, &snap_directory(data), wal) {
        return Err(wal_lost(data, error.to_string()));
    }
    let applied = last_commit(disk, pages).map_or(0, |commit| commit.fields.applied_index);
    if applied > 0 && matches!(wal::exists(disk, wal), Ok(false)) {
        return Err(untracked_wal_lost(data, wal, applied));
    }
    Ok(())
}

/// Whether a WAL that does not fit the page file is known to be this member's, and so to have lost segments.
pub(crate) fn is_own_wal<D: Disk>(disk: &mut D, data: &Path, pages: &Path, wal: &Path) -> bool {
    owners(disk, pages, wal).map_or(is_default(data, wal), |(owner, found)| owner == found)
}

fn is_default(data: &Path, wal: &Path) -> bool {
    wal == data.join("member/wal")
}

/// The owners of the page file and of the WAL. A page file has none before its member's first checkpoint.
fn owners<D: Disk>(disk: &mut D, pages: &Path, wal: &Path) -> Option<(Identity, Identity)> {
    let owner = conf_state::owner(&last_commit(disk, pages)?.fields.membership).ok()??;
    let wal::Metadata {
        node_id: member_id,
        cluster_id,
    } = wal::owner(disk, wal)?;
    Some((owner, Identity { cluster_id, member_id }))
}

/// The newer of the valid meta pages. It is read directly, because opening the page store would write it again.
pub(super) fn last_commit<D: Disk>(disk: &mut D, pages: &Path) -> Option<RawCommit> {
    let (file, _) = disk.open(pages, OpenMode::ReadOnly).ok()?;
    let read = disk.read(file, 0, 2 * PAGE_BYTES);
    disk.call(Operation::Close { file }).ok()?;
    let (bytes, filled) = read.ok()?;
    let commits = bytes[..filled]
        .as_chunks::<PAGE_BYTES>()
        .0
        .iter()
        .filter_map(|page| RawCommit::decode(page).ok()?);
    commits.max_by_key(|commit| commit.generation)
}
