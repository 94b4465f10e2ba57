//! Tests of the whole WAL on the fault-injecting disk.

mod capacity;
mod crash;
mod failed_syncs;
mod format;
mod purge;
mod recycle;
mod rules;
mod space;
mod tracker;
mod version;

use super::{
    AppendDurabilityTicket, Entry, Error, HardState, Metadata, Options, PersistedBatch, RecoveredWal, Writer, create,
    recover,
};
use bytes::Bytes;
use ringd_disk::disk::{Disk, DiskCompletion};
use ringd_disk::faulty::FaultyDisk;
use ringd_disk::medium::SeededRng;
use std::path::Path;
use std::time::Duration;

const DIRECTORY: &str = "/wal";
const METADATA: Metadata = Metadata {
    node_id: 0xabc,
    cluster_id: 0xdef,
};
const SEGMENT: u64 = 32 << 10;

fn options() -> Options {
    Options {
        segment_bytes: SEGMENT,
        ..Options::new(0x5eed, 100..100 + super::TOKENS)
    }
}

/// A writer on a faulty disk.
struct WalWriterFixture {
    disk: FaultyDisk,
    writer: Writer,
}

impl WalWriterFixture {
    fn new(disk: FaultyDisk, options: Options) -> WalWriterFixture {
        let mut disk = disk;
        let writer = create(&mut disk, Path::new(DIRECTORY), METADATA, options).unwrap();
        WalWriterFixture { disk, writer }
    }

    fn submit(&mut self) {
        let now = Duration::from_micros(self.disk.now());
        self.writer.submit(&mut self.disk, now);
    }

    /// Submits the writer's due operations and waits for the next completion.
    fn step(&mut self) -> Result<Vec<PersistedBatch>, Error> {
        self.submit();
        let mut completions: Vec<DiskCompletion> = Vec::new();
        if self.disk.in_flight() == 0 {
            let deadline = self.writer.deadline().map_or(0, |deadline| deadline.as_micros() as u64);
            self.disk.set_now(deadline.max(self.disk.now() + 1));
        }
        self.disk.wait(&mut completions);
        let mut persisted = Vec::new();
        for DiskCompletion { token, result } in completions {
            assert!(self.writer.owns(token));
            persisted.extend(self.writer.completed(token, result)?);
        }
        Ok(persisted)
    }

    /// Runs the writer until all appended records are durable.
    fn flush(&mut self) -> AppendDurabilityTicket {
        for _ in 0..10_000 {
            if self.writer.is_idle() {
                return self.writer.durable();
            }
            self.step().unwrap();
        }
        panic!("the WAL never becomes idle");
    }

    /// Runs until nothing is in flight and the next segment is preallocated.
    fn settle(&mut self) {
        for _ in 0..1000 {
            self.step().unwrap();
        }
        while self.writer.in_flight() > 0 {
            self.step().unwrap();
        }
        assert!(self.writer.is_idle());
    }

    fn put(&mut self, term: u64, index: u64, length: usize) -> AppendDurabilityTicket {
        self.writer.append([entry(term, index, length)], None)
    }

    fn put_all(&mut self, indexes: std::ops::RangeInclusive<u64>, length: usize) {
        for index in indexes {
            self.put(1, index, length);
        }
    }

    /// Writes each entry in a batch of its own.
    fn flush_each(&mut self, indexes: std::ops::RangeInclusive<u64>, length: usize) {
        for index in indexes {
            self.put(1, index, length);
            self.flush();
        }
    }

    fn segment_path(&self, position: usize) -> std::path::PathBuf {
        Path::new(DIRECTORY).join(self.writer.segments().nth(position).unwrap().file_name())
    }
}

/// An entry whose payload is determined by term and index, without zeros.
fn entry(term: u64, index: u64, length: usize) -> Entry {
    let mut random = SeededRng::new(term << 32 | index);
    let data: Vec<u8> = (0..length).map(|_| random.bits() as u8 | 1).collect();
    Entry {
        kind: 0,
        term,
        index,
        data: Bytes::from(data),
    }
}

fn reopen(disk: &mut FaultyDisk, after: u64) -> Result<RecoveredWal, Error> {
    recover(disk, Path::new(DIRECTORY), options(), after, 0)
}

fn state(term: u64, commit: u64) -> HardState {
    HardState { term, vote: 1, commit }
}
