//! WAL segments, in etcd's directory or copied. They are read without a lock, which would stop etcd's purging.

use ringd_storage::wal::offline::{SegmentEnd, SegmentError, SegmentReader};
use ringd_storage::wal::{SegmentName, WalRecordPayload};
use std::error::Error;
use std::fs::{self, File};
use std::io::{Seek, SeekFrom};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

/// A segment, as a part of a file.
#[derive(Clone)]
pub struct Segment {
    pub(crate) name: SegmentName,
    pub(crate) path: PathBuf,
    pub(crate) offset: u64,
    pub length: u64,
}

impl Segment {
    /// The segment that is the whole file at `path`.
    pub(super) fn at(name: SegmentName, path: PathBuf) -> Result<Segment> {
        let found = fs::metadata(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Segment {
            name,
            path,
            offset: 0,
            length: found.len(),
        })
    }

    /// Visits the records until `visit` breaks. What follows is then not validated, since etcd may be writing there.
    pub(super) fn read<B>(
        &self,
        previous_crc: Option<u32>,
        is_last: bool,
        mut visit: impl FnMut(WalRecordPayload) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B, SegmentEnd>, SegmentError> {
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(self.offset))?;
        let mut stop = None;
        let end = SegmentReader::new(file, self.length).read(self.name, previous_crc, is_last, |record| {
            stop = visit(record).break_value();
            if stop.is_some() { Err(String::new()) } else { Ok(()) }
        });
        match stop {
            Some(value) => Ok(ControlFlow::Break(value)),
            None => end.map(ControlFlow::Continue),
        }
    }

    pub(super) fn describe(&self, error: &SegmentError) -> String {
        format!("failed to read the WAL segment {}: {error}", self.name.file_name())
    }
}

/// The names of the segments in a directory, in order.
pub(super) fn names(directory: &Path) -> Result<Vec<SegmentName>> {
    let unreadable = |error| format!("{}: {error}", directory.display());
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).map_err(unreadable)? {
        names.extend(
            entry
                .map_err(unreadable)?
                .file_name()
                .to_str()
                .and_then(SegmentName::parse),
        );
    }
    names.sort();
    Ok(names)
}

/// The names from the segment that holds entry `index` on; all of them if the WAL begins later.
pub(super) fn names_from(names: &[SegmentName], index: u64) -> &[SegmentName] {
    &names[names.iter().rposition(|name| name.first_index <= index).unwrap_or(0)..]
}

/// The segments of a directory, from the one that holds entry `index` on.
pub fn from_index(directory: &Path, index: u64) -> Result<Vec<Segment>> {
    let names = names(directory)?;
    let needed = names_from(&names, index).iter();
    needed
        .map(|name| Segment::at(*name, directory.join(name.file_name())))
        .collect()
}
