//! Converts etcd's data directory into ringd's.
//!
//! etcd's lock is held only for the commit. An etcd that waited for the lock during the whole import would continue
//! afterwards with the database that it had opened, which by then is the saved one. So an etcd that starts meanwhile
//! wins, and the import notices the changed files and gives way.

use super::checks::{self, ConfiguredMember};
use super::directories::{Progress, SnapAndWalDirs, layout};
use super::error::{ConversionError, MembershipError, failed, invalid};
use super::etcd_database::EtcdDatabase;
use super::etcd_wal::{EtcdWal, WalAfterAppliedIndex};
use super::membership::{Membership, MembershipSources};
use super::membership_log::{find_updated_learner, published_members};
use super::page_file::{self, EtcdImportInputs};
use super::raft_log::RaftLog;
use super::switch::{ImportExportSummary, ImportOrExport, convert};
use super::{origin, snapshot_file};
use crate::limits::LOCK_RETRY_INTERVAL;
use ringd_disk::file_system::FileLock;
use ringd_log_core::boot::database::{OLD_PAGE_FILE, has_files_of_ringd};
use ringd_state_machine::state::legacy::V2Store;
use ringd_state_machine::state::version::{MIN_STORAGE_VERSION, MinorVersion};
use ringd_storage::limits::{WAL_CAPACITY_STEP_BYTES, WAL_SEGMENT_BYTES};
use ringd_storage::pages::CompressionOptions;
use ringd_storage::wal::{SegmentName, Snapshot};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

/// The names of the empty segment that etcd keeps ready.
pub(super) const PREALLOCATED_SEGMENTS: [&str; 2] = ["0.tmp", "1.tmp"];
/// The file in `member/snap` that keeps the v2 keys. etcd 3.7 ignores them too, but ringd deletes the saved `.snap`
/// files, which may have their only copy.
const V2_KEYS_FILE: &str = "v2-keys.json";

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

/// Imports a directory that needs it and has no interrupted import or export. After an error it is either
/// unchanged, or the next [`super::recover`] completes the import.
pub fn import(
    directories: &SnapAndWalDirs,
    options: EtcdImportOptions<'_>,
    progress: Progress<'_>,
) -> Result<EtcdImportOutcome, ConversionError> {
    checks::check_not_linked(directories)?;
    if !directories.files.exists(&directories.database())? {
        create_empty_database(directories, options)?;
    }
    let locked = lock(directories, options.lock_timeout)?;
    checks::check_stray_database(directories)?;
    checks::wait_for_unlocked_wal(directories, options.lock_timeout)?;
    let segments = directories.segments()?;
    if segments.is_empty() {
        check_empty_database(directories)?;
        directories.files.remove(&directories.database())?;
        directories.files.sync_directory(&directories.snap)?;
        return Ok(EtcdImportOutcome::Empty);
    }
    let before = file_versions(directories)?;
    drop(locked);
    let verify = || {
        let locked = lock(directories, Duration::ZERO)?;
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
            member.check_owner(directories, configured)?;
        }
        let locked = verify()?;
        release_preallocated_segment(directories)?;
        drop(locked);
        member.convert(directories, options.compression, progress, verify)
    });
    // Files that etcd changed during the import look corrupt, so report such a change instead of the read error.
    imported.map(EtcdImportOutcome::Imported).map_err(|error| {
        let is_uncommitted = directories.belongs_to_etcd().unwrap_or(false);
        is_uncommitted.then(verify).and_then(Result::err).unwrap_or(error)
    })
}

/// Creates a database of zero length in place of a lost one, if the WAL can be imported. That changes nothing for etcd,
/// and gives the import a file to lock and to replace.
fn create_empty_database(directories: &SnapAndWalDirs, options: EtcdImportOptions<'_>) -> Result<(), ConversionError> {
    let SnapAndWalDirs { files, data, snap, wal } = directories;
    checks::wait_for_unlocked_wal(directories, options.lock_timeout)?;
    let segments = directories.segments()?;
    let Some(segment) = segments.first() else {
        return Err(invalid(&directories.database(), "it is missing, and so is the WAL"));
    };
    let found = EtcdMember::read(directories, &segments)?;
    if let Some(configured) = options.member {
        found.check_owner(directories, configured)?;
    }
    let member = data.join("member");
    for (parent, directory) in [(data, &member), (&member, snap)] {
        if !files.exists(directory)? {
            files.create_directory(directory)?;
            files.copy_ownership(wal, directory, 0o700)?;
        }
        files.sync_directory(parent)?;
    }
    // Unlike a write, this leaves the length alone: an etcd that starts now may already have initialized the file.
    drop(files.create(&directories.database())?);
    files.copy_ownership(&wal.join(segment.file_name()), &directories.database(), 0o600)
}

/// If space is short, removes the empty segment that a killed etcd leaves. etcd does the same when it stops.
fn release_preallocated_segment(directories: &SnapAndWalDirs) -> Result<(), ConversionError> {
    let database_bytes = directories.files.status(&directories.database())?.length;
    if directories
        .check_space(2 * database_bytes, 2 * WAL_SEGMENT_BYTES)
        .is_ok()
    {
        return Ok(());
    }
    for path in PREALLOCATED_SEGMENTS.map(|name| directories.wal.join(name)) {
        if directories.files.exists(&path)? {
            directories.files.remove(&path)?;
        }
    }
    Ok(())
}

/// Takes the lock that bbolt holds while etcd runs.
fn lock(directories: &SnapAndWalDirs, timeout: Duration) -> Result<FileLock, ConversionError> {
    let path = directories.database();
    let began = Instant::now();
    loop {
        // etcd replaces the file when it defragments, so it is opened again each time.
        match directories
            .files
            .system
            .try_lock(&path)
            .map_err(failed("lock", &path))?
        {
            Some(lock) => return Ok(lock),
            None if began.elapsed() < timeout => std::thread::sleep(LOCK_RETRY_INTERVAL),
            None => return Err(ConversionError::Locked { path }),
        }
    }
}

/// A file's path, inode, length and modification time.
type FileVersion = (PathBuf, u64, u64, Option<SystemTime>);

fn file_versions(directories: &SnapAndWalDirs) -> Result<Vec<FileVersion>, ConversionError> {
    let segments = directories.segments()?.into_iter();
    let segments = segments.map(|name| directories.wal.join(name.file_name()));
    let others = directories.files.files_in(&directories.snap)?.into_iter();
    let version = |path: PathBuf| {
        let found = directories.files.status(&path)?;
        Ok((path, found.inode, found.length, found.modified))
    };
    let paths = segments.chain(others.map(|name| directories.snap.join(name)));
    paths.map(version).collect()
}

/// etcd creates its database before it contacts its peers, so a failed bootstrap leaves an empty one.
pub(super) fn check_empty_database(directories: &SnapAndWalDirs) -> Result<(), ConversionError> {
    let path = directories.database();
    if !EtcdDatabase::open(&directories.files, &path)?.is_empty()? {
        let problem = format!(
            "it is etcd's database, but {} holds no WAL; check --wal-dir and that its volume is mounted. If the WAL is \
             lost, `ringctl snapshot restore --skip-hash-check` makes a new cluster from the database",
            directories.wal.display()
        );
        return Err(invalid(&path, problem));
    }
    Ok(())
}

/// The validated state of an etcd member.
pub(super) struct EtcdMember {
    pub database: EtcdDatabase,
    membership: Membership,
    /// The contents of [`V2_KEYS_FILE`].
    v2_keys: Option<String>,
    pub log: RaftLog,
    pub version: MinorVersion,
    segments: Vec<SegmentName>,
    /// The offset at which the records of the last WAL segment end.
    wal_end: u64,
    pub warnings: Vec<String>,
}

impl EtcdMember {
    /// Reads the etcd member's state except for its keys, without changing any file.
    pub(super) fn read(directories: &SnapAndWalDirs, segments: &[SegmentName]) -> Result<EtcdMember, ConversionError> {
        let (database, mut wal) = open(directories, segments)?;
        checks::check_accounts(&database)?;
        let state = &database.state;
        let continuation = wal.continuation(&directories.wal, &database)?;
        let (membership, v2_keys) = match state.index {
            0 => (Membership::default(), None),
            _ => membership_and_v2_keys(directories, &database, &wal, &continuation)?,
        };
        let mut warnings = warnings(directories, &database, &wal, &continuation)?;
        if v2_keys.is_some() {
            let copy = directories.snap.join(V2_KEYS_FILE);
            warnings.push(format!(
                "the v2 store has keys, which neither ringd nor etcd 3.7 serves; the import copies them to {}",
                copy.display()
            ));
        }
        if continuation.is_database_ahead {
            wal.entries.clear();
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
            let newer = newer.short();
            let ours = MinorVersion::ours().short();
            let problem = format!("it belongs to etcd {newer}, and ringd reads up to {ours}; downgrade etcd first");
            return Err(invalid(&database.path, problem));
        }
        let version = cluster_version.or(state.storage_version);
        let version = version.map_or(MIN_STORAGE_VERSION, |version| version.max(MIN_STORAGE_VERSION));
        if version == MIN_STORAGE_VERSION {
            check_unapplied_changes(directories, &membership, &log)?;
        }
        Ok(EtcdMember {
            version,
            database,
            membership,
            v2_keys,
            log,
            segments: wal.segments,
            wal_end: wal.end.offset,
            warnings,
        })
    }

    fn check_owner(
        &self,
        directories: &SnapAndWalDirs,
        configured: ConfiguredMember<'_>,
    ) -> Result<(), ConversionError> {
        let members = match self.log.start.index {
            0 => published_members(&self.log.entries).map_err(|problem| invalid(&directories.wal, problem))?,
            _ => self.membership.members.clone(),
        };
        checks::check_wal_owner(directories, &members, self.log.identity.node_id, configured)
    }

    /// The disk space for the new WAL.
    pub(super) fn wal_bytes(&self) -> u64 {
        self.log.entry_bytes() + self.wal_end + 2 * WAL_CAPACITY_STEP_BYTES
    }

    pub(super) fn inputs(&self, compression: CompressionOptions) -> EtcdImportInputs<'_> {
        EtcdImportInputs {
            database: &self.database,
            membership: &self.membership,
            log: &self.log,
            compression,
        }
    }

    pub(super) fn warn_of_skipped(&mut self, rows: &[String]) {
        if !rows.is_empty() {
            self.warnings
                .push(format!("skipped unknown database rows: {}", rows.join(", ")));
        }
    }

    fn convert(
        mut self,
        directories: &SnapAndWalDirs,
        compression: CompressionOptions,
        progress: Progress<'_>,
        verify: impl FnOnce() -> Result<FileLock, ConversionError>,
    ) -> Result<ImportExportSummary, ConversionError> {
        // Measuring the database's contents takes time, so do it only if an estimate from its length does not fit.
        let wal_bytes = self.wal_bytes();
        if directories.check_space(2 * self.database.length(), wal_bytes).is_err() {
            directories.check_space(page_file::measure(&self.database)?, wal_bytes)?;
        }
        let source = self.inputs(compression);
        let build = |staging: &SnapAndWalDirs| {
            self.log
                .write(staging, &self.segments, self.wal_end, WAL_CAPACITY_STEP_BYTES)?;
            origin::write(staging, self.version)?;
            if let Some(keys) = &self.v2_keys {
                staging.files.write(&staging.snap.join(V2_KEYS_FILE), keys.as_bytes())?;
            }
            let imported = source.write(&staging.snap, progress)?;
            staging.files.write(&staging.database(), &layout::guard())?;
            Ok((
                imported,
                staging.files.status(&staging.snap.join(OLD_PAGE_FILE))?.length,
            ))
        };
        let ((imported, database_bytes), saved) = convert(directories, ImportOrExport::Import, build, verify)?;
        self.warn_of_skipped(&imported.skipped);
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
    let database = EtcdDatabase::open(&directories.files, &directories.database())?;
    let wal = EtcdWal::read(directories, segments, database.state.index)?;
    let received = (wal.ahead.as_ref()).map(|ahead| directories.snap.join(format!("{:016x}.snap.db", ahead.index)));
    match received {
        Some(path) if directories.files.exists(&path)? => {
            drop(wal);
            let database = EtcdDatabase::open(&directories.files, &path)?;
            let wal = EtcdWal::read(directories, segments, database.state.index)?;
            Ok((database, wal))
        }
        _ => Ok((database, wal)),
    }
}

/// What is unusual about a directory that can be imported.
fn warnings(
    directories: &SnapAndWalDirs,
    database: &EtcdDatabase,
    wal: &EtcdWal,
    continuation: &WalAfterAppliedIndex,
) -> Result<Vec<String>, ConversionError> {
    let mut warnings = Vec::new();
    // A running etcd is usually in the middle of a write.
    let is_stopped = !directories.files.is_live;
    if is_stopped && wal.end.torn_bytes > 0 {
        let bytes = wal.end.torn_bytes;
        let offset = wal.end.offset;
        warnings.push(format!(
            "ignored a torn write of {bytes} bytes at offset {offset} of the last WAL segment"
        ));
    }
    if is_stopped && continuation.is_database_ahead {
        warnings.push(format!(
            "the database holds entry {}, which etcd had not yet written to its WAL; the log continues from there",
            database.state.index
        ));
    }
    if database.state.index == 0 && !wal.entries.is_empty() {
        warnings.push("etcd's database is missing or empty; the data is rebuilt from the WAL".to_string());
    }
    if has_files_of_ringd(&directories.files.names_in(&directories.snap)?) {
        warnings.push("etcd's database was copied into ringd's directory; ringd's files are saved and not used".into());
    }
    Ok(warnings)
}

/// Refuses unapplied entries from which etcd 3.5 may compute another membership than ringd will.
fn check_unapplied_changes(
    directories: &SnapAndWalDirs,
    membership: &Membership,
    log: &RaftLog,
) -> Result<(), ConversionError> {
    match find_updated_learner(&membership.conf_state().learners, &log.entries) {
        Ok(None) => Ok(()),
        Ok(Some(id)) => Err(invalid(&directories.wal, MembershipError::UpdatedLearner(id))),
        Err(problem) => Err(invalid(&directories.wal, problem)),
    }
}

/// The membership at the database's applied index, and the v2 keys of the last snapshot.
fn membership_and_v2_keys(
    directories: &SnapAndWalDirs,
    database: &EtcdDatabase,
    wal: &EtcdWal,
    continuation: &WalAfterAppliedIndex,
) -> Result<(Membership, Option<String>), ConversionError> {
    let state = &database.state;
    let base = &continuation.base;
    // From 3.6 on etcd writes no v2 keys, and reads nothing from the v2 store.
    let file = match state.storage_version.is_none() || base.conf_state.is_none() {
        true => snapshot_file::read(directories, base)?,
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
    let sources = MembershipSources {
        database: state,
        conf_state: &conf_state,
        store: &store,
        entries: &wal.entries[..wal.entries.partition_point(|entry| entry.index <= last)],
        is_database_ahead: continuation.is_database_ahead,
    };
    let membership = sources.resolve().map_err(|problem| {
        let database = database.path.display();
        let problem = format!("cannot determine the membership from this WAL and {database}: {problem}");
        invalid(&directories.wal, problem)
    })?;
    Ok((membership, store.keys))
}
