//! `import` and `export`: convert a stopped member's data directory in place, from etcd's form to ringd's and back.

use super::forecast;
use super::output::{self, Format};
use clap::ArgAction;
use ringctl_data_files::directory::{self, DirectoryError, LockMode, LockedDataDirectory, check_layout};
use ringctl_data_files::disk::ReadOnlyDisk;
use ringctl_data_files::member_settings::MemberSettings;
use ringctl_data_files::sizing::effective_quota;
use ringctl_output::progress::Progress;
use ringctl_output::stderr_line;
use ringd_config::values;
use ringd_conversion::{
    ConfiguredMember, DryRunOutcome, EtcdImportOptions, EtcdImportOutcome, ImportExportRecovery, ImportExportSummary,
    SnapAndWalDirs,
};
use ringd_log_core::boot::directory::snap_directory;
use ringd_log_core::budget::{MemoryBudget, compression_within};
use ringd_reactor::disk::OsFileSystem;
use ringd_state_machine::state::version::{MIN_STORAGE_VERSION, MinorVersion};
use ringd_storage::pages::CompressionOptions;
use serde_json::{Value, json};
use std::error::Error;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;

#[derive(clap::Args)]
pub(crate) struct ImportArguments {
    #[command(flatten)]
    directory: directory::DataDirFlags,
    /// Compress large values, like ringd's flag of this name
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true,
          default_missing_value = "true", value_parser = values::boolean, value_name = "BOOL")]
    value_compression: Option<bool>,
    /// The member's config file, instead of its variables
    #[arg(long, value_name = "FILE")]
    config_file: Option<PathBuf>,
    /// The member's name, to check that --wal-dir is its own
    #[arg(long, conflicts_with = "dry_run")]
    name: Option<String>,
    /// Report whether the import will succeed and what it needs, and change nothing; etcd may be running
    #[arg(long)]
    dry_run: bool,
    /// The member's flag of this name, for --dry-run; 0 is the default, 2 GiB
    #[arg(long, requires = "dry_run", value_name = "BYTES")]
    quota_backend_bytes: Option<i64>,
}

#[derive(clap::Args)]
pub(crate) struct ExportArguments {
    #[command(flatten)]
    directory: directory::DataDirFlags,
    /// Version of the etcd that will start on the directory: 3.5, 3.6 or 3.7
    #[arg(long, value_name = "VERSION", value_parser = etcd_version)]
    etcd_version: MinorVersion,
    /// etcd's flag of this name, to warn if the database is near or above it; 0 is etcd's default, 2 GiB
    #[arg(long, value_name = "BYTES")]
    quota_backend_bytes: Option<i64>,
}

/// Plain digits are decimal, even after a zero.
/// Also accepts a release or an image tag, such as `v3.6.4` or `3.5.21-0`.
fn etcd_version(text: &str) -> Result<MinorVersion, String> {
    let version = MinorVersion::parse_short(text.strip_prefix('v').unwrap_or(text));
    let supported = MIN_STORAGE_VERSION..=MinorVersion::ours();
    (version.filter(|version| supported.contains(version))).ok_or_else(|| "expected 3.5, 3.6 or 3.7".to_string())
}

/// The outcome for `-w json`. The text format has it on standard error, as etcdutl's commands do.
type Outcome = Result<Value, Box<dyn Error>>;

fn print_outcome(outcome: &Value, format: Format) -> Result<(), Box<dyn Error>> {
    match format {
        Format::Json => output::print(&format!("{outcome}\n")),
        _ => Ok(()),
    }
}

pub(super) fn import(arguments: &ImportArguments, format: Format, timeout: Duration) -> Result<(), Box<dyn Error>> {
    print_outcome(&import_directory(arguments, format, timeout)?, format)
}

pub(super) fn export(arguments: &ExportArguments, format: Format, timeout: Duration) -> Result<(), Box<dyn Error>> {
    print_outcome(&export_directory(arguments, timeout)?, format)
}

fn import_directory(arguments: &ImportArguments, format: Format, timeout: Duration) -> Outcome {
    let member = MemberSettings::read(arguments.config_file.as_deref())?;
    let compresses = arguments.value_compression.unwrap_or(member.value_compression);
    let compression = compression_within(member.memory_budget, compresses);
    // etcd's database does not say whose it is, so only a name ties a separate WAL to it.
    let has_separate_wal = arguments.directory.wal_dir.is_some();
    let name = (arguments.name.clone()).or(member.name.clone().filter(|_| has_separate_wal));
    if has_separate_wal && name.is_none() {
        stderr_line!("Warning: only an import with --name notices another member's WAL in --wal-dir");
    }
    if arguments.dry_run {
        return dry_run(arguments, member, compression, format);
    }
    let (directory, directories) = open(&arguments.directory, timeout)?;
    let data = directory.data.display();
    if !directories.needs_import()? {
        return report_nothing_to_import(&arguments.directory, &directories);
    }
    let options = EtcdImportOptions {
        compression,
        lock_timeout: if timeout.is_zero() { Duration::MAX } else { timeout },
        member: name.as_deref().map(|name| ConfiguredMember { name, peer_urls: &[] }),
    };
    let outcome = ringd_conversion::import(&directories, options, &mut progress_bar("importing"))?;
    Ok(match outcome {
        EtcdImportOutcome::Imported(summary) => report(&format!("imported {data}"), "etcd", &summary),
        EtcdImportOutcome::Empty => {
            stderr_line!("{data}: removed etcd's database, which was empty and had no WAL");
            json!({"outcome": "empty"})
        }
    })
}

/// Takes no lock, which would keep a server from starting.
fn dry_run(
    arguments: &ImportArguments,
    member: MemberSettings,
    compression: CompressionOptions,
    format: Format,
) -> Outcome {
    // Only here: a real import of a copied data directory must not convert the original's WAL.
    let flags = &directory::DataDirFlags {
        data_dir: arguments.directory.data_dir.clone(),
        wal_dir: arguments.directory.wal_dir.clone().or(member.wal_dir),
    };
    for path in [&flags.data_dir].into_iter().chain(&flags.wal_dir) {
        let path = path.clone();
        std::fs::metadata(&path).map_err(|source| DirectoryError::Unreadable { path, source })?;
    }
    let directories = SnapAndWalDirs::new(OsFileSystem, &flags.data_dir, &flags.wal());
    let outcome = ringd_conversion::dry_run(&directories, compression, &mut progress_bar("checking"))?;
    let (text, outcome) = match outcome {
        DryRunOutcome::Nothing => return report_nothing_to_import(flags, &directories),
        DryRunOutcome::Empty => (
            "etcd's database is empty and has no WAL; the import will remove it.\n".to_string(),
            json!({"outcome": "empty"}),
        ),
        DryRunOutcome::Completes => (
            "A conversion was interrupted; the import will first complete it.\n".to_string(),
            json!({"outcome": "interrupted"}),
        ),
        DryRunOutcome::Imports(found) => {
            let quota = effective_quota(arguments.quota_backend_bytes.unwrap_or(member.quota_backend_bytes));
            let budget = MemoryBudget::on_this_machine(member.memory_budget, 0);
            (
                forecast::describe(&found, &budget, quota),
                forecast::json(&found, &budget, quota),
            )
        }
    };
    for directory in [snap_directory(&flags.data_dir), flags.wal()] {
        let writable = OsFileSystem.check_writable(&directory);
        let remedy = "run this as the member's user, with the member's mounts";
        writable.map_err(|error| {
            format!(
                "{}: an import cannot write there: {error}; {remedy}",
                directory.display()
            )
        })?;
    }
    if format != Format::Json {
        output::print(&text)?;
    }
    Ok(outcome)
}

/// Fails unless the directory, which has no files of etcd, is ringd's.
fn report_nothing_to_import(flags: &directory::DataDirFlags, directories: &SnapAndWalDirs) -> Outcome {
    let data = flags.data_dir.display();
    if directories.page_file()?.is_none() {
        if flags.data_dir.ends_with("member") {
            return Err(format!("{data}: not etcd's data directory; pass the directory that contains member").into());
        }
        let problem = format!(
            "{data}: not etcd's data directory: found neither its database, {}, nor a WAL of etcd in {}",
            directories.database().display(),
            flags.wal().display()
        );
        return Err(problem.into());
    }
    stderr_line!("{data} is ringd's data directory; nothing to import");
    Ok(json!({"outcome": "unchanged"}))
}

fn export_directory(arguments: &ExportArguments, timeout: Duration) -> Outcome {
    let (directory, directories) = open(&arguments.directory, timeout)?;
    let data = directory.data.display();
    let target = arguments.etcd_version;
    if directories.belongs_to_etcd()? {
        ringd_conversion::check_exported(&directories, target)?;
        stderr_line!("{data} is etcd's data directory; nothing to export");
        return Ok(json!({"outcome": "unchanged"}));
    }
    if directories.page_file()?.is_none() {
        check_layout(&directory.data)?;
        return Err(DirectoryError::NoPageFile { path: directory.data }.into());
    }
    let mut disk = ReadOnlyDisk::open()?;
    let mut summary = ringd_conversion::export(&mut disk, &directories, target, &mut progress_bar("exporting"))?;
    // The way back must not depend on valid settings.
    let configured = || MemberSettings::read(None).map_or(0, |member| member.quota_backend_bytes);
    let warning = quota_warning(&summary, arguments.quota_backend_bytes.unwrap_or_else(configured));
    summary.warnings.extend(warning);
    let action = format!("exported {data} for etcd {}", target.short());
    Ok(report(&action, "ringd", &summary))
}

/// etcd does not compress values, so data that fitted ringd's quota can exceed the same quota in etcd.
fn quota_warning(summary: &ImportExportSummary, flag: i64) -> Option<String> {
    let quota = effective_quota(flag)?;
    summary.is_near_quota(quota).then(|| {
        format!(
            "etcd's database has {} bytes, which is near or above a quota of {quota}; etcd needs a \
             --quota-backend-bytes above the new size, or its writes raise NOSPACE",
            summary.database_bytes
        )
    })
}

/// Locks the directory, and completes or undoes an interrupted import or export.
fn open(
    flags: &directory::DataDirFlags,
    timeout: Duration,
) -> Result<(LockedDataDirectory, SnapAndWalDirs), Box<dyn Error>> {
    let directory = LockedDataDirectory::lock(flags, LockMode::Exclusive, timeout)?;
    let directories = SnapAndWalDirs::new(OsFileSystem, &directory.data, &directory.wal);
    match ringd_conversion::recover(&directories)? {
        ImportExportRecovery::Nothing => {}
        ImportExportRecovery::Discarded => {
            stderr_line!("removed the temporary files of an interrupted etcd data import or export")
        }
        ImportExportRecovery::Completed => stderr_line!("completed an interrupted etcd data import or export"),
    }
    Ok((directory, directories))
}

fn progress_bar(label: &'static str) -> impl FnMut(u64, u64) -> ControlFlow<()> {
    let mut bar = None;
    move |bytes, total| {
        bar.get_or_insert_with(|| Progress::of(label, total))
            .set_position(bytes);
        ControlFlow::Continue(())
    }
}

fn report(action: &str, old_server: &str, summary: &ImportExportSummary) -> Value {
    for warning in &summary.warnings {
        stderr_line!("Warning: {warning}");
    }
    let (identity, [snap, wal]) = (summary.identity, &summary.saved);
    stderr_line!(
        "{action}: member {:x} of cluster {:x}, revision {} and {} later WAL entries; the database has {} bytes",
        identity.node_id,
        identity.cluster_id,
        summary.revision,
        summary.entries,
        summary.database_bytes
    );
    stderr_line!(
        "{old_server}'s files are no longer used and can be removed: {} {}",
        snap.display(),
        wal.display()
    );
    json!({
        "outcome": "converted",
        "member_id": format!("{:x}", identity.node_id),
        "cluster_id": format!("{:x}", identity.cluster_id),
        "revision": summary.revision,
        "wal_entries": summary.entries,
        "database_bytes": summary.database_bytes,
        "saved": [snap.to_string_lossy(), wal.to_string_lossy()],
        "warnings": summary.warnings,
    })
}
