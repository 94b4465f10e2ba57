//! The times at which entries appear in a running member's WAL, which itself records none.
//!
//! A thread reads the end of the WAL at short intervals. Whenever it finds new entries, it writes a line with the last
//! index and the times of the previous look and of this one, in microseconds since its start.

use super::segment;
use super::spool::UnnamedFile;
use ringd_storage::wal::raw::{FRAME_HEADER, FrameReadResult, RecordKind, claimed_length, read_frame};
use ringd_storage::wal::{Entry, SegmentName};
use std::error::Error;
use std::fs::File;
use std::io::{self, BufRead, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The reading position in a growing WAL.
struct Tail {
    directory: PathBuf,
    name: SegmentName,
    file: File,
    offset: u64,
    frame: Vec<u8>,
    last_index: u64,
}

impl Tail {
    fn open(directory: &Path) -> Result<Tail> {
        let name = segment::names(directory)?.pop();
        let name = name.ok_or_else(|| format!("{} holds no WAL segment", directory.display()))?;
        Ok(Tail {
            directory: directory.to_path_buf(),
            name,
            file: File::open(directory.join(name.file_name()))?,
            offset: 0,
            frame: Vec::new(),
            last_index: 0,
        })
    }

    /// Reads all that has been written. The result is the highest index so far, so an entry that replaces another one
    /// keeps that one's time.
    fn catch_up(&mut self) -> Result<u64> {
        loop {
            // etcd completes a segment before it names the next, so this order misses no record.
            let names = segment::names(&self.directory)?;
            while self.read_record()? {}
            let Some(next) = names.into_iter().find(|name| name.sequence > self.name.sequence) else {
                return Ok(self.last_index);
            };
            self.name = next;
            match File::open(self.directory.join(next.file_name())) {
                // etcd has just purged it, which the trial reports as a gap.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                opened => (self.file, self.offset) = (opened?, 0),
            }
        }
    }

    /// Returns false at the end, and at a record that etcd is still writing.
    fn read_record(&mut self) -> io::Result<bool> {
        let mut header = [0; FRAME_HEADER];
        if self.file.read_at(&mut header, self.offset)? < FRAME_HEADER || header == [0; FRAME_HEADER] {
            return Ok(false);
        }
        let left = self.file.metadata()?.len().saturating_sub(self.offset);
        let Some(length) = claimed_length(&header, 0).filter(|length| *length <= left) else {
            return Ok(false);
        };
        self.frame.resize(length as usize, 0);
        let count = self.file.read_at(&mut self.frame, self.offset)?;
        let FrameReadResult::Record { record, .. } = read_frame(&self.frame[..count], 0) else {
            return Ok(false);
        };
        if record.kind == RecordKind::Entry as u64 {
            let Ok(entry) = Entry::decode(record.data) else {
                return Ok(false);
            };
            self.last_index = self.last_index.max(entry.index);
        }
        self.offset += length;
        Ok(true)
    }

    fn record(mut self, mut file: UnnamedFile, stop: &mpsc::Receiver<()>) -> Result<UnnamedFile> {
        let start = Instant::now();
        let mut previous = 0;
        file.append(format!("{} 0 0\n", self.last_index).as_bytes())?;
        loop {
            let is_last = stop.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout);
            let known = self.last_index;
            let index = self.catch_up()?;
            let now = start.elapsed().as_micros();
            if index > known {
                file.append(format!("{index} {previous} {now}\n").as_bytes())?;
            }
            if is_last {
                return Ok(file);
            }
            previous = now;
        }
    }
}

/// Records arrivals until it is finished or dropped.
pub(super) struct ArrivalRecorder {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<std::result::Result<UnnamedFile, String>>,
}

impl ArrivalRecorder {
    pub(super) fn start(wal: &Path, file: UnnamedFile) -> Result<ArrivalRecorder> {
        let mut tail = Tail::open(wal)?;
        tail.catch_up()?;
        let (stop, stopped) = mpsc::channel();
        let record = move || tail.record(file, &stopped).map_err(|error| error.to_string());
        let thread = thread::Builder::new().spawn(record)?;
        Ok(ArrivalRecorder { stop, thread })
    }

    pub(super) fn finish(self) -> Result<UnnamedFile> {
        drop(self.stop);
        let recorded = self
            .thread
            .join()
            .map_err(|_| "the thread that times entries has failed")?;
        Ok(recorded.map_err(|error| format!("failed to time the entries: {error}"))?)
    }
}

/// One line: the entries up to `index` that no earlier line has appeared between two times.
#[derive(Clone, Copy, Default)]
struct Arrival {
    index: u64,
    from: u64,
    to: u64,
}

/// Reads the recorded times, in the order of the entries.
pub struct Arrivals<R> {
    lines: io::Lines<R>,
    previous_index: u64,
    current: Arrival,
}

impl<R: BufRead> Arrivals<R> {
    pub(crate) fn new(reader: R) -> Arrivals<R> {
        Arrivals {
            lines: reader.lines(),
            previous_index: 0,
            current: Arrival::default(),
        }
    }

    /// The entries of one line are spread evenly over its interval, so that the polls make no bursts.
    pub fn time_of(&mut self, index: u64) -> Result<Duration> {
        while self.current.index < index {
            let line = self
                .lines
                .next()
                .ok_or_else(|| format!("entry {index} has no time"))??;
            let numbers = line.split_whitespace().map(|word| word.parse().ok());
            let arrival = match numbers.collect::<Option<Vec<u64>>>().as_deref() {
                Some(&[index, from, to]) if index >= self.current.index && (self.current.to..=to).contains(&from) => {
                    Arrival { index, from, to }
                }
                _ => return Err(format!("the line after that of entry {} is corrupt", self.current.index).into()),
            };
            self.previous_index = std::mem::replace(&mut self.current, arrival).index;
        }
        let Arrival { index: last, from, to } = self.current;
        let share = index.saturating_sub(self.previous_index) as f64 / (last - self.previous_index).max(1) as f64;
        let later = ((to - from) as f64 * share) as u64;
        Ok(Duration::from_micros(from.saturating_add(later)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_storage::wal::offline::SegmentWriter;
    use ringd_storage::wal::{HardState, Metadata};
    use std::fs;

    fn segment(sequence: u64, indexes: &[u64]) -> (String, Vec<u8>) {
        let name = SegmentName {
            sequence,
            first_index: 0,
        };
        let mut bytes = Vec::new();
        let mut writer =
            SegmentWriter::begin(&mut bytes, name, 0, &Metadata::default(), &HardState::default(), 7).unwrap();
        for &index in indexes {
            let entry = Entry {
                index,
                data: vec![1; 100].into(),
                ..Entry::default()
            };
            writer.entry(&entry).unwrap();
        }
        (name.file_name(), bytes)
    }

    #[test]
    fn tail_waits_for_a_whole_record_and_follows_into_later_segments() {
        let wal = tempfile::tempdir().unwrap();
        let write = |(name, bytes): (String, Vec<u8>), missing: usize| {
            fs::write(wal.path().join(name), &bytes[..bytes.len() - missing]).unwrap();
        };
        write(segment(0, &[1, 2]), 50);
        let mut tail = Tail::open(wal.path()).unwrap();
        assert_eq!(tail.catch_up().unwrap(), 1);
        write(segment(0, &[1, 2]), 0);
        assert_eq!(tail.catch_up().unwrap(), 2);
        write(segment(0, &[1, 2, 3, 4, 5, 6]), 0);
        write(segment(1, &[3]), 0);
        assert_eq!(tail.catch_up().unwrap(), 6);
        write(segment(2, &[4, 5, 6, 7]), 0);
        assert_eq!(tail.catch_up().unwrap(), 7);
    }

    #[test]
    fn entries_of_one_poll_are_spread_over_its_interval() {
        let mut arrivals = Arrivals::new("10 0 0\r\n14 1000 3000\r\n15 9000 9500\r\n".as_bytes());
        let times = [9, 11, 12, 14, 15].map(|index| arrivals.time_of(index).unwrap().as_micros());
        assert_eq!(times, [0, 1500, 2000, 3000, 9500]);
        assert_eq!(arrivals.time_of(16).unwrap_err().to_string(), "entry 16 has no time");
    }

    #[test]
    fn line_that_goes_back_or_lacks_a_number_is_corrupt() {
        for line in ["9 5 6", "11 6 5", "11 1 9", "11 5", "11 5 x"] {
            let text = format!("10 0 2\n{line}\n");
            let error = Arrivals::new(text.as_bytes()).time_of(11).unwrap_err();
            assert!(error.to_string().contains("corrupt"), "{line}");
        }
    }
}
