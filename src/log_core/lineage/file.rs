//! The file `member/snap/lineage`: a line of JSON, a line with its CRC-32C, and spaces up to the end of a block.
//!
//! An import or an export moves it aside with the other files, and earlier releases ignore it.

use super::standing::Claim;
use ringd_disk::buffer::{ALIGNMENT, AlignedBuffer};
use ringd_disk::disk::{Disk, DiskError, DiskOpOutcome, FileId, OpenMode, Operation};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};

pub const LINEAGE_FILE: &str = "lineage";
pub(crate) const TEMPORARY_LINEAGE_FILE: &str = "lineage.new";
const FORMAT: u32 = 1;
/// Far more than the URLs and IDs of any membership take.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// The I/O request ID of the writer, above those of the WAL and the page store.
pub(crate) const TOKEN: u64 = 1 << 32;

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct StoredLineage {
    pub claim: Claim,
    /// The founding members that had not run when this member adopted the lineage.
    pub awaited: Vec<u64>,
    pub last_move: Move,
    /// Why this member is outdated.
    pub outdated: Option<String>,
}

/// The last change of this member's peer URLs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Move {
    pub index: u64,
    /// The Unix time in milliseconds.
    pub time: u64,
    /// The URLs that the member has left in this move and in recent ones, the latest first.
    pub former_urls: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    format: u32,
    lineage: T,
}

/// Why startup cannot use the file.
#[derive(Debug, thiserror::Error)]
pub enum LineageFileError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{}: it has format {format}, which this release cannot read; run a later one", path.display())]
    Format { path: PathBuf, format: u32 },
}

impl StoredLineage {
    fn encode(&self) -> AlignedBuffer {
        let versioned = Versioned {
            format: FORMAT,
            lineage: self,
        };
        let json = serde_json::to_string(&versioned).expect("strings, numbers and lists have a JSON form");
        let text = format!("{json}\n{:08x}\n", crc32c::crc32c(json.as_bytes()));
        let mut buffer = AlignedBuffer::zeroed(text.len().next_multiple_of(ALIGNMENT));
        buffer.fill(b' ');
        buffer[..text.len()].copy_from_slice(text.as_bytes());
        buffer
    }

    /// Reads the file in `snap`. A member whose file is missing or corrupt learns the lineage again from its peers.
    pub(crate) fn read(disk: &mut impl Disk, snap: &Path) -> Result<StoredLineage, LineageFileError> {
        let path = snap.join(LINEAGE_FILE);
        let versioned = match read_file(disk, &path) {
            Err(error) if error.is_not_found() => return Ok(StoredLineage::default()),
            Err(error) if error.is_unreadable() => None,
            bytes => verified(&bytes?),
        };
        if let Some(format) = versioned
            .as_ref()
            .map(|file| file.format)
            .filter(|format| *format != FORMAT)
        {
            return Err(LineageFileError::Format { path, format });
        }
        let stored = versioned.and_then(|file| serde_json::from_value(file.lineage).ok());
        Ok(stored.unwrap_or_else(|| {
            tracing::warn!(path = %path.display(), "the lineage file is corrupt; starting without a lineage");
            StoredLineage::default()
        }))
    }

    /// Replaces the file in `snap`, durably.
    pub(crate) fn write(&self, disk: &mut impl Disk, snap: &Path) -> Result<(), DiskError> {
        disk.write_atomically(
            &snap.join(LINEAGE_FILE),
            &snap.join(TEMPORARY_LINEAGE_FILE),
            self.encode(),
        )?;
        let path = snap.to_path_buf();
        disk.call(Operation::SyncDirectory { path }).map(drop)
    }
}

fn read_file(disk: &mut impl Disk, path: &Path) -> Result<Vec<u8>, DiskError> {
    let (file, length) = disk.open(path, OpenMode::ReadOnly)?;
    let length = (length.clamp(1, FILE_BYTES_MAX) as usize).next_multiple_of(ALIGNMENT);
    let read = disk.read(file, 0, length);
    disk.call(Operation::Close { file })?;
    read.map(|(buffer, filled)| buffer[..filled].to_vec())
}

fn verified(bytes: &[u8]) -> Option<Versioned<serde_json::Value>> {
    let mut lines = str::from_utf8(bytes).ok()?.lines();
    let json = lines.next()?;
    let checksum = u32::from_str_radix(lines.next()?, 16).ok()?;
    serde_json::from_str(json)
        .ok()
        .filter(|_| checksum == crc32c::crc32c(json.as_bytes()))
}

/// Takes the steps of [`StoredLineage::write`] one at a time, since the log core never waits for the disk.
#[derive(Debug)]
pub(super) struct LineageWriter {
    snap: PathBuf,
    /// The operations that remain, as far as they are known.
    steps: VecDeque<Operation>,
    /// The contents, until the temporary file is open.
    buffer: Option<AlignedBuffer>,
    open_file: Option<FileId>,
    is_in_flight: bool,
}

impl LineageWriter {
    pub(super) fn new(snap: PathBuf) -> LineageWriter {
        LineageWriter {
            snap,
            steps: VecDeque::new(),
            buffer: None,
            open_file: None,
            is_in_flight: false,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        !self.is_in_flight && self.steps.is_empty()
    }

    /// Call it only while the writer is idle.
    pub(super) fn begin(&mut self, stored: &StoredLineage) {
        let path = self.snap.join(TEMPORARY_LINEAGE_FILE);
        self.buffer = Some(stored.encode());
        self.steps.push_back(Operation::Remove { path: path.clone() });
        self.steps.push_back(Operation::Open {
            path,
            mode: OpenMode::CreateNew,
        });
    }

    pub(super) fn submit(&mut self, disk: &mut impl Disk) {
        if !self.is_in_flight
            && let Some(operation) = self.steps.pop_front()
        {
            self.open_file.take_if(|_| matches!(operation, Operation::Close { .. }));
            self.is_in_flight = true;
            disk.submit(TOKEN, operation);
        }
    }

    /// After an error, the writer only closes the temporary file.
    pub(super) fn completed(&mut self, result: Result<DiskOpOutcome, DiskError>) -> Result<(), DiskError> {
        self.is_in_flight = false;
        match result {
            Ok(DiskOpOutcome::Opened { file, .. }) => {
                self.open_file = Some(file);
                self.steps.extend([
                    Operation::Write {
                        file,
                        offset: 0,
                        buffer: self.buffer.take().expect("a write opens one file"),
                        durable: false,
                    },
                    Operation::Sync { file },
                    Operation::Close { file },
                    Operation::Rename {
                        from: self.snap.join(TEMPORARY_LINEAGE_FILE),
                        to: self.snap.join(LINEAGE_FILE),
                    },
                    Operation::SyncDirectory {
                        path: self.snap.clone(),
                    },
                ]);
            }
            Ok(_) => {}
            // There was no temporary file to remove.
            Err(error) if error.is_not_found() && matches!(self.steps.front(), Some(Operation::Open { .. })) => {}
            Err(error) => {
                self.steps = self
                    .open_file
                    .map(|file| Operation::Close { file })
                    .into_iter()
                    .collect();
                return Err(error);
            }
        }
        Ok(())
    }
}
