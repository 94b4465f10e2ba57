//! Prepares a data directory in which startup has found corruption, so that the next startup can be repaired by the
//! cluster. See `docs/operating/repair.md`. Each step can be repeated after a crash, and none deletes the only copy of
//! anything.

use super::database::{DatabaseKind, has_files_of_ringd};
use super::directory::{CORRUPT_FILE, INSTALLING_FILE, PAGE_FILE, refuse_etcd_data, snap_directory};
use super::{BootError, BootOptions, applied, pairing};
use crate::consensus::position::EntryIndexAndTerm;
use crate::consensus::replica::ReplicaError;
use crate::fatal::{FatalError, PageFileLoadError, RepairRestart};
use crate::repair::{LostState, lost_term};
use ringd_disk::disk::{Disk, DiskError, Operation};
use ringd_storage::pages::{FatalStoreError, PageStore};
use ringd_storage::wal::{self, IncompleteWalError, StoredTerm};
use std::fmt;
use std::path::{Path, PathBuf};

/// The file that a startup has failed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CorruptFile {
    PageFile,
    Wal,
}

/// A way to start despite corruption.
#[derive(Debug)]
pub enum RepairPlan {
    /// Only entries that are kept for lagging followers are corrupt.
    SkipRetainedEntries,
    /// The WAL has every entry, so the page file is built again from it.
    ReplayEverything,
    /// The member runs raft on its WAL, and fetches a state from a peer.
    FetchState(LostState),
    /// The member keeps its page file, and gets the entries after `start` from a leader of a later term.
    ReplaceWal { stored: StoredTerm, start: wal::Snapshot },
    /// The member keeps only its IDs and term.
    DiscardEverything(StoredTerm),
}

impl RepairPlan {
    /// Whether the plan counts toward `--self-repair-limit` now. A fetch counts once its snapshot is installed.
    pub fn counts(&self) -> bool {
        !matches!(self, RepairPlan::SkipRetainedEntries | RepairPlan::FetchState(_))
    }
}

impl fmt::Display for RepairPlan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            RepairPlan::SkipRetainedEntries => "starting without those entries, which the page file has",
            RepairPlan::ReplayEverything => "setting the page file aside, and rebuilding it from the WAL",
            RepairPlan::FetchState(_) => "repairing this member from a peer",
            RepairPlan::ReplaceWal { .. } => "setting the WAL aside, and recovering its entries from a leader",
            RepairPlan::DiscardEverything(_) => "setting the WAL and the page file aside, to catch up from a leader",
        })
    }
}

fn is_corrupt_store(error: &FatalStoreError) -> bool {
    error.is_corruption() || matches!(error, FatalStoreError::Disk { source, .. } if source.is_unreadable())
}

/// The corrupt file behind a startup error. `None` for a mistake of the operator, such as a wrong directory, and for
/// data that has valid checksums.
fn corrupt_file<D: Disk>(
    disk: &mut D,
    boot: &BootOptions,
    error: &BootError,
    own: Option<StoredTerm>,
) -> Option<CorruptFile> {
    use {PageFileLoadError as Load, ReplicaError as Replica, wal::Error as Wal};
    let is_page_file = match error {
        BootError::Pages(error) | BootError::Fatal(FatalError::Pages(error)) => is_corrupt_store(error),
        BootError::Page { .. } | BootError::Fatal(FatalError::Load(Load::Corrupt(_) | Load::Missing(_))) => true,
        BootError::Fatal(FatalError::Load(Load::Disk { source, .. })) => source.is_unreadable(),
        BootError::Disk(error) => error.is_unreadable() && error.path.ends_with(PAGE_FILE),
        BootError::LogWithoutPages { .. } => own.is_some(),
        _ => false,
    };
    let snap = snap_directory(&boot.data_directory);
    // Another member's intact WAL may also begin too late or end too early.
    let is_own =
        |disk: &mut D| pairing::is_own_wal(disk, &boot.data_directory, &snap.join(PAGE_FILE), &boot.wal_directory);
    let is_wal = match error {
        BootError::Replica(Replica::Wal(Wal::Corrupt { .. })) => true,
        BootError::Replica(Replica::Wal(Wal::Trimmed { .. }) | Replica::WalTooShort { .. }) => is_own(disk),
        BootError::Replica(Replica::Wal(Wal::Disk(error))) | BootError::Disk(error) => {
            // The error names the file by its resolved path, which may not begin with `--wal-dir`.
            error.is_unreadable() && error.path.extension().is_some_and(|extension| extension == "wal")
        }
        BootError::WalLost { .. } => match wal::NewestSegmentFile::open(disk, &snap, &boot.wal_directory) {
            Err(IncompleteWalError::HeadCorrupt { .. }) => true,
            Err(IncompleteWalError::SegmentMissing { .. }) => is_own(disk),
            Err(IncompleteWalError::Foreign { metadata, .. }) => {
                own.is_some_and(|own| own.metadata == metadata) && is_own(disk)
            }
            _ => false,
        },
        _ => false,
    };
    (is_page_file.then_some(CorruptFile::PageFile)).or(is_wal.then_some(CorruptFile::Wal))
}

/// Chooses how to start after `error`; `None` if the member cannot be repaired. `disk` must have nothing in flight.
pub fn plan<D: Disk>(disk: &mut D, boot: &BootOptions, error: &BootError) -> Result<Option<RepairPlan>, BootError> {
    // A member that is about to remove its peers cannot count on their data.
    if boot.replica.force_new_cluster {
        return Ok(None);
    }
    let snap = snap_directory(&boot.data_directory);
    let Ok(names) = disk.list(&snap) else { return Ok(None) };
    let is_mounted = has_files_of_ringd(&names) || names.iter().any(|name| name == PAGE_FILE);
    let own = StoredTerm::read(disk, &boot.wal_directory)?.filter(|_| is_mounted);
    let Some(file) = corrupt_file(disk, boot, error, own) else {
        return Ok(None);
    };
    // Nothing can be repaired without a WAL, and its absence must not hide `error`.
    if disk.list(&boot.wal_directory).is_err_and(|error| error.is_not_found()) {
        return Ok(None);
    }
    let scan = wal::scan_valid_records(disk, &boot.wal_directory, &boot.replica.wal).map_err(ReplicaError::from)?;
    let wal::Snapshot { index, term, .. } = scan.checkpoint;
    if file == CorruptFile::PageFile && boot.repair.lost_state.is_some() {
        return Ok(None);
    } else if file == CorruptFile::PageFile && index > 0 {
        let voters = scan.checkpoint.conf_state.unwrap_or_default().voters;
        // A sole voter could not lead without a state, and no other member would.
        let has_other_voter = voters.len() > 1 || own.is_some_and(|own| own.can_be_spared);
        let position = EntryIndexAndTerm { index, term };
        let cause = cause(error);
        return Ok(has_other_voter.then_some(RepairPlan::FetchState(LostState {
            position,
            voters,
            cause,
        })));
    } else if file == CorruptFile::PageFile && scan.is_complete {
        return Ok(own.map(|_| RepairPlan::ReplayEverything));
    }
    let is_installing = names.iter().any(|name| name == INSTALLING_FILE);
    let path = snap.join(if is_installing { INSTALLING_FILE } else { PAGE_FILE });
    let start = if file == CorruptFile::PageFile || boot.repair.lost_state.is_some() {
        None
    } else {
        checkpoint(disk, boot, &path)?
    };
    let needed_after = start.as_ref().unwrap_or(&scan.checkpoint).index;
    if is_only_retained_part(disk, boot, error, needed_after) {
        return Ok(Some(RepairPlan::SkipRetainedEntries));
    }
    let Some(mut stored) = own.filter(|own| own.can_be_spared) else {
        return Ok(None);
    };
    stored.term = (stored.term.max(scan.term)).max(start.as_ref().map_or(term, |start| start.term));
    Ok(Some(match start {
        Some(start) => RepairPlan::ReplaceWal { stored, start },
        None => RepairPlan::DiscardEverything(stored),
    }))
}

/// An error's description, without the advice for a member that is not repaired.
pub fn cause(error: &BootError) -> String {
    let text = error.to_string();
    text.split("; ").next().unwrap_or_default().to_string()
}

/// The last checkpoint in the page file at `path`; `None` if that file is corrupt too.
fn checkpoint<D: Disk>(disk: &mut D, boot: &BootOptions, path: &Path) -> Result<Option<wal::Snapshot>, BootError> {
    let store = match PageStore::open(disk, path, boot.pages.clone()) {
        Err(FatalStoreError::Disk { source, .. }) if source.is_not_found() => return Ok(None),
        Err(error) if is_corrupt_store(&error) => return Ok(None),
        opened => opened?,
    };
    let state = applied(store.root(), path)?;
    disk.call(Operation::Close { file: store.file() })?;
    Ok(Some(state.snapshot_record()))
}

/// Whether the WAL is intact from the segment that has the entry `after` on.
fn is_only_retained_part<D: Disk>(disk: &mut D, boot: &BootOptions, error: &BootError, after: u64) -> bool {
    boot.replica.catchup_entries > 0
        && matches!(error, BootError::Replica(ReplicaError::Wal(_)))
        && wal::recover(disk, &boot.wal_directory, boot.replica.wal.clone(), after, 0).is_ok()
}

/// Changes the directory and the options for the next startup.
pub fn prepare<D: Disk>(disk: &mut D, boot: &mut BootOptions, plan: RepairPlan) -> Result<(), BootError> {
    let snap = snap_directory(&boot.data_directory);
    match plan {
        RepairPlan::SkipRetainedEntries => boot.replica.catchup_entries = 0,
        RepairPlan::ReplayEverything => empty_page_file(disk, boot)?,
        RepairPlan::FetchState(lost) => {
            // The WAL may already continue this snapshot, and then no longer fits the previous page file.
            if rename_if_present(disk, snap.join(INSTALLING_FILE), snap.join(PAGE_FILE))? {
                disk.call(Operation::SyncDirectory { path: snap })?;
            }
            boot.repair.lost_state = Some(lost);
        }
        RepairPlan::ReplaceWal { stored, start } => replace_wal(disk, boot, stored, &start)?,
        RepairPlan::DiscardEverything(stored) => {
            replace_wal(disk, boot, stored, &wal::Snapshot::default())?;
            empty_page_file(disk, boot)?;
            boot.repair.lost_state = None;
        }
    }
    Ok(())
}

/// Changes the directory after a running member has stopped for a repair.
pub fn prepare_restart<D: Disk>(
    disk: &mut D,
    boot: &mut BootOptions,
    metadata: wal::Metadata,
    restart: RepairRestart,
) -> Result<(), BootError> {
    refuse_etcd_data(disk, boot)?;
    match restart {
        RepairRestart::LostEntries { term } => {
            Ok(lost_term::record(disk, &snap_directory(&boot.data_directory), term)?)
        }
        RepairRestart::DiscardsEverything { term } => prepare(
            disk,
            boot,
            RepairPlan::DiscardEverything(StoredTerm {
                metadata,
                term,
                can_be_spared: true,
            }),
        ),
    }
}

fn replace_wal<D: Disk>(
    disk: &mut D,
    boot: &BootOptions,
    stored: StoredTerm,
    start: &wal::Snapshot,
) -> Result<(), BootError> {
    let snap = snap_directory(&boot.data_directory);
    assert!(
        stored.can_be_spared,
        "safety rule 41: the others need a quorum without this member's log"
    );
    lost_term::record(disk, &snap, stored.term)?;
    let tracked = wal::NewestSegmentFile::tracked_sequence(&disk.list(&snap)?);
    let replaced = wal::replace(disk, &boot.wal_directory, &boot.replica.wal, stored, start, tracked);
    Ok(replaced.map_err(ReplicaError::from)?)
}

/// Replaces the page file by an empty one.
fn empty_page_file<D: Disk>(disk: &mut D, boot: &BootOptions) -> Result<(), BootError> {
    let snap = snap_directory(&boot.data_directory);
    rename_if_present(disk, snap.join(INSTALLING_FILE), snap.join(PAGE_FILE))?;
    set_page_file_aside(disk, &snap)?;
    let file = PageStore::create(disk, &snap.join(PAGE_FILE), boot.pages.clone())?.file();
    disk.call(Operation::Close { file })?;
    Ok(())
}

/// Keeps the corrupt page file for the operator, in place of an earlier one.
pub(super) fn set_page_file_aside<D: Disk>(disk: &mut D, snap: &Path) -> Result<(), DiskError> {
    if matches!(
        DatabaseKind::of(disk, snap)?,
        DatabaseKind::Missing | DatabaseKind::Guard
    ) {
        return Ok(());
    }
    let from = snap.join(PAGE_FILE);
    let to = snap.join(CORRUPT_FILE);
    // Usually there is no earlier file. If one cannot be removed, the link fails, and the rename replaces that file.
    let _ = disk.call(Operation::Remove { path: to.clone() });
    // Unlike a rename, a link keeps the page file's name taken, which keeps etcd out until the caller replaces it.
    let linked = disk.call(Operation::Link {
        from: from.clone(),
        to: to.clone(),
    });
    linked.or_else(|_| disk.call(Operation::Rename { from, to })).map(drop)
}

fn rename_if_present<D: Disk>(disk: &mut D, from: PathBuf, to: PathBuf) -> Result<bool, DiskError> {
    match disk.call(Operation::Rename { from, to }) {
        Err(error) if error.is_not_found() => Ok(false),
        renamed => renamed.map(|_| true),
    }
}
