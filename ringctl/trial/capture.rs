//! The directory of `trial --keep`, which `replay` reads. `docs/internals/formats.md` describes its files.
//!
//! It is filled from the trial's unnamed files at the very end, so an interrupted trial leaves no data behind.

use super::arrivals::Arrivals;
use super::segment::Segment;
use super::spool::{Spool, UnnamedFile};
use super::traffic::Traffic;
use ringctl_output::temporary;
use serde::{Deserialize, Serialize};
use std::error::Error;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::ops::ControlFlow;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const FORMAT: u64 = 1;
/// This file is written last, so a capture without it is incomplete.
const DESCRIPTION: &str = "capture.json";
const SNAPSHOTS: [&str; 2] = ["before.db", "after.db"];
const TIMES: &str = "times";
const WAL: &str = "wal";
const COPY_BYTES: usize = 1 << 20;

#[derive(Deserialize)]
struct Versioned {
    format: u64,
}

#[derive(Clone, Deserialize, Serialize)]
pub struct Description {
    format: u64,
    pub etcd_version: String,
    /// The last entries whose effects the two snapshots have.
    pub indexes: [u64; 2],
    /// `None` if the member's metrics could not be read.
    pub traffic: Option<Traffic>,
}

impl Description {
    pub(super) fn new(etcd_version: String, indexes: [u64; 2], traffic: Option<Traffic>) -> Description {
        Description {
            format: FORMAT,
            etcd_version,
            indexes,
            traffic,
        }
    }
}

/// A complete capture.
#[derive(Clone)]
pub struct Capture {
    pub directory: PathBuf,
    pub description: Description,
}

impl Capture {
    pub fn open(directory: &Path) -> Result<Capture> {
        let path = directory.join(DESCRIPTION);
        let name = path.display();
        let text = fs::read(&path).map_err(|error| match error.kind() {
            ErrorKind::NotFound | ErrorKind::NotADirectory => format!(
                "{} is not a complete capture: it has no {DESCRIPTION}; `ringctl trial --keep` makes one",
                directory.display()
            ),
            _ => format!("{name}: {error}"),
        })?;
        let text = ringd_config::input::text(&text).map_err(|error| format!("{name}: {error}"))?;
        let corrupt = |error| format!("{name} is corrupt: {error}");
        let Versioned { format } = serde_json::from_str(&text).map_err(corrupt)?;
        if format != FORMAT {
            return Err(format!("{name} has the format {format}, which needs a later ringctl").into());
        }
        Ok(Capture {
            directory: directory.to_path_buf(),
            description: serde_json::from_str(&text).map_err(corrupt)?,
        })
    }

    pub fn snapshots(&self) -> [PathBuf; 2] {
        SNAPSHOTS.map(|name| self.directory.join(name))
    }

    pub fn wal(&self) -> PathBuf {
        self.directory.join(WAL)
    }

    pub fn times(&self) -> PathBuf {
        self.directory.join(TIMES)
    }

    pub fn arrivals(&self) -> io::Result<Arrivals<BufReader<File>>> {
        Ok(Arrivals::new(BufReader::new(File::open(self.times())?)))
    }
}

/// The files and the description that a trial keeps.
pub(super) struct Contents<'a> {
    pub snapshots: &'a [UnnamedFile; 2],
    pub segments: &'a [Segment],
    pub times: &'a UnnamedFile,
    pub description: Description,
}

/// An empty, private directory for a capture. Unless it is filled, it is left as it was found.
pub(super) struct CaptureTarget {
    directory: PathBuf,
    spool: Spool,
}

impl CaptureTarget {
    /// Checks, before the trial spends its time, that the directory can take `needed` bytes. `etcd` are the member's
    /// directories.
    pub(super) fn check(directory: &Path, etcd: &[&Path], needed: u64) -> Result<CaptureTarget> {
        let name = directory.display();
        let absolute = std::path::absolute(directory)?;
        let existing = match fs::read_dir(directory).map(|mut entries| entries.next().is_none()) {
            Ok(true) => directory,
            Ok(false) => return Err(format!("{name} is not empty; name a new directory with --keep").into()),
            Err(error) if error.kind() == ErrorKind::NotFound => absolute.parent().unwrap_or(directory),
            Err(error) => return Err(format!("{name}: {error}; name a new directory with --keep").into()),
        };
        Ok(CaptureTarget {
            directory: directory.to_path_buf(),
            spool: Spool::examine(existing, "--keep", etcd, needed)?,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.directory
    }

    pub(super) fn fill(&self, contents: &Contents<'_>) -> Result<()> {
        let files = contents.snapshots.iter().chain([contents.times]);
        let lengths = (files.map(|file| file.length)).chain(contents.segments.iter().map(|segment| segment.length));
        self.spool.require(lengths.sum())?;
        let failed = |error| format!("failed to keep the capture in {}: {error}", self.directory.display());
        let wal = self.directory.join(WAL);
        let is_new = !self.directory.exists();
        let private = |path: &Path, may_exist| DirBuilder::new().recursive(may_exist).mode(0o700).create(path);
        private(&self.directory, true).map_err(failed)?;
        fs::set_permissions(&self.directory, Permissions::from_mode(0o700)).map_err(failed)?;
        // This fails if another trial has filled the directory meanwhile, whose files must then stay.
        private(&wal, false).map_err(failed)?;
        let written = self.write(contents);
        if written.is_err() {
            // A file that cannot be removed is still private, and the error names the directory.
            let _ = fs::remove_dir_all(&wal);
            for name in SNAPSHOTS.into_iter().chain([TIMES, DESCRIPTION]) {
                let _ = fs::remove_file(self.directory.join(name));
            }
            if is_new {
                let _ = fs::remove_dir(&self.directory);
            }
        }
        Ok(written.map_err(failed)?)
    }

    fn write(&self, contents: &Contents<'_>) -> io::Result<()> {
        let files = SNAPSHOTS.into_iter().zip(contents.snapshots);
        for (name, file) in files.chain([(TIMES, contents.times)]) {
            copy(File::open(file.path())?, &self.directory.join(name))?;
        }
        let wal = self.directory.join(WAL);
        for (number, segment) in (1..).zip(contents.segments) {
            // Most of the last segment is preallocated.
            let end = (number == contents.segments.len())
                .then(|| segment.read(None, true, |_| ControlFlow::<()>::Continue(())));
            let length = match end {
                Some(Ok(ControlFlow::Continue(end))) => end.offset,
                _ => segment.length,
            };
            let mut file = File::open(&segment.path)?;
            file.seek(SeekFrom::Start(segment.offset))?;
            copy(file.take(length), &wal.join(segment.name.file_name()))?;
        }
        File::open(wal)?.sync_all()?;
        let description = serde_json::to_string_pretty(&contents.description)? + "\n";
        copy(description.as_bytes(), &self.directory.join(DESCRIPTION))?;
        File::open(&self.directory)?.sync_all()
    }
}

fn copy(mut source: impl Read, path: &Path) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    let mut buffer = vec![0; COPY_BYTES];
    let mut length = 0;
    while let count @ 1.. = source.read(&mut buffer)? {
        temporary::append(&mut file, length, &buffer[..count])?;
        length += count as u64;
    }
    file.sync_all()
}
