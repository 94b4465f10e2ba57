//! Crashes random WALs at every step: recovery must return a prefix of the appends that includes all acknowledged ones.

use super::*;
use crate::wal::record::{ConfState, Snapshot};
use rustix::io::Errno;

/// An appended record.
#[derive(Clone, Debug, PartialEq)]
enum AppendedWalRecord {
    Entry(Entry),
    State(HardState),
    Snapshot(Snapshot),
}

/// The expected contents of a WAL after some records.
#[derive(Clone, Debug, Default, PartialEq)]
struct ExpectedWalState {
    entries: Vec<Entry>,
    hard_state: HardState,
    snapshots: Vec<Snapshot>,
}

impl ExpectedWalState {
    fn take(&mut self, record: &AppendedWalRecord) {
        match record {
            AppendedWalRecord::Entry(entry) => {
                self.entries.truncate(entry.index as usize - 1);
                self.entries.push(entry.clone());
            }
            AppendedWalRecord::State(state) => self.hard_state = *state,
            AppendedWalRecord::Snapshot(snapshot) => self.snapshots.push(snapshot.clone()),
        }
    }

    /// Whether `recovered` matches this model.
    fn is(&self, recovered: &RecoveredWal) -> bool {
        let after = recovered.entries_after as usize;
        let snapshots: Vec<&Snapshot> = self
            .snapshots
            .iter()
            .filter(|snapshot| snapshot.index <= self.hard_state.commit)
            .collect();
        let read: Vec<&Snapshot> = recovered
            .snapshots
            .iter()
            .filter(|snapshot| snapshot.index > 0)
            .collect();
        self.hard_state == recovered.hard_state
            && self.entries.get(after..) == Some(&recovered.entries)
            && snapshots.ends_with(&read)
    }
}

/// A test run that records what was appended and what was acknowledged.
struct CrashTestRun {
    harness: WalWriterFixture,
    random: SeededRng,
    records: Vec<AppendedWalRecord>,
    /// For each sync ticket, in issue order, how many records are durable once it completes.
    tickets: Vec<usize>,
    /// Records known to be durable.
    acknowledged: usize,
    model: ExpectedWalState,
    applied: u64,
    options: Options,
}

impl CrashTestRun {
    fn new(seed: u64, options: Options) -> CrashTestRun {
        let mut disk = FaultyDisk::new(seed);
        disk.set_delay_us(1..400);
        CrashTestRun {
            harness: WalWriterFixture::new(disk, options.clone()),
            random: SeededRng::new(seed),
            records: Vec::new(),
            tickets: vec![0],
            acknowledged: 0,
            model: ExpectedWalState::default(),
            applied: 0,
            options,
        }
    }

    fn append(&mut self) {
        let mut records = Vec::new();
        let last = self.model.entries.len() as u64;
        let durable = self.durable_model();
        let commit = self.model.hard_state.commit.max(durable.hard_state.commit);
        let first = match self.random.below(6) {
            0 => commit + 1 + self.random.below(last - commit + 1),
            _ => last + 1,
        };
        let term = self.model.hard_state.term + u64::from(first <= last);
        let mut entries = Vec::new();
        for index in first..first + self.random.below(4) {
            let length = match self.random.below(8) {
                0 => 0,
                1 => self.random.below(6000),
                _ => self.random.below(200),
            };
            entries.push(entry(term.max(1), index, length as usize));
        }
        records.extend(entries.iter().cloned().map(AppendedWalRecord::Entry));
        let mut hard_state = None;
        if !entries.is_empty() || self.random.coin() {
            let last = entries.last().map_or(last, |entry| entry.index);
            let state = HardState {
                term: term.max(1),
                vote: 1 + self.random.below(3),
                commit: commit + self.random.below(last - commit + 1),
            };
            hard_state = Some(state);
            records.push(AppendedWalRecord::State(state));
        }
        let ticket = self.harness.writer.append(entries.iter().cloned(), hard_state.as_ref());
        self.note(ticket, records);
        if self.random.below(10) == 0 {
            self.checkpoint();
        }
    }

    /// Imitates a checkpoint: writes a snapshot record and releases the WAL up to it.
    fn checkpoint(&mut self) {
        let durable = self.durable_model();
        let index = durable.hard_state.commit.min(durable.entries.len() as u64);
        if index <= self.applied {
            return;
        }
        self.applied = index;
        let conf_state = Some(ConfState {
            voters: vec![1],
            ..ConfState::default()
        });
        let snapshot = Snapshot {
            index,
            term: durable.entries[index as usize - 1].term,
            conf_state,
        };
        let ticket = self.harness.writer.save_snapshot(&snapshot);
        self.note(ticket, vec![AppendedWalRecord::Snapshot(snapshot)]);
        self.harness.writer.release_to(index, u64::MAX);
    }

    fn note(&mut self, ticket: AppendDurabilityTicket, records: Vec<AppendedWalRecord>) {
        for record in records {
            self.model.take(&record);
            self.records.push(record);
        }
        self.tickets.resize(ticket.0 as usize + 1, self.records.len());
    }

    fn durable_model(&self) -> ExpectedWalState {
        let mut model = ExpectedWalState::default();
        self.records[..self.acknowledged]
            .iter()
            .for_each(|record| model.take(record));
        model
    }

    fn step(&mut self) {
        for persisted in self.harness.step().unwrap() {
            let records = self.tickets[persisted.through.0 as usize];
            assert!(records >= self.acknowledged);
            self.acknowledged = records;
        }
    }

    /// Recovers from `disk` and finds how many records survived: at least those acknowledged.
    fn recover(&self, disk: &mut FaultyDisk) -> Result<(RecoveredWal, usize), String> {
        let recovered = recover(disk, Path::new(DIRECTORY), self.options.clone(), self.applied, 0);
        let recovered = recovered.map_err(|error| error.to_string())?;
        let mut model = self.durable_model();
        for survived in self.acknowledged..=self.records.len() {
            if model.is(&recovered) {
                return Ok((recovered, survived));
            }
            if let Some(record) = self.records.get(survived) {
                model.take(record);
            }
        }
        Err(format!(
            "no prefix of the {} records with the first {}",
            self.records.len(),
            self.acknowledged
        ))
    }

    /// Simulates `cuts` crashes at this point; each recovery must itself survive the next power loss.
    fn check_crashes(&mut self, cuts: u64) -> Result<(), String> {
        for _ in 0..cuts {
            let mut disk = self.harness.disk.clone();
            if self.random.below(3) == 0 {
                disk.kill(self.random.bits());
            } else {
                disk.power_cut(self.random.bits());
            }
            if self.random.below(3) == 0 {
                // Crash during recovery too.
                disk.set_delay_us(1..10);
                let mut again = disk.clone();
                again.add_fault(ringd_disk::faulty::DiskFaultRule {
                    operation: "",
                    path: String::new(),
                    skip: self.random.below(40),
                    times: u64::MAX,
                    errno: Errno::IO,
                });
                let _ = self.recover(&mut again);
                again.clear_faults();
                if self.random.coin() {
                    again.power_cut(self.random.bits());
                } else {
                    again.kill(self.random.bits());
                }
                disk = again;
            }
            let (_, survived) = self.recover(&mut disk)?;
            disk.power_cut(self.random.bits());
            let (_, still) = self.recover(&mut disk)?;
            if still < survived {
                return Err(format!("{survived} records were recovered, {still} of them again"));
            }
        }
        Ok(())
    }

    /// Restarts after power loss or a kill.
    fn restart(&mut self) -> Result<(), String> {
        let mut disk = self.harness.disk.clone();
        if self.random.coin() {
            disk.power_cut(self.random.bits());
        } else {
            disk.kill(self.random.bits());
        }
        let (recovered, survived) = self.recover(&mut disk)?;
        self.harness = WalWriterFixture {
            disk,
            writer: recovered.writer,
        };
        self.records.truncate(survived);
        self.tickets = vec![survived];
        self.acknowledged = survived;
        self.model = self.durable_model();
        Ok(())
    }
}

/// Runs one seed and returns the number of segment rotations.
fn run(seed: u64, options: Options, syncs_lie: bool) -> Result<u64, String> {
    let mut run = CrashTestRun::new(seed, options);
    run.harness.disk.set_syncs_lie(syncs_lie);
    for step in 0..120 {
        for _ in 0..run.random.below(4) {
            run.append();
        }
        run.harness.submit();
        run.check_crashes(1)
            .map_err(|error| format!("seed {seed}, step {step}: {error}"))?;
        run.step();
        if run.random.below(40) == 0 {
            run.restart()
                .map_err(|error| format!("seed {seed}, restart at {step}: {error}"))?;
        }
    }
    assert!(run.harness.disk.violations().is_empty());
    Ok(run.harness.writer.segments().last().map_or(0, |name| name.sequence))
}

#[test]
fn nothing_acknowledged_is_lost_and_nothing_is_invented() {
    let mut segments = 0;
    for seed in 0..40 {
        let options = Options {
            max_wals: 2,
            ..options()
        };
        segments += run(seed, options, false).unwrap_or_else(|error| panic!("{error}"));
    }
    assert!(
        segments > 80,
        "{segments} segments are too few to say anything about rotation"
    );
}

#[test]
fn segments_of_varying_capacity_lose_and_invent_nothing() {
    for seed in 2000..2020 {
        let options = Options {
            segment_bytes: 2 * SEGMENT,
            capacity: crate::wal::CapacityBounds {
                step: 4096,
                idle: 0,
                max: u64::MAX,
            },
            entry_bytes_max: 0,
            max_wals: 1,
            reuses_preallocated: true,
            pad_batches: seed % 5 == 0,
            ..options()
        };
        run(seed, options, false).unwrap_or_else(|error| panic!("{error}"));
    }
}

#[test]
fn padded_batches_lose_and_invent_nothing() {
    for seed in 1000..1010 {
        let options = Options {
            max_wals: 2,
            pad_batches: true,
            ..options()
        };
        run(seed, options, false).unwrap_or_else(|error| panic!("{error}"));
    }
}

#[test]
fn canary_disk_that_ignores_syncs_is_detected() {
    let failures = (0..10).filter(|seed| run(*seed, options(), true).is_err()).count();
    assert!(failures >= 8, "{failures} of 10");
}

#[test]
fn canary_writer_without_syncs_is_detected() {
    let options = Options {
        unsafe_no_fsync: true,
        ..options()
    };
    let failures = (0..10)
        .filter(|seed| run(*seed, options.clone(), false).is_err())
        .count();
    assert!(failures >= 8, "{failures} of 10");
}
