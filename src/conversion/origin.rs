//! The marker file that shows that a member was imported from etcd, `member/snap/imported.json`.

use super::directories::{is_absent, write_file};
use super::error::{ConversionError, failed, invalid};
use crate::state::version::MinorVersion;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The name of the file in `member/snap` that marks a member as imported from etcd.
pub const IMPORTED_FILE: &str = "imported.json";
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct EtcdImportMarker {
    format: u32,
    /// The cluster version at the import, as `major.minor`.
    etcd_version: String,
}

/// The cluster version at which the member in `data_directory` was imported from etcd, or `None` if it was not.
pub fn imported_from(data_directory: &Path) -> Result<Option<MinorVersion>, ConversionError> {
    let path = data_directory.join("member").join("snap").join(IMPORTED_FILE);
    let text = match std::fs::read(&path) {
        Err(error) if is_absent(&error) => return Ok(None),
        read => read.map_err(failed("read", &path))?,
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

pub(super) fn write(directory: &Path, version: MinorVersion) -> Result<(), ConversionError> {
    let origin = EtcdImportMarker {
        format: FORMAT,
        etcd_version: version.short(),
    };
    let text = serde_json::to_string(&origin).expect("a number and a string are JSON") + "\n";
    write_file(&directory.join(IMPORTED_FILE), text.as_bytes())
}
