//! Converts etcd's data directory into ringd's.
//!
//! etcd's lock is held only for the commit. An etcd that waited for the lock during the whole import would continue
//! afterwards with the database that it had opened, which by then is the saved one. So an etcd that starts meanwhile
//! wins, and the import notices the changed files and gives way.

use super::checks::{self, ConfiguredMember};
use super::directories::{Progress, SnapAndWalDirs, exists, files_in, sync};
use super::error::{ConversionError, failed, invalid};
use super::etcd_database::EtcdDatabase;
use super::etcd_wal::{EtcdWal, WalAfterAppliedIndex};
use super::membership::Membership;
use super::page_file::{self, EtcdImportInputs};
use super::raft_log::RaftLog;
use super::switch::{ImportExportSummary, ImportOrExport, convert};
use super::{origin, snapshot_file};
use crate::limits::conversion::LOCK_RETRY_INTERVAL;
use crate::log_core::boot::directory::PAGE_FILE;
use crate::pages::CompressionOptions;
use crate::state::legacy::V2Store;
use crate::state::version::{MIN_STORAGE_VERSION, MinorVersion};
use crate::wal::{SegmentName, Snapshot};
use std::fs::{self, File, TryLockError};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// The parameters of an import.
#[derive(Clone, Copy, Debug)]
pub struct EtcdImportOptions<'a> {
    pub compression: CompressionOptions,
    /// How long to wait for a running etcd to exit.
    pub lock_timeout: Duration,
    /// The member that the server's flags describe; `None` in an offline import.
    pub member: Option<ConfiguredMember<'a>>,
}

/// The result of an import.
#[derive(Clone, Debug)]
pub enum EtcdImportOutcome {
    Imported(ImportExportSummary),
    /// etcd never became a member: it left an empty database and no WAL. The database was removed.
    Empty,
}

/// Imports a directory that belongs to etcd and has no interrupted import or export. After an error it is either
/// unchanged, or the next [`super::recover`] completes the import.
pub fn import(
    directories: &SnapAndWalDirs,
    options: EtcdImportOptions<'_>,
    progress: Progress<'_>,
) -> Result<EtcdImportOutcome, ConversionError> {
    checks::check_not_linked(directories)?;
    let locked = lock(&directories.database(), options.lock_timeout)?;
    checks::check_stray_database(directories)?;
    checks::wait_for_unlocked_wal(directories, options.lock_timeout)?;
    let segments = directories.segments()?;
    if segments.is_empty() {
        return remove_empty_database(directories).map(|()| EtcdImportOutcome::Empty);
    }
    let before = file_versions(directories)?;
    drop(locked);
    let verify = || {
        let locked = lock(&directories.database(), Duration::ZERO)?;
        checks::wait_for_unlocked_wal(directories, Duration::ZERO)?;
        match file_versions(directories)? == before {
            true => Ok(locked),
            false => Err(ConversionError::Changed {
                directory: directories.data.clone(),
            }),
        }
    };
    let imported = EtcdMember::read(directories, &segments).and_then(|member| {
        if let Some(configured) = options.member {
            checks::check_wal_owner(directories, &member.membership, member.log.identity.node_id, configured)?;
        }
        member.convert(directories, options.compression, progress, verify)
    });
    // Files that etcd changed during the import look corrupt, so report such a change instead of the read error.
    imported.map(EtcdImportOutcome::Imported).map_err(|error| {
        let is_uncommitted = directories.belongs_to_etcd().unwrap_or(false);
        is_uncommitted.then(verify).and_then(Result::err).unwrap_or(error)
    })
}

/// Takes the lock that bbolt holds while etcd runs.
fn lock(path: &Path, timeout: Duration) -> Result<File, ConversionError> {
    let began = Instant::now();
    loop {
        // etcd replaces the file when it defragments, so it is opened again each time.
        let file = File::open(path).map_err(failed("open", path))?;
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if began.elapsed() < timeout => std::thread::sleep(LOCK_RETRY_INTERVAL),
            Err(TryLockError::WouldBlock) => return Err(ConversionError::Locked { path: path.into() }),
            Err(TryLockError::Error(error)) => return Err(failed("lock", path)(error)),
        }
    }
}

/// A file's path, inode, length and modification time.
type FileVersion = (PathBuf, u64, u64, Option<SystemTime>);

fn file_versions(directories: &SnapAndWalDirs) -> Result<Vec<FileVersion>, ConversionError> {
    let segments = directories.segments()?.into_iter();
    let segments = segments.map(|name| directories.wal.join(name.file_name()));
    let others = files_in(&directories.snap)?.into_iter();
    let version = |path: PathBuf| {
        let found = fs::metadata(&path).map_err(failed("stat", &path))?;
        Ok((path, found.ino(), found.len(), found.modified().ok()))
    };
    let paths = segments.chain(others.map(|name| directories.snap.join(name)));
    paths.map(version).collect()
}

/// etcd creates its database before it contacts its peers, so a failed bootstrap leaves an empty one.
fn remove_empty_database(directories: &SnapAndWalDirs) -> Result<(), ConversionError> {
    let path = directories.database();
    if fs::metadata(&path).map_err(failed("stat", &path))?.len() > 0 {
        let database = EtcdDatabase::open(&path)?;
        if database.state.index > 0 || database.has_records()? {
            let problem = format!(
                "it is etcd's database, but {} holds no WAL; check --wal-dir and that its volume is mounted. If the \
                 WAL is lost, `ringctl snapshot restore --skip-hash-check` makes a new cluster from the database",
                directories.wal.display()
            );
            return Err(invalid(&path, problem));
        }
    }
    fs::remove_file(&path).map_err(failed("remove", &path))?;
    sync(&directories.snap)
}

/// The validated state of an etcd member.
struct EtcdMember {
    database: EtcdDatabase,
    membership: Membership,
    log: RaftLog,
    version: MinorVersion,
    segments: Vec<SegmentName>,
    /// The offset at which the records of the last WAL segment end.
    wal_end: u64,
    warnings: Vec<String>,
}

impl EtcdMember {
    /// Reads the etcd member's state except for its keys, without changing any file.
    fn read(directories: &SnapAndWalDirs, segments: &[SegmentName]) -> Result<EtcdMember, ConversionError> {
        let (database, mut wal) = open(directories, segments)?;
        checks::check_accounts(&database)?;
        let state = &database.state;
        let continuation = wal.continuation(&directories.wal, &database)?;
        let membership = match state.index {
            0 => Membership::default(),
            _ => membership(directories, &database, &wal, &continuation)?,
        };
        let mut warnings = Vec::new();
        if wal.end.torn_bytes > 0 {
            let (bytes, offset) = (wal.end.torn_bytes, wal.end.offset);
            warnings.push(format!(
                "ignored a torn write of {bytes} bytes at offset {offset} of the last WAL segment"
            ));
        }
        if continuation.is_database_ahead {
            wal.entries.clear();
            warnings.push(format!(
                "the database holds entry {}, which etcd had not yet written to its WAL; the log continues from there",
                state.index
            ));
        }
        if exists(&directories.snap.join(PAGE_FILE))? {
            warnings.push(format!(
                "etcd's database has replaced the guard file of a ringd directory; {PAGE_FILE} is saved and not used"
            ));
        }
        let start = Snapshot {
            index: state.index,
            term: continuation.term,
            conf_state: Some(membership.conf_state()),
        };
        let log = RaftLog::new(continuation.identity, start, wal.entries, wal.hard_state);
        let cluster_version = state.cluster_version.max(log.highest_version());
        let newest = cluster_version.max(state.storage_version);
        if let Some(newer) = newest.filter(|version| *version > MinorVersion::ours()) {
            let (newer, ours) = (newer.short(), MinorVersion::ours().short());
            let problem = format!("it belongs to etcd {newer}, and ringd reads up to {ours}; downgrade etcd first");
            return Err(invalid(&database.path, problem));
        }
        let version = cluster_version.or(state.storage_version);
        Ok(EtcdMember {
            version: version.map_or(MIN_STORAGE_VERSION, |version| version.max(MIN_STORAGE_VERSION)),
            database,
            membership,
            log,
            segments: wal.segments,
            wal_end: wal.end.offset,
            warnings,
        })
    }

    fn convert(
        mut self,
        directories: &SnapAndWalDirs,
        compression: CompressionOptions,
        progress: Progress<'_>,
        verify: impl FnOnce() -> Result<File, ConversionError>,
    ) -> Result<ImportExportSummary, ConversionError> {
        // Measuring the database's contents takes time, so do it only if an estimate from its length does not fit.
        let entry_bytes = self.log.entry_bytes();
        if directories
            .check_space(2 * self.database.length(), entry_bytes)
            .is_err()
        {
            directories.check_space(page_file::measure(&self.database)?, entry_bytes)?;
        }
        let source = EtcdImportInputs {
            database: &self.database,
            membership: &self.membership,
            log: &self.log,
            compression,
        };
        let build = |staging: &SnapAndWalDirs| {
            self.log.write(&staging.wal, &self.segments, self.wal_end)?;
            origin::write(&staging.snap, self.version)?;
            let imported = source.write(&staging.snap, progress)?;
            let path = staging.snap.join(PAGE_FILE);
            let length = fs::metadata(&path).map_err(failed("stat", &path))?.len();
            Ok((imported, length))
        };
        let ((imported, database_bytes), saved) = convert(directories, ImportOrExport::Import, build, verify)?;
        if !imported.skipped.is_empty() {
            let skipped = imported.skipped.join(", ");
            self.warnings.push(format!("skipped unknown database rows: {skipped}"));
        }
        Ok(ImportExportSummary {
            identity: self.log.identity,
            revision: imported.fields.revision,
            applied_index: self.log.start.index,
            entries: self.log.entries.len(),
            database_bytes,
            saved,
            warnings: self.warnings,
        })
    }
}

/// Opens the database and reads the WAL. If etcd stopped while it installed a snapshot from the leader, the WAL already
/// continues that snapshot's database, which is then the one to import.
fn open(directories: &SnapAndWalDirs, segments: &[SegmentName]) -> Result<(EtcdDatabase, EtcdWal), ConversionError> {
    let path = directories.database();
    if fs::metadata(&path).is_ok_and(|found| found.len() == 0) {
        let problem = "it is empty; if the WAL is complete, start etcd once, which rebuilds the database from it";
        return Err(invalid(&path, problem));
    }
    let database = EtcdDatabase::open(&path)?;
    let wal = EtcdWal::read(directories, segments, database.state.index)?;
    let received = (wal.ahead.as_ref()).map(|ahead| directories.snap.join(format!("{:016x}.snap.db", ahead.index)));
    match received {
        Some(path) if exists(&path)? => {
            drop(wal);
            let database = EtcdDatabase::open(&path)?;
            let wal = EtcdWal::read(directories, segments, database.state.index)?;
            Ok((database, wal))
        }
        _ => Ok((database, wal)),
    }
}

/// The membership at the database's applied index.
fn membership(
    directories: &SnapAndWalDirs,
    database: &EtcdDatabase,
    wal: &EtcdWal,
    continuation: &WalAfterAppliedIndex,
) -> Result<Membership, ConversionError> {
    let (state, base) = (&database.state, &continuation.base);
    // From 3.6 on etcd refuses v2 keys, and reads nothing from the v2 store.
    let file = match state.storage_version.is_none() || base.conf_state.is_none() {
        true => snapshot_file::read(&directories.snap, base)?,
        false => None,
    };
    let (stored_conf_state, store) =
        file.map_or((None, V2Store::default()), |file| (Some(file.conf_state), file.store));
    // Snapshot records from before etcd 3.5 have no membership.
    let conf_state = base.conf_state.clone().or(stored_conf_state).unwrap_or_default();
    let last = match continuation.is_database_ahead {
        true => wal.hard_state.commit,
        false => state.index,
    };
    let derive = || {
        let mut membership = Membership::of_snapshot(&conf_state, store, state)?;
        for entry in wal.entries.iter().take_while(|entry| entry.index <= last) {
            membership.apply(entry, state)?;
        }
        membership.merge(state, continuation.is_database_ahead)?;
        Ok(membership)
    };
    derive().map_err(|problem: String| {
        let problem = format!("the WAL does not match {}: {problem}", database.path.display());
        invalid(&directories.wal, problem)
    })
}
