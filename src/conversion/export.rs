//! Converts ringd's data directory into etcd's.

use super::checks::{check_not_linked, check_stray_database};
use super::directories::{Progress, SnapAndWalDirs};
use super::error::{ConversionError, failed, invalid};
use super::etcd_database::EtcdDatabase;
use super::raft_log::RaftLog;
use super::snapshot_file;
use super::switch::{ImportExportSummary, ImportOrExport, convert};
use crate::limits::EXPORT_CACHE_BYTES;
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{Disk, DiskOpOutcome, Operation};
use ringd_injected_bugs::is_injected;
use ringd_log_core::boot::directory::INSTALLING_FILE;
use ringd_log_core::boot::directory::{open_tracker, stored_states};
use ringd_log_core::boot::{BootError, applied, read_state};
use ringd_log_core::consensus::bootstrap::continues;
use ringd_log_core::consensus::replica::ReplicaError;
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_state_machine::state::backend::{EtcdDbExportError, EtcdDbExportProgress, EtcdDbExporter, names};
use ringd_state_machine::state::members::Members;
use ringd_state_machine::state::version::MinorVersion;
use ringd_state_machine::state::{State, replay};
use ringd_state_machine::state_table::{self, MemberState};
use ringd_storage::limits::WAL_SEGMENT_BYTES;
use ringd_storage::limits::pages::{OPERATIONS, READ_AHEAD};
use ringd_storage::pages::{
    Options, PageAddress, PageCache, PageStore, ReadFailure, RecordId, StoredKeyVersion, TreeId,
};
use ringd_storage::wal;
use std::io::Write;
use std::path::Path;

/// Records processed in one step of exporting a data directory to etcd's format.
const EXPORT_STEP_RECORDS: usize = 4096;

/// Exports a directory that belongs to ringd and has no interrupted import or export, for etcd `target` or newer. The
/// files are read through `disk`, which must discard writes: opening them makes the repairs of a startup. After an
/// error the directory is either unchanged, or the next [`super::recover`] completes the export.
pub fn export<D: Disk>(
    disk: &mut D,
    directories: &SnapAndWalDirs,
    target: MinorVersion,
    progress: Progress<'_>,
) -> Result<ImportExportSummary, ConversionError> {
    check_not_linked(directories)?;
    open_tracker(disk, &directories.data, &directories.wal)?;
    // The WAL may already continue a snapshot from the leader whose installation was interrupted.
    let states = stored_states(&directories.files.names_in(&directories.snap)?);
    let is_installing = states.contains(MemberState::Installing);
    let path = match is_installing {
        true => directories.snap.join(INSTALLING_FILE),
        false => directories.page_file()?.unwrap_or_else(|| directories.database()),
    };
    let store =
        PageStore::open(disk, &path, Options::new(0..OPERATIONS as u64, SKIP_SECRETS)).map_err(BootError::from)?;
    let segments = directories.segments()?;
    let mut log =
        read_log(disk, &directories.wal, &store, is_installing).map_err(|error| match segments.is_empty() {
            true => invalid(
                &directories.wal,
                "the WAL is missing; check --wal-dir and that its volume is mounted",
            ),
            false => ConversionError::from(error),
        })?;
    (states.check(state_table::Operation::Export)).map_err(|state| invalid(&directories.wal, state))?;
    let state = read_state(disk, &store)?;
    let is_restricted = !state.standby().role().allows(state_table::Operation::Export) || state.standby().has_fence();
    let mut exporter = EtcdDatabaseExporter {
        export: EtcdDbExporter::new(store.root().clone(), state.removed_records()),
        cache: PageCache::new(EXPORT_CACHE_BYTES),
        store: &store,
        disk,
    };
    let cluster = exporter.cluster_version()?.max(log.highest_version());
    if let Some(cluster) = cluster.filter(|cluster| *cluster > target) {
        return Err(ConversionError::VersionTooNew { path, cluster, target });
    }
    check_standby(is_restricted, &log).map_err(|problem| invalid(&path, problem))?;
    let warnings =
        check_quotas(exporter.meta(names::QUOTAS)?.is_some(), &log).map_err(|problem| invalid(&path, problem))?;
    exporter.expand_deltas(state, &mut log, &directories.wal)?;
    let length = exporter.measure()?;
    directories.check_space(length, log.entry_bytes() + 2 * WAL_SEGMENT_BYTES)?;
    let build = |staging: &SnapAndWalDirs| {
        exporter.write(staging, length, progress)?;
        if log.start.index > 0 {
            snapshot_file::write(staging, &log.start, &members(staging)?)?;
        }
        log.write(staging, &segments, 0, WAL_SEGMENT_BYTES)?;
        // Only the guard keeps etcd out while the files are exchanged.
        directories.downgrade_layout()
    };
    let ((), saved) = convert(directories, ImportOrExport::Export, build, || Ok(()))?;
    Ok(ImportExportSummary {
        identity: log.identity,
        revision: store.root().fields().revision,
        applied_index: log.start.index,
        entries: log.entries.len(),
        database_bytes: length,
        saved,
        warnings,
    })
}

/// Why etcd must not continue from this member's state: it would accept writes that ringd refuses.
#[derive(Debug, thiserror::Error)]
enum ExportRefusal {
    #[error(
        "the cluster is a standby or fenced, or was until recently, or has not served since its restore, and etcd \
         would accept the writes that it refuses; start this member again, open a standby or fenced cluster \
         (`ringctl promote`), and stop the member with SIGTERM before the export"
    )]
    Fenced,
    #[error(
        "the cluster has quotas, which etcd cannot enforce; start this member again, and delete them \
         (`ringctl quota delete`) before the export"
    )]
    HasQuotas,
    #[error(
        "the WAL may end with writes that a quota has refused, which etcd would accept; start ringd on this \
         directory, and stop it with SIGTERM before the export"
    )]
    RefusedWrites,
}

/// Fails if etcd would accept writes that a standby cluster or a fence refuses.
fn check_standby(is_restricted: bool, log: &RaftLog) -> Result<(), ExportRefusal> {
    if is_restricted || log.requests().any(|request| request.standby.is_some()) {
        return Err(ExportRefusal::Fenced);
    }
    Ok(())
}

/// Fails if etcd, which ignores quotas, would accept a write that they refuse here or on another member. Returns the
/// warnings.
fn check_quotas(has_quotas: bool, log: &RaftLog) -> Result<Vec<String>, ExportRefusal> {
    let members = (log.start.conf_state.as_ref()).map_or(0, |state| state.voters.len() + state.learners.len());
    if has_quotas && members > 1 {
        return Err(ExportRefusal::HasQuotas);
    }
    if has_quotas && !log.entries.is_empty() || log.requests().any(|request| request.prefix_quota.is_some()) {
        return Err(ExportRefusal::RefusedWrites);
    }
    let warning = "the quotas by prefix end with this export: etcd ignores them, and an import drops them";
    Ok(Vec::from_iter(has_quotas.then(|| warning.to_string())))
}

/// Checks that a directory that already belongs to etcd has a database that etcd `target` accepts.
pub fn check_exported(directories: &SnapAndWalDirs, target: MinorVersion) -> Result<(), ConversionError> {
    check_stray_database(directories)?;
    let EtcdDatabase { path, state, .. } = EtcdDatabase::open(&directories.files, &directories.database())?;
    match state.cluster_version.filter(|cluster| *cluster > target) {
        Some(cluster) => Err(ConversionError::VersionTooNew { path, cluster, target }),
        None => Ok(()),
    }
}

/// Reads the WAL after the page file's applied index, with the checks of a startup.
fn read_log<D: Disk>(
    disk: &mut D,
    directory: &Path,
    store: &PageStore,
    is_installing: bool,
) -> Result<RaftLog, BootError> {
    let state = applied(store.root(), store.path())?;
    let applied = state.position.index;
    let options = wal::Options {
        end_file: Some(store.path().with_file_name(wal::DURABLE_END_FILE)),
        ..wal::Options::new(0, 0..wal::TOKENS)
    };
    let mut recovered = wal::recover(disk, directory, options, applied, 0).map_err(ReplicaError::from)?;
    let last = (recovered.entries.last()).map_or(recovered.entries_after, |entry| entry.index);
    if is_installing {
        // As at startup: a member that is repaired has acknowledged entries after the snapshot (safety rule 39).
        if !continues(&recovered, state.position) || is_injected!(ExportDropsLog) {
            recovered.entries.clear();
        }
    } else if recovered.entries_after > applied {
        let trimmed = wal::Error::Trimmed {
            directory: directory.to_path_buf(),
            after: applied,
            first_index: recovered.entries_after + 1,
        };
        return Err(ReplicaError::from(trimmed).into());
    } else if last < applied {
        return Err(ReplicaError::WalTooShort { last, applied }.into());
    }
    state.check_wal(&recovered)?;
    let start = state.snapshot_record();
    Ok(RaftLog::new(
        recovered.metadata,
        start,
        recovered.entries,
        recovered.hard_state,
    ))
}

/// The members and the cluster version in an exported database.
fn members(staging: &SnapAndWalDirs) -> Result<Members, ConversionError> {
    let database = &staging.database();
    let state = EtcdDatabase::open(&staging.files, database)?.state;
    let mut members = Members::default();
    state.members.into_values().for_each(|member| members.add(member));
    state.removed.into_iter().for_each(|id| members.remove(id));
    if let Some(version) = state.cluster_version {
        let restored = members.restore_version(version.to_string().as_bytes());
        restored.map_err(|problem| invalid(database, problem))?;
    }
    Ok(members)
}

/// Drives an [`EtcdDbExporter`] on a blocking disk.
struct EtcdDatabaseExporter<'a, D> {
    export: EtcdDbExporter,
    cache: PageCache,
    store: &'a PageStore,
    disk: &'a mut D,
}

impl<D: Disk> EtcdDatabaseExporter<'_, D> {
    fn cluster_version(&mut self) -> Result<Option<MinorVersion>, ConversionError> {
        let text = self.meta(names::CLUSTER_VERSION)?;
        Ok(text.and_then(|text| MinorVersion::parse(&String::from_utf8_lossy(&text))))
    }

    /// A value of the `Meta` tree.
    fn meta(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, ConversionError> {
        loop {
            match self.store.root().get(&mut self.cache, TreeId::Meta, key) {
                Ok(value) => return Ok(value.map(|value| value.to_vec())),
                Err(ReadFailure::Missing(address)) => self.load(&[address])?,
                Err(failure) => return Err(invalid(self.store.path(), failure)),
            }
        }
    }

    /// Replaces the delta entries, which etcd cannot apply. Their bases may be written by the entries before them, so
    /// those are applied in memory.
    fn expand_deltas(&mut self, mut state: State, log: &mut RaftLog, directory: &Path) -> Result<(), ConversionError> {
        let Some(last) = log.entries.iter().rposition(wal::Entry::is_delta) else {
            return Ok(());
        };
        for entry in &mut log.entries[..=last] {
            let applied = replay::apply(&mut state, entry, &mut |id| Ok(self.record(id)?));
            entry.data = applied.map_err(|error| invalid(directory, format!("WAL entry {}: {error}", entry.index)))?;
        }
        Ok(())
    }

    fn record(&mut self, id: RecordId) -> Result<Option<StoredKeyVersion>, ConversionError> {
        loop {
            match self.store.root().record(&mut self.cache, id) {
                Err(ReadFailure::Missing(address)) => self.load(&[address])?,
                found => return found.map_err(|failure| invalid(self.store.path(), failure)),
            }
        }
    }

    /// Computes the length of the exported database, in bytes.
    fn measure(&mut self) -> Result<u64, ConversionError> {
        loop {
            if let EtcdDbExportProgress::Measured(length) = self.step()? {
                return Ok(length);
            }
        }
    }

    /// Writes the database, without syncing it.
    fn write(&mut self, staging: &SnapAndWalDirs, length: u64, progress: Progress<'_>) -> Result<(), ConversionError> {
        let path = &staging.database();
        let mut file = staging.files.create(path)?;
        let mut written = 0;
        loop {
            match self.step()? {
                EtcdDbExportProgress::End => return file.finish(0).map_err(failed("write", path)),
                EtcdDbExportProgress::Chunk(chunk) => {
                    file.write_all(&chunk).map_err(failed("write", path))?;
                    written += chunk.len() as u64;
                    if progress(written, length).is_break() {
                        return Err(ConversionError::Interrupted);
                    }
                }
                _ => {}
            }
        }
    }

    fn step(&mut self) -> Result<EtcdDbExportProgress, ConversionError> {
        loop {
            match self.export.step(&mut self.cache, EXPORT_STEP_RECORDS) {
                Err(EtcdDbExportError::Page(ReadFailure::Missing(needed))) => {
                    let mut addresses = self.export.read_ahead_pages(&mut self.cache, READ_AHEAD);
                    // The page that the export waits for is cached last, so that read-ahead pages cannot evict it.
                    addresses.retain(|address| *address != needed);
                    addresses.push(needed);
                    self.load(&addresses)?;
                }
                stepped => return stepped.map_err(|error| invalid(self.store.path(), error)),
            }
        }
    }

    /// Reads pages concurrently, and adds them to the cache in order.
    fn load(&mut self, addresses: &[PageAddress]) -> Result<(), ConversionError> {
        for (token, address) in (0..).zip(addresses) {
            let read = Operation::Read {
                file: self.store.file(),
                offset: address.offset(),
                buffer: AlignedBuffer::zeroed(address.length()),
            };
            self.disk.submit(token, read);
        }
        let mut completions = Vec::new();
        while completions.len() < addresses.len() {
            let mut more = Vec::new();
            self.disk.wait(&mut more);
            completions.append(&mut more);
        }
        completions.sort_by_key(|completion| completion.token);
        for (completion, address) in completions.into_iter().zip(addresses) {
            if let DiskOpOutcome::Read { buffer, length } = completion.result? {
                let inserted = self.store.root().insert(&mut self.cache, address, &buffer[..length]);
                inserted.map_err(|failure| invalid(self.store.path(), failure))?;
            }
        }
        Ok(())
    }
}
