//! A member's directory made of a backup: that of a founder of a new cluster, which begins with the backup's state.
//!
//! The directory is as a member leaves it that has applied the founders' membership changes. All founders restore the
//! same backup and hold the same, members of etcd's that etcdutl restored among them. Nothing refers to where it lies,
//! so the caller makes it under another name and renames it when it is whole.

use super::directory::{PAGE_FILE, make_guard};
use crate::consensus::bootstrap::create_from_backup;
use crate::consensus::position::Position;
use crate::consensus::replica::{Applied, Identity, ReplicaError};
use crate::io::disk::{Disk, DiskError, Operation};
use crate::limits::pages::OPERATIONS;
use crate::pages::{Options, StateFields};
use crate::state::backend::{Import, ImportError, ImportProgress, Imported, StoreBuilder};
use crate::state::identity::cluster_id;
use crate::state::members::Member;
use crate::wal;
use raft::eraftpb::ConfState;
use std::path::PathBuf;

/// What a member's directory is made of.
#[derive(Clone, Debug)]
pub struct Backup {
    /// The backup: etcd's database file, or the file that the pairs of [`Restore`] come from.
    pub database: PathBuf,
    /// What becomes `member` in the data directory. The directory around it exists.
    pub directory: PathBuf,
    /// Where the log is made. The directory around it exists, or is made with `directory`.
    pub wal_directory: PathBuf,
    /// The new cluster's members.
    pub initial_members: Vec<Member>,
    /// Which of them this one is.
    pub member_id: u64,
    /// By how much the revision rises; all before it counts as compacted then. 0 leaves it as it is.
    pub raise_revision: i64,
}

/// Why a backup makes no member.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// A directory or file can't be used.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The backup can't be taken over.
    #[error(transparent)]
    Import(#[from] ImportError),
    /// The log can't be made.
    #[error(transparent)]
    Log(#[from] ReplicaError),
}

/// Makes the directory, durable when this returns, and tells how many records were taken over on the way. After an
/// error it is of no use.
pub fn restore<D: Disk>(disk: &mut D, backup: &Backup, mut progress: impl FnMut(u64)) -> Result<Imported, BackupError> {
    let pages = make_directories(disk, backup)?;
    let mut import = Import::new(disk, &backup.database, &pages, Options::new(0..OPERATIONS as u64))?;
    import.bootstrap_cluster(&backup.initial_members, backup.raise_revision)?;
    let imported = loop {
        match import.step(disk)? {
            ImportProgress::More(records) => progress(records),
            ImportProgress::Done(imported) => break imported,
        }
    };
    complete(disk, backup, imported)
}

/// As [`restore`], of pairs that the caller reads: those of a page file whose WAL is lost.
pub struct Restore<'a, D> {
    disk: &'a mut D,
    backup: &'a Backup,
    builder: StoreBuilder,
}

impl<'a, D: Disk> Restore<'a, D> {
    /// Makes the directory with an empty page file.
    pub fn begin(disk: &'a mut D, backup: &'a Backup) -> Result<Self, BackupError> {
        let pages = make_directories(disk, backup)?;
        let mut builder = StoreBuilder::new(disk, &backup.database, &pages, Options::new(0..OPERATIONS as u64))?;
        builder.bootstrap_cluster(&backup.initial_members, backup.raise_revision)?;
        Ok(Restore { disk, backup, builder })
    }

    /// See [`StoreBuilder::put`].
    pub fn put(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), BackupError> {
        Ok(self.builder.put(self.disk, bucket, key, value)?)
    }

    /// Completes the directory, durable when this returns.
    pub fn finish(mut self) -> Result<Imported, BackupError> {
        let imported = self.builder.finish(self.disk)?;
        complete(self.disk, self.backup, imported)
    }
}

/// Returns the path of the page file.
fn make_directories<D: Disk>(disk: &mut D, backup: &Backup) -> Result<PathBuf, DiskError> {
    let snap = backup.directory.join("snap");
    for directory in [&backup.directory, &snap] {
        let path = directory.clone();
        disk.call(Operation::CreateDirectory { path })?;
    }
    make_guard(disk, &snap)?;
    Ok(snap.join(PAGE_FILE))
}

fn complete<D: Disk>(disk: &mut D, backup: &Backup, imported: Imported) -> Result<Imported, BackupError> {
    create_wal(disk, backup, &imported.fields)?;
    for path in [backup.directory.join("snap"), backup.directory.clone()] {
        disk.call(Operation::SyncDirectory { path })?;
    }
    Ok(imported)
}

/// Makes the log, which begins behind what the page file holds.
fn create_wal<D: Disk>(disk: &mut D, backup: &Backup, fields: &StateFields) -> Result<(), ReplicaError> {
    let voters: Vec<u64> = backup.initial_members.iter().map(|member| member.id).collect();
    let identity = Identity {
        cluster_id: cluster_id(&voters),
        member_id: backup.member_id,
    };
    let applied = Applied {
        position: Position {
            index: fields.applied_index,
            term: fields.term,
        },
        conf_state: ConfState::from((voters, vec![])),
        owner: None,
    };
    let options = wal::Options::new(rand::random(), 0..wal::TOKENS);
    create_from_backup(disk, &backup.wal_directory, identity, options, &applied)
}
