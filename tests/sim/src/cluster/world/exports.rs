//! Exports a copy of a member's disk for etcd, as if the member had been killed at that moment. The export must keep
//! every committed entry that the member has acknowledged, since etcd may form a quorum with it; or it must refuse.

use super::corruption::{contents, files_in, segment_name};
use crate::cluster::SimulatedCluster;
use crate::cluster::ledger::AppliedLog;
use crate::member::data_directory;
use ringd_conversion::{ImportExportSummary, SnapAndWalDirs};
use ringd_disk::disk::{Disk, DiskCompletion, DiskOpOutcome, Operation};
use ringd_disk::faulty::FaultyDisk;
use ringd_disk::file_system::{FileLock, FileStatus, FileSystem};
use ringd_disk::medium::SeededRng;
use ringd_state_machine::state::version::MinorVersion;
use ringd_storage::limits::WAL_SEGMENT_BYTES;
use ringd_storage::wal::offline::SegmentReader;
use ringd_storage::wal::{Entry, WalRecordPayload};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::{fmt, io};

/// The most time between two exports at random moments.
const INTERVAL_MAX_US: u64 = 20_000_000;
/// The exports of one run during installations of snapshots. Each takes as long as seconds of simulated time.
const INSTALL_EXPORTS_MAX: u64 = 4;

pub(super) struct ExportProbes {
    random: SeededRng,
    next_us: u64,
}

impl ExportProbes {
    pub fn new(mut random: SeededRng) -> ExportProbes {
        let next_us = random.below(INTERVAL_MAX_US);
        ExportProbes { random, next_us }
    }
}

/// A simulated disk as the file system of an export.
#[derive(Clone)]
struct CopiedFiles(Arc<Mutex<FaultyDisk>>);

struct CopiedDisk(CopiedFiles, Vec<DiskCompletion>);

impl CopiedFiles {
    fn lock(&self) -> MutexGuard<'_, FaultyDisk> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

impl fmt::Debug for CopiedFiles {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("CopiedFiles")
    }
}

impl Disk for CopiedDisk {
    fn submit(&mut self, token: u64, operation: Operation) {
        let result = match operation {
            // The zeros after the new WAL's records would only make it slow to read.
            Operation::Allocate { .. } => Ok(DiskOpOutcome::Done),
            Operation::Truncate { length, .. } if length == WAL_SEGMENT_BYTES => Ok(DiskOpOutcome::Done),
            _ => self.0.lock().call(operation),
        };
        self.1.push(DiskCompletion { token, result });
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        completions.append(&mut self.1);
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.poll(completions);
    }
}

impl FileSystem for CopiedFiles {
    fn disk(&self) -> Box<dyn Disk> {
        Box::new(CopiedDisk(self.clone(), Vec::new()))
    }

    fn concurrent_disk(&self) -> io::Result<Box<dyn Disk>> {
        Ok(self.disk())
    }

    fn status(&self, path: &Path) -> io::Result<FileStatus> {
        let disk = self.lock();
        let inode = disk.volume().resolve(path)?;
        Ok(FileStatus {
            is_directory: disk.volume().directory(inode).is_ok(),
            inode,
            length: disk.volume().contents(inode).map_or(0, |contents| contents.length()),
            ..Default::default()
        })
    }

    fn available_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    fn try_lock(&self, _: &Path) -> io::Result<Option<FileLock>> {
        Ok(Some(Box::new(())))
    }

    fn is_locked(&self, _: &Path) -> io::Result<bool> {
        Ok(false)
    }

    fn copy_ownership(&self, _: &Path, _: &Path, _: u32) -> io::Result<()> {
        Ok(())
    }

    fn prefetch(&self, _: &Path, _: &dyn Fn() -> bool) {}
}

/// Exports `disk`, and returns it afterwards; `None` if the export was refused.
fn export(mut disk: FaultyDisk, wal: &Path) -> Option<(ImportExportSummary, FaultyDisk)> {
    disk.clear_faults();
    disk.set_capacity(None);
    // The export reads from a disk whose writes are discarded, and expects the last segment to have the server's size.
    let mut source = disk.clone();
    if let Some(last) = files_in(&source, wal).iter().rfind(|path| segment_name(path).is_some()) {
        source.tamper(last, |contents| contents.truncate(WAL_SEGMENT_BYTES));
    }
    let files = CopiedFiles(Arc::new(Mutex::new(disk)));
    let directories = SnapAndWalDirs::new(files.clone(), &data_directory(), wal);
    let progress = &mut |_, _| ControlFlow::Continue(());
    let summary = ringd_conversion::export(&mut source, &directories, MinorVersion::ours(), progress).ok()?;
    Some((summary, files.lock().clone()))
}

/// The entries in an exported WAL.
fn read_entries(disk: &FaultyDisk, wal: &Path) -> Result<Vec<Entry>, String> {
    let (mut entries, mut crc) = (Vec::new(), None);
    for path in files_in(disk, wal) {
        let Some(name) = segment_name(&path) else { continue };
        let bytes = contents(disk, &path).map_err(|error| error.to_string())?.to_vec();
        let end = SegmentReader::new(&bytes[..], bytes.len() as u64).read(name, crc, false, |payload| {
            if let WalRecordPayload::Entry(entry) = payload {
                entries.push(entry);
            }
            Ok::<_, std::convert::Infallible>(())
        });
        crc = Some(end.map_err(|error| format!("has an unreadable WAL: {error}"))?.crc);
    }
    Ok(entries)
}

fn verify(summary: &ImportExportSummary, entries: &[Entry], log: &AppliedLog, acknowledged: u64) -> Result<(), String> {
    let (applied, revision) = (summary.applied_index, summary.revision);
    if applied > log.applied() || applied > 0 && revision != log.revision_at(applied) {
        return Err(format!(
            "has revision {revision} at entry {applied}, which no member had"
        ));
    }
    if let Some(entry) = entries.iter().find(|entry| entry.is_delta()) {
        return Err(format!("leaves the delta entry {} to etcd", entry.index));
    }
    let is_committed =
        |(entry, index): &(&Entry, u64)| entry.index == *index && log.term_at(*index) == Some(entry.term);
    let kept = applied + entries.iter().zip(applied + 1..).take_while(is_committed).count() as u64;
    match kept >= acknowledged {
        true => Ok(()),
        false => Err(format!(
            "ends at entry {kept}, and drops acknowledged entries up to {acknowledged}"
        )),
    }
}

impl SimulatedCluster {
    /// Call this after each loop iteration of a member.
    pub(super) fn track_acknowledged(&mut self, id: u64) {
        let member = self.members.get_mut(&id).expect("the member exists");
        let Some(core) = member.core.as_mut().filter(|_| self.mixed.exports.is_some()) else {
            return;
        };
        let (node, ledger) = (&*core.node(), &self.ledger);
        let mut durable = member.acknowledged + 1..=node.persisted_index().min(ledger.applied());
        let committed = durable.rfind(|index| node.term_at(*index) == ledger.term_at(*index));
        member.acknowledged = committed.unwrap_or(member.acknowledged);
    }

    /// Exports any member, up or down, but a corrupt one if there is one.
    pub(super) fn export_if_due(&mut self) -> Result<(), String> {
        let Some(probes) = (self.mixed.exports.as_mut()).filter(|probes| probes.next_us <= self.now_us) else {
            return Ok(());
        };
        probes.next_us = self.now_us + probes.random.below(INTERVAL_MAX_US);
        let any = (self.members.values()).nth(probes.random.below(self.members.len() as u64) as usize);
        let chosen = self.members.values().find(|member| member.is_tainted).or(any);
        self.check_export(chosen.expect("there is a member").id)
    }

    /// Call this when a member's snapshot has been moved into place, or the member has crashed at that.
    pub(super) fn export_during_install(&mut self, id: u64) -> Result<(), String> {
        let is_wanted = self.members[&id].is_tainted || self.report.exports_in_installs == 0;
        if self.mixed.exports.is_none() || !is_wanted || self.report.exports_in_installs >= INSTALL_EXPORTS_MAX {
            return Ok(());
        }
        self.report.exports_in_installs += 1;
        self.check_export(id)
    }

    /// Call this when a startup has failed at any of its steps, which may be those of an installation or a repair.
    pub(super) fn export_after_interruption(&mut self, id: u64) -> Result<(), String> {
        let odds = if self.members[&id].is_tainted { 2 } else { 8 };
        match (self.mixed.exports.as_mut()).is_some_and(|probes| probes.random.below(odds) == 0) {
            true => self.check_export(id),
            false => Ok(()),
        }
    }

    fn check_export(&mut self, id: u64) -> Result<(), String> {
        let random = &mut self.mixed.exports.as_mut().expect("the run has exports").random;
        let member = &self.members[&id];
        let (mut disk, wal) = (member.disk.clone(), member.wal_directory());
        match random.coin() {
            true => disk.kill(random.bits()),
            false => disk.power_cut(random.bits()),
        }
        let Some((summary, disk)) = export(disk, wal) else {
            self.report.refused_exports += 1;
            return Ok(());
        };
        self.report.exports += 1;
        let entries = read_entries(&disk, wal);
        let verified = entries.and_then(|entries| verify(&summary, &entries, &self.ledger, member.acknowledged));
        verified.map_err(|reason| format!("the export of member {id} {reason}"))
    }
}
