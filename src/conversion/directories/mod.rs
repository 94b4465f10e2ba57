//! The two directories that hold a member's files.

pub(super) mod layout;

use super::error::{ConversionError, failed};
use super::files::Files;
use ringd_config::cluster::CONVERSION_DIRECTORY;
use ringd_disk::buffer::ALIGNMENT;
use ringd_disk::file_system::FileSystem;
use ringd_disk::space::VolumeSpace;
use ringd_log_core::boot::database::{DatabaseKind, OLD_PAGE_FILE, PAGE_FILE};
use ringd_log_core::boot::file_names::is_snap_file;
use ringd_storage::wal::offline::is_created_by_ringd;
use ringd_storage::wal::{SegmentName, is_wal_file};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Disk space that an import or export requires beyond its estimate.
const SPACE_MARGIN_BYTES: u64 = 32 << 20;

/// Receives the bytes converted so far and an estimate of the total. `Break` abandons the import or export.
pub type Progress<'a> = &'a mut dyn FnMut(u64, u64) -> ControlFlow<()>;

/// A member's `member/snap` and WAL directories. They may be on different file systems.
#[derive(Clone, Debug)]
pub struct SnapAndWalDirs {
    pub(super) files: Files,
    pub(super) data: PathBuf,
    pub(super) snap: PathBuf,
    pub(super) wal: PathBuf,
}

impl SnapAndWalDirs {
    pub fn new(system: impl FileSystem + 'static, data_directory: &Path, wal_directory: &Path) -> SnapAndWalDirs {
        SnapAndWalDirs {
            files: Files {
                system: Arc::new(system),
                is_live: false,
            },
            data: data_directory.to_path_buf(),
            snap: data_directory.join("member").join("snap"),
            wal: wal_directory.to_path_buf(),
        }
    }

    /// The path of etcd's database, or of ringd's page file or guard file.
    pub fn database(&self) -> PathBuf {
        self.snap.join(PAGE_FILE)
    }

    pub(super) fn database_kind(&self) -> Result<DatabaseKind, ConversionError> {
        Ok(DatabaseKind::of(&mut self.files.system.disk(), &self.snap)?)
    }

    /// Whether `member/snap/db` is etcd's database.
    pub fn belongs_to_etcd(&self) -> Result<bool, ConversionError> {
        Ok(self.database_kind()? == DatabaseKind::Etcd)
    }

    /// Whether there is something to import: etcd's database, or etcd's WAL, from which it would rebuild a lost one.
    /// ringd's own WAL does not count: its page file may only be on a volume that is not mounted.
    pub fn needs_import(&self) -> Result<bool, ConversionError> {
        if self.files.exists(&self.database())? || self.files.exists(&self.snap.join(OLD_PAGE_FILE))? {
            return self.belongs_to_etcd();
        }
        let Some(last) = self.segments()?.pop() else {
            return Ok(false);
        };
        let head = self.files.read(&self.wal.join(last.file_name()), ALIGNMENT as u64)?;
        Ok(head.is_some_and(|head| !is_created_by_ringd(last, &head)))
    }

    /// Whether an import or export was begun and not cleaned up.
    pub fn has_interrupted_conversion(&self) -> bool {
        let staging = self.below(CONVERSION_DIRECTORY);
        (staging.both().iter()).any(|directory| self.files.exists(directory).unwrap_or(false))
    }

    /// The subdirectory `name` of both the snap and the WAL directory.
    pub(super) fn below(&self, name: &str) -> SnapAndWalDirs {
        SnapAndWalDirs {
            files: self.files.clone(),
            data: self.data.clone(),
            snap: self.snap.join(name),
            wal: self.wal.join(name),
        }
    }

    pub(super) fn both(&self) -> [&Path; 2] {
        [&self.snap, &self.wal]
    }

    /// The files that a server has written in each of [`Self::both`]. The others are the operator's.
    pub(super) fn member_files(&self) -> Result<[Vec<String>; 2], ConversionError> {
        let mut snap = self.files.files_in(&self.snap)?;
        snap.retain(|name| is_snap_file(name));
        let mut wal = self.files.files_in(&self.wal)?;
        wal.retain(|name| is_wal_file(name));
        Ok([snap, wal])
    }

    /// The WAL's segments, in order.
    pub(super) fn segments(&self) -> Result<Vec<SegmentName>, ConversionError> {
        let names = self.files.files_in(&self.wal)?;
        Ok(names.iter().filter_map(|name| SegmentName::parse(name)).collect())
    }

    /// Fails unless there is space for a database and for a WAL of these sizes. The latter includes the segment that
    /// the server preallocates when it starts.
    pub(super) fn check_space(&self, database_bytes: u64, wal_bytes: u64) -> Result<(), ConversionError> {
        let volumes = self.space([database_bytes, wal_bytes], [0, 0])?;
        Ok(volumes.iter().try_for_each(VolumeSpace::check)?)
    }

    /// The space on each volume, given the bytes that are needed and that will be freed in the two directories.
    pub(super) fn space(&self, needed: [u64; 2], freed: [u64; 2]) -> Result<Vec<VolumeSpace>, ConversionError> {
        let measure = |index: usize| {
            let directory = self.both()[index];
            // A dry run does not create a lost `member/snap`.
            let existing = directory
                .ancestors()
                .find(|path| self.files.exists(path).unwrap_or(true));
            let existing = existing.unwrap_or(directory);
            let available = self.files.system.available_bytes(existing);
            let available = available.map_err(failed("measure the free space of", directory))?;
            let space = VolumeSpace {
                directory: directory.to_path_buf(),
                needed: needed[index],
                available: available.saturating_add(freed[index]),
            };
            Ok::<_, ConversionError>((self.files.status(existing)?.device, space))
        };
        let (snap_device, mut snap) = measure(0)?;
        let (wal_device, wal) = measure(1)?;
        snap.needed += SPACE_MARGIN_BYTES;
        if snap_device != wal_device {
            return Ok(vec![snap, wal]);
        }
        snap.needed += wal.needed;
        snap.available = snap.available.saturating_add(freed[1]);
        Ok(vec![snap])
    }
}
