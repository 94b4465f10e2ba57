//! What the member's volumes and files look like now, as opposed to what it loaded at startup.
//!
//! A disk may hang, so every inspection runs on a helper thread, and its caller waits for a limited time.

use crate::limits::diagnostics::FILE_INSPECTIONS_MAX;
use ringd_config::Config;
use ringd_config::cluster::has_log;
use ringd_config::parse::{self, CommandLineAction};
use ringd_config::security::TlsSettings;
use ringd_disk::file_system::FileSystem;
use ringd_log_core::boot::directory::snap_directory;
use ringd_reactor::disk::OsFileSystem;
use ringd_reactor::serve;
use ringd_tls::{ConnectedClient, TlsContext};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The paths of a member's directories and TLS files.
#[derive(Debug)]
pub struct MemberFiles {
    data_directory: PathBuf,
    wal_directory: PathBuf,
    forces_new_cluster: bool,
    /// The settings whose files a startup must be able to load.
    tls: Vec<TlsSettings>,
    /// Counts the inspections in flight, each of which holds a reference.
    inspections: Arc<()>,
}

/// The space of the file system that holds a directory.
pub(crate) struct VolumeUsage {
    /// `data` or `wal`.
    pub directory: &'static str,
    pub size_bytes: u64,
    pub available_bytes: u64,
}

impl MemberFiles {
    pub fn new(config: &Config) -> MemberFiles {
        // Loading a self-signed certificate would generate it.
        let is_required = |tls: &&TlsSettings| !tls.is_optional && tls.generated.is_none();
        let tls = [&config.tls.clients, &config.tls.peers].into_iter();
        MemberFiles {
            data_directory: config.directories.data.clone(),
            wal_directory: config.directories.wal.clone(),
            forces_new_cluster: config.bootstrap.force_new_cluster,
            tls: tls.filter(is_required).cloned().collect(),
            inspections: Arc::default(),
        }
    }

    /// `None` if the time is over, or too many earlier inspections still wait for the disk.
    pub(super) async fn inspect<T: Send + 'static>(
        self: Arc<Self>,
        timeout: Duration,
        look: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        if Arc::strong_count(&self.inspections) > FILE_INSPECTIONS_MAX {
            return None;
        }
        let counted = self.inspections.clone();
        let job = serve::run_long(move || {
            let _counted = counted;
            look(&self)
        });
        serve::timeout(timeout, job).await
    }

    /// The clients that are connected with a certificate, as the present CAs and CRL judge them.
    pub(super) async fn connected_clients(
        self: Arc<Self>,
        timeout: Duration,
        tls: Arc<TlsContext>,
    ) -> Option<Vec<ConnectedClient>> {
        if !tls.verifies_clients() {
            return Some(Vec::new());
        }
        self.inspect(timeout, move |_| tls.connected_clients()).await
    }

    pub(super) fn volumes(&self) -> Vec<VolumeUsage> {
        let directories = [("data", &self.data_directory), ("wal", &self.wal_directory)].into_iter();
        directories
            .filter_map(|(name, path)| volume_usage(name, path))
            .collect()
    }

    /// How many bytes of writes the free space can hold, if each is stored in the WAL and in the page file. `None` if
    /// no volume reports its space.
    pub(super) fn free_write_bytes(&self) -> Option<u64> {
        let snap_directory = snap_directory(&self.data_directory);
        let directories = [("data", &snap_directory), ("wal", &self.wal_directory)];
        let [data, wal] = directories.map(|(_, path)| path.metadata().ok().map(|status| status.dev()));
        let copies = if data == wal { 2 } else { 1 };
        let volumes = directories.iter().filter_map(|(name, path)| volume_usage(name, path));
        volumes.map(|volume| volume.available_bytes / copies).min()
    }

    /// Why a restart would fail, or would find no data.
    pub(super) fn problems(&self) -> Vec<String> {
        let errors = self.tls.iter().filter_map(|tls| TlsContext::open(tls).err());
        let mut problems = Vec::from_iter(errors.map(|error| error.to_string()));
        if !has_log(&self.wal_directory) {
            problems.push(format!("{} no longer has the WAL", self.wal_directory.display()));
        }
        for directory in [&self.data_directory, &self.wal_directory] {
            if has_no_inode(directory) {
                problems.push(format!("no file can be created in {}", directory.display()));
            }
        }
        problems.extend(self.config_file_problem().map(str::to_string));
        problems
    }

    /// Reads the config file again, if there is one. No error is quoted, because it may show the file's text.
    fn config_file_problem(&self) -> Option<&'static str> {
        let has_file = std::env::args_os().any(|argument| argument.to_string_lossy().contains("-config-file"));
        if !has_file && std::env::var_os("ETCD_CONFIG_FILE").is_none() {
            return None;
        }
        let config = match parse::read(std::env::args_os().skip(1), std::env::vars_os()) {
            Ok(CommandLineAction::Start(raw)) => Config::from_raw(raw).ok(),
            _ => None,
        };
        match config {
            None => Some("the config file is no longer valid; see ringd --check-config"),
            Some(config)
                if config.directories.data != self.data_directory || config.directories.wal != self.wal_directory =>
            {
                Some("the config file now names another data or WAL directory")
            }
            Some(config) if config.bootstrap.force_new_cluster && !self.forces_new_cluster => {
                Some("the config file now sets force-new-cluster")
            }
            Some(_) => None,
        }
    }
}

/// Tries to create a file that has no name, and so leaves no trace.
fn has_no_inode(directory: &Path) -> bool {
    let created = rustix::fs::open(
        directory,
        OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC,
        Mode::empty(),
    );
    matches!(created, Err(Errno::NOSPC | Errno::DQUOT))
}

fn volume_usage(directory: &'static str, path: &Path) -> Option<VolumeUsage> {
    let available_bytes = OsFileSystem.available_bytes(path).ok()?;
    let size_bytes = OsFileSystem.volume_bytes(path);
    // Some file systems, such as ramfs, report no size.
    (1..u64::MAX).contains(&size_bytes).then_some(VolumeUsage {
        directory,
        size_bytes,
        available_bytes,
    })
}
