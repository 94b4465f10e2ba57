//! Restores a backup into the data directory of an initial member of a new cluster.
//!
//! The result looks like the directory of a member that has applied the bootstrap membership changes. All initial
//! members restore the same backup and so hold the same state. That includes etcd members restored with etcdutl, unless
//! the state has quotas or the recovery fence (`membership::recovery`). No file records its own path, so the caller can
//! build the directory under a temporary name and rename it when complete.

use super::BootOptions;
use super::database::has_files_of_ringd;
use super::directory::{PAGE_FILE, snap_directory};
use super::pairing::last_commit;
use crate::checkpoint::conf_state;
use crate::consensus::bootstrap::create_from_backup;
use crate::consensus::position::EntryIndexAndTerm;
use crate::consensus::replica::{AppliedState, Identity, ReplicaError};
use crate::lineage::file::StoredLineage;
use crate::lineage::{Claim, Origin};
use raft::eraftpb::ConfState;
use ringd_config::assembly::{InitialSnapshot, RestoredRevision};
use ringd_disk::disk::{Disk, DiskError, Operation};
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_state_machine::state::backend::{
    EtcdDbImportError, EtcdDbImportProgress, EtcdDbImportSummary, EtcdDbImporter, PageFileBuilder,
};
use ringd_state_machine::state::identity::cluster_id;
use ringd_state_machine::state::members::Member;
use ringd_storage::limits::pages::OPERATIONS;
use ringd_storage::pages::{CompressionOptions, Options};
use ringd_storage::wal;
use std::path::{Path, PathBuf};

/// The bits that the recovery fence inverts in the ID of a cluster with several members.
const RECOVERY_ID_MASK: u64 = 0x5555_5555_5555_5555;

/// The parameters of a restore.
#[derive(Clone, Debug)]
pub struct Backup {
    /// The backup: an etcd database file, or the source file of the key-value pairs given to [`BackupRestorer`].
    pub database: PathBuf,
    /// The future `member` directory of the data directory. Its parent must exist.
    pub directory: PathBuf,
    /// The WAL directory. Its parent must exist or be created with `directory`.
    pub wal_directory: PathBuf,
    /// The new cluster's members.
    pub initial_members: Vec<Member>,
    /// The ID of this member, one of `initial_members`.
    pub member_id: u64,
    /// The revision at which the new cluster continues.
    pub revision: RestoredRevision,
    /// How to compress large values. Without compression the page file has format 1, which every release can open.
    pub compression: CompressionOptions,
}

impl Backup {
    fn page_options(&self) -> Options {
        Options {
            compression: self.compression,
            ..Options::new(0..OPERATIONS as u64, SKIP_SECRETS)
        }
    }
}

/// Why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// A directory or file can't be used.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The backup can't be imported.
    #[error(transparent)]
    Import(#[from] EtcdDbImportError),
    /// The WAL can't be created.
    #[error(transparent)]
    Log(#[from] ReplicaError),
}

/// Restores a backup into a new member directory, which is durable on return. `progress` receives the number of MVCC
/// records imported. After an error the directory is unusable.
pub fn restore<D: Disk>(
    disk: &mut D,
    backup: &Backup,
    progress: impl FnMut(u64),
) -> Result<EtcdDbImportSummary, BackupError> {
    let imported = import_file(disk, backup, None, progress)?;
    complete(disk, backup, &imported, origin_of(&imported), offline_wal_options())?;
    Ok(imported)
}

/// Creates the directory of the member that bootstraps a cluster of `voters`, from `snapshot` or with an empty store.
pub fn bootstrap<D: Disk>(
    disk: &mut D,
    boot: &BootOptions,
    voters: Vec<Member>,
    member_id: u64,
    snapshot: Option<&InitialSnapshot>,
) -> Result<Identity, BackupError> {
    let backup = Backup {
        database: snapshot.map_or_else(|| "an empty store".into(), |snapshot| snapshot.path.clone()),
        directory: boot.data_directory.join("member"),
        wal_directory: boot.wal_directory.clone(),
        initial_members: voters,
        member_id,
        revision: snapshot.map_or(RestoredRevision::BumpedBy(0), |snapshot| snapshot.revision),
        compression: boot.pages.compression,
    };
    let imported = if snapshot.is_some() {
        let enforced = boot
            .root_password_hash
            .as_deref()
            .filter(|_| boot.enforces_root_password);
        import_file(disk, &backup, enforced, |_| {})?
    } else {
        let mut restorer = BackupRestorer::begin(disk, &backup)?;
        restorer.builder.finish(restorer.disk)?
    };
    let origin = snapshot.map_or(Origin::Bootstrap, |_| origin_of(&imported));
    complete(disk, &backup, &imported, origin, boot.replica.wal.clone())
}

fn origin_of(imported: &EtcdDbImportSummary) -> Origin {
    Origin::Restore {
        revision: imported.fields.revision,
        digest: Some(imported.digest),
    }
}

/// The number of voters in a restored directory on which ringd has never started. `None` for any other directory.
pub fn unstarted_voters<D: Disk>(disk: &mut D, data: &Path) -> Option<usize> {
    let snap = snap_directory(data);
    if has_files_of_ringd(&disk.list(&snap).ok()?) {
        return None;
    }
    // etcdutl and earlier releases write no lineage file, but every restore ends in term 1.
    let fields = last_commit(disk, &snap.join(PAGE_FILE))?.fields;
    let voters = conf_state::decode(&fields.membership).ok()?.voters;
    (fields.term == 1).then_some(voters.len())
}

fn offline_wal_options() -> wal::Options {
    wal::Options::new(rand::random(), 0..wal::TOKENS)
}

fn import_file<D: Disk>(
    disk: &mut D,
    backup: &Backup,
    root_password_hash: Option<&str>,
    mut progress: impl FnMut(u64),
) -> Result<EtcdDbImportSummary, BackupError> {
    let pages = make_directories(disk, backup)?;
    let mut import = EtcdDbImporter::new(disk, &backup.database, &pages, backup.page_options())?;
    import.bootstrap_cluster(&backup.initial_members, backup.revision)?;
    if let Some(hash) = root_password_hash {
        tracing::warn!("root gets the password in --initial-root-password-file, whichever it has in the snapshot");
        import.replace_root_password(hash);
    }
    loop {
        match import.step(disk)? {
            EtcdDbImportProgress::More(records) => progress(records),
            EtcdDbImportProgress::Done(imported) => return Ok(imported),
        }
    }
}

/// Like [`restore`], for key-value pairs that the caller supplies: those of a page file whose WAL is lost.
pub struct BackupRestorer<'a, D> {
    disk: &'a mut D,
    backup: &'a Backup,
    builder: PageFileBuilder,
}

impl<'a, D: Disk> BackupRestorer<'a, D> {
    /// Creates the restored member's directory with an empty page file.
    pub fn begin(disk: &'a mut D, backup: &'a Backup) -> Result<Self, BackupError> {
        let pages = make_directories(disk, backup)?;
        let mut builder = PageFileBuilder::new(disk, &backup.database, &pages, backup.page_options())?;
        builder.bootstrap_cluster(&backup.initial_members, backup.revision)?;
        Ok(BackupRestorer { disk, backup, builder })
    }

    /// Chooses the compression dictionaries; see [`PageFileBuilder::choose_dictionaries`].
    pub fn choose_dictionaries<E>(
        &mut self,
        read_values: impl FnMut(&mut dyn FnMut(&[u8])) -> Result<(), E>,
    ) -> Result<(), E> {
        self.builder.choose_dictionaries(read_values)
    }

    /// Adds a key-value pair of an etcd bucket to the page file; see [`PageFileBuilder::put`].
    pub fn put(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), BackupError> {
        Ok(self.builder.put(self.disk, bucket, key, value)?)
    }

    /// Completes the restored member's directory, which is durable on return.
    pub fn finish(mut self) -> Result<EtcdDbImportSummary, BackupError> {
        let imported = self.builder.finish(self.disk)?;
        complete(
            self.disk,
            self.backup,
            &imported,
            origin_of(&imported),
            offline_wal_options(),
        )?;
        Ok(imported)
    }
}

/// Creates the directories for the restored member. Returns the path of the page file.
fn make_directories<D: Disk>(disk: &mut D, backup: &Backup) -> Result<PathBuf, DiskError> {
    let snap = backup.directory.join("snap");
    for directory in [&backup.directory, &snap] {
        let path = directory.clone();
        disk.call(Operation::CreateDirectory { path })?;
    }
    Ok(snap.join(PAGE_FILE))
}

fn complete<D: Disk>(
    disk: &mut D,
    backup: &Backup,
    imported: &EtcdDbImportSummary,
    origin: Origin,
    options: wal::Options,
) -> Result<Identity, BackupError> {
    let identity = create_wal(disk, backup, imported, options)?;
    let lineage = StoredLineage {
        claim: Claim::Founding(origin),
        ..StoredLineage::default()
    };
    lineage.write(disk, &backup.directory.join("snap"))?;
    let path = backup.directory.clone();
    disk.call(Operation::SyncDirectory { path })?;
    Ok(identity)
}

/// Creates a WAL that starts after the page file's applied index.
fn create_wal<D: Disk>(
    disk: &mut D,
    backup: &Backup,
    imported: &EtcdDbImportSummary,
    options: wal::Options,
) -> Result<Identity, ReplicaError> {
    let fields = &imported.fields;
    let voters: Vec<u64> = backup.initial_members.iter().map(|member| member.id).collect();
    // Other tools drop the quotas and store no recovery fence, so their members would apply the same entries
    // differently. Those members compare no lineage, so another cluster ID keeps them out (safety rule 36).
    let mut id = cluster_id(&voters);
    if backup.revision == RestoredRevision::AboveSeen && voters.len() > 1 {
        id ^= RECOVERY_ID_MASK;
    }
    let identity = Identity {
        cluster_id: if imported.has_quotas { !id } else { id },
        member_id: backup.member_id,
    };
    let applied = AppliedState {
        position: EntryIndexAndTerm {
            index: fields.applied_index,
            term: fields.term,
        },
        conf_state: ConfState::from((voters, vec![])),
        owner: None,
    };
    create_from_backup(disk, &backup.wal_directory, identity, options, &applied).map(|()| identity)
}
