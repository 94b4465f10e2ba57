//! `snapshot restore`: creates the data directory for a member of a new cluster from a backup.

use super::staging::{RestorePathContents, StagingDirectory, StagingError, make_directory, target_state};
use super::{BadFlags, fences, page_file, restore_space};
use clap::ArgAction;
use ringctl_data_files::backup;
use ringctl_data_files::database::Database;
use ringctl_data_files::disk::ProgressReportingDisk;
use ringctl_data_files::input::location;
use ringctl_data_files::source::Source;
use ringctl_online::program::Program;
use ringctl_output::progress::Progress;
use ringctl_output::stderr_line;
use ringd_config::assembly::RestoredRevision;
use ringd_config::cluster::{InitialCluster, has_log};
use ringd_config::{ConfigError, input, values};
use ringd_log_core::boot::backup::{Backup, restore};
use ringd_log_core::budget::offline_compression;
use ringd_log_core::revision_for_bump;
use ringd_state_machine::state::backend::EtcdDbImportSummary;
use ringd_state_machine::state::members::{Member, initial_members};
use ringd_state_machine::state_table::Operation;
use std::error::Error;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf, absolute};
use std::time::{Duration, SystemTime};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// An `etcdctl snapshot save` backup of ringd or etcd 3.5 to 3.7, their member/snap/db, or a copy of it
    #[arg(value_name = "FILE")]
    backup: PathBuf,
    /// Path to the output data directory; defaults to NAME.etcd
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<OsString>,
    /// Path to the WAL directory, to create it outside the data directory
    #[arg(long, value_name = "DIRECTORY")]
    wal_dir: Option<OsString>,
    /// Name of this member
    #[arg(long, default_value = "default")]
    name: String,
    /// All members of the new cluster: NAME=URL,NAME=URL
    #[arg(long, value_name = "MEMBERS", default_value = "default=http://localhost:2380")]
    initial_cluster: String,
    /// Token from which the new cluster and member IDs are derived, to distinguish clusters with the same URLs
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// This member's peer URLs, as in --initial-cluster
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// Ignore a missing or wrong integrity hash; required for a copy of etcd's member/snap/db
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value = "false",
          default_missing_value = "true", value_parser = values::boolean, value_name = "BOOL")]
    skip_hash_check: bool,
    /// Restore only the last checkpoint of ringd's member/snap/db, and lose the later writes in its WAL
    #[arg(long)]
    without_wal: bool,
    /// Keep the backup's revision and history, like etcdutl. Otherwise the cluster continues above any revision that
    /// a client can have seen, and compacts
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value = "false",
          default_missing_value = "true", value_parser = values::boolean, value_name = "BOOL")]
    keep_revisions: bool,
    /// Increase the revision by this amount; requires --mark-compacted. Except under the name etcdutl, an amount that
    /// could stay below a revision that a client has seen gives way to the default
    #[arg(long, value_name = "COUNT")]
    bump_revision: Option<u64>,
    /// Mark the bumped revision as compacted, so that watch clients list again; requires --bump-revision
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value = "false",
          default_missing_value = "true", value_parser = values::boolean, value_name = "BOOL")]
    mark_compacted: bool,
    /// Compress large values, like ringd's flag of this name; for page format 1, use false and --keep-revisions
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value = "true",
          default_missing_value = "true", value_parser = values::boolean, value_name = "BOOL")]
    value_compression: bool,
    /// Accepted for compatibility with etcdutl; has no effect
    #[arg(long, value_name = "BYTES")]
    initial_memory_map_size: Option<u64>,
}

pub(super) fn run(program: Program, arguments: &Arguments, timeout: Duration) -> Result<(), Box<dyn Error>> {
    if program == Program::Ringctl && arguments.data_dir.as_ref().is_some_and(|path| path.is_empty()) {
        return Err(BadFlags("--data-dir is empty; omit it to restore to NAME.etcd".to_string()).into());
    }
    let revision = revision(program, arguments)?;
    let (members, member_id) = cluster(arguments)?;
    // This comes first, so that a mistyped path or a killed pipe leaves no directories behind.
    let mut source = Source::of(&arguments.backup)?;
    if arguments.without_wal {
        source = source.without_wal();
    }
    let target = RestoreTarget::begin(arguments)?;
    let own_files = open_source(&source, arguments, timeout)?;
    let backup = Backup {
        database: arguments.backup.clone(),
        directory: target.member.clone(),
        wal_directory: target.wal.clone(),
        initial_members: members,
        member_id,
        revision,
        compression: offline_compression(arguments.value_compression)?,
    };
    let recovered = own_files.as_ref().and_then(Database::revision);
    let restored = match own_files {
        Some(mut own_files) => {
            fences::warn_of_database(&mut own_files);
            restore_space::check(&mut own_files, &backup, target.volumes())?;
            page_file::restore(own_files, &backup)?
        }
        None => {
            // Only a running etcd would hold the lock, and its database has no fence.
            if let Ok(mut database) = Database::open(&backup.database, Operation::ReadData, Duration::from_nanos(1)) {
                database.shows_progress = false;
                fences::warn_of_database(&mut database);
                restore_space::check(&mut database, &backup, target.volumes())?;
            }
            // Choosing the compression dictionaries takes a pass of its own.
            let passes = 1 + u64::from(arguments.value_compression);
            let progress = Progress::reading("restoring", &location(&backup.database)).repeated(passes);
            let mut disk = ProgressReportingDisk::open(progress)?;
            restore(&mut disk, &backup, |_| {})?
        }
    };
    report(&backup, &target.finish()?, &restored);
    if let Some(revision) = recovered.filter(|_| !matches!(source, Source::Member { wal: Some(_), .. })) {
        stderr_line!(
            "recovered revision {revision}, the last checkpoint in the page file; later writes were only in the WAL \
             and are not included"
        );
    }
    Ok(())
}

fn revision(program: Program, arguments: &Arguments) -> Result<RestoredRevision, BadFlags> {
    let bump = arguments.bump_revision.unwrap_or(0);
    if (bump > 0) != arguments.mark_compacted {
        let problem = "--mark-compacted required if --bump-revision > 0, and not allowed otherwise";
        return Err(BadFlags(problem.to_string()));
    }
    if bump > 0 && arguments.keep_revisions {
        return Err(BadFlags("--bump-revision contradicts --keep-revisions".to_string()));
    }
    let bump = i64::try_from(bump).map_err(|_| BadFlags(format!("--bump-revision must be at most {}", i64::MAX)))?;
    if program == Program::Ringctl && !arguments.keep_revisions {
        return Ok(revision_for_bump(
            bump,
            SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(),
        ));
    }
    Ok(RestoredRevision::BumpedBy(bump))
}

/// Checks a backup's hash, or opens ringd's own files, in which each page and WAL record has a checksum.
fn open_source(source: &Source, arguments: &Arguments, timeout: Duration) -> Result<Option<Database>, Box<dyn Error>> {
    match source {
        Source::Bbolt(path) => {
            warn_of_ignored_wal(path);
            if !arguments.skip_hash_check {
                backup::require_hash(path)?;
            }
            Ok(None)
        }
        // As for etcd's database, the flag accepts that the writes in the WAL are lost.
        Source::Member { pages, wal: None } if !arguments.skip_hash_check => Err(format!(
            "snapshot missing hash but --skip-hash-check=false: member/wal has no WAL, so the data is in {} only up \
             to its last checkpoint; add --skip-hash-check to restore that. If the member has a --wal-dir, \
             `ringctl salvage` takes that flag, and writes a complete backup",
            pages.display()
        )
        .into()),
        Source::Member { .. } | Source::PageFile(_) => {
            let database = Database::open_source(source, Operation::Restore, timeout)?;
            Ok(Some(database.into_backup()?))
        }
    }
}

/// Like etcdutl, prints `added member` in one line for each member; scripts wait for it.
fn report(backup: &Backup, data: &Path, restored: &EtcdDbImportSummary) {
    stderr_line!(
        "restored {} to {}: revision {}, {} records; added member {:x}",
        backup.database.display(),
        data.display(),
        restored.fields.revision,
        restored.records,
        backup.member_id
    );
    for peer in backup.initial_members.iter().filter(|peer| peer.id != backup.member_id) {
        stderr_line!(
            "added member {:x}, the peer {} at {}",
            peer.id,
            peer.name,
            peer.peer_urls.join(",")
        );
    }
    let is_raised = backup.revision == RestoredRevision::AboveSeen;
    if is_raised {
        stderr_line!(
            "The cluster will continue at a higher revision, so that clients which watch list their keys again."
        );
    }
    if backup.initial_members.len() > 1 && (is_raised || restored.has_quotas) {
        stderr_line!(
            "Restore the other members from the same file, with ringctl and the same flags for the revision. Any other \
             member is refused with `cluster ID mismatch` or `lineage mismatch`."
        );
    }
}

/// Warns if `database` is inside etcd's data directory. etcd commits its database only periodically, so the WAL has
/// acknowledged writes that the database lacks.
fn warn_of_ignored_wal(database: &Path) {
    let Ok(path) = database.canonicalize() else { return };
    let Some(member) = path.ancestors().nth(2) else { return };
    let wal = match path.parent().filter(|parent| has_log(parent)) {
        Some(parent) => parent.display().to_string(),
        None if !path.parent().is_some_and(|parent| parent.ends_with("snap")) => return,
        None if has_log(&member.join("wal")) => member.join("wal").display().to_string(),
        None if path.ends_with("member/snap/db") => "etcd's --wal-dir".to_string(),
        None => return,
    };
    stderr_line!(
        "Warning: the restore ignores the WAL in {wal}, which can hold acknowledged writes that {} lacks. To keep \
         them, use `ringctl import --data-dir {}` instead; ringd's --force-new-cluster then makes a new cluster",
        database.display(),
        member.parent().unwrap_or(member).display()
    );
}

/// The new cluster's members, and this member's ID.
fn cluster(arguments: &Arguments) -> Result<(Vec<Member>, u64), ConfigError> {
    let urls = input::list(&arguments.initial_advertise_peer_urls);
    let urls: Result<Vec<String>, _> = urls.iter().map(|url| values::url(url).map(|url| url.text)).collect();
    let mut urls = urls.map_err(|problem| ConfigError::new(format!("--initial-advertise-peer-urls: {problem}")))?;
    urls.sort();
    urls.dedup();
    let cluster = InitialCluster::parse(&arguments.initial_cluster, false)?;
    cluster.check(&arguments.name, &urls)?;
    ringd_reactor::lookup::retry_unresolved(|resolve| cluster.check_addresses(&arguments.name, &urls, resolve))?;
    let members = initial_members(&cluster.members, &arguments.initial_cluster_token);
    let own = members.iter().find(|member| member.name == arguments.name);
    let id = own.expect("the check found it").id;
    Ok((members, id))
}

/// The temporary directories that a restore fills and then renames into place.
struct RestoreTarget {
    data: PathBuf,
    /// The staging directory that is renamed last. Its target is the data directory or, if that exists and so may be a
    /// mount point, `member` within it.
    staging: StagingDirectory,
    /// The WAL directory, if it is outside `staging`.
    wal_staging: Option<StagingDirectory>,
    member: PathBuf,
    wal: PathBuf,
}

/// An empty value means the default, as for etcdutl.
fn non_empty(directory: &Option<OsString>) -> Option<PathBuf> {
    directory.clone().filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// An absolute path without the trailing slash that shell completion adds.
fn normalize(path: PathBuf) -> io::Result<PathBuf> {
    Ok(absolute(path)?.components().collect())
}

impl RestoreTarget {
    fn begin(arguments: &Arguments) -> Result<RestoreTarget, Box<dyn Error>> {
        let default = || PathBuf::from(format!("{}.etcd", arguments.name));
        let data = normalize(non_empty(&arguments.data_dir).unwrap_or_else(default))?;
        let (member, default_wal) = (data.join("member"), || data.join("member/wal"));
        let wal = normalize(non_empty(&arguments.wal_dir).unwrap_or_else(default_wal))?;
        let (data_state, wal_state) = (target_state(&data, &wal)?, target_state(&wal, &wal)?);
        if data_state == RestorePathContents::Occupied {
            let problem = "data-dir not empty; choose another with --data-dir, or use `ringctl set-aside`";
            return Err(StagingError::new(&data, problem).into());
        }
        if wal_state == RestorePathContents::Occupied {
            let problem = "wal-dir exists and is not empty; choose another with --wal-dir, or empty it if an \
                           interrupted restore left its files behind";
            return Err(StagingError::new(&wal, problem).into());
        }
        let place = if data_state == RestorePathContents::Missing {
            &data
        } else {
            &member
        };
        let wal_in_place = wal.strip_prefix(place).ok().filter(|_| !place.exists());
        let staging = StagingDirectory::begin(place)?;
        let member = match *place == data {
            true => staging.path().join("member"),
            false => staging.path().to_path_buf(),
        };
        let (wal_staging, wal) = match wal_in_place {
            Some(inside) => {
                let wal = staging.path().join(inside);
                make_directory(wal.parent().unwrap_or(staging.path()))?;
                (None, wal)
            }
            None => {
                let staging = StagingDirectory::begin(&wal)?;
                let made = staging.path().to_path_buf();
                (Some(staging), made)
            }
        };
        Ok(RestoreTarget {
            data,
            staging,
            wal_staging,
            member,
            wal,
        })
    }

    /// Directories on the volumes of the page file and of the WAL. They outlast a failure, so an error can name them.
    fn volumes(&self) -> [&Path; 2] {
        let stagings = [&self.staging, self.wal_staging.as_ref().unwrap_or(&self.staging)];
        stagings.map(|staging| staging.path().parent().unwrap_or(&self.data))
    }

    /// Renames the directories into place. The WAL goes first, because ringd refuses to start on a WAL alone.
    fn finish(self) -> Result<PathBuf, StagingError> {
        if let Some(log) = self.wal_staging {
            log.finish()?;
        }
        self.staging.finish()?;
        Ok(self.data)
    }
}
