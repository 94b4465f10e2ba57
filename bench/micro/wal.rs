//! WAL encoding: 300-byte entries are gathered, framed, checksummed and written as one batch to a disk that discards
//! them; reported per entry. `batch-1` and `batch-64` differ in the entries per batch.

use super::clock::ThreadTime;
use bytes::Bytes;
use criterion::{BenchmarkId, Criterion, Throughput};
use ringd_disk::disk::{Disk, DiskCompletion, DiskOpOutcome, Operation};
use ringd_disk::memory::MemoryDisk;
use ringd_storage::wal::{Entry, HardState, Metadata, Options, Writer, create};
use std::path::Path;
use std::time::Duration;

const ENTRY_BYTES: usize = 300;

/// Discards writes, and passes all other operations to an in-memory disk.
struct DiscardingDisk {
    rest: MemoryDisk,
    written: Vec<DiskCompletion>,
}

impl Disk for DiscardingDisk {
    fn submit(&mut self, token: u64, operation: Operation) {
        match operation {
            Operation::Write { buffer, .. } => self.written.push(DiskCompletion {
                token,
                result: Ok(DiskOpOutcome::Written { buffer }),
            }),
            other => self.rest.submit(token, other),
        }
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        completions.append(&mut self.written);
        self.rest.poll(completions);
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.poll(completions);
    }
}

struct WalFixture {
    disk: DiscardingDisk,
    writer: Writer,
    completions: Vec<DiskCompletion>,
}

impl WalFixture {
    fn new() -> WalFixture {
        let mut disk = DiscardingDisk {
            rest: MemoryDisk::new(),
            written: Vec::new(),
        };
        let options = Options::new(0x5eed, 0..ringd_storage::wal::TOKENS);
        let writer = create(&mut disk, Path::new("/wal"), Metadata::default(), options).expect("a new log");
        WalFixture {
            disk,
            writer,
            completions: Vec::new(),
        }
    }

    /// Appends the entries and waits until the disk reports them durable. Full WAL segments are released.
    fn append(&mut self, entries: &[Entry]) {
        let commit = self.writer.last_index();
        let state = HardState {
            term: 1,
            vote: 1,
            commit,
        };
        let ticket = self.writer.append(entries.iter().cloned(), Some(&state));
        self.writer.release_to(commit, commit);
        while self.writer.durable() < ticket {
            self.writer.submit(&mut self.disk, Duration::from_secs(1));
            self.disk.poll(&mut self.completions);
            for DiskCompletion { token, result } in self.completions.drain(..) {
                self.writer.completed(token, result).expect("a disk without faults");
            }
        }
    }
}

pub fn bench(criterion: &mut Criterion<ThreadTime>) {
    let mut group = criterion.benchmark_group("wal");
    let data = Bytes::from(vec![b'v'; ENTRY_BYTES]);
    for length in [1, 64] {
        let mut log = WalFixture::new();
        group.throughput(Throughput::Elements(length));
        group.bench_function(BenchmarkId::from_parameter(format!("batch-{length}")), |bencher| {
            bencher.iter(|| {
                let first = log.writer.last_index() + 1;
                let entries: Vec<Entry> = (first..first + length)
                    .map(|index| Entry {
                        kind: 0,
                        term: 1,
                        index,
                        data: data.clone(),
                    })
                    .collect();
                log.append(&entries);
            });
        });
    }
    group.finish();
}
