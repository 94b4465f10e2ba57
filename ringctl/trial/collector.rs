//! Copies a running etcd's WAL segments before it purges them.
//!
//! A segment is copied once etcd has begun the next. Only the newest stays open, because an open file keeps its space
//! on etcd's disk.

use super::segment::{self, Segment};
use super::spool::{Spool, UnnamedFile};
use ringctl_output::temporary::path_of;
use ringd_storage::wal::SegmentName;
use std::error::Error;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;
use std::time::Duration;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// etcd purges every 30 seconds, and by default keeps five segments.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const COPY_BYTES: usize = 1 << 20;

pub(crate) struct Collector<'a> {
    directory: &'a Path,
    spool: &'a Spool,
    /// The size of etcd's database. The second snapshot and the page file will each need as much.
    database_bytes: u64,
    /// All copies, one after the other.
    copies: UnnamedFile,
    copied: Vec<Segment>,
    newest: Option<(SegmentName, File)>,
    /// The sequence number of the first segment that has not been opened.
    next: u64,
}

impl<'a> Collector<'a> {
    /// Begins with the segment that holds entry `index`.
    pub(super) fn new(directory: &'a Path, index: u64, spool: &'a Spool, database_bytes: u64) -> Result<Collector<'a>> {
        let names = segment::names(directory)?;
        Ok(Collector {
            directory,
            spool,
            database_bytes,
            copies: spool.create()?,
            copied: Vec::new(),
            newest: None,
            next: segment::names_from(&names, index)
                .first()
                .map_or(0, |name| name.sequence),
        })
    }

    /// Collects until it is dropped or fails.
    pub(super) async fn run(&mut self) -> Box<dyn Error> {
        loop {
            if let Err(error) = self.poll() {
                return error;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The WAL up to now. The segments can be read until the next call.
    pub(super) fn segments(&mut self) -> Result<Vec<Segment>> {
        self.poll()?;
        let mut segments = self.copied.clone();
        if let Some((name, file)) = &self.newest {
            segments.push(Segment::at(*name, path_of(file))?);
        }
        Ok(segments)
    }

    fn poll(&mut self) -> Result<()> {
        for name in segment::names(self.directory)? {
            if name.sequence < self.next {
                continue;
            }
            let path = self.directory.join(name.file_name());
            let file = match File::open(&path) {
                // etcd has just purged it, which shows later as a gap.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened.map_err(|error| format!("{}: {error}", path.display()))?,
            };
            self.next = name.sequence.saturating_add(1);
            if let Some((name, file)) = self.newest.replace((name, file)) {
                self.copy(name, file)?;
            }
        }
        Ok(())
    }

    fn copy(&mut self, name: SegmentName, mut file: File) -> Result<()> {
        let unreadable = |error| format!("{}: {error}", self.directory.join(name.file_name()).display());
        let offset = self.copies.length;
        let length = file.metadata().map_err(unreadable)?.len();
        // The entries of all copies will also be in the page file.
        self.spool.require(2 * (self.database_bytes + length) + offset)?;
        let mut buffer = vec![0; COPY_BYTES];
        while let count @ 1.. = file.read(&mut buffer).map_err(unreadable)? {
            self.copies.append(&buffer[..count])?;
        }
        self.copied.push(Segment {
            name,
            path: self.copies.path(),
            offset,
            length: self.copies.length - offset,
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn segments_from_the_index_on_outlive_their_purge() {
        let [wal, spool] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let spool = Spool::choose(Some(spool.path()), &[], 0).unwrap();
        let path = |sequence: u64| {
            let first_index = 10 * sequence;
            wal.path().join(SegmentName { sequence, first_index }.file_name())
        };
        let write = |sequence, text: &str| fs::write(path(sequence), text).unwrap();
        write(0, "too old");
        write(1, "one");
        write(2, "half");
        let mut collector = Collector::new(wal.path(), 19, &spool, 0).unwrap();
        collector.poll().unwrap();
        write(2, "half, and the rest");
        write(3, "three");
        (0..3).for_each(|sequence| fs::remove_file(path(sequence)).unwrap());
        let segments = collector.segments().unwrap();
        fs::remove_file(path(3)).unwrap();
        let texts = segments.iter().map(|segment| {
            let text = fs::read_to_string(&segment.path).unwrap();
            text[segment.offset as usize..][..segment.length as usize].to_string()
        });
        assert_eq!(Vec::from_iter(texts), ["one", "half, and the rest", "three"]);
    }
}
