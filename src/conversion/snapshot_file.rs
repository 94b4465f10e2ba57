//! etcd's `.snap` files. Each holds a raft snapshot whose data is the v2 store, where etcd 3.5 keeps the membership.
//! etcd 3.5 and 3.6 ignore a snapshot record in the WAL that has no such file.

use super::directories::SnapAndWalDirs;
use super::error::{ConversionError, invalid};
use crate::limits::SNAPSHOT_FILE_BYTES_MAX;
use prost::Message;
use ringd_state_machine::state::legacy::{self, V2Store};
use ringd_state_machine::state::members::Members;
use ringd_storage::wal::{ConfState, Snapshot};
use ringd_wire_format::bounded;
use std::path::{Path, PathBuf};

/// `snappb.Snapshot`.
#[derive(Message)]
struct SnapshotFileEnvelope {
    /// The CRC-32C of `data`.
    #[prost(uint32, optional, tag = "1")]
    crc: Option<u32>,
    #[prost(bytes = "vec", tag = "2")]
    data: Vec<u8>,
}

/// `raftpb.Snapshot`.
#[derive(Message)]
struct RaftSnapshot {
    #[prost(bytes = "vec", tag = "1")]
    data: Vec<u8>,
    #[prost(message, required, tag = "2")]
    metadata: SnapshotMetadata,
}

/// `raftpb.SnapshotMetadata`.
#[derive(Message)]
struct SnapshotMetadata {
    /// An encoded `raftpb.ConfState`.
    #[prost(bytes = "vec", tag = "1")]
    conf_state: Vec<u8>,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
}

/// The contents of a `.snap` file.
pub(super) struct SnapshotFile {
    pub conf_state: ConfState,
    pub store: V2Store,
}

fn path(directory: &Path, snapshot: &Snapshot) -> PathBuf {
    directory.join(format!("{:016x}-{:016x}.snap", snapshot.term, snapshot.index))
}

/// Reads the file of a snapshot record, if there is one.
pub(super) fn read(directories: &SnapAndWalDirs, snapshot: &Snapshot) -> Result<Option<SnapshotFile>, ConversionError> {
    let path = path(&directories.snap, snapshot);
    let Some(bytes) = directories.files.read(&path, SNAPSHOT_FILE_BYTES_MAX + 1)? else {
        return Ok(None);
    };
    if bytes.len() as u64 > SNAPSHOT_FILE_BYTES_MAX {
        let problem = format!(
            "it is too large, because of keys of the v2 store, {}",
            legacy::V2_REMEDY
        );
        return Err(invalid(&path, problem));
    }
    let corrupt = |reason: &dyn std::fmt::Display| invalid(&path, format!("corrupt snapshot file: {reason}"));
    let envelope = bounded::decode::<SnapshotFileEnvelope>(&bytes[..]).map_err(|error| corrupt(&error))?;
    if envelope.crc != Some(crc32c::crc32c(&envelope.data)) {
        return Err(corrupt(&"crc mismatch"));
    }
    let found = bounded::decode::<RaftSnapshot>(&envelope.data[..]).map_err(|error| corrupt(&error))?;
    let conf_state = ConfState::decode(&found.metadata.conf_state).map_err(|error| corrupt(&error))?;
    let store = V2Store::decode(&found.data).map_err(|error| corrupt(&error))?;
    Ok(Some(SnapshotFile { conf_state, store }))
}

/// Writes the file for a snapshot record, without syncing it.
pub(super) fn write(
    directories: &SnapAndWalDirs,
    snapshot: &Snapshot,
    members: &Members,
) -> Result<(), ConversionError> {
    let mut conf_state = Vec::new();
    snapshot.conf_state.clone().unwrap_or_default().encode(&mut conf_state);
    let contents = RaftSnapshot {
        data: legacy::snapshot(members),
        metadata: SnapshotMetadata {
            conf_state,
            index: snapshot.index,
            term: snapshot.term,
        },
    };
    let data = contents.encode_to_vec();
    let crc = Some(crc32c::crc32c(&data));
    directories.files.write(
        &path(&directories.snap, snapshot),
        &SnapshotFileEnvelope { crc, data }.encode_to_vec(),
    )
}
