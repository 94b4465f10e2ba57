//! The marker file that shows that a member was imported from etcd, `member/snap/imported.json`.

use super::directories::SnapAndWalDirs;
use super::error::{ConversionError, invalid};
use crate::limits::JSON_FILE_BYTES_MAX;
use ringd_disk::file_system::FileSystem;
use ringd_log_core::boot::file_names::IMPORTED_FILE;
use ringd_state_machine::state::version::MinorVersion;
use serde::{Deserialize, Serialize};
use std::path::Path;

const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct EtcdImportMarker {
    format: u32,
    /// The cluster version at the import, as `major.minor`.
    etcd_version: String,
}

/// The cluster version at which the member in `data_directory` was imported from etcd, or `None` if it was not.
pub fn imported_from(
    system: impl FileSystem + 'static,
    data_directory: &Path,
) -> Result<Option<MinorVersion>, ConversionError> {
    let SnapAndWalDirs { files, snap, .. } = SnapAndWalDirs::new(system, data_directory, data_directory);
    let path = snap.join(IMPORTED_FILE);
    let Some(text) = files.read(&path, JSON_FILE_BYTES_MAX)? else {
        return Ok(None);
    };
    let origin: EtcdImportMarker = serde_json::from_slice(&text).map_err(|error| invalid(&path, error))?;
    if origin.format != FORMAT {
        let problem = format!("it has format {}, this program reads format {FORMAT}", origin.format);
        return Err(invalid(&path, problem));
    }
    match MinorVersion::parse_short(&origin.etcd_version) {
        Some(version) => Ok(Some(version)),
        None => Err(invalid(&path, format!("{:?} is not a version", origin.etcd_version))),
    }
}

pub(super) fn write(directories: &SnapAndWalDirs, version: MinorVersion) -> Result<(), ConversionError> {
    let origin = EtcdImportMarker {
        format: FORMAT,
        etcd_version: version.short(),
    };
    let text = serde_json::to_string(&origin).expect("a number and a string are JSON") + "\n";
    directories
        .files
        .write(&directories.snap.join(IMPORTED_FILE), text.as_bytes())
}
