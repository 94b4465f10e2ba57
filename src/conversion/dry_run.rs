//! Predicts an import with its own checks, without changing a file or holding a lock, so that etcd can keep running.

use super::directories::{Progress, SnapAndWalDirs};
use super::error::{ConversionError, failed};
use super::files::unless_absent;
use super::import::{EtcdMember, PREALLOCATED_SEGMENTS, check_empty_database};
use super::rehearsal::{StoreEstimate, rehearse};
use super::{checks, switch};
use crate::limits::LOCK_RETRY_INTERVAL;
use ringd_config::cluster::CONVERSION_DIRECTORY;
use ringd_disk::space::VolumeSpace;
use ringd_log_core::boot::file_names::is_snap_file;
use ringd_state_machine::auth::ROOT;
use ringd_state_machine::state::backend::{Row, names};
use ringd_state_machine::state::version::MinorVersion;
use ringd_storage::limits::WAL_SEGMENT_BYTES;
use ringd_storage::pages::CompressionOptions;
use ringd_storage::wal::Metadata;
use ringd_storage::wal::is_wal_file;
use std::path::Path;
use std::time::{Duration, Instant};

/// How often a dry run reads the member's state from the files of a running etcd, before it reports an error.
const LIVE_READ_ATTEMPTS: usize = 5;

/// The most users that a warning names.
const NAMED_USERS_MAX: usize = 10;

/// What an import would do, unless it fails.
#[derive(Debug)]
pub enum DryRunOutcome {
    Imports(Box<ImportForecast>),
    /// The directory has no files of etcd.
    Nothing,
    /// etcd never became a member, and its empty database would be removed.
    Empty,
    /// An import or export was interrupted after its commit, and would be completed first.
    Completes,
}

#[derive(Debug)]
pub struct ImportForecast {
    pub identity: Metadata,
    /// The cluster version that the member would hold.
    pub version: MinorVersion,
    pub is_running: bool,
    /// The number of WAL entries that the database lacks.
    pub entries: usize,
    pub store: StoreEstimate,
    pub volumes: Vec<VolumeSpace>,
    /// The time from ringd's startup until it has loaded the data.
    pub pause: Duration,
    pub export: SpaceForExport,
    pub warnings: Vec<String>,
}

/// Whether the same data could be exported after the import.
#[derive(Clone, Copy, Debug)]
pub enum SpaceForExport {
    Enough,
    /// The export fits only after the files that the import saves are deleted.
    WithoutSavedFiles,
    /// Even without the saved files, this many bytes are missing.
    Lacks(u64),
}

/// Fails as the import would after etcd has stopped.
pub fn dry_run(
    directories: &SnapAndWalDirs,
    compression: CompressionOptions,
    progress: Progress<'_>,
) -> Result<DryRunOutcome, ConversionError> {
    if switch::awaits_completion(directories)? {
        return Ok(DryRunOutcome::Completes);
    }
    if !directories.needs_import()? {
        return Ok(DryRunOutcome::Nothing);
    }
    checks::check_not_linked(directories)?;
    let path = directories.database();
    let is_locked = directories.files.system.is_locked(&path).map_err(failed("open", &path));
    let is_running = unless_absent(is_locked)? == Some(true);
    let directories = &mut directories.clone();
    directories.files.is_live = is_running;
    checks::check_stray_database(directories)?;
    if !is_running {
        checks::wait_for_unlocked_wal(directories, Duration::ZERO)?;
    }
    if directories.segments()?.is_empty() {
        return check_empty_database(directories).map(|()| DryRunOutcome::Empty);
    }
    let (mut member, reading) = read_member(directories)?;
    let store = rehearse(&member.inputs(compression), progress)?;
    member.warn_of_skipped(&store.skipped);
    member.warnings.extend(authentication_warnings(&member)?);
    let (volumes, export) = check_space(directories, &member, &store)?;
    Ok(DryRunOutcome::Imports(Box::new(ImportForecast {
        identity: member.log.identity,
        version: member.version,
        is_running,
        entries: member.log.entries.len(),
        pause: reading + store.duration,
        store,
        volumes,
        export,
        warnings: member.warnings,
    })))
}

/// Reads the member's state, and also returns how long that took. A running etcd may cut or purge a segment meanwhile.
fn read_member(directories: &SnapAndWalDirs) -> Result<(EtcdMember, Duration), ConversionError> {
    let mut attempts = 1;
    loop {
        let began = Instant::now();
        match EtcdMember::read(directories, &directories.segments()?) {
            Err(_) if directories.files.is_live && attempts < LIVE_READ_ATTEMPTS => attempts += 1,
            read => return Ok((read?, began.elapsed())),
        }
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }
}

/// Warns of the requests that etcd 3.5 or 3.6 may apply while ringd denies them. The files do not record etcd's patch
/// version.
fn authentication_warnings(member: &EtcdMember) -> Result<Vec<String>, ConversionError> {
    if member.version >= MinorVersion::ours() || member.database.state.members.len() < 2 {
        return Ok(Vec::new());
    }
    let mut is_enabled = false;
    let mut users = Vec::new();
    for bucket in [names::AUTH, names::AUTH_USERS] {
        member.database.for_each(bucket, |key, value| {
            match Row::decode(bucket, key, value) {
                Ok(Some(Row::AuthEnabled(enabled))) => is_enabled = enabled,
                Ok(Some(Row::User(user))) if !user.roles.iter().any(|role| role == ROOT) => {
                    users.push(format!("\"{}\"", key.escape_ascii()));
                }
                _ => {}
            }
            Ok(())
        })?;
    }
    if users.len() > NAMED_USERS_MAX {
        let others = users.drain(NAMED_USERS_MAX..).count();
        users.push(format!("and {others} more"));
    }
    let mut warnings = Vec::new();
    if is_enabled && !users.is_empty() {
        warnings.push(format!(
            "the other members must run etcd 3.5.30, 3.6.11 or later, because these users lack the role root: {}",
            users.join(", ")
        ));
    }
    if is_enabled && member.version.ignores_permissions_under_alarm() {
        warnings.push(
            "etcd 3.5 checks no permissions after an alarm is raised, so its data can diverge from ringd's; migrate \
             only without alarms, and well below the quota"
                .to_string(),
        );
    }
    Ok(warnings)
}

fn check_space(
    directories: &SnapAndWalDirs,
    member: &EtcdMember,
    store: &StoreEstimate,
) -> Result<(Vec<VolumeSpace>, SpaceForExport), ConversionError> {
    let files = &directories.files;
    let bytes_in = |directory: &Path, is_counted: fn(&str) -> bool| {
        let names = files.files_in(directory)?.into_iter().filter(|name| is_counted(name));
        let lengths = names.map(|name| files.status(&directory.join(name)).map_or(0, |found| found.length));
        Ok::<u64, ConversionError>(lengths.sum())
    };
    // The import removes the files of an interrupted attempt, and if necessary etcd's preallocated segment.
    let staged = bytes_in(&directories.snap.join(CONVERSION_DIRECTORY), |_| true)?;
    let freed = [
        staged,
        bytes_in(&directories.wal, |name| PREALLOCATED_SEGMENTS.contains(&name))?,
    ];
    let database_bytes = store.uncompressed_bytes.min(2 * member.database.length());
    let volumes = directories.space([database_bytes, member.wal_bytes()], freed)?;
    volumes.iter().try_for_each(VolumeSpace::check)?;

    let round_trip = [
        store.page_file_bytes + database_bytes,
        member.wal_bytes() + 2 * WAL_SEGMENT_BYTES,
    ];
    let missing = |freed| {
        let volumes = directories.space(round_trip, freed)?;
        Ok::<u64, ConversionError>(
            volumes
                .iter()
                .map(|space| space.needed.saturating_sub(space.available))
                .sum(),
        )
    };
    let saved = [
        staged + bytes_in(&directories.snap, is_snap_file)?,
        bytes_in(&directories.wal, is_wal_file)?,
    ];
    let export = match (missing(freed)?, missing(saved)?) {
        (0, _) => SpaceForExport::Enough,
        (_, 0) => SpaceForExport::WithoutSavedFiles,
        (_, bytes) => SpaceForExport::Lacks(bytes),
    };
    Ok((volumes, export))
}
