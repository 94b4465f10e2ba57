//! The member's directories: whose they are, and what an import's dry run says about them.

use super::segment::{self, Segment};
use ringctl_data_files::member_settings::MemberSettings;
use ringctl_data_files::sizing;
use ringctl_output::progress::Progress;
use ringd_conversion::{DryRunOutcome, SnapAndWalDirs};
use ringd_disk::buffer::ALIGNMENT;
use ringd_disk::file_system::FileSystem;
use ringd_log_core::budget::{MemoryBudget, compression_within};
use ringd_reactor::disk::OsFileSystem;
use ringd_storage::wal::offline::is_created_by_ringd;
use ringd_storage::wal::{Metadata, WalRecordPayload};
use std::error::Error;
use std::fs::{self, File};
use std::io::Read;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

pub(crate) struct MemberDirectory {
    /// `None` if only the WAL is given.
    data: Option<PathBuf>,
    pub wal: PathBuf,
    pub owner: Metadata,
}

#[derive(Default)]
pub(crate) struct DryRun {
    /// How long the member would be down for its import; `None` if the dry run did not get that far.
    pub pause: Option<Duration>,
    pub warnings: Vec<String>,
}

impl MemberDirectory {
    pub(super) fn open(data: Option<&Path>, wal: Option<&Path>) -> Result<MemberDirectory> {
        let default = data.map(|data| data.join("member/wal"));
        let wal = wal.or(default.as_deref()).ok_or("trial needs --wal-dir")?;
        if let Some(data) = data {
            check_data_directory(data, wal)?;
        }
        let remedy = "pass the member's --wal-dir";
        let names = segment::names(wal).map_err(|error| format!("{error}; {remedy}"))?;
        let name = *(names.last()).ok_or_else(|| format!("{} holds no WAL segment; {remedy}", wal.display()))?;
        let newest = Segment::at(name, wal.join(name.file_name()))?;
        let read = newest.read(None, true, |record| match record {
            WalRecordPayload::Metadata(owner) => ControlFlow::Break(owner),
            _ => ControlFlow::Continue(()),
        });
        let owner = read.map_err(|error| newest.describe(&error))?.break_value();
        let mut head = Vec::new();
        File::open(&newest.path)?
            .take(ALIGNMENT as u64)
            .read_to_end(&mut head)?;
        // After an export, etcd continues a segment of ringd's. Only its database shows that, which was checked above.
        if data.is_none() && is_created_by_ringd(name, &head) {
            return Err(format!(
                "ringd created {}, so the trial would compare ringd with itself; if etcd has run on it since, also \
                 pass its --data-dir",
                newest.path.display()
            )
            .into());
        }
        Ok(MemberDirectory {
            data: data.map(Path::to_path_buf),
            wal: wal.to_path_buf(),
            owner: owner.ok_or_else(|| format!("{} does not name its member", newest.path.display()))?,
        })
    }

    pub(super) fn paths(&self) -> Vec<&Path> {
        self.data.iter().chain([&self.wal]).map(PathBuf::as_path).collect()
    }

    /// Fails for a copy of the directory, whose WAL would not grow.
    pub(super) fn check_running(&self) -> Result<()> {
        let Some(data) = &self.data else { return Ok(()) };
        let database = data.join("member/snap/db");
        let is_locked = OsFileSystem.is_locked(&database);
        if is_locked.map_err(|error| format!("{}: {error}", database.display()))? {
            return Ok(());
        }
        let remedy = "name a running member's directory, or pass snapshots with --before and --after";
        Err(format!("no etcd is running on {}; {remedy}", data.display()).into())
    }

    /// A failure is only a warning, because the replay can still show something.
    pub(super) fn dry_run(&self, settings: &MemberSettings, quota: Option<u64>) -> DryRun {
        let warn = |warning: String| DryRun {
            pause: None,
            warnings: vec![warning],
        };
        let Some(data) = &self.data else {
            return warn("the import's dry run needs --data-dir, and was not run".to_string());
        };
        let directories = SnapAndWalDirs::new(OsFileSystem, data, &self.wal);
        let compression = compression_within(settings.memory_budget, settings.value_compression);
        let mut bar = None;
        let mut progress = |bytes, total| {
            (bar.get_or_insert_with(|| Progress::of("checking", total))).set_position(bytes);
            ControlFlow::Continue(())
        };
        match ringd_conversion::dry_run(&directories, compression, &mut progress) {
            Ok(DryRunOutcome::Imports(found)) => DryRun {
                pause: Some(found.pause),
                warnings: sizing::warnings(&found, &MemoryBudget::on_this_machine(settings.memory_budget, 0), quota),
            },
            Ok(_) => warn("the import's dry run found no member to import; run `ringctl import --dry-run`".to_string()),
            Err(error) => warn(format!("the import's dry run failed: {error}")),
        }
    }
}

fn check_data_directory(data: &Path, wal: &Path) -> Result<()> {
    let name = data.display();
    fs::read_dir(data).map_err(|error| format!("{name}: {error}"))?;
    let directories = SnapAndWalDirs::new(OsFileSystem, data, wal);
    if directories.belongs_to_etcd()? {
        return Ok(());
    }
    let problem = if directories.page_file()?.is_some() {
        "is ringd's data directory; the trial compares ringd with an etcd member"
    } else {
        "is not etcd's data directory: it has no member/snap/db; pass the directory that contains member"
    };
    Err(format!("{name} {problem}").into())
}
